"""Reads of linearizable keys in one round trip, from any owner (R7).

    GET k ─▶ the checksum of this node's record ─▶ the other owners ─▶ a majority has the same on its disk: that is the reply
                                                                    └▶ they differ: the proposer of the key reads it

The checksum covers the accepted ballot and the state. If a majority had accepted a later state before the read began, one of the
owners that agree now would have that one.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from ringwise.core.cluster.quorum import LOST, PENDING, WON, Outcome, Replicas
from ringwise.core.coordinator.release_0_4.acceptor import RegisterAcceptor
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging import register as registers
from ringwise.core.data.merging.register import NO_BALLOT, votes_needed
from ringwise.core.data.record import BALLOT_BYTES, CHECKSUM_BYTES, state_in_register
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import Answer, CompareStates, NodeId, WriteReply, encode
from ringwise.core.peers.topology_sync import sync_topology
from ringwise.core.replica.shared_state import NodeProtocol, SharedState
from ringwise.core.sink import Sink

# The sink gets the state with `updated`; the call lets the proposer read instead.
Reader = tuple[Sink, int, Callable[[], None]]


@dataclass(eq=False, slots=True)
class _Batch(Request):
    """The reads of one turn that have the same owners and bucket, and need as many owners."""

    reads: AgreedReads
    replicas: Replicas
    need: int
    epoch: int  # of the topology document with these owners
    rkeys: list[bytes] = field(default_factory=list)
    slots: list[int] = field(default_factory=list)
    records: list[bytes] = field(default_factory=list)
    readers: list[list[Reader]] = field(default_factory=list)
    positions: dict[bytes, int] = field(default_factory=dict)  # the last one of each key
    waits_for: set[NodeId] = field(default_factory=set)
    same: set[NodeId] = field(default_factory=set)  # owners that have these records
    outcome: Outcome = PENDING  # WON: enough owners agree
    id: int = 0
    started_ms: float = 0.0

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, WriteReply) and link.peer in self.waits_for:
            self.reads.receive(self, link, message)

    def lost(self, peer: NodeId) -> None:
        self.waits_for.discard(peer)
        self.reads.end_if_decided(self)

    forgotten = lost


class AgreedReads(NodeProtocol):
    """Reads keys whose owners agree."""

    def __init__(self, shared: SharedState, acceptor: RegisterAcceptor) -> None:
        super().__init__(shared)
        self._acceptor = acceptor
        self.open: dict[tuple[int, bytes, int], _Batch] = {}  # of this turn, by owners, bucket and need
        self._sent: dict[int, _Batch] = {}

    def add(self, slot: int, rkey: bytes, record: bytes, reader: Reader) -> bool:
        """Reads a key for which this owner has `record`. Returns False if only the proposer can tell."""
        topology = self._topology
        number = topology.owner_set[slot]
        replicas = topology.sets[number]
        accepted = registers.ballots_in(record)[BALLOT_BYTES:]
        if replicas.special or accepted == NO_BALLOT or self._acceptor.is_unsynced(rkey):
            return False
        need = votes_needed(accepted, len(replicas.owners))
        place = number, rkey[:BUCKET_BYTES], need
        batch = self.open.get(place)
        if batch is None:
            batch = self.open[place] = _Batch(self, replicas, need, topology.epoch)
        position = batch.positions.get(rkey, -1)
        if position >= 0 and batch.records[position] is record:
            batch.readers[position].append(reader)
            return True
        batch.positions[rkey] = len(batch.rkeys)
        batch.slots.append(slot)
        batch.rkeys.append(rkey)
        batch.records.append(record)
        batch.readers.append([reader])
        return True

    def seal(self) -> None:
        """Asks the other owners."""
        batches, self.open = self.open, {}
        for batch in batches.values():
            batch.id, batch.started_ms = self._peers.next_id(), self._now.now_ms
            me, epoch, stamp = self._peers.me, batch.epoch, self._clock.last
            checksums = b"".join([record[:CHECKSUM_BYTES] for record in batch.records])
            frame = encode(CompareStates(batch.id, epoch, stamp, batch.slots, batch.rkeys, checksums))
            batch.same.add(me)
            batch.waits_for = {owner for owner in batch.replicas.owners if owner != me and self._peers.is_up(owner)}
            self._sent[batch.id] = batch
            for owner in sorted(batch.waits_for):
                if not self._peers.ask(owner, batch, frame):
                    batch.waits_for.discard(owner)
            self.end_if_decided(batch)

    def receive(self, batch: _Batch, link: Link, message: WriteReply) -> None:
        """An owner has the same records, but for those that it refuses."""
        self._peers.answered(link.peer, batch.id)
        if message.refused:
            sync_topology(self._peers, self._topology, link, {reason for _, reason in message.refused})
            for position, _ in message.refused:
                self._end(batch, position, agreed=False)
        batch.waits_for.discard(link.peer)
        batch.same.add(link.peer)
        self.end_if_decided(batch)

    def end_if_decided(self, batch: _Batch) -> None:
        outcome = batch.replicas.outcome(batch.same, batch.waits_for, batch.need)
        if batch.outcome is PENDING and outcome is not PENDING:
            self._end_all(batch, outcome)

    def _end_all(self, batch: _Batch, outcome: Outcome) -> None:
        assert batch.outcome is PENDING, "a batch is decided once"
        batch.outcome = outcome
        del self._sent[batch.id]
        for position in range(len(batch.rkeys)):
            self._end(batch, position, agreed=outcome is WON)

    def _end(self, batch: _Batch, position: int, *, agreed: bool) -> None:
        """Answers the readers of a key, or lets the proposer do it. Changes that have waited for them begin after that."""
        readers, batch.readers[position] = batch.readers[position], []
        if not readers:
            return
        state = state_in_register(batch.records[position])
        for sink, index, ask_proposer in readers:
            if agreed:
                sink.updated(index, state, state)
            else:
                ask_proposer()

    def tick(self) -> None:
        """If the owners are slow, the proposers get the reads. They ask again until the deadline."""
        for batch in list(self._sent.values()):
            if self._now.now_ms < batch.started_ms + self._config.hedge_ms:
                break
            if self._now.now_ms >= batch.started_ms + self._hedge_ms(batch.replicas.owners):
                self._end_all(batch, LOST)
