"""Lists (V9): a partition loses no element, and one may be popped on both sides. Commands on several keys are in pops.py."""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import Annotated

from ringwise.core.data.record import size_of
from ringwise.core.data.types.or_list import Elements, elements, span
from ringwise.core.operations import lists
from ringwise.server.commands.collections.sets import PopCount
from ringwise.server.errors import CommandError
from ringwise.server.execute.arguments import integer_of, limit_for
from ringwise.server.execute.function import always
from ringwise.server.execute.long_replies import STORED_BYTES_MIN, array_reply, check_reply_size
from ringwise.server.execute.parser import ENDS_ARITY, Data, Key, Options, choice, in_range, integer
from ringwise.server.execute.plan import after_writes, whole_or_first_part
from ringwise.server.execute.shapes import Members, plan, read, step
from ringwise.server.execute.view import DONE, View
from ringwise.wire.replies import NULL_ARRAY, PIECE_BYTES, LongArray, Value, bulk

_LONG_MAX = 2**63 - 1
CHANGED_AT_ONCE, READ_AT_ONCE = 1_000, 5_000  # elements: a few milliseconds of the event loop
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


@step(prepare=_pushed, splits=Members(adds_up=False))
def push(view: View, key: bytes, limit: int, left: bool, creates: bool, values: tuple[bytes, ...]) -> Value:
    return view.apply(key, lists.list_push, limit, left, creates, *values)


@step(decides_if=always)
def pop(view: View, key: Key, count: Annotated[PopCount, ENDS_ARITY] = None, *, left: bool = True) -> Value:
    popped = view.apply(key, lists.list_pop, left, 1 if count is None else count)
    if count is None:
        return popped[0] if popped else None
    return NULL_ARRAY[view.protocol] if popped is None else [*popped]


@read
def llen(view: View, key: Key) -> Value:
    return len(_elements(view, key))


@read
def lindex(view: View, key: Key, index: bytes) -> Value:
    if not (found := _elements(view, key)):
        return None
    at = integer_of(index)
    return found.between(*span(at, at, len(found)))[0] if -len(found) <= at < len(found) else None


@read
def lrange(view: View, key: Key, start: int, stop: int) -> Value:
    found = _elements(view, key)
    first, end = span(start, stop, len(found))
    count = end - first
    size = size_of(view.read(key))
    if size <= PIECE_BYTES:
        return list(found.between(first, end))
    return array_reply(count, map(bulk, found.each_between(first, end)), size * (count == len(found)))


_negatable = in_range(f"ERR value is out of range, value must between {-_LONG_MAX} and {_LONG_MAX}", -_LONG_MAX)


def _rank(view: View, text: bytes) -> int:
    rank: int = _negatable(view, text)
    if not rank:
        raise CommandError(_RANK_0)
    return rank


class _SearchOptions(Options):
    rank: Annotated[int, _rank] = 1
    count: Annotated[int | None, integer("ERR COUNT can't be negative", 0)] = None
    maxlen: Annotated[int, integer("ERR MAXLEN can't be negative", 0)] = 0


@read
def lpos(view: View, key: Key, element: bytes, options: _SearchOptions) -> Value:
    found = _elements(view, key)
    rank = options.rank
    count = options.count
    size = len(found)
    skipped = abs(rank) - 1
    reply = LongArray()
    wanted = 1 if count is None else count or size
    for at in range(0, most := min(size, options.maxlen or size), READ_AT_ONCE):
        if at:
            view.pause()
        end = min(most, at + READ_AT_ONCE)
        matches = found.find(element, size - end, size - at, True) if rank < 0 else found.find(element, at, end)
        places = [place for place, _ in islice(matches, min(size, skipped + wanted - reply.size))]
        found_count = len(places)
        places = places[skipped:]
        skipped = max(0, skipped - found_count)
        if places and count is None:
            return places[0]
        reply.add_integers(places)
        check_reply_size(reply.size * STORED_BYTES_MIN)
        if reply.size == wanted:
            break
    return None if count is None else reply.reply()


@step(decides_if=always)
def lset(view: View, key: Key, index: bytes, element: Data) -> Value:
    if view.apply(key, lists.list_peek, True) is None:
        raise CommandError("ERR no such key")
    view.apply(key, lists.list_set, view.collection_bytes_max, integer_of(index), element)
    return DONE


@step
def linsert(
    view: View, key: Key, before: Annotated[bool, choice(BEFORE=True, AFTER=False)], pivot: bytes, element: Data
) -> Value:
    return view.apply(key, lists.list_insert, view.collection_bytes_max, before, pivot, element)


def _remove(
    view: View, key: bytes, left: bool, most: int, stretch: lists.Stretch | None, *equal: bytes, total: int = 0
) -> int:
    """Removes list elements within `stretch`, a range of sort keys, in several steps, and returns the total removed.

    The count begins at `total`, which the caller has removed before, and stops at `most`. With `equal`, only elements with
    that value are removed.
    """
    while stretch is not None and total < most:
        at_once = min(CHANGED_AT_ONCE, most - total)
        with after_writes(total, "elements were removed"):
            count, stretch = view.ask(key, lists.list_remove, left, at_once, *stretch, *equal)
        total += count
    return total


@plan(long_if=always)
def lrem(view: View, key: Key, count: Annotated[int, _negatable], element: bytes) -> int:
    left = count >= 0
    most = abs(count) or _LONG_MAX

    def remove(at_once: int) -> tuple[int, lists.Stretch | None]:
        return view.ask(key, lists.list_remove, left, min(at_once, most), *lists.WHOLE, element)

    total, stretch = whole_or_first_part(view, remove, CHANGED_AT_ONCE)
    return _remove(view, key, left, most, stretch, element, total=total)


@plan(long_if=always)
def ltrim(view: View, key: Key, start: int, stop: int) -> Value:
    total = 0
    trim = partial(view.ask, key, lists.list_trim, start, stop)
    for left, stretch in whole_or_first_part(view, trim, CHANGED_AT_ONCE):
        total = _remove(view, key, left, _LONG_MAX, stretch, total=total)
    return DONE
