"""A model of a cloud volume under data that are far beyond the page cache: every read takes a fixed time.

Reads in parallel do not wait for each other, and writes are not delayed. It does not reach mapped files, such as LMDB's.
The syncs of one process can be delayed, too.
"""

from __future__ import annotations

import mmap
import os
import shutil
import subprocess
from contextlib import AbstractContextManager
from pathlib import Path
from unittest.mock import patch

from harness.servers import BenchmarkError


class NetworkDisk:
    """It has no delay at first."""

    def __init__(self, directory: Path) -> None:
        if not shutil.which("cc"):
            raise BenchmarkError("a slow disk needs a compiler for C23, such as GCC 16")
        library, shared = directory / "network_disk.so", directory / "network_disk"
        subprocess.run(
            ["cc", "-std=gnu23", "-O2", "-shared", "-fPIC", "-o", library, Path(__file__).with_suffix(".c"), "-ldl"],
            check=True,
        )
        shared.write_bytes(bytes(mmap.PAGESIZE))
        with shared.open("r+b") as file:
            self._numbers = memoryview(mmap.mmap(file.fileno(), 0)).cast("Q")
        self._variables = {"LD_PRELOAD": str(library), "NETWORK_DISK": str(shared)}

    def attached(self) -> AbstractContextManager[object]:
        """The processes that start in this block have the disk."""
        return patch.dict(os.environ, self._variables)

    def set_delay(self, read_ms: float) -> None:
        self._numbers[0] = round(read_ms * 1000)

    def set_sync_delay(self, pid: int, sync_ms: float) -> None:
        self._numbers[3], self._numbers[4] = pid, round(sync_ms * 1000)

    @property
    def blocking_syncs(self) -> int:
        """Returns how many delayed syncs have run on the main thread, or with the interpreter lock."""
        return self._numbers[5]

    def take_reads(self) -> tuple[int, int]:
        """The delayed reads since the last call: all, and those of main threads."""
        reads = self._numbers[1], self._numbers[2]
        self._numbers[1] = self._numbers[2] = 0
        return reads
