"""Sinks for the outcomes of operations on linearizable keys."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ringwise.core.data import record as records
from ringwise.core.data.merging import agreed, expiries
from ringwise.core.data.merging.outline import encode_outline, is_outline, whole_size_of
from ringwise.core.errors import Failure
from ringwise.core.sink import Sink
from ringwise.core.turn_clock import TurnClock

SHOWN_MS = 50  # in which a command makes its reply from the state, perhaps on another node


@dataclass(eq=False, slots=True)
class Shown(Sink):
    """Keeps the value of a linearizable key visible until the owners agree that it has expired, although this node's clock
    may be ahead.
    """

    _sink: Sink
    _now: TurnClock

    def _shown(self, state: bytes) -> bytes:
        if expiries.has_no_expiry(state):
            return state
        shown = agreed.with_agreed_expiry(state, self._now.wall_ms + self._now.uncertainty_ms + SHOWN_MS)
        if shown is not state and is_outline(state):
            return encode_outline(records.unpack(shown), whole_size_of(state))
        return shown

    def need(self) -> int:
        return self._sink.need()

    def hold_back_others(self) -> None:
        self._sink.hold_back_others()

    def goes_elsewhere(self) -> None:
        self._sink.goes_elsewhere()

    def is_in_key_order(self) -> bool:
        return self._sink.is_in_key_order()

    def is_forwarded(self) -> bool:
        return self._sink.is_forwarded()

    def is_abandoned(self, index: int) -> bool:
        return self._sink.is_abandoned(index)

    def reads_at_length(self, index: int) -> None:
        self._sink.reads_at_length(index)

    def holds_on(self, index: int, deliver: Callable[[], None]) -> bool:
        return self._sink.holds_on(index, deliver)

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        self._sink.updated(index, self._shown(before), self._shown(after))

    def replied(self, index: int, reply: bytes) -> None:
        self._sink.replied(index, reply)

    def failed(self, index: int, error: Failure) -> None:
        self._sink.failed(index, error)
