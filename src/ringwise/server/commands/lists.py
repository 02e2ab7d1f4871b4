"""Lists (V9): a partition loses no element, and one may be popped on both sides. Commands on several keys are in pops.py."""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from itertools import islice
from typing import Annotated, Any

from ringwise.core.data.or_list import Elements, elements, span
from ringwise.core.errors import Failure, UnknownOutcome
from ringwise.core.operations import lists
from ringwise.server.arguments import integer_of, limit_for
from ringwise.server.commands.sets import PopCount
from ringwise.server.errors import CommandError, FailedAfterWrite
from ringwise.server.function import Function
from ringwise.server.parser import ENDS_ARITY, Data, Key, Options, choice, integer
from ringwise.server.parts import (
    CHANGED_AT_ONCE,
    READ_AT_ONCE,
    Change,
    LongArray,
    PacedRun,
    Part,
    Read,
    in_parts,
    paced,
)
from ringwise.server.run import MEMBERS_AT_ONCE, command, update, update_after
from ringwise.server.view import DONE, View
from ringwise.wire.replies import NULL_ARRAY, Value
from ringwise.wire.resp import Request

_LONG_MAX = 2**63 - 1
_COUNT_DIGITS = len(str(CHANGED_AT_ONCE))
_RANK_0 = (
    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... "
    "or use negative to start from the end of the list"
)


def _elements(view: View, key: bytes) -> Elements:
    return view.decode(elements, view.read(key))


def _pushed(
    view: View, key: Key, *values: Data, left: bool = False, creates: bool = True
) -> tuple[bytes, int, bool, bool, tuple[bytes, ...]]:
    return key, limit_for(view, values, "list"), left, creates, values


@update_after(_pushed)
def push(view: View, key: bytes, limit: int, left: bool, creates: bool, values: tuple[bytes, ...]) -> Value:
    """Very many elements go in parts, so that other clients do not wait."""
    if len(values) <= MEMBERS_AT_ONCE:
        return view.apply(key, lists.list_push, limit, left, creates, *values)
    length = 0
    for at in range(0, len(values), MEMBERS_AT_ONCE):
        length = view.apply(key, lists.list_push, limit, left, creates, *values[at : at + MEMBERS_AT_ONCE])
    return length


def _popped(
    _view: View, key: Key, count: Annotated[PopCount, ENDS_ARITY] = None, *, left: bool = True
) -> tuple[bytes, bool, int | None]:
    return key, left, count


def may_have_large_count(line: Request) -> bool:
    """Whether a line may end with a count above CHANGED_AT_ONCE. HOT"""
    return len(line) > 2 and len(line[-1]) >= _COUNT_DIGITS


def pop_many(key: bytes, left: bool, count: int) -> Generator[Part, Any, LongArray]:
    """If a later part is refused, the client gets the elements of the earlier ones. If its outcome is unknown, the client gets
    that error and no element, because a reply would hide a loss."""
    popped, wanted = LongArray(), 0
    while popped.size == wanted < count:
        wanted = min(count, wanted + CHANGED_AT_ONCE)
        try:
            popped.add_strings((yield key, lists.list_pop, (left, wanted - popped.size)) or ())
        except Failure as failure:
            if not popped.size or failure.code == UnknownOutcome.code:
                raise
    return popped


def _pop_in_parts(view: View, key: bytes, left: bool, count: int) -> Change:
    popped = yield from pop_many(key, left, count)
    return popped.reply() if popped.size else NULL_ARRAY[view.protocol]


@partial(in_parts, change=_pop_in_parts, may_be_long=may_have_large_count)
@update_after(_popped)
def pop(view: View, key: bytes, left: bool, count: int | None) -> Value:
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


@partial(Function, start=PacedRun)
def lrange(view: View, key: Key, start: int, stop: int) -> Value:
    found = _elements(view, key)
    first, end = span(start, stop, len(found))
    return list(found.between(first, end)) if end - first <= READ_AT_ONCE else paced(view, _range(found, first, end))


def _range(found: Elements, first: int, end: int) -> Read:
    reply = LongArray()
    for at in range(first, end, READ_AT_ONCE):
        yield
        reply.add_strings(found.between(at, min(end, at + READ_AT_ONCE)))
    return reply.reply()


def _negatable(_view: View, text: bytes) -> int:
    if (number := integer_of(text)) < -_LONG_MAX:
        raise CommandError(f"ERR value is out of range, value must between {-_LONG_MAX} and {_LONG_MAX}")
    return number


def _rank(view: View, text: bytes) -> int:
    if not (rank := _negatable(view, text)):
        raise CommandError(_RANK_0)
    return rank


class _SearchOptions(Options):
    rank: Annotated[int, _rank] = 1
    count: Annotated[int | None, integer("ERR COUNT can't be negative", 0)] = None
    maxlen: Annotated[int, integer("ERR MAXLEN can't be negative", 0)] = 0


@partial(Function, start=PacedRun)
def lpos(view: View, key: Key, element: bytes, options: _SearchOptions) -> Value:
    return paced(view, _places(_elements(view, key), element, options.rank, options.count, options.maxlen))


def _places(found: Elements, element: bytes, rank: int, count: int | None, among: int) -> Read:
    size, skipped, reply = len(found), abs(rank) - 1, LongArray()
    among, wanted = min(size, among or size), 1 if count is None else count or size
    for at in range(0, among, READ_AT_ONCE):
        if at:
            yield
        end = min(among, at + READ_AT_ONCE)
        matches = found.find(element, size - end, size - at, True) if rank < 0 else found.find(element, at, end)
        places = [place for place, _ in islice(matches, min(size, skipped + wanted - reply.size))]
        places, skipped = places[skipped:], max(0, skipped - len(places))
        if places and count is None:
            return places[0]
        reply.add_integers(places)
        if reply.size == wanted:
            break
    return None if count is None else reply.reply()


@update
def lset(view: View, key: Key, index: bytes, element: Data) -> Value:
    if view.apply(key, lists.list_peek, True) is None:
        raise CommandError("ERR no such key")
    view.apply(key, lists.list_set, view.node.config.collection_bytes_max, integer_of(index), element)
    return DONE


@update
def linsert(
    view: View, key: Key, before: Annotated[bool, choice(BEFORE=True, AFTER=False)], pivot: bytes, element: Data
) -> Value:
    return view.apply(key, lists.list_insert, view.node.config.collection_bytes_max, before, pivot, element)


def _remove_many(
    key: bytes, left: bool, most: int, stretch: lists.Stretch | None, *equal: bytes, total: int = 0
) -> Generator[Part, Any, int]:
    """`most`: 0 for all. Returns how many there were, with the `total` so far."""
    while stretch is not None and (not most or total < most):
        part = min(CHANGED_AT_ONCE, most - total) if most else CHANGED_AT_ONCE
        try:
            count, stretch = yield key, lists.list_remove, (left, part, *stretch, *equal)
        except Failure as failure:
            if total:
                raise FailedAfterWrite(f"{total} elements were removed, of the others", failure) from failure
            raise
        total += count
    return total


def _remove_in_parts(_view: View, key: bytes, count: int, element: bytes) -> Change:
    return _remove_many(key, count >= 0, abs(count), lists.WHOLE, element)


@partial(in_parts, change=_remove_in_parts)
@update
def lrem(view: View, key: Key, count: Annotated[int, _negatable], element: bytes) -> Value:
    return view.apply(key, lists.list_remove, count >= 0, abs(count), *lists.WHOLE, element)[0]


def _trim_in_parts(_view: View, key: bytes, start: int, stop: int) -> Change:
    total = 0
    for left, stretch in (yield key, lists.list_trim, (start, stop, CHANGED_AT_ONCE)):
        total = yield from _remove_many(key, left, 0, stretch, total=total)
    return DONE


@partial(in_parts, change=_trim_in_parts)
@update
def ltrim(view: View, key: Key, start: int, stop: int) -> Value:
    view.apply(key, lists.list_trim, start, stop)
    return DONE
