"""A worker, a disk and a store for tests. Work runs when the test says so."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from sim.engine import Medium, ModelEngine

from ringwise.core.cluster.ring import slot_of
from ringwise.core.data.keys import BucketIncarnation
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.peers.chunks import encode_chunk
from ringwise.core.status_conditions import Conditions
from ringwise.storage.store import Store, StoreConfig

BUCKET = BucketIncarnation(0, 1)
_dots = DotSource(b"node01", b"inc1")


class ManualWorker:
    """Runs its jobs, and delivers their results, one at a time when the test asks."""

    def __init__(self) -> None:
        self.jobs: list[tuple[Callable[[], Any], Callable[[Any], None]]] = []
        self.results: list[tuple[Callable[[Any], None], Any]] = []

    def submit(self, work: Callable[[], Any], done: Callable[[Any], None]) -> None:
        self.jobs.append((work, done))

    def run(self, index: int = 0) -> None:
        """Run one job."""
        work, done = self.jobs.pop(index)
        try:
            result = work()
        except Exception as error:
            result = error
        self.results.append((done, result))

    def deliver(self, index: int = 0) -> None:
        """Deliver the result of one job to the event loop."""
        done, result = self.results.pop(index)
        done(result)

    def drain(self) -> None:
        while self.jobs or self.results:
            while self.jobs:
                self.run()
            while self.results:
                self.deliver()


class MemoryDisk:
    """Files in memory, which can fail and lose power."""

    def __init__(self) -> None:
        self.files: dict[str, bytearray] = {}
        self.synced: dict[str, int] = {}
        self.replaced: dict[str, int] = {}
        self.fail_sync = False
        self.fail_append_after: int | None = None  # so many bytes of the next append are written
        self.error = 28  # of that append
        self.syncs = 0

    def open_append(self, name: str) -> MemoryFile:
        self.files.setdefault(name, bytearray())
        self.synced.setdefault(name, 0)
        return MemoryFile(self, name)

    def read(self, name: str) -> bytes:
        return bytes(self.files[name])

    def names(self) -> list[str]:
        return sorted(self.files)

    def remove(self, name: str) -> None:
        del self.files[name], self.synced[name]

    def truncate(self, name: str, size: int) -> None:
        del self.files[name][size:]
        self.synced[name] = size

    def replace(self, name: str, data: bytes) -> None:
        self.files[name] = bytearray(data)
        self.synced[name] = len(data)
        self.replaced[name] = self.replaced.get(name, 0) + 1

    def fingerprint(self, name: str) -> bytes:
        return b"%d" % self.replaced[name]

    def free_bytes(self) -> int:
        return 1 << 40 if self.fail_append_after is None else 0

    def unsynced(self) -> dict[str, int]:
        """Unsynced bytes by file."""
        return {name: len(data) - self.synced[name] for name, data in self.files.items()}

    def lose_power(self, kept: dict[str, int]) -> None:
        """Keep so many unsynced bytes of each file."""
        for name, count in kept.items():
            del self.files[name][self.synced[name] + count :]
            self.synced[name] = len(self.files[name])


class MemoryFile:
    def __init__(self, disk: MemoryDisk, name: str) -> None:
        self._disk = disk
        self._name = name

    def append(self, parts: Sequence[bytes]) -> None:
        data = b"".join(parts)
        limit = self._disk.fail_append_after
        self._disk.files[self._name] += data if limit is None else data[:limit]
        if limit is not None:
            raise OSError(self._disk.error, {5: "input/output error", 28: "no space left on device"}[self._disk.error])

    def cut(self, size: int) -> None:
        del self._disk.files[self._name][size:]

    def sync(self) -> None:
        if self._disk.fail_sync:
            raise OSError(5, "input/output error")
        self._disk.syncs += 1
        self._disk.synced[self._name] = len(self._disk.files[self._name])

    def close(self) -> None:
        pass


class StoreMachine:
    """A store with its disk, engine, worker and clock. `open` starts it again after a stop or a crash."""

    def __init__(self, config: StoreConfig, early: Callable[[], float] = lambda: 0.0) -> None:
        self.disk = MemoryDisk()
        self.medium = Medium()
        self.config = config
        self.early = early
        self.time_ms = 0.0
        self.open()

    def open(self) -> None:
        self.worker = ManualWorker()
        self.engine = ModelEngine(self.medium)
        self.conditions = Conditions()
        self.store = Store(self.disk, self.engine, self.worker, self.config, self.clock_ms, self.early, self.conditions)

    def clock_ms(self) -> float:
        self.time_ms += 0.01
        return self.time_ms

    def replace(self, slot: int, row_key: bytes, old: bytes, new: bytes) -> None:
        """Write a record into memory and log."""
        self.store.put(slot, row_key, old[:8], new)
        self.store.append([chunk((slot, row_key, old, new))])


def row(number: int) -> tuple[int, bytes]:
    """(slot, row key) of test key `number`."""
    key = b"key:%d" % number
    return slot_of(key), BUCKET.row_key(key)


def record(value: bytes, old: bytes = b"", stamp: int = 1) -> bytes:
    """A record with this value, which replaces `old`."""
    return _dots.put(old, value, stamp)


def chunk(*rows: tuple[int, bytes, bytes, bytes]) -> bytes:
    """A chunk of (slot, row key, old record, new record)."""
    return encode_chunk([r[0] for r in rows], [r[1] for r in rows], [r[2][:8] for r in rows], [r[3] for r in rows])
