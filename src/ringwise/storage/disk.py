"""The interface to files: the commit log, the identity and the topology use nothing else.

`OsDisk` is a directory of the operating system. The simulator has a disk that loses unsynced data, and cuts appends short.

* `append` gives all parts to the system in order, as one write. A crash may cut it short at any byte.
* Appended data are durable when a later `sync` returns. A `sync` that fails may have lost them, and a second one would
  succeed without them (the 2018 PostgreSQL reports). So a failed sync is never repeated (S3).
* When `open_append` returns, the name of the file is durable, and so are earlier removals of files.
* `replace` and `truncate` are durable when they return, and `replace` is atomic. `cut` removes the rest of a failed append,
  and is durable after the next `sync`.
* `overwrite` is durable when it returns, and needs no free space unless the file grows. A crash may leave any mix of old and new.
* `fingerprint` changes when a file is written or copied, and only then.
"""

from __future__ import annotations

import errno
import fcntl
import math
import os
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path
from typing import Protocol, TypeAlias

from ringwise.storage import volume
from ringwise.storage.errors import DirectoryInUse, DirectoryUnusable

SLOW_SYNC_S = 3.0

LOCK = "lock"
_TEMPORARY = ".tmp"
_PARTS_MAX = 1024  # IOV_MAX of Linux and macOS


class File(Protocol):
    def append(self, parts: Sequence[bytes]) -> None: ...
    def cut(self, size: int) -> None: ...
    def sync(self) -> None: ...
    def close(self) -> None: ...


SyncDone: TypeAlias = Callable[[BaseException | None], None]
# Begins a sync that needs no worker, or returns False if it cannot.
StartSync: TypeAlias = Callable[[File, SyncDone], bool]


class Disk(Protocol):
    def open_append(self, name: str) -> File: ...
    def read(self, name: str) -> bytes: ...
    def names(self) -> list[str]: ...
    def remove(self, name: str) -> None: ...
    def truncate(self, name: str, size: int) -> None: ...
    def replace(self, name: str, data: bytes) -> None: ...
    def overwrite(self, name: str, data: bytes) -> None: ...
    def fingerprint(self, name: str) -> bytes: ...
    def free_bytes(self) -> int: ...


class OsDisk:
    """The files of one directory, which is locked against other processes."""

    def __init__(self, path: str | os.PathLike[str], *, read_only: bool = False) -> None:
        """Opens and locks the directory. Raises DirectoryInUse or DirectoryUnusable. With `read_only`, it changes no file."""
        self.path = Path(path)
        lock = self.path / LOCK
        flags = os.O_RDWR | os.O_CREAT
        if read_only:  # without a lock file, no node runs here
            lock = lock if lock.exists() else self.path
            flags = os.O_RDONLY
        self.syncs = SyncTimes()
        try:
            self.path.mkdir(parents=True, exist_ok=True)
            self._directory = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
            self._lock = os.open(lock, flags | os.O_CLOEXEC, 0o644)
        except OSError as error:
            raise DirectoryUnusable(str(self.path), error.strerror or str(error)) from error
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError as error:
            os.close(self._lock)
            os.close(self._directory)
            raise DirectoryInUse(str(self.path)) from error
        for leftover in () if read_only else self.path.glob("*" + _TEMPORARY):  # of a `replace` that a crash cut short
            leftover.unlink()

    def open_append(self, name: str) -> OsFile:
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC
        file = OsFile(os.open(self.path / name, flags, 0o644), self.syncs)
        sync_descriptor(self._directory)
        return file

    def read(self, name: str) -> bytes:
        return (self.path / name).read_bytes()

    def names(self) -> list[str]:
        return sorted(
            entry.name
            for entry in os.scandir(self.path)
            if entry.is_file() and entry.name != LOCK and not entry.name.endswith(_TEMPORARY)
        )

    def remove(self, name: str) -> None:
        (self.path / name).unlink()

    def truncate(self, name: str, size: int) -> None:
        descriptor = os.open(self.path / name, os.O_WRONLY | os.O_CLOEXEC)
        try:
            os.ftruncate(descriptor, size)
            sync_descriptor(descriptor)
        finally:
            os.close(descriptor)

    def replace(self, name: str, data: bytes) -> None:
        temporary = self.path / (name + _TEMPORARY)
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
        with closing(OsFile(os.open(temporary, flags, 0o644), self.syncs)) as file:
            file.append([data])
            file.sync()
        temporary.rename(self.path / name)
        sync_descriptor(self._directory)

    def overwrite(self, name: str, data: bytes) -> None:
        """Writes `data` durably over the beginning of a file. The rest of the file stays as it is. A missing file is created."""
        try:
            descriptor = os.open(self.path / name, os.O_WRONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            self.replace(name, data)
            return
        with closing(OsFile(descriptor, self.syncs)) as file:
            file.append([data])
            file.sync()

    def fingerprint(self, name: str) -> bytes:
        """Returns the file's inode and ctime. No tool can set the ctime, so each copy differs, even after `cp -a`."""
        status = (self.path / name).stat()
        return b"%d %d" % (status.st_ino, status.st_ctime_ns)

    def free_bytes(self) -> int:
        """Returns how many bytes of disk space this process can still use. A file system of unknown size counts as unlimited."""
        return volume.free_bytes(self.path)

    def close(self) -> None:
        """Unlocks the directory. The end of the process unlocks it, too."""
        os.close(self._lock)
        os.close(self._directory)


def sync_descriptor(descriptor: int, *, only_data: bool = False) -> None:
    """Syncs an open file to the disk. With `only_data`, metadata such as the file's times may stay unsynced."""
    if hasattr(fcntl, "F_FULLFSYNC"):  # macOS, whose `fsync` leaves the data in the cache of the drive
        try:
            fcntl.fcntl(descriptor, fcntl.F_FULLFSYNC)
            return
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL):  # as network file systems answer
                raise
    if only_data and hasattr(os, "fdatasync"):
        os.fdatasync(descriptor)
    else:
        os.fsync(descriptor)


def sync_path(path: Path) -> None:
    """Calls fsync on a file or a directory. That makes the file's content or the directory's entries durable."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        sync_descriptor(descriptor)
    finally:
        os.close(descriptor)


class SyncTimes:
    """Syncs files in any thread, and notices *slow* syncs, which take more than SLOW_SYNC_S seconds."""

    def __init__(self) -> None:
        self._slow_from_s: dict[int, float] = {}  # by descriptor: when its running sync begins to count as slow
        self._slow_until_s = -math.inf

    def sync(self, descriptor: int) -> None:
        self.begin(descriptor)
        try:
            sync_descriptor(descriptor, only_data=True)
        finally:
            self.end(descriptor)

    def begin(self, descriptor: int) -> None:
        self._slow_from_s[descriptor] = time.monotonic() + SLOW_SYNC_S

    def end(self, descriptor: int) -> None:
        if time.monotonic() > self._slow_from_s.pop(descriptor):
            self._slow_until_s = time.monotonic()

    def was_slow_since(self, since_s: float) -> bool:
        """Returns whether a slow sync is under way, or has ended after `since_s`, a time of the monotonic clock."""
        first_s = min(self._slow_from_s.copy().values(), default=math.inf)
        return first_s < time.monotonic() or self._slow_until_s > since_s


class OsFile:
    """An open file of the operating system, which is written only at its end. `cut` shortens it after a failed append."""

    __slots__ = ("descriptor", "syncs")

    def __init__(self, descriptor: int, syncs: SyncTimes) -> None:
        self.descriptor = descriptor
        self.syncs = syncs

    def append(self, parts: Sequence[bytes]) -> None:
        if len(parts) > _PARTS_MAX:
            parts = [b"".join(parts)]
        written = os.writev(self.descriptor, parts)
        if written != sum(map(len, parts)):  # if the disk is full, the next call says so
            rest = memoryview(b"".join(parts))[written:]
            while rest:
                rest = rest[os.write(self.descriptor, rest) :]

    def cut(self, size: int) -> None:
        os.ftruncate(self.descriptor, size)

    def sync(self) -> None:
        self.syncs.sync(self.descriptor)

    def close(self) -> None:
        os.close(self.descriptor)
