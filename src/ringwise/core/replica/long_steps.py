"""Steps that run in slices (B6), and the slots in which they do.

A node tells all members of its long steps, again and again. While a slot is *busy* so, no deadline runs for what has to wait for
such a step: its reservation, other steps, and a forwarded request. If the node dies, hangs or is cut off, they run again.
"""

from __future__ import annotations

from collections import Counter
from math import inf

from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import BusySlots
from ringwise.core.peers.requests import Peers
from ringwise.core.slices import Slices, Work

TELL_TIMEOUTS = 0.1  # request timeouts between two messages
KEEP_TIMEOUTS = 30  # longer than any deadline of a slow node


class LongSteps:
    """Those of this node, and what it has heard of others."""

    def __init__(self, slices: Slices, peers: Peers, topology: Topology, config: NodeConfig) -> None:
        self._slices, self._peers, self._topology, self._now = slices, peers, topology, peers.now
        self._timeout_ms = config.request_timeout_ms
        self._running: Counter[int] = Counter()  # by slot
        self._told_ms = -inf
        self.busy_ms: dict[int, float] = {}  # by slot: when it was last known to be busy

    def run(self, slot: int, work: Work, then: Work) -> None:
        """For work that has raised Later. It begins again in slices, and `then` is called when it has ended."""
        end = self.keep_busy(slot)

        def ended() -> None:
            end()
            then()

        self._slices.run(work, ended)

    def in_next_tick(self, slot: int, action: Work) -> None:
        """For the next part of a step. The slot is busy until then."""
        self.run(slot, lambda: None, action)

    def keep_busy(self, slot: int) -> Work:
        """Until the result is called."""

        def end() -> None:
            self._running[slot] -= 1
            if not self._running[slot]:
                del self._running[slot]

        self._running[slot] += 1
        self.busy_ms[slot] = self._now.now_ms
        return end

    def since_ms(self, slot: int, began_ms: float) -> float:
        """From when a deadline counts, for a wait in this slot that has begun then."""
        return max(began_ms, self.busy_ms.get(slot, began_ms))

    def receive(self, _link: Link, message: BusySlots) -> None:
        self.busy_ms.update(dict.fromkeys(message.slots, self._now.now_ms))

    def tick(self) -> None:
        """Before the deadlines are checked."""
        now_ms = self._now.now_ms
        if self.busy_ms:
            old_ms = now_ms - KEEP_TIMEOUTS * self._timeout_ms
            self.busy_ms = {slot: at_ms for slot, at_ms in self.busy_ms.items() if at_ms > old_ms}
            self.busy_ms.update(dict.fromkeys(self._running, now_ms))
        if self._running and now_ms >= self._told_ms + TELL_TIMEOUTS * self._timeout_ms:
            self._told_ms = now_ms
            for peer in self._topology.members:
                self._peers.post_over_any_link(peer, BusySlots(sorted(self._running)))
        self._slices.tick()
