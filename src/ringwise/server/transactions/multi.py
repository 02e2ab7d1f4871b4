"""MULTI and DISCARD. A connection queues its commands until EXEC (exec.py). With `--no-multi`, a node refuses MULTI.

As in Redis, a command that cannot even be queued (unknown, wrong number of arguments) makes EXEC refuse the whole batch.
"""

from __future__ import annotations

from ringwise.core.errors import Failure
from ringwise.server.access.screening import IN_MULTI, check, selected_after
from ringwise.server.connection.clients import Client
from ringwise.server.connection.command_queue import CommandQueue
from ringwise.server.connection.reply_batch import ReplyBatch
from ringwise.server.errors import CommandError
from ringwise.server.execute.call import Call, CommandTable, misfit, parts_of_at, subcommand_of
from ringwise.wire.replies import OK
from ringwise.wire.resp import Request

QUEUED = b"+QUEUED\r\n"
SWITCHED_OFF = "ERR MULTI is switched off on this node (rw.multi no); send a pipeline without it"
# These run at once also between MULTI and EXEC.
IMMEDIATE = frozenset(("exec", "discard", "multi", "watch", "quit", "reset"))


def queue_up(
    client: Client, table: CommandTable, queue: CommandQueue, arguments: Request, batch: ReplyBatch, index: int
) -> bool:
    """Queues a command, or refuses it and so spoils the MULTI. Returns False for one that runs at once, such as EXEC."""
    command = table.find(arguments[0])
    if command is not None and command.name in IMMEDIATE:
        return False
    try:
        if command is None or not (command.is_on_keys and command.least <= len(arguments) <= command.most):
            _check(client, table, arguments)
        if client.paths.is_screened:
            check(client, table, arguments, queue.node, IN_MULTI)
        if command is not None and command.name == "select":
            queue.select(selected_after(queue.node, arguments))
        queue.add(arguments)
    except Failure as failure:
        queue.note_refusal()
        batch.failed(index, failure)
    else:
        batch.fill(index, QUEUED)
    return True


def _check(client: Client, table: CommandTable, arguments: Request) -> None:
    """Raises a Failure if a command cannot be queued in a MULTI."""
    if arguments[0].lower() in (b"save", b"shutdown"):
        raise CommandError("ERR Command not allowed inside a transaction")
    command = table.find(arguments[0])
    if command is None or not command.accepts(len(arguments)):
        raise misfit(client, command, arguments)
    if command.subcommands and len(arguments) > 1:
        subcommand_of(command, arguments)
    if command.name == "hello":  # the reply of a batch is of one protocol
        raise CommandError(f"ERR {command.name.upper()} inside MULTI is not allowed")
    if command.name == "rw.at":
        _check(client, table, parts_of_at(client, table, arguments)[1])


def multi(call: Call) -> None:
    if not call.client.clients.multi:
        raise CommandError(SWITCHED_OFF)
    if call.client.multi.queue is not None:
        raise CommandError("ERR MULTI calls can not be nested")
    call.client.multi.begin(call.node)
    call.reply(OK)


def discard(call: Call) -> None:
    if call.client.multi.queue is None:
        raise CommandError("ERR DISCARD without MULTI")
    call.client.multi.end()
    call.reply(OK)
