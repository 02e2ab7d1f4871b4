"""When the commit log of a store is synced, and what happens if it fails (S3)."""

from __future__ import annotations

from collections.abc import Callable

from ringwise.core.status_conditions import Conditions
from ringwise.storage.disk import Disk, StartSync
from ringwise.storage.log.commitlog import CommitLog, SyncMode

MEBIBYTE = 1024 * 1024
SYNC_EVERY_MS = 1000.0  # for what nobody waits for, as Redis `everysec`
SLOW_SYNC_MS = 100.0
SLOW_RUN_MS = 1_000.0  # A disk is slow when slow syncs have taken so long in a row.
SLOW_KNOWN_MS = 60_000.0  # It stays so until a sync is quick, or until there has been none for so long.
RETRY_MS = 1_000.0  # after a failed flush, and on a full disk
ROOM_BYTES = 64 * MEBIBYTE  # a segment of the log: with so much free space, a full disk counts as mended


class StoreLog:
    """The base class of `Store` that syncs the commit log, and tells whether writes are durable."""

    _log: CommitLog

    def __init__(
        self,
        disk: Disk,
        sync_mode: SyncMode,
        clock_ms: Callable[[], float],
        conditions: Conditions | None,
        start_sync: StartSync | None,
    ) -> None:
        self.sync_mode: str = sync_mode
        self._batch_end = 0  # In sync mode `batch`, the last write that needs the disk ends at this offset.
        self._is_overdue = False  # The sync under way has taken longer than SYNC_EVERY_MS.
        self.failed = False
        self.failure = ""
        self.conditions = conditions or Conditions()
        self._disk = disk
        self._start_sync = start_sync
        self._clock_ms = clock_ms
        self._sync_due_ms = 0.0
        self._wanted = 0  # somebody waits until the log is synced up to here
        self._resume_ms = 0.0  # when a full disk is checked again
        self._timed: tuple[float, int] | None = None  # The sync under way began at this time, with so much synced.
        self.sync_ms = 0.0  # how long the last sync has taken
        self._slow_run_ms = self._slow_until_ms = 0.0

    @property
    def log_offset(self) -> int:
        return self._log.offset

    @property
    def synced(self) -> int:
        return self._log.synced

    @property
    def awaited(self) -> int:
        """Returns the offset up to which the log must be durable before the node acknowledges what it has logged so far."""
        return self._log.offset if self._is_overdue else self._batch_end

    @property
    def slow_sync_ms(self) -> float:
        """Returns the duration of a recent sync if the recent syncs have all been slow, and otherwise 0 (R6)."""
        return self.sync_ms if self._clock_ms() < self._slow_until_ms else 0.0

    def sync_soon(self) -> None:
        """Asks for a sync of everything that is in the log now, which may otherwise wait for a second."""
        self._wanted = self._log.offset

    @property
    def log_bytes(self) -> int:
        return self._log.size_bytes

    def end_segment(self) -> None:
        """Begins a new segment, so that the next flush frees all present ones. Does nothing if the log has failed."""
        if not self.failed:
            self._log.end_segment()

    def _sync_if_due(self) -> None:
        if self.failed:
            self._resume()
        if self._timed is not None:
            self._time_sync(*self._timed)
        if self.sync_mode != "off":
            now_ms = self._clock_ms()
            is_wanted = self._log.synced < max(self._wanted, self._batch_end)
            if self._log.syncing:
                self._is_overdue = now_ms >= self._sync_due_ms
            elif is_wanted or now_ms >= self._sync_due_ms:
                self._is_overdue = False
                self._sync_due_ms = now_ms + SYNC_EVERY_MS
                self._log.sync(self._start_sync if is_wanted else None)
        if self._timed is None and self._log.syncing:
            self._timed = self._clock_ms(), self._log.synced

    def _time_sync(self, began_ms: float, synced: int) -> None:
        """Times the sync that began at `began_ms`, when the log was durable up to `synced`, and updates `slow_sync_ms`."""
        now_ms = self._clock_ms()
        sync_ms = now_ms - began_ms
        run_ms = self._slow_run_ms + sync_ms if sync_ms > SLOW_SYNC_MS else 0.0
        if run_ms >= SLOW_RUN_MS:
            self.sync_ms = max(sync_ms, self.sync_ms)
            self._slow_until_ms = now_ms + SLOW_KNOWN_MS
        if self._log.synced > synced or not self._log.syncing:
            self._timed = None
            self._slow_run_ms = run_ms
            self.sync_ms = sync_ms
            if run_ms < SLOW_RUN_MS:
                self._slow_until_ms = 0.0

    def _log_failed(self, error: BaseException) -> None:
        self.failed = True
        remedy = "look at the disk, then start this node again"
        if self._log.waits_for_room:
            self._resume_ms = self._clock_ms() + RETRY_MS
            remedy = f"free at least {ROOM_BYTES // MEBIBYTE} MiB on its disk, and it goes on by itself"
        message = f"the commit log cannot be written: {error}"
        self.failure = f"{message}; {remedy}"
        self.conditions.set("log_failed", message, remedy, severe=True)

    def _resume(self) -> None:
        """Makes the log accept writes again, if it has failed because the disk was full, and the disk now has ROOM_BYTES free."""
        if self._log.waits_for_room and self._clock_ms() >= self._resume_ms:
            self._resume_ms = self._clock_ms() + RETRY_MS
            if self._disk.free_bytes() >= ROOM_BYTES and self._log.resume():
                self.failed = False
                self.failure = ""
                self.conditions.clear("log_failed")
