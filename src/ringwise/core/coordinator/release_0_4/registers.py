"""The entrance of this package: the way of an operation on a linearizable key to the owner that runs it.

    read ─▶ the owners agree (reads.py) ─▶ reply
    change, or they differ ─▶ the first live owner, or this one if it has got the key ─▶ proposer.py ─▶ reply

Any owner may propose, but one proposer at a time is fastest, so the others forward to it. When the format has risen, the owners
refuse all ballots, so no register changes any more. Operations that are under way then become steps.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.first_live_owner import is_first
from ringwise.core.cluster.formats import Format
from ringwise.core.cluster.forming import Forming
from ringwise.core.consistency import LINEARIZABLE
from ringwise.core.coordinator.forwarding import Forwarding
from ringwise.core.coordinator.linearizable.expiry import certain_ms
from ringwise.core.coordinator.release_0_4.acceptor import RegisterAcceptor
from ringwise.core.coordinator.release_0_4.proposer import RegisterProposer
from ringwise.core.coordinator.release_0_4.reads import AgreedReads
from ringwise.core.coordinator.release_0_4.rounds import ENDED, PendingKey
from ringwise.core.coordinator.routes import Run
from ringwise.core.data import record as records
from ringwise.core.data.keys import key_of
from ringwise.core.data.merging import register as registers
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.register import node_in
from ringwise.core.errors import Failure, UnknownOutcome
from ringwise.core.operations.table import MARK, READ_LATEST, Step
from ringwise.core.peers import messages
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import NodeId
from ringwise.core.replica.reservations import Reservations
from ringwise.core.replica.shared_state import NodeProtocol, SharedState, TopologyChange
from ringwise.core.sink import NULL_SINK, Sink, Then


class Registers(NodeProtocol):
    """Takes the operations of this node on linearizable keys. The node sets `run_step`."""

    run_step: Run

    def __init__(
        self, shared: SharedState, forming: Forming, forwarding: Forwarding, reservations: Reservations
    ) -> None:
        super().__init__(shared)
        self._forming, self._forwarding = forming, forwarding
        self.acceptor = acceptor = RegisterAcceptor(shared, reservations)
        self._agreed_reads = AgreedReads(shared, acceptor)
        self.proposer = RegisterProposer(shared, acceptor)
        self.note_merged = acceptor.note_merged
        self.has_work = True  # at the end of a turn
        self.receivers: dict[type, Callable[[Link, Any], None]] = {
            messages.AskRegisters: self._answer,
            messages.AcceptStates: acceptor.accept_from,
            messages.CompareStates: acceptor.compare,
        }

    @property
    def is_in_force(self) -> bool:
        return not self._topology.allows(Format.ONE_AGREEMENT)

    def _answer(self, link: Link, message: messages.AskRegisters) -> None:
        self.has_work = True
        self.acceptor.answer(link, message)

    def update(self, key: bytes, step: Step, sink: Sink, index: int, bucket: Bucket, ordered: bool = True) -> None:
        """Runs a step on the proposer of the key.

        `ordered`: it waits for earlier operations of this node on the key, which go another way (B1).
        """
        topology, slot = self._topology, bucket.slot_of(key)
        again = partial(self.update, key, step, sink, index, bucket, ordered)
        if self._forming.holds_writes:
            self._forming.wait(again, sink, index)
            return
        try:
            topology.check_member(self._peers.me)
            bucket.check()
        except Failure as error:
            sink.failed(index, error)
            return
        if not self.is_in_force or is_first(topology.serving[slot], self._peers.me, self._peers.is_up):
            self.run(key, step, sink, index, bucket)
        elif not bucket.has_events and self._has_key(slot, bucket.row_key(key)):
            in_order = self._forwarding.read(key, bucket, sink, again) if ordered else sink
            if in_order is not None:
                self.run(key, step, in_order, index, bucket)
        else:
            sink = _Forwarded(sink, self.proposer, slot, bucket.row_key(key), topology.epoch)
            self._forwarding.send_step(key, step, LINEARIZABLE, sink, index, bucket, ordered)

    def run(self, key: bytes, step: Step, sink: Sink, index: int, bucket: Bucket, origin: NodeId = b"") -> None:
        """On this node. `origin`: the node that has forwarded it."""
        if self.is_in_force:
            self.proposer.run(key, step, sink, index, bucket, origin)
        else:
            self.run_step(key, step, LINEARIZABLE, sink, index, bucket)

    def settle(self, rkey: bytes, sink: Sink = NULL_SINK) -> None:
        self.proposer.settle(rkey, sink)

    def _has_key(self, slot: int, rkey: bytes) -> bool:
        """Whether this node may be the last proposer of the key, or has got it from that one."""
        if self._peers.me not in self._topology.serving[slot]:
            return False
        return node_in(registers.ballots_in(self._store.find(slot, rkey) or b"")) == self._peers.me

    def read(self, key: bytes, sink: Sink, index: int, bucket: Bucket, ordered: bool) -> None:
        """The sink gets the latest state with `updated`."""
        slot, rkey = bucket.slot_of(key), bucket.row_key(key)
        ask_proposer = partial(self.update, key, Step(READ_LATEST), sink, index, bucket, ordered)
        is_busy = rkey in self.proposer.keys or self._forwarding.is_busy(key, bucket)
        record = None if is_busy else self._unexpired_record(slot, rkey)
        if record is None or not self._agreed_reads.add(slot, rkey, record, (sink, index, ask_proposer)):
            ask_proposer()

    def _unexpired_record(self, slot: int, rkey: bytes) -> bytes | None:
        """The record of a linearizable key that this node owns, if the owners need not agree on its expiry first."""
        record = self._store.find(slot, rkey) if self._peers.me in self._topology.serving[slot] else None
        if not record or not registers.is_register(record):
            return None
        state = records.head_of(records.state_in_register(record))
        is_valid = versions.has_no_expiry(state) or versions.visible_version(state, certain_ms(self._now, state))
        return record if is_valid else None

    # -- turns

    def before_log(self) -> None:
        """Tells the votes that are on the disk, begins the rounds of this turn, and sends their questions."""
        self.acceptor.tell_synced()
        if self._is_open():
            self.seal()
        self.acceptor.seal()

    def seal(self) -> None:
        self.proposer.seal()
        self._agreed_reads.seal()
        self.proposer.questions.seal()

    def after_log(self) -> None:
        if self.acceptor.votes:
            self.acceptor.note_logged()

    def may_go_on(self) -> bool:
        """Whether there is more to do in this turn."""
        is_open = self._is_open() or bool(self.acceptor.answers)
        self.has_work = self.is_in_force or is_open or bool(self.acceptor.unsynced or self.acceptor.votes)
        return is_open or self.acceptor.can_tell

    def _is_open(self) -> bool:
        proposer = self.proposer
        return bool(proposer.ready or proposer.questions.open or proposer.batches.open or self._agreed_reads.open)

    def tick(self) -> None:
        self._agreed_reads.tick()
        self.proposer.tick()

    def apply_topology(self, change: TopologyChange) -> None:
        self.proposer.apply_topology(change)
        for key in () if self.is_in_force else list(self.proposer.keys.values()):
            key.enter(ENDED)
            del self.proposer.keys[key.rkey]
            self._pass_on(key)

    # -- the format rises

    def _pass_on(self, key: PendingKey) -> None:
        """If operations have run, the first step on the key tells whether their state has lasted."""
        for result in (each for run in key.runs.values() for each in run):
            self._dots.retire(result.after)  # V2
        if key.runs:
            told = Then(partial(self._go_on, key), lambda _error: self._go_on(key, None))
            self.run_step(key_of(key.rkey), Step(MARK), LINEARIZABLE, told, 0, key.bucket)
        else:
            self._go_on(key, b"")

    def _go_on(self, key: PendingKey, state: bytes | None) -> None:
        """A later run has the dots of an earlier one. So if there were two, the state cannot tell which one it has."""
        results = {each.operation: each for run in key.runs.values() for each in run}
        changes = [each for each in results.values() if each.after is not each.before]
        for operation in key.operations():
            result = results.get(operation)
            if result is not None and operation.step.name != READ_LATEST and (state is None or len(key.runs) > 1):
                operation.sink.failed(operation.index, UnknownOutcome(1, 0, "the format of the cluster has risen"))
            elif result is not None and state and changes and versions.has_seen_all(state, changes[-1].after):
                result.answer()
            else:
                self.run(key_of(key.rkey), operation.step, operation.sink, operation.index, key.bucket)


@dataclass(eq=False, slots=True)
class _Forwarded(Sink):
    """The sink of an operation that another node runs. That node may hand the key over."""

    _sink: Sink
    _proposer: RegisterProposer
    _slot: int
    _rkey: bytes
    _epoch: int  # when the operation was sent

    def promised(self, index: int, ballot: bytes) -> None:
        self._proposer.take_over(self._slot, self._rkey, ballot, self._epoch)

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        self._sink.updated(index, before, after)

    def replied(self, index: int, reply: bytes) -> None:
        self._sink.replied(index, reply)

    def failed(self, index: int, error: Failure) -> None:
        self._sink.failed(index, error)
