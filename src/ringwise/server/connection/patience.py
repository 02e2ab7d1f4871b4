"""Tells whether a client has given up its writes (R22). Such a client may write the same keys again through another node.

Only a client that has closed its connection has given up. But a close looks like that of a loader, which shuts its sending side
and still reads. The two differ when a reply reaches them: the system of a client that is gone resets the connection.

    the client has closed, and its write …
    … has waited while the client was there, or for half a request timeout ─▶ the write is abandoned
    … was sent before or during a pause of this node ───────────────────────▶ it is abandoned, with all that follows
    … has not begun, because it waits behind the client's own commands ─────▶ it is held while their replies travel,
                                                                              and abandoned after a reset

Invariant: a delay of this node never makes a client that has closed at once look like one that has waited. The node has to
have seen the connection open during the wait.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from typing import NamedTuple, Protocol

from ringwise.server.connection.transport import OPEN, RESET, SHUT
from ringwise.server.node_interface import Node

WAITING_MS = 100  # A client that is still connected after so long without a reply waits for one.
FRESH_MS = 100  # For so long after they have arrived, commands begin even if their client is gone.
HOLD_MS = 100  # A close follows its data within this time, and a reset follows the reply that has caused it.
UNHEALTHY_TIMEOUTS = 0.5  # No write waits for so many request timeouts in a healthy cluster.


class Replies(Protocol):
    """The replies of a connection (reply_queue.py)."""

    @property
    def flushed_ms(self) -> float: ...
    @property
    def muted(self) -> float: ...


class _OneAtATime(NamedTuple):
    """The replies of a connection without a pipeline."""

    flushed_ms: float = -inf
    muted: float = 0


class Patience:
    """Judges whether the client of one connection has given up. The connection was opened at `opened_ms` or later."""

    __slots__ = (
        "_client_end",
        "_ends_with",
        "_held_until_ms",
        "_is_probed",
        "_limit_ms",
        "_node",
        "_now",
        "_replies",
        "_seen_open_ms",
        "fresh_until_ms",
        "has_left",
        "is_waiting",
    )

    def __init__(
        self, node: Node, opened_ms: float, client_end: Callable[[], int], replies: Replies | None = None
    ) -> None:
        self._node = node
        self._now = node.now
        self._client_end = client_end
        self._replies = replies or _OneAtATime()
        self._limit_ms = UNHEALTHY_TIMEOUTS * node.config.request_timeout_ms
        self._seen_open_ms = opened_ms  # Pauses that ended before this time do not concern the connection.
        self._held_until_ms = 0.0  # No write begins until then. It is 0 without a hold.
        # The client has left if its socket is in this state, or a worse one, when the hold ends.
        self._ends_with = RESET
        self._is_probed = False  # A reply has tested whether a client that has closed still reads.
        self.fresh_until_ms = -inf  # The commands that wait need no look at the socket until then.
        self.is_waiting = False  # The client was seen to wait for its next reply.
        self.has_left = False  # The client has given up, so none of its writes may begin any more.

    # What happens on the connection.

    def note_input(self) -> None:
        """Notes that commands have just arrived, and that no earlier ones wait to begin."""
        # hot path
        if not (self.has_left or self._held_until_ms):
            self.fresh_until_ms = self._now.now_ms + FRESH_MS

    def watch(self, began_ms: float) -> None:
        """Sets `is_waiting` if the client is still connected after `WAITING_MS` without a reply."""
        if not self.is_waiting and self._now.now_ms - max(began_ms, self._replies.flushed_ms) >= WAITING_MS:
            self.is_waiting = not self._wants_no_replies and self._client_end() == OPEN

    def note_reply(self) -> None:
        """Notes that a client that `is_waiting` gets a reply. If it has closed, the reply tests whether it still reads."""
        if self._client_end() == OPEN:
            self.is_waiting = False
        elif not self._is_probed:
            self._probe()

    def end_wait(self) -> None:
        """Notes that the client's wait is over without a reply. If it has closed during the wait, it has left."""
        if self.is_waiting and not self._is_probed:
            self._leave_if(SHUT)
            self.is_waiting = False

    def note_refusal(self, began_ms: float) -> None:
        """Checks whether the client has left, before refused writes are tried again. The writes began at `began_ms`, and the
        client has not been told of the refusal.
        """
        if self.has_given_up(began_ms):
            self._leave_if(SHUT)

    # Writes that have not begun.

    def is_in_doubt(self) -> bool:
        """Returns whether the client may have left, so that `delay_ms` has to be asked before the next write begins."""
        return bool(self.has_left or self._held_until_ms or self._may_be_old() or self._stale_end() != OPEN)

    def delay_ms(self, *, expects_reply: bool = False) -> float:
        """Returns how long to hold the next write before calling this again. At 0, the write begins, unless the client
        `has_left`. `expects_reply` says that an earlier command's reply is still to be sent, which will show whether the
        client reads.
        """
        now = self._now
        if self._may_be_old():
            # The close of a request that was there at the end of the pause may have been lost without it.
            was_there = self.fresh_until_ms - FRESH_MS < now.pause_ended_ms + HOLD_MS
            if was_there and now.now_ms + HOLD_MS < now.closes_until_ms:
                return HOLD_MS / 2
            self._seen_open_ms = self._now.now_ms
            self._hold(SHUT)
        self._end_hold()
        if not (self.has_left or self._held_until_ms) and (end := self._stale_end()) != OPEN:
            if end == RESET:
                self._leave_if(RESET)
            elif self.is_waiting and expects_reply:
                return HOLD_MS
            elif self.is_waiting:
                self.end_wait()
            elif not self._is_probed and self._replies.flushed_ms > -inf:
                self._probe()
        return 0.0 if self.has_left else max(0.0, self._held_until_ms - self._now.now_ms)

    def _may_be_old(self) -> bool:
        """Returns whether the next write may date from before the end of this node's last pause, with no sign since then that
        the client is still there.
        """
        now = self._now
        is_near = now.now_ms < now.old_input_until_ms or self.fresh_until_ms < now.pause_ended_ms
        return is_near and self._seen_open_ms < now.pause_ended_ms

    def _stale_end(self) -> int:
        """Returns the state of the client's end of the socket: OPEN, SHUT or RESET. It returns OPEN without looking if the
        waiting commands have only just arrived, or if the client has turned replies off.
        """
        return OPEN if self._now.now_ms < self.fresh_until_ms or self._wants_no_replies else self._client_end()

    @property
    def _wants_no_replies(self) -> bool:
        return self._replies.muted == inf

    def _probe(self) -> None:
        self._is_probed = True
        self._hold(self._ends_with if self._held_until_ms else RESET)

    def _hold(self, ends_with: int) -> None:
        self._held_until_ms = self._now.now_ms + HOLD_MS
        self._ends_with = ends_with
        self.fresh_until_ms = -inf

    def _end_hold(self) -> None:
        if 0 < self._held_until_ms <= self._now.now_ms:
            self._held_until_ms = 0.0
            self._leave_if(self._ends_with)
            self.is_waiting &= not self._is_probed

    def _leave_if(self, end: int) -> None:
        if self._client_end() >= end:
            self.has_left = True
            self.fresh_until_ms = -inf

    # Writes that have begun.

    def has_given_up(self, began_ms: float) -> bool:
        """Returns whether the client has given up, or may turn out to have given up, a write that began at `began_ms`. The answer
        does not bind the connection's later writes, because this write may be running already, and succeed.
        """
        # hot path
        now = self._now
        if began_ms < now.pause_ended_ms and now.now_ms < now.closes_until_ms:
            return True  # Its close may be under way, so the write is held (core/local/abandoned_writes.py).
        if self.is_waiting:
            self._end_hold()
        has_waited = (
            self.is_waiting
            or began_ms < now.pause_ended_ms
            or (now.now_ms - began_ms > self._limit_ms and self._has_waited_long(began_ms))
        )
        return self.has_left or (has_waited and self._client_end() != OPEN)

    def _has_waited_long(self, began_ms: float) -> bool:
        """Returns whether a write has waited for longer than any does in a healthy cluster. Time behind the client's own earlier
        commands or behind long steps does not count, nor does time in which this node was slow or paused.
        """
        now = self._now
        since_ms = self._node.shared.long_steps.any_since_ms(max(began_ms, self._replies.flushed_ms))
        is_long = now.now_ms - since_ms > self._limit_ms * now.slowness
        return is_long and not now.was_paused_since(since_ms, self._limit_ms)
