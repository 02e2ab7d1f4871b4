"""The slots for which a connection to the cluster port gets MOVED. redirector.py decides when."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from ringwise.core.cluster.document import NodeId

# Most libraries read the whole map after each MOVED. A new connection begins with this pause, too.
CONNECTION_PAUSE_MS = 50.0


class Redirect(NamedTuple):
    reply: bytes
    end_ms: float
    awaited: Counter[int]  # This counts the MOVED replies by the hash of the command, until that command is served.


class Redirects(dict[int | None, Redirect]):
    """Maps each slot for which a connection gets MOVED to its redirect, the oldest first."""

    __slots__ = ("paused_until_ms", "primaries")

    def __init__(self) -> None:
        super().__init__()
        self.paused_until_ms = 0.0  # No redirect begins before this time.
        self.primaries: set[NodeId] = set()  # The map of the client has these, as far as the node knows.

    def pause(self, now_ms: float, primaries: set[NodeId]) -> None:
        """Holds off new redirects, so that the client has time to read the map with these primaries."""
        self.paused_until_ms = now_ms + CONNECTION_PAUSE_MS
        self.primaries = primaries

    def note_primaries(self, primaries: set[NodeId]) -> None:
        self.primaries = primaries

    def end_before(self, before_ms: float) -> None:
        while self and self[oldest := next(iter(self))].end_ms <= before_ms:
            del self[oldest]
