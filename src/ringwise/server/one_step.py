"""A transaction on one group of keys (R12): isolated, all or nothing, and at one time. If it only reads a key, it is one read."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from itertools import islice

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consistency import Level
from ringwise.core.errors import Failure
from ringwise.core.operations.group import Later, no_step
from ringwise.core.pubsub.publishing_order import Leave
from ringwise.server.arguments import can_be
from ringwise.server.call import Call, Command
from ringwise.server.command_queue import Watch
from ringwise.server.commands import pubsub
from ringwise.server.errors import CommandError
from ringwise.server.function import function_of
from ringwise.server.gather import Gather
from ringwise.server.group_call import GroupCall, channels_of, enter_turn, finish, is_one_group, turn_for
from ringwise.server.group_step import ABSENT, Result
from ringwise.server.reply_batch import ReplyBatch
from ringwise.server.steps import ARGUMENTS_MAX, BYTES_MAX, COMMANDS_MAX, Probe, RecordView, reply_to
from ringwise.wire.replies import NULL_ARRAY, OK, error, integer
from ringwise.wire.resp import Request

NOT_ONE_STEP = (
    f"Transaction discarded because after WATCH it must be one step: at most {COMMANDS_MAX} commands with {ARGUMENTS_MAX} "
    f"arguments and {BYTES_MAX} bytes, at one level, none with a CONTEXT but without IFCURRENT, and all keys with one {{hashtag}}"
)
_CHANGE_THE_MEANING = frozenset(("select", "rw.consistency"))  # of later commands
_TIME = [b"EVAL_RO", b"return redis.call('time')", b"0"]  # as a line that every owner can run in a step


class OneStep:
    """Collects the commands of a transaction that are on keys. Others, such as PING, run afterwards. TIME is part of the
    step, and messages leave as soon as it is stored."""

    def __init__(self, call: Call, watch: Watch | None) -> None:
        self._call, self._watch = call, watch
        self._keys = dict.fromkeys(watch.fingerprints if watch else ())
        self._probed: list[Request] = []  # all but scripts
        self._levels: dict[int, Level] = {}
        self._lines: dict[int, Request] = {}  # by position
        self._messages: dict[int, Request] = {}  # likewise, PUBLISH and SPUBLISH
        self._barrier_at = COMMANDS_MAX  # the first SUBSCRIBE, WAIT or the like, which later messages must not overtake
        self._replies: dict[int, Callable[[], bytes]] = {}
        self._names: list[str] = []
        self._count = self._arguments = self._bytes = 0
        self._writes = self._has_script = False

    def add(self, level: Level, line: Request) -> bool:
        """Takes the next command. Returns whether they can still be one step."""
        table, position = self._call.table, self._count
        command, function, keys = table.find(line[0]), function_of(table, line), table.keys_of(line)
        assert command is not None, "or it would not have been queued"
        self._count, self._arguments = position + 1, self._arguments + len(line)
        self._bytes += sum(map(len, line))
        if self._count > COMMANDS_MAX or self._arguments > ARGUMENTS_MAX or self._bytes > BYTES_MAX:
            return False
        if function is None:
            return not keys and self._add_without_keys(command, position, line)
        if (
            command.group == "scripting" and keys
        ):  # it may name keys that it does not use. If it uses them, it is no step
            bucket = self._call.node.bucket
            group = bucket.group_of(next(iter(self._keys), keys[0]))
            keys = [key for key in keys if bucket.group_of(key) == group] or ([] if self._watch else keys)
        try:
            self._lines[position] = function.resolve(self._call.client, line) if function.resolve else line
        except Later:  # the text of a script was not checked, and so is not kept
            self._lines[position] = line
        except Failure as failure:
            self._replies[position] = partial(error, failure.reply())
        else:
            self._probed += [] if command.group == "scripting" else [self._lines[position]]
        self._names.append(command.name)
        self._keys.update(dict.fromkeys(keys))
        self._levels[level.code] = level
        self._writes |= "write" in command.flags
        self._has_script |= command.group == "scripting"
        return is_one_group(self._call.node.bucket, {*keys, *islice(self._keys, 1)}) and len(self._levels) == 1

    def refusal(self, watched: Bucket) -> Failure:
        """For watched commands that are no step. A grouped bucket helps only if their groups differ."""
        is_across_groups = watched is self._call.node.bucket and not is_one_group(watched, self._keys)
        return CommandError(f"EXECABORT {no_step(watched, NOT_ONE_STEP) if is_across_groups else NOT_ONE_STEP}")

    def _add_without_keys(self, command: Command, position: int, line: Request) -> bool:
        if command.name == "time":
            self._lines[position], self._has_script = _TIME, True
            self._names.append(command.name)
        elif command.name in ("publish", "spublish"):
            self._messages[position] = line
        elif self._call.table.is_barrier(line):
            self._barrier_at = min(self._barrier_at, position)
            return command.name == "wait" or command.group == "pubsub"
        return command.name not in _CHANGE_THE_MEANING

    def _finished(self, result: Result) -> dict[int, Callable[[], bytes]]:
        """Sends the messages in their order, while the step has its turn to publish. Returns the replies by position."""
        call = self._call
        parts = {position: partial(finish, call, result, at) for at, position in enumerate(self._lines)}
        parts |= {at: partial(_publish, call, line) for at, line in self._messages.items() if at < self._barrier_at}
        return {at: partial(bytes, part()) if at < self._barrier_at else part for at, part in sorted(parts.items())}

    def _run_alone(self, key: bytes, done: Callable[[Mapping[int, Callable[[], bytes]]], None]) -> None:
        """One read or blind write with messages. Unlike a step, it may go on to another owner if the first one hangs."""
        call, (line,), (level,) = self._call, self._lines.values(), self._levels.values()

        def start(leave: Leave) -> None:
            def replied(reply: bytes) -> None:
                try:
                    done(self._finished(Result({}, [reply], [[]])))
                finally:
                    leave(channels_of([*self._messages.values()]))

            call.table.run(call.client, line, level, _OneReply(call, replied), 0)

        enter_turn(call, key, turn_for(call, level), start)

    def run(self, done: Callable[[Mapping[int, Callable[[], bytes]]], None]) -> bool:
        """Returns False if they are no step after all. Otherwise `done` gets the replies of those that have run, or EXEC is
        answered here."""
        call, node, watch, lines = self._call, self._call.node, self._watch, list(self._lines.values())
        keys, grouped = [key for key in self._keys if can_be(call, key)], node.bucket.grouped
        messages = list(self._messages.values())
        is_plain = not lines or len(lines) + len(messages) < 2
        if not (keys or grouped) or (watch.bucket is not node.bucket if watch else is_plain):
            return False
        probe = Probe(node, call.table, self._probed, next(iter(self._levels.values()), call.level))
        level, watched = probe.level or call.level, watch.fingerprints if watch else {}
        if probe.conditional and not (watch and len(keys) > 1):  # only one key can be agreed on
            level = node.bucket.conditional(level)

        def count() -> None:
            for name in self._names:
                call.client.clients.calls[name] += 1

        def found(gather: Gather) -> None:
            view = RecordView(node, call.client.protocol, gather.records[0])
            for position, line in self._lines.items():
                self._replies[position] = partial(reply_to, view, function_of(call.table, line), line)
            count()
            done(self._replies)

        def replied(result: Result) -> None:
            if result.fingerprints != watched:
                call.reply(NULL_ARRAY[call.client.protocol])
                return
            count()
            done(self._replies | self._finished(result))

        needs_merge = node.bucket.merge and probe.reads and not watch  # a merge function runs outside the event loop
        is_apart = probe.target or probe.runs_alone or needs_merge or (len(keys) > 1 and level.linearizable)
        was_absent = any(each[:1] == ABSENT for each in watched.values())
        if len(self._keys) == 1 and not (self._writes or self._has_script or messages or watch or grouped):
            node.get(keys[0], level, Gather(call, 1, found), 0, about=lambda: probe.names)
        elif is_apart:
            return False
        elif watch and was_absent and node.now.now_ms - watch.since_ms > node.config.collect_after_ms:
            call.reply(NULL_ARRAY[call.client.protocol])  # it may have come and gone without a trace (V8)
        elif len(lines) == 1 and (probe.is_blind if self._writes else probe.reads) and not (watch or grouped):
            self._run_alone(keys[0], done)
        else:
            step = GroupCall(call, keys, lines, level, replied, None if watch else partial(done, {}), watched, messages)
            if messages:
                step.begin_in_turn()
            else:
                step.begin()
        return True


class _OneReply(ReplyBatch):
    def __init__(self, call: Call, replied: Callable[[bytes], None]) -> None:
        super().__init__(call.client, 1)
        self._replied = call.client.guarded(replied)

    def fill(self, index: int, reply: bytes) -> None:
        self.client.updating.add(b"")  # the command may just have ended the hold of its transaction
        self._replied(reply)

    def stored(self, index: int, record: bytes) -> None:
        self.fill(index, OK)


def _publish(call: Call, line: Request) -> bytes:
    call.client.clients.calls[line[0].decode().lower()] += 1
    try:
        return integer(call.node.pubsub.publish(*pubsub.checked(call.node.config, line)))
    except Failure as failure:
        return error(failure.reply())
