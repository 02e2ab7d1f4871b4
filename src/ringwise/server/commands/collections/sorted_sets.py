"""Sorted sets (V9): of two scores written at once the newest is shown; every acknowledged increment counts.

Ranges are in sorted_ranges.py, commands on several sorted sets in sorted_combined.py.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Annotated

from ringwise.core.data.merging import reading
from ringwise.core.data.types.or_map import score_bytes
from ringwise.core.data.types.sorted_set import Ranked, ranked, score_of
from ringwise.core.operations import sorted_sets
from ringwise.core.operations.working_copy import GT, LT, NX, XX
from ringwise.server.commands.collections.pages import COMPACT_MEMBERS_MAX, Cursor, PageOptions, page_reply
from ringwise.server.commands.collections.random_members import by_chance
from ringwise.server.commands.collections.sets import PopCount
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.execute.arguments import limit_for
from ringwise.server.execute.function import always
from ringwise.server.execute.long_replies import array_reply
from ringwise.server.execute.parser import AnyOf, Data, Key, Late, Member, MemberPairs, Options, choice
from ringwise.server.execute.shapes import Members, read, step
from ringwise.server.execute.view import View
from ringwise.wire.replies import Double, Encoded, Value, bulk

NOT_A_FLOAT = "ERR value is not a valid float"
# With spaces between them. `float` reads such scores as Redis does, so very many need no Python for each.
_PLAIN_SCORES = re.compile(rb"(?:-?[0-9]{1,30}+(?:\.[0-9]{1,30}+)?+(?: (?!\Z)|\Z))++").fullmatch
_WHOLE_BELOW = 1e15  # such a score is written with all its digits
_PAIR, _TWO = b"*2\r\n$%d\r\n%b\r\n,%b\r\n", b"$%d\r\n%b\r\n$%d\r\n%b\r\n"  # a member and its score, in RESP3 and RESP2
_CONDITIONS = NX | XX | GT | LT

Scores = Mapping[bytes, float]


class _AddOptions(Options):
    conditions: Annotated[int, AnyOf(NX=NX, XX=XX, GT=GT, LT=LT, CH=sorted_sets.COUNTS_CHANGED)] = 0
    incr: bool = False


def _scored(view: View, key: Key, options: _AddOptions, *rest: Data) -> tuple[bytes, int | None, int, list[bytes]]:
    """Parses ZADD into the key, the set's size limit (None with INCR), the conditions such as NX, and a flat list in which
    each member is followed by its encoded score.
    """
    conditions = options.conditions
    increments = options.incr
    if len(rest) % 2 or not rest:
        raise CommandError(SYNTAX)
    if conditions & (conditions - 1):  # several
        if conditions & NX and conditions & XX:
            raise CommandError("ERR XX and NX options at the same time are not compatible")
        compares_with_nx = conditions & NX and conditions & (GT | LT)
        if compares_with_nx or (conditions & GT and conditions & LT):
            raise CommandError("ERR GT, LT, and/or NX options at the same time are not compatible")
    if len(rest) == 2:  # as most are
        flat = [rest[1], score_bytes(score_in(rest[0]))]
        return key, None if increments else limit_for(view, rest[1:], "sorted set"), conditions, flat
    if increments:
        raise CommandError("ERR INCR option supports a single increment-element pair")
    flat = [*rest]
    texts = rest[::2]
    are_plain = _PLAIN_SCORES(joined := b" ".join(texts)) and joined.count(b" ") < len(texts)
    flat[::2] = rest[1::2]
    flat[1::2] = map(score_bytes, map(float, texts) if are_plain else map(score_in, texts))
    return key, limit_for(view, set(rest[1::2]), "sorted set"), conditions, flat


@step(
    prepare=_scored,
    splits=Members(width=2, first=lambda view, *values: len(view.arguments) - len(values[-1])),
    decides_if=lambda _key, _limit, conditions, _flat: conditions & _CONDITIONS != 0,
)
def zadd(view: View, key: bytes, limit: int | None, conditions: int, flat: MemberPairs) -> Value:
    if limit is None:
        return _increment(view, key, flat[0], flat[1], conditions)
    return view.apply(key, sorted_sets.score_set, limit, conditions, *flat)


def score_in(text: bytes, trouble: str = NOT_A_FLOAT) -> float:
    score = score_of(text)
    if score is None:
        raise CommandError(trouble)
    return score


def _amount(_view: View, key: Key, amount: bytes, member: Data) -> tuple[bytes, bytes, bytes, int]:
    return key, member, score_bytes(score_in(amount)), 0


def _increment(view: View, key: bytes, member: Member, amount: bytes, conditions: int) -> Value:
    score = view.apply(key, sorted_sets.score_increment, view.collection_bytes_max, conditions, member, amount)
    return None if score is None else Double(score)


zincrby = step(_increment, prepare=_amount)


@step(splits=Members())
def zrem(view: View, key: Key, *members: Member) -> Value:
    return view.apply(key, sorted_sets.score_remove, *members)


@step(decides_if=always)
def zpop(view: View, key: Key, count: PopCount = None, *, highest: bool) -> Value:
    members = view.apply(key, sorted_sets.score_pop, 1 if count is None else count, highest)
    pairs: list[list[Value]] = [[member, Double(score)] for score, member in members]
    is_flat = count is None or view.protocol == 2
    return [part for pair in pairs for part in pair] if is_flat else [*pairs]


def _score(scores: Scores, member: bytes) -> Value:
    score = scores.get(member)
    return Double(score) if score is not None else None


@read
def zscore(view: View, key: Key, member: Member) -> Value:
    return _score(view.scores(key), member)


@read
def zmscore(view: View, key: Key, *members: Member) -> Value:
    scores = view.scores(key)
    return [_score(scores, member) for member in members]


@read
def zcard(view: View, key: Key) -> Value:
    return len(view.scores(key))


@read
def zscan(view: View, key: Key, cursor: Cursor, options: Late[PageOptions]) -> Value:
    def if_compact() -> list[bytes] | None:
        return [member for _, member in ranked(scores)] if len(scores) <= COMPACT_MEMBERS_MAX else None

    scores = view.scores(key)
    return page_reply(
        view.read(key), scores, cursor, options, lambda member: [member, Double(scores[member]).text], if_compact
    )


@read
def zrandmember(
    view: View, key: Key, count: int | None = None, scores: Annotated[bool, choice(WITHSCORES=True)] = False
) -> Value:
    return by_chance(view, reading.scores, key, count, _score if scores else None)


class WithScores(Options):
    withscores: bool = False


def in_order(view: View, members: Ranked, *, scores: bool) -> Value:
    if not scores:
        return [member for _, member in members]
    count = len(members) if view.protocol == 3 else 2 * len(members)
    return Encoded(b"*%d\r\n%b" % (count, b"".join(scored_replies(members, view.protocol))))


def long_in_order(
    view: View, count: int, members: Iterable[tuple[float, bytes]], stored_bytes: int = 0, *, scores: bool
) -> Value:
    """Returns `count` members as an array reply, with their scores if `scores`. A long reply comes in pieces."""
    header = b"*%d\r\n" % (2 * count if scores and view.protocol == 2 else count)
    elements = scored_replies(members, view.protocol) if scores else (bulk(member) for _, member in members)
    return array_reply(count, elements, stored_bytes, header)


def scored_replies(members: Iterable[tuple[float, bytes]], protocol: int) -> Iterator[bytes]:
    # hot path: the page of a leaderboard
    for score, member in members:
        text = b"%d" % score if 0 < score < _WHOLE_BELOW and score.is_integer() else Double(score).text
        yield _PAIR % (len(member), member, text) if protocol == 3 else _TWO % (len(member), member, len(text), text)
