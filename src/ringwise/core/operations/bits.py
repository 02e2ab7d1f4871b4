"""Whole numbers at any bit of a string: SETBIT and BITFIELD. Bit 0 is the highest bit of the first byte."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from ringwise.core.data.strings.pages import Edit
from ringwise.core.errors import ValueTooLong
from ringwise.core.operations.string_parts import Text, edit, old_string
from ringwise.core.operations.working_copy import WorkingCopy

GET, SET, INCRBY = range(3)
WRAP, SAT, FAIL = range(3)  # what happens to a number that does not fit


class Access(NamedTuple):
    """One GET, SET or INCRBY of BITFIELD, on a *field*: an integer at some bit offset of a string."""

    action: int
    is_signed: int
    width: int  # in bits
    offset: int  # in bits
    number: int = 0
    overflow: int = WRAP

    @property
    def end(self) -> int:
        """Returns the length in bytes that a string needs to hold the whole field."""
        return (self.offset + self.width + 7) // 8

    def read(self, value: Text | bytearray) -> int:
        """Returns the number in this field of the string. Bits beyond the end of the string count as 0."""
        return self._wrapped(self._bytes_in(value) >> self._shift)

    def run(self, value: bytearray) -> int | None:
        """Carries out this access on the string, in place. Returns the old number for GET and SET, and the new one for
        INCRBY. Returns None, and changes nothing, if the number overflows in the mode FAIL.
        """
        old = self.read(value)
        if self.action == GET:
            return old
        # Redis reads a negative number for an unsigned field as a large one.
        wanted = old + self.number if self.action == INCRBY else self.number if self.is_signed else self.number % 2**64
        new = self._wrapped(wanted)
        if new != wanted and self.overflow == FAIL:
            return None
        if new != wanted and self.overflow == SAT:
            new = self._least if wanted < 0 else self._least + (1 << self.width) - 1
        flipped = (old ^ new) % (1 << self.width) << self._shift
        start = self.offset // 8
        value[start : self.end] = (self._bytes_in(value) ^ flipped).to_bytes(self.end - start)
        return new if self.action == INCRBY else old

    @property
    def _least(self) -> int:
        return -(1 << self.width - 1) if self.is_signed else 0

    @property
    def _shift(self) -> int:
        return -(self.offset + self.width) % 8

    def _wrapped(self, number: int) -> int:
        return (number - self._least) % (1 << self.width) + self._least

    def _bytes_in(self, value: Text | bytearray) -> int:
        start, end = self.offset // 8, self.end
        return int.from_bytes(bytes(value[start:end]).ljust(end - start, b"\0"))


def numbers_of(accesses: Iterable[Access]) -> list[int]:
    """Flattens accesses into the list of integers that `change_bits` takes."""
    return [number for access in accesses for number in access]


def change_bits(working_copy: WorkingCopy, bytes_max: int, *numbers: int) -> Sequence[int | None]:
    """Runs the flattened accesses of a SETBIT or BITFIELD, and returns the result of each. The string grows to hold every field
    that is to be changed, even if the change fails by an overflow.
    """
    size = len(Access._fields)
    accesses = [Access(*numbers[at : at + size]) for at in range(0, len(numbers), size)]
    end = max(access.end for access in accesses if access.action != GET)
    old, text = old_string(working_copy)
    if end > bytes_max:
        raise ValueTooLong(end, bytes_max)
    changed: dict[int, int] = {}  # bytes, by their place
    edits: list[Edit] = [(end, b"")] if end > len(text) else []
    results = []
    for access in accesses:
        start, stop = access.offset // 8, access.end
        before = text[start:stop].ljust(stop - start, b"\0")
        if changed:
            before = bytes(map(changed.get, range(start, stop), before))
        field = bytearray(before)
        results.append(access._replace(offset=access.offset % 8).run(field))
        if field != before:
            edits.append((start, bytes(field)))
            changed.update(enumerate(field, start))
    if edits:
        edit(working_copy, old, text, edits, bytes_max)
    return results
