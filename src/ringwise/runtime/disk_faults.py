"""What a process does about faults of its disk, beside what the store does (docs/operate/disk-faults.md)."""

from __future__ import annotations

import asyncio
import errno
import os
import time
from functools import partial
from pathlib import Path

from ringwise.core.cluster.document import TopologyDamaged
from ringwise.core.cluster.paxos import PaxosStateDamaged
from ringwise.core.status_conditions import Conditions
from ringwise.runtime.settings import MEBIBYTE, StartError
from ringwise.storage.disk import SLOW_SYNC_S, OsDisk
from ringwise.storage.engine import Worker
from ringwise.storage.engines.engines import BTREE_DIRECTORY, LSM_DIRECTORY
from ringwise.storage.errors import DataLost, EngineDamaged, LogDamaged, LogMissing
from ringwise.storage.identity import summary_of
from ringwise.storage.log.store_log import ROOM_BYTES

CHECK_S = 1.0
SLOW_SHOWN_S = 10.0  # after the end of a slow sync: the node may not have answered during it
RESERVE_FILE = "reserve.tmp"  # a start removes files with this ending, and so has room for its own
RESERVE_BYTES = 8 * MEBIBYTE

# With these errors, the files are intact. RocksDB and LMDB give only the text of an error, and not its number.
_REMEDIES = {
    errno.ENOSPC: "free some space on the disk of {}",
    errno.EDQUOT: "free some space on the disk of {}, or raise the quota",
    errno.EROFS: "check the file system of {} (dmesg, fsck), and mount it for writing",
    errno.EACCES: "run the node as the owner of its files, or give them to this user: chown -R USER {}",
    errno.EMFILE: "raise 'ulimit -n'",
    errno.EAGAIN: "{} is in use by another process; each node needs a directory of its own",
    errno.EADDRINUSE: "another process has taken one of this node's ports during its start; end it, or choose other ports",
}


def start_error(error: Exception, directory: Path, name: str) -> StartError:
    """Turns an error from opening the data directory into a StartError with a remedy. `name` is the value of `--name`, or ""."""
    for number, remedy in _REMEDIES.items():
        if os.strerror(number).lower() in str(error).lower():  # uvloop writes it in lower case.
            return StartError(f"{error}: {remedy.format(directory)}")
    if isinstance(error, OSError) or os.strerror(errno.EIO) in str(error):
        return StartError(f"{error}: check the disk of {directory}")
    if not isinstance(error, DataLost | TopologyDamaged | PaxosStateDamaged):
        return StartError(str(error))
    name = name or summary_of(directory).name or "NAME"
    is_log = isinstance(error, LogMissing | LogDamaged)
    last = f"go on without the last writes: ringwise recover --data-dir {directory}" if is_log else "restore a backup"
    return StartError(
        f"{error}: bring it back to {directory}, or have {name} filled from the other nodes' copies: ask one of them "
        f"for 'ringwise replace {name}', then start {name} on an empty directory with --join. "
        f"If no other node has its keys, {last}"
    )


def check_engine_files(directory: Path) -> None:
    """Raises PermissionError if a file of an engine is unreadable, and EngineDamaged if RocksDB's database is missing. RocksDB
    itself would create an empty database in its place, and opens most SSTables only when they are read.
    """
    for file in (*directory.glob(f"{LSM_DIRECTORY}/*"), *directory.glob(f"{BTREE_DIRECTORY}/*")):
        if not os.access(file, os.R_OK):
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(file))
    for path in (directory / LSM_DIRECTORY, directory / LSM_DIRECTORY / "CURRENT"):
        if not path.exists():
            raise EngineDamaged(f"{path} is missing, and with it all flushed records")


class DiskWatch:
    """Warns of a slow disk, and keeps a file of reserved space, which it deletes when the disk is full.

    The freed space lets the node delete data, which takes room, too: FLUSHALL saves the topology, and writes range
    tombstones. A commit log that has failed does not take this space, because it waits for much more room. If the log still
    runs, and only a purge of deleted rows has failed, just half of the file is freed, because the log may use that half up.
    """

    def __init__(self, disk: OsDisk, worker: Worker, conditions: Conditions) -> None:
        self._disk = disk
        self._worker = worker
        self._conditions = conditions
        self._reserve_bytes = 0
        self._working = False
        self._timer: asyncio.TimerHandle | None = None

    def check(self) -> None:
        """Updates the warning of a slow disk and the reserve file, at once and again every second until `stop`."""
        self._timer = asyncio.get_running_loop().call_later(CHECK_S, self.check)
        if self._disk.syncs.was_slow_since(time.monotonic() - SLOW_SHOWN_S):
            self._conditions.set(
                "disk_slow",
                f"the disk needs more than {SLOW_SYNC_S:.0f} seconds for a sync, and this node's writes wait for it",
                "look for other load on the disk (iostat), for a limit of the volume, and for errors (dmesg)",
            )
        else:
            self._conditions.clear("disk_slow")
        names = {each.name for each in self._conditions.all()}
        wanted = RESERVE_BYTES // 2 if "space_kept" in names else RESERVE_BYTES
        if names & {"log_failed", "topology_unsaved", "marks_unsaved"}:
            wanted = 0
        if wanted != self._reserve_bytes and not self._working:
            self._working = True
            self._worker.submit(partial(self._set_reserve, wanted), self._reserve_set)

    def stop(self) -> None:
        """Stops the periodic checks. The reserve file stays, because the disk may be full at the next start."""
        if self._timer is not None:
            self._timer.cancel()

    def _set_reserve(self, wanted: int) -> int:
        """Resizes the reserve file to `wanted` bytes, and returns its size. It does not grow on a nearly full disk."""
        file = self._disk.path / RESERVE_FILE
        if not wanted:
            file.unlink(missing_ok=True)
        elif wanted < self._reserve_bytes:
            os.truncate(file, wanted)
        elif self._disk.free_bytes() < ROOM_BYTES:
            return self._reserve_bytes
        else:
            with file.open("wb") as stream:
                if hasattr(os, "posix_fallocate"):  # not on macOS
                    for start in range(0, wanted, RESERVE_BYTES // 2):  # btrfs frees only a whole allocation.
                        os.posix_fallocate(stream.fileno(), start, RESERVE_BYTES // 2)
                else:
                    stream.write(bytes(wanted))
        return wanted

    def _reserve_set(self, result: int | BaseException) -> None:
        self._working = False
        if isinstance(result, int):
            self._reserve_bytes = result
        elif not isinstance(result, OSError):  # the next check tries again; the commit log names a broken disk
            raise result
