"""Ranges of rows that a store has lost with a damaged block, as the protocols see them (S4)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from ringwise.core.cluster.ring import ALL_SLOTS


class LostRange(NamedTuple):
    """A range of rows that a store has lost with a damaged disk block: those whose key on the disk has start <= key < end."""

    start: bytes
    end: bytes

    @property
    def slots(self) -> range:
        """Returns the slots that the range touches. The result is empty if the range has only the store's own metadata, such
        as Merkle trees, which sorts after all slots.
        """
        return range(int.from_bytes(self.start[:2]), min(ALL_SLOTS, int.from_bytes(self.end[:2]) + 1))

    def covers(self, key: bytes) -> bool:
        return self.start <= key < self.end


class Losses(Protocol):
    """The ranges of rows that one store has lost with damaged files (storage/integrity/healing.py). The node *refills* such a
    range by fetching its rows from the other owners.
    """

    @property
    def number(self) -> int:
        """Returns a counter that grows with each loss. If it has grown during a refill, the rows that were fetched so far may
        have been lost again.
        """

    @property
    def to_refill(self) -> Sequence[LostRange]: ...

    @property
    def is_salvaging(self) -> bool:
        """Returns whether the store is about to remove a damaged file. If so, a scan of keys that has failed on that file may
        soon succeed.
        """

    @property
    def is_healing(self) -> bool:
        """Returns whether a damaged file is about to be removed, or any range of rows is still lost."""

    def covers(self, slot: int, row_key: bytes) -> bool:
        """Returns whether the row is in a lost range."""

    def refilled(self, lost: LostRange) -> None:
        """Records that the store has all rows of a lost range again. The range stops counting as lost when those rows are
        flushed to the disk.
        """
