"""Runs merge functions in a separate process, with a deadline. A function that loops, crashes or uses up memory ends only that.

    event loop ─ run(name, values) ─▶ thread ─ length, msgpack ─▶ merge_subprocess.py ─▶ merged value
                                        └ no reply after 50 ms ─▶ killed, and started again for the next merge

The functions are entry points of installed packages, in the group `ringwise.merge`. Each is a `Callable[[list[bytes]], bytes]`,
and gets the values of the siblings, the oldest first. To load a function may take longer than to run it, so that has another
deadline.
"""

from __future__ import annotations

import select
import selectors
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from importlib.metadata import entry_points

import msgspec

from ringwise.runtime.merge_subprocess import GROUP
from ringwise.runtime.worker import ThreadWorker

MERGE_TIMEOUT_S = 0.050
LOAD_TIMEOUT_S = 5.0  # includes the start of the interpreter
REPLY_BYTES_MAX = 64 * 1024 * 1024

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(tuple[bool, bytes])


class MergeFailed(Exception):
    """A merge function has produced no value. The message says why."""


def installed_functions() -> list[str]:
    return sorted({entry_point.name for entry_point in entry_points(group=GROUP)})


class MergeProcess:
    """Runs merge functions in a subprocess, which it starts on demand. Its methods block, and must be called by one thread."""

    def __init__(self, timeout_s: float = MERGE_TIMEOUT_S) -> None:
        self._timeout_s = timeout_s
        self._process: subprocess.Popen[bytes] | None = None
        self._loaded_functions: set[str] = set()

    def merge(self, name: str, values: Sequence[bytes]) -> bytes:
        """Returns the merged value. Raises MergeFailed if the named function cannot be loaded, fails, or takes too long."""
        if name not in self._loaded_functions:
            self._request("load", name, [], LOAD_TIMEOUT_S)
            self._loaded_functions.add(name)
        return self._request("merge", name, values, self._timeout_s)

    def close(self) -> None:
        """Kills the subprocess, if it runs. The next merge starts a new subprocess."""
        process = self._process
        self._process = None
        self._loaded_functions.clear()
        if process is not None:
            process.kill()
            for pipe in (process.stdin, process.stdout):
                assert pipe is not None
                pipe.close()
            process.wait()

    def _request(self, kind: str, name: str, values: Sequence[bytes], timeout_s: float) -> bytes:
        try:
            if self._process is None:
                command = [sys.executable, "-m", "ringwise.runtime.merge_subprocess"]
                self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
            succeeded, result = _exchange(self._process, _encoder.encode((kind, name, values)), timeout_s)
        except TimeoutError as error:
            self.close()
            raise MergeFailed(f"it took longer than {timeout_s * 1000:.0f} ms to {kind}, and was ended") from error
        except (OSError, EOFError, msgspec.DecodeError) as error:
            self.close()
            raise MergeFailed(f"its process has ended: {error}") from error
        if succeeded:
            return result
        raise MergeFailed(result.decode("utf-8", "replace"))


def _exchange(process: subprocess.Popen[bytes], request: bytes, timeout_s: float) -> tuple[bool, bytes]:
    """Sends a request, and returns whether it succeeded, with the value or the error's text. Raises TimeoutError, and EOFError if
    the subprocess closes its output or its reply is too long.
    """
    assert process.stdin is not None and process.stdout is not None
    deadline_s = time.monotonic() + timeout_s
    unsent = memoryview(len(request).to_bytes(4, "big") + request)
    while unsent:  # a process that does not read is late, too
        _wait(process.stdin.fileno(), selectors.EVENT_WRITE, deadline_s)
        unsent = unsent[process.stdin.write(unsent[: select.PIPE_BUF]) or 0 :]
    reply = bytearray()
    size = 4
    while len(reply) < size:
        _wait(process.stdout.fileno(), selectors.EVENT_READ, deadline_s)
        data = process.stdout.read(size - len(reply))
        if not data:
            raise EOFError("it closed its output")
        reply += data
        if len(reply) == size == 4:
            size += int.from_bytes(reply, "big")
            if size > REPLY_BYTES_MAX:
                raise EOFError("its reply is too long")
    return _decoder.decode(memoryview(reply)[4:])


def _wait(descriptor: int, event: int, deadline_s: float) -> None:
    """Waits until the descriptor is ready, or its other end is closed; raises TimeoutError."""
    with selectors.DefaultSelector() as selector:  # not every Python for macOS has `poll`
        selector.register(descriptor, event)
        if not selector.select(deadline_s - time.monotonic()):
            raise TimeoutError


class Merger:
    """Runs merge functions for a node. `worker` has one thread, and no other work."""

    def __init__(self, worker: ThreadWorker) -> None:
        self.names = installed_functions()
        self._worker = worker
        self._process = MergeProcess()

    def run(self, name: str, values: Sequence[bytes], done: Callable[[bytes | str], None]) -> None:
        """Calls `done` in a later turn, with the merged value as bytes, or with the reason for a failure as a str."""

        def deliver(result: bytes | BaseException) -> None:
            if isinstance(result, MergeFailed):
                done(str(result))
            elif isinstance(result, BaseException):
                raise result  # a mistake in the program
            else:
                done(result)

        self._worker.submit(partial(self._process.merge, name, values), deliver)

    async def close(self) -> None:
        """Ends the thread and the process, after the merges that are under way."""
        await self._worker.close()
        self._process.close()
