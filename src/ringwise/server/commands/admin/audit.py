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
from ringwise.server.access.rules import logged, redacted
from ringwise.server.connection.admin_only import needs_admin
from ringwise.server.errors import printable
from ringwise.server.execute.call import Call, Command
from ringwise.wire.resp import Request

WORDS_MAX = 32
_NAMES_IN_FILE = re.compile(rb"^[ \t]*user[ \t]+(\S+)", re.IGNORECASE | re.MULTILINE)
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


def without_secrets(line: Request) -> Request:
    """Returns a command line as logs may show it, with the passwords and other sensitive arguments of ACL and RW.RESTORE
    redacted.
    """
    match [word.upper() for word in line[:2]]:
        case [b"ACL", b"SETUSER"]:
            return [*line[:2], *map(redacted, line[2:3]), *map(logged, line[3:])]
        case [b"ACL", b"LOAD"]:
            names = _NAMES_IN_FILE.findall(b"".join(line[2:3]))[: WORDS_MAX - 4]
            return [
                *line[:2],
                b"(redacted)",
                *(each for each in line[3:4] if each.upper() == b"PRUNE"),
                *map(redacted, names),
            ]
        case [b"ACL", b"DRYRUN"] | [b"RW.RESTORE", b"BEGIN" | b"END"]:
            return [*line[:3], b"(redacted)"]
        case [b"RW.RESTORE", b"ROWS"]:
            return [*line[:2], b"(redacted)"]
    return line


class _AuditedCall(Call):
    def log(self, event: str, **more: str) -> None:
        words = [printable(word) for word in without_secrets(self.arguments)[:WORDS_MAX]]
        user = printable(self.client.login.rights.name)
        command = " ".join(words)
        bucket = {"bucket": self.node.bucket.label} if self.command.name == "flushdb" else {}
        self.client.clients.audit(
            event, user=user, client=self.client.transport.address, command=command, **bucket, **more
        )

    def replied(self, index: int, reply: bytes) -> None:
        if reply[:1] == b"-":
            # The error of ACL may quote a password.
            text = reply[1:-2].partition(b" modifier '")[0] if self.command.name == "acl" else reply[1:-2]
            with suppress(Overloaded):  # The log counts the dropped line, and the client needs the first error.
                self.log("audit_failed", error=printable(text, 256))
        super().replied(index, reply)


def audited(command: Command) -> Command:
    """Returns a copy of a command whose handler writes to the audit log before it runs, and again if it fails. A command that
    is never audited is returned unchanged.
    """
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
