"""Merge functions (V6): in a bucket with the policy `merge:NAME`, reads make one value of siblings (Dynamo, section 4.4).

    GET ─▶ siblings ─▶ the function, in a process of its own (runtime/merging.py) ─▶ write with the context of the read ─▶ reply
                       └─ it fails, or takes too long ─▶ reply with the siblings

Readers that find the same siblings share a run of the function. If it fails, it is not called again for these siblings for a
while. Two nodes may merge the same siblings at once: the function is deterministic, so their results are equal, and shown once.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Protocol, TypeAlias

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import Level
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.outline import outline
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import CHECKSUM_BYTES, Sibling
from ringwise.core.data.types.collection_json import COLLECTION_TYPES, ESTIMATE_TYPE
from ringwise.core.data.types.counter import age_key
from ringwise.core.errors import Failure
from ringwise.core.local.shared_state import SharedState
from ringwise.core.replication.reads.read import ReadCoordinator
from ringwise.core.replication.writes.write import WriteCoordinator
from ringwise.core.sink import Sink

SELF_MERGING_TYPES = {*COLLECTION_TYPES, ESTIMATE_TYPE}
MERGES_MAX = 64  # at once, because each may take the worker its deadline
RETRY_MS = 5_000.0  # until a failed merge is tried again
FAILURES_MAX = 1_000  # that are remembered

Outcome: TypeAlias = bytes | str  # the value, or the reason why there is none
State: TypeAlias = tuple[bytes, bytes]  # the row key, and the checksum of the record with the siblings


class Merger(Protocol):
    """Runs merge functions outside the event loop."""

    @property
    def names(self) -> Sequence[str]:
        """Returns the names of the merge functions that this node has."""
        ...

    def run(self, name: str, values: Sequence[bytes], done: Callable[[Outcome], None]) -> None:
        """Runs the function `name` on the values of siblings, and calls `done` once, at once or later."""
        ...


class NoMerger:
    """The `Merger` of a node that has no merge functions. Every run fails."""

    names: Sequence[str] = ()

    def run(self, name: str, values: Sequence[bytes], done: Callable[[Outcome], None]) -> None:
        done("this node runs no merge functions")


class MergeFunctions:
    """Reads the keys of buckets with a merge function, and writes the merged values back."""

    def __init__(self, shared: SharedState, reads: ReadCoordinator, writes: WriteCoordinator, merger: Merger) -> None:
        self._now = shared.now
        self._config = shared.config
        self._conditions = shared.conditions
        self._reads = reads
        self._writes = writes
        self._merger = merger
        self.names = merger.names
        self.merged = 0
        self.failed = 0
        self._running: dict[State, list[_Read]] = {}  # the readers that wait for each merge
        self._retry_ms: dict[State, float] = {}  # failed merges, and when to try them again

    @property
    def is_quiescent(self) -> bool:
        """Returns False while a function runs, because its write could bring a deleted key back (V8)."""
        return not self._running

    def get(self, key: bytes, level: Level, sink: Sink, index: int, bucket: Bucket) -> None:
        """Reads one key. If it has siblings, they are merged by the bucket's function before the sink gets the record."""
        self._reads.get(key, level, _Read(self, key, level, sink, index, bucket), 0, bucket)

    def merge(self, read: _Read, record: bytes) -> None:
        """Merges the siblings in `record`, and answers the reader when the result is written.

        The reader gets `record` itself if there is nothing to merge, or the function has recently failed on it.
        """
        siblings = reading.siblings(outline(record, self._now.wall_ms), self._now.wall_ms)
        name = read.bucket.merge
        if len(siblings) < 2 or not name or any(each.content_type in SELF_MERGING_TYPES for each in siblings):
            read.show(record)
            return
        state = read.bucket.row_key(read.key), record[:CHECKSUM_BYTES]
        if self._now.now_ms < self._retry_ms.get(state, 0.0):
            read.show(record)
        elif state in self._running:
            self._running[state].append(read)
        elif len(self._running) >= MERGES_MAX:
            self._fail(state, [read], record, f"{MERGES_MAX} merges wait already")
        else:
            self._running[state] = [read]
            values = [each.value for each in sorted(siblings, key=age_key)]
            self._merger.run(name, values, partial(self._write, state, record, siblings[0]))

    def _write(self, state: State, record: bytes, newest: Sibling, outcome: Outcome) -> None:
        """Writes the result of a merge function in the place of the siblings, or reports the function's failure."""
        reads = self._running.pop(state)
        limit = self._config.value_bytes_max
        if isinstance(outcome, bytes) and len(outcome) > limit:
            outcome = f"it made {len(outcome)} bytes, the limit is {limit}"
        if isinstance(outcome, str):
            self._fail(state, reads, record, outcome)
            return
        self.merged += 1
        self._retry_ms.pop(state, None)
        if not self._retry_ms:
            self._conditions.clear("merge_failed")
        write = Write(
            value=outcome,
            content_type=newest.content_type,
            flags=newest.flags,
            expiry_ms=newest.expiry_ms,
            context=versions.context_of(record),
            derived=True,
        )
        first = reads[0]
        self._writes.write(first.key, write, first.level, _MergedWrite(reads, record), 0, first.bucket)

    def _fail(self, state: State, reads: list[_Read], record: bytes, reason: str) -> None:
        """Reports a failed merge in the node's status, puts off the next try, and gives the readers the siblings."""
        self.failed += 1
        bucket = reads[0].bucket
        self._conditions.set(
            "merge_failed",
            f"the merge function {bucket.merge} has failed in bucket {bucket.label}, and siblings stay: {reason}",
            "fix the function, and start the node again",
        )
        bucket.merge_failure = reason
        self._retry_ms[state] = self._now.now_ms + RETRY_MS
        if len(self._retry_ms) > FAILURES_MAX:
            del self._retry_ms[next(iter(self._retry_ms))]
        for read in reads:
            read.show(record)


@dataclass(eq=False, slots=True)
class _Read(Sink):
    """The sink of a read whose siblings are to be merged before its client gets them."""

    _functions: MergeFunctions
    key: bytes
    level: Level
    _sink: Sink
    _index: int
    bucket: Bucket

    def need(self) -> int:
        return self._sink.need()

    def reads_at_length(self, index: int) -> None:
        self._sink.reads_at_length(self._index)

    def show(self, record: bytes) -> None:
        self._sink.found(self._index, record)

    def fallback_counted(self, index: int) -> None:
        self._sink.fallback_counted(self._index)

    def found(self, index: int, record: bytes) -> None:
        self._functions.merge(self, record)

    def failed(self, index: int, error: Failure) -> None:
        self._sink.failed(self._index, error)


@dataclass(eq=False, slots=True)
class _MergedWrite(Sink):
    """The sink of the write of a merged value. It answers the reads that have waited, with the siblings if the write fails."""

    _reads: list[_Read]
    _siblings: bytes

    def fallback_counted(self, index: int) -> None:
        for read in self._reads:
            read.fallback_counted(0)

    def stored(self, index: int, record: bytes) -> None:
        for read in self._reads:
            read.show(record)

    def failed(self, index: int, error: Failure) -> None:
        for read in self._reads:
            read.show(self._siblings)
