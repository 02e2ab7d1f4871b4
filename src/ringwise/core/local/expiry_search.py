"""Lets several protocols share the store's one search for expired keys: key events (R13), and tracking by prefixes (R18)."""

from __future__ import annotations

from collections.abc import Collection
from math import inf

from ringwise.core.cluster.topology import Topology
from ringwise.core.data.keys import BUCKET_NUMBER_BYTES
from ringwise.core.data.merging.field_times import Expired
from ringwise.core.local.interface import ExpiredCallback, Store
from ringwise.core.timers import SOON, Timers

SETTLE_MS = 100  # at most, until it takes up the writes that have come meanwhile


class ExpirySearch:
    def __init__(self, store: Store, topology: Topology, timers: Timers) -> None:
        self._store = store
        self._topology = topology
        self._now = timers.now
        self._listeners: dict[ExpiredCallback, Collection[int]] = {}
        self._timer = timers.add(self._go_on)

    def listen(self, listener: ExpiredCallback, buckets: Collection[int]) -> None:
        """Sets the buckets whose expired keys a listener wants. It may also get the keys that other listeners want."""
        self._listeners = {each: wanted for each, wanted in (self._listeners | {listener: buckets}).items() if wanted}
        numbers = {number for wanted in self._listeners.values() for number in wanted}
        self._store.watch_expiries(frozenset(number.to_bytes(BUCKET_NUMBER_BYTES) for number in numbers))
        self._timer.wake()

    def _go_on(self) -> float:
        if not (self._listeners and self._topology.formed):
            return inf
        has_more = self._store.find_expired(self._now.certain_ms, self._tell)
        return SOON if has_more else self._now.now_ms + SETTLE_MS - self._now.certain_ms % SETTLE_MS

    def _tell(self, expired: list[tuple[int, bytes, Expired]], done_ms: int) -> None:
        for listener in self._listeners:
            listener(expired, done_ms)
