"""Keeps ingested rows until a flush has written them into the engine.

The rows stay in the sorted runs in which they came, so no Python runs for each of them. A read of a key finds its record by
bisection. A walk does not look here: it waits for the flush.

Invariant: an ingested row is the only state of its key when it comes. A later write goes to the memtable, which comes first.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from heapq import heapify, heappop, heappush
from itertools import accumulate
from typing import NamedTuple

from ringwise.core.data.keys import slots_of_range, split_storage_key, storage_key
from ringwise.core.data.row_batch import Run
from ringwise.storage.pages.reader import Fork

ROW_BYTES = 90  # CPython spends so much on a row, beside its bytes.
FLUSHED_ROWS = 256  # A flush writes so many in a fraction of a slice.
FLUSHED_BYTES = 128 * 1024
FREED_ROWS = 1_000  # To free so many takes a fraction of a slice.


class Columns(NamedTuple):
    """The ascending rows of one bucket in one slot. They are tuples, which Python's garbage collector soon stops scanning."""

    keys: tuple[bytes, ...]
    values: tuple[bytes, ...]


class IngestedPages(NamedTuple):
    """Some pages (pieces) of one large collection that have arrived in bulk. No stored record refers to these pages yet."""

    prefix: bytes
    numbers: range
    fork: Fork  # The pages stay on the disk while a state has this object.


class IngestedRows:
    """The ingested rows of one flush."""

    def __init__(self) -> None:
        self.records: dict[int, list[Columns]] = {}  # by slot
        self.pages: list[IngestedPages] = []
        self.page_rows: list[Columns] = []
        self.size_bytes = 0  # of memory
        self.stamp = 0  # No record has a greater one.
        self.is_flushed = False

    def __bool__(self) -> bool:
        return self.size_bytes > 0

    def runs(self) -> Iterator[Run]:
        """Yields all rows as short lists of (storage key, value), in ascending order."""
        columns = [*self.page_rows, *(each for of_slot in self.records.values() for each in of_slot)]
        heap = [(each.keys[0], number, 0) for number, each in enumerate(columns)]
        heapify(heap)
        run: Run = []
        run_bytes = 0
        while heap:
            _, number, first = heappop(heap)
            keys, values = columns[number]
            end = min(len(keys), first + FLUSHED_ROWS)
            if heap:
                end = bisect_left(keys, heap[0][0], first + 1, end)
            size_bytes = sum(map(len, values[first:end]))
            if size_bytes > FLUSHED_BYTES:
                end = first + 1 + bisect_left(list(accumulate(map(len, values[first:end]))), FLUSHED_BYTES)
            if end < len(keys):
                heappush(heap, (keys[end], number, end))
            run += zip(keys[first:end], values[first:end], strict=True)
            run_bytes += size_bytes
            if not heap or 2 * len(run) >= FLUSHED_ROWS or 2 * run_bytes >= FLUSHED_BYTES:  # Small slots share a run.
                yield run
                run = []
                run_bytes = 0

    def free(self) -> Iterator[None]:
        """Frees the rows after their flush. It yields after each portion, because all at once would block the event loop."""
        columns = self.page_rows
        self.page_rows = []
        count = 0
        while columns or self.records:
            columns = columns or self.records.popitem()[1]
            count += len(columns.pop().keys) if columns else 0
            if count >= FREED_ROWS:
                count = 0
                yield

    def drop(self, is_void: Callable[[bytes], bool]) -> None:
        """Removes the rows of the buckets for which `is_void` is true. Its argument begins with a bucket's prefix."""
        self.page_rows = [each for each in self.page_rows if not is_void(each.keys[0][2:])]
        for slot, columns in self.records.items():
            self.records[slot] = [each for each in columns if not is_void(each.keys[0][2:])]


class IngestedLayers:
    """The *new* ingested rows, which wait for the next flush, and the *frozen* ones, which the running flush writes."""

    def __init__(self) -> None:
        self.new = IngestedRows()
        self.slots: set[int] = set()  # These have records in either layer.
        self.is_awaited = False  # A reader waits for the flush of the new rows.
        self._frozen = IngestedRows()
        self._waiting: list[Callable[[], None]] = []

    def __bool__(self) -> bool:
        return bool(self.new or self._frozen)

    def add_records(self, slot: int, rows: Columns, stamp: int) -> None:
        self.new.records.setdefault(slot, []).append(rows)
        self.new.stamp = max(self.new.stamp, stamp)
        self.slots.add(slot)
        self._count(rows)

    def add_pages(self, pages: IngestedPages, rows: Columns) -> None:
        self.new.pages.append(pages)
        self.new.page_rows.append(rows)
        self._count(rows)

    def _count(self, rows: Columns) -> None:
        self.new.size_bytes += sum(map(len, rows.keys)) + sum(map(len, rows.values)) + ROW_BYTES * len(rows.keys)

    def get(self, slot: int, row_key: bytes) -> bytes | None:
        """Returns the ingested record of a key, or None."""
        key = storage_key(slot, row_key)
        for keys, values in self.columns_of(slot):
            if keys[0] <= key <= keys[-1] and keys[at := bisect_left(keys, key)] == key:
                return values[at]
        return None

    def rows_among(self, slot: int, row_keys: Sequence[bytes]) -> set[bytes]:
        """Returns those row keys that have an ingested record. They must be in the order of their storage keys."""
        found: set[bytes] = set()
        if slot in self.slots:
            first = storage_key(slot, row_keys[0])
            last = storage_key(slot, row_keys[-1])
            for keys, _ in self.columns_of(slot):
                between = keys[bisect_left(keys, first) : bisect_left(keys, last + b"\0")]
                found.update(split_storage_key(key)[1] for key in between)
        return found.intersection(row_keys) if found else found

    def columns_of(self, slot: int) -> list[Columns]:
        return self.new.records.get(slot, []) + self._frozen.records.get(slot, [])

    def has_rows(self, start: int, end: int, wanted: bytes) -> bool:
        """Returns whether unflushed ingested rows lie in a slot that overlaps the positions start <= position < end.

        Only slots with a 1 in `wanted` count, or all slots if `wanted` is empty.
        """
        if not self.slots or start >= end:
            return False
        slots = self.slots.intersection(range(*slots_of_range(start, end)))
        return any(map(wanted.__getitem__, slots)) if wanted else bool(slots)

    def after_flush(self, then: Callable[[], None]) -> None:
        """Asks for a flush of the new rows, and calls `then` at the end of the next flush."""
        self.is_awaited = True
        self._waiting.append(then)

    def drop(self, is_void: Callable[[bytes], bool]) -> None:
        self.new.drop(is_void)
        self._frozen.drop(is_void)

    def freeze(self) -> IngestedRows:
        """Returns the new rows for a flush that begins now. Reads still find them here until `flushed` is called."""
        self._frozen, self.new = self.new, IngestedRows()
        self.is_awaited = False
        return self._frozen

    def flushed(self) -> None:
        """Forgets the frozen rows, which the engine has now, and runs the callbacks of `after_flush`."""
        flushed = self._frozen
        self._frozen = IngestedRows()
        flushed.is_flushed = True
        flushed.pages = []
        self.slots = set(self.new.records)
        waiting = self._waiting
        self._waiting = []
        for then in waiting:
            then()
