"""Deletes the copies that this node has kept for other nodes, once their owners have them (R4).

Invariant: the rows of a copy's last hints stay as long as the copy, because a restarted node finds the copy only through them.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container

from ringwise.core import turn_end
from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.record import CHECKSUM
from ringwise.core.errors import Failure, Overloaded
from ringwise.core.handoff.hint_loader import HintLoader
from ringwise.core.handoff.hint_rows import HintRows
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId


class FallbackCopies:
    """The copies that are to be deleted. `hints_of` returns the owners for which a row key still has hints."""

    def __init__(
        self, shared: SharedState, rows: HintRows, loader: HintLoader, hints_of: Callable[[bytes], Collection[NodeId]]
    ) -> None:
        self._shared = shared
        self._store = shared.store
        self._turn = shared.turn
        self._rows = rows
        self._loader = loader
        self._hints_of = hints_of
        self.unneeded: dict[bytes, set[NodeId]] = {}  # by row key, with the targets of its last hints
        self._fetching: set[bytes] = set()  # the unneeded copies that are being loaded from the disk
        self._unreadable: set[bytes] = set()
        self._turn.on(turn_end.UNNEEDED_COPIES, self.drop)

    def note_unneeded(self, row_key: bytes, *targets: NodeId) -> None:
        """Marks a key's copy to be deleted at the end of the turn, together with the rows of its hints for the owners
        `targets`.
        """
        self.unneeded.setdefault(row_key, set()).update(targets)
        self._turn.asked |= turn_end.UNNEEDED_COPIES

    def has_row(self, target: NodeId, row_key: bytes) -> bool:
        """Returns whether the row of a delivered hint waits to be deleted with its copy."""
        return target in self.unneeded.get(row_key, ())

    def reuse_row(self, target: NodeId, row_key: bytes) -> None:
        """Cancels the deletion of a delivered hint's row, because a new hint for the same owner and key needs that row."""
        self.unneeded[row_key].remove(target)

    def forget_buckets(self, prefixes: Container[bytes]) -> None:
        """Forgets the copies that a flush has deleted, and marks the rows of their hints as void."""
        void: dict[NodeId, list[bytes]] = {}
        for row_key in [row_key for row_key in self.unneeded if row_key[:BUCKET_BYTES] in prefixes]:
            for target in self.unneeded.pop(row_key):
                void.setdefault(target, []).append(row_key)
        self._rows.void += void.items()

    def drop(self) -> None:
        """Deletes the unneeded copies, unless hints are still being loaded, the log has failed, or a backup holds the records.

        This node's batches of writes must be sent first, because one of them may have written such a copy again.
        """
        shared = self._shared
        if self.unneeded:
            self._turn.next |= turn_end.UNNEEDED_COPIES
        if not self._loader.is_done or self._store.failed or shared.keeps_records:
            return
        unneeded = self.unneeded
        self.unneeded = {}
        for row_key, targets in unneeded.items():
            slot = slot_of_row(row_key)
            copy = self._store.find(slot, row_key)
            if copy is None and row_key not in self._unreadable:
                self.unneeded[row_key] = targets  # V2: the node has to know first which dots in it are its own
                self._fetch(slot, row_key)
                continue
            for target in targets:
                self._rows.delete(target, row_key)
            self._unreadable.discard(row_key)
            if copy == b"" or self._hints_of(row_key) or shared.topology.stores(shared.peers.me, slot):
                continue
            base = None if copy is None else copy[CHECKSUM]
            shared.dots.retire(copy or b"")
            shared.journal.store(slot, row_key, base, b"", first=True)

    def _fetch(self, slot: int, row_key: bytes) -> None:
        if row_key in self._fetching:
            return
        self._fetching.add(row_key)

        def done(error: Failure | None = None) -> None:
            self._fetching.discard(row_key)
            # If the copy is lost, the node has a new incarnation (core/local/record_loader.py), so its dots do not matter.
            if error is not None and not isinstance(error, Overloaded):
                self._unreadable.add(row_key)

        self._shared.loader.load(slot, row_key, done, done)
