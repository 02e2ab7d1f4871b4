"""Lets several protocols share the store's one search for expired keys: key events (R13), and tracking by prefixes (R18)."""

from __future__ import annotations

from collections.abc import Collection

from ringwise.core.data.keys import BUCKET_NUMBER_BYTES
from ringwise.core.data.merging.field_times import Expired
from ringwise.core.replica.store_interface import ExpiredCallback, Store


class ExpirySearch:
    def __init__(self, store: Store) -> None:
        self._store = store
        self._listeners: dict[ExpiredCallback, Collection[int]] = {}

    def listen(self, listener: ExpiredCallback, buckets: Collection[int]) -> None:
        """For the buckets with these numbers, or for none any more. It may get the keys of other listeners, too."""
        self._listeners = {each: wanted for each, wanted in (self._listeners | {listener: buckets}).items() if wanted}
        numbers = {number for wanted in self._listeners.values() for number in wanted}
        self._store.watch_expiries(frozenset(number.to_bytes(BUCKET_NUMBER_BYTES) for number in numbers))

    def go_on(self, until_ms: int) -> None:
        """A listener calls it in each tick."""
        self._store.find_expired(until_ms, self._tell)

    def _tell(self, expired: list[tuple[int, bytes, Expired]], done_ms: int) -> None:
        for listener in self._listeners:
            listener(expired, done_ms)
