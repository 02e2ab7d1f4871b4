"""The audit log: who has flushed, restored, or changed members, buckets, users or settings, and from where.

A line is written before the command runs, so that a crash leaves a trace. If the command fails, a second line says so.
A command whose first line finds the queue of the log full is refused.
"""

from __future__ import annotations

import re
from contextlib import suppress
from dataclasses import replace

from msgspec import structs

from ringwise.core.errors import Failure, Overloaded
from ringwise.server.connection.admin_only import needs_admin
from ringwise.server.errors import printable
from ringwise.server.execute.call import Call, Command
from ringwise.server.monitoring.redaction import HIDDEN, without_secrets

WORDS_MAX = 32
_QUOTED = re.compile(rb"(?<=\B').*(?=')", re.DOTALL)  # from the first opening quote to the last closing one
# By command: the subcommands that are logged. None: all that need the admin password, if the node has one.
_LOGGED: dict[str, set[bytes] | None] = {
    "acl": {b"SETUSER", b"DELUSER", b"LOAD"},
    "config": {b"SET", b"RESETSTAT"},
    "flushall": {b"", b"SYNC", b"ASYNC"},
    "flushdb": {b"", b"SYNC", b"ASYNC"},
    "function": {b"LOAD", b"DELETE", b"FLUSH"},
    "script": {b"FLUSH"},
    "rw.backup": {b"HOLD"},
    "rw.restore": {b"BEGIN", b"END", b"BUCKET"},
    "rw.undo": {b"STAGE", b"ERASE"},
    "rw.dev": {b"PARTITION", b"HEAL"},
    **dict.fromkeys(("monitor", "rw.bucket", "rw.compact", "rw.members", "rw.replace")),
}


class _AuditedCall(Call):
    def log(self, event: str, **more: str) -> None:
        words = [printable(word) for word in without_secrets(self.table, self.arguments)[:WORDS_MAX]]
        user = printable(self.client.login.rights.name)
        command = " ".join(words)
        bucket = {"bucket": self.node.bucket.label} if self.command.name == "flushdb" else {}
        self.client.clients.audit(
            event, user=user, client=self.client.transport.address, command=command, **bucket, **more
        )

    def replied(self, index: int, reply: bytes) -> None:
        if reply[:1] == b"-":
            text = reply[1:-2]
            if without_secrets(self.table, self.arguments) != self.arguments:  # The error may quote a hidden word.
                text = _QUOTED.sub(HIDDEN, text)
            with suppress(Overloaded):  # The log counts the dropped line, and the client needs the first error.
                self.log("audit_failed", error=printable(text, 256))
        super().replied(index, reply)


def audited(command: Command) -> Command:
    """Returns the command with a handler that writes to the audit log, if it is one of `_LOGGED`."""
    if command.name not in _LOGGED:
        return command
    subcommands = _LOGGED[command.name]

    def handler(call: Call) -> None:
        line = call.arguments
        if not (needs_admin(command.name, line) if subcommands is None else b"".join(line[1:2]).upper() in subcommands):
            command.handler(call)
            return
        audited_call = _AuditedCall(*structs.astuple(call))
        try:
            audited_call.log("audit")
        except Overloaded as refusal:
            call.fail(refusal)
            return
        try:
            command.handler(audited_call)
        except Failure as failure:
            audited_call.fail(failure)

    return replace(command, handler=handler)
