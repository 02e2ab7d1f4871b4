"""Keeps many scripts from holding the event loop much longer than one may.

Scripts get a share of each turn. A client's request needs several turns, so after a slow script there is also a pause of the same
length, in which a script is put off as soon as it turns out not to be quick.
"""

from __future__ import annotations

from math import inf

from ringwise.server.node_interface import Node

TURN_MS = 30.0  # no script begins in a turn in which scripts have taken so long
URGENT_TURN_MS = 150.0  # the same for one that cannot wait, and would fail
SLOW_MS = 25.0
QUICK_MS = 2.0


class Pacing:
    """Of one node. Times are those of the processor."""

    def __init__(self) -> None:
        self._turn_ms = 0.0
        self._pause_end_ms = 0.0

    def allowance_ms(self, node: Node, is_urgent: bool) -> float:
        """How long a script may run now. After that it has to be undone, and run in a later turn."""
        if self._turn_ms > (URGENT_TURN_MS if is_urgent else TURN_MS):
            return 0.0
        return QUICK_MS if node.now.now_ms < self._pause_end_ms or self._turn_ms > TURN_MS else inf

    def count(self, node: Node, spent_ms: float) -> None:
        if not self._turn_ms:
            node.dirty.append(self)
        self._turn_ms += spent_ms
        if spent_ms > SLOW_MS:
            self._pause_end_ms = node.now.now_ms + self._turn_ms + spent_ms

    def flush(self) -> None:
        """The turn ends."""
        self._turn_ms = 0.0
