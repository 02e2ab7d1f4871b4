"""Removes the rows of emptied (FLUSHDB) and dropped buckets from memory and disk (T5, S5).

    MEMORY   from the memtable and the cache            on the event loop, in slices
    ENGINE   as ranges of keys, 128 slots at a time     in the worker, one job in each slice
    SPACE    the engine rewrites its SSTables           in the worker, at a limited speed

The work follows the void rows, and not the other buckets: the summaries tell their slots and their size (S9). If they are a small
part of much data, the usual compactions give back their space.

Nobody reads these void rows, and no new ones are written. So a purge may take its time, and needs no log record. A crash may
bring rows back that were removed. The next start purges again, because the topology document tells it which rows are void.

The rows of dropped slots go the same way (T4), but later writes of these slots are not void. slot_drops.py keeps them apart.

A purge leaves out the rows that are *held* for a snapshot (S13).
One that fails, as on a full disk, begins again with the engine after a pause.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache, partial
from itertools import chain, compress
from math import inf
from operator import itemgetter

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.storage.engine import Engine, Worker
from ringwise.storage.key_ranges import behind
from ringwise.storage.memtable.cache import RecordCache

RUN_ROWS = 4096  # a fraction of a millisecond
SLOTS_OF_A_JOB = 128  # a few milliseconds for the worker; all slots take seconds
REWRITE_FACTOR = 20  # all SSTables are rewritten if they are at most so many times as large as the void rows
REWRITE_BYTES = 64 * 1024 * 1024  # or this small
PAUSE_MS = 2_000.0  # it doubles with each failure, because a compaction without room fills the disk for a moment
PAUSE_MS_MAX = 600_000.0

Tables = list[dict[bytes, bytes]]
Ranges = Sequence[tuple[bytes, bytes]]


def void_test(ranges: Ranges) -> Callable[[bytes], bool]:
    """Returns a function that tells whether a row key's bucket prefix is in one of these ascending, half-open ranges."""

    @cache
    def is_void(prefix: bytes) -> bool:
        at = bisect_right(ranges, prefix, key=itemgetter(0))
        return at > 0 and prefix < ranges[at - 1][1]

    return lambda row_key: is_void(row_key[:BUCKET_BYTES])


def range_of(prefix: bytes) -> tuple[bytes, bytes]:
    """Returns the range (low, high) that contains only this bucket prefix."""
    return prefix, behind(prefix)


def without(ranges: Ranges, prefixes: Iterable[bytes]) -> Ranges:
    """Returns the ranges of bucket prefixes with each of the given prefixes cut out."""
    gaps = [range_of(each) for each in sorted(prefixes)]
    parts = []
    for low, high in ranges:
        inside = gaps[bisect_left(gaps, (low,)) : bisect_left(gaps, (high,))]
        borders = [low, *chain.from_iterable(inside), high]
        parts += [(start, end) for start, end in zip(borders[::2], borders[1::2], strict=True) if start < end]
    return parts


def rewrite_pays(engine: Engine, removed_bytes: float) -> bool:
    """Returns whether it is worth rewriting all files of the engine to free the `removed_bytes` that removed rows take."""
    return engine.table_bytes <= max(REWRITE_BYTES, REWRITE_FACTOR * removed_bytes)


class VoidRows:
    """Notes in which slots the engine may have rows of emptied or dropped buckets, and estimates their size."""

    def __init__(self) -> None:
        self.slots = bytearray(ALL_SLOTS)
        self.size_bytes = 0.0
        self.is_dropped = False  # The engine has deleted some of the rows, but not yet freed their space.

    def add(self, slots: Iterable[int], size_bytes: int) -> None:
        for slot in slots:
            self.slots[slot] = 1
        self.size_bytes += size_bytes

    def add_unknown(self) -> None:
        self.slots = bytearray(b"\1") * ALL_SLOTS
        self.size_bytes = inf


class Purge:
    """Removes all rows in the `void` ranges of bucket prefixes: first from memory, and then from the engine."""

    def __init__(
        self,
        layers: Callable[[], list[Tables]],
        cache: RecordCache,
        engine: Engine,
        worker: Worker,
        rows: VoidRows,
        void: Ranges,
        on_memory_purged: Callable[[], None],
        on_failed: Callable[[BaseException], None],
        clock_ms: Callable[[], float],
        *,
        slots: bytes = b"",
    ) -> None:
        """If `slots` is not empty, only the slots with a 1 in it are purged, and the caller has to reclaim the disk space."""
        self._slots = slots
        self._clock_ms = clock_ms
        self._pause_ms = PAUSE_MS
        self._due_ms = clock_ms()
        self._rows = rows
        self._void = void
        self._layers = layers
        self._cache = cache
        self._engine = engine
        self._worker = worker
        self._on_memory_purged = on_memory_purged
        self._on_failed = on_failed
        self._steps: Iterator[None] | None = self._purge_memory()
        self._next_slot = 0  # of the engine
        self._working = False
        self.ended = False

    @property
    def is_paused(self) -> bool:
        """Returns whether the purge is waiting to try again after a failure."""
        return self._clock_ms() < self._due_ms

    def step(self) -> bool:
        """Removes a few of the purge's rows from the memtable or the cache. Returns False once memory has no such row left."""
        if self._steps is not None:
            for _ in self._steps:
                return True
            self._steps = None
            self._on_memory_purged()
        return False

    def submit(self) -> None:
        """Gives the worker the next job, once memory is purged and no job or pause is under way. Sets `ended` after the last."""
        if self._working or self.ended or self._steps is not None or self.is_paused:
            return
        if self._next_slot < ALL_SLOTS:
            # The engines begin and end their work with the first and the last slot.
            first = self._next_slot and self._rows.slots.find(1, self._next_slot) % ALL_SLOTS
            first -= first % SLOTS_OF_A_JOB
            self._next_slot = first + SLOTS_OF_A_JOB
            self._working = True
            drop = partial(self._engine.drop, self._void, first, self._next_slot, self._slots)
            self._worker.submit(drop, self._job_done)
        elif self._rows.is_dropped:
            self._rows.is_dropped = False
            self._working = True
            pays = not self._slots and rewrite_pays(self._engine, self._rows.size_bytes)
            self._worker.submit(partial(self._engine.reclaim, 0, ALL_SLOTS if pays else 0), self._job_done)
        else:
            self.ended = True

    def _job_done(self, dropped_ranges: int | BaseException | None) -> None:
        self._working = False
        if isinstance(dropped_ranges, BaseException):
            self._next_slot = 0
            self._rows.is_dropped = True  # Some rows may be deleted, and still take their space.
            self._due_ms = self._clock_ms() + self._pause_ms
            self._pause_ms = min(PAUSE_MS_MAX, 2 * self._pause_ms)
            self._on_failed(dropped_ranges)
        else:
            self._rows.is_dropped |= bool(dropped_ranges)

    def _purge_memory(self) -> Iterator[None]:
        is_in_ranges = void_test(self._void)
        slots = self._slots
        is_void = (
            (lambda row_key: slots[slot_of_row(row_key)] == 1 and is_in_ranges(row_key)) if slots else is_in_ranges
        )
        for tables in self._layers():
            yield from self._purge_tables(tables, is_void)
        yield from self._cache.drop(is_void)
        if slots:  # They may come back, and their keys with them.
            self._cache.forget_pinned(is_void)
            yield from self._engine.pages.cache.drop(lambda key: slots[int.from_bytes(key[:2])] == 1)

    def _purge_tables(self, tables: Tables, is_void: Callable[[bytes], bool]) -> Iterator[None]:
        for slot in compress(range(len(tables)), tables):
            row_keys = list(table := tables[slot])
            for at in range(0, len(row_keys), RUN_ROWS):
                for row_key in filter(is_void, row_keys[at : at + RUN_ROWS]):
                    del table[row_key]
                yield
            if not table:
                tables[slot] = {}  # an emptied dictionary keeps its memory
