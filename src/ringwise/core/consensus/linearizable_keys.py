"""Plain reads and writes of linearizable keys (R7, V10).

    SET ─▶ a step, which the owners agree on (updates/updates.py)
    GET ─▶ a read of a majority, as at `strong`, of what is on their disks ─┬─▶ reply
                                                                            └─ something has expired ─▶ a step ─▶ reply

Such a read is enough, because only chosen changes become records, and no client hears of one before a majority has it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from functools import partial
from typing import Protocol, TypeAlias

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.linearizable_expiry import certain_ms, is_due
from ringwise.core.consistency import LINEARIZABLE, SYNCED, SYNCED_IN_EACH, Level
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_NUMBER_BYTES, key_of
from ringwise.core.data.merging.linearizable import is_linearizable, needs_settling
from ringwise.core.data.merging.outline import is_outline
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import Sibling
from ringwise.core.errors import Busy, Failure, NoMajority, ReadNotAnswered, UnknownOutcome, as_unknown
from ringwise.core.fibers import Work
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.strings import write_arguments
from ringwise.core.operations.table import MARK, Step, step_of
from ringwise.core.replication.routes import Run
from ringwise.core.replication.shown import Shown
from ringwise.core.sink import NULL_SINK, Sink

NOT_READ = "the owners have not agreed on the state of the key, nothing was changed; try again"
About: TypeAlias = Callable[[], Collection[bytes] | None]  # as in reads/batch.py


class Reads(Protocol):
    """The signature of `ReadCoordinator.get`."""

    def __call__(
        self, key: bytes, level: Level, sink: Sink, index: int, bucket: Bucket, about: About | None, ordered: bool, /
    ) -> None: ...


class LinearizableKeys:
    """Serves plain reads and writes of linearizable keys. Each write runs as a step, whose change the owners accept by Paxos.

    The node sets `get` and `run` after construction, because their coordinators need this object first.
    """

    get: Reads
    run: Run

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._buckets = shared.buckets
        self._now = shared.now
        self._timers = shared.timers
        self._long_steps = shared.long_steps
        self.writing: dict[bytes, _Written] = {}  # by row key: the last write of this node that has become a step (B1)

    def write(self, key: bytes, write: Write, level: Level, sink: Sink, index: int, bucket: Bucket | None) -> None:
        """Runs a plain write of a linearizable key as an agreed step. The sink's `stored` gets the new state."""
        bucket = bucket or self._buckets.home
        self.write_as(key, step_of(write, bucket.last_wins), level, sink, index, bucket)

    def write_again(self, key: bytes, version: Sibling, sink: Sink, index: int, bucket: Bucket | None) -> None:
        """Repeats as a step an ordinary write whose key has turned out to be linearizable. Some owners have already stored the
        write as `version`, so the step does nothing if the key has seen that version (V10).
        """
        write = Write(version.value, version.content_type, version.flags, version.expiry_ms)
        step = Step("put_unless_seen", (*write_arguments(write), version.actor, version.counter))
        self.write_as(key, step, SYNCED, sink, index, bucket or self._buckets.home, is_stored=True)

    def write_as(
        self, key: bytes, step: Step, level: Level, sink: Sink, index: int, bucket: Bucket, is_stored: bool = False
    ) -> None:
        """Runs `step` in place of a plain write. Later SETs and GETs of the key on this node wait for it. `is_stored` says that
        some nodes have the write already, so that a failure is reported as an unknown outcome.
        """
        row_key = bucket.row_key(key)
        written = self.writing[row_key] = _Written(sink, self._now, self, row_key, is_stored)
        self._shared.guarded.add(row_key)
        self.run(key, step, level if level.linearizable else SYNCED, written, index, bucket)

    def update(self, key: bytes, step: Step, sink: Sink, index: int, bucket: Bucket) -> None:
        """Runs a step for background work. Unlike `write_as`, it is not ordered with the SETs and GETs of clients."""
        self.run(key, step, SYNCED, sink, index, bucket)

    def end_write(self, row_key: bytes, written: _Written) -> None:
        self._shared.guarded.remove([row_key])
        if self.writing.get(row_key) is written:
            del self.writing[row_key]

    def read(
        self,
        key: bytes,
        sink: Sink,
        index: int,
        bucket: Bucket | None = None,
        about: About | None = None,
        *,
        ordered: bool = True,
    ) -> None:
        """Passes the key's latest state to the sink's `found`. If `ordered`, it first waits for this node's write of the key."""
        bucket = bucket or self._buckets.home
        read = _Read(sink, self._now, self, key, bucket, about, self._now.now_ms)
        if self.writing and ordered and (written := self.writing.get(bucket.row_key(key))) is not None:
            written.reads.append(partial(self.get, key, SYNCED, read, index, bucket, about, False))
        else:
            self.get(key, SYNCED, read, index, bucket, about, ordered)

    def tries_again(self, slot: int, level: Level, began_ms: float, read: Work) -> bool:
        """Schedules `read` again after a timeout, if there is time left and a majority is up, and returns whether it has. An
        owner may only have been busy fetching a large collection (V4).
        """
        replicas = self._topology.in_scope(self._topology.owner_set[slot], level.read_scope)
        has_time = self._now.now_ms < self._long_steps.since_ms(slot, began_ms) + self._peers.timeout_ms
        if is_worth := has_time and replicas.is_majority([*filter(self._peers.is_up, replicas.writers)]):
            self._timers.after(0, read)
        return is_worth

    def is_first_in_each(self, bucket: Bucket, record: bytes) -> bool:
        """Returns whether a linearizable operation on this record needs a majority in each data centre. It does until the key
        has become linearizable, because an ordinary key may have writes that only one data centre knows (V10).
        """
        return self._topology.spans_datacenters and bucket.level is not LINEARIZABLE and not is_linearizable(record)

    def settle(self, row_key: bytes, sink: Sink = NULL_SINK) -> None:
        """Starts a step by Paxos that gives all owners the same record of the key, with the linearizable flag (V10)."""
        if (bucket := self._buckets.get(int.from_bytes(row_key[:BUCKET_NUMBER_BYTES], "big"))) is not None:
            self.run(key_of(row_key), Step(MARK), LINEARIZABLE, sink, 0, bucket)


@dataclass(eq=False, slots=True)
class _Written(Shown):
    """The sink of a plain write that runs as a step. When the write ends, it starts the reads that have waited for it."""

    _keys: LinearizableKeys
    _row_key: bytes
    _is_stored: bool
    reads: list[Work] = field(default_factory=list)  # the reads that wait for this write

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        self._end()
        self._sink.stored(index, self._shown(after))

    def failed(self, index: int, error: Failure) -> None:
        self._end()
        self._sink.failed(index, as_unknown(error) if self._is_stored else error)

    def _end(self) -> None:
        self._keys.end_write(self._row_key, self)
        for read in self.reads:
            read()


@dataclass(eq=False, slots=True)
class _Read(Shown):
    """The sink of a linearizable read. If the key or a field has expired, it runs a step that removes them before it replies.
    It does so only once, so the reply still includes what expires during that step.
    """

    _keys: LinearizableKeys
    _key: bytes
    _bucket: Bucket
    _about: About | None
    _began_ms: float
    _level: Level = SYNCED
    _is_agreed: bool = False

    def found(self, index: int, record: bytes) -> None:
        try:
            at_ms = certain_ms(self._now, record) if is_linearizable(record) else self._now.wall_ms
            needs_step = needs_settling(record) or (not self._is_agreed and is_due(record, at_ms))
        except PageUnreadable as fault:
            self._sink.failed(index, fault.failure)
            return
        if needs_step and self._is_agreed:
            self._sink.failed(index, Busy(NOT_READ))
        elif needs_step:
            self._is_agreed = True
            self._keys.run(self._key, Step(MARK), LINEARIZABLE, self, index, self._bucket)
        elif self._level is SYNCED and self._keys.is_first_in_each(self._bucket, record):
            self._level = SYNCED_IN_EACH
            self._read(index)
        else:
            self._sink.found(index, self._shown(record))

    def is_forwarded(self) -> bool:
        return False

    def is_abandoned(self, index: int) -> bool:
        return False

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        if is_outline(after):  # another node has run the step
            self._read(index)
        else:
            self._sink.found(index, self._shown(after))

    def _read(self, index: int) -> None:
        self._keys.get(self._key, self._level, self, index, self._bucket, self._about, False)

    def failed(self, index: int, error: Failure) -> None:
        if isinstance(error, ReadNotAnswered):
            if self._keys.tries_again(
                self._bucket.slot_of(self._key), self._level, self._began_ms, partial(self._read, index)
            ):
                return
            error = NoMajority(error.needed, error.acknowledged)
        self._sink.failed(index, Busy(NOT_READ) if error.code == UnknownOutcome.code else error)
