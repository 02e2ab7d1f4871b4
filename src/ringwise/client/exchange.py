"""One call, from its requests to their outcomes, whichever node answers them.

    exchange = Exchange(commands, routing, deadline)
    while exchange.pending:
        pause = exchange.begin(now)                      # chooses a node: exchange.address, exchange.attempt_deadline
        ... send exchange.payload() to it, then exactly one of
        exchange.answered(replies)                       # every request has its reply
        exchange.lost(replies, error, now, sent=...)     # the connection failed, or the time of the attempt is over
        exchange.unsent(error)                           # nothing can be sent, to any node
        exchange.renew(now)                              # after any of the three

Rules
* A read that fails is sent to another node.
* A write is sent to another node if it certainly was not applied: it was never sent, or it was refused.
* A write that was sent and not answered may have been applied. It is not sent again, unless it counts once however often it is
  sent (`Command.idempotent`). If that is not answered in time either, its outcome remains unknown.
* Each node is asked once a round, for at most `ROUNDS` rounds with a pause between them, within the deadline.
* With `patience`, an attempt in which a command succeeds renews the rounds, and puts the deadline that many seconds off.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ringwise.client import errors
from ringwise.client.commands import Command
from ringwise.client.errors import RingwiseError
from ringwise.client.routing import Address, Routing

ROUNDS = 3
# The next calls avoid a node that was silent for so long. A shorter timeout says nothing about the node.
SILENT_S = 0.5


class Exchange[T]:
    """The commands of one call, with their outcomes so far."""

    def __init__(
        self, commands: Sequence[Command[T]], routing: Routing, deadline: float, patience: float = 0.0
    ) -> None:
        self.pending = list(range(len(commands)))
        self.outcomes: list[T | RingwiseError] = [RingwiseError("not asked")] * len(commands)
        self.address: Address = ("", 0)
        self.attempt_deadline = deadline
        self._commands = commands
        self._routing = routing
        self._spread = routing.spread_reads and not any(command.write for command in commands)
        self.deadline = deadline
        self.patience = patience
        self._has_progressed = False  # since the last `renew`
        self._tried: set[Address] = set()
        self._rounds = 0
        self._last: dict[int, RingwiseError] = {}  # why a pending command has not succeeded yet
        self._begun = 0.0

    def begin(self, now: float) -> float:
        """Chooses the node for the next attempt, and returns the seconds to wait before it. If no attempt is left, each pending
        command gets its last error as its outcome, and `pending` becomes empty.
        """
        pause = 0.0
        address = self._routing.pick(now, self._tried, self._spread)
        if address is None:
            self._rounds += 1
            pause = self._routing.pause(self._rounds)
            self._tried.clear()
            address = self._routing.pick(now, self._tried, self._spread)
        if address is None or self._rounds == ROUNDS or now + pause >= self.deadline:
            self._give_up(now)
            return 0.0
        self._tried.add(address)
        self.address = address
        self._begun = now + pause
        # A call that may be repeated leaves time for another node, in case this one is silent.
        first = self._commands[self.pending[0]]
        repeatable = not first.write or first.idempotent
        others = len(self._tried) < len(self._routing.addresses)
        left = self.deadline - self._begun
        is_shared = repeatable and others and first.wait < left
        self.attempt_deadline = self._begun + (left + first.wait) / 2 if is_shared else self.deadline
        return pause

    def renew(self, now: float) -> None:
        """Gives a call with `patience` its time and its rounds anew, if a command has succeeded in the last attempt."""
        if self._has_progressed and self.patience > 0:
            self.deadline = now + self.patience
            self._rounds = 0
        self._has_progressed = False

    @property
    def connect_deadline(self) -> float:
        """Returns when the connection must be open: after half of the time left, so that another node can still be tried."""
        return self._begun + (self.deadline - self._begun) / 2

    @property
    def queued(self) -> Sequence[Command[Any]] | None:
        """Returns the commands of the transaction if the call is an EXEC, and otherwise None."""
        return self._commands[0].queued

    def payload(self) -> bytes:
        if len(self.pending) == 1:
            return self._commands[self.pending[0]].wire
        return b"".join([self._commands[index].wire for index in self.pending])

    def answered(self, replies: Sequence[Any]) -> None:
        """Records the replies to all pending commands. A command stays pending if it failed and another attempt may succeed."""
        self._routing.answered(self.address, self._spread)
        self.pending = self._apply_replies(replies)

    def lost(self, replies: Sequence[Any], cause: BaseException, now: float, *, sent: bool) -> None:
        """Notes that the connection has failed, timed out or not opened, after the first pending commands got `replies`. `sent`
        says whether any byte of the commands was sent.
        """
        timed_out = isinstance(cause, TimeoutError)
        if not timed_out or now - self._begun >= SILENT_S:
            self._routing.failed(self.address, now)
        unanswered = self.pending[len(replies) :]
        again = self._apply_replies(replies)
        where = f"{self.address[0]}:{self.address[1]}"
        what = f"no answer in {now - self._begun:.3g} s" if timed_out else str(cause) or type(cause).__name__
        for index in unanswered:
            if sent and self._commands[index].write:
                unknown = errors.WriteTimedOut if timed_out else errors.UnknownOutcome
                error = unknown(
                    f"{where}: {what}; the write had been sent and may have been applied: read before writing again"
                )
                if not self._commands[index].idempotent:
                    self.outcomes[index] = error
                    continue
                self._last[index] = error
            # A refusal says more than a dead node, and a write that may have been applied remains so.
            elif not isinstance(self._last.get(index), (errors.Refused, errors.UnknownOutcome)):
                kind = errors.TimedOut if timed_out else errors.ConnectionFailed
                self._last[index] = kind(f"{where}: {what}")
                self._last[index].__cause__ = cause
            again.append(index)
        self.pending = again

    def unsent(self, error: RingwiseError) -> None:
        """Ends all pending commands with their earlier error, or else with `error`. That is not raised, since earlier batches of
        the call may have been applied.
        """
        for index in self.pending:
            self.outcomes[index] = self._last.get(index, error)
        self.pending = []

    def _apply_replies(self, replies: Sequence[Any]) -> list[int]:
        """Notes the outcomes of the first pending commands, and returns the indexes of those that are to be sent again."""
        again: list[int] = []
        for index, reply in zip(self.pending, replies, strict=False):
            command = self._commands[index]
            outcome = command.outcome(reply)
            earlier = self._last.get(index)
            # Where an earlier attempt may have been applied, a later refusal does not change that.
            unknown = earlier if isinstance(earlier, errors.UnknownOutcome) else None
            if not isinstance(outcome, RingwiseError):
                self.outcomes[index] = outcome
                self._has_progressed = True
                continue
            is_safe_to_repeat = command.idempotent and isinstance(outcome, errors.UnknownOutcome)
            if errors.elsewhere_may_help(outcome) or is_safe_to_repeat:
                self._last[index] = unknown or outcome
                again.append(index)
            else:
                self.outcomes[index] = unknown or outcome
        return again

    def _give_up(self, now: float) -> None:
        for index in self.pending:
            error = self._last.get(index)
            if error is None:
                error = errors.TimedOut("the time was over before a node could be asked; nothing was sent")
            self.outcomes[index] = error
        self.pending = []
