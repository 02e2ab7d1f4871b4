"""A limit for what a node does for one key again and again, such as asking for changes that are probably on their way already."""

from __future__ import annotations

PAUSE_MS = 1_000.0
KEYS_MAX = 10_000  # So many keys are remembered. With one more, all are forgotten.


class KeyRateLimit:
    """Allows an action once a second for each key."""

    def __init__(self) -> None:
        self._next_ms: dict[bytes, float] = {}  # when the action is allowed again

    def allows(self, key: bytes, now_ms: float) -> bool:
        if now_ms < self._next_ms.get(key, 0.0):
            return False
        if len(self._next_ms) >= KEYS_MAX:
            self._next_ms.clear()
        self._next_ms[key] = now_ms + PAUSE_MS
        return True
