"""An owner's rules for writes in buckets that evict keys (S7). Without tombstones, they keep an old value from coming back."""

from __future__ import annotations

from functools import partial

from msgspec import structs

from ringwise.core.data.collections.collection_excerpts import is_excerpt
from ringwise.core.data.collections.deltas import is_delta
from ringwise.core.data.keys import BUCKET_BYTES, is_memory_row
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.linearizable import is_linearizable, needs_settling
from ringwise.core.data.record import UNKNOWN
from ringwise.core.leases.granter import Granter
from ringwise.core.local.eviction import Eviction
from ringwise.core.local.incoming import Merge
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import refusals
from ringwise.core.peers.chunks import Chunk
from ringwise.core.peers.messages import DIGEST_BYTES, Write, WriteReply
from ringwise.core.replication.owner.arrived_write import ArrivedWrite, MergeWrite
from ringwise.core.replication.owner.linearizable_keys import is_stub_with_flag
from ringwise.core.replication.owner.replies import OwnerReplies
from ringwise.core.transfer.catch_up import CatchUp


class CacheWrites:
    def __init__(
        self,
        shared: SharedState,
        eviction: Eviction,
        granter: Granter,
        catch_up: CatchUp,
        replies: OwnerReplies,
        merge_write: MergeWrite,
    ) -> None:
        self._shared = shared
        self._topology = shared.topology
        self._store = shared.store
        self._eviction = eviction
        self._granter = granter
        self._catch_up = catch_up
        self._replies = replies
        self._merge_write = merge_write

    def refusal_as_fallback(self, message: Write, chunk: Chunk) -> int:
        """Returns the code with which this fallback node refuses writes to a cache, or 0 if it may take them.

        It refuses if a slot's owners have changed since the message's epoch, or if a write is only the change of a large
        value. It would then have a hint without a whole record, and such a hint makes the owner evict the key.
        """
        if chunk.row_keys and is_memory_row(chunk.row_keys[0]):
            if any(self._topology.changed[slot] > message.epoch for slot in chunk.slots):
                return refusals.STALE
            if any(len(base) > DIGEST_BYTES for base in chunk.bases):
                return refusals.LACKING
        return 0

    def evict_slot(self, write: ArrivedWrite) -> bool:
        """Evicts the write's slot, in which this node has missed writes. Returns False, because a late reply acknowledges it."""
        evicted = partial(self._replies.acknowledge_late, write)
        self._eviction.evict_slot(write.row_key[:BUCKET_BYTES], write.slot, evicted)
        return False

    def may_lack_evicted_write(self, write: ArrivedWrite) -> bool:
        """Returns whether an arriving update may have been made from an outdated copy, for a key without a record here.

        That is possible if this node has evicted a write that some owner has missed. It is ruled out for a SET, which reads
        nothing, and for the write of a leaseholder, which has heard of the eviction with its grant.
        """
        row_key = write.row_key
        record = write.record
        if not (record and self._eviction.has_evicted_missed_write(row_key)):
            return False
        is_owner = self._topology.stores(self._shared.peers.me, write.slot) and not write.message.owner
        is_kept = is_linearizable(record) or is_stub_with_flag(record) or row_key in self._shared.guarded
        is_informed = self._granter.leaseholder_of(row_key) == write.link.peer
        return is_owner and type(write.message) is Write and not (is_kept or is_informed)

    def is_outdated_repair(self, write: ArrivedWrite, local: bytes) -> bool:
        """Returns whether a hint or a repair brings a key that this node lacks, and of which it may have evicted a later
        state.
        """
        is_repair = not local and is_memory_row(write.row_key) and write.base == UNKNOWN
        return is_repair and self._eviction.may_be_overwritten(write.slot, write.row_key, write.record)

    def evicts_or_fetches(self, write: ArrivedWrite, local: bytes, record: bytes) -> bool:
        """Handles an arriving `record` that a cache cannot merge, and returns True. Returns False for any other record.

        If `record` is empty, the sender has evicted a later write, so this node evicts its own copy, `local`. If `record` is
        only a part of a collection that this node lacks, this node fetches the whole collection.
        """
        if not record:  # This node has missed a write, which the sender has evicted since.
            self._eviction.evict_outdated(write.slot, write.row_key, local)
            return True
        if not local and (is_delta(record) or is_excerpt(record)):  # A part of a collection would look like all of it.
            self._catch_up.bring(write.link.peer, write.slot, write.row_key, partial(self._fetched, write, record))
            return True
        return False

    def _fetched(self, write: ArrivedWrite, change: bytes, _state: bytes | None) -> None:
        """Applies a change to the collection that was fetched for it, which may lack that change."""
        local = self._store.find(write.slot, write.row_key)
        is_live = write.row_key[:BUCKET_BYTES] in self._shared.buckets.live
        if local and is_live and not (needs_settling(local) or self._store.failed):
            answered = structs.replace(write, reply=WriteReply(0, [], [], []))
            self._merge_write(answered, local, change)

    def merge(self, merge: Merge, local: bytes, record: bytes) -> bytes:
        """Returns the merge of two records, except that a later SET replaces `local` altogether.

        The SET's coordinator may have evicted the old versions. Its context then lacks them, so they would stay as siblings.
        """
        state = merge(local, record)
        if state == record or is_delta(record) or is_linearizable(record):
            return state
        newest = versions.newest(record)
        if newest is None or newest.stamp <= versions.max_stamp(local):
            return state
        self._shared.dots.retire(local)
        return record
