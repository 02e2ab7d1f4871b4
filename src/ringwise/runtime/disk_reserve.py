"""Measures the free space of the disk, and the reserve that this node needs there (S12).

    reserve = a base + the next flush + the largest compaction - what running flushes and compactions have written so far

The reserve is a number, and not a file. core/keyspace/full_disks.py refuses growth by it, and the store makes room by it.
A measurement can be late, above all on a busy node. So all that was logged since its start is taken off the room that it found.

The node measures every second, and up to twenty times a second as the room shrinks. A fast writer could outrun even that, so
the node also takes off the space that it needs to flush what it has logged. On btrfs, a node whose room is short forces a
commit before it measures (storage/volume.py). A file system without a size always counts as ample.
"""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from ringwise.core.keyspace.full_disks import AMPLE, FULL, FullDisks, Space
from ringwise.runtime.flushed_data import FlushedData, lacks_room
from ringwise.runtime.settings import MEBIBYTE, Settings
from ringwise.runtime.worker import ThreadWorker
from ringwise.storage.disk import OsDisk
from ringwise.storage.engines.engines import Engines
from ringwise.storage.store import Store
from ringwise.storage.volume import settle, volume_of

BASE_BYTES = 8 * MEBIBYTE  # This is for the writes that are under way, the log of deletions, and the topology.
RESERVE_SHARE = 1 / 6  # The reserve takes at most this share of a file system, without the next flush.
COMPACTION_BYTES_MIN = 4 * MEBIBYTE
PAUSE_S_MIN, PAUSE_S_MAX = 0.05, 1.0
BYTES_PER_S = 500 * MEBIBYTE  # The room is taken to shrink so fast, because a written byte also adds to the reserve.
PAUSE_FACTOR = 10  # A pause is at least so many times the processor time of a measurement, which may list many files.
STEP_SHARE = 1 / 16  # The disk is judged again when the log has grown by this share of the room.
STEP_BYTES_MIN = 64 * 1024


def compaction_room(settings: Settings) -> int | None:
    """Returns how many bytes of the reserve this node's compactions may use, or None if the disk has no known size."""
    if settings.reserve_mb is not None:
        reserve_bytes = settings.reserve_mb * MEBIBYTE
    elif total_bytes := shutil.disk_usage(settings.data_dir).total:
        reserve_bytes = int(RESERVE_SHARE * total_bytes)
    else:
        return None
    return max(COMPACTION_BYTES_MIN, reserve_bytes // settings.process_count - BASE_BYTES)


class _Measurement(NamedTuple):
    own: Space
    compaction_bytes: int  # To rewrite all files needs so much free space.
    log_offset: int  # The log ended here when the measurement began.
    erasures: int  # So many erasures of flushed data had ended then.
    took_s: float  # This is processor time.


class ReserveWatch:
    """Measures the free space and the reserve again and again. It needs its own worker, so that no compaction delays it."""

    def __init__(
        self,
        disk: OsDisk,
        store: Store,
        engine: Engines,
        disks: FullDisks,
        flushed: FlushedData,
        worker: ThreadWorker,
        settings: Settings,
    ) -> None:
        # Even an empty node keeps these bytes free.
        self._set_bytes = (compaction_room(settings) or 0) if settings.reserve_mb else 0
        self._disk = disk
        self._store = store
        self._engine = engine
        self._disks = disks
        self._flushed = flushed
        self._worker = worker
        self._volume = volume_of(disk.path)
        self._timer: asyncio.TimerHandle | None = None
        self._is_stopped = False

    def start(self) -> None:
        """Starts the measurements; call it in a turn. The first measurement is done before it returns, so a node that
        restarts on a full disk refuses data from the beginning.
        """
        self._measured(self._job()())

    async def close(self) -> None:
        """Stops measuring, and waits for a measurement that is under way, since that uses the engine."""
        self._is_stopped = True
        if self._timer is not None:
            self._timer.cancel()
        await self._worker.close()

    def _job(self) -> Callable[[], _Measurement]:
        store = self._store
        neighbours = self._disks.with_neighbours(Space(0, 0, 0))
        return partial(
            self._measure, store.flush_bytes, store.log_bytes, neighbours, store.log_offset, self._flushed.erasures
        )

    def _measure(
        self, flush_bytes: int, log_bytes: int, neighbours: Space, log_offset: int, erasures: int
    ) -> _Measurement:
        began_s = time.thread_time()
        engine = self._engine
        free = self._disk.free_bytes()
        compaction = engine.reserve_bytes
        stored = engine.table_bytes + log_bytes
        needed = flush_bytes + max(compaction, self._set_bytes - engine.unused_bytes)
        shared = Space(free, BASE_BYTES + needed + neighbours.reserve_bytes, stored + neighbours.stored_bytes)
        # The file system may not count the latest writes to the logs yet. Those of a neighbour are less than its reserve.
        if lacks_room(shared, log_bytes + neighbours.reserve_bytes):
            free, written = self._measure_exactly()
            needed = max(0, needed - written)
        own = Space(free, BASE_BYTES + needed, stored)
        compaction -= engine.lsm.margin_bytes
        if shared.level(FULL) != AMPLE:
            compaction += engine.linked_bytes()
        return _Measurement(own, compaction, log_offset, erasures, time.thread_time() - began_s)

    def _measure_exactly(self) -> tuple[int, int]:
        """Returns the disk's free bytes, and the bytes that running flushes and compactions have written. The call may block."""
        engine = self._engine
        disk = self._disk
        free_before = disk.free_bytes()
        tables_before = engine.table_bytes
        written = engine.scratch_bytes()
        settle(disk.path)
        free = disk.free_bytes()
        if engine.table_bytes != tables_before:  # A compaction that has ended meanwhile has given its part back.
            written -= max(0, free - free_before)
        return free, max(0, written)

    def _measured(self, result: _Measurement | BaseException) -> None:
        if self._is_stopped:
            return
        pause_s = PAUSE_S_MAX
        if not isinstance(result, BaseException):
            self._flushed.measured(self._disks.with_neighbours(result.own), is_outdated=self._was_erased_since(result))
            self._judge(result)
            pause_s = min(abs(self._disks.space.room_bytes) / BYTES_PER_S, PAUSE_S_MAX)
            pause_s = max(pause_s, PAUSE_S_MIN, PAUSE_FACTOR * result.took_s)
        elif not isinstance(result, OSError):  # The next measurement tries again. The commit log names a broken disk.
            raise result
        self._timer = asyncio.get_running_loop().call_later(pause_s, self._submit)

    def _was_erased_since(self, last: _Measurement) -> bool:
        return self._flushed.erasures != last.erasures

    def _judge(self, last: _Measurement) -> None:
        """Estimates the room from the last measurement and the bytes logged since, and tells the node and the store."""
        if self._is_stopped:
            return
        store = self._store
        disks = self._disks
        free, reserve, stored = last.own
        logged = store.log_offset - last.log_offset
        own = Space(max(0, free - logged), reserve + store.flush_factor * logged, stored + logged)
        disks.measured(self._volume, own, self._was_erased_since(last) or self._flushed.takes_space)
        store.make_room(disks.space, disks.level, last.compaction_bytes)
        store.pace_rewrites(disks.space, last.compaction_bytes, disks.level == FULL and disks.refuses_growth)
        step_bytes = max(STEP_BYTES_MIN, int(STEP_SHARE * abs(disks.space.room_bytes)))
        store.when_log_grows(step_bytes, partial(self._judge, last))

    def _submit(self) -> None:
        self._worker.submit(self._job(), self._measured)
