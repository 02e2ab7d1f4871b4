"""Commands on parts of a value: APPEND, GETRANGE, SETRANGE, STRLEN."""

from __future__ import annotations

from typing import Annotated

from ringwise.core.operations import string_parts
from ringwise.server.execute.function import always
from ringwise.server.execute.parser import Data, Key, in_range
from ringwise.server.execute.shapes import read, step
from ringwise.server.execute.view import View
from ringwise.wire.replies import Value


def text_at(view: View, key: bytes) -> string_parts.Text | None:
    """Returns the string under a key, or None if it is absent. Unlike `view.string`, it does not copy a long value."""
    return string_parts.text_of(view.read(key), view.wall_ms)


@step(decides_if=always)
def append(view: View, key: Key, suffix: Data) -> Value:
    return view.apply(key, string_parts.append, suffix, view.node.config.value_bytes_max)


_offset = in_range("ERR offset is out of range", 0)


@step(decides_if=always)
def setrange(view: View, key: Key, offset: Annotated[int, _offset], part: Data) -> Value:
    return view.apply(key, string_parts.set_range, offset, part, view.node.config.value_bytes_max)


@read
def strlen(view: View, key: Key) -> Value:
    return len(text_at(view, key) or b"")


@read
def getrange(view: View, key: Key, first: int, last: int) -> Value:
    """Returns the bytes of a string from `first` to `last`, both included. Negative positions count from the end."""
    value = text_at(view, key) or b""
    start = max(0, first + len(value) if first < 0 else first)
    end = max(0, last + len(value) if last < 0 else last)
    return b"" if last < first < 0 else bytes(value[start : end + 1])
