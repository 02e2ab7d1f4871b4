"""A very large state of a linearizable key travels as an *exact stub* (R7). Its sender keeps the state for a while, so that the
receiver can fetch just that one (exact_states.py), even if it is not the stored record."""

from __future__ import annotations

from collections.abc import Sequence

from ringwise.core.cluster.formats import Format
from ringwise.core.cluster.topology import Topology
from ringwise.core.data.collections.collection_sync import exact_stub
from ringwise.core.data.collections.head import collection_in
from ringwise.core.data.collections.reconciliation import is_worth_ranges
from ringwise.core.data.keys import may_have_pages
from ringwise.core.data.merging.register import is_register
from ringwise.core.data.record import CHECKSUM
from ringwise.core.peers.chunks import Row
from ringwise.core.turn_clock import TurnClock

OFFERED_MS = 2_000.0
OFFERED_MAX = 256  # those of one key share nearly all their pages


class OfferedStates:
    """Those of one node."""

    def __init__(self, topology: Topology, now: TurnClock) -> None:
        self._topology, self._now = topology, now
        self._states: dict[tuple[bytes, bytes], tuple[bytes, float]] = {}  # by row key and checksum; the oldest first

    def is_large(self, rkey: bytes, record: bytes) -> bool:
        """Whether a state or a register is never sent or copied whole."""
        return is_worth_ranges(record) and may_have_pages(rkey) and self._topology.allows(Format.LARGE_REGISTERS)

    def state_to_send(self, rkey: bytes, record: bytes) -> bytes:
        """For a question or a vote."""
        if (state := collection_in(record)) is None or not self.is_large(rkey, record):
            return record
        self._states.pop(key := (rkey, state[CHECKSUM]), None)
        self._states[key] = state, self._now.now_ms
        if len(self._states) > OFFERED_MAX:
            del self._states[next(iter(self._states))]
        return exact_stub(record, state)

    def record_to_send(self, rkey: bytes, record: bytes) -> bytes:
        """For a hint, a repair or a reader. An ordinary record stays as it is."""
        return self.state_to_send(rkey, record) if is_register(record) else record

    def rows_to_send(self, rows: Sequence[Row]) -> list[Row]:
        return [row if type(row[3]) is bytes else (*row[:3], self.record_to_send(row[1], row[3])) for row in rows]

    def find(self, rkey: bytes, checksum: bytes) -> bytes:
        return self._states.get((rkey, checksum), (b"", 0.0))[0]

    def tick(self) -> None:
        while self._states and self._states[key := next(iter(self._states))][1] + OFFERED_MS < self._now.now_ms:
            del self._states[key]
