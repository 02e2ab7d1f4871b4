"""The way of an operation on a linearizable key (R7, V10) to the owner that runs it.

    read ─▶ the owners agree (reads.py) ─▶ reply
    change, or they differ ─▶ the first live owner, or this one if it has got the key ─▶ proposer.py ─▶ reply

Any owner may propose, but one proposer at a time is fastest, so the others forward to it.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.first_live_owner import is_first
from ringwise.core.cluster.forming import Forming
from ringwise.core.consistency import LINEARIZABLE
from ringwise.core.coordinator.forwarding import Forwarding
from ringwise.core.coordinator.linearizable.proposer import RegisterProposer
from ringwise.core.coordinator.linearizable.reads import AgreedReads
from ringwise.core.data import record as records
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.merging import register as registers
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.field_times import needs_agreement
from ringwise.core.data.merging.outline import encode_outline, is_outline, whole_size_of
from ringwise.core.data.merging.register import node_in
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import Sibling
from ringwise.core.errors import Failure, NotHere, as_unknown
from ringwise.core.operations.strings import write_arguments
from ringwise.core.operations.table import COMMANDS, READ_LATEST, WITH_MEMBERS, LabelledStep, Step, step_of
from ringwise.core.replica.register_acceptor import RegisterAcceptor
from ringwise.core.replica.shared_state import NodeProtocol, SharedState, TopologyChange
from ringwise.core.sink import MEMBERS, OWN_COPY, Sink
from ringwise.core.turn_clock import TurnClock

SHOWN_MS = 50  # in which a command makes its reply from the state, perhaps on another node


class Registers(NodeProtocol):
    """Takes the operations of this node on linearizable keys."""

    def __init__(
        self, shared: SharedState, forming: Forming, forwarding: Forwarding, acceptor: RegisterAcceptor
    ) -> None:
        super().__init__(shared)
        self._forming = forming
        self._forwarding = forwarding
        self._agreed_reads = AgreedReads(shared, acceptor)
        self.proposer, self.reservations = RegisterProposer(shared, acceptor), acceptor.reservations
        self.run, self.settle = self.proposer.run, self.proposer.settle

    def update(self, key: bytes, step: Step, sink: Sink, index: int, bucket: Bucket, ordered: bool = True) -> None:
        """Runs a step on the proposer of the key.

        `ordered`: it waits for earlier operations of this node on the key, which go another way (B1).
        """
        self._send(key, step, sink if step.name == COMMANDS else _Shown(sink, self._now), index, bucket, ordered)

    def _send(self, key: bytes, step: Step, sink: Sink, index: int, bucket: Bucket, ordered: bool = True) -> None:
        topology, slot = self._topology, bucket.slot_of(key)
        if self._forming.holds_writes:
            self._forming.wait(partial(self._send, key, step, sink, index, bucket, ordered), sink, index)
            return
        try:
            topology.check_member(self._peers.me)
            bucket.check()
        except Failure as error:
            sink.failed(index, error)
            return
        if is_first(topology.serving[slot], self._peers.me, self._peers.is_up):
            self.run(key, step, sink, index, bucket)
            return
        if not bucket.has_events and self._has_key(slot, bucket.row_key(key)):
            again = partial(self._send, key, step, sink, index, bucket)
            in_order = self._forwarding.read(key, bucket, sink, again) if ordered else sink
            if in_order is not None:
                self.run(key, step, in_order, index, bucket)
            return
        sink = _Forwarded(sink, self.proposer, slot, bucket.row_key(key), topology.epoch)
        self._forwarding.send_step(key, step, LINEARIZABLE, sink, index, bucket, ordered)

    def _has_key(self, slot: int, rkey: bytes) -> bool:
        """Whether this node may be the last proposer of the key, or has got it from that one."""
        if self._peers.me not in self._topology.serving[slot]:
            return False
        return node_in(registers.ballots_in(self._store.find(slot, rkey) or b"")) == self._peers.me

    def read(self, key: bytes, sink: Sink, index: int, bucket: Bucket | None = None, *, ordered: bool = True) -> None:
        """The sink gets the latest state with `found`."""
        bucket = bucket or self._buckets.home
        slot, rkey = bucket.slot_of(key), bucket.row_key(key)
        found = _Found(sink, self._now)
        ask_proposer = partial(self._ask_proposer, key, found, index, bucket, ordered)
        is_busy = rkey in self.proposer.keys or self._forwarding.is_busy(key, bucket)
        record = None if is_busy else self._unexpired_record(slot, rkey)
        if record is None or not self._agreed_reads.add(slot, rkey, record, (found, index, ask_proposer)):
            ask_proposer()

    def _ask_proposer(self, key: bytes, sink: Sink, index: int, bucket: Bucket, ordered: bool) -> None:
        step = LabelledStep(READ_LATEST, (), WITH_MEMBERS if sink.need() == MEMBERS else "")
        self._send(key, step, sink, index, bucket, ordered)

    def _unexpired_record(self, slot: int, rkey: bytes) -> bytes | None:
        """The record of a linearizable key that this node owns, if the owners need not agree on its expiry first."""
        record = self._store.find(slot, rkey) if self._peers.me in self._topology.serving[slot] else None
        if not record or not registers.is_register(record):
            return None
        state = records.head_of(records.state_in_register(record))
        try:
            is_valid = versions.has_no_expiry(state) or (
                versions.visible_version(state, certain_ms := self.proposer.certain_ms(state)) is not None
                and not needs_agreement(state, certain_ms)
            )
        except PageUnreadable:
            return None
        return record if is_valid else None

    def write(self, key: bytes, write: Write, sink: Sink, index: int, bucket: Bucket | None = None) -> None:
        """The sink hears of the new state with `stored`."""
        self._send(key, step_of(write), _Stored(sink, self._now), index, bucket or self._buckets.home)

    def write_again(self, key: bytes, version: Sibling, sink: Sink, index: int, bucket: Bucket | None) -> None:
        """Writes a version that some owners have as an ordinary one, unless the first state of the register has it (V10)."""
        write = Write(version.value, version.content_type, version.flags, version.expiry_ms)
        arguments = *write_arguments(write), version.actor, version.counter
        self._send(
            key, Step("put_unless_seen", arguments), _StoredAgain(sink, self._now), index, bucket or self._buckets.home
        )

    def is_open(self) -> bool:
        """Whether this turn has something to send."""
        proposer = self.proposer
        return bool(proposer.ready or proposer.questions.open or proposer.batches.open or self._agreed_reads.open)

    def seal(self) -> None:
        """Begins the rounds of this turn, and sends their questions."""
        self.proposer.seal()
        self._agreed_reads.seal()
        self.proposer.questions.seal()

    def tick(self) -> None:
        self._agreed_reads.tick()
        self.proposer.tick()

    def apply_topology(self, change: TopologyChange) -> None:
        self.proposer.apply_topology(change)


@dataclass(eq=False, slots=True)
class _Shown(Sink):
    """The sink of a command on this node, whose clock may be ahead of the others: it shows a value until its expiry is agreed."""

    _sink: Sink
    _now: TurnClock

    def _shown(self, state: bytes) -> bytes:
        if versions.has_no_expiry(state):
            return state
        shown = versions.with_agreed_expiry(state, self._now.wall_ms + self._now.uncertainty_ms + SHOWN_MS)
        if shown is not state and is_outline(state):
            return encode_outline(records.unpack(shown), whole_size_of(state))
        return shown

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        self._sink.updated(index, self._shown(before), self._shown(after))

    def replied(self, index: int, reply: bytes) -> None:
        self._sink.replied(index, reply)

    def failed(self, index: int, error: Failure) -> None:
        self._sink.failed(index, error)


@dataclass(eq=False, slots=True)
class _Forwarded(Sink):
    """The sink of an operation that another node runs. That node may hand the key over."""

    _sink: Sink
    _proposer: RegisterProposer
    _slot: int
    _rkey: bytes
    _epoch: int  # when the operation was sent

    def reads_at_length(self, index: int) -> None:
        self._sink.reads_at_length(index)

    def promised(self, index: int, ballot: bytes) -> None:
        self._proposer.take_over(self._slot, self._rkey, ballot, self._epoch)

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        self._sink.updated(index, before, after)

    def replied(self, index: int, reply: bytes) -> None:
        self._sink.replied(index, reply)

    def failed(self, index: int, error: Failure) -> None:
        self._sink.failed(index, error)


class _Found(_Shown):
    """The sink of a read."""

    __slots__ = ()

    def reads_at_length(self, index: int) -> None:
        self._sink.reads_at_length(index)

    def need(self) -> int:
        return self._sink.need()

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        if is_outline(after) and self.need() == OWN_COPY:
            self._sink.failed(index, NotHere())
        else:
            self._sink.found(index, self._shown(after))


class _Stored(_Shown):
    """The sink of a write."""

    __slots__ = ()

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        self._sink.stored(index, self._shown(after))


class _StoredAgain(_Stored):
    """The sink of a write that some nodes have as an ordinary one. They hand it over, even if this attempt is refused."""

    __slots__ = ()

    def failed(self, index: int, error: Failure) -> None:
        self._sink.failed(index, as_unknown(error))
