"""ZUNION, ZINTER, ZDIFF on sorted sets and sets, and the commands that store the result. Each key is read by itself.

As in Redis, the sum of opposite infinities is 0, and so is an infinite score with the weight 0.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import isnan

from ringwise.core.data import versions
from ringwise.core.data.sorted_ranges import ranked
from ringwise.server.commands import sorted_ranges
from ringwise.server.commands.sets import limit_in
from ringwise.server.commands.sorted_sets import Scores, in_order, score_in
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.function import Key
from ringwise.server.run import command
from ringwise.server.view import View
from ringwise.wire.replies import Value


def _sum(a: float, b: float) -> float:
    total = a + b
    return 0.0 if isnan(total) else total


_AGGREGATES: dict[bytes, Callable[[float, float], float]] = {b"SUM": _sum, b"MIN": min, b"MAX": max}


class _Combination:
    """One command line. As in Redis, its options are checked only after the keys have proved to be of the right type."""

    def __init__(self, view: View, count: int, rest: Sequence[bytes]) -> None:
        self._stored, self._kind = view.name.endswith("store"), view.name.removesuffix("store")
        if count < 1:
            raise CommandError(f"ERR at least 1 input key is needed for '{view.name}' command")
        if count > len(rest):
            raise CommandError(SYNTAX)
        inputs, options = view.each(_scores_of, rest[:count]), list(rest[count:])
        self._weights = [1.0] * count
        self._aggregate: Callable[[float, float], float] = _sum
        self.scores = False
        self.limit = 0
        while options:
            self._option(options)
        self.result = self.of(inputs)

    def _option(self, options: list[bytes]) -> None:
        option, count = options.pop(0).upper(), len(self._weights)
        weighs = self._kind in ("zunion", "zinter")
        if option == b"WEIGHTS" and weighs and len(options) >= count:
            self._weights = [score_in(text, "ERR weight value is not a float") for text in options[:count]]
            del options[:count]
        elif option == b"AGGREGATE" and weighs and options:
            aggregate = _AGGREGATES.get(options.pop(0).upper())
            if aggregate is None:
                raise CommandError(SYNTAX)
            self._aggregate = aggregate
        elif option == b"WITHSCORES" and not self._stored and self._kind != "zintercard":
            self.scores = True
        elif option == b"LIMIT" and self._kind == "zintercard" and options:
            self.limit = limit_in(options.pop(0))
        else:
            raise CommandError(SYNTAX)

    def of(self, sets: Sequence[Scores]) -> Scores:
        if self._kind == "zdiff":
            others = set[bytes]().union(*sets[1:])
            return {member: score for member, score in sets[0].items() if member not in others}
        weighed = list(zip(sets, self._weights, strict=True))
        if self._kind in ("zinter", "zintercard"):
            return self._common(sorted(weighed, key=lambda each: len(each[0])))
        total: dict[bytes, float] = {}
        for scores, weight in weighed:
            for member, score in scores.items():
                value = _weighed(score, weight)
                total[member] = self._aggregate(total[member], value) if member in total else value
        return total

    def _common(self, weighed: Sequence[tuple[Scores, float]]) -> Scores:
        """Begins with the smallest set. Infinity times 0 is 0 there, and in the other sets it makes the sum 0, as in Redis."""
        (least, weight), *others = weighed
        total: dict[bytes, float] = {}
        for member, score in least.items():
            if all(member in scores for scores, _ in others):
                value = _weighed(score, weight)
                for scores, other in others:
                    value = self._aggregate(value, scores[member] * other)
                total[member] = value
        return total


def _weighed(score: float, weight: float) -> float:
    product = score * weight
    return 0.0 if isnan(product) else product


def _scores_of(record: bytes, wall_ms: int) -> Scores | None:
    members = versions.members(record, wall_ms)
    return versions.scores(record, wall_ms) if members is None else dict.fromkeys(members, 1.0)


@command
def combine(view: View, count: int, *rest: bytes) -> Value:
    """ZUNION, ZINTER, ZDIFF: numkeys key … [WEIGHTS …] [AGGREGATE …] [WITHSCORES]."""
    combination = _Combination(view, count, rest)
    return in_order(view, ranked(combination.result), scores=combination.scores)


@command
def store(view: View, target: Key, count: int, *rest: bytes) -> Value:
    """ZUNIONSTORE, ZINTERSTORE, ZDIFFSTORE."""
    return sorted_ranges.store(view, target, ranked(_Combination(view, count, rest).result))


@command
def zintercard(view: View, count: int, *rest: bytes) -> Value:
    """ZINTERCARD numkeys key … [LIMIT n]."""
    combination = _Combination(view, count, rest)
    return min(len(combination.result), combination.limit or len(combination.result))
