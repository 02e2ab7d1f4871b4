"""Tells whether a client may have given up its writes (R22). Such a client may write the same keys again through another node.

    the node has stood still          ─▶ what the client sent before is abandoned, and so is what its connection brings next
    the client waits, and then closes ─▶ all that it has sent is abandoned
    the client closes at once         ─▶ its writes go on, unless one of them has to wait for half a request timeout

Invariant: a delay of this node never makes a client that has closed at once look like one that has waited. The node has to
have seen the connection open during the wait.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf

from ringwise.server.node_interface import Node

WAITING_MS = 100  # A client that is still connected after so long without a reply waits for one.
UNHEALTHY_TIMEOUTS = 0.5  # No write waits for so many request timeouts in a healthy cluster.


class Patience:
    """Tells whether the client of one connection or HTTP request has given up waiting for its writes (R22).

    The connection has existed since `opened_ms` at the earliest. `answered_ms` returns the time at which one of its commands
    has last ended.
    """

    __slots__ = ("_answered_ms", "_has_closed", "_limit_ms", "_node", "_now", "_opened_ms", "has_left", "is_waiting")

    def __init__(
        self,
        node: Node,
        opened_ms: float,
        has_closed: Callable[[], bool],
        answered_ms: Callable[[], float] = lambda: -inf,
    ) -> None:
        self._node = node
        self._now = node.now
        self._opened_ms = opened_ms
        self._has_closed = has_closed
        self._limit_ms = UNHEALTHY_TIMEOUTS * node.config.request_timeout_ms
        self._answered_ms = answered_ms
        self.is_waiting = False  # The client was seen to wait for its next reply.
        self.has_left = False  # The client has given up, so none of its writes may begin any more.

    @property
    def may_bring_old_requests(self) -> bool:
        """Returns whether what arrives now may have been sent before or during a pause of this node."""
        now = self._now
        return now.now_ms < now.old_input_until_ms and self._opened_ms < now.pause_ended_ms

    def watch(self, began_ms: float) -> None:
        """Sets `is_waiting` if the client is still connected after `WAITING_MS` without a reply. `began_ms` is the time at
        which its commands began.
        """
        if not self.is_waiting and self._now.now_ms - max(began_ms, self._answered_ms()) >= WAITING_MS:
            self.is_waiting = not self._has_closed()

    def end_wait(self) -> None:
        """Notes that the client's wait for a reply is over. If the client was seen to wait and has closed its connection
        since, it counts as having given up (`has_left`).
        """
        self.has_left |= self.is_waiting and self._has_closed()
        self.is_waiting = False

    def has_given_up(self, began_ms: float) -> bool:
        """Returns whether the client may have given up a write that began at `began_ms`. That is so if the client has closed
        its connection after a wait, or if this node has paused since the write began.
        """
        # hot path
        now = self._now
        if self.is_waiting or (now.now_ms - began_ms > self._limit_ms and self._has_waited_long(began_ms)):
            self.has_left |= self._has_closed()
        return self.has_left or began_ms < now.pause_ended_ms

    def _has_waited_long(self, began_ms: float) -> bool:
        """Returns whether a write that began at `began_ms` has waited for longer than any write does in a healthy cluster.

        Time behind the client's own earlier commands or behind long steps does not count, nor does time in which this node
        was slow or paused.
        """
        now = self._now
        since_ms = self._node.long_steps.any_since_ms(max(began_ms, self._answered_ms()))
        is_long = now.now_ms - since_ms > self._limit_ms * now.slowness
        return is_long and not now.was_paused_since(since_ms, self._limit_ms)
