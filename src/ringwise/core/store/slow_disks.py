"""A node whose syncs are slow tells the other members, which then choose it last (R6).

Only that node can tell a slow disk from a long queue, and only it sees the disk recover while nobody waits for it. It repeats its
word, and the others forget it soon. So a lost message or a restart needs no care.
"""

from __future__ import annotations

from bisect import bisect
from math import inf

from ringwise.core.fibers import Work
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import NodeId, SlowDisk
from ringwise.core.store.shared_state import NodeProtocol, SharedState

TELL_EVERY_MS, KNOWN_FOR_MS = 500, 2_000
GRADES_MS = 0, 250, 1_000  # These tell a busy disk from one that hardly works, if several are slow.


class SlowDisks(NodeProtocol):
    """Keeps `Topology.slow`. It calls `keep_order` when operations may go to other owners than before (B1)."""

    def __init__(self, shared: SharedState, keep_order: Work) -> None:
        super().__init__(shared)
        self._keep_order = keep_order
        self._told: dict[NodeId, tuple[int, float]] = {}  # Each has a grade, and the time until which that counts.
        self._next_word_ms = -inf
        self.timer = self._timers.add(self._look)

    def receive(self, link: Link, message: SlowDisk) -> None:
        self._told[link.peer] = bisect(GRADES_MS, message.sync_ms), self._now.now_ms + KNOWN_FOR_MS
        self.timer.wake()

    def _look(self) -> float:
        now_ms, topology, sync_ms = self._now.now_ms, self._topology, round(self._store.slow_sync_ms)
        self._told = {peer: (grade, until_ms) for peer, (grade, until_ms) in self._told.items() if until_ms > now_ms}
        if (slow := {peer: grade for peer, (grade, _) in self._told.items()}) != topology.slow:
            topology.set_slow(slow)
            self._keep_order()
        if sync_ms and now_ms >= self._next_word_ms:
            self._next_word_ms = now_ms + TELL_EVERY_MS
            for member in topology.members:
                self._peers.post_over_any_link(member, SlowDisk(sync_ms))
        return self._timers.first(self._next_word_ms, *(until_ms for _, until_ms in self._told.values()))
