"""A transaction as one step (R12, R17): isolated, all or nothing, and at one time. If it only reads a key, it is one read."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import compress, count, islice
from typing import TypeAlias

from ringwise.core.consistency import Level, covering
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.errors import Failure, NotHere, OverLimit, QuorumNotReached
from ringwise.core.operations.group import NoStep, no_step
from ringwise.core.peers.scripts import digest_of
from ringwise.core.sink import OWN_COPY
from ringwise.core.slices import paced, paced_if_many
from ringwise.server.access.screening import selected_after
from ringwise.server.commands import pubsub, scripts
from ringwise.server.connection.command_queue import Watch
from ringwise.server.connection.order import Order
from ringwise.server.connection.reply_batch import ReplySink
from ringwise.server.errors import CommandError, is_refusal
from ringwise.server.execute.arguments import can_be
from ringwise.server.execute.call import Call, Command, level_in, parts_of_at
from ringwise.server.execute.function import Function, function_of
from ringwise.server.execute.group_step import ABSENT, PARSED_LINES_MAX, Discarded, Result
from ringwise.server.execute.groups import has_majority, may_cross
from ringwise.server.execute.key_step import reply_to
from ringwise.server.execute.lines import Lines
from ringwise.server.execute.plan import PlanView
from ringwise.server.execute.publishing import channels_of, mutex_for, take_mutex
from ringwise.server.execute.steps import NOT_ONE, level_to_write, run_step
from ringwise.server.execute.used_groups import GROUPS_MAX, TooSlow
from ringwise.server.execute.view import View, view_of
from ringwise.server.scripting.start import ScriptFunction
from ringwise.server.transactions.pieces import ends_stage
from ringwise.wire.replies import NULL, OK, error, integer
from ringwise.wire.resp import DEFAULT_LIMITS, Request

NOT_ONE_STEP = (
    "Transaction discarded because after WATCH it must be atomic: no SELECT or command on a whole bucket, "
    "no command with a CONTEXT but without IFCURRENT, and on the cluster port all keys with one {hashtag}"
)
NOT_WHOLE = "EXECABORT Transaction discarded because {}; send a plain pipeline, without MULTI"
STEP_BYTES_MAX = DEFAULT_LIMITS.request_bytes_max  # The commands of a step on one group travel in one frame.
UNTIMED_MAX = 8  # So many commands are added without checking the time slice.
_TIME = [b"EVAL_RO", b"return redis.call('time')", b"0"]  # as a line that every owner can run in a step
_AS_SCRIPT = [b"EVAL_RO", b"return redis.call(unpack(ARGV))", b"0"]  # the same for the command that follows
_LISTINGS = frozenset(("keys", "scan", "dbsize", "randomkey"))
_READING_WRITES = frozenset(("getex", "hgetex"))  # They return a value, and yet decide nothing by themselves.
_DELETIONS = frozenset(("del", "unlink"))

Known: TypeAlias = Mapping[int, bytes | Callable[[], bytes]]  # the replies so far, by position


class Cut(Exception):
    """Says that a MULTI has to run in pieces (pieces.py) instead of as one step. `reason` tells why, and is empty if the
    client loses no atomicity, as when only one command has keys.
    """

    def __init__(self, reason: str) -> None:
        self.reason = reason


class OneStep:
    """Runs the commands on keys, TIME and the messages of a MULTI as one step. The caller then runs the others, such as PING."""

    def __init__(self, call: Call, watch: Watch | None, commands: Sequence[Request], is_all: bool) -> None:
        """Examines the commands, and pauses if they are many. `is_all` is False if they are only a piece of a MULTI."""
        self._call = call
        self._watch = watch
        self._commands = commands
        self._may_cross = may_cross(call.client) if watch else is_all and not call.node.bucket.grouped
        self._keys = dict.fromkeys(watch.fingerprints if watch else ())
        self._on_keys: list[tuple[Function, Request]] = []  # all but scripts
        self._levels: dict[int, Level] = {}
        self._level = call.client.level  # of the next command
        self._lines: dict[int, Request] = {}  # by position
        self._messages: dict[int, Request] = {}  # PUBLISH and SPUBLISH, by position
        self._barrier_at = len(commands)  # the first SUBSCRIBE, WAIT or the like. No later message overtakes it
        self._replies: dict[int, bytes | Callable[[], bytes]] = {}
        self._limit: OverLimit | None = None  # that a script or a message meets before the step begins
        self._names: list[str] = []
        self._reads = self._writes = self._has_script = self._script_may_write = False
        self._loads = self._calls_what_it_loads = False
        self._loaded: dict[bytes, bytes] = {}  # These are the texts of SCRIPT LOAD, by their digests.
        self._gets: list[int] = []
        self._bytes = 0
        self._lists = False  # It has KEYS or its kin.
        bucket = call.node.bucket
        self._is_safe = is_all and not bucket.prefers_availability(call.level)  # R23
        self.is_whole = all(map(self._add, count(), commands))  # nothing keeps them from being one step so far
        if is_all and self._levels:
            self._is_safe = not all(map(bucket.prefers_availability, self._levels.values()))
        self._must_be_one = self._is_safe or watch is not None or bucket.rules.atomic
        self._possible = [key for key in paced_if_many(self._keys) if can_be(call, key)]
        self._groups = len({*map(call.node.bucket.group_of, paced_if_many(self._possible))})
        on_keys = self._on_keys if self.is_whole else []
        if (self._writes or self._groups > 1) and len(on_keys) > 1 and not call.node.bucket.merge:
            # The others need not be parsed. Across groups, a condition has its majority anyway.
            on_keys = [
                each for each in on_keys if not each[0].is_ordinary or (each[0].chooses_level and self._groups < 2)
            ]
        self._needs = _Needs(call, on_keys, self._common_level())

    def _add(self, position: int, line: Request) -> bool:
        """Adds the command at this position of the MULTI, and returns whether the commands can still be one step."""
        client = self._call.client
        table = self._call.table
        if position >= UNTIMED_MAX:
            client.node.slices.check()
        level, line = parts_of_at(client, table, line) if line[0].lower() == b"rw.at" else (self._level, line)
        command = table.find(line[0])
        assert command is not None, "or it would not have been queued"
        function = command.handler if isinstance(command.handler, Function) else function_of(table, line)
        keys = command.keys_of(line)
        if command.name in _LISTINGS and not client.node.bucket.prefers_availability(level):
            self._lines[position] = [*_AS_SCRIPT, *line]
            self._levels[level.code] = level
            self._names.append(command.name)
            self._has_script = self._lists = True
            return True
        if function is None:
            return not keys and self._add_without_keys(command, position, line)
        if command.is_script and keys:  # it may name keys that it does not use. If it uses them, it is no step
            bucket = self._call.node.bucket
            group = bucket.group_of(next(iter(self._keys), keys[0]))
            keys = [key for key in keys if bucket.group_of(key) == group] or ([] if self._watch else keys)
        try:
            self._lines[position] = self._with_text(function, line) if function.resolve else line
        except Failure as failure:
            self._replies[position] = error(failure.reply())
            if isinstance(failure, OverLimit):
                self._limit = failure
        else:
            self._on_keys += [] if command.is_script else [(function, line)]
        self._bytes += sum(map(len, line))
        if command.name == "get":
            self._gets.append(position)
        self._calls_what_it_loads |= self._loads and command.is_script
        self._names.append(command.name)
        self._keys.update(dict.fromkeys(keys))
        self._levels[level.code] = level
        self._reads |= command.only_reads or command.is_script or command.name in _READING_WRITES
        self._writes |= "write" in command.flags
        self._has_script |= command.is_script or function.finds_keys(line)
        self._script_may_write |= command.is_script and not command.only_reads
        return True

    def _with_text(self, function: Function, line: Request) -> Request:
        """Returns the command line of a script with the script's text in place of its digest. The text may come from an
        earlier SCRIPT LOAD in this MULTI, which has not run yet.
        """
        assert isinstance(function, ScriptFunction)
        if function.by_digest and (text := self._loaded.get(line[1].lower())) is not None:
            function = scripts.eval_
            line = [line[0], text, *line[2:]]
        return function.with_text(self._call.client, line)

    def _common_level(self) -> Level:
        if len(self._levels) < 2:
            return next(iter(self._levels.values()), self._call.level)
        node = self._call.node
        owners = node.topology.owners[node.bucket.slot_of(next(iter(self._keys), b""))]
        return covering((*self._levels.values(),), len(owners), node.topology.spans_datacenters)

    def _add_without_keys(self, command: Command, position: int, line: Request) -> bool:
        if command.name == "script" and len(line) == 3 and line[1].lower() == b"load":
            self._loaded[digest_of(line[2])] = line[2]
        else:
            self._loads |= command.is_script
        if command.name == "time":
            self._lines[position] = _TIME
            self._has_script = True
            self._names.append(command.name)
        elif command.name == "select" and line[1] == self._call.node.bucket.label.encode():
            self._replies[position] = OK
            return True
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
        return not ends_stage(self._call.table.innermost(line)[0] or command)

    def run(self, view: PlanView) -> Known | None:
        """Runs the transaction, and returns the replies by position, or None if a watched key has changed. A command without a
        reply has not run, and is left to the caller. Raises Cut if the commands have to run in pieces, and a Failure if the
        transaction fails.
        """
        node = self._call.node
        watch = self._watch
        lines = self._lines
        keys = self._possible
        needs = self._needs
        level = needs.level
        grouped = node.bucket.grouped
        self._may_cross &= self._must_be_one or has_majority(level)
        self._check()
        if watch is None and (not lines or (len(lines) + len(self._messages) < 2 and self._groups < 2)):
            return {}
        if not (keys or grouped or (self._may_cross and (self._script_may_write or self._lists))):
            return {}
        if needs.is_conditional and not (watch and len(keys) > 1):  # Beside other keys, only across.py flags one.
            is_like_a_script = len(keys) > 1 and len(lines) > 1
            level = level_to_write(node, keys[0], level) if is_like_a_script else node.bucket.conditional(level)
        is_read = len(self._keys) == 1 and not (self._writes or self._has_script or self._messages or watch or grouped)
        if is_read and all(level.repair >= each.repair for each in self._levels.values()):
            return self._read(view, keys[0], level, needs.names)
        # A bucket's merge function runs outside the event loop, and so not within a step.
        if needs.is_apart or (node.bucket.merge and needs.reads and not (watch or self._is_safe)):
            raise self._obstacle("a command cannot be in a transaction")
        was_absent = watch and any(each[:1] == ABSENT for each in watch.fingerprints.values())
        if watch and was_absent and node.now.now_ms - watch.since_ms > node.config.kept_dead_ms:
            return None  # it may have come and gone without a trace (V8)
        is_lone = len(lines) == self._groups == 1 and not (watch or grouped)
        if is_lone and needs.reads and not self._writes:
            return self._run_alone(view, keys[0])
        return self._run_step(view, keys, level)

    def _check(self) -> None:
        """Raises Cut or a Failure if it is already known, before the commands run, that they cannot be one transaction."""
        node = self._call.node
        watch = self._watch
        if not self.is_whole or (watch and watch.bucket is not node.bucket):
            raise self._obstacle("a command concerns a whole bucket")
        if self._groups > 1 and not self._may_cross:
            raise CommandError(f"EXECABORT {no_step(node.bucket, NOT_ONE_STEP)}") if watch else Cut("its level")
        if self._groups > GROUPS_MAX:
            raise self._beyond_limit(Discarded(OverLimit(f"it may use {GROUPS_MAX} groups of keys")))
        if self._groups < 2 and self._bytes > STEP_BYTES_MAX and not self._may_cross:
            raise Discarded(OverLimit(f"the commands on one group of keys may have {STEP_BYTES_MAX} bytes"))
        if self._groups > 1 and self._is_safe and self._calls_what_it_loads:
            raise self._obstacle("it changes scripts or functions")
        if self._groups > 1 and not self._must_be_one:
            if self._limit:
                raise Cut("a limit")
            if len({each.linearizable for each in self._levels.values()}) > 1:  # V10: it would flag all its keys.
                raise Cut("its level")
            if self._calls_what_it_loads:
                raise Cut("it changes scripts or functions")
        if self._limit is not None and self._lines:
            raise Discarded(self._limit)

    def _obstacle(self, reason: str) -> Exception:
        """Returns the exception for commands that cannot be one step: Cut if they may run in pieces, and else a CommandError."""
        if self._watch:
            return CommandError(f"EXECABORT {NOT_ONE_STEP}")
        commands = (self._call.table.innermost(line) for line in self._commands)
        on_keys = (each for each, line in commands if each and (each.role or each.all_keys or each.keys_of(line)))
        if not [*islice(on_keys, 1, 2)]:
            return Cut("")
        return CommandError(NOT_WHOLE.format(reason)) if self._is_safe or self._selects_safe_bucket() else Cut(reason)

    def _selects_safe_bucket(self) -> bool:
        """Returns whether a SELECT leads to another bucket, for which nobody has chosen availability."""
        node = self._call.node
        selected = {selected_after(node, line).bucket for line in paced_if_many(self._commands)} - {node.bucket}
        return not all(each.prefers_availability(self._call.client.level_in(each)) for each in selected)

    def _beyond_limit(self, failure: Failure) -> Exception:
        """Returns the exception for a transaction that is too large: Cut if it may run in pieces, and otherwise a Failure. A
        MULTI that only deletes keys of several groups may usually run in pieces (R23).
        """
        if not self._must_be_one:
            return Cut("a limit")
        if self._watch or self._call.node.bucket.rules.atomic:
            return failure
        if self._groups > 1 and _DELETIONS.issuperset(self._names) and not self._messages:
            return Cut("a limit")
        return CommandError(NOT_WHOLE.format(str(failure).removeprefix("Transaction discarded because ")))

    def _read(self, view: PlanView, key: bytes, level: Level, names: set[bytes] | None) -> Known | None:
        view.needed = OWN_COPY
        try:
            records = {
                key: view.outcome(partial(view.node.get, key, level, about=None if names is None else lambda: names))
            }
        except NotHere:
            return self._run_step(view, [key], level)
        for position, line in self._lines.items():
            at_read = view_of(view.node, line, view.protocol, records)
            self._replies[position] = partial(_reply_to_read, at_read, function_of(self._call.table, line))
        self._count_calls()
        return self._replies

    def _run_step(self, view: PlanView, keys: list[bytes], level: Level) -> Known | None:
        watched = self._watch.fingerprints if self._watch else {}

        def publish(result: Result) -> None:
            if result.fingerprints == watched:
                self._count_calls()
                self._replies |= self._finished(result)
                self._count_hits()

        step = Lines([*self._lines.values()], keys, level, self._writes, self._watch is None, self._may_cross)
        step.crosses = self._may_cross and (self._groups != 1 or self._lists or self._bytes > STEP_BYTES_MAX)
        step.is_whole = self._is_safe and view.at_length(self._cannot_merge)
        step.script_may_write = self._script_may_write
        step.watched = watched
        step.messages = [*self._messages.values()]
        step.publish = publish
        try:
            result = run_step(view, step)
        except Failure as failure:
            is_too_large = failure.code == Discarded.code or isinstance(failure, (OverLimit, TooSlow))
            if is_too_large and (step.crosses or self._is_safe):
                raise self._beyond_limit(failure) from None
            if step.crosses and is_refusal(failure) and not self._must_be_one:
                # V10: a linearizable flag needs each data centre. Without one, the pieces would apply all but the condition.
                needs_each = step.has_keys_to_flag and view.node.topology.spans_datacenters
                is_sloppy = any(each.sloppy for each in self._levels.values() or [level])
                if failure.code == QuorumNotReached.code and is_sloppy and not needs_each:
                    raise Cut("no majority") from None
                if isinstance(failure, NoStep):
                    raise Cut("a command cannot be in a transaction") from None
            raise
        if result is NOT_ONE:
            raise self._obstacle("its level")
        return self._replies if result.fingerprints == watched else None

    def _cannot_merge(self) -> bool:
        """Returns whether the transaction needs a majority, because it could not merge with concurrent writes (R23). That is
        so if it uses several keys or WATCH, or both reads and writes. If the commands are very many, it also looks for a
        deciding one.
        """
        if len(self._possible) > 1 or self._watch or (self._reads and self._writes):
            return True
        call = self._call
        unparsed = (
            paced(self._on_keys) if len(self._lines) > PARSED_LINES_MAX else ()
        )  # The step parses fewer by itself.
        return any(function.decides(view_of(call.node, line, call.client.protocol)) for function, line in unparsed)

    def _run_alone(self, view: PlanView, key: bytes) -> Known:
        """Runs a transaction of one read and some PUBLISH commands, and returns the replies by position. The read runs as an
        ordinary command, which unlike a step does not wait for an owner that hangs.
        """
        call = self._call
        (line,) = self._lines.values()
        (level,) = self._levels.values()
        leave = take_mutex(view, key, mutex_for(call, level))
        try:
            reply = view.outcome(
                lambda _view, index: call.table.run(call.client, line, level, _OneReply(view), index, Order())
            )
        except Failure:
            leave(())
            raise
        try:
            return self._finished(Result({}, [reply], [[]]))
        finally:
            leave(channels_of([*self._messages.values()]))

    def _count_calls(self) -> None:
        for name in self._names:
            self._call.client.clients.calls[name] += 1

    def _count_hits(self) -> None:
        if self._gets:
            misses = sum(self._replies[at] == NULL[self._call.client.protocol] for at in self._gets)
            self._call.client.clients.misses += misses
            self._call.client.clients.hits += len(self._gets) - misses

    def _finished(self, result: Result) -> dict[int, bytes | Callable[[], bytes]]:
        """Publishes the messages of a committed step, and returns the replies by position. The caller holds the step's mutex.
        For a command behind a barrier, such as SUBSCRIBE, the reply is a function that publishes when it is called.
        """
        call = self._call
        positions = list(self._lines)
        parts = {positions[at]: partial(_finish, call, result, at) for at in compress(count(), result.later)}
        parts |= {at: partial(_publish, call, line) for at, line in self._messages.items() if at < self._barrier_at}
        replies: dict[int, bytes | Callable[[], bytes]] = dict(zip(positions, result.replies, strict=True))
        return replies | {at: part() if at < self._barrier_at else part for at, part in sorted(parts.items())}


class _Needs:
    """What the commands of a transaction need together: their consistency level, the members that they name, and whether any
    has a condition, begins with a read, or cannot be part of a step.
    """

    is_conditional = reads = is_apart = False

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
            self.is_apart |= function.is_apart(view, values)
            try:
                self.level = function.needs_level(view, values[0], self.level) if function.needs_level else self.level
            except Failure:
                self.is_apart = True


class _OneReply(ReplySink):
    def __init__(self, view: PlanView) -> None:
        self._view = view
        self._began_ms = view.call.client.now.now_ms

    def is_abandoned(self, index: int) -> bool:
        return self._view.call.client.permit.patience.has_given_up(self._began_ms)

    def fill(self, index: int, reply: bytes) -> None:
        self._view.replied(0, reply)


def _reply_to_read(view: View, function: Function | None) -> bytes:
    try:
        return view.at_length(reply_to, view, function)
    except PageUnreadable as fault:
        return error(fault.failure.reply())


def _finish(call: Call, result: Result, at: int) -> bytes:
    """Publishes the messages that command number `at` of a committed step has queued, and returns that command's reply."""
    for line in result.later[at]:
        call.run_unheard(line)
    return result.replies[at]


def _publish(call: Call, line: Request) -> bytes:
    call.client.clients.calls[line[0].decode().lower()] += 1
    try:
        return integer(call.node.pubsub.publish(*pubsub.checked(call.node.config, line)))
    except Failure as failure:
        return error(failure.reply())
