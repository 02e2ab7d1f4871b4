"""Linux's asynchronous syncs on a simulated disk, so that a power cut shows what runtime/kernel_sync.py has really asked for.

The structures are those of linux/aio_abi.h. They are written down a second time here, so that a wrong offset is found.
"""

import ctypes
import os
import struct
from collections.abc import Callable, Sequence
from typing import Any

from sim.disk import TornDisk, TornFile
from sim.worker import VirtualWorker

from ringwise.runtime.kernel_sync import _CALLS, KernelSync
from ringwise.storage.disk import OsFile, SyncTimes

_IOCB = struct.Struct("<QIIHhIQQqQII")
_FSYNC, _FDSYNC, _RESFD = 2, 3, 1


class _OpenFile(OsFile):
    def __init__(self, file: TornFile, table: dict[int, TornFile]) -> None:
        super().__init__(min(set(range(len(table) + 1)) - table.keys()), SyncTimes())
        self._file, self._table = file, table
        table[self.descriptor] = file

    def append(self, parts: Sequence[bytes]) -> None:
        self._file.append(parts)

    def cut(self, size: int) -> None:
        self._file.cut(size)

    def sync(self) -> None:
        self._file.sync()

    def close(self) -> None:
        del self._table[self.descriptor]


class DiskWithDescriptors(TornDisk):
    descriptors: dict[int, TornFile]  # of the present process

    def open_append(self, name: str) -> Any:
        return _OpenFile(super().open_append(name), self.descriptors)


class SimulatedKernel:
    """It serves one process, and is also the event loop of its `KernelSync`. Only the eventfd is real."""

    def __init__(self, disk: DiskWithDescriptors, threads: VirtualWorker) -> None:
        self.submitted = self.under_way = 0  # requests
        self.start_sync = KernelSync(self, lambda: None, _raise, self._syscall).start
        self._files = disk.descriptors = {}
        self._threads = threads
        self._readers: dict[int, Callable[[], None]] = {}
        self._results: list[int] = []

    def add_reader(self, eventfd: int, callback: Callable[..., None], *arguments: object) -> None:
        self._readers[eventfd] = lambda: callback(*arguments)

    def close(self) -> None:
        while self._readers:
            os.close(self._readers.popitem()[0])

    def _syscall(self, number: int, *arguments: Any) -> int:
        calls = _CALLS[os.uname().machine]
        if number == calls.io_submit:
            self._submit(ctypes.string_at(arguments[2][0], _IOCB.size))
        elif number == calls.io_getevents:
            struct.pack_into("<QQqq", arguments[3], 0, 0, 0, self._results.pop(0), 0)
        return int(number != calls.io_setup)

    def _submit(self, request: bytes) -> None:
        """Any other operation succeeds without an effect, as a write of no bytes does."""
        _, _, _, operation, _, descriptor, *_, flags, eventfd = _IOCB.unpack(request)

        def end(error: Any) -> None:
            self.under_way -= 1
            self._results.append(-error.errno if error else 0)
            assert flags & _RESFD, "the process would never hear of the end"
            os.eventfd_write(eventfd, 1)
            self._readers[eventfd]()

        self.submitted += 1
        self.under_way += 1
        self._threads.submit(self._files[descriptor].sync if operation in (_FSYNC, _FDSYNC) else lambda: None, end)


def _raise(error: BaseException) -> None:
    raise error
