"""Write batches (B2, B3): writes of one turn with the same bucket and level, which are logged, sent and counted together.

open, until the turn ends ─▶ closed, in parts that fit into a frame ─▶ sent: quorum.py counts the acknowledgements
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import NamedTuple, Protocol, TypeAlias

from msgspec import field

from ringwise.core import turn_end
from ringwise.core.cluster.bucket_catalog import code_of
from ringwise.core.cluster.document import NODE_ID_BYTES
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.consistency import MAJORITY
from ringwise.core.data.collections import collection_sync
from ringwise.core.data.collections.collection_sync import RECORD_BYTES_MAX, goes_as_stub
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.linearizable import may_replace_base
from ringwise.core.data.record import CHECKSUM, FORM_AT, ROWS, UNKNOWN, Dot, head_of
from ringwise.core.data.strings.large_string import LargeString
from ringwise.core.data.types.counter import is_value
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.batch import AWAITS_LOG, LATER, OPEN, BatchRequest, QuorumBatch
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import FEW_OWNERS, ONE_DATACENTER, WIDE, Answer, NodeId, WriteReply
from ringwise.core.replication.batch_groups import GROUP_SHIFT, INTERNAL
from ringwise.core.sink import Sink

# Slot, row key, checksum of the record before, record, and the sink with the writer's index.
Row: TypeAlias = tuple[int, bytes, bytes, bytes, Sink, int]
WriteId: TypeAlias = tuple[bytes, Dot]  # the row key, and the dot that the write got
_NO_CODE = -(2**63)


class IssuedWrite(NamedTuple):
    """A write as its coordinator made it, kept in case it has to be written again above a greater stamp (V5)."""

    record: bytes
    blind: bool  # It is a plain SET, which replaces all versions that its coordinator had.
    is_abandoned: Callable[[], bool] = lambda: False  # tells whether its client may have given up (R22)


class AnswerCounter(Protocol):
    """Sends write batches, and counts their acknowledgements. `WriteQuorum` in quorum.py implements this interface."""

    def ask(self, request: WriteRequest) -> bool: ...
    def acknowledged(self, request: WriteRequest, reply: WriteReply) -> None: ...
    def refused(self, request: WriteRequest, link: Link, reply: WriteReply) -> None: ...
    def count(self, batch: WriteBatch, owner: NodeId, ordinals: Sequence[int]) -> None: ...
    def missed(self, request: WriteRequest, ordinals: Sequence[int] | None) -> None: ...
    def fail_hopeless(self, batch: WriteBatch) -> None: ...
    def lost(self, request: WriteRequest) -> None: ...


class WriteRequest(BatchRequest["WriteBatch"]):
    """The writes of a batch that were sent to one node: an owner, or a fallback node in the place of an owner."""

    stands_for: NodeId = b""  # the owner whose place the peer takes, if the peer is a fallback node
    is_far_behind: bool = False  # the peer needs pages to catch up with a large collection

    @property
    def owner(self) -> NodeId:
        """Returns the owner for which the answer counts: the peer itself, or the owner whose place the peer takes."""
        return self.stands_for or self.peer

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, WriteReply) and self in self.batch.pending:
            if message.refused:
                self.batch.counter.refused(self, link, message)
            else:
                self.batch.counter.acknowledged(self, message)

    def note_meetings(self, reply: WriteReply) -> None:
        """Notes what a peer's reply says these writes have met there: SETs that they hide (R11), and transactions (R21)."""
        batch = self.batch
        for at, record in reply.hidden:
            batch.sinks[self.ordinals[at]].hides(record, batch.records[self.ordinals[at]])
        if not batch.sloppy:
            batch.behind_pending = batch.behind_pending.union(self.in_batch(reply.pending))

    def lost(self, peer: NodeId) -> None:
        self.batch.counter.lost(self)

    forgotten = lost  # R4: a peer that is silent for so long is assumed to lack the write


class WriteBatch(QuorumBatch[WriteRequest]):
    """Writes that are logged, sent and counted together. Each has a row in `rows`, with its key and its new record."""

    blind: bool  # plain SETs, which are written again if an owner knows a greater stamp (V5)
    sloppy: bool = False
    local: bool = True  # whether this node stores the records, as an owner or as a fallback node
    is_repair: bool = False  # records that were read, and no new writes
    in_pages: bool = False  # large records, of which each owner fetches what it lacks
    has_collections: bool = False  # has large collections or strings, of which only changes are logged and sent (V3)
    is_synced: bool = False  # an owner counts when it has the writes on its disk (R7)
    is_again: bool = False  # other nodes may have these writes from an earlier batch
    rows: list[Row] = field(default_factory=list)  # the columns are made of them when the batch is closed
    sent: tuple[Sequence[bytes], Sequence[bytes]] = LATER  # the columns of bases and records, as they are sent
    # Each entry has a set of owners, a fallback node that was asked for it, and the owner whose place that node takes.
    fallbacks: tuple[tuple[Replicas, NodeId, NodeId], ...] = ()
    joined: frozenset[int] = frozenset()  # ordinals that must travel in one frame with the ordinal before (R12)
    stored_at: NodeId = b""  # an owner that has acknowledged all rows already (R12)
    are_others_spare: bool = False  # the syncs of `stored_at` and of this node are enough, and no others count (R7)
    apart: int = _NO_CODE  # the code of the batch that `open_apart` has made of it
    lacks_owner: bool = False  # An owner whose answer would count seems to be down, or has missed a write.
    sent_again: frozenset[int] = frozenset()  # ordinals that were copied into batches for new owners (T4)
    greater_stamps: dict[int, int] = field(default_factory=dict)  # by ordinal: the stamp that hides a SET (V5)
    # The hidden SETs that an update may have read: the ordinal, and whether a majority may have had the greater stamp first.
    contested: tuple[tuple[int, bool], ...] = ()
    # The objections that do not count yet, each with the ordinals of the hidden SETs (objections.py).
    objections: tuple[tuple[WriteRequest, WriteReply, list[int]], ...] = ()
    behind_pending: frozenset[int] = frozenset()  # These SETs have met the changes of a transaction (R21).
    # Set when the batch is sent:
    counter: AnswerCounter = LATER
    chunk: bytes = LATER
    place: NodeId = LATER  # the replica that this node is, or whose place it takes
    # The writes in the first `_indexed_rows` rows, with their ordinals.
    _writes: dict[WriteId, tuple[int, IssuedWrite]] = field(default_factory=dict)
    _indexed_rows: int = 0

    @property
    def below_majority(self) -> bool:
        """Returns whether W is less than a majority, so that a write may miss every owner that has a greater stamp (V5)."""
        return 2 * self.need <= len(self.replicas.owners)

    @property
    def span(self) -> int:
        """Returns which owners have to acknowledge the writes (V5).

        That is FEW_OWNERS for less than a majority, ONE_DATACENTER for a local majority, and otherwise WIDE, as for any
        repair.
        """
        if self.is_repair:
            return WIDE
        return FEW_OWNERS if self.below_majority else ONE_DATACENTER if self.replicas.distant else WIDE

    @property
    def prefix(self) -> bytes:
        """Returns the incarnation of the bucket, with which all row keys begin, or b"" if the batch has no rows."""
        return self.rows[0][1][:BUCKET_BYTES] if self.rows else b""

    def note_lack(self, owner: NodeId) -> None:
        """Notes that an owner seems to be down, or has missed or refused some of the writes."""
        self.is_healthy = False
        self.lacks_owner |= owner not in self.replicas.distant

    def count_stored(self) -> None:
        """Counts the owner `stored_at` towards W for all writes, because it has stored them already when it voted (R12)."""
        self.tally.add(self.stored_at, self.tally.ordinals)
        self.are_others_spare = self.is_synced and self.is_healthy and self.need == 2

    def has_stub(self, ordinals: Sequence[int]) -> bool:
        return self.has_collections and any(collection_sync.is_stub(self.sent[1][i]) for i in ordinals)

    def may_follow_greater_stamp(self, ordinal: int) -> bool:
        """Returns whether a majority may have stored a version with a greater stamp before this SET began (V5).

        That is ruled out once half of the owners have acknowledged the SET without reporting such a stamp. This node counts
        among them even before it has logged the SET. Call it before counting an acknowledgement that reports one.
        """
        replicas = self.sets[ordinal]
        without = self.tally.answered(ordinal)
        if self.state is AWAITS_LOG:
            without.add(self.place)
        return 2 * replicas.votes(without, False) < len(replicas.owners)

    def close(self) -> None:
        """Splits the rows into columns, for the log and the frames. No row may be added afterwards."""
        assert self.state is OPEN, "a batch is closed before it is sent"
        self.slots, self.row_keys, bases, self.records, self.sinks, self.indexes = zip(*self.rows, strict=True)
        sent = self.records
        if self.has_collections and not self.in_pages:
            bases, sent = zip(*map(collection_sync.as_sent, bases, sent), strict=True)
        self.sent = bases, sent

    def by_owner(self) -> dict[NodeId, Sequence[int]]:
        """Returns, for each owner, the ordinals of the writes that it has to store."""
        # hot path
        if not self.is_mixed:
            return dict.fromkeys(self.replicas.writers, self.tally.ordinals)
        ordinals: defaultdict[NodeId, list[int]] = defaultdict(list)
        for ordinal, replicas in enumerate(self.sets):
            for owner in replicas.writers:
                ordinals[owner].append(ordinal)
        return dict(ordinals)

    def find_write(self, row_key: bytes, dot: Dot, actor_prefix: bytes) -> IssuedWrite | None:
        """Returns the write that has made the version `dot` of this key, unless its client has its answer already."""
        for ordinal in range(self._indexed_rows, len(self.rows)):
            for write_id, write in self.writes_at(ordinal, actor_prefix):
                self._writes[write_id] = ordinal, write
        self._indexed_rows = len(self.rows)
        if (row_key, dot) not in self._writes:
            return None
        ordinal, write = self._writes[row_key, dot]
        return write if self.state is OPEN or self.tally.is_open(ordinal) else None

    def writes_at(self, ordinal: int, actor_prefix: bytes) -> Iterator[tuple[WriteId, IssuedWrite]]:
        """Yields the write at this ordinal with its id, unless it is a repair or has stored no value."""
        _, row_key, _, record, sink, index = self.rows[ordinal]
        if not self.is_repair and (dot := dot_of(record, actor_prefix)) is not None:
            yield (row_key, dot), IssuedWrite(record, self.blind, partial(sink.is_abandoned, index))


def dot_of(record: bytes, actor_prefix: bytes) -> Dot | None:
    """Returns the dot of the last version that this node has written in a record, or None if there is none or it is no value.

    `actor_prefix` begins the actors that this node has used since its last start. Their versions count as the latest (V2).
    """
    own = [
        each
        for each in versions.living_versions(head_of(record))
        if each.actor.startswith(actor_prefix[:NODE_ID_BYTES])
    ]
    last = max(own, key=lambda each: (each.actor.startswith(actor_prefix), each.actor, each.counter), default=None)
    return (last.actor, last.counter) if last is not None and is_value(last) else None


class WriteBatches:
    """Collects writes into batches, and keeps each batch from its first write to its last answer."""

    def __init__(self, shared: SharedState) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._dots = shared.dots
        self._turn = shared.turn
        self._config = shared.config
        self._journal = shared.journal
        self.open: dict[int, WriteBatch] = {}  # by bucket, group of owners and level
        self.sent: dict[int, WriteBatch] = {}  # the batches that wait for answers, by id, the oldest first
        self.proposed = shared.proposals  # V2: records that were proposed by Paxos, and whose dots are used up

    def avoid_proposed(self, row_key: bytes) -> None:
        """Makes the next write of the key use a new actor, if a step of this node has proposed a record for it by Paxos.

        Call it before a write that does not replace the proposed record. The store lacks that record's dots, so they would be
        issued again (V2).
        """
        if row_key in self.proposed:
            self._dots.retire(self.proposed[row_key][1])

    def open_apart(self, like: WriteBatch, stored_at: NodeId) -> WriteBatch:
        """Returns an open batch with the owners and level of `like`, for changes that the owner `stored_at` has stored
        already (R12).
        """
        batch = self.open.get(like.apart)
        if batch is None or batch.stored_at != stored_at:
            like.apart = -self._peers.next_id()
            batch = self.open[like.apart] = WriteBatch(like.replicas, like.need, False, like.sloppy, True)
            self._turn.asked |= turn_end.BATCHES
            batch.is_healthy = like.is_healthy
            batch.is_synced = like.is_synced
            batch.stored_at = stored_at
        return batch

    def add(
        self, batch: WriteBatch, slot: int, row_key: bytes, local_record: bytes, record: bytes, sink: Sink, index: int
    ) -> bytes:
        """Adds a write to an open batch, and returns the key's new record. If the batch is local, that replaces
        `local_record` in the memtable. If it raises PageUnreadable, nothing has changed.
        """
        base = local_record[CHECKSUM]
        state = record
        if type(record) is not bytes:
            batch.has_collections |= isinstance(record, (IndexedCollection, LargeString))
            if isinstance(record, IndexedCollection):
                state = local_record if record[CHECKSUM] == base else record.unconfirmed or record
                if (record.is_placed or record.encoded_size > RECORD_BYTES_MAX) and goes_as_stub(
                    base, record, local_record
                ):
                    if batch.local:  # the log needs its head, which the chunk lacks
                        self._journal.store(slot, row_key, base, state)
                    batch.rows.append((slot, row_key, base, record, sink, index))
                    return state
            if not (batch.in_pages and state is local_record):
                record = collection_sync.ready_to_send(base, record, local_record)
        if batch.local:
            self._journal.stage(slot, row_key, base, state)
        if record and record[FORM_AT] > ROWS and not may_replace_base(record):  # the form saves most writes a call
            base = UNKNOWN  # V10: so that the owners merge it
        batch.rows.append((slot, row_key, base, record, sink, index))
        return state

    def send_again(self, batch: WriteBatch, ordinals: Sequence[int]) -> None:
        """Copies these writes, with their dots, into open batches for the present owners of their slots (T4)."""
        batch.sent_again = batch.sent_again.union(ordinals)
        for ordinal in ordinals:
            again = self.open_again(batch, ordinal, batch.blind, batch.is_repair)
            again.has_collections |= batch.has_collections
            again.rows.append(batch.rows[ordinal])

    def regroup(self) -> None:
        """Moves all writes of the open batches into new batches, because the owners of slots have changed."""
        batches = list(self.open.values())
        self.open.clear()
        for batch in batches:
            self.send_again(batch, range(len(batch.rows)))

    def open_again(self, first: WriteBatch, ordinal: int, blind: bool, is_repair: bool) -> WriteBatch:
        """Returns the open batch in which a write of the batch `first` is sent again, to the present owners (T4, V5)."""
        slot, row_key = first.rows[ordinal][:2]
        scope = first.replicas.scope
        replicas = self._topology.in_scope(self._topology.owner_set[slot], scope)
        need = first.need
        if not first.below_majority:  # N may have grown since.
            need = replicas.needed(MAJORITY) if replicas.parts else max(need, replicas.needed(MAJORITY))
        new = WriteBatch(replicas, need, blind, first.sloppy, first.local, is_repair, first.in_pages)
        new.is_synced = first.is_synced
        batch = self.open_like(new, slot, row_key, scope)
        batch.is_again = True
        return batch

    def open_like(self, new: WriteBatch, slot: int, row_key: bytes, scope: int) -> WriteBatch:
        """Returns an open batch with the settings of `new`, for repairs or repeated writes. If there is none, it opens `new`."""
        code = code_of(row_key) | self._topology.owner_set[slot] << GROUP_SHIFT | INTERNAL
        code |= new.blind << 18 | new.local << 17 | new.sloppy << 16 | new.in_pages << 15
        code |= new.is_repair << 14 | scope << 12 | new.is_synced << 11 | new.need
        self._turn.asked |= turn_end.BATCHES
        return self.open.setdefault(code, new)

    def close(self) -> list[WriteBatch]:
        """Closes the open batches, and returns those that have writes, split so that each fits into a frame (B3)."""
        parts: list[WriteBatch] = []
        for batch in self.open.values():
            if batch.rows:
                batch.close()
                fits = batch.in_pages or sum(map(len, batch.sent[1])) <= self._config.frame_bytes_max
                parts += (batch,) if fits else self._parts(batch)
        self.open.clear()
        return parts

    def _parts(self, batch: WriteBatch) -> list[WriteBatch]:
        """Splits a batch by the size of a frame. Only a single record, or writes that must travel together, may exceed it."""
        size_max = self._config.frame_bytes_max
        sizes = map(len, batch.sent[1])
        parts: list[WriteBatch] = []
        total = size_max
        for ordinal, (row, size) in enumerate(zip(batch.rows, sizes, strict=True)):
            total += size
            if total > size_max and ordinal not in batch.joined:  # a record that is larger than a frame travels alone
                total = size
                flags = batch.blind, batch.sloppy, batch.local, batch.is_repair, False, batch.has_collections
                parts.append(WriteBatch(batch.replicas, batch.need, *flags))
                parts[-1].is_healthy = batch.is_healthy
                parts[-1].is_again = batch.is_again
                parts[-1].stored_at = batch.stored_at
                parts[-1].is_synced = batch.is_synced
            parts[-1].rows.append(row)
        for part in parts:
            part.close()
        return parts

    def find_write(self, row_key: bytes, dot: Dot) -> IssuedWrite | None:
        for batch in (*self.sent.values(), *self.open.values()):
            write = batch.find_write(row_key, dot, self._dots.prefix)
            if write is not None:
                return write
        return None
