"""Waits until an owner whose link has broken can no longer work on the writes that were forwarded to it (R1).

A broken link says nothing about the owner: a proxy or a firewall may have closed it, while the owner goes on until its deadline.
So a write is repeated only after that deadline. The later operations that the owner had for the same group wait with it (B1).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from ringwise.core.peers.messages import NodeId
from ringwise.core.store.shared_state import NodeProtocol, SharedState


class _Waiting(NamedTuple):
    request_id: int
    deadline_ms: float
    then: Callable[[], None]


class LostOwners(NodeProtocol):
    def __init__(self, shared: SharedState) -> None:
        super().__init__(shared)
        self._waiting: dict[NodeId, deque[_Waiting]] = {}
        self._groups: dict[NodeId, set[bytes]] = {}  # The waiting operations of each owner use these groups.

    def must_wait(self, owner: NodeId, group: bytes, deadline_ms: float) -> bool:
        """Returns whether an operation has to wait, for its own deadline or behind another one. Then `wait` has to follow."""
        if deadline_ms > self._now.now_ms:
            self._groups.setdefault(owner, set()).add(group)
        return group in self._groups.get(owner, ())

    def wait(self, owner: NodeId, request_id: int, deadline_ms: float, then: Callable[[], None]) -> None:
        """Calls `then` at the deadline, but after the earlier calls for this owner."""
        if waiting := self._waiting.setdefault(owner, deque()):
            deadline_ms = max(deadline_ms, waiting[-1].deadline_ms)
        waiting.append(_Waiting(request_id, deadline_ms, then))
        self._timers.after(deadline_ms - self._now.now_ms, partial(self._go_on, owner, deadline_ms))

    def has_pending(self, last_id: int) -> bool:
        """V8: a repetition has to find the tombstone that has replaced its first copy."""
        return any(each.request_id <= last_id for waiting in self._waiting.values() for each in waiting)

    def _go_on(self, owner: NodeId, until_ms: float) -> None:
        while (waiting := self._waiting.get(owner)) and waiting[0].deadline_ms <= until_ms:
            first = waiting.popleft()
            if not waiting:
                del self._waiting[owner], self._groups[owner]
            first.then()
