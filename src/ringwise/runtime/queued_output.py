"""Stdout and stderr whose reader cannot stop the process (B3).

A write to a pipe, a socket or a terminal blocks while its reader stalls. So a thread does the writing, and lines wait for it in
a bounded queue. O_NONBLOCK would not do, because it also holds for all other processes that share the stream.
A regular file has no reader to wait for, and is written directly.
"""

from __future__ import annotations

import atexit
import io
import os
import select
import stat
import sys
import threading
from collections import deque
from typing import Any, TextIO

QUEUE_BYTES_MAX = 1024 * 1024  # This is enough for about 10,000 lines.
LAST_LINES_S = 2.0  # A process that ends waits so long for the reader.


class LineQueue(io.RawIOBase):
    """A stream whose `write` never blocks. Each line is one system call, so the lines of several processes do not mix."""

    def __init__(self, descriptor: int) -> None:
        self.overflowed = 0  # lines that have found the queue full
        self.failed = 0  # lines that the system has refused, as when the reader has ended
        self.is_stalled = False  # It is True from a `drain` that has timed out until the queue is empty.
        self._descriptor = descriptor
        self._lines: deque[bytes] = deque()  # The first one is being written.
        self._bytes = 0
        self._changed = threading.Condition()
        threading.Thread(target=self._run, name="ringwise-output", daemon=True).start()

    def fileno(self) -> int:
        return self._descriptor

    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        line = bytes(data)
        with self._changed:
            if self._bytes >= QUEUE_BYTES_MAX:
                self.overflowed += line.count(b"\n")
            elif line:
                self._lines.append(line)
                self._bytes += len(line)
                self._changed.notify_all()
        return len(line)

    def drain(self, timeout_s: float = LAST_LINES_S) -> None:
        """Waits until all queued lines are written, or `timeout_s` is over. A timeout sets `is_stalled`."""
        with self._changed:
            self.is_stalled = not self._changed.wait_for(lambda: not self._lines, timeout_s)

    def _run(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._lines)
            self._write_out(self._lines[0])
            with self._changed:
                self._bytes -= len(self._lines.popleft())
                if not self._lines:
                    self.is_stalled = False
                    self._changed.notify_all()

    def _write_out(self, line: bytes) -> None:
        while line:
            try:
                line = line[os.write(self._descriptor, line) :]
            except BlockingIOError:  # Another process has set O_NONBLOCK.
                select.select([], [self._descriptor], [])
            except OSError:
                self.failed += line.count(b"\n")
                return


def queued(stream: TextIO) -> TextIO:
    """Returns a replacement for stdout or stderr whose writes never block. Its last lines are written at the exit."""
    try:
        if stream is None or stat.S_ISREG(os.fstat(stream.fileno()).st_mode):  # None: it was closed at the start
            return stream
    except io.UnsupportedOperation:  # It is in memory.
        return stream
    stream.flush()
    queue: Any = LineQueue(stream.fileno())
    atexit.register(queue.drain)
    return io.TextIOWrapper(queue, stream.encoding, stream.errors, line_buffering=True)


def queue_of_stderr() -> LineQueue | None:
    buffer = getattr(sys.stderr, "buffer", None)
    return buffer if isinstance(buffer, LineQueue) else None
