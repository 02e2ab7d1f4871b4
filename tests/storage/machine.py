"""A store with its disk and its worker."""

from __future__ import annotations

from collections.abc import Callable

from tests.storage.fakes import StoreMachine, record, row

from ringwise.storage.store import StoreConfig

SMALL = StoreConfig(sync_mode="batch", memtable_bytes=1, cache_bytes=3_000, segment_bytes=2_000, cold_queue_max=4)


class Machine(StoreMachine):
    """Its records have numbers."""

    def __init__(self, config: StoreConfig = SMALL, early: Callable[[], float] = lambda: 0.0) -> None:
        super().__init__(config, early)
        self.records: dict[int, bytes] = {}  # the last written ones

    def write(self, number: int, value: bytes) -> bytes:
        old = self.records.get(number, b"")
        new = self.records[number] = record(value, old)
        self.replace(*row(number), old, new)
        return new

    def remove(self, number: int) -> None:
        """As tombstone collection does."""
        self.replace(*row(number), self.records.pop(number, b""), b"")

    @property
    def cached_records(self) -> int:
        return sum(map(len, self.store._cache._shards))

    def find(self, number: int) -> bytes | None:
        return self.store.find(*row(number))

    def load(self, number: int, then: Callable[[], None]) -> bool:
        return self.store.load(*row(number), then)

    def flush(self) -> None:
        """Flush the memtable into the engine and the cache."""
        while self.store.background(100.0) or self.worker.jobs:
            self.worker.drain()

    def flush_and_forget(self) -> None:
        """Flush, and restart, so that no record is in memory."""
        self.flush()
        self.open()
