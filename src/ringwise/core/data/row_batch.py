"""Rows in bulk: the form in which joins, refills, restores and undos move records (T4).

Rows are sorted by slot, so a range of them can move without being understood. A `RowBatch` has storage keys in ascending order,
and their records as an engine stores them. storage/bulk/ reads such rows from an engine, and ingests them into a store.
A *run* is a sorted list of such rows.

A large collection travels as its pages, followed by its head (core/data/collections/sent_pages.py).
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import accumulate
from operator import add, itemgetter
from typing import TypeAlias

from msgspec import Struct

from ringwise.core.data.collections.deltas import is_delta
from ringwise.core.data.collections.head import collection_in, gets_head
from ringwise.core.data.collections.indexed_collection import may_be_large_collection
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.collections.sent_pages import Pages, pages_and_head
from ringwise.core.data.keys import may_have_pages
from ringwise.core.data.plain_records import are_simple
from ringwise.core.data.record import CHECKSUM, CHECKSUM_BYTES, Indexed, encoded, size_of

Run: TypeAlias = list[tuple[bytes, bytes]]  # It has (storage key, record) in ascending order.

BATCH_SLOTS_MAX = 256  # The receiver's event loop spends some microseconds on each slot of a batch.

_key_in = itemgetter(0)
_record_in = itemgetter(1)


class RowBatch(Struct, array_like=True):
    """Rows of one or more buckets, and the pages of their large collections, which may be spread over several batches.

    If only the checksum of a record is sent, the receiver has to read that record by its key.
    """

    keys: list[bytes] = []
    records: list[bytes] = []
    pages: list[Pages] = []

    @property
    def size_bytes(self) -> int:
        of_pages = sum(sum(map(len, each.contents)) for each in self.pages)
        return sum(map(len, self.keys)) + sum(map(len, self.records)) + of_pages

    @property
    def unfinished_key(self) -> bytes:
        """Returns the storage key of the collection that goes on in the next batch, or b"" if there is none."""
        if self.pages and (not self.keys or self.keys[-1] < self.pages[-1].key):
            return self.pages[-1].key
        return b""


def is_only_checksum(record: bytes) -> bool:
    return len(record) <= CHECKSUM_BYTES


class BatchMaker:
    """Turns sorted lists of rows into batches. The methods may wait for the disk, so a worker thread calls them.

    A record may be any object that a store keeps in memory. A large collection must come decoded, so that its pages can be read.
    """

    def __init__(self, runs: Iterator[Run], large_bytes: int | None = None) -> None:
        """Prepares to send the rows in `runs`.

        With `large_bytes`, only the checksum is sent for a record that exceeds this size, is costly to encode, or has an
        unreadable page. The receiver then has to fetch that record by its key.
        """
        self.is_done = False
        self._pieces = _pieces_of(runs, large_bytes)
        self._left: Run = []  # These rows did not fit into the last batch.

    def next_batch(self, rows_max: int, bytes_max: int) -> RowBatch:
        """Returns the next rows, up to about these limits, and sets `is_done` if none are left. Raises PageUnreadable."""
        batch = RowBatch()
        slots: set[bytes] = set()
        room_bytes = bytes_max
        while room_bytes > 0 and len(batch.keys) < rows_max and len(slots) < BATCH_SLOTS_MAX:
            piece = next(self._pieces, None) if not self._left else self._left
            if piece is None:
                self.is_done = True
                break
            if isinstance(piece, Pages):
                room_bytes -= _add_pages(batch, piece)
            elif piece:
                room_bytes -= self._add_rows(batch, piece, rows_max - len(batch.keys), room_bytes)
                slots.update(_slots_in(piece[: len(piece) - len(self._left)]))
        return batch

    def _add_rows(self, batch: RowBatch, run: Run, rows_max: int, bytes_max: int) -> int:
        """Adds the first rows of a run to the batch, and returns their size in bytes. The others wait for the next batch."""
        keys = list(map(_key_in, run))
        records = list(map(_record_in, run))
        sizes: list[int] = list(accumulate(map(add, map(len, keys), map(len, records))))
        taken = min(len(run), rows_max, bisect_left(sizes, bytes_max) + 1)
        batch.keys += keys[:taken]
        batch.records += records[:taken]
        self._left = run[taken:]
        return sizes[taken - 1]


def _add_pages(batch: RowBatch, pages: Pages) -> int:
    """Adds some pages of a large collection to the batch, and returns the size of these pages in bytes."""
    if batch.pages and batch.pages[-1].key == pages.key:
        batch.pages[-1].contents += pages.contents
    else:
        batch.pages.append(pages)
    return sum(map(len, pages.contents))


def _slots_in(run: Run) -> Iterator[bytes]:
    """Yields the number of each slot that has keys in `run`, as two bytes."""
    at = 0
    while at < len(run):
        slot = run[at][0][:2]
        yield slot
        at = bisect_left(run, (int.from_bytes(slot) + 1).to_bytes(2), at, key=_key_in)


def _pieces_of(runs: Iterator[Run], large_bytes: int | None) -> Iterator[Run | Pages]:
    """Yields the runs with their records encoded for sending. A run is split at each large collection, whose `Pages` are
    yielded before its head.
    """
    for run in runs:
        records = list(map(_record_in, run))
        is_small = large_bytes is None or max(map(len, records), default=0) <= large_bytes
        if is_small and are_simple(records):
            yield run
            continue
        rows: Run = []
        for key, record in run:
            state = collection_in(record)
            if state is None or not (gets_head(state) and may_have_pages(key[2:])):
                rows.append((key, _as_sent(record, large_bytes)))
                continue
            yield rows
            try:
                rows = [(key, (yield from pages_and_head(key, record, state)))]
            except PageUnreadable:
                if large_bytes is None:
                    raise
                rows = [(key, record[CHECKSUM])]
        yield rows


def _as_sent(record: bytes, large_bytes: int | None) -> bytes:
    """Returns the complete bytes of a record. If `large_bytes` is given, it returns only the checksum of a record that is
    larger, incomplete or costly to encode.
    """
    if large_bytes is None:
        return encoded(record)
    needs_work = isinstance(record, Indexed) or may_be_large_collection(record)
    if is_only_checksum(record) or needs_work or is_delta(record) or size_of(record) > large_bytes:
        return record[CHECKSUM]
    return record


def merged_runs(newer: Iterator[Run], older: Iterator[Run]) -> Iterator[Run]:
    """Merges two sorted sequences of runs. If both have a key, the record of `newer` counts.

    Empty runs are passed on, so that the caller gets a chance to pause.
    """
    sides = newer, older
    heads: list[Run] = [[], []]
    while True:
        for side, runs in enumerate(sides):
            while not heads[side]:
                run = next(runs, None)
                if run is None:
                    yield heads[1 - side]
                    yield from sides[1 - side]
                    return
                if not run:
                    yield run
                heads[side] = run
        last_key = min(run[-1][0] for run in heads)
        ends = [bisect_right(run, last_key, key=_key_in) for run in heads]
        new, old = (run[:end] for run, end in zip(heads, ends, strict=True))
        heads = [run[end:] for run, end in zip(heads, ends, strict=True)]
        yield sorted(dict(old + new).items(), key=_key_in) if new and old else new or old
