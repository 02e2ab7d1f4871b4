"""Keeps ordinary writes out of the linearizable keys of this owner (V10, R7)."""

from __future__ import annotations

from ringwise.core.data.collections import collection_sync
from ringwise.core.data.keys import is_memory_row
from ringwise.core.data.merging.linearizable import (
    LINEARIZABLE_ACTOR,
    after_eviction,
    has_linearizable_flag,
    is_linearizable,
    refuses,
)
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import refusals
from ringwise.core.peers.chunks import Chunk
from ringwise.core.peers.messages import Sets, SpareWrite, SyncedWrite
from ringwise.core.replication.owner.arrived_write import ArrivedWrite


class LinearizableWrites:
    def __init__(self, shared: SharedState, hints: HintedHandoff) -> None:
        self._shared = shared
        self._hints = hints

    def note_offer(self, chunk: Chunk) -> None:
        """Makes reads wait until the log is synced, if this chunk of a hint or a repair has a linearizable record."""
        if any(map(is_linearizable, chunk.records)):
            self._shared.synced_log.note()

    def refuses(self, write: ArrivedWrite, local: bytes) -> bool:
        """Returns whether an ordinary write must be refused, because its key is linearizable or, for a SET, about to become
        so.
        """
        is_guarded = type(write.message) is Sets and write.row_key in self._shared.guarded
        return is_guarded or is_unagreed(write, local)

    def refuse(self, write: ArrivedWrite, local: bytes) -> bool:
        """Refuses an ordinary write of a linearizable key, and returns False.

        If the sender is an owner, this node keeps a hint for it, by which the sender learns that the key is linearizable.
        """
        if is_unagreed(write, local):
            if type(write.message) in (SyncedWrite, SpareWrite) and not has_linearizable_flag(local):
                return write.refuse(refusals.LACKING)  # It is this node that has missed the flag.
            if not write.record and is_memory_row(write.row_key) and (left := after_eviction(local)) is not None:
                # S7: This node has missed a write, which the sender has evicted since.
                self._shared.dots.retire(local)
                self._shared.journal.store(write.slot, write.row_key, local[:8], left)
            if self._shared.topology.stores(write.link.peer, write.slot):
                self._hints.keep(write.link.peer, [write.row_key], False)
        return write.refuse(refusals.LINEARIZABLE)


def is_unagreed(write: ArrivedWrite, local: bytes) -> bool:
    """Returns whether the write is an ordinary one, which the linearizable record `local` cannot take without consensus."""
    return refuses(local, write.record) and not is_stub_with_flag(write.record)


def is_stub_with_flag(record: bytes) -> bool:
    return collection_sync.is_stub(record) and LINEARIZABLE_ACTOR in collection_sync.progress_of(record).vector
