"""Deletes copies of slots that this node does not store any more (T4).

    has an owner the same Merkle root, or had it? ─ yes ─▶ drop the slot as a whole
                                                  └ no ─▶ search the slot, key by key:
    has an owner the same record? ─ yes ─▶ delete the copy
                                  └ no ─▶ a hint for each owner, which deletes the copy later (R4)

So nothing is deleted that the owners lack, also if this node was away while its slots moved. The copies of a fallback node have
hints, and stay. Until all is deleted, this node is not quiescent, so no tombstone is collected that it has missed (V8).

Why a drop is safe
* slot_proofs.py proves that an owner has all records of a slot that has a certain root.
* The store drops in one step of the event loop, and asks `_approve` within that step. It approves a slot only if the root is
  still the proved one, and the slot has not moved since the questions began. So no write lands between the proof and the drop.
* A hint promises a copy to one certain owner, and a vote or a late write may still need the record. So these postpone the drop of
  their slots. Held rows (S13) and the hold of a backup (S8) postpone all drops.
* The node does not read the records, so it cannot retire their actors. It becomes a new actor instead (V2).
* It is not quiescent before the drop is durable. A crash until then brings whole slots back, with which it begins again.

The search always follows, and finds what is left: slots without a proof, and the keys of `memory` buckets, which are in no tree.
A place that the disk does not give back is reported and left out: the owners have everything that a majority acknowledged.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import compress
from math import inf
from operator import and_

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.keys import is_memory_row
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.handoff.hints import HintedHandoff
from ringwise.core.jobs.remote import RemoteFailed
from ringwise.core.local.late_writes import written_row
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId
from ringwise.core.rebalancing.copy_search import HINTS_MS, RETRY_MS, CopySearch
from ringwise.core.rebalancing.slot_proofs import SlotProofs
from ringwise.core.repair.hash_responder import FOLDED_AT_ONCE

# After a change of the owners: others often follow, and each begins the search anew. The nodes begin one after another, because
# each needs some milliseconds.
SETTLE_MS = 2_000.0
SETTLE_SPREAD_MS = 2_000.0
# To delete a copy takes longer than to move it, here and at its owner. So slots that still move come first, but not for so long
# that disks fill with copies and tombstones.
YIELD_MS = 300_000.0
POSTPONE_MS = 10_000.0  # After so long without a drop, the slots that still wait for one go key by key.
DROP_MS = 20.0  # The node looks so often whether the store has ended a drop.
PROMISES_MAX = 2_000  # To find the slots of more hints and late writes would hold the event loop.


@dataclass(slots=True)
class _Proofs:
    """The slots that this node may drop, because an owner has or had the same Merkle root."""

    # This was the last change of the owners before the first question. The node did not store the slots then.
    epoch: int
    roots: dict[int, int] = field(default_factory=dict)  # These slots are proved, and not dropped yet.
    is_new_actor: bool = False  # The node has become one since it has read these roots.


class SurplusCopies(CopySearch):
    """Deletes, after each change of the owners, the records of slots that now belong to other nodes."""

    def __init__(
        self, shared: SharedState, hints: HintedHandoff, proofs: SlotProofs, voted_slots: Callable[[], list[int] | None]
    ) -> None:
        """Takes `voted_slots`, which returns the slots in which this node keeps votes (R12), or None if they are not known
        yet.
        """
        super().__init__(shared)
        self._hints = hints
        self._proofs = proofs
        self._voted_slots = voted_slots
        self.dropped_slots = 0
        self._searched = -1  # up to which change of the owners all slots were searched
        self._noticed = -1  # the last change of the owners that was noticed; its search begins at `_begin_ms`
        self._begin_ms = 0.0
        self._has_found = False  # The present search has found a surplus copy.

    @property
    def is_quiescent(self) -> bool:
        """Returns whether the search has finished since the last change of the owners (V8)."""
        return self._searched == self._topology.changed_max

    def _plan(self) -> float:
        topology = self._topology
        now_ms = self._now.now_ms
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
        wanted = bytes(map(and_, elsewhere, map(self._searched.__lt__, self._topology.changed)))
        self._wait_for_drop()  # It is one from before a restart, or from before the last change.
        self._drop_slots(wanted)
        self._search(wanted)
        self._searched = self._noticed
        self._has_found = False

    # -- whole slots

    def _drop_slots(self, wanted: bytes) -> None:
        """Drops the wanted slots that have a proof. It gives up after POSTPONE_MS without a drop, or if hints wait for a dead
        member.
        """
        self._wait_for_turn()
        self._wait_for_writes()
        tree = self._store.tree
        deadline_ms = self._now.now_ms + POSTPONE_MS
        self._store.fold(FOLDED_AT_ONCE)
        waiting = [slot for slot in compress(range(ALL_SLOTS), wanted) if tree.roots[slot] or not tree.ready[slot]]
        while waiting and self._now.now_ms < deadline_ms:
            dropped = self.dropped_slots
            waiting = self._drop_some(waiting)
            if dropped != self.dropped_slots or self._are_drops_held():
                deadline_ms = self._now.now_ms + POSTPONE_MS
            elif not all(map(self._peers.is_up, self._hints.waiting_for())):
                return  # The hints for a member that is down will not leave soon, and collection waits for this job (V8).
            if waiting:
                self._job.sleep(RETRY_MS)

    def _drop_some(self, slots: list[int]) -> list[int]:
        """Asks for proofs of the slots whose records nothing needs, and drops the proved ones. Returns the slots to try
        again.
        """
        tree = self._store.tree
        free = self._free_among(slots)
        roots = {slot: tree.roots[slot] for slot in free if tree.roots[slot]}
        proofs = _Proofs(self._noticed)
        settled = set(free).difference(roots)
        with suppress(RemoteFailed):  # The slots without an answer are tried again.
            self._proofs.prove(self._job, roots, proofs.roots)
            settled.update(roots.keys() - proofs.roots.keys())
        settled.update(proofs.roots)
        self._has_found |= bool(proofs.roots)
        while count := len(proofs.roots):
            self._wait_for_turn()
            if free := self._free_among(sorted(proofs.roots)):
                self._store.drop_slots(free, partial(self._approve, proofs))
                self._wait_for_drop()
            if len(proofs.roots) == count:
                break
        return [slot for slot in slots if slot not in settled or slot in proofs.roots]

    def _approve(self, proofs: _Proofs, slots: Sequence[int]) -> list[int]:
        """Returns the slots that may be dropped now, and counts them as dropped. The store calls it with all writes folded
        into the tree, and drops these slots before any other code runs.
        """
        roots = self._store.tree.roots
        changed = self._topology.changed
        is_unmoved = self._topology.changed_max <= proofs.epoch
        approved = [
            slot
            for slot in self._free_among(slots)
            if roots[slot] == proofs.roots[slot] and (is_unmoved or changed[slot] <= proofs.epoch)
        ]
        if approved and not proofs.is_new_actor:
            proofs.is_new_actor = True
            self._dots.renew(self._rng.randbytes(4))
        for slot in approved:
            del proofs.roots[slot]
        self.dropped_slots += len(approved)
        return approved

    def _free_among(self, slots: Sequence[int]) -> list[int]:
        """Returns the slots with a complete tree whose records no backup, hint, vote or late write needs. If that cannot be
        told now, it returns none.
        """
        hints = self._hints
        late = self._shared.late_writes.keys
        voted = self._voted_slots()
        if self._are_drops_held() or self._store.failed or not hints.ready or voted is None:
            return []
        if hints.waiting + len(hints.copies.unneeded) + len(late) > PROMISES_MAX:
            return []
        needed = {*voted, *map(slot_of_row, (*hints.row_keys(), *map(written_row, late)))}
        ready = self._store.tree.ready
        return [slot for slot in slots if ready[slot] and slot not in needed]

    def _are_drops_held(self) -> bool:
        return self._shared.keeps_records or bool(self._store.held)

    def _wait_for_drop(self) -> None:
        while self._store.is_dropping:
            self._job.sleep(DROP_MS)

    # -- key by key

    def _wait_for_turn(self) -> None:
        while True:
            if not self._hints.ready or (self._hints.copies.unneeded and self._store.failed):
                self._job.sleep(HINTS_MS)
            elif self._hints.copies.unneeded:
                self._job.pause()
            elif self._has_found and self._now.now_ms < self._begin_ms + YIELD_MS and self._are_slots_copied():
                self._job.pause(self._begin_ms + YIELD_MS)
            else:
                return

    def _are_slots_copied(self) -> bool:
        return any(each.filling is not None and self._peers.is_up(each.filling) for each in self._topology.sets)

    def _is_left(self, row_key: bytes) -> bool:
        return not self._hints.hints_of(row_key)

    def _owners(self, replicas: Replicas) -> list[NodeId]:
        return self._peers.up(replicas.serving)[:1]

    def _is_same(self, owner: NodeId, row_key: bytes) -> None:
        if not self._topology.stores(self._peers.me, slot_of_row(row_key)):
            self._hints.copies.note_unneeded(row_key)
            self._has_found = True

    def _differs(self, row_key: bytes, theirs: bytes) -> None:
        if self._topology.stores(self._peers.me, slot := slot_of_row(row_key)):
            return
        cached = self._store.find(slot, row_key) if is_memory_row(row_key) else None
        if cached and not is_linearizable(cached) and self._shared.eviction_marks.may_be_remnant(row_key, cached):
            # S7: the owners may have evicted its deletion, and begun the key anew.
            self._hints.copies.note_unneeded(row_key)
        else:
            self._hints.offer(row_key)

    def _unreadable(self) -> bool:
        self._conditions.set(
            "copies_unreadable",
            "this node has copies of keys that other nodes own now, and cannot read them",
        )
        return True
