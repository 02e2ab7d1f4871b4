"""Reads the records of some slots and buckets from an engine's iterator, in the order of their storage keys."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Sequence
from typing import Protocol

from ringwise.core.data.keys import BUCKET_BYTES, HASH_BYTES, behind_pages, is_page
from ringwise.core.data.row_batch import Run
from ringwise.storage.integrity.damage import Damage

RUN_ROWS = 500  # The worker reads so many in a fraction of a millisecond.
RUN_BYTES = 256 * 1024
SEEKS_MAX = 200  # These take as long as the rows of a run.

_GROUP_BYTES = 2 + BUCKET_BYTES  # A group is the rows of one bucket in one slot.
_HASHED_BYTES = _GROUP_BYTES + HASH_BYTES


class KeyIterator(Protocol):
    """Iterates over storage keys in ascending order, as RocksDB does.

    Behind the last key, `key` returns a greater key or nothing. It may also return nothing until `valid` is called.
    """

    def seek(self, key: bytes) -> object: ...
    def valid(self) -> bool: ...
    def key(self) -> bytes: ...
    def value(self) -> bytes: ...
    def next(self) -> object: ...


class WantedRows:
    """Selects the rows of some buckets in some hash slots, and reads these rows from a storage engine's iterator.

    The engine sorts rows by their *storage key*, which consists of the slot, the bucket's prefix, a hash of the client's key,
    and that key. The attribute `end` is a storage key behind all selected rows.
    """

    def __init__(self, prefixes: Collection[bytes], slots: Sequence[int]) -> None:
        """Selects the rows with these bucket prefixes in these slots. The slots have to ascend."""
        self._prefixes = sorted(prefixes)
        self._slots = [slot.to_bytes(2) for slot in slots] if prefixes else []
        self.end = (slots[-1] + 1).to_bytes(2) if self._slots else b""  # All these rows have smaller storage keys.

    def read_run(self, keys: KeyIterator, start: bytes) -> tuple[Run, bytes]:
        """Reads the next selected rows from the storage key `start` on. Returns a short sorted list of (storage key, record)
        pairs, and the key at which to continue.

        The iterator `keys` must stop at `self.end`. The list never ends between two keys with the same hash, because the
        B-tree engine may keep such keys out of order if they are long.
        """
        run: Run = []
        size = 0
        following = max(start[:_HASHED_BYTES], self._first_group(start))
        for _ in range(SEEKS_MAX):
            if following >= self.end:
                break
            keys.seek(following)
            following, size = self._read_groups(keys, run, size)
            if len(run) >= RUN_ROWS or size >= RUN_BYTES:
                break
        run.sort()
        return run[bisect_left(run, (start, b"")) :], min(following, self.end)

    def _read_groups(self, keys: KeyIterator, run: Run, size: int) -> tuple[bytes, int]:
        """Appends (storage key, record) pairs from the iterator to the list `run`, until the list is full or unwanted rows
        follow.

        Returns the storage key at which to continue, and `size` plus the bytes of the appended records.
        """
        while keys.valid():
            stored = keys.key()
            group = self._first_group(stored)
            if not stored.startswith(group) or group >= self.end:
                return group, size
            if is_page(stored):
                return behind_pages(stored), size
            key = keys.key
            value = keys.value
            step = keys.next
            while stored and stored.startswith(group):  # hot path
                if (size >= RUN_BYTES or len(run) >= RUN_ROWS) and not stored.startswith(run[-1][0][:_HASHED_BYTES]):
                    return stored[:_HASHED_BYTES], size
                record = value()
                run.append((stored, record))
                size += len(record)
                step()
                stored = key()
        return self.end, size

    def _first_group(self, stored: bytes) -> bytes:
        """Returns the prefix (slot and bucket) of the first selected rows at or behind the storage key `stored`. Returns
        `self.end` if no selected rows can follow.
        """
        at = bisect_left(self._slots, stored[:2])
        if at < len(self._slots) and self._slots[at] == stored[:2]:
            bucket = bisect_left(self._prefixes, stored[2:_GROUP_BYTES])
            if bucket < len(self._prefixes):
                return self._slots[at] + self._prefixes[bucket]
            at += 1
        return self._slots[at] + self._prefixes[0] if at < len(self._slots) else self.end

    def check(self, damage: Damage, start: bytes, end: bytes) -> None:
        """Raises BlockDamaged if selected rows between the storage keys `start` and `end` may have been lost with a damaged
        file (S4).
        """
        for lost in damage.lost:
            first = max(start, lost.start)
            first = max(first, self._first_group(first))
            if first < min(end, lost.end):
                damage.check_range(first, end)
