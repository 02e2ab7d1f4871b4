"""Turns slots and leaves into the ranges of positions that a listing takes (core/data/keys.py)."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.keys import POSITION_BITS, slots_of_range

GAP_SLOTS = 64  # To pass so many slots between two wanted ones is faster than another question.


class Range(NamedTuple):
    """The keys with start <= position < end in some slots. `wanted` has a byte for each slot, 1 or 0, or is empty for all."""

    start: int
    end: int
    wanted: bytes = b""

    def __bool__(self) -> bool:
        return self.start < self.end

    @property
    def slots(self) -> list[int]:
        return [slot for slot in range(*slots_of_range(self.start, self.end)) if not self.wanted or self.wanted[slot]]

    def behind(self, position: int) -> Range:
        return self._replace(start=max(self.start, position))


def ranges_of_slots(slots: list[int], gap: int = GAP_SLOTS) -> list[Range]:
    """Returns ranges that select exactly these ascending slots. Slots that are at most `gap` apart share a range."""
    wanted = bytearray(ALL_SLOTS)
    for slot in slots:
        wanted[slot] = 1
    return ranges_of(slots, POSITION_BITS, lambda last, slot: slot - last <= gap, bytes(wanted))


def ranges_of(
    numbers: Iterable[int], bits: int, are_near: Callable[[int, int], bool], wanted: bytes = b""
) -> list[Range]:
    """Returns ranges that cover these ascending slots, leaves or parts, each of which has 2^`bits` positions. Two successive
    numbers share a range if they `are_near`.
    """
    ranges: list[Range] = []
    last = -1
    for number in numbers:
        assert number > last, "the numbers ascend"
        start = ranges.pop().start if ranges and are_near(last, number) else number << bits
        ranges.append(Range(start, number + 1 << bits, wanted))
        last = number
    return ranges
