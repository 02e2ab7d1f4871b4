"""Proves that the owners have all that this node has of a slot, so that it may drop the slot as a whole (T4).

    a node leaves a slot ─▶ each node that stays notes its own Merkle root of the slot: its *handover root*
    the node that has left asks the owners for their present roots and their handover roots ─▶ one equals its own: a proof

Why a proof is enough
* Equal roots mean equal records, as equal checksums do for one key (R5). So the owner has had exactly what this node has.
* An owner's records only grow, so it still has all of that. A tombstone may be gone only if all owners had it (V8). A node
  forgets its handover roots of a slot when it leaves the slot itself, because it may then drop its records.
* It does not matter how the records came here, or how the owner got them. A write that only this node has changes its root, and
  then there is no proof. The same holds for the copies of a fallback node.

Why there usually is one, also while clients write
* Up to the document in which a node leaves, it gets the same writes as its partner, which has copied all older ones from it.
  With that document, each node refuses the frames of earlier epochs (T5). So the root of the node that has left stays as it is,
  and the owners have noted theirs at the same point. Only a write that is under way then, or was missed, makes a slot differ.

Nothing is on the disk. A node that restarts asks again. An owner that restarts has only its present roots, so the slots that were
written since need the proof of another owner, or go key by key (surplus_copies.py).
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing
from functools import partial
from itertools import compress
from operator import gt

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.jobs.job import Job
from ringwise.core.jobs.remote import PeerDown, Remote, RemoteFailed
from ringwise.core.local.shared_state import SharedState, TopologyChange
from ringwise.core.peers import refusals
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import GetRoots, NodeId, RootsReply, encode
from ringwise.core.repair.hash_responder import FOLDED_AT_ONCE

ASKED_SLOTS = 2048  # These take the owner about a millisecond.


class SlotProofs:
    """Both sides of a proof: an owner's handover roots, and the questions of the node that has left."""

    def __init__(self, shared: SharedState) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._handover_roots: dict[NodeId, dict[int, int]] = {}  # by the node that has left, and by slot
        self._stored = b""  # It has a byte for each slot: 1 if this node stores it.
        self._leaving: dict[int, NodeId] = {}  # Another node is about to leave these of them.
        self._note_moves()

    # -- an owner

    def apply_topology(self, change: TopologyChange) -> None:
        """Notes the handover roots of slots that other nodes have just left, and forgets those of former slots and members."""
        if not change.moved:
            return
        topology = self._topology
        tree = self._store.tree
        stored = self._stored
        leaving = self._leaving
        self._note_moves()
        if leaving:
            self._store.fold(2 * FOLDED_AT_ONCE)  # A tree without the latest writes tells of an earlier state.
        writers = [each.writers for each in topology.sets]
        owner_set = topology.owner_set
        for slot, node in leaving.items():
            if node not in writers[owner_set[slot]] and tree.ready[slot]:
                self._handover_roots.setdefault(node, {})[slot] = tree.roots[slot]
        lost = set(compress(range(ALL_SLOTS), map(gt, stored, self._stored))) if stored != self._stored else set()
        for node, roots in list(self._handover_roots.items()):
            for slot in lost.intersection(roots) if lost else ():
                del roots[slot]
            if node not in topology.members:
                del self._handover_roots[node]

    def _note_moves(self) -> None:
        topology = self._topology
        me = self._peers.me
        self._stored = topology.slots_where(lambda replicas: me in replicas.writers)
        leaving = [each.leaving if me in each.writers and each.leaving != me else None for each in topology.sets]
        nodes = list(map(leaving.__getitem__, topology.owner_set)) if any(leaving) else []
        self._leaving = dict(zip(compress(range(ALL_SLOTS), nodes), filter(None, nodes), strict=True))

    def answer(self, link: Link, question: GetRoots) -> None:
        """Sends the present root and the handover root of each slot. A root is 0 if this node does not know it or lacks the
        slot.
        """
        refusal = refusals.refuse_epoch(question.epoch, self._topology.epoch)
        slots = [] if refusal else [slot % ALL_SLOTS for slot in question.slots[:ASKED_SLOTS]]
        self._store.fold(FOLDED_AT_ONCE)
        tree = self._store.tree
        noted = self._handover_roots.get(link.peer, {})
        present = [tree.roots[slot] * tree.ready[slot] * self._stored[slot] for slot in slots]
        handover = [noted.get(slot, 0) for slot in slots]
        self._peers.post(link, encode(RootsReply(question.id, present, handover, refusal)))

    # -- the node that has left

    def prove(self, job: Job, roots: dict[int, int], proved: dict[int, int]) -> None:
        """Asks the live owners for proofs of the slots in `roots`, and adds each proved slot with its root to `proved`.

        `roots` has this node's Merkle roots, none of them 0. If it raises RemoteFailed, the slots proved until then stay.
        """
        assert all(roots.values()), "a root of 0 proves nothing, because it also stands for an unknown one"
        topology = self._topology
        by_owner: dict[NodeId, list[int]] = {}
        for slot in roots:
            for owner in topology.serving[slot]:
                by_owner.setdefault(owner, []).append(slot)
        for owner in sorted(filter(self._peers.is_up, by_owner), key=lambda each: -len(by_owner[each])):
            slots = [slot for slot in by_owner[owner] if slot not in proved]
            for at in range(0, len(slots), ASKED_SLOTS):
                for slot, *theirs in self._ask(job, owner, slots[at : at + ASKED_SLOTS]):
                    if roots[slot] in theirs:
                        proved[slot] = roots[slot]

    def _ask(self, job: Job, owner: NodeId, slots: list[int]) -> Iterable[tuple[int, int, int]]:
        """Returns each slot with the owner's present root and its handover root. Raises RemoteFailed."""
        with closing(Remote(job, owner, self._peers.timeout_ms, partial(self._check_up, owner))) as remote:
            reply = remote.ask(GetRoots, RootsReply, slots)()
        if reply.refused:
            raise RemoteFailed(reply.refused)
        return zip(slots, reply.present, reply.handover, strict=False)

    def _check_up(self, owner: NodeId) -> None:
        if not self._peers.is_up(owner):
            raise PeerDown
