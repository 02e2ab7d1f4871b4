"""The writes of a pipeline that wait for their wave (waves.py), or behind a SET or such a write on their key (B1).

They have their reply slots, so later commands on other keys pass them. Those that are due together share a step (B5).

Invariant: a write waits only for earlier commands of its connection.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from itertools import islice, takewhile

from msgspec import Struct

from ringwise.server.connection.clients import Client
from ringwise.server.connection.order import Order
from ringwise.server.connection.permit import DROPPED
from ringwise.server.connection.reply_batch import ReplyBatch
from ringwise.server.connection.waves import DELETES
from ringwise.server.execute.call import CommandTable
from ringwise.server.execute.function import Function
from ringwise.server.execute.shared_step import COMMANDS_MAX, shared_step
from ringwise.wire.resp import Request


class QueuedWrite(Struct, eq=False):
    line: Request
    keys: list[bytes]
    batch: ReplyBatch
    index: int
    is_due: bool = False
    may_share: bool = True

    def note_due(self) -> None:
        self.is_due = True

    def run_alone(self) -> None:
        self.may_share = False


def keys_to_queue(client: Client, table: CommandTable, line: Request) -> list[bytes]:
    """Returns the keys in whose queues a write would wait, or an empty list if the command cannot be queued by key."""
    (command, line) = table.innermost(line)
    bucket = client.node.bucket
    if command is None or not command.role or bucket.grouped:
        return []
    if command.barrier or "blocking" in command.flags:
        return []
    if not (isinstance(command.handler, Function) and command.accepts(len(line))):
        return []
    if command.handler.may_use_any_key(client.node, table, line):
        return []
    keys = command.keys_of(line)
    most = COMMANDS_MAX if command.role == DELETES else 1
    return [*dict.fromkeys(keys)] if len(keys) <= most and all(keys) else []


class KeyQueues(dict[bytes, deque[QueuedWrite]]):
    def add(self, write: QueuedWrite) -> None:
        for key in write.keys:
            self.setdefault(key, deque()).append(write)

    def go_on(self, client: Client, table: CommandTable) -> None:
        """Starts the queued writes that need wait no longer. Such a write is first in the queue of each of its keys, its wave
        is due, and none of its keys has an unfinished SET or update.
        """
        for queue in [*self.values()]:
            while queue and self._may_start(queue[0], client.order):
                self._start(client, table, queue)

    def waits_in(self, batch: object, index: int, updating: set[bytes]) -> bool:
        """Returns whether this reply slot belongs to a queued write that has not begun."""
        firsts = (queue[0] for key, queue in self.items() if key not in updating)
        return any(each.batch is batch and each.index == index for each in firsts)

    def _may_start(self, write: QueuedWrite, order: Order) -> bool:
        keys = write.keys
        is_next = write.is_due and all(self[key][0] is write for key in keys)
        return is_next and order.updating.isdisjoint(keys) and not (order.setting and order.is_setting(keys))

    def _start(self, client: Client, table: CommandTable, queue: deque[QueuedWrite]) -> None:
        """Starts the first write of a queue, in one step with the next writes if possible. Refuses it if its client has left."""
        first = queue[0]
        if client.permit.patience.has_left:
            self._remove(first)
            first.batch.fill(first.index, DROPPED)
            return
        due = takewhile(lambda each: each.is_due and each.may_share and len(each.keys) == 1, queue)
        lines = [each.line for each in islice(due, COMMANDS_MAX)]
        if len(lines) > 1 and (step := shared_step(client, table, lines, 0)):
            client.order.updating.update(first.keys)
            step.begin(first.batch.began_ms, partial(self._end_shared, client, table, [*islice(queue, step.count)]))
            return
        self._remove(first)
        table.run(client, first.line, client.level, first.batch, first.index, client.order)

    def _remove(self, write: QueuedWrite) -> None:
        for key in write.keys:
            self[key].popleft()
            if not self[key]:
                del self[key]

    def _end_shared(
        self, client: Client, table: CommandTable, writes: list[QueuedWrite], replies: list[bytes] | None
    ) -> None:
        """Answers the writes of a shared step. If it was refused, `replies` is None, and they run one by one."""
        client.order.updating.discard(writes[0].keys[0])
        if replies is None:
            for write in writes:
                write.run_alone()
            client.transport.in_next_turn(partial(self.go_on, client, table))
        for write, reply in zip(writes, replies or (), strict=False):
            self._remove(write)
            write.batch.fill(write.index, reply)
