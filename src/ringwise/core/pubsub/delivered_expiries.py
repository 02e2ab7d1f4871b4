"""The `expired` events that this node has delivered lately. Several owners may publish the same one (R13)."""

from __future__ import annotations

from math import inf

from xxhash import xxh3_64_intdigest

REMEMBERED_MS = 45_000  # longer than an owner keeps an expiry, tries to confirm it, and a feed keeps the message


class DeliveredExpiries:
    """The events, grouped by the second of their expiry, so that they are forgotten in small portions."""

    def __init__(self) -> None:
        self._seconds: dict[int, tuple[float, set[int]]] = {}  # the time of the last use, and hashes; in that order

    def add(self, channel: bytes, payload: bytes, expiry_ms: int, now_ms: float) -> bool:
        """Remembers an `expired` event, and returns whether it is new."""
        _, hashes = self._seconds.pop(expiry_ms // 1000, (now_ms, set[int]()))
        self._seconds[expiry_ms // 1000] = now_ms, hashes
        digest = xxh3_64_intdigest(payload, xxh3_64_intdigest(channel, expiry_ms))
        is_first = digest not in hashes
        hashes.add(digest)
        return is_first

    def forget_old(self, now_ms: float) -> float:
        """Forgets the least recently used group of events if it is old enough. Returns when to call this again."""
        for second, (used_ms, _) in self._seconds.items():
            if used_ms + REMEMBERED_MS < now_ms:
                del self._seconds[second]
            return used_ms + REMEMBERED_MS
        return inf
