"""Ranges of rows that a store has lost with a damaged block, as the protocols see them (S4)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from ringwise.core.cluster.ring import ALL_SLOTS


class LostRange(NamedTuple):
    """The rows with start <= storage key < end."""

    start: bytes
    end: bytes

    @property
    def slots(self) -> range:
        """Returns the slots that the range touches. There are none if the range has only rows of summaries."""
        return range(int.from_bytes(self.start[:2]), min(ALL_SLOTS, int.from_bytes(self.end[:2]) + 1))

    def covers(self, key: bytes) -> bool:
        return self.start <= key < self.end


class Losses(Protocol):
    """The lost ranges of one store (storage/integrity/healing.py)."""

    @property
    def number(self) -> int:
        """Returns a counter that grows with each loss. After it has grown, what was refilled before may be lost again."""

    @property
    def to_refill(self) -> Sequence[LostRange]: ...

    @property
    def is_salvaging(self) -> bool:
        """Returns whether a damaged file is about to be removed, so that a listing that has failed may soon succeed."""

    @property
    def is_healing(self) -> bool:
        """Returns whether a damaged file is about to be removed, or any range of rows is still lost."""

    def covers(self, slot: int, row_key: bytes) -> bool:
        """Returns whether the row is in a lost range."""

    def refilled(self, lost: LostRange) -> None:
        """Notes that the store has all rows of a lost range again. The range stops counting as lost when they are flushed."""
