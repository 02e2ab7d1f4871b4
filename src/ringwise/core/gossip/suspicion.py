"""How long a member is suspect before it counts as dead (Lifeguard, arXiv 1707.00788, LHA-Suspicion).

The time is long at first, because a single accuser may be slow itself. It shrinks with the logarithm of the confirmations:

    timeout = max - (max - min) * log(confirmed + 1) / log(needed + 1)

After the timeout, the suspect gets a last ping. This is an addition of Ringwise: a process that woke up in time is not called
dead by a member that its refutation has not reached yet.

Invariants: each accuser counts once. The timeout never grows, except by the time in which this process itself was paused.
"""

from __future__ import annotations

import math

from ringwise.core.cluster.document import NodeId


class Suspicion:
    """The clock of one suspicion. Other members *confirm* it by accusing the suspect, too."""

    def __init__(self, accuser: NodeId, needed: int, shortest_ms: float, longest_ms: float, now_ms: float) -> None:
        self.accusers = {accuser}
        self.last_ping_ends_ms: float | None = None  # None before the last ping
        self._needed = needed
        self._shortest_ms = shortest_ms
        self._longest_ms = longest_ms
        self._since_ms = now_ms

    @property
    def due_ms(self) -> float:
        """Returns when the suspect's last ping is due. Once that ping has been sent, it returns the deadline for the answer."""
        if self.last_ping_ends_ms is not None:
            return self.last_ping_ends_ms
        if self._needed < 1:
            return self._since_ms + self._shortest_ms
        share = min(1.0, math.log(len(self.accusers)) / math.log(self._needed + 1))
        return self._since_ms + self._longest_ms - (self._longest_ms - self._shortest_ms) * share

    def confirm(self, accuser: NodeId) -> bool:
        """Counts a confirmation by `accuser`, unless it is known or no more are needed. Returns whether it was counted, in
        which case the accusation should be passed on.
        """
        if not accuser or accuser in self.accusers or len(self.accusers) > self._needed:
            return False
        self.accusers.add(accuser)
        return True

    def postpone(self, milliseconds: float) -> None:
        """Delays the deadlines by the length of a pause of this process, during which it could not read the suspect's answers."""
        self._since_ms += milliseconds
        if self.last_ping_ends_ms is not None:
            self.last_ping_ends_ms += milliseconds
