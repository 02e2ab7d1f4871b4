"""Ranges of sorted sets (core/data/types/sorted_set.py): ZRANGE and similar commands, ranks, counts, and removal by range.

As in Redis, errors in a range come before those of the key.
"""

from __future__ import annotations

from functools import partial
from typing import Annotated, TypeAlias

from msgspec import msgpack
from msgspec.structs import replace

from ringwise.core.data.merging.outline import is_outline
from ringwise.core.data.record import size_of
from ringwise.core.data.types.combinations import Combination
from ringwise.core.data.types.or_map import SORTED
from ringwise.core.data.types.sorted_set import LEX, RANK, SCORE, Range, rank_of, ranked
from ringwise.core.operations import sorted_sets
from ringwise.core.slices import paced
from ringwise.server.commands.collections import combined
from ringwise.server.commands.collections.range_removal import RangeRemoval
from ringwise.server.commands.collections.sorted_sets import WithScores, in_order, long_in_order
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.execute import large_copies
from ringwise.server.execute.function import always
from ringwise.server.execute.parser import ENDS_ARITY, ONCE, Key, OneOf, Options, choice
from ringwise.server.execute.queries import query, run_query
from ringwise.server.execute.shapes import plan, read
from ringwise.server.execute.view import View
from ringwise.wire.replies import NULL_ARRAY, Double, Encoded, Value


class _Limit(Options):
    limit: tuple[int, int] = (0, -1)  # offset and count


class _Order(_Limit):
    by: Annotated[bytes, OneOf(BYSCORE=SCORE, BYLEX=LEX), ONCE] = RANK
    rev: bool = False


class _RangeOptions(_Order, WithScores): ...


class _OlderOptions(_Limit, WithScores): ...


@read
def zrange(view: View, key: Key, start: bytes, stop: bytes, options: _RangeOptions) -> Value:
    return _in_range(view, key, Range(options.by, start, stop, options.rev, *options.limit), options.withscores)


@read
def zrange_by(
    view: View, key: Key, start: bytes, stop: bytes, options: _OlderOptions, *, by: bytes, reverse: bool = False
) -> Value:
    """Answers the older commands, such as ZRANGEBYSCORE, whose names give what ZRANGE takes as options."""
    return _in_range(view, key, Range(by, start, stop, reverse, *options.limit), options.withscores)


@plan(stores=True, decides_if=always)
def zrangestore(view: View, target: Key, source: Key, start: bytes, stop: bytes, options: _Order) -> Value:
    range_ = _checked(Range(options.by, start, stop, options.rev, *options.limit))
    view.fetch_outlines([source])
    result: combined.Result = partial(_range_of, view, source, range_)
    if is_outline(view.read(source)):
        members = msgpack.decode(run_query(view, short_range, source, msgpack.encode(range_)))
        if members is None:
            view.fetch([source])
        else:
            result = partial(Combination, members, 0, is_by_hash=False)
    return combined.store(view, target, SORTED.entry, [source], result)


def _range_of(view: View, key: bytes, range_: Range) -> Combination:
    most, candidates = range_.candidates(all_ := ranked(view.scores(key)))
    return Combination(candidates, most and size_of(view.read(key)) * most // len(all_), is_by_hash=False)


@query
def short_range(view: View, key: Key, range_: bytes) -> Encoded:
    """Returns the members of a range with their scores in MessagePack, or nil if they are too many for one step."""
    members = []
    size = 0
    for member, score in paced(_range_of(view, key, msgpack.decode(range_, type=Range)).candidates):
        if score is not None:
            members.append((member, score))
            if (size := size + len(member) + combined.MEMBER_BYTES) > large_copies.FROM_BYTES:
                return Encoded(msgpack.encode(None))
    return Encoded(msgpack.encode(members))


def _in_range(view: View, key: bytes, range_: Range, scores: bool) -> Value:
    count, members = _checked(range_, scores).counted(all_ := ranked(view.scores(key)))
    if type(members) is list:
        return in_order(view, members, scores=scores)
    return long_in_order(view, count, members, size_of(view.read(key)) * (count == len(all_)), scores=scores)


def _checked(range_: Range, scores: bool = False) -> Range:
    """Checks a range and its options, and returns the range with its lower bound first, even if REV has swapped the bounds."""
    if range_.count != -1 and range_.by == RANK:
        raise CommandError(f"{SYNTAX}, LIMIT is only supported in combination with either BYSCORE or BYLEX")
    if scores and range_.by == LEX:
        raise CommandError(f"{SYNTAX}, WITHSCORES not supported in combination with BYLEX")
    if range_.reverse and range_.by != RANK:
        range_ = replace(range_, start=range_.stop, stop=range_.start)
    range_.check()
    return range_


_WithScore: TypeAlias = Annotated[bool, choice(WITHSCORE=True), ENDS_ARITY]


@read
def zrank(view: View, key: Key, member: bytes, with_score: _WithScore = False, *, reverse: bool = False) -> Value:
    scores = view.scores(key)
    score = scores.get(member)
    if score is None:
        return NULL_ARRAY[view.protocol] if with_score else None
    rank = rank_of(ranked(scores), (score, member))
    rank = len(scores) - 1 - rank if reverse else rank
    return [rank, Double(score)] if with_score else rank


@read
def zcount(view: View, key: Key, start: bytes, stop: bytes, *, by: bytes) -> Value:
    range_ = Range(by, start, stop)
    range_.check()
    return range_.count_in(ranked(view.scores(key)))


@RangeRemoval
def zremrange(view: View, key: Key, start: bytes, stop: bytes, *, by: bytes) -> Value:
    Range(by, start, stop).check()
    return view.apply(key, sorted_sets.score_remove_range, by, start, stop)
