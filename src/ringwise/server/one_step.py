"""A transaction on one group of keys (R12): isolated, all or nothing, and at one time. If it only reads a key, it is one read."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from itertools import islice

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.document import FORMAT_STEPS
from ringwise.core.consistency import Level
from ringwise.core.errors import Failure
from ringwise.core.operations.group import no_step
from ringwise.server.arguments import can_be
from ringwise.server.call import Call
from ringwise.server.command_queue import Watch
from ringwise.server.errors import CommandError
from ringwise.server.function import function_of
from ringwise.server.gather import Gather
from ringwise.server.group_call import GroupCall, finish, is_one_group
from ringwise.server.group_step import ABSENT, Result
from ringwise.server.steps import ARGUMENTS_MAX, BYTES_MAX, COMMANDS_MAX, Probe, RecordView, reply_to
from ringwise.wire.replies import NULL_ARRAY, error
from ringwise.wire.resp import Request

NOT_ONE_STEP = (
    f"Transaction discarded because after WATCH it must be one step: at most {COMMANDS_MAX} commands with {ARGUMENTS_MAX} "
    f"arguments and {BYTES_MAX} bytes, at one level, none with a CONTEXT but without IFCURRENT, and all keys with one {{hashtag}}"
)
_CHANGE_THE_MEANING = frozenset(("select", "rw.consistency"))  # of later commands


def not_one_step(bucket: Bucket) -> Failure:
    return CommandError(f"EXECABORT {no_step(bucket, NOT_ONE_STEP)}")


class OneStep:
    """Collects the commands of a transaction that are on keys. Others, such as PING, run afterwards."""

    def __init__(self, call: Call, watch: Watch | None) -> None:
        self._call, self._watch = call, watch
        self._keys = dict.fromkeys(watch.fingerprints if watch else ())
        self._probed: list[Request] = []  # all but scripts
        self._levels: dict[int, Level] = {}
        self._lines: dict[int, Request] = {}  # by position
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
            is_about_keys = keys or (table.is_barrier(line) and command.name != "wait" and command.group != "pubsub")
            return not is_about_keys and command.name not in _CHANGE_THE_MEANING
        try:
            self._lines[position] = function.resolve(self._call.client, line) if function.resolve else line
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

    def run(self, done: Callable[[Mapping[int, Callable[[], bytes]]], None]) -> bool:
        """Returns False if they are no step after all. Otherwise `done` gets the replies of those that have run, or EXEC is
        answered here."""
        call, node, watch, lines = self._call, self._call.node, self._watch, list(self._lines.values())
        keys, grouped = [key for key in self._keys if can_be(call, key)], node.bucket.grouped
        if not (keys or grouped) or (watch.bucket is not node.bucket if watch else len(lines) < 2):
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
            done(
                self._replies | {position: partial(finish, call, result, at) for at, position in enumerate(self._lines)}
            )

        needs_merge = node.bucket.merge and probe.reads and not watch  # a merge function runs outside the event loop
        is_apart = probe.target or probe.runs_alone or needs_merge or (len(keys) > 1 and level.linearizable)
        was_absent = any(each[:1] == ABSENT for each in watched.values())
        if len(self._keys) == 1 and not (self._writes or self._has_script or watch or grouped):
            node.get(keys[0], level, Gather(call, 1, found), 0, about=lambda: probe.names)
        elif node.topology.format < FORMAT_STEPS or is_apart:
            return False
        elif watch and was_absent and node.now.now_ms - watch.since_ms > node.config.collect_after_ms:
            call.reply(NULL_ARRAY[call.client.protocol])  # it may have come and gone without a trace (V8)
        else:
            GroupCall(call, keys, lines, level, replied, None if watch else partial(done, {}), watched).begin()
        return True
