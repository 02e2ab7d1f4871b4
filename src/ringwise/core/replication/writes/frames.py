"""Encodes the writes of a request for one peer. Of a large value, the peer gets the change, or an offer to fetch it (V3, V4)."""

from __future__ import annotations

from collections.abc import Sequence

from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.strings.large_string import LargeString
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import messages
from ringwise.core.peers.batch import picker
from ringwise.core.peers.chunks import encode_chunk, encode_offers, encode_rows
from ringwise.core.peers.messages import NodeId, encode
from ringwise.core.replication.owner.indexing import LARGE_BYTES
from ringwise.core.replication.writes.batch import WriteBatch, WriteRequest
from ringwise.wire.frame import Frame


class WriteFrames:
    def __init__(self, shared: SharedState, hints: HintedHandoff) -> None:
        self._shared = shared
        self._clock = shared.clock
        self._hints = hints

    def encode(self, request: WriteRequest) -> Frame:
        """Returns the message with the writes of a request. If a page is unreadable, the large records go as offers."""
        # hot path
        batch = request.batch
        try:
            chunk = self.chunk(request)
        except PageUnreadable:
            chunk = encode_offers([(row[0], row[1], b"", row[3]) for row in picker(request.ordinals)(batch.rows)])
        kind = messages.Write
        if batch.is_synced:
            kind = messages.SpareWrite if batch.are_others_spare else messages.SyncedWrite
        kind = messages.Sets if batch.blind and batch.need > 1 else kind
        write = kind(request.id, batch.epoch, self._clock.last, chunk, request.stands_for, span=batch.span)
        return encode(write) if len(chunk) < LARGE_BYTES else messages.encode_large(write)

    def chunk(self, request: WriteRequest) -> bytes:
        """Returns the encoded rows of a request."""
        # hot path
        batch = request.batch
        ordinals = request.ordinals
        if request.is_far_behind:  # no patch of a large string fits its state, and it has not fetched the string
            rows = picker(ordinals)(batch.rows)
            return encode_rows(
                [
                    (slot, row_key, base, record.encoded() if type(record) is LargeString else record)
                    for slot, row_key, base, record, _, _ in rows
                ]
            )
        offered = self.to_offer(batch, request.peer, ordinals) if batch.has_collections else ()
        if len(ordinals) == len(batch.rows) and not offered:
            return batch.chunk
        pick = picker(ordinals)
        if offered or batch.in_pages:
            return encode_rows([row[:4] for row in pick(batch.rows)], offered)
        return encode_chunk(pick(batch.slots), pick(batch.row_keys), pick(batch.sent[0]), pick(batch.sent[1]))

    def to_offer(self, batch: WriteBatch, peer: NodeId, ordinals: Sequence[int]) -> set[int]:
        """Returns which writes, by index in `ordinals`, the peer gets as offers: stubs from which it fetches what it lacks.

        These are the writes of large collections of which the peer may have missed an earlier change.
        """
        # hot path
        hints = self._hints
        if (hints.ready and not hints.waiting) or not batch.has_collections or batch.in_pages:
            return set()
        return {
            at
            for at, (_, row_key, _, record, _, _) in enumerate(picker(ordinals)(batch.rows))
            if isinstance(record, IndexedCollection)
            and record.rows
            and (not hints.ready or peer in hints.hints_of(row_key))
        }

    def offer(self, batch: WriteBatch) -> None:
        """Encodes a batch with stubs for its large values, so that the owners fetch what they lack. Logs the changed records."""
        changed = [row[:4] for row in batch.rows if row[2] != row[3][:8]]
        if changed and batch.local:
            self._shared.journal.log_staged(encode_rows(changed))
        batch.chunk = encode_offers([(slot, row_key, b"", record) for slot, row_key, _, record, _, _ in batch.rows])

    def renew_while_indexed(self, batch: WriteBatch) -> None:
        """Restarts the timeouts of a batch while an owner is still indexing a large collection of it (B6)."""
        peers = self._shared.peers
        is_large = batch.has_collections and len(batch.chunk) >= LARGE_BYTES
        if is_large and self._shared.long_steps.since_ms(batch.slots[0], 0) > batch.started_ms:
            batch.started_ms = self._shared.now.now_ms
            for request in batch.pending:
                if peers.is_up(request.peer):
                    peers.renew(request.peer, request)
