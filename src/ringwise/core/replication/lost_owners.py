"""Waits until an owner whose link has broken can no longer work on the writes that were forwarded to it (R1).

The owner may not have noticed the break, as when a firewall resets one end, or this node gives the connection up. Then it goes
on until its deadline. But if both connections were closed from its side, its process has ended, or it has closed them itself.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from typing import NamedTuple

from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import NodeId
from ringwise.core.store.shared_state import NodeProtocol, SharedState


class _Waiting(NamedTuple):
    request_id: int
    deadline_ms: float
    then: Callable[[], None]


class LostOwners(NodeProtocol):
    def __init__(self, shared: SharedState) -> None:
        super().__init__(shared)
        # These tell when each peer has last closed the link that this node had dialled, and its own.
        self._outgoing_ms: dict[NodeId, float] = {}
        self._incoming_ms: dict[NodeId, float] = {}
        self._waiting: dict[NodeId, deque[_Waiting]] = {}

    def closed_by_peer(self, link: Link) -> None:
        closed_ms = self._outgoing_ms if self._peers.links.get(link.peer) is link else self._incoming_ms
        closed_ms[link.peer] = self._now.now_ms
        if self._has_ended(link.peer):
            self._go_on(link.peer, inf)

    def link_up(self, peer: NodeId) -> None:
        self._outgoing_ms.pop(peer, None)
        self._incoming_ms.pop(peer, None)

    def when_stopped(self, owner: NodeId, request_id: int, deadline_ms: float, then: Callable[[], None]) -> bool:
        """Calls `then` when the owner has ended, or else at the deadline, but after the earlier calls for this owner. Returns
        whether it has to wait for that."""
        if owner not in self._waiting and (self._has_ended(owner) or deadline_ms <= self._now.now_ms):
            then()
            return False
        if waiting := self._waiting.setdefault(owner, deque()):
            deadline_ms = max(deadline_ms, waiting[-1].deadline_ms)
        waiting.append(_Waiting(request_id, deadline_ms, then))
        self._timers.after(deadline_ms - self._now.now_ms, partial(self._go_on, owner, deadline_ms))
        return True

    def has_pending(self, last_id: int) -> bool:
        """V8: a repetition has to find the tombstone that has replaced its first copy."""
        return any(each.request_id <= last_id for waiting in self._waiting.values() for each in waiting)

    def _has_ended(self, peer: NodeId) -> bool:
        first_ms = min(self._outgoing_ms.get(peer, -inf), self._incoming_ms.get(peer, -inf))
        return self._now.now_ms - first_ms < self._config.request_timeout_ms

    def _go_on(self, owner: NodeId, until_ms: float) -> None:
        while (waiting := self._waiting.get(owner)) and waiting[0].deadline_ms <= until_ms:
            first = waiting.popleft()
            if not waiting:
                del self._waiting[owner]
            first.then()
