"""Takes a permit for the commands of a connection, and gives it back (B7, admission_control.py).

A connection has its permit until all that it has begun is answered. While others wait for one, it begins nothing more, so a long
pipeline waits again after each window.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice

from ringwise.server.access.rights import Row
from ringwise.server.connection.admission_control import AdmissionControl, Label
from ringwise.server.connection.backlog import Backlog
from ringwise.server.connection.order import Order
from ringwise.server.connection.patience import Patience
from ringwise.server.connection.reply_queue import Batch, ReplyQueue
from ringwise.wire.replies import error
from ringwise.wire.resp import Request

# So much is read behind a request that waits for a permit, so that the node notices if its client leaves.
READ_AHEAD_BYTES = 16 * 1024
DROPPED = error(
    "TRYAGAIN this node is overloaded or has had to wait, and the client has closed its connection; nothing was done"
)


class Permit:
    """One connection as an applicant of admission control."""

    __slots__ = (
        "_admission",
        "_backlog",
        "_has_hung_up",
        "_innermost",
        "_last_batch",
        "_replies",
        "_updating",
        "_was_admitted",
        "patience",
    )

    def __init__(
        self,
        admission: AdmissionControl,
        patience: Patience,
        backlog: Backlog,
        replies: ReplyQueue,
        order: Order,
        innermost: Callable[[Request], tuple[Row | None, Request]],
    ) -> None:
        self._admission = admission
        self.patience = patience
        self._backlog = backlog
        self._replies = replies
        self._updating = order.updating
        self._innermost = innermost
        self._was_admitted = False  # It has got a permit for which it had waited, and has not used it yet.
        self._has_hung_up = False
        self._last_batch: Batch | None = None  # This is still under way, although the connection is closed.

    @property
    def is_held(self) -> bool:
        return self in self._admission.holders

    def acquire(self) -> bool:
        """Tries to get or keep the permit, and returns whether the waiting commands may begin. If not, they resume later."""
        admission = self._admission
        if self in admission.waiting:
            return False
        was_admitted = self._was_admitted
        self._was_admitted = False
        if self in admission.holders and (admission.end_loan(self) or was_admitted or not admission.waiting):
            return True
        if admission.waiting and (self._replies.batches or self._updating):
            return False
        admission.leave(self)
        if admission.enter(self):
            return True
        if self._has_hung_up:
            admission.note_hang_up(self)
        return False

    def release(self) -> None:
        self._admission.leave(self)

    def lend(self) -> None:
        """Puts a time limit on the permit of a connection that waits for its client, or is closed."""
        self._admission.lend(self)

    def end_work(self, is_in_transaction: bool) -> None:
        """Gives the permit back after all replies. On a busy node, a transaction that has begun with WATCH keeps it for a while,
        so that its EXEC does not lose against further WATCHes.
        """
        if is_in_transaction and self._admission.is_busy:
            self.lend()
        elif not (self._updating or self._was_admitted):
            self.release()

    def note_hang_up(self) -> None:
        """Notes that the client has closed its sending side while commands wait. The first blocking pop in the backlog and
        all commands behind it are refused, because a popped job would go to nobody.
        """
        self._backlog.refuse_from(self._is_blocking_pop)
        self._has_hung_up = True
        self._admission.note_hang_up(self)

    @property
    def looks_for_hang_up(self) -> bool:
        """Returns whether to read the socket during the wait for a permit, so that the node notices if the client leaves."""
        is_waiting = self in self._admission.waiting
        return is_waiting and not self._has_hung_up and self._backlog.read_ahead_bytes < READ_AHEAD_BYTES

    def note_closed(self) -> None:
        """Releases the permit of a closed connection, or lends it while commands are still running."""
        self._admission.withdraw(self)
        if None in self._replies.newest():
            self._last_batch = self._replies.batches[-1]
            self.lend()
        else:
            self.release()

    def release_if_answered(self) -> None:
        """Gives the permit of a closed connection back if its last commands have ended."""
        if self._last_batch is None or None not in self._last_batch.replies:
            self.release()

    def _is_blocking_pop(self, request: Request) -> bool:
        command, _ = self._innermost(request)
        return command is not None and "blocking" in command.flags and not command.only_reads

    # What admission control calls.

    def label(self) -> Label:
        """Returns the kind and the key under which admission control counts the commands that run, or are next to run. The
        kind is the name of the last command. The key is the first argument of the last command that has arguments.
        """
        work = self._admission.holders.get(self)
        lines = None if work is None else work.requests
        if lines is None:
            lines = [*islice(self._backlog, max(1, self._replies.window.size))]
        kind = ""
        for request in reversed(lines):
            command, line = self._innermost(request)
            kind = kind or ("unknown" if command is None else command.full_name)
            if len(line) > 1:
                return kind, line[1]
        return kind, b""

    def admit(self) -> None:
        self._was_admitted = True
        self.patience.end_wait()
        self._backlog.resume_later()

    def drop(self) -> None:
        """Refuses all commands that have not begun, and ends the connection. The client may still be reading the errors."""
        self._replies.end_with(DROPPED * (len(self._backlog) + self._backlog.refused))
        self._backlog.clear()
