"""Tells both sides when a plain SET and an update under a lease meet at this owner (R11, V5)."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TypeAlias

from ringwise.core.data.merging import shadowing
from ringwise.core.data.record import UNKNOWN
from ringwise.core.leases.granter import Granter
from ringwise.core.local.proposals import has_found
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.chunks import Chunk
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import WIDE, Write
from ringwise.core.replication.owner.arrived_write import ArrivedWrite

NoteNarrow: TypeAlias = Callable[[Iterable[tuple[bytes, bytes]], int], None]  # `ShadowedWrites.note_narrow`


class LeasedWrites:
    def __init__(self, shared: SharedState, granter: Granter) -> None:
        self._topology = shared.topology
        self._store = shared.store
        self._proposals = shared.proposals
        self._granter = granter

    def note_sets(self, link: Link, message: Write, chunk: Chunk) -> None:
        """Tells the granter of leases about the plain SETs in a message, so that updates under a lease can learn of them.

        It leaves out SETs that have needed only another data centre, because they may have ended long ago (R10).
        """
        if message.span == WIDE or link.peer not in self._topology.distant:
            self._granter.note_sets(chunk.row_keys, chunk.records)

    def meet_set(self, write: ArrivedWrite, before: bytes, is_stored: bool = True) -> None:
        """Tells the sender of a write, in its reply, if the write hides a plain SET that came while the key was leased.

        The granter of leases is told, too, if the write is the leaseholder's update, and the SET was still visible in the
        earlier record `before`. Without `is_stored`, the write is assumed to hide the SET, and only the granter is told.
        """
        row_key = write.row_key
        granter = self._granter
        if row_key not in granter.with_sets:
            return
        overlapping = granter.overlapping_set(row_key)
        if is_stored:
            if not shadowing.is_hidden(overlapping, self._store.find(write.slot, row_key) or b""):
                return
            write.reply.hidden.append((write.ordinal, overlapping))
        is_update = write.base != UNKNOWN and granter.has_held_since_set(write.link.peer, row_key)
        if is_update and not shadowing.is_hidden(overlapping, before):
            granter.on_hidden_set(write.slot, row_key, overlapping, write.record, write.message.span)

    def report_contest(self, write: ArrivedWrite, record: bytes, state: bytes, stamp: int) -> None:
        """Marks a hidden SET as *contested* in its reply if an update may have read it, so that it is not simply written
        again.

        `record` is the SET's record. In the merged `state`, a version with the greater `stamp` hides it.
        """
        leaseholder = self._granter.leaseholder_of(write.row_key)
        is_replaced = shadowing.is_replaced(record, state) or has_found(self._proposals, write.row_key, record, stamp)
        if leaseholder or is_replaced:
            write.reply.contested.append(write.ordinal)
            write.reply.leaseholders.append(b"" if is_replaced else leaseholder)
