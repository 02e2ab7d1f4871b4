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
        """Returns the slots that the range touches. There are none if it has only the store's metadata, which sorts last."""
        return range(int.from_bytes(self.start[:2]), min(ALL_SLOTS, int.from_bytes(self.end[:2]) + 1))

    def covers(self, key: bytes) -> bool:
        return self.start <= key < self.end


class Losses(Protocol):
    """The ranges that a store has lost (storage/integrity/healing.py). The node *refills* them from the other owners."""

    @property
    def number(self) -> int:
        """Returns a counter of the losses. If it grows during a refill, the rows fetched so far may have been lost again."""

    @property
    def to_refill(self) -> Sequence[LostRange]: ...

    @property
    def is_salvaging(self) -> bool:
        """Returns whether the store is about to remove a damaged file, so that a scan that has failed on it may soon succeed."""

    @property
    def is_healing(self) -> bool:
        """Returns whether a damaged file is about to be removed, or any range of rows is still lost."""

    def covers(self, slot: int, row_key: bytes) -> bool:
        """Returns whether the row is in a lost range."""

    def refilled(self, lost: LostRange) -> None:
        """Notes that the store has all rows of a range again. The range counts as lost until those rows are flushed."""
