"""The state of a connection that the threaded and the asyncio client share. It does no I/O.

A connection serves one call at a time. Whatever ends a call before its last reply (a timeout, a cancellation, an exception)
leaves the connection unusable, and the pool closes it. So a reply can only ever reach the call that waits for it.
"""

from __future__ import annotations

import time
from math import inf
from typing import Any

import hiredis


class ConnectionState:
    """Parses and counts replies. `usable` is False from a request's first byte until its last reply, and after a close."""

    def __init__(self) -> None:
        self.usable = True
        self.greeted = False  # the node knows the password and the bucket
        self.in_multi = False  # the node may queue the next request instead of running it
        self.sent = False  # bytes of the last requests may have reached the node
        self.replies: list[Any] = []  # the replies to the last requests, as far as they have arrived
        self._expected = 0
        self._progress_at = -inf  # when the last reply arrived that is no error, while others were missing
        self._reader = hiredis.Reader()

    def _begin(self, expected: int) -> None:
        """Notes that `expected` requests are about to be sent."""
        self.usable = False
        self.sent = True
        self.replies = []
        self._expected = expected
        self._progress_at = -inf

    def _feed(self, data: bytes) -> bool:
        """Parses received bytes into `replies`, and returns whether all have arrived. Raises HiredisError for invalid bytes, and
        ConnectionAbortedError if more arrives than was asked for.
        """
        replies = self.replies
        known = len(replies)
        reader = self._reader
        reader.feed(data)
        try:
            while (reply := reader.gets()) is not False:
                replies.append(reply)
        except (TypeError, MemoryError) as error:  # a list as the key of a map, or an absurd length
            raise hiredis.ProtocolError(f"invalid reply: {error!r}") from error
        if len(replies) < self._expected:
            if not all(isinstance(reply, hiredis.ReplyError) for reply in replies[known:]):
                self._progress_at = time.monotonic()
            return False
        if len(replies) > self._expected or reader.has_data():
            raise ConnectionAbortedError("a reply that nobody had asked for")
        self.usable = True
        return True
