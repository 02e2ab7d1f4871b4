"""The expiries that this node has found lately (R13).

A node learns of an expiry from its store, within a second, or earlier from a write that finds the key expired. The record may
stay for long afterwards, and come up again. So an expiry is news once, and never after the store is well past its time.
"""

from __future__ import annotations

from ringwise.core.data.merging.lifetime import LINGER_MS, NEVER

LATE_MS = LINGER_MS + 5_000  # the expiry index may have a key so long after its end


class KnownExpiries:
    def __init__(self) -> None:
        self._old_ms = NEVER  # expiries up to this time are no news
        # In two generations: when each key ended, by row key.
        self._known: dict[bytes, int] = {}
        self._known_before: dict[bytes, int] = {}
        self._generation_ms = 0  # when the present one began

    def begin(self, wall_ms: int) -> None:
        """Makes `add` treat all expiries before `wall_ms` as old, because events were off then, or the node was down. Only
        the first call has an effect.
        """
        if self._old_ms == NEVER:
            self._old_ms = wall_ms - 1

    def add(self, row_key: bytes, ends_ms: int, of_fields: bool = False) -> bool:
        """Remembers an expiry, and returns whether it is news. With `of_fields`, it is an expiry of hash fields, which is
        news only if it is later than all known expiries of that key.
        """
        known = self._known.get(row_key, 0), self._known_before.get(row_key, 0)
        is_news = ends_ms > self._old_ms and (ends_ms > max(known) if of_fields else ends_ms not in known)
        if is_news:
            self._known[row_key] = ends_ms
        return is_news

    def forget(self, done_ms: int, wall_ms: int) -> None:
        """Forgets old expiries, now that the store has found all up to `done_ms`."""
        self._old_ms = max(self._old_ms, done_ms - LATE_MS)
        if self._old_ms >= self._generation_ms:
            self._known_before = self._known
            self._known = {}
            self._generation_ms = wall_ms
