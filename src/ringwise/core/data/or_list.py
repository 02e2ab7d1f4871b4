"""Lists that merge (V9): a hash (or_map.py) whose fields are *positions*, shown in the order of these.

    position   path | tag        path: at an end, the stamp of the push, negative on the left; in the middle, as long as needed
                                 tag: 8 bytes that stand for the write, so two pushes at the same time get different positions

Positions are compared as fractions of bytes, so there is room between any two (Weiss et al. 2009, Logoot). A pop removes the
versions that it has seen. So a partition loses no element, and one may be popped on both sides. The pushes of both sides end up
in the order of their stamps.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TypeAlias

from xxhash import xxh3_64_intdigest

from ringwise.core.data import versions
from ringwise.core.data.or_map import LIST, Fields, Placed, entry_of, placed

Position: TypeAlias = bytes

_PATH_BYTES, _TAG_BYTES = 9, 8
_MIDDLE = 1 << 8 * _PATH_BYTES - 1
_ENTRY_BYTES = len(entry_of(b"", b""))  # beside its position and its element
_STEPS = 256  # an insertion takes one of so many parts of the room


class Elements:
    """The elements of a list, from the left."""

    __slots__ = ("_sorted", "fields")

    def __init__(self, fields: Fields) -> None:
        self.fields = fields
        self._sorted = sorted([placed(*row) for row in fields.by_name.items()]) if fields.in_order is None else []

    @property
    def in_order(self) -> Sequence[Placed]:
        """Not to be kept (core/data/sorted_index.py)."""
        return self._sorted or self.fields.in_order or ()

    def __len__(self) -> int:
        return len(self.fields.by_name)

    def between(self, start: int, end: int) -> list[bytes]:
        return list(map(element_of, self.in_order[start:end])) if start < end else []

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.between(0, len(self)))

    def end(self, left: bool) -> tuple[Position, bytes] | None:
        """The position and the element at an end."""
        return ((last := self.in_order[0 if left else -1])[0], element_of(last)) if self else None

    def find(self, element: bytes, backwards: bool = False, among: int = 0) -> Iterator[int]:
        """The indexes of an element. `among`: it looks only at so many."""
        size, head = len(self), _ENTRY_BYTES + len(element)
        indexes = (range(size)[::-1] if backwards else range(size))[: among or size]
        for at, (position, entry) in zip(
            indexes, reversed(self.in_order) if backwards else self.in_order, strict=False
        ):
            if entry.value.endswith(element) and len(entry.value) == head + len(position):
                yield at


def elements(record: bytes, wall_ms: int) -> Elements | None:
    """Empty if the key is absent; None if it is no list."""
    is_allowed = versions.allows_type(LIST.entry, record, wall_ms)
    return Elements(versions.fields_in(LIST, record, wall_ms)) if is_allowed else None


def element_of(each: Placed) -> bytes:
    return each[1].value[_ENTRY_BYTES + len(each[0]) :]


def span(start: int, stop: int, size: int) -> tuple[int, int]:
    """The first index and the one behind the last, of a range as Redis writes it."""
    first = min(size, max(0, start + size if start < 0 else start))
    return first, max(first, min(size, 1 + (stop + size if stop < 0 else stop)))


def tag_of(writer: bytes, stamp: int) -> bytes:
    """Its last byte is not 0, so different positions are different fractions."""
    return (xxh3_64_intdigest(writer + stamp.to_bytes(8, "big")) | 1).to_bytes(_TAG_BYTES, "big")


def beyond(end: Position, left: bool, stamp: int, tag: bytes, count: int) -> list[Position]:
    """Positions that lead away from an end of a list. `end`: b"" if the list is empty."""
    sign = -1 if left else 1
    first = max(stamp, sign * (_path(end, _PATH_BYTES) - _MIDDLE) + 1) if end else stamp
    return [(_MIDDLE + sign * at).to_bytes(_PATH_BYTES, "big") + tag for at in range(first, first + count)]


def inside(lower: Placed, upper: Placed, tag: bytes) -> Position:
    """A position between two neighbours. It is close to the newer one, so a run of insertions finds room for long."""
    size = _PATH_BYTES
    while (room := _path(upper[0], size) - _path(lower[0], size)) < 2:
        size += 1
    step = max(1, room // _STEPS)
    path = _path(lower[0], size) + (step if lower[1].stamp > upper[1].stamp else room - step)
    return path.to_bytes(size, "big") + tag


def is_position(position: bytes) -> bool:
    """Whether a node can have made it, so that there is room on both sides."""
    is_far = abs(_path(position, _PATH_BYTES) - _MIDDLE) > _MIDDLE // 2
    return len(position) >= _PATH_BYTES + _TAG_BYTES and position[-1] != 0 and not is_far


def _path(position: Position, size: int) -> int:
    return int.from_bytes(position[:size].ljust(size, b"\0"), "big")
