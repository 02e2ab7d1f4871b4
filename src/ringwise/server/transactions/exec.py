"""EXEC runs the commands of a MULTI as one transaction (one_step.py), and collects the replies.

If that is impossible, it is refused (R23). Only where availability was chosen, or very many keys are deleted, does it run them in
pieces (pieces.py), each of which is a transaction if it can be.

Invariant: a MULTI is cut only while it is certain that nothing of it has taken effect, or ever will.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from ringwise.core.fibers import Work, wait, wait_for_each
from ringwise.server.access.screening import screen_transaction
from ringwise.server.connection.command_queue import Watch
from ringwise.server.connection.order import Order
from ringwise.server.connection.reply_batch import ReplySink
from ringwise.server.errors import CommandError
from ringwise.server.execute.call import Call
from ringwise.server.execute.long_replies import REPLY_BYTES_MAX
from ringwise.server.execute.plan import ANSWERED, PlanView
from ringwise.server.transactions.one_step import Cut, Known, OneStep
from ringwise.server.transactions.pieces import Stage
from ringwise.wire.replies import NULL_ARRAY, Encoded, Value, error
from ringwise.wire.resp import Request

ABORTED = "EXECABORT Transaction discarded because of previous errors."
EXEC_SWITCHED_OFF = (
    "ERR EXEC without MULTI, which is switched off on this node (rw.multi no): what was sent between the two has run, command by "
    "command; with redis-py, call pipeline(transaction=False)"
)
# Commands of a batch that are under way at once, since their values are in memory before their sizes are known. As many begin in
# one turn; then other connections are served.
UNDER_WAY_MAX = 256
# Replies beyond the limit are errors; the batch goes on, since its writes cannot be undone.
TOO_LONG = error(f"ERR the replies of this batch have more than {REPLY_BYTES_MAX} bytes; ask for less at once")
TOO_LONG_WRITTEN = error(
    f"UNKNOWN outcome: the command has run, but the replies of this batch have more than {REPLY_BYTES_MAX} bytes"
)
# If one reply of a batch begins so, redis-py in cluster mode sends the whole batch again, with the writes that were applied.
REPEATS_BATCH = b"-CLUSTERDOWN "
REFUSED_ALONE = b"-ERR this command was refused, but others of its batch may have been applied: "


class Transaction(ReplySink):
    """The commands of a MULTI at EXEC, and their replies. Its methods run on fibers."""

    def __init__(self, call: Call, commands: list[Request]) -> None:
        self.client = call.client
        self.requests = commands
        self.replies: list[bytes | None] = [None] * len(commands)
        self._began_ms = call.client.now.now_ms
        self._call = call
        self._size = 0  # The replies have so many bytes.
        # Each running piece has the slots for its reply here, and the callback for its end.
        self._under_way: dict[int, tuple[Sequence[int], Work]] = {}
        self._begun = 0  # So many commands have begun since other connections were last served.

    def run(self, view: PlanView, watch: Watch | None) -> Value:
        try:
            if (known := view.at_length(OneStep, self._call, watch, self.requests, True).run(view)) is None:
                return Encoded(NULL_ARRAY[view.protocol])
        except Cut as cut:
            if cut.reason:
                self.client.clients.note_cut(self.client.transport.address, cut.reason)
            self._run_pieces(view)
        else:
            self._complete(range(len(self.requests)), known)
        return Encoded(b"*%d\r\n" % len(self.replies) + b"".join(self.replies))  # type: ignore[arg-type]

    def _complete(self, positions: Sequence[int], known: Known) -> None:
        """Stores the `known` replies of the commands at these positions, and runs the other commands one after another.
        `known` is indexed by a command's place in `positions`.
        """
        # hot path
        for number, at in enumerate(positions):
            if type(reply := known.get(number)) is bytes:
                self._keep(at, reply)
            elif reply is not None:
                self._keep(at, reply())  # type: ignore[operator]
            else:
                wait(partial(self._begin, [at]))
            if number % UNDER_WAY_MAX == UNDER_WAY_MAX - 1:
                self.client.transport.wait_for_next_turn(may_cancel=False)

    def _run_pieces(self, view: PlanView) -> None:
        start = 0
        while start < len(self.requests):
            stage = view.at_length(Stage, self._call, self.requests, start)
            for wave in view.at_length(stage.waves):
                for at in range(0, len(wave), UNDER_WAY_MAX):
                    self._run_together(wave[at : at + UNDER_WAY_MAX])
            start = stage.end

    def _run_together(self, pieces: list[list[int]]) -> None:
        if self._begun >= UNDER_WAY_MAX:
            self._begun = 0
            self.client.transport.wait_for_next_turn(may_cancel=False)
        self._begun += len(pieces)
        wait_for_each(lambda at, then: self._begin(pieces[at], then), range(len(pieces)), len(pieces))

    def _begin(self, positions: list[int], then: Work) -> None:
        """Starts the commands at these positions as one piece, and calls `then` when the piece is answered."""
        client = self.client
        call = self._call
        if len(positions) == 1:
            at = positions[0]
            self._under_way[at] = positions, then
            call.table.run(client, self.requests[at], client.level, self, at, Order())
        else:
            at = ~positions[0]
            self._under_way[at] = positions, then
            own = Call(client, client.node, call.table, call.command, call.arguments, client.level, self, at, Order())
            PlanView.of(own).start(self._run_piece, positions)

    def _run_piece(self, view: PlanView, positions: list[int]) -> Value:
        try:
            known = view.at_length(OneStep, view.call, None, [self.requests[at] for at in positions], False).run(view)
        except Cut:
            known = None
        self._complete(positions, known or {})
        self._under_way.pop(view.call.index)[1]()
        return ANSWERED

    def is_abandoned(self, index: int) -> bool:
        return self.client.permit.patience.has_given_up(self._began_ms)

    def fill(self, index: int, reply: bytes) -> None:
        """Stores the reply to a piece. If a piece of several commands has failed, each of them gets the error."""
        positions, then = self._under_way.pop(index)
        for at in positions:
            self._keep(at, reply)
        then()

    def _keep(self, index: int, reply: bytes) -> None:
        self._size += len(reply)
        if reply[:1] == b"-":
            self.client.clients.errors.note(reply, self.requests[index])
            if reply.startswith(REPEATS_BATCH) and len(self.requests) > 1:
                reply = REFUSED_ALONE + reply[1:]
        elif self._size > REPLY_BYTES_MAX and len(reply) > len(TOO_LONG):
            # Errors and short replies are kept, since they tell outcomes.
            command, _ = self._call.table.innermost(self.requests[index])
            reply = TOO_LONG if command is not None and command.only_reads else TOO_LONG_WRITTEN
        self.replies[index] = reply


def exec_(call: Call) -> None:
    client = call.client
    queue = client.multi.queue
    watched = client.multi.watch
    if queue is None:
        # Libraries that send a whole batch at once show this error rather than MULTI's.
        raise CommandError("ERR EXEC without MULTI" if client.clients.multi else EXEC_SWITCHED_OFF)
    client.multi.end()
    if queue.failed:
        raise CommandError(ABORTED)
    if client.paths.is_screened:
        screen_transaction(client, call.table, queue.commands)
    call.hold_back_others()
    PlanView.of(call).start(Transaction(call, queue.commands).run, watched)
