"""Asks a file system for its free space and its name, and evens out how file systems differ in these (S12).

* Some report no blocks at all, as ramfs does. Their size is unknown, so only a failed write shows that they are full.
* btrfs counts written data only after their writeback, and deleted files only after its next commit, up to 30 seconds later.
* btrfs gives each subvolume a device number of its own, although all share their space.
"""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

UNLIMITED_BYTES = 2**60  # A file system of unknown size counts as one with so much free space.

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
# These are from linux/btrfs.h. Neither request needs a privilege.
_BTRFS_IOC_SYNC = 0x9408
_BTRFS_IOC_FS_INFO = 0x8400941F
_FS_INFO_BYTES = 1024
_FS_INFO_UUID = slice(16, 32)
# A file system, or a sandbox, gives one of these errors for a request that it does not know.
_UNKNOWN_REQUEST = {errno.ENOTTY, errno.EINVAL, errno.ENOSYS, errno.EOPNOTSUPP, errno.EPERM, errno.EACCES}


def free_bytes(path: Path) -> int:
    """Returns the free space for this process, or UNLIMITED_BYTES if the size is unknown. Raises OSError."""
    usage = shutil.disk_usage(path)
    return usage.free if usage.total else UNLIMITED_BYTES


def settle(directory: Path) -> None:
    """Makes `free_bytes` count all writes and deletions so far. On btrfs, it waits for a commit. Raises OSError."""
    if _btrfs_uuid(directory):
        with _opened(directory) as descriptor:
            fcntl.ioctl(descriptor, _BTRFS_IOC_SYNC)


def volume_of(directory: Path) -> bytes:
    """Returns an identifier of the directory's file system, which all containers of this machine share, and no other machine."""
    machine = _BOOT_ID.read_text().strip() if _BOOT_ID.exists() else socket.gethostname()
    return f"{machine} {_btrfs_uuid(directory) or directory.stat().st_dev}".encode()


def _btrfs_uuid(directory: Path) -> str:
    """Returns the UUID of the btrfs file system that has this directory, or "" on another file system."""
    if sys.platform != "linux":
        return ""
    with _opened(directory) as descriptor:
        try:
            info = fcntl.ioctl(descriptor, _BTRFS_IOC_FS_INFO, bytes(_FS_INFO_BYTES))
        except OSError as error:
            if error.errno in _UNKNOWN_REQUEST:
                return ""
            raise
    return info[_FS_INFO_UUID].hex()


@contextmanager
def _opened(directory: Path) -> Iterator[int]:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
