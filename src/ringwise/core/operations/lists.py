"""Lists (V9): LPUSH, LPOP and their kin. Successive changes at the ends of a list become one write (B5)."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping, Sequence
from itertools import islice

from ringwise.core.data import or_list
from ringwise.core.data.or_list import Elements, Position, beyond, element_of, inside, span, tag_of
from ringwise.core.data.or_map import LIST, entry_of
from ringwise.core.data.record import size_of
from ringwise.core.errors import CollectionTooLarge, Refused, WrongType
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.maps import store_all

ELEMENT_BYTES = 64  # of the record for each element, beside its own


class _Ends:
    """A list with changes at its ends that are not in the record yet. It is written as soon as it is empty.

    pushed on the left | the stored elements from `first` to `end` | pushed on the right
    """

    __slots__ = ("end", "first", "number", "pushed", "size", "stored")

    def __init__(self, draft: Draft) -> None:
        self.stored = _elements(draft)
        self.first, self.end = 0, len(self.stored)
        self.number = self.end  # of its elements
        self.pushed: tuple[deque[bytes], deque[bytes]] = deque(), deque()  # right and left, the outermost last
        self.size = size_of(draft.record)  # in bytes, at most

    def pop(self, left: bool) -> bytes:
        self.number -= 1
        if self.pushed[left]:
            return self.pushed[left].pop()
        if self.first == self.end:
            return self.pushed[not left].popleft()
        self.first, self.end = (self.first + 1, self.end) if left else (self.first, self.end - 1)
        return element_of(self.stored.in_order[self.first - 1 if left else self.end])

    def write(self, draft: Draft) -> None:
        order, added = self.stored.in_order, dict[Position, bytes]()
        for left, pushed in enumerate(self.pushed):
            if pushed:
                added.update(zip(_beyond(draft, self.stored, bool(left), len(pushed)), pushed, strict=True))
        popped = (*range(self.first), *range(self.end, len(order)))
        _write(draft, self.stored, added, [order[at][0] for at in popped])


def _ends(draft: Draft) -> _Ends:
    return draft.sum if type(draft.sum) is _Ends else _Ends(draft)


def _elements(draft: Draft) -> Elements:
    if (elements := or_list.elements(draft.record, draft.wall_ms)) is None:
        raise WrongType
    return elements


def _beyond(draft: Draft, elements: Elements, left: bool, count: int) -> list[Position]:
    stamp, end = draft.clock.issue(), elements.in_order[0 if left else -1][0] if elements else b""
    return beyond(end, left, stamp, tag_of(draft.dots.prefix, stamp), count)


def _write(
    draft: Draft, elements: Elements, added: Mapping[Position, bytes], removed: Sequence[Position], bytes_max: int = 0
) -> None:
    """A removal leaves a mark, because the greatest stamp must not fall."""
    fields = elements.fields
    new, marks = fields.mark(fields.cut, always=not added)
    replaced = [*marks, *[version for position in removed for version in fields.by_name[position]]]
    if added:
        new += [(LIST.entry, entry_of(position, element)) for position, element in added.items()]
        replaced += fields.obsolete
    elif len(removed) == len(elements):  # a later list under this key begins without an expiry
        replaced += fields.registers
    draft.write_each(new, replaced, bytes_max, LIST.noun)


def _leave(draft: Draft, ends: _Ends) -> None:
    """After some pops."""
    draft.sum = ends if ends.number else None
    if not ends.number:
        ends.write(draft)


def list_push(draft: Draft, bytes_max: int, left: bool, creates: bool, *elements: bytes) -> int:
    """Returns the length."""
    ends = _ends(draft)
    if ends.number or creates:
        size = ends.size + sum(map(len, elements)) + ELEMENT_BYTES * len(elements)
        if size > bytes_max:
            raise CollectionTooLarge(size, bytes_max, LIST.noun)
        ends.pushed[left].extend(elements)
        ends.number, ends.size, draft.sum = ends.number + len(elements), size, ends
    return ends.number


def list_pop(draft: Draft, left: bool, count: int) -> list[bytes] | None:
    """None if the key is absent."""
    ends = _ends(draft)
    if not ends.number:
        return None
    if popped := [ends.pop(left) for _ in range(min(count, ends.number))]:
        _leave(draft, ends)
    return popped


def list_trim(draft: Draft, start: int, stop: int) -> None:
    ends = _ends(draft)
    first, end = span(start, stop, ends.number)
    if sides := [True] * first + [False] * (ends.number - end):
        for left in sides:
            ends.pop(left)
        _leave(draft, ends)


def list_set(draft: Draft, bytes_max: int, index: int, element: bytes) -> None:
    elements = _elements(draft)
    if not -len(elements) <= index < len(elements):
        raise Refused("index out of range")
    position = elements.in_order[index][0]
    _write(draft, elements, {position: element}, [position], bytes_max)


def list_insert(draft: Draft, bytes_max: int, before: bool, pivot: bytes, element: bytes) -> int:
    """Returns the length; 0 if the key is absent, and -1 if the pivot is."""
    elements = _elements(draft)
    found = next(elements.find(pivot), None)
    if found is None:
        return -1 if elements else 0
    at, order = found + (not before), elements.in_order
    if 0 < at < len(order):
        position = inside(order[at - 1], order[at], tag_of(draft.dots.prefix, draft.clock.issue()))
    else:
        [position] = _beyond(draft, elements, not at, 1)
    _write(draft, elements, {position: element}, [], bytes_max)
    return len(elements) + 1


def list_remove(draft: Draft, count: int, element: bytes) -> int:
    """Removes `count` equal elements from the left; from the right if it is negative; all if it is 0. Returns how many."""
    elements = _elements(draft)
    found = list(islice(elements.find(element, count < 0), min(abs(count), len(elements)) or None))
    if found:
        order = elements.in_order
        _write(draft, elements, {}, [order[at][0] for at in found])
    return len(found)


def list_store(draft: Draft, bytes_max: int, elements: Sequence[bytes]) -> None:
    """Replaces everything that is known by this list."""
    stamp = draft.clock.issue()
    positions = beyond(b"", False, stamp, tag_of(draft.dots.prefix, stamp), len(elements))
    store_all(draft, LIST, bytes_max, *[part for pair in zip(positions, elements, strict=True) for part in pair])


# -- LMOVE: it finds an element, puts it into the other list, and only then drops it


def list_peek(draft: Draft, left: bool) -> tuple[Position, bytes] | None:
    return _elements(draft).end(left)


def list_put(draft: Draft, bytes_max: int, left: bool, element: bytes) -> Position:
    elements = _elements(draft)
    [position] = _beyond(draft, elements, left, 1)
    _write(draft, elements, {position: element}, [], bytes_max)
    return position


def list_drop(draft: Draft, position: Position, element: bytes) -> bool:
    """Returns whether the element was still there."""
    elements = or_list.elements(draft.record, draft.wall_ms)
    if elements is None or elements.fields.value(position) != element:
        return False
    _write(draft, elements, {}, [position])
    return True
