"""A transaction on one key (R11): isolated, all or nothing, and at one time. If it only reads, it is one read."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial

from msgspec import msgpack

from ringwise.core.cluster.document import FORMAT_STEPS
from ringwise.core.consistency import Level
from ringwise.core.errors import Failure
from ringwise.server.arguments import can_be
from ringwise.server.call import Call
from ringwise.server.command_queue import Watch
from ringwise.server.function import function_of
from ringwise.server.gather import Gather
from ringwise.server.steps import ABSENT, ARGUMENTS_MAX, BYTES_MAX, COMMANDS_MAX, Commands, Probe, RecordView, reply_to
from ringwise.wire.replies import NULL_ARRAY, error
from ringwise.wire.resp import Request

NOT_ONE_STEP = (
    "EXECABORT Transaction discarded because after WATCH all commands must be about the watched key, at one level: at most "
    f"{COMMANDS_MAX} with {ARGUMENTS_MAX} arguments and {BYTES_MAX} bytes, and none with a CONTEXT but without IFCURRENT"
)
_CHANGE_THE_MEANING = frozenset(("select", "rw.consistency"))  # of later commands


class OneStep:
    """Collects the commands of a transaction that are on keys. Others, such as PING, run afterwards."""

    def __init__(self, call: Call, watch: Watch | None) -> None:
        self._call, self._watch = call, watch
        self._keys = {watch.key} if watch else set()
        self._levels: dict[int, Level] = {}
        self._lines: dict[int, Request] = {}  # by position
        self._replies: dict[int, Callable[[], bytes]] = {}
        self._groups: list[str] = []
        self._count = self._arguments = self._bytes = 0
        self._writes = False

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
        self._groups.append(command.group)
        self._keys.update(keys)
        self._levels[level.code] = level
        self._writes |= "write" in command.flags
        return len(self._keys) <= 1 and len(self._levels) == 1

    def run(self, done: Callable[[Mapping[int, Callable[[], bytes]]], None]) -> bool:
        """Returns False if they are no step after all. Otherwise `done` gets their replies, or EXEC is answered here."""
        call, node, watch, lines = self._call, self._call.node, self._watch, list(self._lines.values())
        key = min(self._keys, default=b"")
        if not can_be(call, key) or (watch.bucket is not node.bucket if watch else len(lines) < 2):
            return False
        probe = Probe(node, call.table, lines, next(iter(self._levels.values()), call.level))
        level = probe.level or call.level
        expected = watch.fingerprint if watch else b""

        def found(gather: Gather) -> None:
            view = RecordView(node, call.client.protocol, gather.records[0])
            for position, line in self._lines.items():
                self._replies[position] = partial(reply_to, view, function_of(call.table, line), line)
            done(self._replies)

        def replied(gather: Gather) -> None:
            fingerprint, replies = msgpack.decode(gather.records[0])
            if fingerprint != expected:
                call.reply(NULL_ARRAY[call.client.protocol])
            else:
                done(self._replies | {at: partial(bytes, each) for at, each in zip(self._lines, replies, strict=True)})

        needs_merge = node.bucket.merge and probe.reads and not watch  # a merge function runs outside the event loop
        if not self._writes and not watch:
            node.get(key, level, Gather(call, 1, found), 0, about=lambda: probe.names)
        elif node.topology.format < FORMAT_STEPS or probe.target or probe.runs_alone or needs_merge:
            return False
        elif watch and expected[:1] == ABSENT and node.now.now_ms - watch.since_ms > node.config.collect_after_ms:
            call.reply(NULL_ARRAY[call.client.protocol])  # it may have come and gone without a trace (V8)
        else:
            level = node.bucket.conditional(level) if probe.conditional else level
            call.client.note_write(node, key, level)
            step = Commands(node, call.table, call.client.protocol, node.now.wall_ms, lines, expected)
            node.run(key, step, level, Gather(call, 1, replied), 0)
        for group in self._groups:
            call.client.clients.families[group] += 1
        return True
