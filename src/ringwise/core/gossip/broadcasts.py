"""Updates that this node passes on: they travel with every packet, and each is sent a limited number of times (SWIM 4.1).

If the limit is a few times log(n), all members very probably have the update after O(log n) rounds. There is one update for each
member at most, because a newer one replaces it.
"""

from __future__ import annotations

import heapq

import msgspec

from ringwise.core.cluster.document import NodeId
from ringwise.core.gossip.packets import Update, size


class _Broadcast(msgspec.Struct):
    update: Update
    number: int
    sent: int = 0
    bytes: int = 0  # not measured yet

    def __lt__(self, other: _Broadcast) -> bool:
        """Orders updates by priority: the update that was sent less often comes first, and among equals the newer update."""
        return (self.sent, -self.number) < (other.sent, -other.number)


class Broadcasts:
    def __init__(self) -> None:
        self._queue: dict[NodeId, _Broadcast] = {}
        self._count = 0

    def __len__(self) -> int:
        return len(self._queue)

    def add(self, update: Update) -> None:
        self._count += 1
        self._queue[update.node] = _Broadcast(update, self._count)

    def forget(self, node: NodeId) -> None:
        self._queue.pop(node, None)

    def clear(self) -> None:
        self._queue.clear()

    def take(self, room_bytes: int, transmissions: int) -> list[Update]:
        """Returns the least often sent updates that fit into `room_bytes`. Each leaves the queue after
        so many `transmissions`.
        """
        updates: list[Update] = []
        for broadcast in heapq.nsmallest(room_bytes // _UPDATE_BYTES_MIN, self._queue.values()):
            broadcast.bytes = broadcast.bytes or size(broadcast.update)
            if broadcast.bytes > room_bytes:
                continue
            room_bytes -= broadcast.bytes
            updates.append(broadcast.update)
            broadcast.sent += 1
            if broadcast.sent >= transmissions:
                del self._queue[broadcast.update.node]
        return updates


_UPDATE_BYTES_MIN = 13  # incarnation 0, without address or accuser
