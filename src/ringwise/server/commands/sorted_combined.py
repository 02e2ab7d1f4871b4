"""ZUNION, ZINTER, ZDIFF on sorted sets and sets, and the commands that store the result. Each key is read by itself.

As in Redis, the sum of opposite infinities is 0, and so is an infinite score with the weight 0. Options are checked only after
the keys have proved to be of the right type.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import isnan
from typing import Annotated, TypeAlias

from ringwise.core.data.merging import versions
from ringwise.core.data.types.sorted_ranges import Ranked, ranked
from ringwise.server.commands import sorted_ranges
from ringwise.server.commands.sets import CountOptions
from ringwise.server.commands.sorted_sets import Scores, WithScores, in_order, score_in
from ringwise.server.errors import CommandError
from ringwise.server.execute.arguments import integer_of
from ringwise.server.execute.parser import EACH_KEY, Counted, Key, Late, Options, choice
from ringwise.server.execute.shapes import plan, read
from ringwise.server.execute.view import Plan, View
from ringwise.wire.replies import Value


def _key_count(view: View, text: bytes) -> int:
    if (count := integer_of(text)) < 1:
        raise CommandError(f"ERR at least 1 input key is needed for '{view.name}' command")
    return count


def _sum(a: float, b: float) -> float:
    total = a + b
    return 0.0 if isnan(total) else total


_Keys: TypeAlias = Annotated[list[bytes], Counted(_key_count)]
_Aggregate: TypeAlias = Callable[[float, float], float]
_Combine: TypeAlias = Callable[[Sequence[tuple[Scores, float]], _Aggregate], Scores]


class _Weighing(Options):
    weights: Annotated[
        Sequence[float], lambda _, text: score_in(text, "ERR weight value is not a float"), EACH_KEY
    ] = ()
    aggregate: Annotated[_Aggregate | None, choice(SUM=_sum, MIN=min, MAX=max)] = None

    def combine(self, sets: Sequence[Scores], how: _Combine) -> Ranked:
        return ranked(how(list(zip(sets, self.weights or [1.0] * len(sets), strict=True)), self.aggregate or _sum))


class _CombineOptions(_Weighing, WithScores): ...


def union(weighed: Sequence[tuple[Scores, float]], aggregate: _Aggregate) -> Scores:
    total: dict[bytes, float] = {}
    for scores, weight in weighed:
        for member, score in scores.items():
            value = _weighed(score, weight)
            total[member] = aggregate(total[member], value) if member in total else value
    return total


def intersection(weighed: Sequence[tuple[Scores, float]], aggregate: _Aggregate) -> Scores:
    """Begins with the smallest set. Infinity times 0 is 0 there, and in the other sets it makes the sum 0, as in Redis."""
    (least, weight), *others = sorted(weighed, key=lambda each: len(each[0]))
    total: dict[bytes, float] = {}
    for member, score in least.items():
        if all(member in scores for scores, _ in others):
            value = _weighed(score, weight)
            for scores, other in others:
                value = aggregate(value, scores[member] * other)
            total[member] = value
    return total


def _difference(sets: Sequence[Scores]) -> Ranked:
    others = set[bytes]().union(*sets[1:])
    return ranked({member: score for member, score in sets[0].items() if member not in others})


def _weighed(score: float, weight: float) -> float:
    product = score * weight
    return 0.0 if isnan(product) else product


def _scores_of(record: bytes, wall_ms: int) -> Scores | None:
    members = versions.members(record, wall_ms)
    return versions.scores(record, wall_ms) if members is None else dict.fromkeys(members, 1.0)


@read
def combine(view: View, keys: _Keys, options: Late[_CombineOptions], *, how: _Combine) -> Value:
    sets = view.each(_scores_of, keys)
    return in_order(view, options.get().combine(sets, how), scores=options.get().withscores)


@plan(stores=True)
def store(view: View, target: Key, keys: _Keys, options: Late[_Weighing], *, how: _Combine) -> Plan[Value]:
    yield from view.fetch(keys)
    sets = view.each(_scores_of, keys)
    return (yield from sorted_ranges.store(view, target, options.get().combine(sets, how)))


@read
def zdiff(view: View, keys: _Keys, options: Late[WithScores]) -> Value:
    return in_order(view, _difference(view.each(_scores_of, keys)), scores=options.get().withscores)


@plan(stores=True)
def zdiffstore(view: View, target: Key, keys: _Keys, no_options: Late[Options]) -> Plan[Value]:
    yield from view.fetch(keys)
    members = _difference(view.each(_scores_of, keys))
    no_options.get()
    return (yield from sorted_ranges.store(view, target, members))


@read
def zintercard(view: View, keys: _Keys, options: Late[CountOptions]) -> Value:
    size = len(intersection([(each, 1.0) for each in view.each(_scores_of, keys)], _sum))
    return min(size, options.get().limit or size)
