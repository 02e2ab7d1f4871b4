"""A SET or DEL that another owner may have applied before it died, with this stamp or a greater one (R1).

Clients may have read it since, and overwritten it. If it were written again above their writes, one of them would be lost, or a
deleted value would come back. So the key is read first. If the record shows the write, W owners get that record. If everything in
it has a smaller stamp, the write is made with exactly its own stamp. Otherwise the outcome is unknown.
"""

from __future__ import annotations

from dataclasses import dataclass

from msgspec import structs

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import Level
from ringwise.core.coordinator.writes.write import WriteCoordinator
from ringwise.core.data import versions
from ringwise.core.data.register import is_register
from ringwise.core.data.versions import Write
from ringwise.core.errors import Failure, UnknownOutcome
from ringwise.core.operations.strings import tombstone_of_absent
from ringwise.core.replica.shared_state import SharedState
from ringwise.core.sink import Sink


@dataclass(eq=False, slots=True)
class RepeatedWrite(Sink):
    """The sink of the read, and of the write."""

    _shared: SharedState
    _writes: WriteCoordinator
    _key: bytes
    _write: Write
    _stamp: int
    _level: Level
    _sink: Sink
    _bucket: Bucket
    _before: bytes = b""

    def found(self, index: int, record: bytes) -> None:
        self._before = record
        if is_register(record):
            self.failed(index, UnknownOutcome(needed=1, acknowledged=0, detail="its coordinator died"))
            return
        write, wall_ms, newest = self._write, self._shared.now.wall_ms, versions.newest(record)
        if write.tombstone:
            is_applied = versions.visible_version(record, wall_ms) is None
            if is_applied:
                write, is_applied = tombstone_of_absent(record, wall_ms), versions.max_stamp(record) >= self._stamp
        else:
            is_applied = newest is not None and (newest.stamp, newest.value) == (self._stamp, write.value)
        if is_applied and not record:
            self.stored(index, record)
        elif is_applied:
            self._writes.confirm(self._key, record, self._level, self, index, self._bucket)
        else:
            write = structs.replace(write, context=versions.context_of(record))
            self._writes.write(self._key, write, self._level, self, index, self._bucket, stamp=self._stamp, exact=True)

    def fallback_counted(self, index: int) -> None:
        self._sink.fallback_counted(index)

    def stored(self, index: int, record: bytes) -> None:
        self._sink.updated(index, self._before, record)

    def failed(self, index: int, error: Failure) -> None:
        self._sink.failed(index, error)
