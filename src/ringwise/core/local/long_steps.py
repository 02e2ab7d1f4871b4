"""Steps that run in slices (B6), and the slots in which they do.

A node tells all members of its long steps, again and again. While a slot is *busy* so, no deadline runs for what has to wait for
such a step: other steps, and forwarded requests. If the node dies, hangs or is cut off, they run again.
It also tells how slow it is, because requests about other slots may wait behind that work, unread.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial
from math import inf

from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.fibers import Work, current, wait
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import BusySlots
from ringwise.core.peers.requests import Peers
from ringwise.core.slices import Slices
from ringwise.core.timers import Signal

SHORT_WAITS_MAX = 10  # enough for the pages of a ZINCRBY. A step that waits more often is long
TELL_TIMEOUTS = 0.1  # request timeouts between two messages
KEEP_TIMEOUTS = 30  # longer than any deadline of a slow node


class LongSteps:
    """Tracks the slots in which this node or another one runs a *long* step, one that needs several slices."""

    def __init__(self, slices: Slices, peers: Peers, topology: Topology, config: NodeConfig) -> None:
        self._slices = slices
        self._peers = peers
        self._topology = topology
        self._now = peers.now
        self._timeout_ms = config.request_timeout_ms
        self._running: Counter[int] = Counter()  # by slot
        self._told_ms = -float(self._timeout_ms)
        self._busy_ms: dict[int, float] = {}  # by slot: when it was last known to be busy
        self.announced = Signal()  # a slot is still busy, so the deadlines of its requests begin anew
        self._forget_ms = 0.0
        self._timer = peers.timers.add(self._announce)
        peers.timers.add(slices.go_on, slices.wanted)

    def run[*Ts, T](self, slot: int, work: Callable[[*Ts], T], *arguments: *Ts) -> T:
        """Runs the function of a step in slices. If the step turns out to be long, `slot` is busy until it is done."""
        # hot path
        fiber = current()
        watchers = fiber.watchers
        fiber.watchers = (partial(self._while_waiting, slot),)
        try:
            return self._slices.run(work, *arguments)
        finally:
            fiber.watchers = watchers

    def _while_waiting(self, slot: int) -> Work | None:
        fiber = current()
        return self.keep_busy(slot) if fiber.is_long or fiber.waits > SHORT_WAITS_MAX else None

    def pause(self, slot: int) -> None:
        """Suspends a long step until a later turn, and keeps its slot busy meanwhile."""
        end = self.keep_busy(slot)
        wait(self._slices.later)
        end()

    def keep_busy(self, slot: int) -> Work:
        """Marks a slot as busy, and returns a function that removes the mark."""

        def end() -> None:
            self._running[slot] -= 1
            if not self._running[slot]:
                del self._running[slot]
                self._busy_ms[slot] = self._now.now_ms

        self._running[slot] += 1
        self._timer.at(self._told_ms + TELL_TIMEOUTS * self._timeout_ms)
        return end

    def since_ms(self, slot: int, began_ms: float) -> float:
        """Returns the time from which to count the timeout of an operation that has waited in this slot since `began_ms`.

        That is `began_ms`, or the last time at which the slot was busy if that is later.
        """
        return max(began_ms, self._now.now_ms if slot in self._running else self._busy_ms.get(slot, began_ms))

    def any_since_ms(self, began_ms: float) -> float:
        """Returns the time from which to count the timeout of an operation that may wait for any slot.

        That is `began_ms`, or the last time at which any slot was busy if that is later.
        """
        return self._now.now_ms if self._running else max([began_ms, *self._busy_ms.values()])

    def receive(self, link: Link, message: BusySlots) -> None:
        if self._peers.owes_answer(link.peer):
            self._now.note_slow_peer(message.slowness, self._timeout_ms)
        self._busy_ms.update(dict.fromkeys(message.slots, self._now.now_ms))
        self._timer.at(self._forget_ms)
        self.announced.notify()

    def _announce(self) -> float:
        """Tells all members at intervals which slots are busy here, and forgets old busy times. Returns when to run again."""
        now_ms = self._now.now_ms
        keep_ms = KEEP_TIMEOUTS * self._timeout_ms
        tell_ms = TELL_TIMEOUTS * self._timeout_ms
        if now_ms >= self._forget_ms:
            self._forget_ms = now_ms + keep_ms
            self._busy_ms = {slot: at_ms for slot, at_ms in self._busy_ms.items() if at_ms > now_ms - keep_ms}
        if not self._running:
            return self._forget_ms if self._busy_ms else inf
        if now_ms >= self._told_ms + tell_ms:
            self._told_ms = now_ms
            for peer in self._topology.members:
                self._peers.post_over_any_link(peer, BusySlots(sorted(self._running), self._now.slowness))
            self.announced.notify()
        return self._told_ms + tell_ms
