"""Measures the free space of the disk, and the reserve that this node needs there (S12).

    reserve = a base + the next flush + the largest compaction - what running flushes and compactions have written so far

The reserve is a number, and not a file. core/keyspace/full_disks.py refuses growth by it, and the store makes room by it.
"""

from __future__ import annotations

import asyncio
import socket
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from ringwise.core.keyspace.full_disks import AMPLE, FullDisks, Space
from ringwise.runtime.flushed_data import FlushedData
from ringwise.runtime.settings import MEBIBYTE
from ringwise.runtime.worker import ThreadWorker
from ringwise.storage.disk import OsDisk
from ringwise.storage.engines.engines import Engines
from ringwise.storage.store import Store

BASE_BYTES = 8 * MEBIBYTE  # This is for the writes that are under way, the log of deletions, and the topology.
PAUSE_S_MIN, PAUSE_S_MAX = 0.05, 1.0
BYTES_PER_S = 500 * MEBIBYTE  # The room is taken to shrink so fast, because a written byte also adds to the reserve.
PAUSE_FACTOR = 10  # A pause is at least so many times the processor time of a measurement, which may list many files.

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")


def volume_of(path: Path) -> bytes:
    """Returns a name of the file system that is the same in all containers of a machine, and differs on other machines."""
    machine = _BOOT_ID.read_text().strip() if _BOOT_ID.exists() else socket.gethostname()
    return f"{machine} {path.stat().st_dev}".encode()


class ReserveWatch:
    """Measures more often as the room shrinks. Its worker has to be its own, so that no compaction delays it."""

    def __init__(
        self, disk: OsDisk, store: Store, engine: Engines, disks: FullDisks, flushed: FlushedData, worker: ThreadWorker
    ) -> None:
        self._disk, self._store, self._engine, self._disks = disk, store, engine, disks
        self._flushed, self._worker = flushed, worker
        self._volume = volume_of(disk.path)
        self._timer: asyncio.TimerHandle | None = None
        self._is_stopped = False

    def start(self) -> None:
        """Measures once before it returns, so that a full node takes no growth after a restart. Call it in a turn."""
        self._measured(self._flushed.erasures, self._job()())

    async def close(self) -> None:
        """Waits for the measurement that is under way, which uses the engine."""
        self._is_stopped = True
        if self._timer is not None:
            self._timer.cancel()
        await self._worker.close()

    def _job(self) -> Callable[[], tuple[Space, int, float]]:
        neighbours = self._disks.with_neighbours(Space(0, 0, 0))
        return partial(self._measure, self._store.flush_bytes, self._store.log_bytes, neighbours)

    def _measure(self, flush_bytes: int, log_bytes: int, neighbours: Space) -> tuple[Space, int, float]:
        """Returns the space, the bytes that a compaction needs, and the processor time that this has taken."""
        began_s, engine = time.thread_time(), self._engine
        free, compaction, stored = self._disk.free_bytes(), engine.reserve_bytes, engine.table_bytes + log_bytes
        needed = flush_bytes + compaction
        shared = Space(free, BASE_BYTES + needed + neighbours.reserve_bytes, stored + neighbours.stored_bytes)
        if shared.level(AMPLE) != AMPLE:  # Only then is it worth listing the files.
            # A compaction that ends during the listing has given its part back instead.
            needed = max(0, needed - max(engine.scratch_bytes(), self._disk.free_bytes() - free))
        return Space(free, BASE_BYTES + needed, stored), compaction, time.thread_time() - began_s

    def _measured(self, erasures: int, result: tuple[Space, int, float] | BaseException) -> None:
        if self._is_stopped:
            return
        pause_s = PAUSE_S_MAX
        if not isinstance(result, BaseException):
            own, compaction_bytes, took_s = result
            could_free = self._flushed.erasures != erasures  # The measurement may be from before one of them.
            self._flushed.measured(self._disks.with_neighbours(own), is_outdated=could_free)
            self._disks.measured(self._volume, own, could_free or self._flushed.takes_space)
            space = self._disks.space
            self._store.make_room(space, self._disks.level, compaction_bytes)
            pause_s = max(min(abs(space.room_bytes) / BYTES_PER_S, PAUSE_S_MAX), PAUSE_S_MIN, PAUSE_FACTOR * took_s)
        elif not isinstance(result, OSError):  # The next measurement tries again. The commit log names a broken disk.
            raise result
        self._timer = asyncio.get_running_loop().call_later(pause_s, self._submit)

    def _submit(self) -> None:
        self._worker.submit(self._job(), partial(self._measured, self._flushed.erasures))
