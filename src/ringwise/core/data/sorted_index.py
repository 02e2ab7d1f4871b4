"""The scores of a sorted set, and its members in order, so that ranks and ranges do not need a look at all members.

The order changes in place with the scores (in_place_map.py). To read it in an earlier state costs as much as that differs from
the newest one, and is only for the thread that changes it. A short order that nobody reads, as at most owners, is dropped.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator, Mapping, Sequence
from heapq import merge
from itertools import islice
from typing import Any, Self, TypeAlias, TypeVar

from sortedcontainers import SortedList  # type: ignore[import-untyped]

from ringwise.core.data.in_place_map import CHANGES_MIN, InPlaceMap, Table

ScoredMember: TypeAlias = tuple[float, bytes]
T = TypeVar("T", bound=tuple[Any, ...])
RUN = 1_000  # members that are sorted in one call
CHANGES_PER_SORT = 0.25  # for each member: so many changes of an order cost more than to make it anew
LIST_MAX = 5_000  # members: up to here, to shift a plain list is faster than a SortedList


def sorted_in_runs(items: Iterable[T]) -> Iterator[T]:
    """For a worker: Python's threads switch only between two calls."""
    left, runs = iter(items), []
    while run := sorted(islice(left, RUN)):
        runs.append(run)
    return iter(runs[0]) if len(runs) == 1 else merge(*runs)


class _LongOrder(SortedList):  # type: ignore[misc]
    def copy(self) -> _LongOrder:
        """Its own method sorts all members again, which takes ten times as long."""
        same = _LongOrder()
        same._lists, same._maxes, same._len = list(map(list.copy, self._lists)), self._maxes.copy(), self._len
        return same


class _Scores(Table, gc=False):
    order: Any = None  # a list or a SortedList; None until somebody needs it
    unread: int = 0  # changes since the order was read

    def in_order(self) -> Any:
        if self.order is None:
            members = sorted_in_runs(zip(self.entries.values(), self.entries, strict=True))
            self.order = _LongOrder(members) if len(self.entries) > LIST_MAX else list(members)
        return self.order

    def put(self, changes: Mapping[bytes, float | None]) -> None:
        for name, score in changes.items():
            self.set(name, self.entries.get(name), score)

    def set(self, name: bytes, old: float | None, score: float | None) -> None:
        """HOT"""
        self.unread += 1
        if self.unread > CHANGES_MIN + CHANGES_PER_SORT * len(self.entries) and len(self.entries) <= RUN:
            self.order = None
        else:
            self._move(name, old, score)
        if score is not None:
            self.entries[name] = score
        elif old is not None:
            del self.entries[name]

    def _move(self, name: bytes, old: float | None, score: float | None) -> None:
        """HOT"""
        order = self.order or self.in_order()
        if old is None and type(order) is list and len(order) >= LIST_MAX:
            order = self.order = _LongOrder(order)
        if type(order) is list:
            if old is not None:
                del order[bisect_left(order, (old, name))]
            if score is not None:
                insort(order, (score, name))
        else:
            if old is not None:
                order.remove((old, name))
            if score is not None:
                order.add((score, name))

    def copy(self) -> Self:
        return type(self)(self.entries.copy(), order=self.order.copy() if self.order else None, unread=self.unread)


class SortedIndex(InPlaceMap[float]):
    """The score of each member in one state."""

    __slots__ = ()

    def __init__(self, scores: dict[bytes, float]) -> None:
        super().__init__(table := _Scores(scores))
        table.in_order()

    def members(self) -> Sequence[ScoredMember]:
        """In order. Other states change this list, so callers must not keep it."""
        table: Any = self._newest().table
        table.unread = 0
        members: Sequence[ScoredMember] = table.in_order()
        return members
