"""An owner's part in writes and reads (Dynamo, section 4.5): it stores the records that coordinators send, and answers reads.

    Write ─▶ merged with this node's records ─▶ memtable ─▶ commit log, at the end of the turn ─▶ WriteReply
    Read  ─▶ compared with this node's records ─▶ ReadReply, with the records that differ

`Replica._merge` says what becomes of a write that is older than this node's record, newer, or concurrent. But nearly every write
was made from the very record that this node has, which a checksum of eight bytes proves. It then replaces that record undecoded.

The package owner/ has the rarer cases: keys on the disk, large values, caches, leases and linearizable keys.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from operator import itemgetter
from typing import Any

from ringwise.core.data.collections import collection_sync, indexed_collection
from ringwise.core.data.collections.collection_excerpts import delta_from_excerpt, is_excerpt
from ringwise.core.data.collections.page_faults import PageCold, PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES, is_memory_row, is_whole_slot
from ringwise.core.data.merging import shadowing, versions
from ringwise.core.data.record import CHECKSUM, UNKNOWN, size_of
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.leases.granter import Granter
from ringwise.core.local.eviction import Eviction
from ringwise.core.local.incoming import Merge, successor
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import refusals
from ringwise.core.peers.chunks import Chunk, decode_chunk
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Read, ReadReply, Sets, Write, WriteReply, encode
from ringwise.core.replication.owner.arrived_write import ArrivedWrite
from ringwise.core.replication.owner.caches import CacheWrites
from ringwise.core.replication.owner.cold_reads import ColdReads, difference_in_memory
from ringwise.core.replication.owner.indexing import Indexing
from ringwise.core.replication.owner.large_values import LargeValues
from ringwise.core.replication.owner.leased_keys import LeasedWrites, NoteNarrow
from ringwise.core.replication.owner.linearizable_keys import LinearizableWrites
from ringwise.core.replication.owner.replies import OwnerReplies
from ringwise.core.replication.owner.routes import Finding, Route, choose_route
from ringwise.core.transfer.catch_up import CatchUp

_checksum_of: Callable[[Any], bytes] = itemgetter(CHECKSUM)


class Replica:
    """The owner's side of the writes and reads that other nodes coordinate."""

    def __init__(
        self,
        shared: SharedState,
        catch_up: CatchUp,
        hints: HintedHandoff,
        granter: Granter,
        eviction: Eviction,
        note_narrow: NoteNarrow,
    ) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._live = shared.buckets.live
        self._store = shared.store
        self._clock = shared.clock
        self._config = shared.config
        self._incoming = shared.incoming
        self._guarded = shared.guarded
        self._pending_groups = shared.pending_rows.groups
        self._hints = hints
        self._granter = granter
        self._leases = granter.names
        self._eviction = eviction
        self._note_narrow = note_narrow
        self.replies = replies = OwnerReplies(shared)
        self._indexing = Indexing(shared)
        self._leased = LeasedWrites(shared, granter)
        self._linearizable = LinearizableWrites(shared, hints)
        self._caches = CacheWrites(shared, eviction, granter, catch_up, replies, self._merge)
        self._large = LargeValues(shared, catch_up, self._leased, replies, self._write_again)
        self._cold_reads = ColdReads(shared, replies)

    # -- writes

    def write(self, link: Link, message: Write, indexed: Chunk | None = None) -> None:
        """Stores the records of a message, and queues the acknowledgement or the refusal.

        A message with large collections may wait for their indexes. It then comes here again, with its chunk in `indexed`.
        """
        # hot path
        self._shared.requests += 1
        chunk = indexed or decode_chunk(message.chunk)
        may_be_large = len(message.chunk) * indexed_collection.SORTED_SHARE >= indexed_collection.INDEX_FROM_BYTES
        if (may_be_large or self._indexing.waiting) and not indexed:
            if (indexed := self._indexing.index(chunk, len(message.chunk), partial(self.write, link, message))) is None:
                return
            chunk = indexed
        if refusal := self._refusal(link, message, chunk) or (message.owner and self._keep_hints(message, chunk)):
            self.replies.refuse_all(link, message, len(chunk.slots), refusal)
            return
        may_replace = message.epoch >= self._topology.changed_max
        if message.span or UNKNOWN in chunk.bases or ((self._leases or self._guarded) and type(message) is Sets):
            may_replace &= self._note_unusual(link, message, chunk)
        # The usual case: the records were made from this node's own, and replace them. The others need a look.
        others = self._incoming.store_successors(chunk, message.chunk) if may_replace else range(len(chunk.slots))
        reply = WriteReply(message.id, [], [], [], self._granter.term if self._leases else 0)
        if self._pending_groups and type(message) is Sets:
            reply.pending.extend(self._shared.pending_rows.among(chunk.row_keys))
        if not others or self._write_each(link, message, chunk, others, reply):
            self.replies.queue(link, message, reply)

    def _refusal(self, link: Link, message: Write, chunk: Chunk) -> int:
        """Returns why this node refuses a whole message, or 0. It advances the hybrid clock to the message's stamp."""
        # hot path
        topology = self._topology
        if link.peer in topology.former:
            return refusals.STALE
        if message.epoch > topology.epoch or not topology.formed:
            return refusals.BEHIND
        if message.stamp < self._clock.floor:
            return refusals.OBSOLETE_FRAME
        if self._store.failed:
            return refusals.NOT_WRITING
        if self._store.is_full:
            return refusals.OVERLOADED
        if message.stamp > self._clock.last and not self._shared.observe(message.stamp):
            return refusals.FAR_STAMP
        if chunk.row_keys and chunk.row_keys[0][:BUCKET_BYTES] not in self._live:
            return refusals.STALE  # T5: The bucket was flushed. All rows of a message are of one incarnation.
        return 0

    def _keep_hints(self, message: Write, chunk: Chunk) -> int:
        """Keeps a hint for each write that this node takes as a fallback node (R2). Returns why it refuses them, or 0."""
        if refusal := self._caches.refusal_as_fallback(message, chunk):
            return refusal
        if message.owner not in self._topology.members:
            return refusals.STALE  # T4: The owner was replaced, and the coordinator does not know it yet.
        if not self._hints.room_for(message.owner, chunk.row_keys):
            return refusals.NO_ROOM
        self._hints.keep(message.owner, chunk.row_keys, True)
        return 0

    def _write_each(self, link: Link, message: Write, chunk: Chunk, ordinals: Sequence[int], reply: WriteReply) -> bool:
        """Stores these records of a message one by one. Returns whether `reply` has anything to say."""
        unanswered = {at for at in ordinals if not self._write_one(ArrivedWrite.of(link, message, chunk, at, reply))}
        reply.ordinals.extend(at for at in range(len(chunk.slots)) if unanswered and at not in unanswered)
        return bool(reply.ordinals or reply.refused or not unanswered)

    def _write_one(self, write: ArrivedWrite) -> bool:
        """Applies a write, unless it has to wait for pages on the disk. Returns whether it can be acknowledged now."""
        if self._large.has_earlier(write):
            self._large.read_pages(write)
            return False
        try:
            return self._apply(write)
        except PageCold:
            self._large.read_pages(write)
        except PageUnreadable as fault:
            self._shared.loader.recover(fault, partial(self._write_again, write), partial(self.replies.fail, write))
        return False

    def _write_again(self, write: ArrivedWrite) -> None:
        """Goes on with a write that had to wait. All checks are repeated, because anything may have changed meanwhile."""
        write.reply = self.replies.late_for(write)
        if self._write_one(write):
            self.replies.acknowledge_late(write)
            if self._pending_groups and type(write.message) is Sets and self._shared.pending_rows.has(write.row_key):
                write.reply.pending.append(write.ordinal)

    def _apply(self, write: ArrivedWrite) -> bool:
        """Takes a write along the route that owner/routes.py chooses. Returns whether it can be acknowledged now. If not, it
        is refused, or it waits and gets a late reply.
        """
        slot = write.slot
        row_key = write.row_key
        if self._store.failed:
            return write.refuse(refusals.NOT_WRITING)
        if row_key[:BUCKET_BYTES] not in self._live or self._topology.changed[slot] > write.message.epoch:
            return write.refuse(refusals.STALE)
        if not write.record and is_whole_slot(row_key):
            return self._caches.evict_slot(write)
        local = self._store.find(slot, row_key)
        if local is None:  # B4: The key is only on the disk.
            self._shared.loader.load(
                slot, row_key, partial(self._write_again, write), partial(self.replies.fail, write)
            )
            return False
        match choose_route(write.record, self._finding(write, local)):
            case Route.REPLACE:
                self._incoming.store(slot, row_key, local, write.record, successor)
            case Route.JOIN if self._large.delays_merge(write, local):
                return False
            case Route.MERGE | Route.JOIN:
                if not self._caches.is_outdated_repair(write, local):
                    self._merge(write, local, write.record)
                if type(write.message) is not Sets:
                    self._leased.meet_set(write, local)
            case Route.PATCH:
                return self._large.patch(write, local)
            case Route.FETCH:
                return self._large.fetch(write, local, self._merge)
            case Route.REFUSE:
                return self._linearizable.refuse(write, local)
            case Route.DEFER:
                return write.refuse(refusals.LACKING)
            case Route.SKIP:
                pass
        return True

    def _finding(self, write: ArrivedWrite, local: bytes) -> Finding:
        if self._linearizable.refuses(write, local):
            return Finding.LINEARIZABLE
        if not local:
            return Finding.EVICTED if self._caches.may_lack_evicted_write(write) else Finding.DIFFERENT
        if self._large.is_backlogged(write, local):
            return Finding.BACKLOGGED
        if write.follows(local):
            return Finding.PREDECESSOR
        return Finding.DIFFERENT if type(local) is bytes else Finding.LARGE

    def _merge(self, write: ArrivedWrite, local: bytes, record: bytes) -> None:
        """Merges the record of a write into this node's own, `local`, and stores the result (V1). Their causal contexts decide:

            the write is    because                          the owner
            older           `local` has seen the write       keeps `local`
            newer           the write has seen `local`       replaces `local` by the write
            concurrent      neither has seen the other       keeps both versions, as siblings

        The write is acknowledged in each case. If a version with a greater stamp hides it from readers, the reply also tells
        that stamp, so that the coordinator can write again above it (V5).
        """
        merge: Merge = versions.merge if type(local) is bytes and write.tried is None else write.merge_large
        if is_memory_row(write.row_key):
            if self._caches.evicts_or_fetches(write, local, record):
                return
            merge = partial(self._caches.merge, merge)
        if is_excerpt(record) and not (record := delta_from_excerpt(local, record)):
            return
        state = self._incoming.store(write.slot, write.row_key, local, record, merge)
        if state != record and (stamp := shadowing.shadowing_stamp(state, record)):
            write.reply.higher.append((write.ordinal, stamp))
            self._leased.report_contest(write, record, state, stamp)
        self._large.fill_gaps(write, state)

    def _note_unusual(self, link: Link, message: Write, chunk: Chunk) -> bool:
        """Passes a message's writes to the rarer protocols that watch them: leases, linearizable keys and hidden SETs.

        Returns whether each record may replace the one that it was made from, without any further check.
        """
        row_keys = chunk.row_keys
        is_set = type(message) is Sets
        is_offer = UNKNOWN in chunk.bases  # a hint or a repair
        if (
            message.span
        ):  # V5: These writes need less than a majority of all owners, and may replace a SET of this node.
            self._note_narrow(zip(row_keys, chunk.records, strict=True), message.span)
        if is_offer:
            self._linearizable.note_offer(chunk)
        if is_set and self._leases:
            self._leased.note_sets(link, message, chunk)
        is_cache_offer = is_offer and self._eviction.has_buckets and is_memory_row(row_keys[0])
        return not is_cache_offer and (not is_set or self._guarded.keys().isdisjoint(row_keys))

    # -- reads

    def read(self, link: Link, message: Read) -> None:
        """Replies with this node's records that differ from the reader's digests. Keys on the disk are answered later."""
        # hot path
        self._shared.requests += not message.background
        refusal = refusals.BEHIND if message.epoch > self._topology.epoch else 0
        if message.row_keys and message.row_keys[0][:BUCKET_BYTES] not in self._live:
            refusal = refusal or refusals.STALE  # T5: The bucket was flushed.
        if refusal:
            refused = [(ordinal, refusal) for ordinal in range(len(message.slots))]
            self._peers.post(link, encode(ReadReply(message.id, [], [], refused)))
            return
        if self._eviction.has_buckets:
            self._shared.eviction_marks.tell(link)
        records = list(map(self._store.find, message.slots, message.row_keys, message.digests))
        differing: list[tuple[int, bytes]] = []
        cold: list[int] = []
        size = 0
        if None in records or list(map(_checksum_of, records)) != message.digests:
            for ordinal, (record, digest) in enumerate(zip(records, message.digests, strict=False)):
                if record is None:
                    cold.append(ordinal)
                elif record[CHECKSUM] != digest[CHECKSUM]:
                    compare = collection_sync.answer if type(record) is bytes else difference_in_memory
                    try:
                        difference = compare(record, digest)
                    except PageCold, PageUnreadable:
                        cold.append(ordinal)
                        continue
                    if difference is not None:
                        differing.append((ordinal, difference))
                        size += size_of(difference)
        refused = []
        if message.epoch < self._topology.changed_max:  # T5: Some slots have got other owners.
            changed = self._topology.changed
            refused = [(i, refusals.STALE) for i, slot in enumerate(message.slots) if changed[slot] > message.epoch]
        pending = self._shared.pending_rows.among(message.row_keys) if self._pending_groups else []
        if cold or refused or size > self._config.frame_bytes_max:
            reply = ReadReply(message.id, [], differing, refused, [], pending)
            self._cold_reads.answer_in_parts(link, message, reply, records, cold)
        else:
            hinted = self._hints.hints_of(message.row_keys[0]) if message.digests == [b""] else []
            self.replies.answer(link, ReadReply(message.id, [], differing, refused, hinted, pending), message.synced)
