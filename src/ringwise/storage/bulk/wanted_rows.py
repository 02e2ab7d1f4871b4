"""Reads the records of some slots and buckets from an engine's iterator, in the order of their storage keys.

A *run* is a short, sorted list of rows.
"""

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
    """An engine's iterator over ascending storage keys.

    Only `valid` tells whether a row is left. Before that call, `key` may return nothing, or a key beyond the iterator's end.
    """

    def seek(self, key: bytes) -> object: ...
    def valid(self) -> bool: ...
    def key(self) -> bytes: ...
    def value(self) -> bytes: ...
    def next(self) -> object: ...


class WantedRows:
    def __init__(self, prefixes: Collection[bytes], slots: Sequence[int]) -> None:
        """Selects the rows with these bucket prefixes in these slots. The slots have to ascend."""
        self._prefixes = sorted(prefixes)
        self._slots = [slot.to_bytes(2) for slot in slots] if prefixes else []
        self.end = (slots[-1] + 1).to_bytes(2) if self._slots else b""  # All these rows have smaller storage keys.

    def read_run(self, keys: KeyIterator, start: bytes) -> tuple[Run, bytes]:
        """Returns the next few selected rows from the storage key `start` on, sorted, and the key at which to continue.

        `keys` must stop at `self.end`. No run ends between keys of one hash, which the B-tree may keep out of order.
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
        """Appends the iterator's rows to `run`, until the run is full or the iterator reaches a row that is not selected.

        Returns the storage key at which to continue, and the run's new `size` in bytes.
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
        """Returns the key prefix of the first selected slot and bucket from the storage key `stored` on, or `self.end`."""
        at = bisect_left(self._slots, stored[:2])
        if at < len(self._slots) and self._slots[at] == stored[:2]:
            bucket = bisect_left(self._prefixes, stored[2:_GROUP_BYTES])
            if bucket < len(self._prefixes):
                return self._slots[at] + self._prefixes[bucket]
            at += 1
        return self._slots[at] + self._prefixes[0] if at < len(self._slots) else self.end

    def check(self, damage: Damage, start: bytes, end: bytes) -> None:
        """Raises BlockDamaged if selected rows between the storage keys `start` and `end` may lie in a lost range (S4)."""
        for lost in damage.lost:
            first = max(start, lost.start)
            first = max(first, self._first_group(first))
            if first < min(end, lost.end):
                damage.check_range(first, end)
