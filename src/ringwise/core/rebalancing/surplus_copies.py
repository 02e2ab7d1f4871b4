"""Deletes copies of slots that this node does not store any more (T4).

    search its other slots ─▶ has an owner the same record? ─ yes ─▶ delete the copy
                                                             └ no ─▶ a hint for each owner, which deletes the copy later (R4)

So nothing is deleted that the owners lack, also if this node was away while its slots moved. The copies of a fallback node have
hints, and stay. Until all is deleted, this node is not quiescent, so no tombstone is collected that it has missed (V8).

A place that the disk does not give back is reported and left out: the owners have everything that a majority acknowledged.
"""

from __future__ import annotations

from math import inf
from operator import and_

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import slot_of_row
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId
from ringwise.core.rebalancing.copy_search import HINTS_MS, CopySearch

# After a change of the owners: others often follow, and each begins the search anew. The nodes begin one after another, because
# each needs some milliseconds.
SETTLE_MS = 2_000.0
SETTLE_SPREAD_MS = 2_000.0
# To delete a copy takes longer than to move it, here and at its owner. So slots that still move come first, but not for so long
# that disks fill with copies and tombstones.
YIELD_MS = 300_000.0


class SurplusCopies(CopySearch):
    """Looks for surplus copies after each change of the owners."""

    def __init__(self, shared: SharedState, hints: HintedHandoff) -> None:
        super().__init__(shared)
        self._hints = hints
        self._searched = -1  # up to which change of the owners all slots were searched
        self._noticed = -1  # the last one, for which a search begins at this time:
        self._begin_ms = 0.0
        self._has_found = False  # a surplus copy, in the present search

    @property
    def is_quiescent(self) -> bool:
        """No copy is left that the owners may not have (V8)."""
        return self._searched == self._topology.changed_max

    def _plan(self) -> float:
        topology, now_ms = self._topology, self._now.now_ms
        if self.is_quiescent or not topology.formed or self._peers.me in topology.former:
            self._job.cancel()
            return inf
        if self._noticed != topology.changed_max:
            self._job.cancel()
            self._noticed = topology.changed_max
            self._begin_ms = now_ms + SETTLE_MS + self._rng.uniform(0, SETTLE_SPREAD_MS)
        if now_ms < self._begin_ms:
            return self._begin_ms
        self._job.run(self._noticed, self._delete_copies)
        return inf

    def _delete_copies(self) -> None:
        elsewhere = self._topology.slots_where(lambda replicas: self._peers.me not in replicas.writers)
        self._search(bytes(map(and_, elsewhere, map(self._searched.__lt__, self._topology.changed))))
        self._searched, self._has_found = self._noticed, False

    def _wait_for_turn(self) -> None:
        while True:
            if not self._hints.ready or (self._hints.unneeded and self._store.failed):
                self._job.sleep(HINTS_MS)
            elif self._hints.unneeded:
                self._job.pause()
            elif self._has_found and self._now.now_ms < self._begin_ms + YIELD_MS and self._are_slots_copied():
                self._job.pause(self._begin_ms + YIELD_MS)
            else:
                return

    def _are_slots_copied(self) -> bool:
        return any(each.filling is not None and self._peers.is_up(each.filling) for each in self._topology.sets)

    def _is_left(self, rkey: bytes) -> bool:
        return not self._hints.hints_of(rkey)

    def _owners(self, replicas: Replicas) -> list[NodeId]:
        return self._peers.up(replicas.serving)[:1]

    def _is_same(self, owner: NodeId, rkey: bytes) -> None:
        if not self._topology.stores(self._peers.me, slot_of_row(rkey)):
            self._hints.note_unneeded(rkey)
            self._has_found = True

    def _differs(self, rkey: bytes, theirs: bytes) -> None:
        if not self._topology.stores(self._peers.me, slot_of_row(rkey)):
            self._hints.offer(rkey)

    def _unreadable(self) -> bool:
        self._conditions.set(
            "copies_unreadable",
            "this node has copies of keys that other nodes own now, and cannot read them",
        )
        return True
