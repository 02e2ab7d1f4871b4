"""A command on keys as the table has it: its function, and what is known of it before it runs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from ringwise.server.call import Call, CommandTable
from ringwise.server.clients import Client
from ringwise.server.parser import Parser
from ringwise.wire.replies import Value
from ringwise.wire.resp import Request


@dataclass(eq=False)
class Function:
    """A command on keys (view.py), and its handler in the table."""

    body: Callable[..., Value]
    start: Callable[[Function, Call], object]
    # Rewrites a command line that depends on the connection or its node, so that it means the same on every node.
    resolve: Callable[[Client, Request], Request] | None = None
    prepare: Callable[..., Sequence[Any]] | None = None  # takes the arguments of the line, and returns those of `body`
    has_two_buckets: bool = False  # it names one key, but uses the key of that name in another bucket, too
    is_conditional: Callable[..., bool] = lambda *_: False  # gets the parsed arguments (R7)

    def __post_init__(self) -> None:
        parser = Parser(self.body, self.prepare)
        self.parse, self.members = parser.parse, parser.members

    def __call__(self, call: Call) -> None:
        self.start(self, call)

    def variant(self, **keywords: object) -> Function:
        """The command with values for its keyword-only parameters: LPUSH is `push.variant(left=True)`."""
        if self.prepare is not None:
            return replace(self, prepare=partial(self.prepare, **keywords))
        return replace(self, body=partial(self.body, **keywords))


def conditional(when: Callable[..., bool] = lambda *_: True) -> Callable[[Function], Function]:
    """Declares a command whose change rests on a condition that has to hold in a partition too (R7)."""
    return partial(replace, is_conditional=when)


def function_of(table: CommandTable, arguments: Request) -> Function | None:
    """None if the command is about the connection, the node or a whole bucket."""
    command = table.find(arguments[0])
    if command is not None and command.subcommands and len(arguments) > 1:
        command = CommandTable(command.subcommands).find(arguments[1])
    return command.handler if command is not None and isinstance(command.handler, Function) else None
