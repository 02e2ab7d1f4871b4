"""Commands that describe a key of any type: TYPE, OBJECT, MEMORY."""

from __future__ import annotations

from typing import Annotated

from ringwise.core.data.merging import reading
from ringwise.core.data.record import Sibling, size_of
from ringwise.core.data.types.or_map import KINDS
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.execute.call import Call
from ringwise.server.execute.parser import ONCE, Key, Options
from ringwise.server.execute.shapes import read
from ringwise.server.execute.view import View
from ringwise.wire.replies import Simple, Value


@read
def type_(view: View, key: Key) -> Value:
    return Simple(type_of(view.visible(key)))


def type_of(live: Sibling | None) -> str:
    if live is None:
        return "none"
    kind = KINDS.get(live.content_type)
    return kind.name if kind is not None else "string" if reading.is_plain(live) else "set"


@read
def object_encoding(view: View, _name: bytes, key: Key) -> Value:
    return None if view.visible(key) is None else "raw"


@read
def object_refcount(view: View, _name: bytes, key: Key) -> Value:
    return None if view.visible(key) is None else 1


def object_freq(_call: Call) -> None:
    raise CommandError("ERR no node counts how often a key is used: the cache is ordered by last use")


def object_idletime(_call: Call) -> None:
    raise CommandError("ERR no node notes when a key was last used: a read asks several, and changes none")


# What Python's dictionary and its two bytes objects take beside their bytes.
_OVERHEAD_BYTES = 33 + 33 + 100


class _UsageOptions(Options):
    samples: Annotated[int, ONCE] = 0


@read
def memory_usage(view: View, _name: bytes, key: Key, options: _UsageOptions) -> Value:
    """Estimates the bytes that the key and its record take in the memory of one owner."""
    if options.samples < 0:
        raise CommandError(SYNTAX)
    record = view.read(key)
    is_absent = reading.visible_version(record, view.wall_ms) is None
    return None if is_absent else len(key) + size_of(record) + _OVERHEAD_BYTES
