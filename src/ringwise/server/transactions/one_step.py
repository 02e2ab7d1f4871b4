"""A transaction as one step (R12, R17): isolated, all or nothing, and at one time. If it only reads a key, it is one read."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from itertools import compress, count, islice
from typing import TypeAlias

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import Level, covering
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.errors import Busy, Failure, NotHere, OverLimit
from ringwise.core.operations.group import no_step
from ringwise.core.sink import OWN_COPY
from ringwise.core.slices import paced_if_many
from ringwise.server.commands import pubsub
from ringwise.server.connection.command_queue import Watch
from ringwise.server.connection.order import Order
from ringwise.server.connection.reply_batch import ReplyBatch
from ringwise.server.errors import CommandError, is_refusal
from ringwise.server.execute.arguments import can_be
from ringwise.server.execute.call import Call, Command, level_in, parts_of_at
from ringwise.server.execute.function import Function, function_of
from ringwise.server.execute.group_step import ABSENT, Discarded, Result
from ringwise.server.execute.groups import is_one_group, may_cross, moves_across
from ringwise.server.execute.key_step import reply_to
from ringwise.server.execute.lines import Lines
from ringwise.server.execute.plan import PlanView
from ringwise.server.execute.publishing import channels_of, exclude_publishers, exclusion_for
from ringwise.server.execute.steps import NOT_ONE, level_to_write, run_step
from ringwise.server.execute.view import View, view_of
from ringwise.wire.replies import NULL_ARRAY, error, integer
from ringwise.wire.resp import Request

NOT_ONE_STEP = (
    "Transaction discarded because after WATCH it must be atomic: no command with a CONTEXT but without IFCURRENT, "
    "and all keys with one {hashtag}"
)
UNTIMED_MAX = 8  # commands that it takes without a look at the clock
CHANGE_THE_MEANING = frozenset(("select", "rw.consistency"))  # of later commands
_TIME = [b"EVAL_RO", b"return redis.call('time')", b"0"]  # as a line that every owner can run in a step

Known: TypeAlias = Mapping[int, bytes | Callable[[], bytes]]  # the replies so far, by position
Done: TypeAlias = Callable[[Known], None]


class OneStep:
    """Collects the commands of a transaction that are on keys. Others, such as PING, run afterwards. TIME is part of the
    step, and messages leave as soon as it is stored."""

    def __init__(self, call: Call, watch: Watch | None, commands: list[Request], may_span: bool) -> None:
        """It may pause. `may_span`: a command that reads one group and writes another makes it a step across groups."""
        self._call, self._watch = call, watch
        self._may_cross = (watch is not None or call.node.bucket.rules.atomic) and may_cross(call.client)
        self._may_span, self._commands = may_span and not self._may_cross, commands
        self.spans = False  # it crosses groups only for that reason, so it can also do without
        self._keys = dict.fromkeys(watch.fingerprints if watch else ())
        self._on_keys: list[tuple[Function, Request]] = []  # all but scripts
        self._levels: dict[int, Level] = {}
        self._level = call.client.level  # of the next command
        self._lines: dict[int, Request] = {}  # by position
        self._messages: dict[int, Request] = {}  # likewise, PUBLISH and SPUBLISH
        self._barrier_at = len(commands)  # the first SUBSCRIBE, WAIT or the like. No later message overtakes it
        self._replies: dict[int, bytes | Callable[[], bytes]] = {}
        self._limit: OverLimit | None = None  # that a script or a message meets before the step begins
        self._names: list[str] = []
        self._linearizable: set[bytes] = set()  # the keys that are known to be so
        self.apart: Collection[bytes] = ()  # those, if they have kept the commands from being one step
        self._writes = self._has_script = self._script_may_write = False
        self.is_whole = all(map(self._add, count(), commands))  # nothing keeps them from being one step so far
        on_keys = self._on_keys if self.is_whole else []
        if self._writes and len(on_keys) > 1 and not call.node.bucket.merge:  # then the others need not be parsed
            on_keys = [each for each in on_keys if each[0].chooses_level or not each[0].is_ordinary]
        self._needs = _Needs(call, on_keys, self._common_level())
        self._possible = [key for key in self._keys if can_be(call, key)]

    def _add(self, position: int, line: Request) -> bool:
        """Takes the next command. Returns whether they can still be one step."""
        client, table = self._call.client, self._call.table
        if position >= UNTIMED_MAX:
            client.node.slices.check()
        level, line = parts_of_at(client, table, line) if line[0].lower() == b"rw.at" else (self._level, line)
        command = table.find(line[0])
        assert command is not None, "or it would not have been queued"
        function, keys = (
            command.handler if isinstance(command.handler, Function) else function_of(table, line),
            command.keys_of(line),
        )
        if function is None:
            return not keys and self._add_without_keys(command, position, line)
        if command.is_script and keys:  # it may name keys that it does not use. If it uses them, it is no step
            bucket = self._call.node.bucket
            group = bucket.group_of(next(iter(self._keys), keys[0]))
            keys = [key for key in keys if bucket.group_of(key) == group] or ([] if self._watch else keys)
        try:
            self._lines[position] = function.resolve(self._call.client, line) if function.resolve else line
        except Failure as failure:
            self._replies[position] = error(failure.reply())
            if isinstance(failure, OverLimit):
                self._limit = failure
        else:
            self._on_keys += [] if command.is_script else [(function, line)]
        self._names.append(command.name)
        self._keys.update(dict.fromkeys(keys))
        self._levels[level.code] = level
        if level.linearizable:
            self._linearizable.update(keys)
        self._writes |= "write" in command.flags
        self._has_script |= command.is_script or function.finds_keys(line)
        self._script_may_write |= command.is_script and not command.only_reads
        if self._may_cross or is_one_group(self._call.node.bucket, {*keys, *islice(self._keys, 1)}):
            return True
        self._may_cross = self.spans = self._may_span and any(map(self._is_spanning, paced_if_many(self._commands)))
        return self.spans

    def _is_spanning(self, line: Request) -> bool:
        command, line = self._call.table.innermost(line)
        if command is None or not (isinstance(command.handler, Function) and command.handler.carries_values):
            return False
        return not is_one_group(self._call.node.bucket, command.keys_of(line))

    def _common_level(self) -> Level:
        if len(self._levels) < 2:
            return next(iter(self._levels.values()), self._call.level)
        node = self._call.node
        owners = node.topology.owners[node.bucket.slot_of(next(iter(self._keys), b""))]
        return covering((*self._levels.values(),), len(owners), node.topology.spans_datacenters)

    def refusal(self, watched: Bucket) -> Failure:
        """For watched commands that are no step. A grouped bucket helps only if their groups differ."""
        is_across_groups = (
            watched is self._call.node.bucket and not self._may_cross and not is_one_group(watched, self._keys)
        )
        return CommandError(f"EXECABORT {no_step(watched, NOT_ONE_STEP) if is_across_groups else NOT_ONE_STEP}")

    def _add_without_keys(self, command: Command, position: int, line: Request) -> bool:
        if command.name == "time":
            self._lines[position], self._has_script = _TIME, True
            self._names.append(command.name)
        elif command.name == "rw.consistency":
            with suppress(Failure):  # which will be its reply
                self._level = level_in(self._call.client, line[1]) if len(line) == 2 else self._level
            return True
        elif command.name in ("publish", "spublish"):
            self._messages[position] = line
            try:
                pubsub.checked(self._call.node.config, line)
            except OverLimit as limit:
                self._limit = limit
        elif (self._call.table.innermost(line)[0] or command).barrier:
            self._barrier_at = min(self._barrier_at, position)
            return command.name == "wait" or command.group == "pubsub"
        return command.name not in CHANGE_THE_MEANING

    def run(self, view: PlanView, done: Done) -> bool:
        """Returns False if they are no step after all. Otherwise `done` gets the replies of those that have run, or EXEC is
        answered here. Raises a Failure."""
        call, node, watch, lines = self._call, self._call.node, self._watch, self._lines
        keys, grouped = self._possible, node.bucket.grouped
        if self.spans and (self._limit or self._linearizable or not moves_across(call, self._needs.level)):
            return False
        if self._limit is not None and self.is_whole and lines:
            raise Discarded(self._limit)
        is_plain = not lines or (len(lines) + len(self._messages) < 2 and not self.spans)
        if not (self.is_whole and (keys or grouped)) or (watch.bucket is not node.bucket if watch else is_plain):
            return False
        needs, level = self._needs, self._needs.level
        if needs.is_conditional and not (watch and len(keys) > 1):  # beside other keys, a condition marks none
            is_like_a_script = len(keys) > 1 and len(lines) > 1
            level = level_to_write(node, keys[0], level) if is_like_a_script else node.bucket.conditional(level)
        needs_merge = node.bucket.merge and needs.reads and not watch  # a merge function runs outside the event loop
        was_absent = watch and any(each[:1] == ABSENT for each in watch.fingerprints.values())
        is_read = len(self._keys) == 1 and not (self._writes or self._has_script or self._messages or watch or grouped)
        if is_read and all(level.repair >= each.repair for each in self._levels.values()):
            return self._read(view, keys[0], level, needs.names, done)
        if needs.is_apart or needs_merge:
            if not (watch or self.spans):
                self._report_parts()
            return False
        if watch and was_absent and node.now.now_ms - watch.since_ms > node.config.kept_dead_ms:
            call.reply(NULL_ARRAY[call.client.protocol])  # it may have come and gone without a trace (V8)
        elif (
            len(lines) == 1
            and (needs.is_blind if self._writes else needs.reads)
            and not (watch or grouped or self.spans)
        ):
            self._run_alone(view, keys[0], done)
        else:
            return self._run_step(view, keys, level, done)
        return True

    def _read(self, view: PlanView, key: bytes, level: Level, names: set[bytes] | None, done: Done) -> bool:
        view.needed = OWN_COPY
        try:
            records = {
                key: view.outcome(partial(view.node.get, key, level, about=None if names is None else lambda: names))
            }
        except NotHere:
            return self._run_step(view, [key], level, done)
        for position, line in self._lines.items():
            at_read = view_of(view.node, line, view.protocol, records)
            self._replies[position] = partial(_reply_to_read, at_read, function_of(self._call.table, line))
        self._count_calls()
        done(self._replies)
        return True

    def _run_step(self, view: PlanView, keys: list[bytes], level: Level, done: Done) -> bool:
        watched = self._watch.fingerprints if self._watch else {}

        def publish(result: Result) -> None:
            if result.fingerprints == watched:
                self._count_calls()
                done(self._replies | self._finished(result))

        step = Lines([*self._lines.values()], keys, level, self._writes, self._watch is None, self._may_cross)
        step.crosses, step.script_may_write = (
            self._may_cross and not is_one_group(view.bucket, keys),
            self._script_may_write,
        )
        step.watched, step.messages, step.publish = watched, [*self._messages.values()], publish
        try:
            result = run_step(view, step)
        except Failure as failure:
            if self.spans and is_refusal(failure) and failure.code != Busy.code:  # a limit, or no majority
                return False
            raise
        if result is NOT_ONE:
            self._report_parts()
        elif result.fingerprints != watched:
            self._call.reply(NULL_ARRAY[view.protocol])
        return result is not NOT_ONE

    def _run_alone(self, view: PlanView, key: bytes, done: Done) -> None:
        """One read or blind write with messages. Unlike a step, it may go on to another owner if the first one hangs."""
        call, (line,), (level,) = self._call, self._lines.values(), self._levels.values()
        leave = exclude_publishers(view, key, exclusion_for(call, level))
        reply = view.outcome(
            lambda _view, index: call.table.run(call.client, line, level, _OneReply(view), index, Order())
        )
        try:
            done(self._finished(Result({}, [reply], [[]])))
        finally:
            leave(channels_of([*self._messages.values()]))

    def _report_parts(self) -> None:
        client, self.apart = self._call.client, self._linearizable if len(self._keys) > 1 else ()
        client.clients.note_parts(client.address, len(self.apart))

    def _count_calls(self) -> None:
        for name in self._names:
            self._call.client.clients.calls[name] += 1

    def _finished(self, result: Result) -> dict[int, bytes | Callable[[], bytes]]:
        """Sends the messages in their order, while other publishers are excluded. Returns the replies by position."""
        call, positions = self._call, list(self._lines)
        parts = {positions[at]: partial(_finish, call, result, at) for at in compress(count(), result.later)}
        parts |= {at: partial(_publish, call, line) for at, line in self._messages.items() if at < self._barrier_at}
        replies: dict[int, bytes | Callable[[], bytes]] = dict(zip(positions, result.replies, strict=True))
        return replies | {at: part() if at < self._barrier_at else part for at, part in sorted(parts.items())}


class _Needs:
    """What the commands declare, together."""

    is_conditional = reads = is_blind = is_apart = False

    def __init__(self, call: Call, commands: list[tuple[Function, Request]], level: Level) -> None:
        self.level = level
        self.names: set[bytes] | None = set()
        for function, line in commands:
            call.node.slices.check()
            if function.is_long(line):
                self.names = None
                continue
            view = view_of(call.node, line, call.client.protocol)
            try:
                values = function.parse(view)
            except Failure:  # which will be its reply
                continue
            names = function.members(values)
            if self.names is None or names is None:
                self.names = None
            else:
                self.names.update(names)
            self.is_conditional |= function.conditional_if(*values)
            self.reads |= function.reads_first(values)
            self.is_blind |= function.is_blind(values)
            self.is_apart |= function.is_apart(view, values)
            try:
                self.level = function.needs_level(view, values[0], self.level) if function.needs_level else self.level
            except Failure:
                self.is_apart = True


class _OneReply(ReplyBatch):
    def __init__(self, view: PlanView) -> None:
        super().__init__(view.call.client, 1)
        self._view = view

    def fill(self, index: int, reply: bytes) -> None:
        self._view.replied(0, reply)


def _reply_to_read(view: View, function: Function | None) -> bytes:
    """It may pause."""
    try:
        return view.at_length(reply_to, view, function)
    except PageUnreadable as fault:
        return error(fault.failure.reply())


def _finish(call: Call, result: Result, at: int) -> bytes:
    """Sends the messages of a line of a stored step, and returns the reply to that line."""
    for line in result.later[at]:
        call.run_unheard(line)
    return result.replies[at]


def _publish(call: Call, line: Request) -> bytes:
    call.client.clients.calls[line[0].decode().lower()] += 1
    try:
        return integer(call.node.pubsub.publish(*pubsub.checked(call.node.config, line)))
    except Failure as failure:
        return error(failure.reply())
