"""MONITOR: an admin sees the commands of this node's other connections as they arrive, without passwords."""

from __future__ import annotations

from collections.abc import Iterable
from functools import reduce

from ringwise.server.access.screening import selected_after
from ringwise.server.connection.clients import Client
from ringwise.server.errors import CommandError
from ringwise.server.execute.call import Call, CommandTable
from ringwise.server.monitoring.redaction import without_secrets
from ringwise.server.monitoring.slow_log import shortened
from ringwise.wire.replies import OK
from ringwise.wire.resp import Request

# Quoting a whole large request would hold the event loop.
WORDS_MAX = 128
WORD_BYTES_MAX = 1024
_NAMED = {"\\": "\\\\", '"': '\\"', "\n": "\\n", "\r": "\\r", "\t": "\\t", "\a": "\\a", "\b": "\\b"}
_ESCAPES = [_NAMED.get(chr(code), chr(code) if 32 <= code < 127 else f"\\x{code:02x}") for code in range(256)]


def monitor(call: Call) -> None:
    if call.is_queued:
        raise CommandError("ERR MONITOR inside MULTI is not allowed")
    call.reply(OK)
    call.client.set_monitoring(True)


def show_to_monitors(sender: Client, table: CommandTable, requests: list[Request], waiting: Iterable[Request]) -> None:
    """Sends a client's new requests to the connections that run MONITOR. `waiting` has the client's earlier requests that
    have not run yet, because a SELECT among them decides which bucket is shown.
    """
    node = reduce(selected_after, waiting, sender.node)
    lines = []
    for request in requests:
        node = selected_after(node, request)
        if _is_shown(table, request):
            database = node.bucket.label if node.bucket.rules.is_numbered else node.bucket.number
            words = without_secrets(table, request)
            lines.append(
                f"+{sender.now.wall_ms / 1000:.6f} [{database} {sender.transport.address}] {_quoted(words)}\r\n"
            )
    message = "".join(lines).encode()
    for client in list(sender.clients.monitors.values()):
        if not client.login.is_admin or client.login.rights.denial(table.commands["monitor"], [b"MONITOR"], "0"):
            client.set_monitoring(False)
            client.transport.kill()
        elif message and client is not sender:
            client.replies.push(message)


def _is_shown(table: CommandTable, request: Request) -> bool:
    """Returns False for unknown commands and admin commands, which Redis's MONITOR leaves out, too."""
    command, inner = table.innermost(request)
    if command is None or command.name == "rw.at" or (command.is_family and inner[1:]):
        return False
    return "admin" not in command.flags


def _quoted(words: Request) -> str:
    shown = shortened(words, WORDS_MAX, WORD_BYTES_MAX)
    return " ".join(f'"{word.decode("latin-1").translate(_ESCAPES)}"' for word in shown)
