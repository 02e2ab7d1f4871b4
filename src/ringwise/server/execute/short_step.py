"""Most transactions: a few commands on the keys of one group, of which one writes, and none needs anything else (R12).

They are one step as in one_step.py. They have a path of their own, because that is a tenth cheaper.
"""

from __future__ import annotations

from typing import Protocol

from msgspec import Struct

from ringwise.core.errors import Failure
from ringwise.core.operations.table import COMMANDS
from ringwise.core.sink import Sink
from ringwise.server.execute.call import Call
from ringwise.server.execute.function import Function
from ringwise.server.execute.group_call import is_one_group, may_run_apart
from ringwise.server.execute.group_step import NO_EXCLUSION, GroupStep, Task, result_of
from ringwise.server.execute.view import view_of
from ringwise.wire.resp import Request

COMMANDS_MAX, ARGUMENTS_MAX = 32, 32  # so nothing here has to pause (B6)


class Commands(Protocol):
    """Of a transaction (batch.py)."""

    def answer_all(self, replies: list[bytes]) -> None: ...

    def begin_at_length(self) -> None:
        """None of them has run."""


class ShortStep(Struct, Sink):
    _call: Call
    _commands: Commands
    _key: bytes
    _names: list[str]

    def hold_back_others(self) -> None:
        self._call.hold_back_others()

    def may_carry_job(self) -> bool:
        return self._call.may_carry_job()

    def replied(self, index: int, reply: bytes) -> None:
        client = self._call.client
        try:
            calls = client.clients.calls
            for name in self._names:
                calls[name] += 1
            self._commands.answer_all(result_of(reply).replies)
        except Exception as mistake:  # amid a peer's frame, it would cost the link
            client.crash(mistake)

    def failed(self, index: int, error: Failure) -> None:
        if may_run_apart(self._call.node, self._key, self._call.client.level, error):
            self._commands.begin_at_length()
        else:
            self._call.fail(error)


def begin_short_step(call: Call, lines: list[Request], commands: Commands) -> bool:
    """Returns False if the lines are no such step. HOT"""
    client, node, find = call.client, call.node, call.table.find
    bucket, level = node.bucket, client.level
    if not 1 < len(lines) <= COMMANDS_MAX or level.linearizable or bucket.merge or bucket.rules.cache_ms:
        return False
    keys: list[bytes] = []
    names, writes = [], False
    for line in lines:
        command = find(line[0])
        function = command and command.handler
        if not (command and isinstance(function, Function) and function.is_ordinary) or len(line) > ARGUMENTS_MAX:
            return False
        if function.chooses_level and _is_conditional(call, function, line):
            return False
        keys += command.keys_of(line)
        names.append(command.name)
        writes = writes or "write" in command.flags
    if not (writes and keys and all(keys)) or max(map(len, keys)) > node.config.key_bytes_max:
        return False
    key, distinct = keys[0], dict.fromkeys(keys)
    if not (bucket.grouped or is_one_group(bucket, distinct)):
        return False
    client.written += distinct
    task = Task(key, len(distinct) > 1, client.protocol, node.now.wall_ms, lines, {}, True, NO_EXCLUSION)
    step = GroupStep(COMMANDS, (), key, task.is_several, node, call.table, task)
    node.run(key, step, level, ShortStep(call, commands, key, names), 0)
    return True


def _is_conditional(call: Call, function: Function, line: Request) -> bool:
    try:
        return function.conditional_if(*function.parse(view_of(call.node, line, call.client.protocol)))
    except Failure:  # which will be its reply
        return False
