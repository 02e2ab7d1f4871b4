"""Commands on parts of a value: APPEND, GETRANGE, SETRANGE, STRLEN."""

from __future__ import annotations

from ringwise.core.operations import strings
from ringwise.server.errors import CommandError
from ringwise.server.parser import Data, Key
from ringwise.server.run import command, update
from ringwise.server.view import View
from ringwise.wire.replies import Value


@update
def append(view: View, key: Key, suffix: Data) -> Value:
    return view.apply(key, strings.append, suffix, view.node.config.value_bytes_max)


@command
def setrange(view: View, key: Key, offset: int, part: Data) -> Value:
    if offset < 0:
        raise CommandError("ERR offset is out of range")
    return view.apply(key, strings.set_range, offset, part, view.node.config.value_bytes_max)


@command
def strlen(view: View, key: Key) -> Value:
    return len(view.string(key) or b"")


@command
def getrange(view: View, key: Key, first: int, last: int) -> Value:
    """From the first to the last byte, both included; negative positions count from the end."""
    value = view.string(key) or b""
    start = max(0, first + len(value) if first < 0 else first)
    end = max(0, last + len(value) if last < 0 else last)
    return b"" if last < first < 0 else value[start : end + 1]
