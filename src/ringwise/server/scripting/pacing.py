"""Keeps many scripts from holding the event loop much longer than one may.

Scripts get a share of each turn. A client's request needs several turns, so after a slow script there is also a pause of the same
length. In it, a script is put off if it was slow the last time, or as soon as it turns out not to be quick.
"""

from __future__ import annotations

from functools import partial
from math import inf

from ringwise.server.node_interface import Node

TURN_MS = 30.0  # no script begins in a turn in which scripts have taken so long
URGENT_TURN_MS = 150.0  # the same for one that cannot wait, and would fail
QUICK_MS, SLOW_MS = 2.0, 25.0
REMEMBERED_MAX = 10_000  # scripts


class Pacing:
    """Of one node. Times are those of the processor."""

    def __init__(self) -> None:
        self._turn_ms = 0.0
        self._pause_ms = self._pause_end_ms = 0.0
        self._slow: set[int] = set()  # hashes of texts

    def allowance_ms(self, node: Node, text: bytes, is_urgent: bool) -> float:
        """How long a script may run now. After that it has to be undone, and run in a later turn."""
        if self._turn_ms <= TURN_MS and node.now.now_ms >= self._pause_end_ms:
            return inf
        has_room = self._turn_ms <= (URGENT_TURN_MS if is_urgent else TURN_MS)
        return QUICK_MS if has_room and hash(text) not in self._slow else 0.0

    def count(self, node: Node, text: bytes, spent_ms: float, step_ms: float, allowance_ms: float) -> None:
        """`step_ms`: with the earlier scripts of its transaction."""
        if not self._turn_ms:
            node.dirty.append(self)
        self._turn_ms += spent_ms
        if spent_ms > min(SLOW_MS, allowance_ms):
            self._slow = set() if len(self._slow) == REMEMBERED_MAX else self._slow
            self._slow.add(hash(text))
        elif self._slow:
            self._slow.discard(hash(text))
        if step_ms > SLOW_MS:
            if not self._pause_ms:
                node.after(0.1, partial(self._begin_pause, node))
            self._pause_ms = max(self._pause_ms, step_ms)
            self._pause_end_ms = inf  # until the node has read its clock again

    def _begin_pause(self, node: Node) -> None:
        self._pause_end_ms, self._pause_ms = node.now.now_ms + self._pause_ms, 0.0

    def flush(self) -> None:
        """The turn ends."""
        self._turn_ms = 0.0
