"""Sends records that a read has found back to their owners (R1, R3). No new version is made."""

from __future__ import annotations

from functools import partial

from ringwise.core import turn_end
from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import Level
from ringwise.core.data.collections import collection_excerpts
from ringwise.core.data.collections.collection_sync import SENT_WHOLE_MAX
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging import versions
from ringwise.core.errors import Flushed, WritesStopped
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.chunks import OFFERED
from ringwise.core.replication.reads.batch import Names
from ringwise.core.replication.reads.read_repair import ReadRepair, Repair
from ringwise.core.replication.writes.batch import WriteBatch, WriteBatches
from ringwise.core.sink import Sink


class Repairs:
    def __init__(self, shared: SharedState, batches: WriteBatches, read_repair: ReadRepair) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._batches = batches
        self._read_repair = read_repair
        shared.turn.on(turn_end.READ_REPAIRS, self._send_queued)

    def _send_queued(self) -> None:
        queued = self._read_repair.queued
        self._read_repair.queued = []
        for repair in queued:
            self.send(repair)

    def confirm(
        self, key: bytes, record: bytes, level: Level, sink: Sink, index: int, bucket: Bucket, names: Names = None
    ) -> None:
        """Makes sure that W owners have a record which a step has read, by writing it back to them.

        Fallback nodes count only if the level is sloppy and too few owners are up.
        """
        slot = bucket.slot_of(key)
        replicas = self._topology.in_scope(self._topology.owner_set[slot], level.write_scope)
        need = replicas.needed(level.w)
        sloppy = level.sloppy and replicas.votes([*filter(self._peers.is_up, replicas.writers)]) < need
        if sloppy and names is None and isinstance(record, IndexedCollection) and record.encoded_size > SENT_WHOLE_MAX:
            # V3: fallback nodes keep only the changes of a large collection, and each change has had its own write.
            sink.stored(index, record)
        else:
            self.send(
                Repair(
                    slot, bucket.row_key(key), record, need, sink, index, names, level.write_scope, sloppy, level.synced
                )
            )

    def send(self, repair: Repair) -> None:
        """Sends a record to the key's owners. If this node is one of them, it first merges the record with its own."""
        slot, row_key, record, need, sink, index, names, scope, sloppy, synced = repair
        if row_key[:BUCKET_BYTES] not in self._shared.buckets.live:
            sink.failed(index, Flushed())
            return
        replicas = self._topology.sets[self._topology.owner_set[slot]]
        is_excerpt = collection_excerpts.is_excerpt(record)
        # T4: a partner's vote counts only with that of this node, and of two owners none can be spared.
        shares_vote = self._peers.me == replicas.extra and replicas.partner is not None and need > 1 and not is_excerpt
        owned = (shares_vote and not self._store.failed) or self._peers.me in replicas.serving
        local_record = self._store.find(slot, row_key) if owned else b""
        if local_record is None:
            self._shared.loader.load(slot, row_key, partial(self.send, repair), partial(sink.failed, index))
            return
        if owned and (self._store.failed or not self._topology.formed):
            sink.failed(index, WritesStopped(self._store.failure or "the cluster is forming; try again"))
            return
        # V12: No version leaves ahead of the clock.
        self._shared.clock.follow(versions.max_stamp(record), self._shared.now.wall_ms)
        in_pages = need > 1 and names is None and owned and isinstance(record, IndexedCollection)
        in_scope = self._topology.in_scope(self._topology.owner_set[slot], scope)
        is_local = owned or self._peers.me in in_scope.serving
        new = WriteBatch(in_scope, need, False, sloppy, is_local, is_repair=True, in_pages=in_pages, is_synced=synced)
        batch = self._batches.open_like(new, slot, row_key, scope)
        if is_excerpt:  # its base is OFFERED, because it is not the whole record
            batch.rows.append((slot, row_key, OFFERED, record, sink, index))
            return

        def add_to_batch(slot: int, row_key: bytes, local: bytes, merged: bytes) -> None:
            if isinstance(merged, IndexedCollection) and names is not None:
                merged = collection_excerpts.with_confirmation(merged, names)
            elif need == 1 and isinstance(merged, IndexedCollection) and merged[:8] == local[:8]:
                sink.stored(index, merged)  # nothing is new here, and the other owners are about to get it
                return
            self._batches.add(batch, slot, row_key, local, merged, sink, index)

        try:
            self._shared.incoming.store(slot, row_key, local_record, record, put=add_to_batch)
        except PageUnreadable as fault:
            sink.failed(index, fault.failure)
