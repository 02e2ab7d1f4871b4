"""The size of the largest record that each slot has had, so that one call of an engine reads only a few large ones (B4).

RocksDB reads all keys of a call before it returns any, and tells no size beforehand. So each flush saves this table. Records of a
version that kept none get into it when they are first read, which the scrub does after the first start.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.storage.engine import READ_BYTES

UNIT_BYTES = 512 * 1024  # smaller records are limited by their number


class RecordSizes:
    """A table with the size of the largest record that each hash slot has had. Each size is one byte, in units of UNIT_BYTES."""

    def __init__(self, saved: bytes = b"") -> None:
        self._units = bytearray(saved.ljust(ALL_SLOTS, b"\0"))
        self.has_large = any(saved)

    def encode(self) -> bytes:
        """Returns the table as bytes for the storage engine to save. Returns b"" if no record has reached UNIT_BYTES."""
        return bytes(self._units.rstrip(b"\0"))

    def note(self, pairs: Iterable[tuple[bytes, bytes]]) -> None:
        """Updates the table with the sizes of these (storage key, record) pairs."""
        for key, record in pairs:
            if len(record) >= UNIT_BYTES:
                slot = _slot_of(key)
                self.has_large = True
                self._units[slot] = max(self._units[slot], min(255, len(record) // UNIT_BYTES))

    def may_be_large(self, key: bytes) -> bool:
        return self._units[_slot_of(key)] > 0

    def first_of(self, keys: Sequence[bytes]) -> Sequence[bytes]:
        """Returns the first few `keys`: as many as one call of the engine should read, to get about READ_BYTES at most.

        It assumes that each record is as large as the largest of its slot.
        """
        left = READ_BYTES // UNIT_BYTES
        for count, key in enumerate(keys if self.has_large else (), 1):
            left -= self._units[_slot_of(key)]
            if left <= 0:
                return keys[:count]
        return keys


def _slot_of(key: bytes) -> int:
    return int.from_bytes(key[:2], "big") % ALL_SLOTS
