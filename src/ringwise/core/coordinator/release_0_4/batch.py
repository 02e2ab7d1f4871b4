"""Sends the new states of many linearizable keys in one message (R7), if no other node has changed these keys meanwhile.

    the proposer runs the operations ─▶ one message has all new records of this turn for the same owners
        ─▶ an owner stores each one if its present record is that of the proposer ─▶ a majority has stored them: replies

The votes are counted for all keys together. A key that an owner refuses is asked about alone, and its votes are counted apart.

The first states of keys have fast ballots, so they go in messages of their own. They need more votes, and if an owner refuses one
of them, its proposer begins again.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial

from ringwise.core.cluster.quorum import PENDING, WON, Outcome, Replicas
from ringwise.core.coordinator.release_0_4.acceptor import RegisterAcceptor
from ringwise.core.coordinator.release_0_4.questions import Questions
from ringwise.core.coordinator.release_0_4.rounds import VOTING, PendingKey, Proposer, Round
from ringwise.core.data import record as records
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging import register as registers
from ringwise.core.data.merging import register_changes
from ringwise.core.data.merging.register import is_fast, votes_needed
from ringwise.core.peers import messages
from ringwise.core.peers.chunks import Chunk, encode_chunk
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import AcceptStates, Answer, NodeId, Question, Vote, WriteReply, encode
from ringwise.core.peers.topology_sync import sync_topology
from ringwise.core.replica.shared_state import NodeProtocol, SharedState

SMALL_BYTES = 16 * 1024  # larger records go alone, so that the others need not wait for them

_ACCEPTED = Vote(b"")
_LOST = Vote(b"", refused=messages.NOT_WRITING)


@dataclass(eq=False, slots=True)
class AcceptBatch(Request):
    """The new records of one message, by position, and the votes for them."""

    batches: AcceptBatches
    replicas: Replicas
    waits_for: set[NodeId]
    fast: bool
    need: int
    keys: list[PendingKey] = field(default_factory=list)
    rounds: list[Round] = field(default_factory=list)
    present: list[bytes] = field(default_factory=list)  # the records that the new ones replace
    records: list[bytes] = field(default_factory=list)
    sent: list[bytes] = field(default_factory=list)  # the same, or changes of large ones (register_changes.py)
    size: int = 0  # bytes that are sent
    accepted: set[NodeId] = field(default_factory=set)
    apart: set[int] = field(default_factory=set)  # positions whose votes are counted by their rounds
    outcome: Outcome = PENDING  # WON: a majority has the records
    id: int = 0
    started_ms: float = 0.0

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, WriteReply) and link.peer in self.waits_for:
            self.batches.receive(self, link, message)

    def lost(self, peer: NodeId) -> None:
        self.batches.count(self, peer, lost=True)

    forgotten = lost


class AcceptBatches(NodeProtocol):
    """Sends the batches of a turn, and counts their votes."""

    def __init__(
        self, shared: SharedState, acceptor: RegisterAcceptor, proposer: Proposer, questions: Questions
    ) -> None:
        super().__init__(shared)
        self._acceptor = acceptor
        self._proposer = proposer
        self._questions = questions
        # Of this turn, by owners, bucket, and whether the ballots are fast.
        self.open: dict[tuple[int, bytes, bool], AcceptBatch] = {}

    def add(self, key: PendingKey, question: Question, record: bytes) -> bool:
        """Begins a round that replaces this record. Returns False if the question has to go alone."""
        number = self._topology.owner_set[key.slot]
        replicas, fast = self._topology.sets[number], is_fast(question.ballot)
        if replicas.special:
            return False
        try:
            base = records.encoded(record) if fast else b""
            new_record = registers.encode(question.next_ballot, question.ballot, question.state or b"", base)
            sent = new_record
            if type(new_record) is not bytes:
                sent = register_changes.change(record, new_record) or new_record
                sent = records.encoded(sent) if records.size_of(sent) <= SMALL_BYTES else sent
        except PageUnreadable:
            return False
        size = records.size_of(sent)
        if size > SMALL_BYTES:
            return False
        place = number, key.rkey[:BUCKET_BYTES], fast
        batch = self.open.get(place)
        if batch is None:
            batch = self.open[place] = AcceptBatch(
                self,
                replicas,
                set(filter(self._peers.is_up, replicas.owners)),
                fast,
                votes_needed(question.ballot, len(replicas.owners)),
            )
        round_ = Round(question, replicas, b"", self._now.now_ms, 0)
        key.enter(VOTING, round_)
        batch.keys.append(key)
        batch.rounds.append(round_)
        batch.present.append(record)
        batch.records.append(new_record)
        batch.sent.append(sent)
        batch.size += size
        if batch.size > self._config.frame_bytes_max // 2:
            self._send(self.open.pop(place))
        return True

    def seal(self) -> None:
        """Sends the batches of this turn."""
        batches, self.open = self.open, {}
        for batch in batches.values():
            self._send(batch)

    def _send(self, batch: AcceptBatch) -> None:
        batch.id, batch.started_ms = self._peers.next_id(), self._now.now_ms
        slots, rkeys = [key.slot for key in batch.keys], [key.rkey for key in batch.keys]
        bases = [record[: messages.DIGEST_BYTES] for record in batch.present]
        chunk = Chunk(slots, rkeys, bases, batch.records)
        data = encode_chunk(slots, rkeys, bases, batch.sent)
        digests = b"".join(map(registers.digest_of, batch.present))
        frame = encode(AcceptStates(batch.id, self._topology.epoch, self._clock.last, data, digests))
        me = self._peers.me
        for node in sorted(batch.waits_for - {me}):
            if not self._peers.ask(node, batch, frame):
                batch.lost(node)
        if self._store.failed:
            batch.lost(me)
        else:
            self._acceptor.accept(chunk, data, partial(self.count, batch, me))

    def receive(self, batch: AcceptBatch, link: Link, message: WriteReply) -> None:
        """An owner has stored the records, or refuses some."""
        self._peers.answered(link.peer, batch.id)
        if message.refused:
            sync_topology(self._peers, self._topology, link, {reason for _, reason in message.refused})
        self.count(batch, link.peer, [position for position, _ in message.refused])

    def count(self, batch: AcceptBatch, node: NodeId, refused: Sequence[int] = (), *, lost: bool = False) -> None:
        """Counts the votes of an owner, and tells the results if a majority has the records."""
        if node not in batch.waits_for:
            return
        for position in refused:
            key, round_ = batch.keys[position], batch.rounds[position]
            if batch.fast:
                if key.round is round_:
                    self._proposer.retry(key, at_once=True)
                continue
            if position not in batch.apart and batch.outcome is not WON:
                batch.apart.add(position)
                round_.votes = dict.fromkeys(batch.accepted, _ACCEPTED)
                round_.waits_for = set(batch.waits_for)
            self._ask_again(key, round_, node)
        for position in batch.apart.difference(refused):
            self._proposer.count(batch.keys[position], batch.rounds[position], node, _LOST if lost else _ACCEPTED)
        batch.waits_for.discard(node)
        if not lost:
            batch.accepted.add(node)
        if batch.outcome is not PENDING:
            return
        outcome = batch.outcome = batch.replicas.outcome(batch.accepted, batch.waits_for, batch.need)
        if outcome is PENDING:
            return
        for position, (key, round_) in enumerate(zip(batch.keys, batch.rounds, strict=True)):
            if key.round is not round_ or position in batch.apart:
                continue
            if outcome is WON:
                self._proposer.end(key, round_.question.ballot, round_.question.next_ballot)
            else:
                self._proposer.retry(key, at_once=batch.fast)

    def _ask_again(self, key: PendingKey, round_: Round, node: NodeId) -> None:
        """The owner has missed an earlier state, or has promised another ballot. It gets the newest state alone."""
        if key.round is not round_:  # the state lasts without this owner, and there may be newer ones
            record = self._store.find(key.slot, key.rkey)
            if not record or not registers.is_register(record):
                return
            newest = registers.decode(record)
            question = Question(key.slot, key.rkey, newest.accepted, newest.promised, state=newest.state)
            round_ = Round(question, round_.replicas, b"", self._now.now_ms, 0)
        self._questions.add(key, round_, node)
