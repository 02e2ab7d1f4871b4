"""A disk on which chosen calls fail. failing_disk.c is the part inside the process.

A call is described as `KIND THREAD PATH`, where the kind is `sync`, `write`, `write-through`, `link` or `rename`. The data of a
failed sync stay in the file, as they do in the page cache. The syncs that the kernel runs for a node are not reached.
"""

from __future__ import annotations

import ctypes
import mmap
import shutil
import subprocess
from pathlib import Path

from harness.servers import BenchmarkError

VARIABLE = "FAILING_DISK"  # It names the shared file.


class _Shared(ctypes.Structure):
    _fields_ = (
        *((name, ctypes.c_int64) for name in ("error", "calls", "first", "last")),
        *((name, ctypes.c_char * 1024) for name in ("pattern", "failed")),
    )


class FailingDisk:
    """Controls the processes that were started behind `prefix`."""

    def __init__(self, shared: Path) -> None:
        self.prefix = ["env", f"LD_PRELOAD={shared.with_suffix('.so')}", f"{VARIABLE}={shared}"]
        with shared.open("r+b") as file:
            self._shared = _Shared.from_buffer(mmap.mmap(file.fileno(), 0))

    @classmethod
    def build(cls, directory: Path) -> FailingDisk:
        if not shutil.which("cc"):
            raise BenchmarkError("a failing disk needs a compiler for C23, such as GCC 16")
        shared, source = directory / "failing_disk", Path(__file__).with_suffix(".c")
        subprocess.run(
            ["cc", "-std=gnu23", "-shared", "-fPIC", "-o", shared.with_suffix(".so"), source, "-ldl"], check=True
        )
        shared.write_bytes(bytes(ctypes.sizeof(_Shared)))
        return cls(shared)

    def fail(self, pattern: str, error: int, number: int = 1, *, lasts: bool = False) -> None:
        """Fails the `number`th call from now on that matches the shell pattern, and with `lasts` all later ones."""
        self.mend()
        shared = self._shared
        shared.pattern, shared.failed = pattern.encode(), b""
        shared.calls, shared.first, shared.last = 0, number, 2**62 if lasts else number
        shared.error = error

    def mend(self) -> None:
        self._shared.error = 0

    @property
    def failed_call(self) -> str:
        """Returns the first call that has failed since `fail`, or "" if none has."""
        return self._shared.failed.decode()
