"""Recent replies to INFO, for programs that send it on each new connection, as WordPress's object cache does.

A reply costs more than a connection, and its count of keys asks all members. A token bucket tells such programs from
people and monitors, who get a new reply each time.
"""

from __future__ import annotations

from collections.abc import Hashable

BURST = 10  # new replies in a row
REFILL_MS = 2_000.0  # the time to earn one more token, and also the longest time for which a reply is reused


class InfoCache:
    """Keeps recent replies to INFO. Their key, the `variant`, has all that must not be stale, such as the client's buckets."""

    def __init__(self) -> None:
        self._replies: dict[Hashable, tuple[float, str]] = {}  # with the time when each was made
        self._full_at_ms = 0.0  # when the bucket has all its tokens again

    def get(self, variant: Hashable, now_ms: float) -> str | None:
        """Returns a cached reply if there is a recent one, and INFO comes so often that the token bucket is empty. Otherwise
        it returns None, and the caller makes a new reply.
        """
        made_ms, text = self._replies.get(variant, (0.0, None))
        has_token = self._full_at_ms - now_ms <= (BURST - 1) * REFILL_MS
        return None if has_token or now_ms >= made_ms + REFILL_MS else text

    def put(self, variant: Hashable, text: str, now_ms: float) -> None:
        """Stores a new reply, takes a token for it from the token bucket, and drops the replies that are too old."""
        self._full_at_ms = min(max(self._full_at_ms, now_ms) + REFILL_MS, now_ms + BURST * REFILL_MS)
        self._replies = {key: reply for key, reply in self._replies.items() if now_ms < reply[0] + REFILL_MS}
        self._replies[variant] = now_ms, text
