"""A command on one key as a step (R11): it runs where its key is leased, and that node makes the reply.

This is the usual case of a step on a group (group_step.py). It has a path of its own, because that is a seventh cheaper.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Concatenate

from msgspec import msgpack

from ringwise.core.data.record import encoded
from ringwise.core.errors import Failure
from ringwise.core.events.publisher import Announcement
from ringwise.core.operations.table import COMMANDS, Arguments, Step
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.server.commands.key_events import announce
from ringwise.server.commands.unsupported import unknown_command
from ringwise.server.execute.call import CommandTable
from ringwise.server.execute.function import Function, function_of
from ringwise.server.execute.view import NO_RECORDS, Names, View
from ringwise.server.node_interface import Node
from ringwise.wire.replies import Encoded, Pieces, encode, error
from ringwise.wire.resp import Request

# A larger command avoids being one step if it can, because a step goes to another node in one frame.
ARGUMENTS_MAX = 2_000
BYTES_MAX = 8 * 1024 * 1024
_FORWARDED = msgpack.Decoder(tuple[int, int, list[bytes], dict[bytes, bytes] | None])


class KeyView(View):
    """The view of the one key that a step changes. `records` has other keys, which were read before the step."""

    working_copy: WorkingCopy

    def read(self, key: bytes) -> bytes:
        # `get` would always read `record`, which ends a sum.
        return self.records[key] if key in self.records else self.working_copy.record

    def apply[**P, T](
        self, key: bytes, operation: Callable[Concatenate[WorkingCopy, P], T], /, *given: P.args, **named: P.kwargs
    ) -> T:
        # hot path
        if self.bucket.rules.ttl_s:
            return self.working_copy.apply(operation, *given, **named)
        return operation(self.working_copy, *given, **named)


def reply_to(view: View, function: Function | None, values: Sequence[Any] | None = None) -> bytes:
    """Runs the view's command, and returns its encoded reply or error. `values` are its arguments, if they are parsed already."""
    # hot path
    if function is None:  # it comes from a later version
        return error(unknown_command(view.arguments))
    try:
        reply = function.body(view, *(values or function.parse(view)))
        if type(reply) is int:
            return b":%d\r\n" % reply
        if type(reply) is Encoded:
            return bytes(reply)
        return view.long_reply(reply) if type(reply) is Pieces else encode(reply, view.protocol)
    except Failure as failure:
        return view.error_reply(failure)


class KeyStep(Step):
    """A step whose outcome is the encoded reply of its command."""

    _arguments: Request
    sent: View  # as the node of the client saw it
    function: Function | None
    values: Sequence[Any] | None  # if this node has parsed the command already
    decides: bool = False
    is_brief: bool = False  # type: ignore[misc]
    announcement: Announcement | None = None  # gets its key events (R13)

    def arguments(self) -> Arguments:
        sent = self.sent
        others = {key: encoded(record) for key, record in sent.records.items()}
        return (msgpack.encode((sent.protocol, sent.now_ms, self._arguments, others or None)),)

    @staticmethod
    def forwarded(table: CommandTable, node: Node, data: bytes) -> Step:
        protocol, sent_ms, line, others = _FORWARDED.decode(data)
        sent = View(node, line, protocol, node.bucket, sent_ms, sent_ms, others or NO_RECORDS)
        function = function_of(table, line)
        if function is None:
            return KeyStep(COMMANDS, line, sent, None, None)
        is_brief = len(line) <= function.brief_arguments_max and not others
        return KeyStep(COMMANDS, line, sent, function, None, function.decides(sent), is_brief)

    def names(self) -> Names:
        try:
            return self.function.members(self.values or self.function.parse(self.sent)) if self.function else None
        except Failure:  # which `run` will reply with
            return None

    def parts(self) -> Sequence[bytes]:
        return self._arguments[1:]

    def run(self, working_copy: WorkingCopy) -> bytes:
        # hot path
        sent = self.sent
        # A time to live counts from the later of the two nodes' clocks, so that a lock ends early by neither.
        now_ms = working_copy.now_ms if working_copy.now_ms > sent.now_ms else sent.now_ms
        view = KeyView(
            sent.node,
            self._arguments,
            sent.protocol,
            working_copy.bucket,
            working_copy.wall_ms,
            now_ms,
            sent.records,
            working_copy,
        )
        if self.announcement is not None:
            self.announcement.begin()
            return announce(self.announcement, view, partial(reply_to, view, self.function, self.values))
        return reply_to(view, self.function, self.values)
