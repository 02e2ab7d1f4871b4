"""Commands on very many elements, which go in parts so that other clients do not wait. In a MULTI or a script, they go at once.

A long *change* is a generator that yields operations, and gets their results. Each is a step of its own, so other clients may see
the key in between. A long *read* is a generator that yields between two turns. It keeps one state, so its reply is of one moment.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, TypeAlias

import hiredis
from msgspec import msgpack

from ringwise.core.operations.table import Step, name_of
from ringwise.server.call import Call
from ringwise.server.function import Function
from ringwise.server.gather import Gather
from ringwise.server.run import Run
from ringwise.server.steps import RecordView
from ringwise.server.view import Suspended, View
from ringwise.wire.replies import Encoded, Value
from ringwise.wire.resp import Request

CHANGED_AT_ONCE, READ_AT_ONCE = 1_000, 5_000  # elements: a few milliseconds of the event loop

Part: TypeAlias = tuple[
    bytes, Callable[..., object], Sequence[bytes | int]
]  # a key, an operation that replies, its arguments
Change: TypeAlias = Generator[Part, Any, Value]
Read: TypeAlias = Generator[None, None, Value]


def in_parts(
    function: Function, change: Callable[..., Change], may_be_long: Callable[[Request], bool] = bool
) -> Function:
    """`change` gets the arguments of the function's body, and runs in its place. If a part fails, the Failure is raised in it."""

    def start(variant: Function, call: Call) -> None:
        if not may_be_long(call.arguments):
            function.start(variant, call)
            return
        view = RecordView(call.node, call.client.protocol, b"")
        view.arguments = call.arguments
        parts = change(view, *variant.parse(view))
        call.begin_update([key for key in call.command.keys_of(call.arguments) if key])
        _next_part(call, parts, partial(parts.send, None))

    return replace(function, start=start)


def _next_part(call: Call, parts: Change, go_on: Callable[[], Part]) -> None:
    def done(gather: Gather) -> None:
        _next_part(call, parts, partial(parts.send, msgpack.decode(gather.records[0])))

    def failed(gather: Gather) -> None:
        _next_part(call, parts, partial(parts.throw, gather.worst()))

    try:
        key, operation, arguments = go_on()
    except StopIteration as end:
        call.answer(end.value)
    else:
        call.client.note_write(call.node, key, call.level)
        step = Step(name_of(operation), [int(each) if type(each) is bool else each for each in arguments])
        call.node.run(key, step, call.level, Gather(call, 1, done, failed), 0)


class PacedRun(Run):
    """Runs a command that may end with a long read (`paced`)."""

    def pace(self, read: Read) -> Suspended:
        def go_on(_: None = None) -> None:
            try:
                next(read)
            except StopIteration as end:
                call.answer(end.value)
            else:
                call.client.in_next_turn(partial(call.client.guarded(go_on), None))

        call, self._go_on = self._call, go_on
        return Suspended()


def paced(view: View, read: Read) -> Value:
    """Ends a command with what a read returns."""
    try:
        next(read)
        if isinstance(view, PacedRun):
            raise view.pace(read)
        while True:
            next(read)
    except StopIteration as end:
        value: Value = end.value
        return value


class LongArray:
    """A reply of very many strings or integers, which are encoded as they come."""

    def __init__(self) -> None:
        self._pieces: list[bytes] = []
        self.size = 0

    def add_strings(self, strings: Sequence[bytes]) -> None:
        if strings:
            array = hiredis.pack_command(tuple(strings))  # type: ignore[arg-type]  # its stub has one element
            self._pieces.append(array[array.index(b"\n") + 1 :])
            self.size += len(strings)

    def add_integers(self, integers: Sequence[int]) -> None:
        self._pieces.append(b":%d\r\n" * len(integers) % tuple(integers))
        self.size += len(integers)

    def reply(self) -> Value:
        return Encoded(b"".join([b"*%d\r\n" % self.size, *self._pieces]))
