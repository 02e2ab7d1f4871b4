"""A command on one key as a step (R11): it runs where its key is reserved, or in its register. For more, see group_step.py."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, TypeVar

from msgspec import msgpack

from ringwise.core.consistency import Level
from ringwise.core.data.record import encoded
from ringwise.core.data.versions import Write
from ringwise.core.errors import Failure
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.table import COMMANDS, Arguments, Step, name_of, names_in
from ringwise.server.call import CommandTable
from ringwise.server.function import Function, function_of
from ringwise.server.node_interface import Node
from ringwise.server.unsupported import unknown_command
from ringwise.server.view import Names, Suspended, View
from ringwise.wire.replies import encode, error
from ringwise.wire.resp import Request

T = TypeVar("T")

# A step holds the event loop until it ends. It goes to another node in one frame, and so do its replies.
COMMANDS_MAX, ARGUMENTS_MAX, BYTES_MAX = 256, 2_000, 8 * 1024 * 1024
_FORWARDED = msgpack.Decoder(tuple[int, int, list[bytes], dict[bytes, bytes] | None])


class RecordView(View):
    """Of one key whose record was read."""

    def __init__(self, node: Node, protocol: int, record: bytes) -> None:
        self.node, self.bucket, self.protocol, self._record = node, node.bucket, protocol, record
        self.wall_ms = self.now_ms = node.now.wall_ms

    def read_all(self, keys: Sequence[bytes], names: Names = None) -> Sequence[bytes]:
        return [self._record] * len(keys)


class DraftView(View):
    """Of one key that a step changes. `others`: the records of other keys, which were read before."""

    draft: Draft  # set when the step runs

    def __init__(self, node: Node, protocol: int, sent_ms: int, others: Mapping[bytes, bytes] | None) -> None:
        self.node, self.protocol, self.now_ms, self.others = node, protocol, sent_ms, others

    def read_all(self, keys: Sequence[bytes], names: Names = None) -> Sequence[bytes]:
        return [(self.others or {}).get(key, self.draft.record) for key in keys]

    def change(self, key: bytes, operation: Callable[..., T], arguments: Any, named: Any, conditional: bool) -> T:
        return self.draft.apply(operation, *arguments, **named) if named else self.draft.apply(operation, *arguments)

    def number(self, key: bytes) -> bytes:
        pending = self.draft.sum
        return b"%d" % pending.number if pending and isinstance(pending.number, int) else super().number(key)


class Probe(RecordView):
    """Finds out what commands need, from their first use of the view."""

    conditional = reads = False
    is_blind = False  # a command sets or deletes without a look, so a second owner may repeat it (R1)
    runs_alone = False  # a command makes siblings on purpose, or has refused the level

    def __init__(self, node: Node, table: CommandTable, lines: Sequence[Request], level: Level | None = None) -> None:
        super().__init__(node, 2, b"")
        self.level = level
        self.names: set[bytes] | None = set()
        for line in lines:
            self._names: Names = None
            with suppress(Suspended):
                reply_to(self, function_of(table, line), line)
            self.names = None if self.names is None or self._names is None else self.names.union(self._names)

    def read_all(self, keys: Sequence[bytes], names: Names = None) -> Sequence[bytes]:
        self._names, self.reads = names, True
        raise Suspended

    def change(self, key: bytes, operation: Callable[..., T], arguments: Any, named: Any, conditional: bool) -> T:
        self._names, self.conditional = names_in(name_of(operation), arguments), self.conditional or conditional
        raise Suspended

    def need(self, choose: Callable[[Level], Level]) -> None:
        try:
            super().need(choose)
        except Failure:
            self.runs_alone = True
            raise

    def write(self, key: bytes, write: Write) -> bytes:
        self.runs_alone |= write.context is not None and not write.if_current
        self.is_blind |= not write.if_current
        raise Suspended

    def put(self, key: bytes, value: bytes, expiry_ms: int = 0) -> None:
        self.is_blind = True
        super().put(key, value, expiry_ms)

    def delete(self, keys: Sequence[bytes]) -> int:
        self.is_blind = True
        return super().delete(keys)


def reply_to(view: View, function: Function | None, line: Request, values: Sequence[Any] | None = None) -> bytes:
    """Runs a command. `values`: its arguments, if they are parsed already. HOT"""
    if function is None:  # it comes from a later version
        return error(unknown_command(line))
    view.arguments = line
    try:
        reply = function.body(view, *(values or function.parse(view)))
    except Failure as failure:
        return error(failure.reply())
    return b":%d\r\n" % reply if type(reply) is int else encode(reply, view.protocol)


class Commands(Step):
    """One command with its reply."""

    __slots__ = ("_line", "_sent_ms", "_table", "function", "values", "view")

    def __init__(
        self,
        node: Node,
        table: CommandTable,
        protocol: int,
        sent_ms: int,
        line: Request,
        others: Mapping[bytes, bytes] | None = None,
    ) -> None:
        self.name, self._table, self._sent_ms, self._line = COMMANDS, table, sent_ms, line
        self.view = DraftView(node, protocol, sent_ms, others)
        self.function: Function | None = None  # if this node has parsed the command already
        self.values: Sequence[Any] | None = None

    def arguments(self) -> Arguments:
        others = self.view.others and {key: encoded(record) for key, record in self.view.others.items()}
        return (msgpack.encode((self.view.protocol, self._sent_ms, self._line, others)),)

    @staticmethod
    def forwarded(table: CommandTable, node: Node, data: bytes) -> Step:
        return Commands(node, table, *_FORWARDED.decode(data))

    def names(self) -> Names:
        return Probe(self.view.node, self._table, [self._line]).names

    def parts(self) -> Sequence[bytes]:
        return self._line[1:]

    def run(self, draft: Draft) -> bytes:
        view, line = self.view, self._line
        view.draft, view.bucket, view.wall_ms = draft, draft.bucket, draft.wall_ms
        # By neither clock does a lock end early.
        view.now_ms = draft.now_ms if draft.now_ms > self._sent_ms else self._sent_ms
        return reply_to(view, self.function or function_of(self._table, line), line, self.values)
