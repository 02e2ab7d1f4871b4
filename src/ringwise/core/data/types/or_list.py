"""Lists that merge (V9): a hash (or_map.py) whose fields are *positions*, shown in the order of these.

    position   path | tag        path: at an end, the stamp of the push, negative on the left; in the middle, as long as needed
                                 tag: 8 bytes that stand for the write, so two pushes at the same time get different positions

Positions are compared as fractions of bytes, so there is room between any two (Weiss et al. 2009, Logoot). A pop removes the
versions that it has seen. So a partition loses no element, and one may be popped on both sides. The pushes of both sides end up
in the order of their stamps.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from operator import itemgetter
from typing import ClassVar, Self

from xxhash import xxh3_64_intdigest

from ringwise.core.data import record as records
from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.data.collections.pages import Snapshot
from ringwise.core.data.collections.rows import DecodedListRows, ListRows, Position, Row, position_of, value_of
from ringwise.core.data.merging import versions
from ringwise.core.data.record import Sibling
from ringwise.core.data.types.counter import EXPIRY, has_expired
from ringwise.core.data.types.or_map import LIST, Fields, Kind, entry_of
from ringwise.core.data.types.or_set import MEMBER_TOMBSTONE

ENTRY = LIST.entry
# The flags of an entry that LSET, LINSERT or a copy has written. Any other has a position of the usual length, which it
# shares with no other such entry. So the values of those sort as their positions do.
EDITED = 1

_PATH_BYTES, _TAG_BYTES = 9, 8
_MIDDLE = 1 << 8 * _PATH_BYTES - 1
_ENTRY_BYTES = len(entry_of(b"", b""))  # beside its position and its element
_HEAD = entry_of(
    bytes(_PATH_BYTES + _TAG_BYTES), b""
)  # of a pushed entry: the length of its position, this, and one byte
_LENGTH = _HEAD[: _ENTRY_BYTES - 1]
_BEFORE_ELEMENT = _HEAD[-1:]
_ELEMENT_AT = len(_HEAD)
_PATH = slice(len(_LENGTH), len(_LENGTH) + _PATH_BYTES)  # of the value of an entry
_STEPS = 256  # an insertion takes one of so many parts of the room
_NONE: Mapping[Position, Row] = {}


class Elements:
    """The elements of one state of a list, from the left. It never changes."""

    __slots__ = ("_fields", "_has_concurrent", "_others", "_rows", "size")
    kind: ClassVar[Kind] = LIST
    name_in: ClassVar[itemgetter[slice] | None] = None  # of a value, if entries without flags may share their position

    def __init__(
        self,
        rows: ListRows | DecodedListRows,
        has_concurrent: bool,
        others: Sequence[Sibling],
        fields: Fields | None = None,
    ) -> None:
        """`has_concurrent`: a position may have several versions. Without `fields`, the `others` versions of the key are empty
        member tombstones, and expiries that have not passed."""
        self._rows = rows
        self.size = rows.size
        self._has_concurrent = has_concurrent
        self._others = others
        self._fields = fields

    @classmethod
    def of(cls, record: bytes, wall_ms: int) -> Self | None:
        """Empty if the key is absent; None if it is of another kind."""
        # hot path
        others: Sequence[Sibling]
        if (indexed := as_indexed(record)) is None:
            siblings = sorted(records.unpack(record).siblings, key=value_of)
            role = cls.kind.entry
            entries = [each for each in siblings if each.content_type == role and not each.flags]
            if cls.name_in and len(set(map(cls.name_in, map(value_of, entries)))) < len(entries):
                return cls._by_fields(record, wall_ms)
            others = siblings[: len(siblings) - len(entries)]  # if one has a value, an entry may be here in its place
            found = cls(DecodedListRows(entries, len(entries), _NONE), False, others)
        elif type(rows := indexed.rows) is ListRows and indexed.kind is cls.kind and not indexed.bodies:
            others = indexed.others
            found = cls(rows, indexed.totals.count > rows.size + len(others), others)
        else:
            return cls._by_fields(record, wall_ms)
        for each in others:
            role = each.content_type
            if (
                each.value
                if role == MEMBER_TOMBSTONE
                else role != EXPIRY or not found.size or has_expired(each.expiry_ms, wall_ms)
            ):
                return cls._by_fields(record, wall_ms)
        return found

    @classmethod
    def _by_fields(cls, record: bytes, wall_ms: int) -> Self | None:
        """The same for any record."""
        if not versions.allows_type(cls.kind.entry, record, wall_ms):
            return None
        fields = versions.fields_in(cls.kind, record, wall_ms)
        rows = fields.by_name
        return cls(rows if isinstance(rows, ListRows) else DecodedListRows.of(rows), True, (), fields)

    def __len__(self) -> int:
        return self.size

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.between(0, self.size))

    def entries(self, start: int, end: int) -> Sequence[Sibling]:
        # hot path at the ends.
        return [self._rows.entry(start)] if start + 1 == end <= self.size else [*self._rows.entries(start, end)]

    def each_entry(self) -> Iterator[Sibling]:
        return self._rows.entries(0, self.size)

    def as_tree(self) -> ListRows:
        """Returns the rows in a tree. If it has to make one, that has only the entry of each position."""
        if isinstance(self._rows, ListRows):
            return self._rows
        return ListRows.of({position_of(each): (each,) for each in self.each_entry()}, Snapshot())

    def entry(self, at: int) -> Sibling:
        return self._rows.entry(at)

    def versions_of(self, entry: Sibling) -> Row:
        return self._rows.get(position_of(entry), (entry,)) if self._has_concurrent else (entry,)

    def between(self, start: int, end: int) -> list[bytes]:
        return [element_of(each) if each.flags else each.value[_ELEMENT_AT:] for each in self.entries(start, end)]

    def each_between(self, start: int, end: int) -> Iterator[bytes]:
        """The same, one by one."""
        return (element_of(each) if each.flags else each.value[_ELEMENT_AT:] for each in self._rows.entries(start, end))

    def last(self, left: bool) -> Sibling:
        """The entry at an end of a list that is not empty."""
        return self._rows.entry(0 if left else self.size - 1)

    def end(self, left: bool) -> tuple[Position, bytes] | None:
        """The position and the element at an end."""
        return (position_of(last := self.last(left)), element_of(last)) if self.size else None

    def index_of(self, position: Position) -> int:
        """How many elements are before a position."""
        return self._rows.count_before(position)

    def find(self, element: bytes, start: int, end: int, backwards: bool = False) -> Iterator[tuple[int, Sibling]]:
        """The entries of an element from one index to another, with their indexes. C passes over most of the others."""
        ending = _BEFORE_ELEMENT + element
        for each in self._rows.entries(start, end, backwards, ending):
            if each.value.endswith(ending) and element_of(each) == element:
                yield self.index_of(position_of(each)), each

    def change(self, adds: bool, removed: Sequence[Sibling]) -> tuple[list[tuple[str, bytes]], list[Sibling]]:
        """(the versions beside its entries that a change writes, all that it replaces).

        A removal leaves a member tombstone, because the greatest stamp must not fall. A later list under this key begins
        without an expiry.
        """
        # hot path
        fields = self._fields
        replaced = list(removed)
        is_emptied = len(removed) == self.size
        if self._has_concurrent:
            replaced = [version for each in removed for version in self.versions_of(each)]
        if fields is not None:
            new, tombstones = fields.new_tombstone(fields.cut, always=not adds)
            return new, [
                *tombstones,
                *replaced,
                *(fields.obsolete if adds else fields.expiries() if is_emptied else ()),
            ]
        if adds:
            return [], replaced
        for each in self._others:
            if is_emptied or each.content_type == MEMBER_TOMBSTONE:
                replaced.append(each)
        return [(MEMBER_TOMBSTONE, b"")], replaced


elements = Elements.of


def element_of(entry: Sibling) -> bytes:
    return entry.value[_ENTRY_BYTES + len(position_of(entry)) :]


def span(start: int, stop: int, size: int) -> tuple[int, int]:
    """The first index and the one behind the last, of a range as Redis writes it."""
    first = min(size, max(0, start + size if start < 0 else start))
    return first, max(first, min(size, 1 + (stop + size if stop < 0 else stop)))


def tag_of(writer: bytes, stamp: int) -> bytes:
    """Its last byte is not 0, so different positions are different fractions."""
    return (xxh3_64_intdigest(writer + stamp.to_bytes(8, "big")) | 1).to_bytes(_TAG_BYTES, "big")


def pushed(
    end: Sibling | None, left: bool, stamp: int, tag: bytes, elements: Iterable[bytes]
) -> list[tuple[str, bytes]]:
    """New entries that lead away from the one at an end of a list; None if it is empty."""
    # hot path
    sign = -1 if left else 1
    tag = tag + _BEFORE_ELEMENT
    if end is not None:
        stamp = max(stamp, sign * (int.from_bytes(end.value[_PATH], "big") - _MIDDLE) + 1)
    first = _MIDDLE + sign * stamp
    return [
        (ENTRY, b"".join((_LENGTH, (first + sign * at).to_bytes(_PATH_BYTES, "big"), tag, element)))
        for at, element in enumerate(elements)
    ]


def inside(lower: Sibling, upper: Sibling, tag: bytes) -> Position:
    """A position between two neighbours. It is close to the newer one, so a run of insertions finds room for long."""
    size = _PATH_BYTES
    low = position_of(lower)
    high = position_of(upper)
    while (room := _path(high, size) - _path(low, size)) < 2:
        size += 1
    step = max(1, room // _STEPS)
    path = _path(low, size) + (step if lower.stamp > upper.stamp else room - step)
    return path.to_bytes(size, "big") + tag


def is_position(position: bytes, flags: int) -> bool:
    """Whether a node can have made it for an entry with these flags, so that there is room on both sides."""
    is_far = abs(_path(position, _PATH_BYTES) - _MIDDLE) > _MIDDLE // 2
    longer = len(position) - _PATH_BYTES - _TAG_BYTES
    return (longer >= 0 if flags else not longer) and position[-1] != 0 and not is_far


def _path(position: Position, size: int) -> int:
    return int.from_bytes(position[:size].ljust(size, b"\0"), "big")
