"""An owner's part in writes and reads: it applies the records that coordinators send, and answers their questions.

    frame ─▶ compared with this node's records ─▶ memtable ─▶ commit log (at the end of the turn) ─▶ answer

Nearly every record in a frame was made from the state that this node has, which a checksum of eight bytes proves. Then it
replaces that state, and nothing is decoded. Otherwise the two are merged (V1), and the merged state goes into the log.

Only keys that are not in memory wait for the disk (B4): they are answered later, and their operations keep their order (B1).
Everything else in the frame is answered at the end of the turn.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import compress, count
from operator import itemgetter
from typing import Any, Protocol

from msgspec import Struct, structs

from ringwise.core import turn_end
from ringwise.core.data.collections import collection_excerpts, collection_sync, deltas
from ringwise.core.data.collections import indexed_collection as rows
from ringwise.core.data.collections.page_faults import PageCold, PageUnreadable, without_waiting
from ringwise.core.data.keys import BUCKET_BYTES, is_memory_row, is_whole_slot
from ringwise.core.data.merging import shadowing, versions
from ringwise.core.data.merging.linearizable import (
    LINEARIZABLE_ACTOR,
    after_eviction,
    has_linearizable_flag,
    is_linearizable,
    may_replace_base,
    needs_settling,
    refuses,
)
from ringwise.core.data.merging.long_join import may_read_all
from ringwise.core.data.record import CHECKSUM, UNKNOWN, encoded, size_of
from ringwise.core.data.strings import patches
from ringwise.core.errors import Failure, Overloaded
from ringwise.core.leases.granter import Granter
from ringwise.core.local.eviction import Eviction
from ringwise.core.local.incoming import successor
from ringwise.core.local.proposals import has_found
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import messages, refusals
from ringwise.core.peers.chunks import Chunk, decode_chunk
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import NodeId, Read, ReadReply, SpareWrite, SyncedWrite, Write, WriteReply
from ringwise.core.rate_limit import KeyRateLimit
from ringwise.core.replication.large_writes import LARGE_BYTES, LargeWrites
from ringwise.core.transfer.catch_up import BACKLOG_BYTES_MAX, CatchUp

PATCH_FETCHES = 2  # A string is fetched so often for a patch. The first fetch may be older than the patch.
GAP_DOTS = 64  # changes beyond a gap; fewer are probably on their way, and each of them makes every write slower
_OF_LINEARIZABLE = frozenset({SyncedWrite, SpareWrite})
_checksum_of: Callable[[Any], bytes] = itemgetter(slice(8))


class Hints(Protocol):
    """The part of hinted handoff that a replica needs (core/handoff/hints.py)."""

    def hints_of(self, row_key: bytes) -> list[NodeId]: ...
    def room_for(self, owner: NodeId, row_keys: Sequence[bytes]) -> bool: ...
    def keep(self, owner: NodeId, row_keys: Sequence[bytes], counted: bool) -> None: ...


class _Tried(Struct):
    """A merge of two records that a worker thread runs. Its result counts only if this node's record has not changed since."""

    local: bytes
    record: bytes
    merged: bytes = b""

    def merge(self) -> None:
        self.merged = versions.merge(self.local, self.record)

    def has_result(self, local: bytes, record: bytes) -> bool:
        return bool(self.merged) and self.local is local and self.record is record


def _is_long_delta(record: bytes) -> bool:
    return len(record) > deltas.LONG_BYTES and deltas.is_delta(record)


class Replica:
    """The owner's side of replication: it stores the writes and answers the reads that coordinators on other nodes send.

    A *record* is the stored state of a key, and a *row key* is the key with its bucket's prefix. The records of a write
    message form its *chunk*, and a record's index in the chunk is its *ordinal*. Large collections lie on disk in *pages*. A
    record that has to wait, as for the disk, is answered in a separate *late reply*. A *turn* is one iteration of the event
    loop.
    """

    def __init__(
        self,
        shared: SharedState,
        catch_up: CatchUp,
        hints: Hints,
        granter: Granter,
        eviction: Eviction,
    ) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._live = shared.buckets.live
        self._store = shared.store
        self._dots = shared.dots
        self._clock = shared.clock
        self._now = shared.now
        self._turn = shared.turn
        self._config = shared.config
        self._journal = shared.journal
        self._loader = shared.loader
        self._pending_groups = shared.pending_rows.groups
        self._long_steps = shared.long_steps
        self._eviction = eviction
        self._guarded = shared.guarded
        self._incoming = shared.incoming
        self._granter = granter
        self._leased = granter.names
        self._catch_up = catch_up
        self._hints = hints
        self._large = LargeWrites(shared)
        self._cold_writes: Counter[bytes] = Counter()  # by row key: the number of writes that wait for pages
        # A worker's merge for the present write. A write waits only once, because the cache may be too small for its pages.
        self._tried: _Tried | None = None
        self._gap_limit = KeyRateLimit()
        self.on_narrow_write: Callable[[Iterable[tuple[bytes, bytes]], int], None] = lambda _writes, _span: None  # V5
        # The node sends these when this turn's chunks are logged, and in sync mode `batch` synced.
        self.replies: list[tuple[Link, WriteReply | ReadReply]] = []
        self.synced_replies: list[tuple[Link, WriteReply | ReadReply]] = []  # these wait for local/synced_log.py
        # Replies about keys that were loaded in this turn: one for each request.
        self.late_writes: dict[tuple[int, int], tuple[Link, WriteReply, Write]] = {}
        self.late_reads: dict[tuple[int, int, bool], tuple[Link, ReadReply, bool]] = {}
        self._turn.on(turn_end.LOADED_KEYS, self.gather_late)

    # -- writes

    def write(self, link: Link, message: Write, indexed: Chunk | None = None) -> None:
        """Merges the records of a write message into this node's records, and queues the acknowledgement or refusal.

        If the message has large collections, the write first waits until their members are indexed. This method is then
        called again, with the decoded chunk in `indexed`.
        """
        # hot path
        self._shared.requests += 1
        chunk = indexed or decode_chunk(message.chunk)
        size = 0 if indexed else len(message.chunk)
        may_wait = size and (size >= LARGE_BYTES or self._large.waiting)
        if may_wait and self._large.take(chunk, partial(self.write, link, message)):
            return
        if size * rows.SORTED_SHARE >= rows.INDEX_FROM_BYTES and chunk.records and rows.may_be_large(chunk.records):
            chunk = structs.replace(chunk, records=list(map(rows.indexed_if_large, chunk.records)))
        refusal = refusals.STALE if link.peer in self._topology.former else self._refusal(message)
        slots = chunk.slots
        row_keys = chunk.row_keys
        if not refusal and row_keys and row_keys[0][:BUCKET_BYTES] not in self._live:
            refusal = refusals.STALE  # T5: the bucket was flushed; all rows of a frame are of one incarnation
        if not refusal and message.owner:
            refusal = self._keep_hints(message, chunk)
        if refusal:
            self.replies.append((link, WriteReply(message.id, [], [], [(i, refusal) for i in range(len(slots))])))
            self._turn.asked |= turn_end.ACKNOWLEDGEMENTS
            return
        if message.span:
            self.on_narrow_write(zip(row_keys, chunk.records, strict=True), message.span)
        is_guarded = self._guarded and type(message) is messages.Sets and not self._guarded.keys().isdisjoint(row_keys)
        is_offer = UNKNOWN in chunk.bases
        if is_offer and any(map(is_linearizable, chunk.records)):
            self._shared.synced_log.note()
        if self._leased and type(message) is messages.Sets and self._is_acknowledgement_counted(link, message):
            self._granter.note_sets(row_keys, chunk.records)
        is_cache_hint = is_offer and self._eviction.has_buckets and is_memory_row(row_keys[0])
        if message.epoch >= self._topology.changed_max and not (is_cache_hint or is_guarded):
            others = self._incoming.store_successors(chunk, message.chunk)
            if not others:
                reply = WriteReply(message.id, [], [], [], self._granter.term if self._leased else 0)
                if self._pending_groups and type(message) is messages.Sets:
                    reply.pending.extend(self._pending_among(row_keys))
                (self._replies_to(message) if type(message) in _OF_LINEARIZABLE else self.replies).append((link, reply))
                self._turn.asked |= turn_end.ACKNOWLEDGEMENTS
                return
        else:
            others = list(range(len(slots)))
        self._write_each(link, message, chunk, others)

    def _is_acknowledgement_counted(self, link: Link, message: Write) -> bool:
        """Returns whether this node's acknowledgement counts for the writes. Those of a local level may have ended in their own
        data centre long ago (R10).
        """
        return message.span == messages.WIDE or link.peer not in self._topology.distant

    def _keep_hints(self, message: Write, chunk: Chunk) -> int:
        """Keeps a hint for each key of a write that this node takes as a fallback node (R2).

        Returns 0 if the hints are kept, and otherwise the code of the reason to refuse the write.
        """
        owner = message.owner
        row_keys = chunk.row_keys
        if row_keys and is_memory_row(row_keys[0]):  # S7: a hint without a whole record would make owners evict theirs
            if any(self._topology.changed[slot] > message.epoch for slot in chunk.slots):
                return refusals.STALE
            if any(len(base) > messages.DIGEST_BYTES for base in chunk.bases):
                return refusals.LACKING
        if owner not in self._topology.members:
            return refusals.STALE  # the owner was replaced (T4), and the coordinator does not know it yet
        if not self._hints.room_for(owner, row_keys):
            return refusals.NO_ROOM
        self._hints.keep(owner, row_keys, True)
        return 0

    def _write_each(self, link: Link, message: Write, chunk: Chunk, ordinals: list[int]) -> None:
        """Stores the records at these ordinals one by one, and queues the reply to the message.

        The other records of the message are in the memtable already.
        """
        reply = WriteReply(message.id, [], [], [], self._granter.term if self._leased else 0)
        if self._pending_groups and type(message) is messages.Sets:
            reply.pending.extend(self._pending_among(chunk.row_keys))
        unanswered = {at for at in ordinals if not self._write_one(link, message, chunk, at, reply)}
        reply.ordinals.extend(at for at in range(len(chunk.slots)) if unanswered and at not in unanswered)
        if reply.ordinals or reply.refused or not unanswered:
            self._replies_to(message).append((link, reply))

    def _replies_to(self, message: Write) -> list[tuple[Link, WriteReply | ReadReply]]:
        """Returns the list to which the reply to this write belongs: the replies that wait for a sync, or the ordinary ones."""
        self._turn.asked |= turn_end.ACKNOWLEDGEMENTS
        if type(message) is SpareWrite:  # R7: a read must not show it before the disk has it
            self._shared.synced_log.note()
        return self.synced_replies if type(message) is SyncedWrite else self.replies

    def _write_one(
        self,
        link: Link,
        message: Write,
        chunk: Chunk,
        ordinal: int,
        reply: WriteReply,
        fetches: int = PATCH_FETCHES,
    ) -> bool:
        """Stores one record of a write message. Returns False if the record is refused, or is answered later."""
        if self._cold_writes and chunk.row_keys[ordinal] in self._cold_writes and self._tried is None:
            self._write_cold(link, message, chunk, ordinal)
            return False
        try:
            return self._apply(link, message, chunk, ordinal, reply, fetches)
        except PageCold:
            self._write_cold(link, message, chunk, ordinal)
            return False
        except PageUnreadable as fault:
            again = partial(self._write_loaded, link, message, chunk, ordinal)
            self._loader.recover(fault, again, partial(self._refuse_write, link, message, ordinal))
            return False

    def _write_cold(self, link: Link, message: Write, chunk: Chunk, ordinal: int) -> None:
        """Has a worker thread read the pages that the merge of one record needs, and then stores the record (B4, B6).

        The record is refused if too many page reads are queued already. Nothing changes until the worker has finished, so the
        effect is the same as if the message had arrived later.
        """
        if not self._loader.has_room_for_pages:
            self._late_write(link, message).refused.append((ordinal, refusals.OVERLOADED))
            return
        slot = chunk.slots[ordinal]
        row_key = chunk.row_keys[ordinal]
        record = chunk.records[ordinal]
        local = self._store.find(slot, row_key) or b""
        is_long = may_read_all(local, record) and not self._catch_up.is_long_join(row_key, local, record)
        tried = _Tried(local, record if is_long or deltas.is_delta(record) else b"")
        end_busy = self._long_steps.keep_busy(slot) if _is_long_delta(record) else None

        def write(_fault: PageUnreadable | None) -> None:
            self._cold_writes[row_key] -= 1
            if not self._cold_writes[row_key]:
                del self._cold_writes[row_key]
            if end_busy is not None:
                end_busy()
            self._tried = tried
            self._write_loaded(link, message, chunk, ordinal)
            self._tried = None

        self._cold_writes[row_key] += 1
        self._loader.read_pages(tried.merge, write, is_long=is_long)

    def _apply(self, link: Link, message: Write, chunk: Chunk, ordinal: int, reply: WriteReply, fetches: int) -> bool:
        """Stores one record of a write message, which may be a key's whole state or only a change. Returns True if the record
        can be acknowledged now.

        False means that `reply` has got a refusal, or that the record waits and gets a late reply. `fetches` is how many more
        times this node may fetch a large string from the sender, if a change does not fit the local copy.
        """
        slot = chunk.slots[ordinal]
        row_key = chunk.row_keys[ordinal]
        record = chunk.records[ordinal]
        if self._store.failed:
            reply.refused.append((ordinal, refusals.NOT_WRITING))
        elif row_key[:BUCKET_BYTES] not in self._live or self._topology.changed[slot] > message.epoch:
            reply.refused.append((ordinal, refusals.STALE))
        elif not record and is_whole_slot(row_key):
            self._eviction.evict_slot(row_key[:BUCKET_BYTES], slot, partial(self._written, link, message, ordinal))
        elif (local := self._store.find(slot, row_key)) is None:
            again = partial(self._write_loaded, link, message, chunk, ordinal)
            self._loader.load(slot, row_key, again, partial(self._refuse_write, link, message, ordinal))
        elif refuses(local, record) and not _is_stub_with_flag(record):
            reply.refused.append((ordinal, self._refuse_ordinary(link, message, slot, row_key, local, record)))
        elif type(message) is messages.Sets and row_key in self._guarded:
            reply.refused.append((ordinal, refusals.LINEARIZABLE))
        elif not local and self._may_lack_evicted_write(link, message, slot, row_key, record):
            # S7: the write is acknowledged but not stored, so that the hint still makes the other owners evict the key.
            return True
        elif patches.is_patch(record):
            is_written = self._write_patch(slot, row_key, local, record, ordinal, reply)
            if row_key in self._granter.with_sets and local[:8] != chunk.bases[ordinal][:8]:
                self._meet_set(link, message, chunk, ordinal, local, reply if is_written else None)
            if is_written:
                return True
            if fetches and (local or self._topology.stores(self._peers.me, slot)):
                retry = partial(self._write_loaded, link, message, chunk, ordinal)
                self._catch_up.bring(
                    link.peer, slot, row_key, lambda state: retry(fetches - 1 if state else 0), is_string=True
                )
            else:  # it gets the whole string
                reply.refused.append((ordinal, refusals.LACKING))
        elif collection_sync.is_stub(record):
            if (state := self._catch_up.staged.resolve(row_key, record)) is not None:
                self._merge(link, slot, row_key, local, state, ordinal, reply)
                return True
            self._write_large(link, message, chunk, ordinal, local)
        elif self._catch_up.is_backlogged(row_key, local) and deltas.is_delta(record):
            reply.refused.append((ordinal, refusals.LACKING))
        elif local and record and local[:8] == chunk.bases[ordinal] and may_replace_base(record):
            # V1: the record was made from this node's own, which was on the disk, so it needs no merge.
            self._incoming.store(slot, row_key, local, record, successor)
            return True
        elif type(local) is not bytes and self._needs_long_join(row_key, local, record):
            self._write_long(link, message, chunk, ordinal)
        elif type(local) is not bytes and self._tried is None and _is_long_delta(record):
            self._write_cold(link, message, chunk, ordinal)
        else:
            is_repair = not local and is_memory_row(row_key) and chunk.bases[ordinal] == UNKNOWN
            if not (is_repair and self._eviction.may_be_overwritten(slot, row_key, record)):
                self._merge(link, slot, row_key, local, record, ordinal, reply)
            if row_key in self._granter.with_sets and type(message) is not messages.Sets:
                self._meet_set(link, message, chunk, ordinal, local, reply)
            return True
        return False

    def _may_lack_evicted_write(self, link: Link, message: Write, slot: int, row_key: bytes, record: bytes) -> bool:
        """Returns whether `record` may come from an update of an old copy, whose owner has missed a write that this node has
        evicted since (S7). Call it only for a key that has no record here.

        A SET reads nothing, and a leaseholder has heard of the eviction with its grant.
        """
        if not (
            record and self._eviction.has_evicted_missed_write(row_key) and self._topology.stores(self._peers.me, slot)
        ):
            return False
        is_kept = is_linearizable(record) or _is_stub_with_flag(record) or row_key in self._guarded
        is_informed = self._granter.leaseholder_of(row_key) == link.peer
        return type(message) is Write and not (message.owner or is_kept or is_informed)

    def _meet_set(
        self, link: Link, message: Write, chunk: Chunk, ordinal: int, before: bytes, reply: WriteReply | None
    ) -> None:
        """Checks whether the write at `ordinal` wins over a concurrent SET, which arrived while a node had the key's lease
        (R11).

        If so, the SET is added to `reply.hidden`. If the write is the leaseholder's update, and the SET was visible until
        then, this node's lease granter is told, too. `before` is the key's record before the write. `reply` is None if the
        write is not merged yet; then the write is assumed to win.
        """
        slot = chunk.slots[ordinal]
        row_key = chunk.row_keys[ordinal]
        granter = self._granter
        overlapping = granter.overlapping_set(row_key)
        if reply is not None:
            if not shadowing.is_hidden(overlapping, self._store.find(slot, row_key) or b""):
                return
            reply.hidden.append((ordinal, overlapping))
        is_update = chunk.bases[ordinal] != UNKNOWN and granter.has_held_since_set(link.peer, row_key)
        if is_update and not shadowing.is_hidden(overlapping, before):
            granter.on_hidden_set(slot, row_key, overlapping, chunk.records[ordinal], message.span)

    def _write_patch(
        self, slot: int, row_key: bytes, local: bytes, patch: bytes, ordinal: int, reply: WriteReply
    ) -> bool:
        """Applies a patch, which changes a part of a large string, to this node's record `local` (V3).

        Returns True if the record has the patch now, or had it already. Returns False if the patch does not fit, because this
        node has missed an earlier change. If a version with a greater timestamp hides the patch, `reply` gets that timestamp.
        """
        if (state := patches.applied(local, patch)) is not None:
            self._incoming.store(slot, row_key, local, state, successor)
        elif not patches.is_in(local, patch):
            return False
        elif stamp := shadowing.shadowing_stamp(local, patches.head_in(patch)):
            reply.higher.append((ordinal, stamp))
        return True

    def _refuse_ordinary(
        self, link: Link, message: Write, slot: int, row_key: bytes, local: bytes, record: bytes
    ) -> int:
        """Returns the reason for refusing a write of a linearizable key that this node cannot merge into its record `local`
        (V10).

        The reason is LACKING if this node is behind: the write is linearizable, but `local` lacks the flag.
        Otherwise the reason is LINEARIZABLE: the sender does not know that the key is linearizable. If such a sender
        is an owner, this node keeps a hint, so that the sender gets this node's record later.
        """
        if type(message) in _OF_LINEARIZABLE and not has_linearizable_flag(local):
            return refusals.LACKING  # it is this node that has missed the flag
        if not record and is_memory_row(row_key) and (left := after_eviction(local)) is not None:
            # S7: this node has missed a write, which the sender has evicted since.
            self._dots.retire(local)
            self._journal.store(slot, row_key, local[:8], left)
        if self._topology.stores(link.peer, slot):
            self._hints.keep(link.peer, [row_key], False)
        return refusals.LINEARIZABLE

    def _write_large(self, link: Link, message: Write, chunk: Chunk, ordinal: int, local: bytes) -> None:
        """Handles a write that brings only the *stub* of a large collection: a list of the collection's changes without their
        data.

        This node fetches the changes that it lacks from the sender, and then acknowledges the write (V4). It refuses the
        write if the fetch fails, or if the key has become linearizable meanwhile.
        """
        slot = chunk.slots[ordinal]
        row_key = chunk.row_keys[ordinal]
        stub = chunk.records[ordinal]

        def caught_up(state: bytes | None) -> None:
            reply = self._late_write(link, message)
            # V10: it may have voted meanwhile, without this write.
            if refuses(self._store.find(slot, row_key) or b"", stub) and not _is_stub_with_flag(stub):
                reply.refused.append((ordinal, refusals.LINEARIZABLE))
            elif state is not None and collection_sync.has_all(state, stub):
                reply.ordinals.append(ordinal)
                if row_key in self._granter.with_sets:
                    self._meet_set(link, message, chunk, ordinal, local, reply)
            else:
                reply.refused.append((ordinal, refusals.LACKING))

        if collection_sync.has_all(local, stub):
            caught_up(local)
        else:
            self._catch_up.bring(link.peer, slot, row_key, caught_up, peer_waits=True)

    def _needs_long_join(self, row_key: bytes, local: bytes, record: bytes) -> bool:
        is_joined = self._tried is not None and self._tried.has_result(local, record)
        return not is_joined and self._catch_up.is_long_join(row_key, local, record)

    def _write_long(self, link: Link, message: Write, chunk: Chunk, ordinal: int) -> None:
        """Merges a record into a large collection in time slices, because a merge in one go would block the event loop (V4).

        Afterwards the record takes the usual path of a write once more. That changes no data, but produces the late reply.
        """
        slot = chunk.slots[ordinal]
        row_key = chunk.row_keys[ordinal]
        record = chunk.records[ordinal]

        def joined(state: bytes | None) -> None:
            if state is None:
                self._late_write(link, message).refused.append((ordinal, refusals.LACKING))
                return
            # A join that only fills missing changes has the same checksum, and is not stored. So it would look necessary again.
            if (local := self._store.find(slot, row_key)) and local == state:
                self._tried = _Tried(local, record, local)
            self._write_loaded(link, message, chunk, ordinal)
            self._tried = None

        self._catch_up.join(slot, row_key, record, joined)

    def _merge(
        self,
        link: Link,
        slot: int,
        row_key: bytes,
        local: bytes,
        record: bytes,
        ordinal: int,
        reply: WriteReply,
    ) -> None:
        """Merges a received record into this node's record `local`, and stores the result.

        If a version with a greater timestamp hides the received write, `reply` gets that timestamp (V5). If the result is a
        collection that lacks many changes, this node fetches them from the sender. In a bucket that evicts keys, an empty
        `record` evicts the key.
        """
        if not record and is_memory_row(row_key):
            # S7: this node has missed a write, which the sender has evicted since.
            self._eviction.evict_outdated(slot, row_key, local)
            return
        if not local and is_memory_row(row_key) and (deltas.is_delta(record) or collection_excerpts.is_excerpt(record)):
            # S7: a part of an evicted collection would look like all of it.
            self._catch_up.bring(link.peer, slot, row_key, partial(self._merge_fetched, link, slot, row_key, record))
            return
        if collection_excerpts.is_excerpt(record):
            record = collection_excerpts.delta_from_excerpt(local, record)
            if not record:
                return
        merge = self._merged_in_cache if is_memory_row(row_key) else self._merged
        state = self._incoming.store(slot, row_key, local, record, merge)
        if state != record and (stamp := shadowing.shadowing_stamp(state, record)):
            reply.higher.append((ordinal, stamp))
            leaseholder = self._granter.leaseholder_of(row_key)
            is_replaced = shadowing.is_replaced(record, state)
            is_replaced = is_replaced or has_found(self._shared.proposals, row_key, record, stamp)
            if leaseholder or is_replaced:
                reply.contested.append(ordinal)
                reply.leaseholders.append(b"" if is_replaced else leaseholder)
        if isinstance(state, rows.IndexedCollection) and len(state.cloud) + len(state.progress.missing) > GAP_DOTS:
            self._fill_gap(link, slot, row_key)
        elif len(state) > BACKLOG_BYTES_MAX and deltas.is_delta(state) and self._topology.stores(self._peers.me, slot):
            self._fill_gap(link, slot, row_key)  # a new owner, whose copy has not come to this key yet

    def _merged(self, local: bytes, record: bytes) -> bytes:
        """Returns the merge of two records.

        Raises PageCold if the merge needs a page from the disk, unless a worker thread has already read the pages for this
        write.
        """
        if (tried := self._tried) is not None:
            return tried.merged if tried.has_result(local, record) else versions.merge(local, record)
        if type(local) is not bytes and (deltas.is_delta(record) or may_read_all(local, record)):
            return without_waiting(versions.merge, local, record)
        return versions.merge(local, record)

    def _merged_in_cache(self, local: bytes, record: bytes) -> bytes:
        """Returns the merge of two records in a bucket that evicts keys.

        In such a bucket, a later SET replaces the local record altogether (S7). The SET's coordinator may have evicted the
        old versions. The SET's causal context then does not cover them, and an ordinary merge would keep them as siblings.
        """
        state = self._merged(local, record)
        if state != record and _overwrites(record, local):
            self._dots.retire(local)
            return record
        return state

    def _merge_fetched(self, link: Link, slot: int, row_key: bytes, change: bytes, _state: bytes | None) -> None:
        """Applies a received change to a collection that this node had evicted, and has now fetched from the sender.

        The fetched copy may lack that change.
        """
        local = self._store.find(slot, row_key)
        if local and not (needs_settling(local) or self._store.failed) and row_key[:BUCKET_BYTES] in self._live:
            self._merge(link, slot, row_key, local, change, 0, WriteReply(0, [], [], []))

    def _fill_gap(self, link: Link, slot: int, row_key: bytes) -> None:
        """Asks the peer at `link` for the changes of a collection that this node lacks, unless this node has asked recently
        (V3).

        If the changes do not arrive, hinted handoff and anti-entropy bring them later.
        """
        if self._gap_limit.allows(row_key, self._now.now_ms):
            self._catch_up.bring(link.peer, slot, row_key, lambda _state: None)

    def _write_loaded(
        self, link: Link, message: Write, chunk: Chunk, ordinal: int, fetches: int = PATCH_FETCHES
    ) -> None:
        """Tries again to store a record that had to wait, and puts the outcome into the late reply to its message.

        All checks are repeated, because the log may have failed meanwhile, or the slot or the bucket may have changed.
        """
        if self._write_one(link, message, chunk, ordinal, self._late_write(link, message), fetches):
            self._written(link, message, ordinal)
            may_meet_transaction = self._pending_groups and type(message) is messages.Sets
            if may_meet_transaction and self._pending_among([chunk.row_keys[ordinal]]):
                self._late_write(link, message).pending.append(ordinal)

    def _refusal(self, message: Write) -> int:
        """Returns the code of the reason to refuse a whole write message, or 0 if there is no such reason.

        If it accepts the message, it advances this node's hybrid clock to the message's timestamp.
        """
        if message.epoch > self._topology.epoch or not self._topology.formed:
            return refusals.BEHIND
        if message.stamp < self._clock.floor:
            return refusals.OBSOLETE_FRAME
        if self._store.failed:
            return refusals.NOT_WRITING
        if self._store.is_full:
            return refusals.OVERLOADED
        return 0 if message.stamp <= self._clock.last or self._shared.observe(message.stamp) else refusals.FAR_STAMP

    # -- reads

    def read(self, link: Link, message: Read) -> None:
        """Looks up the keys of a read message, and replies with the records that differ from the sender's digests.

        Keys that are only on disk are answered later.
        """
        # hot path
        self._shared.requests += not message.background
        refusal = refusals.BEHIND if message.epoch > self._topology.epoch else 0
        if message.row_keys and message.row_keys[0][:BUCKET_BYTES] not in self._live:
            refusal = refusal or refusals.STALE  # T5: the bucket was flushed
        if refusal:
            refused = [(i, refusal) for i in range(len(message.slots))]
            self._reply(link, ReadReply(message.id, [], [], refused), False)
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
                    try:
                        difference = (
                            collection_sync.answer(record, digest)
                            if type(record) is bytes
                            else without_waiting(_difference, record, digest)
                        )
                    except PageCold, PageUnreadable:
                        cold.append(ordinal)
                        continue
                    if difference is not None:
                        differing.append((ordinal, difference))
                        size += size_of(difference)
        changed = self._topology.changed
        stale = (
            [i for i, slot in enumerate(message.slots) if changed[slot] > message.epoch]
            if message.epoch < self._topology.changed_max
            else []
        )
        pending = self._pending_among(message.row_keys) if self._pending_groups else []
        if not cold and not stale and size <= self._config.frame_bytes_max:
            hinted = self._hints.hints_of(message.row_keys[0]) if message.digests == [b""] else []
            self._reply(link, ReadReply(message.id, [], differing, [], hinted, pending), message.synced)
            return
        for ordinal in cold:
            if ordinal not in stale:
                slot = message.slots[ordinal]
                row_key = message.row_keys[ordinal]
                digest = message.digests[ordinal]
                again = partial(self._read_loaded, link, message.id, message.synced, ordinal, slot, row_key, digest)
                refuse = partial(self._refuse_read, link, message.id, message.synced, ordinal)
                if records[ordinal] is None:
                    self._loader.load(slot, row_key, again, refuse)
                else:  # it lacks a page
                    again()
        unanswered = {*cold, *stale}
        ordinals = [ordinal for ordinal in range(len(message.slots)) if ordinal not in unanswered]
        refused = [(ordinal, refusals.STALE) for ordinal in stale]
        self._reply_in_frames(link, ReadReply(message.id, ordinals, differing, refused, [], pending), message.synced)

    def _pending_among(self, row_keys: Sequence[bytes]) -> list[int]:
        """Returns the indexes of those row keys that an unfinished transaction is about to change (R21)."""
        return [*compress(count(), map(self._shared.pending_rows.has, row_keys))]

    def _reply(self, link: Link, reply: ReadReply, synced: bool) -> None:
        """Sends the reply to a read in this turn, or, if `synced`, once the commit log is synced."""
        if synced:
            self.synced_replies.append((link, reply))
            self._turn.asked |= turn_end.ACKNOWLEDGEMENTS
        else:
            self._peers.post(link, messages.encode(reply))

    def _reply_in_frames(self, link: Link, reply: ReadReply, synced: bool) -> None:
        """Sends the reply to a read, split into several network messages if its records exceed `frame_bytes_max` (B3)."""
        records = dict(reply.differing)
        part = ReadReply(reply.id, [], [], reply.refused, [], reply.pending)
        size = 0
        for ordinal in reply.ordinals:
            part.ordinals.append(ordinal)
            if ordinal in records:
                part.differing.append((ordinal, records[ordinal]))
                size += size_of(records[ordinal])
                if size > self._config.frame_bytes_max:
                    self._reply(link, part, synced)
                    part = ReadReply(reply.id, [], [], [], [], reply.pending)
                    size = 0
        if part.ordinals or part.refused:
            self._reply(link, part, synced)

    def _read_loaded(
        self, link: Link, request_id: int, synced: bool, ordinal: int, slot: int, row_key: bytes, digest: bytes
    ) -> None:
        """Compares a record that had to be loaded with the reader's digest, and adds the result to the late reply to the read."""
        reply = self._late_read(link, request_id, synced)
        if row_key[:BUCKET_BYTES] not in self._live:  # flushed during the load
            reply.refused.append((ordinal, refusals.STALE))
            return
        record = self._store.find(slot, row_key)
        assert record is not None
        differences: list[bytes | None] = []
        pending = [ordinal] if self._pending_groups and self._pending_among([row_key]) else []

        def compare() -> None:
            differences.append(_difference(record, digest))

        def answer(fault: PageUnreadable | None) -> None:
            if fault is None:
                late = self._late_read(link, request_id, synced)
                late.ordinals.append(ordinal)
                late.pending.extend(pending)
                late.differing.extend((ordinal, each) for each in differences if each is not None)
            else:  # B1: the record that takes its place may have later writes
                self._refuse_read(link, request_id, synced, ordinal, fault.failure)

        try:
            without_waiting(compare)
        except PageUnreadable as fault:
            answer(fault)
        except PageCold:
            if self._loader.has_room_for_pages:
                self._loader.read_pages(compare, answer)
            else:
                reply.refused.append((ordinal, refusals.OVERLOADED))
        else:
            answer(None)

    # -- replies about keys that had to be loaded

    def _late_write(self, link: Link, message: Write) -> WriteReply:
        """Returns this turn's late reply to a write message, and creates the reply if there is none yet."""
        reply = WriteReply(message.id, [], [], [])
        self._turn.asked |= turn_end.LOADED_KEYS
        return self.late_writes.setdefault((id(link), message.id), (link, reply, message))[1]

    def _written(self, link: Link, message: Write, ordinal: int) -> None:
        self._late_write(link, message).ordinals.append(ordinal)

    def _late_read(self, link: Link, request_id: int, synced: bool) -> ReadReply:
        """Returns this turn's late reply to a read request, and creates the reply if there is none yet."""
        reply = ReadReply(request_id, [], [], [])
        self._turn.asked |= turn_end.LOADED_KEYS
        return self.late_reads.setdefault((id(link), request_id, synced), (link, reply, synced))[1]

    def _refuse_write(self, link: Link, message: Write, ordinal: int, error: Failure) -> None:
        self._late_write(link, message).refused.append((ordinal, _reason(error)))

    def _refuse_read(self, link: Link, request_id: int, synced: bool, ordinal: int, error: Failure) -> None:
        self._late_read(link, request_id, synced).refused.append((ordinal, _reason(error)))

    def gather_late(self) -> None:
        """Queues the late replies of this turn for sending. It runs at the end of the turn."""
        if self.late_writes:
            for link, reply, message in self.late_writes.values():
                if reply.ordinals or reply.refused:  # a reply without ordinals would acknowledge the whole frame
                    self._replies_to(message).append((link, reply))
            self.late_writes = {}
        if self.late_reads:
            for late_read in self.late_reads.values():
                self._reply_in_frames(*late_read)
            self.late_reads = {}


def _difference(record: bytes, digest: bytes) -> bytes | None:
    """Returns the part of `record` that a reading node lacks, or None if that node lacks nothing. `digest` describes that
    node's copy.

    The result is fully encoded, so sending it needs no further disk read. Raises PageUnreadable if a disk page of the record
    is damaged.
    """
    difference = collection_sync.answer(record, digest)
    return difference and encoded(difference)


def _is_stub_with_flag(record: bytes) -> bool:
    return collection_sync.is_stub(record) and LINEARIZABLE_ACTOR in collection_sync.progress_of(record).vector


def _overwrites(record: bytes, local: bytes) -> bool:
    """Returns whether `record` has a version with a later timestamp than all versions in `local`.

    The result is always False if `record` is only a change of a collection, or belongs to a linearizable key.
    """
    if deltas.is_delta(record) or is_linearizable(record):
        return False
    newest = versions.newest(record)
    return newest is not None and newest.stamp > versions.max_stamp(local)


def _reason(error: Failure) -> int:
    return refusals.OVERLOADED if isinstance(error, Overloaded) else refusals.DAMAGED
