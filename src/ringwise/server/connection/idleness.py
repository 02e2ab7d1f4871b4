"""The two settings for clients that send nothing. runtime/server.py applies them."""

from __future__ import annotations

from collections.abc import Callable

KEEPALIVE_S = 300  # This is the default of Redis, too.
KEEPALIVE_S_MAX = 32_767  # Linux accepts no more.
IDLE_TIMEOUT_S_MAX = 2**31 - 1  # This is the limit of Redis.


class Idleness:
    """Says after how many seconds a silent client is probed, and after how many it is closed. 0 means never."""

    def __init__(self, keepalive_s: int = KEEPALIVE_S, timeout_s: int = 0) -> None:
        self.keepalive_s = keepalive_s
        self.timeout_s = timeout_s
        self._keepalive_watchers: list[Callable[[], None]] = []

    def set_timeout(self, timeout_s: int) -> None:
        self.timeout_s = timeout_s

    def set_keepalive(self, keepalive_s: int) -> None:
        self.keepalive_s = keepalive_s
        for watcher in self._keepalive_watchers:
            watcher()

    def watch_keepalive(self, watcher: Callable[[], None]) -> None:
        """Calls `watcher` after each change of `keepalive_s`."""
        self._keepalive_watchers.append(watcher)
