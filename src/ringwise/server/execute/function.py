"""A command on keys as the table has it: its function, and what is known of it before it runs."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, ClassVar, TypeAlias

from ringwise.core.consistency import Level
from ringwise.core.errors import Failure
from ringwise.server.connection.clients import Client
from ringwise.server.execute.call import Call, Command, CommandTable
from ringwise.server.execute.parser import Parser
from ringwise.server.execute.view import View
from ringwise.server.node_interface import Node
from ringwise.wire.replies import Value
from ringwise.wire.resp import Request

When: TypeAlias = Callable[..., bool]  # gets the parsed arguments of a command


def never(*_values: object) -> bool:
    return False


def always(*_values: object) -> bool:
    return True


@dataclass(eq=False)
class Function:
    """The handler of a command on keys. Each subclass is one shape: read, step or plan (shapes.py)."""

    body: Callable[..., Value]
    prepare: Callable[..., Sequence[Any]] | None = None  # takes the arguments of the line, and returns those of `body`
    # Rewrites a command line that depends on the connection or its node, so that it means the same on every node.
    resolve: Callable[[Client, Request], Request] | None = None
    conditional_if: When = never  # its change rests on a condition that has to hold in a partition too (R7)
    target_conditional_if: When = never  # So it does on its second key, to which it copies the first.
    # It takes something away for one client, rests on a condition, or replaces what it has read, so that its late write would
    # not merge. Then it is agreed (R12), and else it is fenced (R11).
    decides_if: When = never  # A conditional change always decides.
    needs_level: Callable[[View, bytes, Level], Level] | None = None  # raises the level for its key, or refuses it
    brief_arguments_max: int = 2_000  # with more, it may take long even on a small record (`Step.is_brief`)

    def __post_init__(self) -> None:
        parser = Parser(self.body, self.prepare)
        self.parse = parser.parse
        self.members = parser.members
        self.chooses_level = self.conditional_if is not never or self.needs_level is not None
        self.may_flag = self.conditional_if is not never or self.target_conditional_if is not never
        self.may_decide = self.conditional_if is not never or self.decides_if is not never
        self.is_ordinary = self.resolve is None and self.needs_level is None  # It may share a step (shared_step.py).

    def __call__(self, call: Call) -> None:
        """Starts the command for a connection. Raises a Failure if the command is refused at once."""
        raise NotImplementedError

    def level_for(self, view: View, level: Level, values: Sequence[Any]) -> Level:
        level = self.needs_level(view, values[0], level) if self.needs_level else level
        return view.bucket.conditional(level) if self.conditional_if(*values) else level

    def decides(self, view: View, values: Sequence[Any] | None = None) -> bool:
        """Returns whether the view's command is a deciding step (R12). `values` are its arguments, if they are parsed already."""
        if not self.may_decide or self.decides_if is always:
            return self.may_decide
        try:
            values = values or self.parse(view)
        except Failure:  # which will be its reply
            return False
        return self.conditional_if(*values) or self.decides_if(*values)

    def as_shared(self, view: View) -> Request | None:
        """Returns the command line to run when this command shares a step with its neighbours in a pipeline (shared_step.py).

        Returns None if the command cannot share one, because even alone it would not be a single step at its client's level.
        Raises a Failure if the line cannot be parsed.
        """
        return None

    # -- what a transaction has to know

    is_read: ClassVar[bool] = False  # The function expects all its keys to be fetched before it runs.

    @property
    def takes_outlines(self) -> bool:
        return False

    def flagged_keys(self, view: View, keys: Sequence[bytes]) -> Sequence[bytes]:
        """Returns those of `keys` that the view's command makes linearizable if it changes them (V10)."""
        try:
            values = self.parse(view)
        except Failure:  # That will be its reply.
            return ()
        return keys[:1] if self.conditional_if(*values) else keys[1:2] if self.target_conditional_if(*values) else ()

    def is_long(self, line: Request) -> bool:
        """Returns whether the line has so many members that a transaction does not parse it before it runs."""
        return False

    def reads_first(self, values: Sequence[Any]) -> bool:
        """Returns whether the command, with these parsed arguments, begins with a read of its keys when it is sent alone."""
        return False

    def finds_keys(self, line: Request) -> bool:
        """Returns whether the command may read any key of its bucket, besides those that the line names."""
        return False

    def may_use_any_key(self, node: Node, table: CommandTable, line: Request) -> bool:
        """Returns whether the command may use keys that it does not name, so that a pipeline has to keep its order (B1)."""
        return self.finds_keys(line)

    def is_apart(self, view: View, values: Sequence[Any]) -> bool:
        """Returns whether the command, with these parsed arguments, cannot be part of a step, as when it uses another bucket."""
        return False

    def variant(self, **keywords: object) -> Function:
        """Returns the command with fixed values for its keyword-only parameters, as in `push.variant(left=True)`."""
        if self.prepare is not None:
            return replace(self, prepare=partial(self.prepare, **keywords))
        return replace(self, body=partial(self.body, **keywords))


def function_of(table: CommandTable, line: Request) -> Function | None:
    """Returns the function of the command that a line names, or None unless that is a command on keys."""
    command = table.find(line[0])
    if command is not None and command.subcommands:
        command = table.innermost(line)[0]
    return command.handler if command is not None and isinstance(command.handler, Function) else None


def follows_set(client: Client, table: CommandTable, command: Command, line: Request) -> bool:
    """Returns whether the connection has an unanswered SET of a key that the command may use (V5)."""
    order = client.order
    function = command.handler
    if (
        isinstance(function, Function)
        and command.accepts(len(line))
        and function.may_use_any_key(client.node, table, line)
    ):
        return order.is_setting(order.setting)
    return order.is_setting(command.keys_of(line))
