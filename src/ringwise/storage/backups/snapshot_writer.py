"""Writes a new snapshot from rows, in a process of its own.

To create a RocksDB takes many syncs, during which rocksdict holds the interpreter lock. That would stop a node's event loop.

    the node ── on stdin: runs of rows, a stamp to end each flush, None at the end ──▶ this module's `main`

The process outlives a node that is killed, until it has read all of its input. So it holds a lock on the snapshot's directory.
"""

from __future__ import annotations

import fcntl
import os
import pickle
import signal
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

from ringwise.storage.engine import FlushWriter, Pairs
from ringwise.storage.engines.engines import Engines
from ringwise.storage.errors import FlushFailed, StorageError

# These limit an engine that is only written.
CACHE_BYTES = 8 * 1024 * 1024
FILES_MAX = 20


class SnapshotWriter:
    """The node's end of that process. Use it in a worker, and always `close` it. The methods raise FlushFailed and OSError."""

    def __init__(self, snapshot: Path) -> None:
        snapshot.mkdir(parents=True)
        lock = _lock(snapshot)
        # The process inherits the mask. A signal to the whole group is for the node, which then gives the snapshot up.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, (signal.SIGINT, signal.SIGTERM, signal.SIGHUP))
        try:
            self._process = subprocess.Popen(
                [sys.executable, "-P", "-m", __name__, snapshot],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                pass_fds=[lock],
            )
        finally:
            os.close(lock)
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def add(self, rows: Pairs) -> None:
        """Adds (storage key, record) pairs to the current flush. The keys have to ascend within each flush."""
        self._send(rows)

    def end_flush(self, stamp: int) -> None:
        self._send(stamp)

    def finish(self) -> None:
        """Waits until the child process has written all flushes that `end_flush` has completed. Later rows are discarded."""
        self._send(None)
        self._await_end()

    def close(self) -> None:
        """Kills the process, so that nothing writes to the directory any more. An unfinished snapshot stays incomplete."""
        self._process.kill()
        if self._process.returncode is None:
            with suppress(BrokenPipeError):  # The last rows have not been sent.
                self._process.communicate()

    def _send(self, message: Pairs | int | None) -> None:
        assert self._process.stdin is not None
        try:
            pickle.dump(message, self._process.stdin)
        except BrokenPipeError:
            self._await_end()
            raise

    def _await_end(self) -> None:
        _, errors = self._process.communicate()
        if code := self._process.returncode:
            reason = errors.decode(errors="replace").strip().rpartition("\n")[2]
            raise FlushFailed(reason or f"the process that writes the snapshot has ended with status {code}")


def await_writer(snapshot: Path) -> None:
    """Waits until no process writes this snapshot any more. Raises OSError."""
    if snapshot.is_dir():
        os.close(_lock(snapshot))


def _lock(snapshot: Path) -> int:
    """Waits for the lock of the directory, and returns the descriptor that holds it."""
    descriptor = os.open(snapshot, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
    except OSError:
        os.close(descriptor)
        raise
    return descriptor


def main(snapshot: Path) -> None:
    with closing(Engines(snapshot, CACHE_BYTES, FILES_MAX)) as engine:
        writer: FlushWriter = engine.flush()
        while (message := pickle.load(sys.stdin.buffer)) is not None:
            if isinstance(message, int):
                writer.finish(engine.log_offset + 1, message)
                writer = engine.flush()
            else:
                writer.add(message)
        writer.abort()


if __name__ == "__main__":
    try:
        main(Path(sys.argv[1]))
    except (StorageError, OSError) as error:
        sys.exit(str(error))
