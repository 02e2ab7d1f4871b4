"""Turns the arguments of a command line into those of its function, by their annotations."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, TypeAlias

from ringwise.server.arguments import check_key, check_value, integer_of
from ringwise.server.call import Call, CommandTable
from ringwise.server.clients import Client
from ringwise.server.view import View
from ringwise.wire.replies import Value
from ringwise.wire.resp import Request

Key: TypeAlias = bytes  # within the limits of a key
Data: TypeAlias = bytes  # within those of a value

_CONVERTERS: dict[str, Callable[[View, bytes], object] | None] = {
    "Key": check_key,
    "Data": check_value,
    "int": lambda _view, text: integer_of(text),
    "bytes": None,
}


@dataclass(eq=False)
class Function:
    """A command on keys (view.py), and its handler in the table."""

    body: Callable[..., Value]
    start: Callable[[Function, Call], object]
    # Rewrites a command line that depends on the connection or its node, so that it means the same on every node.
    resolve: Callable[[Client, Request], Request] | None = None
    prepare: Callable[..., Sequence[Any]] | None = None  # takes the arguments of the line, and returns those of `body`
    has_two_buckets: bool = False  # it names one key, but uses the key of that name in another bucket, too

    def __post_init__(self) -> None:
        parameters = list(inspect.signature(self.prepare or self.body).parameters.values())[1:]
        converters = [_CONVERTERS[each.annotation] for each in parameters]
        self._rest = converters.pop() if parameters[-1].kind is inspect.Parameter.VAR_POSITIONAL else None
        self._count = len(converters)
        self._converters = [(at, each) for at, each in enumerate(converters) if each is not None]

    def __call__(self, call: Call) -> None:
        self.start(self, call)

    def parse(self, view: View) -> Sequence[Any]:
        """Raises a Failure. The table has checked the number of arguments."""
        values: list[Any] = view.arguments[1:]
        for at, convert in self._converters:
            values[at] = convert(view, values[at])
        if self._rest is not None:
            for at in range(self._count, len(values)):
                values[at] = self._rest(view, values[at])
        return values if self.prepare is None else self.prepare(view, *values)


def function_of(table: CommandTable, arguments: Request) -> Function | None:
    """None if the command is about the connection, the node or a whole bucket."""
    command = table.find(arguments[0])
    if command is not None and command.subcommands and len(arguments) > 1:
        command = CommandTable(command.subcommands).find(arguments[1])
    return command.handler if command is not None and isinstance(command.handler, Function) else None
