"""The members of a sorted set in order, so that ranks and ranges do not need a look at all members.

A state never changes, and the next one differs by a member or two. So all states share one sorted list (Baker 1978, shallow
binding). It is in the order of the state that was asked last. Each other state knows the difference to its neighbour:

    older ──(removed, added)──▶ newer: the list        ask older ─▶        older: the list ◀──(added, removed)── newer

To read an older state while newer ones are written costs as much as they differ.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from heapq import merge
from itertools import islice
from typing import Any, TypeAlias, TypeVar

from sortedcontainers import SortedList  # type: ignore[import-untyped]

ScoredMember: TypeAlias = tuple[float, bytes]
T = TypeVar("T", bound=tuple[Any, ...])
RUN = 1_000  # members that are sorted in one call


def sorted_in_runs(items: Iterable[T]) -> Iterator[T]:
    """For a worker: Python's threads switch only between two calls."""
    left, runs = iter(items), []
    while run := sorted(islice(left, RUN)):
        runs.append(run)
    return merge(*runs)


class SortedIndex:
    """The members of one state in order."""

    __slots__ = ("_added", "_list", "_next", "_removed")

    def __init__(self, members: Iterable[ScoredMember] = ()) -> None:
        self._list: SortedList | None = SortedList(members)
        self._next: SortedIndex | None = None  # the neighbour on the way to the list
        self._removed: Sequence[ScoredMember] = ()  # from this state's order, to get that of the neighbour
        self._added: Sequence[ScoredMember] = ()

    @classmethod
    def of(cls, members: Iterable[ScoredMember]) -> SortedIndex:
        """The index of many members."""
        return cls(sorted_in_runs(members))

    def changed(self, removed: Sequence[ScoredMember], added: Sequence[ScoredMember]) -> SortedIndex:
        """The index of the next state."""
        self.members()  # so that this state has the list
        newer = SortedIndex.__new__(SortedIndex)
        newer._take_list_from(self, removed, added)
        return newer

    def members(self) -> SortedList:
        """The members in order. Other states change this list, so callers must not keep it."""
        path: list[SortedIndex] = []
        state: SortedIndex = self
        while state._next is not None:
            path.append(state)
            state = state._next
        for older in reversed(path):
            older._take_list_from(state, older._added, older._removed)
            state = older
        assert self._list is not None
        return self._list

    def _take_list_from(
        self, neighbour: SortedIndex, removed: Sequence[ScoredMember], added: Sequence[ScoredMember]
    ) -> None:
        """The list of a neighbour becomes that of this state, which differs by these members."""
        members = neighbour._list
        assert members is not None
        for member in removed:
            members.remove(member)
        for member in added:
            members.add(member)
        self._list, self._next, self._removed, self._added = members, None, (), ()
        neighbour._list, neighbour._next, neighbour._removed, neighbour._added = None, self, removed, added
