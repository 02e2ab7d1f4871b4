"""Waits until an owner whose link has broken can no longer work on the writes that were forwarded to it (R1).

The owner may not have noticed the break, as when a firewall resets one end, or this node gives the connection up. Then it goes
on until its deadline. But if both connections were closed from its side, its process has ended, or it has closed them itself.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf

from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import NodeId
from ringwise.core.store.shared_state import NodeProtocol, SharedState


class LostOwners(NodeProtocol):
    def __init__(self, shared: SharedState) -> None:
        super().__init__(shared)
        # These tell when each peer has last closed the link that this node had dialled, and its own.
        self._outgoing_ms: dict[NodeId, float] = {}
        self._incoming_ms: dict[NodeId, float] = {}
        self._waiting: dict[NodeId, list[tuple[float, Callable[[], None]]]] = {}

    def closed_by_peer(self, link: Link) -> None:
        closed_ms = self._outgoing_ms if self._peers.links.get(link.peer) is link else self._incoming_ms
        closed_ms[link.peer] = self._now.now_ms
        if self._has_ended(link.peer):
            self._go_on(link.peer, inf)

    def link_up(self, peer: NodeId) -> None:
        self._outgoing_ms.pop(peer, None)
        self._incoming_ms.pop(peer, None)

    def when_stopped(self, owner: NodeId, deadline_ms: float, then: Callable[[], None]) -> bool:
        """Calls `then` when the owner has ended, or else at the deadline. Returns whether it has to wait for that."""
        self._waiting.setdefault(owner, []).append((deadline_ms, then))
        if self._has_ended(owner) or deadline_ms <= self._now.now_ms:
            self._go_on(owner, deadline_ms)
            return False
        self._timers.after(deadline_ms - self._now.now_ms, partial(self._go_on, owner, deadline_ms))
        return True

    def _has_ended(self, peer: NodeId) -> bool:
        first_ms = min(self._outgoing_ms.get(peer, -inf), self._incoming_ms.get(peer, -inf))
        return self._now.now_ms - first_ms < self._config.request_timeout_ms

    def _go_on(self, owner: NodeId, until_ms: float) -> None:
        """Makes the calls whose deadline is not later than this, in their order (B1)."""
        waiting = self._waiting.pop(owner, [])
        if later := [each for each in waiting if each[0] > until_ms]:
            self._waiting[owner] = later
        for deadline_ms, then in waiting:
            if deadline_ms <= until_ms:
                then()
