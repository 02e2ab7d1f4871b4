"""A small ext4 whose disk can fill, stall and fail. It needs root and loop devices; without them, its tests are skipped.

    ext4 under test ─▶ loop device ─▶ image on a second ext4, which can be frozen ─▶ loop device ─▶ image in a directory

The mounts are in a namespace that ends with the tests, however they end. Other processes reach them through /proc.
"""

from __future__ import annotations

import errno
import fcntl
import os
import struct
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import pytest

MEBIBYTE = 1024 * 1024
_LOOP_SET_STATUS64, _LOOP_GET_STATUS64, _LOOP_INFO_BYTES, _SIZE_LIMIT_AT = 0x4C04, 0x4C05, 232, 32  # linux/loop.h


class FileSystem:
    def __init__(self, directory: Path, pid: int) -> None:
        self._shell = ["nsenter", "--mount", f"--target={pid}", "sh", "-ec"]
        self._outer, self._inner = directory / "outer", directory / "inner"
        self.path = Path(f"/proc/{pid}/root{self._inner}")
        self._device = Path()

    def format(self) -> None:
        """Makes an empty file system of 200 MiB."""
        self._run(f"mkfs.ext4 -q -m 0 -b 4096 -N 1024 -J size=4 {self._outer}/image 200M")
        self._mount()

    def sync(self) -> None:
        self._run(f"sync -f {self._inner}")

    def mend(self) -> None:
        """As an operator does it. The code 1 of e2fsck means that it has corrected errors."""
        self._run(f"umount {self._inner}; e2fsck -fy {self._outer}/image || test $? = 1")
        self._mount()

    def fill(self, leave_bytes: int = 0) -> Path:
        """Returns the file that has taken the room."""
        filler = self.path / "filler"
        with filler.open("ab") as file:
            for step in (MEBIBYTE, 4096):
                with pytest.raises(OSError, check=lambda error: error.errno == errno.ENOSPC):
                    while True:
                        os.posix_fallocate(file.fileno(), filler.stat().st_size, step)
            file.truncate(max(0, filler.stat().st_size - leave_bytes))
        return filler

    def make_read_only(self) -> None:
        """As the kernel does it after an error, while files are open for writing."""
        Path("/sys/fs/ext4", self._device.name, "trigger_fs_error").write_text("a test of Ringwise")

    def fail(self, uncached: Iterable[Path]) -> None:
        """Every read and write of the device fails with EIO, because the device shrinks. Its data stay."""
        for file in uncached:  # a direct write removes a file from the page cache, even if a process has mapped it
            subprocess.run(
                ["dd", f"if={file}", f"of={file}", "bs=64k", "oflag=direct", "conv=notrunc", "status=none"], check=True
            )
        self.sync()
        with self._device.open("rb") as device:
            status = bytearray(_LOOP_INFO_BYTES)
            fcntl.ioctl(device, _LOOP_GET_STATUS64, status)
            struct.pack_into("Q", status, _SIZE_LIMIT_AT, 4096)
            fcntl.ioctl(device, _LOOP_SET_STATUS64, status)

    @contextmanager
    def stalled(self) -> Iterator[None]:
        """The device finishes no write meanwhile."""
        self.sync()
        with _held([*self._shell, f"fsfreeze -f {self._outer}; echo held; cat; fsfreeze -u {self._outer}"]):
            yield

    def _mount(self) -> None:
        self._run(f"mount -o loop,noatime,lazytime,errors=remount-ro {self._outer}/image {self._inner}")
        self._device = Path(self._run(f"findmnt -no SOURCE {self._inner}"))

    def _run(self, script: str) -> str:
        return subprocess.check_output([*self._shell, script], text=True).strip()


@contextmanager
def file_system(directory: Path) -> Iterator[FileSystem]:
    script = f"cd {directory}; mkdir outer inner; mkfs.ext4 -q image 500M >/dev/null; mount -o loop image outer"
    with _held(["sh", "-c", f"exec unshare --mount sh -ec '{script}; echo held; cat'"]) as pid:
        yield FileSystem(directory, pid)
    (directory / "image").unlink()


def memory_file_system(directory: Path, megabytes: int) -> AbstractContextManager[Path]:
    """Mounts a tmpfs of this size on a new directory, and gives the path by which other processes reach it."""
    return _mounted(directory, f"mount -t tmpfs -o size={megabytes}m tmpfs {directory}")


def ramfs(directory: Path) -> AbstractContextManager[Path]:
    """Mounts a ramfs, which reports no blocks."""
    return _mounted(directory, f"mount -t ramfs ramfs {directory}")


def btrfs(directory: Path, megabytes: int, subvolumes: Iterable[str] = ()) -> AbstractContextManager[Path]:
    """Mounts a btrfs with these subvolumes. Its metadata take 81 of the megabytes, and it seldom commits by itself."""
    image = f"{directory}.image"
    steps = [f"truncate -s {megabytes}M {image}", f"mkfs.btrfs -q {image} >/dev/null"]
    steps += [f"mount -o loop,commit=300 {image} {directory}", f"rm {image}"]
    steps += [f"btrfs -q subvolume create {directory}/{name}" for name in subvolumes]
    return _mounted(directory, "; ".join(steps))


@contextmanager
def _mounted(directory: Path, script: str) -> Iterator[Path]:
    with _held(["sh", "-c", f"exec unshare --mount sh -ec 'mkdir {directory}; {script}; echo held; cat'"]) as pid:
        yield Path(f"/proc/{pid}/root{directory}")


@contextmanager
def _held(command: list[str]) -> Iterator[int]:
    """A command that prints `held`, and waits for the end of its input. That comes even if the tests are killed."""
    with subprocess.Popen(
        command,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    ) as process:
        assert process.stdout is not None
        if (line := process.stdout.readline().strip()) != "held":
            pytest.skip(f"this needs root, loop devices and the file system: {line}")
        yield process.pid
