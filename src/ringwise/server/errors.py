"""Errors of command lines, in Redis's words where Redis has them."""

from __future__ import annotations

import re
from collections.abc import Sequence

from ringwise.core.errors import Failure, Refused, Relayed, UnknownOutcome

SYNTAX = "ERR syntax error"


class CommandError(Refused):
    """A command that cannot be run as it was sent. The text is the whole error reply."""

    def reply(self) -> str:
        return str(self)


class FailedAfterWrite(Failure):
    """A command has failed after a part of it was written. The message leaves out the cause's "nothing was …" and "try again"."""

    code = UnknownOutcome.code

    def __init__(self, written: str, cause: Failure) -> None:
        super().__init__(f"outcome: {written}: {re.sub('[,;] (nothing was|try again)[^:]*', '', cause.reply())}")


def is_refusal(failure: Failure) -> bool:
    """Returns whether a failure makes it certain that no node has applied the operation."""
    return not failure.unknown if isinstance(failure, Relayed) else isinstance(failure, Refused)


def wrong_arity(name: str) -> str:
    return f"ERR wrong number of arguments for '{name}' command"


def wrong_options(line: Sequence[bytes]) -> str:
    """Returns Redis's error for a subcommand that cannot take these arguments."""
    name, subcommand = map(printable, line[:2])
    return f"ERR unknown subcommand or wrong number of arguments for '{subcommand}'. Try {name.upper()} HELP."


def printable(text: bytes, limit: int = 128) -> str:
    """Returns a client's bytes as text that is safe in an error or a log: cut, and with all but printable ASCII escaped."""
    cut = text[:limit].decode("ascii", "backslashreplace")
    escaped = "".join(c if c.isprintable() else f"\\x{ord(c):02x}" for c in cut)
    return escaped + ("…" if len(text) > limit else "")
