"""Updates or scripts that follow each other in a pipeline, on one key or group, are one step (B5).

Each would have to wait for the one before. Together they take one lease and one write, and one message if they are
forwarded, so none can overtake another. If the step is refused, nothing of it is done, and they run one by one.
Scripts that are known to cross groups are one step, too, whatever keys they name (R17).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import chain

from ringwise.core.consensus.key_queue import ATTEMPT_BYTES_MAX, ATTEMPT_PARTS_MAX
from ringwise.core.errors import Failure
from ringwise.core.sink import Sink
from ringwise.server.access.screening import passes
from ringwise.server.connection.clients import Client
from ringwise.server.connection.order import Order
from ringwise.server.connection.reply_batch import lone_slot
from ringwise.server.errors import is_refusal
from ringwise.server.execute.call import Call, Command, CommandTable
from ringwise.server.execute.function import Function, follows_set
from ringwise.server.execute.group_step import NO_MUTEX, PACKED, GroupStep, Result, Task, result_of
from ringwise.server.execute.groups import may_cross
from ringwise.server.execute.lines import Lines
from ringwise.server.execute.plan import ANSWERED, PlanView
from ringwise.server.execute.steps import level_to_write, run_step
from ringwise.server.execute.view import view_of
from ringwise.server.node_interface import Node
from ringwise.wire.replies import Value, error
from ringwise.wire.resp import Request

# A step with so many commands, or so many scripts, takes a few milliseconds.
COMMANDS_MAX = 64
SCRIPTS_MAX = 16


class SharedStep(Sink):
    """Runs the first `count` of some pipelined commands as one step. No update of their connection may be under way."""

    def __init__(self, client: Client, table: CommandTable, requests: Sequence[Request]) -> None:
        self._client = client
        self._table = table
        self._commands: list[Command] = []
        self._lines: list[Request] = []
        self._keys: dict[bytes, None] = {}
        self._parts = self._bytes = 0
        self.crosses = False
        for line in requests:
            if not self._add(line):
                break
        self.count = len(self._lines)

    def _add(self, line: Request) -> bool:
        # hot path
        client = self._client
        command = self._table.find(line[0])
        if command is None or command.only_reads:
            return False
        if not isinstance(command.handler, Function) or not command.accepts(len(line)):
            return False
        if self._commands and (
            command.is_script != self._commands[0].is_script or (command.is_script and len(self._lines) == SCRIPTS_MAX)
        ):
            return False
        if client.paths.is_screened and not passes(client, command, line):
            return False
        self._parts += len(line)
        if self._parts > ATTEMPT_PARTS_MAX or (client.order.reading and client.order.follows_read(command, line)):
            return False
        if client.order.setting and follows_set(client, self._table, command, line):
            return False
        keys = command.keys_of(line)
        try:
            shared = command.handler.as_shared(view_of(client.node, line, client.protocol))
        except Failure:  # which it will reply with
            return False
        self._bytes += sum(map(len, shared or ()))
        if shared is None or self._bytes > ATTEMPT_BYTES_MAX:
            return False
        crosses = command.is_script and client.node.scripts.has_crossed(shared[1]) and may_cross(client)
        if (self._lines and crosses != self.crosses) or not keys:
            return False
        if not (crosses or all(key in self._keys or self._fits(key, next(iter(self._keys), keys[0])) for key in keys)):
            return False
        self.crosses = crosses
        self._commands.append(command)
        self._lines.append(shared)
        self._keys.update(dict.fromkeys(keys))
        return True

    @property
    def role(self) -> int:
        """Returns the highest role among the commands, which decides what the step waits for (connection/waves.py)."""
        return max(each.role for each in self._commands)

    def _fits(self, key: bytes, first: bytes) -> bool:
        node = self._client.node
        is_beside = not self._client.level.linearizable and node.bucket.group_of(key) == node.bucket.group_of(first)
        return 0 < len(key) <= node.config.key_bytes_max and (key == first or is_beside)

    def begin(self, began_ms: float, done: Callable[[list[bytes] | None], None]) -> None:
        """Starts the step. `done` gets one reply for each command, or None if the step was refused."""
        client = self._client
        node = self._client.node
        key = next(iter(self._keys))
        self._done = done
        self._began_ms = began_ms
        if self.crosses:
            head = client, node, self._table, self._commands[0], self._lines[0], client.level
            PlanView.of(Call(*head, lone_slot(client, began_ms), 0, Order())).start(self._run_across)
            return
        level = level_to_write(node, key, client.level) if self._commands[0].is_script else client.level
        for each in self._keys:
            client.note_write(node, each, level)
        task = Task(key, len(self._keys) > 1, client.protocol, node.now.wall_ms, self._lines, {}, False, NO_MUTEX)
        task.is_pipeline = True
        if client.paths.is_screened:
            task.of_client(client)
        node.run(key, GroupStep.of(node, self._table, task), level, self, 0)

    def _run_across(self, view: PlanView) -> Value:
        def publish(result: Result) -> None:
            for message in chain.from_iterable(result.later):
                view.call.run_unheard(message)

        try:
            result = run_step(view, Lines(self._lines, (), view.call.level, True, crosses=True, publish=publish))
        except Failure as failure:
            self.failed(0, failure)
        else:
            self._end(result.replies)
        return ANSWERED

    def is_abandoned(self, index: int) -> bool:
        return self._client.permit.patience.has_given_up(self._began_ms)

    def replied(self, index: int, reply: bytes) -> None:
        self._end(result_of(reply).replies if reply[0] == PACKED else None)

    def failed(self, index: int, failure: Failure) -> None:
        self._end(None if is_refusal(failure) else [error(failure.reply())] * self.count)

    def _end(self, replies: list[bytes] | None) -> None:
        for command in self._commands if replies else ():
            self._client.clients.calls[command.name] += 1
        try:
            self._done(replies)
        except Exception as mistake:  # amid a peer's frame, it would cost the link
            self._client.transport.crash(mistake)


def shared_step(client: Client, table: CommandTable, requests: list[Request], start: int) -> SharedStep | None:
    """Returns one step for the commands from `requests[start]` on, or None unless at least two can usefully share it."""
    # hot path
    node = client.node
    first = requests[start]
    second = requests[start + 1]
    if len(first) < 2 or len(second) < 2:
        return None
    if not (first[1] == second[1] or table.is_script(first) or (node.bucket.grouped and _may_be_forwarded(node))):
        return None
    if node.bucket.merge or node.bucket.rules.cache_ms or client.subscriber.topics:
        return None
    step = SharedStep(client, table, requests[start : start + COMMANDS_MAX])
    return step if step.count > 1 else None


def _may_be_forwarded(node: Node) -> bool:
    """Returns whether this node might have to forward a step of its grouped bucket, because it does not serve the bucket's
    slot, or the bucket has key events. A forwarded step can need a receipt (R19), which delays the commands behind it.
    """
    return node.bucket.has_events or node.id not in node.topology.serving[node.bucket.slots[0]]
