"""Read-modify-write, for commands such as INCR, HSET, APPEND and DEL (B5, V9).

    read.py: the merged record of R owners ─▶ the operation (core/operations/table.py) ─▶ a `Write` or a `Change`
        ─▶ write.py: to W owners ─▶ the sink gets the records before and after

A `Write` replaces exactly what was read, so an update never drops a version that it has not seen. A `Change` is applied to this
node's newest record. Updates of one turn that have read the same record, and only add members or integers, become one
change (B5).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial

from msgspec import structs

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.document import FORMAT_LATE_WRITES
from ringwise.core.cluster.forming import Forming
from ringwise.core.consistency import Level, level_named
from ringwise.core.coordinator.forwarding import Forwarding
from ringwise.core.coordinator.linearizable_keys import Registers
from ringwise.core.coordinator.read import ReadCoordinator
from ringwise.core.coordinator.write import WriteCoordinator
from ringwise.core.data import versions
from ringwise.core.data.causal_context import Context
from ringwise.core.data.register import is_register
from ringwise.core.data.versions import Write
from ringwise.core.errors import CollectionTooLarge, Failure, NumberOverflow, OwnersChanged, UnknownOutcome
from ringwise.core.operations.change import Arguments, Change
from ringwise.core.operations.strings import DELETE, tombstone_of_absent
from ringwise.core.operations.table import names_in, run_operation
from ringwise.core.peers.messages import ForwardedUpdate
from ringwise.core.replica.eviction import Eviction
from ringwise.core.replica.shared_state import NodeProtocol, SharedState
from ringwise.core.sink import BatchReader, Sink

# A joint change cannot be cut into frames (B3). It has at most half a frame, because the names of replaced members go twice.
JOINT_BYTES_MAX = 128 * 1024
MEMBER_BYTES = 64  # that a member takes in such a change, beside its name and value


class ReadModifyWrite(NodeProtocol):
    """Runs updates on an owner of the key."""

    def __init__(
        self,
        shared: SharedState,
        forming: Forming,
        forwarding: Forwarding,
        registers: Registers,
        reads: ReadCoordinator,
        writes: WriteCoordinator,
        eviction: Eviction,
    ) -> None:
        super().__init__(shared)
        self._forming = forming
        self._forwarding = forwarding
        self.registers = registers
        self.eviction = eviction
        self.topology = shared.topology
        self.now = shared.now
        self.reads = reads
        self.writes = writes

    def update(
        self,
        key: bytes,
        operation: str,
        arguments: Arguments,
        level: Level,
        sink: Sink,
        index: int,
        bucket: Bucket | None = None,
    ) -> None:
        """Runs an operation of `OPERATIONS` on this node, or forwards it to an owner. Without `bucket`: in the default one."""
        if level.linearizable:
            self.writes.let_reads_pass(key, bucket)
            self.registers.update(key, operation, arguments, sink, index, bucket)
            return
        bucket = bucket or self._buckets.home
        topology, slot = self._topology, bucket.slot_of(key)
        if not topology.epoch or self._peers.me in topology.serving[slot]:
            self.run(key, operation, arguments, level, sink, index, bucket)
            return
        if self._forming.holds_writes:
            again = partial(self.update, key, operation, arguments, level, sink, index, bucket)
            self._forming.wait(again, sink, index)
            return
        try:
            topology.check_member(self._peers.me)
            bucket.check()
        except Failure as error:
            sink.failed(index, error)
            return
        stamp = self._clock.last = self._clock.last + 2
        name = level.name.encode()
        forwarded = ForwardedUpdate(key, name, operation, list(arguments), stamp, False, bucket.number)
        self._forwarding.send(forwarded, slot, sink, index)

    def run(
        self, key: bytes, operation: str, arguments: Arguments, level: Level, sink: Sink, index: int, bucket: Bucket
    ) -> None:
        """Reads the key; the operation follows in `_Update.found`."""
        update = _Update(self, key, level, sink, index, bucket, operation, arguments)
        self.reads.get(key, level, update, 0, bucket, partial(names_in, operation, arguments), ordered=False, raw=True)

    def near_owners(self, key: bytes, bucket: Bucket) -> tuple[int, bool]:
        """How many owners of the key are up in this data centre, and whether these are all its owners."""
        serving = self._topology.serving[bucket.slot_of(key)]
        count = sum(self._peers.is_up(owner) and owner not in self._topology.distant for owner in serving)
        return count, count == len(serving)

    def writes_further(self, key: bytes, bucket: Bucket, level: Level) -> bool:
        """Whether a write at this level needs more owners than a read, or other ones."""
        replicas = self._topology.in_scope(self._topology.owner_set[bucket.slot_of(key)], level.write_scope)
        return level.read_scope != level.write_scope or replicas.needed(level.w) > replicas.needed(level.r)

    def repeat(
        self, key: bytes, write: Write, stamp: int, level: Level, sink: Sink, index: int, bucket: Bucket
    ) -> None:
        """Coordinates a SET or DEL that another owner may have applied before it died (R1)."""
        repeated = _RepeatedWrite(self, key, level, sink, index, bucket, write, stamp)
        self.reads.get(key, level, repeated, 0, bucket, ordered=False, raw=True)


@dataclass(eq=False, slots=True)
class _Phases(Sink):
    """The sink of both phases, the read and the write."""

    _coordinator: ReadModifyWrite
    _key: bytes
    _level: Level
    _sink: Sink
    _index: int
    _bucket: Bucket
    _read_record: bytes = field(init=False, default=b"")

    def fallback_counted(self, index: int) -> None:
        self._sink.fallback_counted(self._index)

    def stored(self, index: int, record: bytes) -> None:
        self._sink.updated(self._index, self._read_record, record)

    def failed(self, index: int, error: Failure) -> None:
        self._sink.failed(self._index, error)


@dataclass(eq=False, slots=True)
class _Update(_Phases, BatchReader):
    """One update."""

    _name: str
    _arguments: Arguments
    _differs: bool = field(init=False, default=False)  # fewer than R owners have all of the record
    _is_read_again: bool = field(init=False, default=False)
    all_answered: bool = field(init=False, default=True)  # False if an owner was missing in the second read

    def owners_differ(self, index: int) -> None:
        self._differs = True

    def found(self, index: int, record: bytes) -> None:
        self.found_together([self], record)

    def found_together(self, asked: Sequence[BatchReader], record: bytes) -> None:
        """B5: runs the operations of all updates that have read this record, and joins successive changes if it can."""
        joint = _JointChange()
        for update in asked:
            assert isinstance(update, _Update)
            if is_register(record):  # V10
                update._run_in_register()
                continue
            if not record and update._bucket.rules.evicts and not update._is_read_again:
                update._read_again()
                continue
            update._read_record = record
            try:
                result = update._run(record)
            except Failure as refusal:
                update.failed(0, refusal)
                continue
            if isinstance(result, Change) and joint.add(update, result):
                continue
            joint.write()
            joint = _JointChange()
            if isinstance(result, Change):
                joint.add(update, result)
            elif result is None:
                update._change_nothing()
            else:
                update._write(result)
        joint.write()

    def failed(self, index: int, error: Failure) -> None:
        if isinstance(error, OwnersChanged):  # since the read (T4): an owner begins anew
            sink, number, bucket = self._sink, self._index, self._bucket
            self._coordinator.update(self._key, self._name, self._arguments, self._level, sink, number, bucket)
        else:
            self._sink.failed(self._index, error)

    def _read_again(self) -> None:
        """S7: R owners have no record, but they may only have evicted it. A DEL that ended here would leave the copy of a third
        owner, which the next read could show."""
        self._is_read_again = True
        count, self.all_answered = self._coordinator.near_owners(self._key, self._bucket)
        level, about = level_named(b"r=%d,w=1" % max(1, count)), partial(names_in, self._name, self._arguments)
        self._coordinator.reads.get(
            self._key, level, _SecondRead(self), 0, self._bucket, about, ordered=False, raw=True
        )

    def _write(self, write: Write) -> None:
        was_read = write.context is None or write.context.stamp <= versions.max_stamp(self._read_record)
        if write.context is None:
            write = structs.replace(write, context=versions.context_of(self._read_record))
        self._coordinator.writes.write(self._key, write, self._level, self, 0, self._bucket, was_read=was_read)

    def _change_nothing(self) -> None:
        """The record is already as the client wants it. W owners must have it, as after any other update: if only one owner knew
        that a member was removed, the others would bring the member back."""
        level, record = self._level, self._read_record
        if record and (self._differs or self._coordinator.writes_further(self._key, self._bucket, level)):
            names = names_in(self._name, self._arguments)
            unchanged = _Unchanged(self, record)
            self._coordinator.writes.confirm(self._key, record, level, unchanged, 0, self._bucket, names)
        elif not (record or self.all_answered):
            # S7: the tombstone replaces the copy that another owner may have of an evicted key, but no newer key.
            stamp = self._coordinator.eviction.may_lack_upto(self._bucket.slot_of(self._key))
            tombstone = structs.replace(DELETE, context=Context(stamp=stamp), derived=True)
            self._coordinator.writes.write(self._key, tombstone, level, _Unchanged(self, record), 0, self._bucket)
        else:
            self.stored(0, record)

    def change(self, change: Change, sink: Sink) -> None:
        """Begins the second phase."""
        self._coordinator.writes.change(self._key, self._read_record, change, self._level, sink, 0, self._bucket)

    def _run_in_register(self) -> None:
        registers = self._coordinator.registers
        registers.update(self._key, self._name, self._arguments, self._sink, self._index, self._bucket)

    def _run(self, record: bytes) -> Write | Change | None:
        ttl_s = self._bucket.rules.ttl_s
        return run_operation(
            self._name, self._arguments, record, self._coordinator.now.wall_ms, ttl_s, self._coordinator.topology.format
        )

    @property
    def size(self) -> int:
        """About so many bytes does the update add."""
        return sum([len(each) + MEMBER_BYTES for each in self._arguments if type(each) is bytes])


@dataclass(eq=False, slots=True)
class _SecondRead(Sink):
    """The sink of `_Update._read_again`."""

    _update: _Update

    def owners_differ(self, index: int) -> None:
        self._update.owners_differ(index)

    def found(self, index: int, record: bytes) -> None:
        self._update.found(index, record)

    def failed(self, index: int, error: Failure) -> None:
        self._update.all_answered = False
        self._update.found(index, b"")  # the first read had its quorum, so one more owner must not fail the request


@dataclass(eq=False, slots=True)
class _Unchanged(Sink):
    """The sink of a record that an update has confirmed, and not changed."""

    _update: _Update
    _record: bytes

    def stored(self, index: int, record: bytes) -> None:
        self._update.stored(index, self._record)  # `record` may have later changes, which are not of this update

    def failed(self, index: int, error: Failure) -> None:
        self._update.failed(index, error)


@dataclass(eq=False, slots=True)
class _JointChange(Sink):
    """One change for several updates that have read the same record, and the sink of it."""

    _updates: list[tuple[_Update, Change]] = field(default_factory=list)
    _change: Change | None = None
    _size: int = 0

    def add(self, update: _Update, change: Change) -> bool:
        """Joins the change to the earlier ones; False if that is impossible, or too large."""
        size = self._size + update.size
        joint: Change | None = change
        if self._change is not None:
            joint = self._change.then(change) if size <= JOINT_BYTES_MAX else None
        if joint is None:
            return False
        self._updates.append((update, change))
        self._change, self._size = joint, size
        return True

    def write(self) -> None:
        """Begins the second phase of all updates."""
        if self._change is not None:
            first, _ = self._updates[0]
            first.change(self._change, first if len(self._updates) == 1 else self)

    def fallback_counted(self, index: int) -> None:
        for update, _ in self._updates:
            update.fallback_counted(index)

    def stored(self, index: int, record: bytes) -> None:
        assert self._change is not None
        updates, parts = zip(*self._updates, strict=True)
        states = self._change.reply_states(record, parts, updates[0]._coordinator.now.wall_ms)
        for update, state in zip(updates, states, strict=True):
            update.stored(index, state)

    def failed(self, index: int, error: Failure) -> None:
        for update, change in self._updates:
            # Nothing was written, and a single change may be small enough.
            if isinstance(error, (CollectionTooLarge, NumberOverflow)):
                update.change(change, update)
            else:
                update.failed(index, error)


@dataclass(eq=False, slots=True)
class _RepeatedWrite(_Phases):
    """A SET or DEL that another owner may have applied before, with this stamp or a greater one (R1).

    Clients may have read it since, and overwritten it. If it were written again above their writes, one of them would be lost, or
    a deleted value would come back. So if the record shows the write, W owners get that record. If everything in the record has a
    smaller stamp, the write is made with exactly its own stamp. Otherwise the outcome is unknown.
    """

    _write: Write
    _stamp: int

    def found(self, index: int, record: bytes) -> None:
        self._read_record = record
        if is_register(record):
            self.failed(0, UnknownOutcome(needed=1, acknowledged=0, detail="its coordinator died"))
            return
        write, writes = self._write, self._coordinator.writes
        newest = versions.newest(record)
        if write.tombstone:
            wall_ms = self._coordinator.now.wall_ms
            is_applied = versions.visible_version(record, wall_ms) is None
            if is_applied and self._coordinator.topology.format >= FORMAT_LATE_WRITES:
                write, is_applied = tombstone_of_absent(record, wall_ms), versions.max_stamp(record) >= self._stamp
        else:
            is_applied = newest is not None and (newest.stamp, newest.value) == (self._stamp, write.value)
        if is_applied and not record:
            self.stored(0, record)
        elif is_applied:
            writes.confirm(self._key, record, self._level, self, 0, self._bucket)
        else:
            write = structs.replace(write, context=versions.context_of(record))
            writes.write(
                self._key, write, self._level, self, 0, self._bucket, stamp=self._stamp, exact=True, was_read=True
            )
