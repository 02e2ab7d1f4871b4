"""Commands on parts of a value, and about it: APPEND, GETRANGE, SETRANGE, STRLEN, TYPE, OBJECT, MEMORY."""

from __future__ import annotations

from ringwise.core.data import versions
from ringwise.core.data.or_map import KINDS
from ringwise.core.data.record import Sibling, size_of
from ringwise.core.operations import strings
from ringwise.server.arguments import expiry_of, integer_of
from ringwise.server.call import Call
from ringwise.server.errors import SYNTAX, CommandError
from ringwise.server.function import Data, Key
from ringwise.server.run import command, update
from ringwise.server.view import DONE, View
from ringwise.wire.replies import Simple, Value


@update
def append(view: View, key: Key, suffix: Data) -> Value:
    return view.apply(key, strings.append, suffix, view.node.config.value_bytes_max)


@command
def setrange(view: View, key: Key, offset: int, part: Data) -> Value:
    if offset < 0:
        raise CommandError("ERR offset is out of range")
    return view.apply(key, strings.set_range, offset, part, view.node.config.value_bytes_max)


@update
def getset(view: View, key: Key, value: Data) -> Value:
    return view.apply(key, strings.set_, value, returns_old=True)


@update
def getdel(view: View, key: Key) -> Value:
    return view.apply(key, strings.take)


@command
def setex(view: View, key: Key, lifetime: bytes, value: Data) -> Value:
    """SETEX and PSETEX."""
    view.put(key, value, expiry_of(view, b"PX" if view.name == "psetex" else b"EX", lifetime))
    return DONE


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


@command
def type_(view: View, key: Key) -> Value:
    return Simple(type_of(view.visible(key)))


def type_of(live: Sibling | None) -> str:
    if live is None:
        return "none"
    kind = KINDS.get(live.content_type)
    return kind.name if kind is not None else "string" if versions.is_plain(live) else "set"


@command
def object_encoding(view: View, _name: bytes, key: Key) -> Value:
    return None if view.visible(key) is None else "raw"


@command
def object_refcount(view: View, _name: bytes, key: Key) -> Value:
    return None if view.visible(key) is None else 1


def object_freq(_call: Call) -> None:
    raise CommandError("ERR no node counts how often a key is used: the cache is ordered by last use")


def object_idletime(_call: Call) -> None:
    raise CommandError("ERR no node notes when a key was last used: a read asks several, and changes none")


# What Python's dictionary and its two bytes objects take beside their bytes.
_OVERHEAD_BYTES = 33 + 33 + 100


@command
def memory_usage(view: View, _name: bytes, key: Key, *options: bytes) -> Value:
    """MEMORY USAGE key [SAMPLES n]: the size of the key's record in the memory of one owner."""
    if options and (len(options) != 2 or options[0].upper() != b"SAMPLES" or integer_of(options[1]) < 0):
        raise CommandError(SYNTAX)
    record = view.read(key)
    is_absent = versions.visible_version(record, view.wall_ms) is None
    return None if is_absent else len(key) + size_of(record) + _OVERHEAD_BYTES
