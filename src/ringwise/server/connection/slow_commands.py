"""Finds the command of a batch that was slow, and enters it into the slow log (monitoring/slow_log.py)."""

from __future__ import annotations

from ringwise.server.connection.clients import Client
from ringwise.server.connection.reply_queue import Batch
from ringwise.server.execute.call import CommandTable
from ringwise.server.monitoring.redaction import without_secrets
from ringwise.server.monitoring.slow_log import Sender
from ringwise.server.transactions.multi import QUEUED


def log_slow_batch(client: Client, table: CommandTable, batch: Batch) -> None:
    """Adds one command of a slow batch to the slow log: the first whose reply is not written yet, since the later commands
    have only waited for it. For a transaction, the EXEC is logged.
    """
    if not batch.requests:
        return
    replies = batch.replies
    index = next((at for at, reply in enumerate(replies) if reply != b""), None)
    if index is not None and replies[index + 1 : index + 2] == [QUEUED]:  # They have waited for their EXEC.
        index = next((at for at in range(index + 1, len(replies)) if replies[at] != QUEUED), index)
    if index is not None and replies[index] is not None:
        log_slow_command(client, table, batch, index)


def log_slow_command(client: Client, table: CommandTable, batch: Batch, index: int) -> None:
    """Logs a command without its secrets. Blocking commands and WAIT are meant to wait, and are not logged."""
    arguments = batch.requests[index]
    command = table.find(arguments[0])
    if command is None or "blocking" in command.flags or command.name == "wait":
        return
    clients = client.clients
    login = client.login
    try:
        keys = command.keys_of(arguments) if command.accepts(len(arguments)) else []
        is_private = clients.is_admin_password is not None and (login.was_admin or client.may_be_admin)
        sender = Sender(client.transport.address, client.profile.name, login.rights.name, is_private)
        shown = without_secrets(table, arguments)
        clients.slow_log.add(client.node, shown, keys, batch.began_ms, sender)
    except Exception as mistake:  # At the end of a turn, it would stop the node.
        client.transport.crash(mistake)
