"""Lists (V9): LPUSH, LPOP and their kin. Successive changes at the ends of a list become one write (B5)."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from functools import partial
from itertools import islice
from typing import TypeAlias

from ringwise.core.data.collections.replaced_types import hidden_bytes
from ringwise.core.data.collections.rows import SortKey, sort_key_of
from ringwise.core.data.merging import versions
from ringwise.core.data.record import Sibling, size_of
from ringwise.core.data.types import or_list
from ringwise.core.data.types.or_list import (
    EDITED,
    ENTRY,
    Elements,
    element_of,
    inside,
    pushed,
    span,
    stored_sort_key,
    tag_of,
)
from ringwise.core.data.types.or_map import LIST, entry_of, unpack_field
from ringwise.core.errors import CollectionTooLarge, Refused, WrongType
from ringwise.core.operations.long_change import AT_ONCE, check_removal, in_parts
from ringwise.core.operations.maps import replace_all
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.slices import paced, paced_if_many

ELEMENT_BYTES = 64  # of the record for each element, beside its own

# The elements from one sort key to another, but for those that were written after a stamp. A removal in parts goes on with it.
Stretch: TypeAlias = tuple[SortKey, SortKey, int]
WHOLE: Stretch = b"", b"\xff", 0  # 0: the stamp of the present state


class _Ends:
    """A list with pushes and pops that are not in its record yet. If the list becomes empty, they are written at once.

    pushed on the left | the stored elements from `first` to `end` | pushed on the right
    """

    __slots__ = ("end", "first", "number", "pushed", "size", "stored")

    def __init__(self, working_copy: WorkingCopy) -> None:
        record = working_copy.record
        if (stored := or_list.elements(record, working_copy.wall_ms)) is None:
            raise WrongType
        self.stored = stored
        self.first = 0
        self.number = self.end = stored.size  # the number of its elements
        self.pushed: dict[bool, deque[bytes]] = {}  # by whether it is the left side; the outermost last
        self.size = size_of(record)  # in bytes, at most

    def pop(self, working_copy: WorkingCopy, left: bool, count: int) -> list[bytes]:
        """Removes `count` elements from one end, at least one and at most all, and returns them in the order of their removal."""
        if count > AT_ONCE:
            return _pop_many(working_copy, left, count)
        self.number -= count
        popped = []
        if near := self.pushed.get(left):
            popped = [near.pop() for _ in range(min(count, len(near)))]
        if stored := min(count - len(popped), self.end - self.first):
            if left:
                popped += self.stored.between(self.first, self.first + stored)
                self.first += stored
            else:
                popped += self.stored.between(self.end - stored, self.end)[::-1]
                self.end -= stored
        while len(popped) < count:
            popped.append(self.pushed[not left].popleft())
        working_copy.sum = self if self.number else None
        if not self.number:
            self.write(working_copy)
        return popped

    @property
    def versions(self) -> int:
        return sum(map(len, self.pushed.values())) + self.first + self.stored.size - self.end

    def write(self, working_copy: WorkingCopy) -> None:
        stored = self.stored
        added = []
        for left, elements in self.pushed.items():
            added += _pushed(working_copy, stored, left, elements)
        removed = stored.entries(0, self.first) if self.first else ()
        if self.end < stored.size:
            removed = [*removed, *stored.entries(self.end, stored.size)]
        _write(working_copy, stored, added, removed)


def _elements(working_copy: WorkingCopy) -> Elements:
    if (elements := or_list.elements(working_copy.record, working_copy.wall_ms)) is None:
        raise WrongType
    return elements


def _pushed(working_copy: WorkingCopy, elements: Elements, left: bool, new: Sequence[bytes]) -> list[tuple[str, bytes]]:
    stamp = working_copy.clock.issue()
    return pushed(
        elements.last(left) if elements.size else None, left, stamp, tag_of(working_copy.dots.prefix, stamp), new
    )


def _write(
    working_copy: WorkingCopy,
    elements: Elements,
    added: list[tuple[str, bytes]],
    removed: Sequence[Sibling],
    bytes_max: int = 0,
    flags: int = 0,
) -> None:
    new, replaced = elements.change(bool(added), removed)
    working_copy.write_each(new + added, replaced, bytes_max, LIST.noun, flags)


def _add(working_copy: WorkingCopy, bytes_max: int, left: bool, new: Sequence[bytes]) -> None:
    elements = _elements(working_copy)
    _write(working_copy, elements, _pushed(working_copy, elements, left, new), [], bytes_max)


def _remove(working_copy: WorkingCopy, entries: Sequence[Sibling]) -> None:
    if len(entries) > AT_ONCE:
        in_parts(working_copy, entries, partial(_remove, working_copy))
    else:
        _write(working_copy, _elements(working_copy), [], entries)


def _pop_many(working_copy: WorkingCopy, left: bool, count: int) -> list[bytes]:
    elements = _elements(working_copy)
    start, end = (0, count) if left else (elements.size - count, elements.size)
    _remove(working_copy, elements.entries(start, end))
    return list(elements.between(start, end))[:: 1 if left else -1]


def list_push(working_copy: WorkingCopy, bytes_max: int, left: bool, creates: bool, *elements: bytes) -> int:
    """Pushes elements onto one end of a list, and returns its new length. An absent key stays absent unless `creates` is set."""
    # hot path
    ends = working_copy.sum if type(working_copy.sum) is _Ends else _Ends(working_copy)
    if ends.number or creates:
        size = ends.size + sum(map(len, elements)) + ELEMENT_BYTES * len(elements)
        if size > bytes_max and size > bytes_max + hidden_bytes(working_copy.written, LIST.entry):
            raise CollectionTooLarge(size, bytes_max, LIST.noun)
        if len(elements) > AT_ONCE:
            in_parts(working_copy, elements, partial(_add, working_copy, bytes_max, left))
            return ends.number + len(elements)
        if left in ends.pushed:
            ends.pushed[left] += elements
        else:
            ends.pushed[left] = deque(elements)
        ends.number = ends.number + len(elements)
        ends.size = size
        working_copy.sum = ends
    return ends.number


def list_pop(working_copy: WorkingCopy, left: bool, count: int) -> list[bytes] | None:
    """Removes up to `count` elements from the left or the right end of a list, and returns them, or None if the key is absent."""
    # hot path
    ends = working_copy.sum if type(working_copy.sum) is _Ends else _Ends(working_copy)
    if not ends.number:
        return None
    return ends.pop(working_copy, left, count if count < ends.number else ends.number) if count else []


def list_trim(working_copy: WorkingCopy, start: int, stop: int, most: int = 0) -> list[tuple[bool, Stretch]]:
    """Trims the list as LTRIM does, and returns [].

    If more than a nonzero `most` elements would go, it removes nothing, and the caller has to remove them in parts by
    `list_remove`. The result then has that function's arguments for each end to trim: `(left, (low, high, stamp))`.
    """
    ends = working_copy.sum if type(working_copy.sum) is _Ends else _Ends(working_copy)
    first, end = span(start, stop, size := ends.number)
    sides = [(left, low, high) for left, low, high in ((True, 0, first), (False, end, size)) if low < high]
    if most and first + size - end > most:
        entry = _elements(working_copy).entry
        stamp = versions.max_stamp(working_copy.record)
        return [(left, (sort_key_of(entry(low)), sort_key_of(entry(high - 1)), stamp)) for left, low, high in sides]
    if first + size - end > AT_ONCE:
        check_removal(ends.size * (end - first) // size, first + size - end)  # a small rest travels whole
    for left, low, high in sides:
        if high - low > AT_ONCE:
            in_parts(working_copy, range(high - low), partial(_trim_end, working_copy, left))
        else:
            list_pop(working_copy, left, high - low)
    return []


def _trim_end(working_copy: WorkingCopy, left: bool, part: Sequence[int]) -> None:
    list_pop(working_copy, left, len(part))
    working_copy.whole()


def list_set(working_copy: WorkingCopy, bytes_max: int, index: int, element: bytes) -> None:
    elements = _elements(working_copy)
    if not -len(elements) <= index < len(elements):
        raise Refused("index out of range")
    old = elements.entry(index % len(elements))
    _write(working_copy, elements, [(ENTRY, entry_of(sort_key_of(old), element))], [old], bytes_max, EDITED)


def list_insert(working_copy: WorkingCopy, bytes_max: int, before: bool, pivot: bytes, element: bytes) -> int:
    """Inserts an element before or after the first occurrence of `pivot`, and returns the list's new length. Returns 0 if the
    key is absent, and -1 if the list does not contain `pivot`.
    """
    elements = _elements(working_copy)
    found = next(elements.find(pivot, 0, len(elements)), None)
    if found is None:
        return -1 if elements else 0
    if 0 < (at := found[0] + (not before)) < len(elements):
        lower, upper = elements.entries(at - 1, at + 1)
        sort_key = inside(lower, upper, tag_of(working_copy.dots.prefix, working_copy.clock.issue()))
        _write(working_copy, elements, [(ENTRY, entry_of(sort_key, element))], [], bytes_max, EDITED)
    else:
        _add(working_copy, bytes_max, not at, [element])
    return len(elements) + 1


def list_remove(
    working_copy: WorkingCopy, left: bool, most: int, low: SortKey, high: SortKey, stamp: int, *equal: bytes
) -> tuple[int, Stretch | None]:
    """Removes up to `most` elements with sort keys from `low` to `high`, beginning at the left or the right. Returns how many
    it has removed, and the `low`, `high` and `stamp` for the next call, or None if nothing is left.

    A `most` of 0 means all. With `equal`, only elements with that value count. Elements written after a nonzero `stamp` stay.
    """
    elements = _elements(working_copy)
    stamp = stamp or versions.max_stamp(working_copy.record)
    start = elements.index_of(low)
    end = elements.index_of(high + b"\0")
    most = most or len(elements) + 1
    if equal:
        found = []
        for _, each in paced(islice(elements.find(equal[0], start, end, not left), most)):
            found.append(each)
            check_removal(size_of(working_copy.written), len(found))
    elif left:
        found = list(elements.entries(start, min(end, start + most)))
    else:
        found = list(reversed(elements.entries(max(start, end - most), end)))
    if removed := [each for each in found if each.stamp <= stamp]:
        _remove(working_copy, removed)
    if len(found) < most:
        return len(removed), None
    at = elements.index_of(sort_key_of(found[-1])) + (1 if left else -1)
    if not start <= at < end:
        return len(removed), None
    following = sort_key_of(elements.entry(at))
    return len(removed), (following, high, stamp) if left else (low, following, stamp)


def list_store(working_copy: WorkingCopy, bytes_max: int, elements: Sequence[bytes]) -> None:
    """Replaces whatever the key holds by a list of these elements."""
    stamp = working_copy.clock.issue()
    sort_key_at = partial(stored_sort_key, stamp, tag_of(working_copy.dots.prefix, stamp))
    entries = [entry_of(sort_key_at(index), element) for index, element in enumerate(paced_if_many(elements))]
    list_store_entries(working_copy, bytes_max, entries)


def list_store_entries(working_copy: WorkingCopy, bytes_max: int, entries: Sequence[bytes]) -> None:
    """Replaces whatever the key holds by the entries of another list, which keep their sort keys."""
    if len(entries) > AT_ONCE:
        in_parts(
            working_copy,
            entries,
            partial(list_merge, working_copy, bytes_max),
            partial(list_store_entries, working_copy, bytes_max),
        )
    else:
        replace_all(working_copy, LIST, bytes_max, [(ENTRY, each) for each in entries], EDITED)


def list_merge(
    working_copy: WorkingCopy, bytes_max: int, entries: Sequence[bytes], removed: Sequence[Sibling] = ()
) -> None:
    """Brings the copy of a list under this key up to date: adds `entries`, which keep their sort keys, and deletes `removed`."""
    _write(working_copy, _elements(working_copy), [(ENTRY, each) for each in entries], removed, bytes_max, EDITED)


# -- LMOVE: it finds an element, puts it into the other list, and only then drops it


def list_peek(working_copy: WorkingCopy, left: bool) -> tuple[SortKey, bytes] | None:
    return _elements(working_copy).end(left)


def list_put(working_copy: WorkingCopy, bytes_max: int, left: bool, element: bytes) -> SortKey:
    elements = _elements(working_copy)
    added = _pushed(working_copy, elements, left, [element])
    _write(working_copy, elements, added, [], bytes_max)
    return unpack_field(added[0][1])[0]


def list_drop(working_copy: WorkingCopy, sort_key: SortKey, element: bytes) -> bool:
    """Removes the element with this sort key, provided that it still equals `element`. Returns whether it did."""
    elements = or_list.elements(working_copy.record, working_copy.wall_ms)
    if elements is None or (at := elements.index_of(sort_key)) == len(elements):
        return False
    entry = elements.entry(at)
    if is_there := sort_key_of(entry) == sort_key and element_of(entry) == element:
        _write(working_copy, elements, [], [entry])
    return is_there
