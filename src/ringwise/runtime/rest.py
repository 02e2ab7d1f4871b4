"""A node that has nothing to do *rests*: it ticks less often, because each tick wakes a processor and looks at all protocols.

Timers and gossip stay punctual. Anything else that waits for a tick of a resting node only comes later, as on a busy one.
"""

from __future__ import annotations

from ringwise.core.node import Node

REST_MS = 100.0  # between two ticks
AWAKE_MS = 200.0  # after a request to a peer, a write, or a change of the members
SLOW_FROM = 1.2  # a slow node needs its ticks to see that it runs on time again (B3)


class Rest:
    """Tells `Turn` when the node needs its next tick. Times are those of its monotonic clock."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._seen: object = None
        self._awake_until_ms = 0.0

    def after_tick(self) -> float:
        """Until when it can rest; 0 if it cannot."""
        until_ms = self.after_input()
        return min(until_ms, self._node.now.now_ms + REST_MS) if until_ms and not self._has_work() else 0.0

    def after_input(self) -> float:
        """The same for a node that rests already."""
        node, peers = self._node, self._node.peers
        seen = peers.last_id, node.store.position, node.topology.epoch, len(peers.links), peers.dead
        if seen != self._seen or node.reservations.names or node.long_steps.busy_ms or node.slices.has_work:
            self._seen, self._awake_until_ms = seen, node.now.now_ms + AWAKE_MS
        return 0.0 if node.now.now_ms < self._awake_until_ms else node.due_ms

    def _has_work(self) -> bool:
        node, peers, document = self._node, self._node.peers, self._node.topology.document
        return bool(
            document is None
            or not (document.formed and node.hints.is_quiescent)
            or document.settled  # the members change
            or peers.doubtful(node.topology.members)
            or peers.has_pending(peers.last_id)
            or node.repair.running
            or node.tombstones.running
            or node.events.letters
            or node.tracking.watched.watchers  # keys may expire
            or node.now.slowness > SLOW_FROM
            or not node.store.settle(0)  # it has rows to count
        )
