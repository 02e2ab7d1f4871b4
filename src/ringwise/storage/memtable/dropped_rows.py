"""The rows of dropped slots that the cache and the engine may still have (slot_drops.py).

    fe 'z' 000000     msgpack [a byte for each slot, the ranges of prefixes, the bytes whose space is still in use]

Each flush stores this row in its one atomic step, so the rows stay hidden after a crash.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from msgspec import DecodeError, msgpack

from ringwise.storage.engine import SUMMARY_KEYS, Engine, Pairs
from ringwise.storage.errors import ReadFailed
from ringwise.storage.memtable.purge import Ranges, void_test

KEY = SUMMARY_KEYS + b"z\0\0\0"

_decode = msgpack.Decoder(tuple[bytes, list[tuple[bytes, bytes]], int]).decode


class DroppedRows:
    """Tells which rows of the cache and the engine are hidden, because their slots were dropped. They count as absent."""

    __slots__ = ("_is_stored", "_is_void", "ranges", "slots", "unreclaimed_bytes")

    def __init__(self, engine: Engine) -> None:
        self.slots = b""  # It has a byte for each slot, 1 or 0, and is empty if no row is hidden.
        self.ranges: Ranges = ()
        self.unreclaimed_bytes = 0
        self._is_void = void_test(())
        self._is_stored = False
        # A node with a damaged disk has to start. Its slots are then unknown, so it hands over what is left one by one.
        with suppress(ReadFailed, DecodeError):
            for _, row in engine.summaries(KEY, KEY + b"\0", 1):
                self._is_stored = True
                slots, ranges, self.unreclaimed_bytes = _decode(row)
                self.hide(slots, ranges)

    def hide(self, slots: bytes, ranges: Ranges) -> None:
        """Hides exactly the rows whose slots have a 1 in `slots`, and whose bucket prefixes are in `ranges`."""
        self.slots = slots
        self.ranges = ranges
        self._is_void = void_test(ranges)

    def has(self, slot: int, row_key: bytes) -> bool:
        """Returns whether the row is hidden. Call it only while `slots` is not empty."""
        return self.slots[slot] == 1 and self._is_void(row_key)

    def snapshot(self) -> Callable[[int, bytes], bool] | None:
        """Returns a function that tells whether a row is hidden now, whatever changes later. Returns None if no row is hidden."""
        slots = self.slots
        is_void = self._is_void
        return (lambda slot, row_key: slots[slot] == 1 and is_void(row_key)) if slots else None

    def freeze(self) -> Pairs:
        """Returns the rows that a beginning flush has to write, so that the engine remembers what is hidden.

        That is this module's row, or its deletion once there is nothing to remember, or no row at all.
        """
        was_stored = self._is_stored
        self._is_stored = bool(self.slots or self.unreclaimed_bytes)
        if self._is_stored:
            return [(KEY, msgpack.encode((self.slots, self.ranges, self.unreclaimed_bytes)))]
        return [(KEY, b"")] if was_stored else []
