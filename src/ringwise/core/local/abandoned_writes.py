"""Lets a write go on after a wait, unless its client has given it up (R22).

After a pause of this node, that may not be known yet, because a frozen machine has lost the closes of its clients. Each write
from before the pause then counts as abandoned until those closes must have arrived. It is not refused, but held until then.

Invariant: held writes go on in the order in which they were held.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf

from ringwise.core.errors import Abandoned
from ringwise.core.fibers import Work
from ringwise.core.peers.requests import Peers
from ringwise.core.sink import Sink

CHECK_MS = 50  # The time until which writes are held may shrink meanwhile.


class AbandonedWrites:
    """Refuses the writes that clients have given up, and holds those of which this node cannot tell yet."""

    def __init__(self, peers: Peers) -> None:
        self._now = peers.now
        self._held: list[Work] = []
        self._lines: set[bytes] = set()  # An operation that had waited under one of these names is held.
        self._timer = peers.timers.add(self._release)

    def resume(self, sink: Sink, index: int, write: Callable[..., None], /, *given: object, **named: object) -> None:
        """Calls `write` with the remaining arguments, or gives `sink` the error Abandoned if the client has given the write
        up.

        While this node cannot tell which is the case, it holds the write, and decides later.
        """
        if not sink.is_abandoned(index):
            write(*given, **named)
        elif not self.holds(sink, partial(self.resume, sink, index, write, *given, **named)):
            sink.failed(index, Abandoned())

    def holds(self, sink: Sink, again: Work) -> bool:
        """Holds a write back if, after a pause, this node cannot tell yet whether its client has given up. Returns whether it
        has.

        `again` is called later to resume the write. A forwarded write is never held, because its sender repeats it.
        """
        if self._now.now_ms >= self._now.closes_until_ms or sink.is_forwarded():
            return False
        self._held.append(again)
        self._timer.after(CHECK_MS)
        return True

    def in_line(self, name: bytes, go_on: Work) -> None:
        """Calls `go_on` to resume an operation that has waited under `name`, such as its key.

        If an earlier operation with that name is held, this one is held behind it instead (B1).
        """
        if name in self._lines:
            self._held.append(go_on)
            return
        count = len(self._held)
        go_on()
        if len(self._held) > count:
            self._lines.add(name)

    def _release(self) -> float:
        now = self._now
        if self._held and now.now_ms < now.closes_until_ms:
            return min(now.closes_until_ms, now.now_ms + CHECK_MS)
        held = self._held
        self._held = []
        self._lines.clear()
        for again in held:
            again()
        return inf
