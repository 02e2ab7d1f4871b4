"""Ranges of sorted sets (core/data/sorted_ranges.py): ZRANGE and similar commands, ranks, counts, and removal by range.

As in Redis, errors in a range are reported before the key is read.
"""

from __future__ import annotations

from collections.abc import Sequence

from ringwise.core.data.or_map import SORTED, score_bytes
from ringwise.core.data.sorted_ranges import LEX, RANK, SCORE, Range, Ranked, rank_of, ranked
from ringwise.core.operations import maps
from ringwise.core.operations.copy import place
from ringwise.server.arguments import (
    integer_of,
    limit_for,
)
from ringwise.server.commands.sorted_sets import in_order
from ringwise.server.errors import SYNTAX, CommandError, wrong_arity
from ringwise.server.function import Key
from ringwise.server.run import command
from ringwise.server.view import View
from ringwise.wire.replies import NULL_ARRAY, Double, Value

_LEGACY = {
    "zrevrange": (RANK, True),
    "zrangebyscore": (SCORE, False),
    "zrevrangebyscore": (SCORE, True),
    "zrangebylex": (LEX, False),
    "zrevrangebylex": (LEX, True),
}
_REMOVED_BY = {"zremrangebyrank": RANK, "zremrangebyscore": SCORE, "zremrangebylex": LEX}


@command
def zrange(view: View, key: Key, *words: bytes) -> Value:
    """ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES], and the older commands."""
    range_, scores = _parsed(words, *_LEGACY.get(view.name, (b"", False)))
    return in_order(view, range_.of(ranked(view.scores(key))), scores=scores)


def _parsed(arguments: Sequence[bytes], by: bytes, reverse: bool, *, stored: bool = False) -> tuple[Range, bool]:
    """The range, and whether the reply has scores. `by`: its kind, b"" if the options say it."""
    first, last, *options = arguments
    any_kind, offset, count, scores = not by, 0, -1, False
    while options:
        option = options.pop(0).upper()
        if option == b"WITHSCORES" and not stored:
            scores = True
        elif option == b"LIMIT" and len(options) >= 2:
            offset, count = integer_of(options.pop(0)), integer_of(options.pop(0))
        elif option == b"REV" and any_kind:
            reverse = True
        elif option in (b"BYSCORE", b"BYLEX") and any_kind and not by:
            by = SCORE if option == b"BYSCORE" else LEX
        else:
            raise CommandError(SYNTAX)
    by = by or RANK
    if count != -1 and by == RANK:
        raise CommandError(f"{SYNTAX}, LIMIT is only supported in combination with either BYSCORE or BYLEX")
    if scores and by == LEX:
        raise CommandError(f"{SYNTAX}, WITHSCORES not supported in combination with BYLEX")
    if reverse and by != RANK:
        first, last = last, first
    range_ = Range(by, first, last, reverse, offset, count)
    range_.check()
    return range_, scores


@command
def zrangestore(view: View, target: Key, source: Key, *words: bytes) -> Value:
    range_, _ = _parsed(words, b"", False, stored=True)
    return store(view, target, range_.of(ranked(view.scores(source))))


def store(view: View, target: Key, members: Ranked) -> int:
    """Replaces what is under the key by a sorted set, and returns the number of its members."""
    limit = limit_for(view, [member for _, member in members], "sorted set")
    flat = [part for score, member in members for part in (member, score_bytes(score))]
    replaces, expiry_ms, flags = True, 0, 0
    view.send(target, place, replaces, limit, expiry_ms, flags, SORTED.entry.encode(), *flat)
    return len(members)


@command
def zrank(view: View, key: Key, member: bytes, *options: bytes) -> Value:
    """ZRANK and ZREVRANK: key member [WITHSCORE]"""
    if len(options) > 1:
        raise CommandError(wrong_arity(view.name))
    if options and options[0].upper() != b"WITHSCORE":
        raise CommandError(SYNTAX)
    scores = view.scores(key)
    score = scores.get(member)
    if score is None:
        return NULL_ARRAY[view.protocol] if options else None
    rank = rank_of(ranked(scores), (score, member))
    rank = len(scores) - 1 - rank if view.name == "zrevrank" else rank
    return [rank, Double(score)] if options else rank


@command
def zcount(view: View, key: Key, start: bytes, stop: bytes) -> Value:
    """ZCOUNT and ZLEXCOUNT."""
    range_ = Range(SCORE if view.name == "zcount" else LEX, start, stop)
    range_.check()
    return len(range_.of(ranked(view.scores(key))))


@command
def zremrange(view: View, key: Key, start: bytes, stop: bytes) -> Value:
    """ZREMRANGEBYRANK, ZREMRANGEBYSCORE, ZREMRANGEBYLEX."""
    Range(by := _REMOVED_BY[view.name], start, stop).check()
    return view.apply(key, maps.score_remove_range, by, start, stop)
