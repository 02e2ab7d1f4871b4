"""Screens a command before it runs: checks its user's rights and its bucket's quota, and tracks its keys for a client's cache.

Only a connection that `is_screened` comes here. A transaction is judged as a whole before any part of it runs.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from ringwise.core.errors import Failure, NotAllowed
from ringwise.server.access.rights import Rights, Row, buckets_named_in
from ringwise.server.connection.clients import Client
from ringwise.server.errors import CommandError, printable
from ringwise.server.node_interface import Node
from ringwise.wire.resp import Request

TOP_LEVEL, IN_MULTI = "toplevel", "multi"  # as ACL LOG calls them


class Table(Protocol):
    def innermost(self, line: Request) -> tuple[Row | None, Request]: ...


def screen(client: Client, table: Table, line: Request) -> None:
    """Screens a command that runs now, and raises a Failure if it is refused. A refused EXEC also discards its transaction."""
    try:
        check(client, table, line, client.node, TOP_LEVEL)
    except Failure as failure:
        client.set_caching(False)
        if client.multi.queue is not None and line[0].lower() == b"exec":
            client.multi.end()
            raise discarded(failure) from None
        raise
    if client.tracker is not None and client.multi.queue is None:
        command, inner = table.innermost(line)
        if command is not None and command.full_name == "multi":
            client.tracker.before_multi()
        elif command is not None:
            client.tracker.before(client.node, command, inner)
        if command is None or not command.full_name.startswith("client|"):
            client.set_caching(False)


def passes(client: Client, command: Row, line: Request) -> bool:
    """Returns whether an update may skip `screen`: its user may run it, the bucket has room, and no key needs tracking."""
    # hot path
    tracker = client.tracker
    bucket = client.node.bucket
    if (
        tracker is not None
        and (tracker.is_asked or tracker.skips_own or command.is_script)
        and not tracker.is_passive_in(bucket)
    ):
        return False
    return not (bucket.is_full or command.is_family) and client.login.rights.denial(command, line, bucket.label) is None


def screen_transaction(client: Client, table: Table, lines: Sequence[Request]) -> None:
    """Screens the queued commands at EXEC, because rights and quotas may have changed. Raises EXECABORT if one is refused."""
    node = client.node
    commands = []
    for line in lines:
        try:
            check(client, table, line, node, IN_MULTI)
        except Failure as failure:
            raise discarded(failure) from None
        command, inner = table.innermost(line)
        if command is not None:
            commands.append((node, command, inner))
        node = selected_after(node, line)
    if client.tracker is not None:
        client.tracker.before_exec(commands)


def selected_after(node: Node, line: Request) -> Node:
    """Returns the node's view of the bucket that is selected after a command line. Only a valid SELECT changes it."""
    return (node.select(printable(line[1])) or node) if len(line) == 2 and line[0].lower() == b"select" else node


def discarded(failure: Failure) -> Failure:
    return CommandError(f"EXECABORT Transaction discarded because of: {failure.reply()}")


def check(client: Client, table: Table, line: Request, node: Node, context: str) -> None:
    """Raises NotAllowed, OverQuota or DisksFull unless the line may run in the bucket of `node`. Adds a denial to ACL LOG."""
    # hot path
    command, line = table.innermost(line)
    if command is None or not command.accepts(len(line)):  # the line fails later, with its own error
        return
    rights = client.login.rights
    if (denial := rights.denial(command, line, node.bucket.label)) is not None:
        if context == TOP_LEVEL:
            client.activity.note_command(line[0])  # The pipeline notes it only later.
        client.clients.denials.add(
            denial.reason, context, denial.subject, rights.name, client.describe(), client.now.wall_ms
        )
        raise NotAllowed(denial.text(rights.name))
    if node.quotas.full:
        check_room(command, line, node)


def check_room(command: Row, line: Request, node: Node) -> None:
    """Raises OverQuota or DisksFull if the line may add to a bucket that is full."""
    name = command.full_name
    if name in ("copy", "move") and (named := buckets_named_in(name, line)):
        target = node.select(named[-1])
    else:
        target = node if node.bucket.is_full and command.may_grow(node, line) else None
    if target is not None and target.bucket.is_full:
        raise target.bucket.no_room()


def require(rights: Rights, table: Table, line: Request, node: Node) -> None:
    """Raises a Failure if rights or quota forbid an HTTP request. `line` is the Redis command that does the same."""
    command, line = table.innermost(line)
    assert command is not None, "the line is one of this program"
    if (denial := rights.denial(command, line, node.bucket.label)) is not None:
        raise NotAllowed(denial.text(rights.name))
    check_room(command, line, node)
