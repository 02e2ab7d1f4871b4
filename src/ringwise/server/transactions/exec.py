"""EXEC runs the commands of a MULTI in their order, and collects the replies.

    DEL h    SET x 1    HSET h f 1    MGET x y    INCR x    INCR x
    └────────── one step ──┘          two groups  └─ one step ─┘

The commands of one group are a transaction of their own (one_step.py), which begins at the place of the first one. It ends before
a command that also uses another group, or concerns all keys. Every other command runs as if it had been sent alone.
If the commands of a group cannot be one step, each key at the level `linearizable` counts as a group of its own.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import NamedTuple

from ringwise.server.access.screening import screen_transaction
from ringwise.server.connection.command_queue import Watch
from ringwise.server.connection.order import Order, TransactionOrder
from ringwise.server.connection.reply_batch import ReplyBatch
from ringwise.server.errors import CommandError
from ringwise.server.execute.call import Call
from ringwise.server.execute.function import Function
from ringwise.server.execute.long_replies import REPLY_BYTES_MAX
from ringwise.server.execute.plan import ANSWERED, PlanView
from ringwise.server.transactions.one_step import CHANGE_THE_MEANING, Known, OneStep
from ringwise.wire.replies import Value, error
from ringwise.wire.resp import Request

ABORTED = "EXECABORT Transaction discarded because of previous errors."
EXEC_SWITCHED_OFF = (
    "ERR EXEC without MULTI, which is switched off on this node (rw.multi no): what was sent between the two has run, command by "
    "command; with redis-py, call pipeline(transaction=False)"
)
# Commands of a batch that are under way at once, since their values are in memory before their sizes are known. As many begin in
# one turn; then other connections are served.
UNDER_WAY_MAX = 256
JOB_COMMANDS_MAX = 32  # a longer MULTI is not taken for one that moves a job (R19)
# Replies beyond the limit are errors; the batch goes on, since its writes cannot be undone.
TOO_LONG = error(f"ERR the replies of this batch have more than {REPLY_BYTES_MAX} bytes; ask for less at once")
TOO_LONG_WRITTEN = error(
    f"UNKNOWN outcome: the command has run, but the replies of this batch have more than {REPLY_BYTES_MAX} bytes"
)
# If one reply of a batch begins so, redis-py in cluster mode sends the whole batch again, with the writes that were applied.
REPEATS_BATCH = b"-CLUSTERDOWN "
REFUSED_ALONE = b"-ERR this command was refused, but others of its batch may have been applied: "


class _Stage(NamedTuple):
    """The commands up to one that concerns all keys, or changes the meaning of later ones. All numbers are positions."""

    end: int
    groups: Mapping[int, list[int]] = {}  # of commands that share a step: at one of them all, and at the others none
    waiting: frozenset[int] = frozenset()  # they begin when all that began before has ended
    used: frozenset[object] = frozenset()  # groups, each with its bucket
    is_cut: bool = False  # its last command concerns all keys of a grouped bucket, and cannot be in their step


def _stage_from(call: Call, commands: Sequence[Request], start: int, linearizable: Collection[bytes]) -> _Stage:
    """It may pause."""
    bucket, slices = call.client.node.bucket, call.node.slices
    open_: dict[object, list[int]] = {}  # by group
    spanned: set[object] = set()
    was_linearizable = False
    groups: dict[int, list[int]] = {}
    waiting: set[int] = set()
    is_cut = False
    for at in range(start, len(commands)):
        slices.check()
        command, line = call.table.innermost(commands[at])
        assert command is not None, "or it would not have been queued"
        keys, is_function = command.keys_of(line), isinstance(command.handler, Function)
        if isinstance(command.handler, Function) and command.handler.finds_keys(line):
            keys = []  # so it ends the stage, as KEYS does
        names = {(key,) if key in linearizable else bucket.group_of(key) for key in keys}
        if linearizable and not names <= open_.keys() and was_linearizable != (tuple in map(type, names)):
            was_linearizable = not was_linearizable
            waiting.add(at)  # so a lock is released after the writes before it
        elif at == len(commands) - 1 and command.name in ("del", "unlink"):
            waiting.add(at)  # and so is an ordinary one, such as the claim of a worker on its job
        if is_function and (len(names) == 1 or (bucket.grouped and not names)):
            members = open_.setdefault(name := names.pop() if names else b"", [])
            members.append(at)
            if len(members) > 1 and type(name) is tuple:  # its last command may release a lock
                groups[members[-2]], groups[at] = [], members
                waiting.add(at)
            elif len(members) > 1:
                groups[members[0]], groups[at] = members, []
                waiting.update(members[:1] if name in spanned or start else ())
        elif names:
            spanned |= names
            if max([len(open_.pop(name, ())) for name in names]) > 1:
                waiting.add(at)
        elif (
            command.is_script
            or command.name in CHANGE_THE_MEANING
            or (command.barrier and command.group != "pubsub" and command.name != "wait")
        ):
            waiting.update([at] if groups else ())
            is_cut = bucket.grouped and command.name not in CHANGE_THE_MEANING
            break
    used = frozenset([(bucket.number, name) for name in open_.keys() | ({b""} if is_cut else set())])
    return _Stage(at + 1, groups, frozenset(waiting), used, is_cut and bool(open_))


class Batch(ReplyBatch):
    """The reply slots of some commands. It runs each as soon as connection/order.py allows it."""

    _may_divide = True  # into the commands of each group

    def __init__(self, call: Call, commands: list[Request]) -> None:
        super().__init__(call.client, len(commands), commands)
        self._call = call
        self._commands = commands

    def begin(self, watch: Watch | None = None) -> None:
        """Runs the commands as one step, if they are one. Otherwise, those of each group."""
        self._next = self._under_way = 0
        self._order = TransactionOrder()
        self._order.is_of_long_multi = self._call.order.is_of_long_multi or len(self._commands) > JOB_COMMANDS_MAX
        self._stage = _Stage(len(self._commands))
        self._running = False
        self._resumes = False  # in a coming turn
        self._known: Known = {}
        self._linearizable: Collection[bytes] = ()
        self._used: set[object] | None = set()  # by the stages so far; None: they have divided a group
        PlanView.of(self._call).start(self._begin, watch)

    def _begin(self, view: PlanView, watch: Watch | None) -> Value:
        step = view.at_length(OneStep, self._call, watch, self._commands, self._may_divide)
        if step.run(view, self._go_on_with):
            return ANSWERED
        if watch is not None:
            raise step.refusal(watch.bucket)
        if step.apart or (self._may_divide and (step.spans or not step.is_whole)):
            self._stage, self._linearizable = _Stage(0), step.apart
        self._run_ready()
        return ANSWERED

    def _go_on_with(self, known: Known) -> None:
        """The step has ended, with the replies to the commands at these positions. Mostly, these are all."""
        replies = [(at, reply) for at, reply in known.items() if isinstance(reply, bytes)]
        if len(replies) == len(self._commands) <= UNDER_WAY_MAX:
            for at, reply in replies:
                self.keep(at, reply)
            self._end()
        else:
            self._known = known
            self._run_ready()

    def _run_ready(self) -> None:
        """Runs commands until one has to wait."""
        if self._running or self._resumes:
            return
        self._running = True
        last = self._next + UNDER_WAY_MAX
        try:
            while self._next < len(self._commands) and not self._resumes:
                if self._next == last:
                    self._resumes = True
                    self.client.in_next_turn(self._resume)
                elif self._next == self._stage.end:
                    self._resumes = True
                    PlanView.of(self._call).start(self._find_stage)
                elif not self._run_next():
                    break
        except Exception as mistake:
            self.client.crash(mistake)
            return  # `_running` stays set, so the rest of the batch is never run
        self._running = False
        if self._next == len(self._commands) and not self._under_way:
            self._end()

    def _find_stage(self, view: PlanView) -> Value:
        self._stage = view.at_length(_stage_from, self._call, self._commands, self._next, self._linearizable)
        if self._used is not None and not self._linearizable:
            if self._stage.is_cut or not self._used.isdisjoint(self._stage.used):
                self._used = None
                self.client.clients.note_parts(self.client.address)
            else:
                self._used |= self._stage.used
        self._resume()
        return ANSWERED

    def _run_next(self) -> bool:
        """Returns False if it has to wait."""
        at, client, table = self._next, self.client, self._call.table
        members = self._stage.groups.get(at)
        if members == []:
            self._next += 1
            return True
        if self._under_way >= (1 if at in self._stage.waiting else UNDER_WAY_MAX):
            return False
        if members is None:
            command, line = table.innermost(self._commands[at])
            assert command is not None, "or it would not have been queued"
            if not self._order.admits(command, line, self, not self._under_way):
                return False
        self._next += 1
        self._under_way += 1
        if members is not None:
            _Part(self, self._call, members).begin()
        elif (known := self._known.get(at)) is None:
            table.run(client, self._commands[at], client.level, self, at, self._order)
        elif isinstance(known, bytes):
            self.fill(at, known)
        else:
            self._resumes = True
            PlanView.of(self._call).start(self._fill_at_length, at, known)
        return True

    def _fill_at_length(self, view: PlanView, at: int, read: Callable[[], bytes]) -> Value:
        self.fill(at, read())
        self._resume()
        return ANSWERED

    def _resume(self) -> None:
        self._resumes = False
        self._run_ready()

    def fill(self, index: int, reply: bytes) -> None:
        self.keep(index, reply)
        self.count_ended()

    def count_ended(self) -> None:
        """A command has ended, or all commands of a group."""
        self._under_way -= 1
        self._run_ready()

    def keep(self, index: int, reply: bytes) -> None:
        raise NotImplementedError

    def _end(self) -> None:
        raise NotImplementedError


class Transaction(Batch):
    """All commands of a MULTI. It answers the EXEC."""

    _size = 0  # of the replies, in bytes

    def keep(self, index: int, reply: bytes) -> None:
        self._size += len(reply)
        if reply[:1] == b"-":
            self.client.clients.errors.note(reply, self._commands[index])
            if reply.startswith(REPEATS_BATCH) and len(self._commands) > 1:
                reply = REFUSED_ALONE + reply[1:]
        elif self._size > REPLY_BYTES_MAX and len(reply) > len(
            TOO_LONG
        ):  # errors and short replies are kept: they tell outcomes
            command, _ = self._call.table.innermost(self._commands[index])
            reply = TOO_LONG if command is not None and command.only_reads else TOO_LONG_WRITTEN
        self.replies[index] = reply

    def _end(self) -> None:
        self._call.reply(b"*%d\r\n" % len(self.replies) + b"".join(self.replies))  # type: ignore[arg-type]


class _Part(Batch):
    """The commands of one group in a batch."""

    _may_divide = False

    def __init__(self, whole: Batch, call: Call, positions: list[int]) -> None:
        self._whole, self._positions = whole, positions
        client = call.client
        own = Call(client, client.node, call.table, call.command, call.arguments, client.level, self, -1, Order())
        own.order.is_of_long_multi = whole._order.is_of_long_multi
        super().__init__(own, [whole.requests[at] for at in positions])

    def fill(self, index: int, reply: bytes) -> None:
        """If the step fails, that is the reply to each of its commands."""
        if index >= 0:
            super().fill(index, reply)
            return
        for at in self._positions:
            self._whole.keep(at, reply)
        self._end()

    def keep(self, index: int, reply: bytes) -> None:
        self._whole.keep(self._positions[index], reply)

    def _end(self) -> None:
        self._whole.count_ended()


def exec_(call: Call) -> None:
    client = call.client
    queue, client.queue = client.queue, None
    if queue is None:
        # Libraries that send a whole batch at once show this error rather than MULTI's.
        raise CommandError("ERR EXEC without MULTI" if client.clients.multi else EXEC_SWITCHED_OFF)
    watched, client.watch = client.watch, None
    if queue.failed:
        raise CommandError(ABORTED)
    if client.is_screened:
        screen_transaction(client, call.table, queue.commands)
    call.hold_back_others()
    Transaction(call, queue.commands).begin(watched)
