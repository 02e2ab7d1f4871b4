"""Gives back the disk space of rows that were removed (S5).

    removed rows are a quarter of the disk use ─▶ a flush, which frees the log ─▶ the engine rewrites the remaining rows

The quarter is one of the bytes that records have lost, when they were deleted or became much shorter, or else of the rows, since
short ones take more than their bytes. A node that is written all the time does this again and again, so its disk use stays level.

What large collections have lost counts, too. Their pages take two flushes: one frees them, and the next one deletes them (S10).

A disk that is low on space cannot wait for a quarter (S12). There, a pass begins when the space that it may give back is as
large as the room that is left. That includes all growth of the files since the last pass, which may be overwritten values.

A pass that has failed is repeated on any disk, after a pause and as soon as its result fits.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.keyspace.full_disks import AMPLE, FULL, Space
from ringwise.storage.engine import Engine, Worker
from ringwise.storage.memtable.purge import PAUSE_MS, PAUSE_MS_MAX
from ringwise.storage.pages.free_list import FreeList

LOOK_MS = 15_000.0  # between two checks of the disk use
SHARE = 0.25
LOW_LOOK_MS = 1_000.0  # On a disk that is low on space, passes also rest for as long as they have run.
LOW_ROWS_SHARE = 1 / 64
DISK_BYTES_MIN = 1024 * 1024  # A smaller disk use is not worth a flush.
REWRITES_RESERVE_SHARE = 1 / 6  # On a full disk, the files may grow by this share of the reserve between two passes.
REWRITTEN_BYTES_PER_S = 2 * 1024 * 1024  # on average: a percent of a core
# A clean stop waits for the end of a job. Smaller ones would rewrite the SSTables at their borders again and again.
JOB_BYTES = 256 * 1024 * 1024


def slots_of_a_job(table_bytes: int) -> int:
    return max(1, ALL_SLOTS // (1 + table_bytes // JOB_BYTES))


class SpaceReclaimer:
    """Runs the *passes*, in each of which the engine rewrites its files, some slots at a time."""

    def __init__(
        self,
        engine: Engine,
        worker: Worker,
        free_list: FreeList,
        clock_ms: Callable[[], float],
        on_failed: Callable[[BaseException], None],
        on_succeeded: Callable[[], None],
    ) -> None:
        self._engine = engine
        self._worker = worker
        self._free_list = free_list
        self._clock_ms = clock_ms
        self._on_failed = on_failed
        self._on_succeeded = on_succeeded
        self._has_failed = False  # A job of the latest pass has failed.
        self._pause_ms = PAUSE_MS  # It doubles with each pass that fails, as that of a purge does.
        self._unreclaimed_bytes = 0  # Passes have begun for so many removed bytes since the last one that succeeded.
        self._rows_before = self._bytes_before = 0  # what was removed before the last pass began
        self._look_ms = clock_ms() + LOOK_MS
        self._next_slot = ALL_SLOTS
        self._working = False
        self._table_bytes_after = 0  # the size of the engine's files after the last pass
        self._stored_at_refusal = engine.table_bytes
        self._began_ms = self._low_look_ms = clock_ms()

    def is_due(self, removed_rows: int, removed_bytes: int, log_bytes: int, memtable: list[dict[bytes, bytes]]) -> bool:
        """Returns whether so much has been removed since the last pass that the store should flush, and then `begin` one.

        `removed_rows` and `removed_bytes` are totals since the store opened. The sizes are checked at most once in LOOK_MS.
        """
        rows = removed_rows - self._rows_before
        size = removed_bytes - self._bytes_before
        if not (rows or size or self._free_list.freed):
            return False
        if not self.is_idle or self._clock_ms() < self._look_ms:
            return False
        self._look_ms = self._clock_ms() + LOOK_MS
        size += self._free_list.unused_bytes(self._clock_ms())
        disk_bytes = self._engine.table_bytes + log_bytes
        all_rows = self._engine.count() + sum(map(len, memtable))
        return disk_bytes >= DISK_BYTES_MIN and (size >= SHARE * disk_bytes or rows >= SHARE * all_rows)

    def is_urgent(self, removed_rows: int, removed_bytes: int, space: Space, level: int, compaction_bytes: int) -> bool:
        """Returns whether a pass should begin now, because the disk is low on space or the last pass has failed.

        The result is False if the pass would fill the disk. It needs `compaction_bytes` of free space, less the size of the
        removed rows, which it does not rewrite.
        """
        if level == AMPLE and not self._has_failed:
            return False
        if not self.is_idle or self._clock_ms() < self._low_look_ms:
            return False
        self._low_look_ms = self._clock_ms() + LOW_LOOK_MS
        size = removed_bytes - self._bytes_before + self._free_list.unused_bytes(self._clock_ms())
        missing_bytes = compaction_bytes - space.free_bytes
        if size + self._unreclaimed_bytes < missing_bytes:  # The pass would fill the disk, and stop the log.
            return False
        if self._has_failed:
            return True
        grown = max(0, self._engine.table_bytes - self._table_bytes_after)
        room_bytes = 0 if level == FULL else space.room_bytes
        has_lost_rows = removed_rows - self._rows_before > LOW_ROWS_SHARE * self._engine.count()
        return size + grown >= max(room_bytes, DISK_BYTES_MIN) or (not room_bytes and has_lost_rows)

    def begin(self, removed_rows: int, removed_bytes: int, error: BaseException | None) -> None:
        """Begins a pass after a flush, unless the flush has failed with `error`.

        `removed_rows` and `removed_bytes` are the store's totals from before the flush.
        """
        if error is None:
            self._has_failed = False
            self._unreclaimed_bytes += removed_bytes - self._bytes_before
            self._rows_before = removed_rows
            self._bytes_before = removed_bytes
            self._next_slot = 0
            self._began_ms = self._clock_ms()

    def must_pace(self, flush_bytes: int, space: Space, compaction_bytes: int, refuses_growth: bool) -> bool:
        """Returns whether all writes have to wait until a pass has freed space on a full disk.

        While the cluster `refuses_growth`, commands such as EXPIRE still store values again, so the files keep growing. Writes
        wait once that growth exceeds a limit, but only if a pass is running or has room to run.
        """
        stored_bytes = self._engine.table_bytes + flush_bytes
        if not refuses_growth:
            self._stored_at_refusal = stored_bytes
        grown = stored_bytes - max(self._stored_at_refusal, self._table_bytes_after)
        # Less the part that `Store.make_room` leaves unflushed, this limit is still enough to begin a pass.
        grown_max = max(2 * DISK_BYTES_MIN, REWRITES_RESERVE_SHARE * space.reserve_bytes)
        will_compact = self.is_running or space.free_bytes >= compaction_bytes
        return will_compact and grown > grown_max

    @property
    def is_running(self) -> bool:
        return self._next_slot < ALL_SLOTS

    @property
    def is_idle(self) -> bool:
        return not (self._working or self.is_running)

    def submit(self) -> None:
        """Gives the next slots of a running pass to the worker, unless the previous job is still running."""
        if self.is_running and not self._working:
            first = self._next_slot
            self._next_slot = min(ALL_SLOTS, first + slots_of_a_job(self._engine.table_bytes))
            self._working = True
            self._worker.submit(partial(self._engine.reclaim, first, self._next_slot), self._done)

    def _done(self, error: BaseException | None) -> None:
        self._working = False
        if error is not None:
            self._has_failed = True
            self._on_failed(error)
        if self._next_slot >= ALL_SLOTS:
            self._end_pass()

    def _end_pass(self) -> None:
        now_ms = self._clock_ms()
        self._look_ms = now_ms + max(LOOK_MS, 1000 * self._engine.table_bytes / REWRITTEN_BYTES_PER_S)
        self._low_look_ms = now_ms + max(LOW_LOOK_MS, now_ms - self._began_ms)
        self._table_bytes_after = self._engine.table_bytes
        if self._has_failed:
            self._low_look_ms += self._pause_ms
            self._pause_ms = min(PAUSE_MS_MAX, 2 * self._pause_ms)
        else:
            self._pause_ms = PAUSE_MS
            self._unreclaimed_bytes = 0
            self._on_succeeded()
