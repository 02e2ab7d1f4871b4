"""Unions, intersections and differences of sets and sorted sets, member by member, so that no operand is loaded.

Members come in the order of their hashes, which is that of the pages (S10). So a union is a merge. An intersection walks its
smallest operand and a difference its first one, and they look each member up in the others.

As in Redis, the sum of opposite infinities is 0, and so is an infinite score with the weight 0.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from heapq import merge
from itertools import groupby, repeat
from math import isnan
from operator import itemgetter
from typing import NamedTuple, TypeAlias

from xxhash import xxh3_64_digest

from ringwise.core.data.collections.rows import Rows
from ringwise.core.data.merging import reading
from ringwise.core.data.record import size_of
from ringwise.core.data.types.or_map import LazyMapping, score_in_row

Aggregate: TypeAlias = Callable[[float, float], float]
# A candidate is an examined member and its score, which is None if the member is not in the result. Such members are yielded,
# too, so that the consumer can pause often enough.
Candidate: TypeAlias = tuple[bytes, float | None]


class Combination(NamedTuple):
    candidates: Iterable[Candidate]  # can be iterated only once
    size: int  # bytes of the records that the members come from, about
    is_by_hash: bool = True


class Operand(NamedTuple):
    members: Collection[bytes]
    scores: Mapping[bytes, float] | None  # None for a set, whose members count as 1
    size: int  # the bytes of the operand's record
    weight: float = 1.0
    is_excerpt: bool = False  # it has only the members that a smaller operand has

    def score(self, member: bytes) -> float | None:
        return self.scores.get(member) if self.scores is not None else 1.0 if member in self.members else None

    def by_hash(self) -> Iterator[Candidate]:
        if isinstance(self.members, Rows):
            yield from zip(self.members, repeat(1.0))
        elif isinstance(self.members, LazyMapping):
            yield from ((name, score_in_row(row)) for name, row in self.members.fields.candidates())
        else:
            yield from ((name, self.score(name)) for name in sorted(self.members, key=_key_of))


Combine: TypeAlias = Callable[[Sequence[Operand], Aggregate], Combination]


def set_in(record: bytes, wall_ms: int) -> Operand | None:
    """Returns the set in a record as an operand. An absent key gives an empty set, and a key of another type None."""
    members = reading.members(record, wall_ms)
    return None if members is None else Operand(members, None, size_of(record) if members else 0)


def any_set_in(record: bytes, wall_ms: int) -> Operand | None:
    """Returns the set or sorted set in a record as an operand. An absent key gives an empty set, and another type None."""
    if (operand := set_in(record, wall_ms)) is not None:
        return operand
    scores = reading.scores(record, wall_ms)
    return None if scores is None else Operand(scores, scores, size_of(record))


def add(a: float, b: float) -> float:
    total = a + b
    return 0.0 if isnan(total) else total


def union(operands: Sequence[Operand], aggregate: Aggregate) -> Combination:
    def keyed(operand: Operand) -> Iterator[tuple[bytes, float | None, float]]:
        return ((_key_of(name), score, operand.weight) for name, score in operand.by_hash())

    def candidates() -> Iterator[Candidate]:
        for key, found in groupby(merge(*map(keyed, operands), key=itemgetter(0)), itemgetter(0)):
            total = None
            for _, score, weight in found:
                if score is not None:
                    total = _weighed(score, weight) if total is None else aggregate(total, _weighed(score, weight))
            yield key[Rows.hash_bytes :], total

    return Combination(candidates(), sum(each.size for each in operands))


def intersection(operands: Sequence[Operand], aggregate: Aggregate) -> Combination:
    """Returns the intersection lazily: each member of the smallest operand with its combined score, or with None if another
    operand lacks it.

    As in Redis, an infinite score with the weight 0 counts as 0 in the smallest operand, and in any other resets the sum to
    0.
    """
    least, *others = sorted(operands, key=lambda each: (each.is_excerpt, len(each.members)))

    def total_of(name: bytes, first: float) -> float | None:
        total = _weighed(first, least.weight)
        for other in others:
            if (score := other.score(name)) is None:
                return None
            total = aggregate(total, score * other.weight)
        return total

    candidates = ((name, None if score is None else total_of(name, score)) for name, score in least.by_hash())
    return Combination(candidates, min(each.size for each in operands))


def difference(operands: Sequence[Operand], _aggregate: Aggregate) -> Combination:
    first = operands[0]
    others = [each.members for each in operands[1:]]
    candidates = ((name, None if any(name in each for each in others) else score) for name, score in first.by_hash())
    return Combination(candidates, first.size)


def _key_of(name: bytes) -> bytes:
    return xxh3_64_digest(name) + name


def _weighed(score: float, weight: float) -> float:
    product = score * weight
    return 0.0 if isnan(product) else product
