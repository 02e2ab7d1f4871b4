"""Lets a command wait until it finds something (R14). Inside MULTI or a script, it is tried once.

try ─▶ a reply ─▶ the client gets it; if it has gone meanwhile, the members are put back
  ▲ └▶ null ─▶ in line (core/updates/waiters.py) ─▶ the timeout ─▶ null
  └────────────── woken ◀─┘

If too few owners acknowledge a pop, an error would lose its members. So the client waits until enough owners have the change.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from math import inf

from msgspec import Struct

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.data.types.or_map import Kind
from ringwise.core.data.types.sorted_set import score_of
from ringwise.core.errors import Busy, Failure, NotAllowed, QuorumNotReached, UnknownOutcome, as_unknown
from ringwise.core.operations.table import READ_LATEST, Step
from ringwise.core.sink import Then
from ringwise.core.updates.waiters import QUIET_MS
from ringwise.server.connection.order import Order
from ringwise.server.connection.reply_batch import ReplySink
from ringwise.server.errors import CommandError
from ringwise.server.execute.call import Call
from ringwise.wire.replies import NULL, NULL_ARRAY, error
from ringwise.wire.resp import Request

TIMER_MS_MAX = 1_100  # timers cannot be cancelled, so longer ones would keep the commands that were answered
CONFIRM_PAUSE_MS = 100
TIMEOUT_GRID_MS = 100  # long waits end together, so their replies and the next commands of their clients share turns
_NOTHING = {NULL[2], NULL[3], NULL_ARRAY[2]}
_PASSING = {Busy.code, QuorumNotReached.code, UnknownOutcome.code}


class Wait(Struct):
    keys: Sequence[bytes]
    kind: Kind
    timeout_ms: float
    undo: Callable[[bytes], Request] | None = None  # the command that puts back what a reply has
    wanted: Callable[[], Sequence[str]] | None = None  # what it waits for in each stream, known after the first try
    is_known: bool = False  # `wanted` is known even before the first try.
    # This is set if the command waits behind `$` in all its streams. It is told where these streams end.
    set_ends: Callable[[list[str]], None] | None = None


def timeout_in(text: bytes) -> float:
    """Parses a timeout in seconds, and returns it in milliseconds. A timeout of 0 gives infinity."""
    seconds = score_of(text)
    if seconds is None:
        raise CommandError("ERR timeout is not a float or out of range")
    if seconds < 0:
        raise CommandError("ERR timeout is negative")
    if seconds * 1000 >= 2**63:
        raise CommandError("ERR timeout is out of range")
    return seconds * 1000 or inf


class _Try(Call):
    """The call for one try of a blocking command."""

    batch: Blocked

    @property
    def is_queued(self) -> bool:
        """Returns False, because a try is never part of a MULTI."""
        return False

    def wants_receipt(self) -> bool:
        return self.batch.takes or super().wants_receipt()

    def for_long_reply(self) -> Call:
        return self.batch.leave()

    def may_hold_on(self) -> bool:
        return True

    def holds_on(self, index: int, deliver: Callable[[], None]) -> bool:
        """Keeps the client waiting, instead of failing, when too few owners have acknowledged a pop. It calls `deliver` once
        enough owners have the change. Returns False and does nothing unless the command takes members and its level is
        sloppy.
        """
        if is_held := self.batch.takes and self.level.sloppy:
            self._confirm([key for key in self.batch.keys if self._is_owner(key)], deliver)
        return is_held

    def _is_owner(self, key: bytes) -> bool:
        return self.node.id in self.node.topology.serving[self.node.bucket.slot_of(key)]

    def _confirm(self, keys: list[bytes], deliver: Callable[[], None]) -> None:
        """Brings each key to enough owners by a step that changes nothing (R11), and then calls `deliver`."""

        def failed(failure: Failure) -> None:
            if self.client.transport.closing or failure.code not in _PASSING:
                self.fail(as_unknown(failure))
            else:
                self.node.after(CONFIRM_PAUSE_MS, partial(self._confirm, keys, deliver))

        if keys:
            self.node.run(
                keys[0], Step(READ_LATEST), self.level, Then(lambda _: self._confirm(keys[1:], deliver), failed), 0
            )
        else:
            deliver()


class Blocked(ReplySink):
    """A blocking command that is under way. It is also the sink for the reply of each try."""

    def __init__(self, function: Callable[[Call], object], call: Call, wait: Wait) -> None:
        self.client = call.client
        self._function = function
        self._call = call
        self._undo = wait.undo
        self.keys = list(wait.keys)
        self._wait_for = wait
        self.takes = wait.undo is not None
        self._end_ms = call.node.now.now_ms + wait.timeout_ms
        if QUIET_MS <= wait.timeout_ms < inf:
            self._end_ms += -self._end_ms % TIMEOUT_GRID_MS
        self.is_waiting = self.is_trying = self.has_tried = False
        self._gave_way = False  # It has queued behind earlier waiters without a try. They may have gone since.
        self._is_woken = False  # It was woken during a try, which may have read too early.
        self._last_reply: bytes | None = None  # for the client, unless the try finds something
        self.read_bytes = 0  # So much of later commands has been read (server/connection/session.py).
        call.hold_back_others()
        self.client.replies.set_blocked(self)
        self._note_consumer()
        waiters = call.node.waiters
        self._asks_for_ends = False
        if wait.timeout_ms >= QUIET_MS and call.level.sloppy and self._joins_quiet_lines():
            self._wait()
        elif wait.wanted is not None:
            self.wake()
        elif waiters.is_late(self):
            self._gave_way = True
            waiters.add(self)
            self._wait()
        else:
            self.wake()

    def _note_consumer(self) -> None:
        """Notes that the bucket is a task queue, so that its forwarded list commands get receipts (R19)."""
        if self._wait_for.wanted is None:
            self._call.node.forwarding.receipts.queues.add(self.bucket.number)

    def _joins_quiet_lines(self) -> bool:
        wait = self._wait_for
        node = self._call.node
        if wait.set_ends is not None:
            self._asks_for_ends = node.waiters.add_at_ends(self, partial(self._take_ends, wait.set_ends))
            return self._asks_for_ends
        return (wait.wanted is None or wait.is_known) and node.waiters.add_if_quiet(self)

    def _take_ends(self, set_ends: Callable[[list[str]], None], roles: list[str] | None) -> None:
        if not (self._asks_for_ends and self.is_waiting):
            return
        if roles is None:
            self.wake()
        else:
            self._asks_for_ends = False
            set_ends(roles)

    @property
    def bucket(self) -> Bucket:
        return self.client.node.bucket

    def is_abandoned(self, index: int) -> bool:
        """Returns False, because a try always runs to its end. If the client has left, `fill` puts back what was taken."""
        return False

    def note_read(self, size_bytes: int) -> None:
        self.read_bytes += size_bytes

    def roles(self) -> Sequence[str]:
        wait = self._wait_for
        return [wait.kind.entry] * len(self.keys) if wait.wanted is None else wait.wanted()

    def wake(self) -> None:
        if self._asks_for_ends:  # its try finds them, and they may be those of other lines
            self._asks_for_ends = self.is_waiting = False
            self._call.node.waiters.remove(self)
        self._is_woken = self.is_trying
        if self.client.transport.closing:
            self.end()
        elif not self.is_trying:
            self.is_trying = self.has_tried = True
            self._try()

    def _try(self) -> None:
        self._note_consumer()
        first = self._call
        call = _Try(
            self.client, self.client.node, first.table, first.command, first.arguments, first.level, self, 0, Order()
        )
        try:
            self._function(call)
        except Failure as failure:
            call.fail(failure)
        except Exception as mistake:
            self.client.transport.crash(mistake)

    def fill(self, index: int, reply: bytes) -> None:
        assert self.is_trying
        self.is_trying = False
        if reply not in _NOTHING:
            if self.client.transport.closing and self._undo is not None and reply[:1] != b"-":
                self._call.run_unheard(self._undo(reply))
                reply = NULL_ARRAY[self.client.protocol]
            self._answer(reply)
        elif self._last_reply is not None:
            self._answer(self._last_reply)
        elif not self.is_waiting:
            self._call.node.waiters.add(self)
            self._wait()
        elif self._is_woken:
            self.wake()

    def _wait(self) -> None:
        self.is_waiting = True
        self.client.permit.release()  # It waits for another client, so it must keep nobody out (B7).
        if self._end_ms != inf:
            self._check_time()

    def _check_time(self) -> None:
        node = self._call.node
        if self.is_waiting and (left_ms := self._end_ms - node.now.now_ms) > 0:
            node.after(min(left_ms, TIMER_MS_MAX), self._check_time)
        elif self.is_waiting and self._gave_way and not self.has_tried:
            self._last_reply = NULL_ARRAY[self.client.protocol]
            self.wake()
        elif self.is_waiting:
            self.end()

    def end(self, reply: bytes = b"") -> None:
        """Ends the wait, and answers with `reply`, or by default with null. If a try is under way and finds something, the
        client gets that result instead.
        """
        self._last_reply = reply or NULL_ARRAY[self.client.protocol]
        if not self.is_trying:
            self._answer(self._last_reply)

    def check_rights(self) -> None:
        """Ends the wait with an error if the client's user may no longer run this command."""
        call = self._call
        rights = self.client.login.rights
        if (denial := rights.denial(call.command, call.arguments, self.bucket.label)) is not None:
            self.end(error(NotAllowed(denial.text(rights.name)).reply()))

    def _answer(self, reply: bytes) -> None:
        self.leave().reply(reply)

    def leave(self) -> Call:
        """Stops waiting, and returns the original call, which the caller has to answer."""
        if self.is_waiting:
            self._call.node.waiters.remove(self)
        has_waited = self.is_waiting
        self.is_waiting = False
        self.client.replies.set_blocked(None)
        tracker = self.client.tracker
        if tracker is not None and has_waited and tracker.has_tracked_last and self._call.command.only_reads:
            tracker.tell(self.keys)  # R18: an invalidation may have passed this reply
        return self._call
