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
        """Those that it touches. There are none if it has only summaries."""
        return range(int.from_bytes(self.start[:2]), min(ALL_SLOTS, int.from_bytes(self.end[:2]) + 1))

    def covers(self, key: bytes) -> bool:
        return self.start <= key < self.end


class Losses(Protocol):
    """The lost ranges of one store (storage/integrity/healing.py)."""

    @property
    def number(self) -> int:
        """It grows with each loss. What was refilled before may then be lost again."""

    @property
    def to_refill(self) -> Sequence[LostRange]: ...

    @property
    def is_salvaging(self) -> bool:
        """A damaged file is about to be removed, so a listing that has failed may soon succeed."""

    @property
    def is_healing(self) -> bool:
        """It is salvaging, or has a lost range."""

    def covers(self, slot: int, row_key: bytes) -> bool:
        """Whether the row is in a lost range."""

    def refilled(self, lost: LostRange) -> None:
        """The store has all rows of the range again. The range ends when they are flushed."""
