"""Syncs the commit log by Linux's asynchronous I/O, if a client waits for that (S3).

A worker thread needs the interpreter lock before and after a sync. On a fast disk, that costs more processor time than
the sync. Here a thread of the kernel runs the same `fdatasync`, and an eventfd tells the event loop of its end.

A process that has used asynchronous I/O needs some tens of milliseconds more to exit. So a node sets it up only when a
client first waits for a sync.
"""

from __future__ import annotations

import asyncio
import ctypes
import errno
import os
import sys
from collections.abc import Callable
from struct import Struct
from typing import NamedTuple

from ringwise.runtime import log
from ringwise.storage.disk import File, OsFile, SyncDone


class _Calls(NamedTuple):
    """The numbers of the system calls, for which the C library has no functions."""

    io_setup: int
    io_submit: int
    io_getevents: int


_CALLS = {"x86_64": _Calls(206, 209, 208), "aarch64": _Calls(0, 2, 4)}

# From linux/aio_abi.h.
_IOCB = Struct("<16xH2xI32xII")  # operation, file, flags, eventfd
_IO_EVENT = Struct("<16xq8x")  # the result: 0, or a negated errno
_IOCB_CMD_FDSYNC = 3
_IOCB_FLAG_RESFD = 1
_ONE = ctypes.c_long(1)


class _Context:
    """A context of Linux's asynchronous I/O, for one sync at a time. It lasts as long as the process. Its methods raise
    OSError.
    """

    def __init__(self, syscall: Callable[..., int] | None) -> None:
        calls = _CALLS.get(os.uname().machine)
        if calls is None or sys.platform != "linux" or sys.maxsize < 2**32:
            raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
        self._calls = calls
        # PyDLL keeps the interpreter lock, since no call waits.
        self._syscall = syscall or ctypes.PyDLL(None, use_errno=True).syscall
        self._id = ctypes.c_ulong()
        self._request, self._event = map(ctypes.create_string_buffer, (_IOCB.size, _IO_EVENT.size))
        self._requests = (ctypes.c_void_p * 1)(ctypes.addressof(self._request))
        if self._syscall(calls.io_setup, _ONE, ctypes.byref(self._id)) != 0:
            raise _error(ctypes.get_errno())
        self.eventfd = os.eventfd(0)

    def submit(self, descriptor: int) -> None:
        _IOCB.pack_into(self._request, 0, _IOCB_CMD_FDSYNC, descriptor, _IOCB_FLAG_RESFD, self.eventfd)
        if self._syscall(self._calls.io_submit, self._id, _ONE, self._requests) != 1:
            raise _error(ctypes.get_errno())

    def take_result(self) -> OSError | None:
        """Collects the finished sync from the kernel, and returns its error, or None for success. Call it when the eventfd is
        readable.
        """
        os.eventfd_read(self.eventfd)
        if self._syscall(self._calls.io_getevents, self._id, _ONE, _ONE, self._event, None) != 1:
            raise _error(ctypes.get_errno())
        (result,) = _IO_EVENT.unpack(self._event)
        return _error(-result) if result else None


def _error(number: int) -> OSError:
    return OSError(number, os.strerror(number))


class KernelSync:
    """Syncs the files of one commit log with Linux's asynchronous I/O, and reports the end of each sync on the event loop."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        enter_turn: Callable[[], None],
        fail: Callable[[BaseException], None],
        syscall: Callable[..., int] | None = None,
    ) -> None:
        """Prepares the object; asynchronous I/O is set up only at the first sync. `syscall` replaces the C library's, for a
        simulated kernel.
        """
        self._syscall = syscall
        self._loop = loop
        self._enter_turn = enter_turn
        self._fail = fail
        self._context: _Context | None = None
        self._is_off = False
        self._running: tuple[OsFile, SyncDone] | None = None
        self._ended = asyncio.Event()  # for `close`

    def start(self, file: File, done: SyncDone) -> bool:
        """Asks the kernel to sync the file, and returns True. `done` is then called in a later turn, with the error or None.

        Returns False if the sync could not begin, as on another system or in a sandbox. The caller must then sync in a worker
        thread.
        """
        assert self._running is None, "a log has one sync under way"
        if self._is_off or not isinstance(file, OsFile):
            return False
        try:
            if self._context is None:
                self._context = _Context(self._syscall)
                self._loop.add_reader(self._context.eventfd, self._finish, self._context)
            self._context.submit(file.descriptor)
        except OSError as error:
            self._is_off = True
            log.info("syncs_in_threads", reason=error)
            return False
        file.syncs.begin(file.descriptor)
        self._running = file, done
        return True

    def _finish(self, context: _Context) -> None:
        assert self._running is not None
        file, done = self._running
        self._running = None
        file.syncs.end(file.descriptor)
        try:
            self._enter_turn()
            done(context.take_result())
        except BaseException as error:
            self._fail(error)
        if self._is_off:
            self._ended.set()

    async def close(self) -> None:
        """Stops taking syncs, and waits for the sync that is under way, because a later sync would not report its error again."""
        self._is_off = True
        if self._running is not None:
            await self._ended.wait()
        if self._context is not None:
            self._loop.remove_reader(self._context.eventfd)
            os.close(self._context.eventfd)
