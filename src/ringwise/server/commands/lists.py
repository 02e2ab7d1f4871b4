"""Lists (V9): a partition loses no element, and one may be popped on both sides. Commands on several keys are in pops.py."""

from __future__ import annotations

from itertools import islice

from ringwise.core.cluster.document import FORMAT_STEPS
from ringwise.core.data.or_list import Elements, elements, span
from ringwise.core.operations import lists
from ringwise.server.arguments import integer_of, limit_for
from ringwise.server.commands.sets import count_to_pop
from ringwise.server.errors import SYNTAX, CommandError, wrong_arity
from ringwise.server.function import Data, Key
from ringwise.server.node_interface import Node
from ringwise.server.run import MEMBERS_AT_ONCE, command, update, update_after
from ringwise.server.view import DONE, View
from ringwise.wire.replies import NULL_ARRAY, Value

_LONG_MAX = 2**63 - 1
_RANK_0 = (
    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... "
    "or use negative to start from the end of the list"
)


def check_upgraded(node: Node, what: str = "lists") -> None:
    """T6"""
    if node.topology.format < FORMAT_STEPS and node.topology.epoch:
        raise CommandError(f"ERR {what} are served when all members have been upgraded")


def _elements(view: View, key: bytes) -> Elements:
    return view.decode(elements, view.read(key))


def _pushed(view: View, key: Key, *values: Data) -> tuple[bytes, int, bool, bool, tuple[bytes, ...]]:
    check_upgraded(view.node)
    name = view.arguments[0].lower()
    return key, limit_for(view, values, "list"), name[:1] == b"l", name[-1:] != b"x", values


@update_after(_pushed)
def push(view: View, key: bytes, limit: int, left: bool, creates: bool, values: tuple[bytes, ...]) -> Value:
    """LPUSH, RPUSH, LPUSHX and RPUSHX. Very many elements go in parts, so that other clients do not wait."""
    length = 0
    for at in range(0, len(values), MEMBERS_AT_ONCE):
        length = view.apply(key, lists.list_push, limit, left, creates, *values[at : at + MEMBERS_AT_ONCE])
    return length


def _popped(view: View, key: Key, *count: bytes) -> tuple[bytes, bool, int | None]:
    if len(count) > 1:
        raise CommandError(wrong_arity(view.name))
    check_upgraded(view.node)
    return key, view.arguments[0][0] in b"Ll", count_to_pop(count) if count else None


@update_after(_popped)
def pop(view: View, key: bytes, left: bool, count: int | None) -> Value:
    """LPOP and RPOP."""
    popped = view.apply(key, lists.list_pop, left, 1 if count is None else count)
    if count is None:
        return popped[0] if popped else None
    return NULL_ARRAY[view.protocol] if popped is None else list(popped)


@command
def llen(view: View, key: Key) -> Value:
    return len(_elements(view, key))


@command
def lindex(view: View, key: Key, index: bytes) -> Value:
    if not (found := _elements(view, key)):
        return None
    at = integer_of(index)
    return found.between(*span(at, at, len(found)))[0] if -len(found) <= at < len(found) else None


@command
def lrange(view: View, key: Key, start: int, stop: int) -> Value:
    found = _elements(view, key)
    return list(found.between(*span(start, stop, len(found))))


@command
def lpos(view: View, key: Key, element: bytes, *options: bytes) -> Value:
    """LPOS key element [RANK n] [COUNT n] [MAXLEN n]."""
    rank, limits = 1, dict[bytes, int]()
    for at in range(0, len(options), 2):
        name = options[at].upper()
        if at + 1 == len(options) or name not in (b"RANK", b"COUNT", b"MAXLEN"):
            raise CommandError(SYNTAX)
        if name != b"RANK":
            limits[name] = integer_of(options[at + 1], f"ERR {name.decode()} can't be negative", 0)
        elif not (rank := _negatable(options[at + 1])):
            raise CommandError(_RANK_0)
    found = _elements(view, key)
    matches = islice(found.find(element, rank < 0, limits.get(b"MAXLEN", 0)), abs(rank) - 1, None)
    return list(islice(matches, limits[b"COUNT"] or None)) if b"COUNT" in limits else next(matches, None)


def _negatable(text: bytes) -> int:
    if (number := integer_of(text)) < -_LONG_MAX:
        raise CommandError(f"ERR value is out of range, value must between {-_LONG_MAX} and {_LONG_MAX}")
    return number


@update
def lset(view: View, key: Key, index: bytes, element: Data) -> Value:
    check_upgraded(view.node)
    if view.apply(key, lists.list_peek, True) is None:
        raise CommandError("ERR no such key")
    view.apply(key, lists.list_set, view.node.config.collection_bytes_max, integer_of(index), element)
    return DONE


@update
def linsert(view: View, key: Key, where: bytes, pivot: bytes, element: Data) -> Value:
    if where.upper() not in (b"BEFORE", b"AFTER"):
        raise CommandError(SYNTAX)
    check_upgraded(view.node)
    limit = view.node.config.collection_bytes_max
    return view.apply(key, lists.list_insert, limit, where.upper() == b"BEFORE", pivot, element)


@update
def lrem(view: View, key: Key, count: bytes, element: bytes) -> Value:
    check_upgraded(view.node)
    return view.apply(key, lists.list_remove, _negatable(count), element)


@update
def ltrim(view: View, key: Key, start: int, stop: int) -> Value:
    check_upgraded(view.node)
    view.apply(key, lists.list_trim, start, stop)
    return DONE
