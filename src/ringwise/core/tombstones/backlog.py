"""Counts the dead records that wait for an absent member, and says how fast they grow (V8).

Each member counts the slots of which it is the first live owner, from the store's summaries (S9).
So the sum over the members that are up has each record once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from itertools import compress
from math import inf
from typing import NamedTuple

from ringwise.core.local import counts
from ringwise.core.local.shared_state import SharedState
from ringwise.core.timers import SOON

COUNT_MS = 2_000.0  # A bucket takes up to two milliseconds to count.
RATE_COUNTS = 30  # The growth is that of about the last minute.


class Waiting(NamedTuple):
    records: int = 0
    value_bytes: int = 0  # This is the size of the expired records that still have their values, in one copy.


class DeadBacklog:
    """Counts this node's share of the waiting records, one bucket at a time."""

    def __init__(self, shared: SharedState, own_slots: Callable[[], bytes]) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._live = shared.buckets.live
        self._store = shared.store
        self._now = shared.now
        self._own_slots = own_slots
        self._counts: deque[tuple[float, Waiting]] = deque(maxlen=RATE_COUNTS)
        self._uncounted: list[bytes] = []
        self._sum = Waiting()
        shared.timers.add(self._count)

    @property
    def present(self) -> Waiting | None:
        """Returns the latest count of the backlog. Returns None if all members are up, or if no count is finished yet."""
        return self._counts[-1][1] if self._counts else None

    @property
    def per_minute(self) -> Waiting:
        """Returns by how many records and bytes the backlog has lately grown per minute."""
        if len(self._counts) < 2:
            return Waiting()
        (first_ms, first) = self._counts[0]
        (last_ms, last) = self._counts[-1]
        return Waiting(*(round((b - a) * 60_000 / (last_ms - first_ms)) for a, b in zip(first, last, strict=True)))

    def _count(self) -> float:
        """Counts the next bucket, and returns when to go on. While all members are up, it only discards the earlier counts."""
        now_ms = self._now.now_ms
        store = self._store
        if not self._topology.formed or all(map(self._peers.is_up, self._topology.members)):
            self._counts.clear()
            self._uncounted = []
            return inf
        if not self._uncounted:
            if self._counts and now_ms < (due_ms := self._counts[-1][0] + COUNT_MS):
                return due_ms
            self._uncounted = [each for each in self._live if store.counts_by_slot(each)[0]]
            self._sum = Waiting()
        if self._uncounted:
            prefix = self._uncounted.pop()
            own = self._own_slots()

            def total(by_slot: Mapping[int, int]) -> int:
                return sum(compress(by_slot.values(), map(own.__getitem__, by_slot)))

            packed, expired = map(total, store.counts_by_slot(prefix))
            stored = counts.unpack(packed)
            records = stored.records - stored.keys + expired
            value_bytes = total(store.expired_bytes(prefix))
            self._sum = Waiting(self._sum.records + records, self._sum.value_bytes + value_bytes)
        if self._uncounted:
            return SOON
        self._counts.append((now_ms, self._sum))
        return now_ms + COUNT_MS
