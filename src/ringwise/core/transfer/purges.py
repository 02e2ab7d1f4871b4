"""Drops the ended members of a large collection, if many have ended and many are left (S10).

    the store asks for it ─▶ this node catches up with the other owners ─▶ tree_transfer.py writes the rest, in staged parts

It also drops a large collection that one of another type hides, once a write has replaced it (replaced_types.py).
The collector asks for that.

A purge deletes members at all owners. So it must not rest on an expiry that a write has extended or removed elsewhere,
nor drop a type that a later write shows there.

Invariant: a purge first fixes the time by which it judges expiry, and then gets the changes of all owners, since one may have
acknowledged such a write alone. If an owner does not answer, it drops only what a DEL has ended.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId
from ringwise.core.transfer.catch_up import CatchUp


@dataclass(slots=True)
class _Purge:
    slot: int
    row_key: bytes
    wall_ms: int
    unasked: list[NodeId]
    answered: list[NodeId]


class Purges:
    """Runs this node's purges. If one fails, the store or the collector asks again."""

    def __init__(self, shared: SharedState, catch_up: CatchUp) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._now = shared.now
        self._catch_up = catch_up
        self._running: set[bytes] = set()  # row keys

    def begin_wanted(self) -> None:
        for slot, row_key in self._store.take_unpurged():
            self._begin(slot, row_key)

    def drop_replaced_types(self, slot: int, row_key: bytes) -> None:
        """Begins a purge of this key, unless one of its owners is down."""
        if all(owner == self._peers.me or self._peers.is_up(owner) for owner in self._writers(slot)):
            self._begin(slot, row_key)

    def _begin(self, slot: int, row_key: bytes) -> None:
        me = self._peers.me
        if row_key not in self._running and self._topology.stores(me, slot):
            self._running.add(row_key)
            self._go_on(_Purge(slot, row_key, self._now.slowest_ms, self._peers.up(self._writers(slot)), [me]))

    def _go_on(self, purge: _Purge) -> None:
        slot = purge.slot
        row_key = purge.row_key
        if purge.unasked:
            owner = purge.unasked.pop()
            bring = partial(self._catch_up.bring, owner, slot, row_key)
            # Twice, because the first call may only join a question that was sent before the purge began.
            bring(lambda _state: bring(partial(self._brought, purge, owner)))
        else:
            knows_all = all(owner in purge.answered for owner in self._writers(slot))
            wall_ms = purge.wall_ms if knows_all else 0
            self._catch_up.purge(slot, row_key, wall_ms, lambda _state: self._running.remove(row_key))

    def _writers(self, slot: int) -> Sequence[NodeId]:
        return self._topology.sets[self._topology.owner_set[slot]].writers

    def _brought(self, purge: _Purge, owner: NodeId, state: bytes | None) -> None:
        if state is not None:
            purge.answered.append(owner)
        self._go_on(purge)
