"""Takes a place for the commands of a connection, and gives it back (B7, admission_control.py).

A connection has its place until all that it has begun is answered. While others wait for one, it begins nothing more, so a long
pipeline waits again after each window.
"""

from __future__ import annotations

from itertools import islice, takewhile

from ringwise.server.connection.admission_control import Label
from ringwise.server.connection.pipeline import Pipeline
from ringwise.server.connection.reply_batch import ReplyBatch
from ringwise.wire.replies import error
from ringwise.wire.resp import Request

# So much is read behind a request that waits for a place, so that the node notices if its client leaves.
READ_AHEAD_BYTES = 16 * 1024
DROPPED = error(
    "TRYAGAIN this node is overloaded or has had to wait, and the client has closed its connection; nothing was done"
)


class Admitted(Pipeline):
    """A pipeline whose commands begin only while it has a place."""

    __slots__ = ("_has_hung_up", "_last_batch", "_read_ahead_bytes", "_refused", "_was_admitted")

    def _begin_admission(self) -> None:
        self._was_admitted = False  # It has got a place for which it had waited, and has not used it yet.
        self._has_hung_up = False
        self._refused = 0  # So many commands behind the backlog do not run, because their client has left.
        self._read_ahead_bytes = 0
        self._last_batch: ReplyBatch | None = None  # This is still under way, although the connection is closed.

    def _may_begin(self) -> bool:
        """Returns whether the backlog may go on. If not, `admit` or the next `flush` resumes it."""
        admission = self._admission
        if self in admission.waiting:
            return False
        was_admitted, self._was_admitted = self._was_admitted, False
        if self in self._holders and (admission.end_loan(self) or was_admitted or not admission.waiting):
            return True
        if admission.waiting and (self._batches or self._updating):
            return False
        admission.leave(self)
        if admission.enter(self):
            return True
        if self._has_hung_up:
            admission.note_hang_up(self)
        return False

    def _end_work(self) -> None:
        """All replies are written. A WATCH has begun a transaction, whose EXEC should not lose against further WATCHes."""
        has_begun = (
            self.watch is not None and self.now.now_ms < self.watch.since_ms + self.node.config.request_timeout_ms
        )
        if has_begun and self._admission.is_busy:
            self._admission.lend(self)
        elif not (self._updating or self._was_admitted):
            self._admission.leave(self)

    def _end_admission(self) -> None:
        """The connection is closed. It keeps its place while its commands run."""
        self._admission.withdraw(self)
        if self._batches and None in self._batches[-1].replies:
            self._last_batch = self._batches[-1]
            self._admission.lend(self)
        else:
            self._admission.leave(self)

    def _note_hang_up(self) -> None:
        """A blocking pop does not run any more, or its job would go to nobody. Nor does what follows it."""
        kept = [*takewhile(lambda request: not self._takes_blocking(request), self._backlog)]
        self._refused += len(self._backlog) - len(kept)
        self._backlog.clear()
        self._backlog.extend(kept)
        self._has_hung_up = True
        self._admission.note_hang_up(self)

    def _takes_blocking(self, request: Request) -> bool:
        command, _ = self._table.innermost(request)
        return command is not None and "blocking" in command.flags and not command.only_reads

    def _looks_for_hang_up(self) -> bool:
        return self in self._admission.waiting and not self._has_hung_up and self._read_ahead_bytes < READ_AHEAD_BYTES

    def leave_place(self) -> None:
        self._admission.leave(self)

    def label(self) -> Label:
        """A batch counts as its last command, such as EXEC, with the first argument of the last one that has any."""
        batch = self._holders.get(self)
        lines = batch.requests if isinstance(batch, ReplyBatch) else [*islice(self._backlog, max(1, self._window))]
        kind = ""
        for request in reversed(lines):
            command, line = self._table.innermost(request)
            kind = kind or ("unknown" if command is None else command.full_name)
            if len(line) > 1:
                return kind, line[1]
        return kind, b""

    def admit(self) -> None:
        self._was_admitted = True
        self.patience.end_wait()
        self._resume_later()

    def drop(self) -> None:
        """Drops all that the client has sent, so that its pipeline gets no gap. It may have closed only its sending side."""
        self.closing = True
        self._new_batch().fill(0, DROPPED * (len(self._backlog) + self._refused))
        self._backlog.clear()
