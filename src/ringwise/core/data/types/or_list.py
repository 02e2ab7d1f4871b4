"""Lists that merge (V9): a hash (or_map.py) whose fields are *sort keys*, shown in the order of these.

    sort key   path | tag        path: at an end, the stamp of the push, negative on the left; in the middle, as long as needed
                                 tag: 8 bytes that stand for the write, so two pushes at the same time get different sort keys
    stored     a list that is written as a whole, as by RESTORE, lies between all left and all right pushes:
               middle | 2 | stamp of the write | tag | index

Sort keys are compared as fractions of bytes, so there is room between any two (Weiss et al. 2009, Logoot). A pop removes the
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
from ringwise.core.data.collections.rows import DecodedListRows, ListRows, Row, SortKey, sort_key_of, value_of
from ringwise.core.data.merging import reading
from ringwise.core.data.record import Sibling
from ringwise.core.data.types.counter import EXPIRY, has_expired
from ringwise.core.data.types.or_map import LIST, Fields, Kind, entry_of
from ringwise.core.data.types.or_set import MEMBER_TOMBSTONE

ENTRY = LIST.entry
# The flags of an entry that LSET, LINSERT, a copy or a store has written. Any other has a sort key of the usual length, which
# it shares with no other such entry. So the values of those sort as their sort keys do.
EDITED = 1

_PATH_BYTES = 9
_TAG_BYTES = 8
_MIDDLE = 1 << 8 * _PATH_BYTES - 1
_ENTRY_BYTES = len(entry_of(b"", b""))  # beside its sort key and its element
# The value of a pushed entry begins with the length of its sort key, the sort key, and one more byte.
_HEAD = entry_of(bytes(_PATH_BYTES + _TAG_BYTES), b"")
_LENGTH = _HEAD[: _ENTRY_BYTES - 1]
_BEFORE_ELEMENT = _HEAD[-1:]
_ELEMENT_AT = len(_HEAD)
_PATH = slice(len(_LENGTH), len(_LENGTH) + _PATH_BYTES)  # of the value of an entry
_STEPS = 256  # an insertion takes one of so many parts of the room
# A merge puts this before a sort key, to place it before the stored ones.
RETURNED = _MIDDLE.to_bytes(_PATH_BYTES) + b"\1"
STORED = _MIDDLE.to_bytes(_PATH_BYTES) + b"\2"
STORED_END = _MIDDLE.to_bytes(_PATH_BYTES) + b"\3"
_STORED_STAMP = slice(len(STORED), len(STORED) + 8)
_NONE: Mapping[SortKey, Row] = {}


class Elements:
    """An immutable view of the elements of a list, from left to right.

    An *entry* is a version with an element and its sort key. A *row* has all concurrent entries of one sort key.
    """

    __slots__ = ("_fields", "_has_concurrent", "_others", "_rows", "size")
    kind: ClassVar[Kind] = LIST
    # Gets the sort key from an entry's value. It is set only if entries without flags may share their sort key.
    name_in: ClassVar[itemgetter[slice] | None] = None

    def __init__(
        self,
        rows: ListRows | DecodedListRows,
        has_concurrent: bool,
        others: Sequence[Sibling],
        fields: Fields | None = None,
    ) -> None:
        """Makes a view of the list in `rows`. `has_concurrent` says that a row may have several entries.

        `others` are the key's versions that are no entries. `fields` is a slower view of the same list, which handles
        deletions and expiries of the key. Without `fields`, `others` may have only empty member tombstones, and expiries that
        have not passed.
        """
        self._rows = rows
        self.size = rows.size
        self._has_concurrent = has_concurrent
        self._others = others
        self._fields = fields

    @classmethod
    def of(cls, record: bytes, wall_ms: int) -> Self | None:
        """Returns the list in a record. An absent key gives an empty list, and a key of another type None."""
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
        """Returns the list in a record by reading it as a hash, or None if the key has another type. This slow path of `of`
        handles expiries, deletions and concurrent versions.
        """
        if not reading.allows_type(cls.kind.entry, record, wall_ms):
            return None
        fields = reading.fields_in(cls.kind, record, wall_ms)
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
        """Returns the rows as the tree of a large list. For a small list, it builds one from the visible entries."""
        if isinstance(self._rows, ListRows):
            return self._rows
        return ListRows.of({sort_key_of(each): (each,) for each in self.each_entry()}, Snapshot())

    def entry(self, at: int) -> Sibling:
        return self._rows.entry(at)

    def versions_of(self, entry: Sibling) -> Row:
        return self._rows.get(sort_key_of(entry), (entry,)) if self._has_concurrent else (entry,)

    def between(self, start: int, end: int) -> list[bytes]:
        return [element_of(each) if each.flags else each.value[_ELEMENT_AT:] for each in self.entries(start, end)]

    def each_between(self, start: int, end: int) -> Iterator[bytes]:
        """Returns an iterator over the elements from index `start` up to, but not including, `end`."""
        return (element_of(each) if each.flags else each.value[_ELEMENT_AT:] for each in self._rows.entries(start, end))

    def last(self, left: bool) -> Sibling:
        """Returns the entry at the left or the right end of the list, which must not be empty."""
        return self._rows.entry(0 if left else self.size - 1)

    def end(self, left: bool) -> tuple[SortKey, bytes] | None:
        """Returns the sort key and the element at the left or the right end of the list, or None if the list is empty."""
        return (sort_key_of(last := self.last(left)), element_of(last)) if self.size else None

    def index_of(self, sort_key: SortKey) -> int:
        """Returns how many elements come before this sort key."""
        return self._rows.count_before(sort_key)

    def find(self, element: bytes, start: int, end: int, backwards: bool = False) -> Iterator[tuple[int, Sibling]]:
        """Yields the index and the entry of each occurrence of `element` with start <= index < end. Most of the search runs in
        C.
        """
        ending = _BEFORE_ELEMENT + element
        for each in self._rows.entries(start, end, backwards, ending):
            if each.value.endswith(ending) and element_of(each) == element:
                yield self.index_of(sort_key_of(each)), each

    def change(self, adds: bool, removed: Sequence[Sibling]) -> tuple[list[tuple[str, bytes]], list[Sibling]]:
        """Returns the bookkeeping for a write that removes the entries `removed`, and `adds` others or not: the extra
        (content type, value) pairs to write, and all versions to replace.

        A write that only removes adds a member tombstone, because the record's greatest stamp must not fall. A write that
        empties the list also replaces the key's expiry.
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
    return entry.value[_ENTRY_BYTES + len(sort_key_of(entry)) :]


def span(start: int, stop: int, size: int) -> tuple[int, int]:
    """Converts a Redis range, whose indexes are inclusive and may be negative, to (first index, last index + 1)."""
    first = min(size, max(0, start + size if start < 0 else start))
    return first, max(first, min(size, 1 + (stop + size if stop < 0 else stop)))


def tag_of(writer: bytes, stamp: int) -> bytes:
    """Returns the 8 bytes that end the sort keys of one write, as a hash of `writer` and `stamp`. The last byte is never 0,
    because sort keys compare as fractions.
    """
    return (xxh3_64_intdigest(writer + stamp.to_bytes(8, "big")) | 1).to_bytes(_TAG_BYTES, "big")


def pushed(
    end: Sibling | None, left: bool, stamp: int, tag: bytes, elements: Iterable[bytes]
) -> list[tuple[str, bytes]]:
    """Returns the content type and the value of a new entry for each pushed element. Their sort keys lie beyond that of `end`,
    the entry that is now at that end of the list.
    """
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


def stored_sort_key(stamp: int, tag: bytes, index: int) -> SortKey:
    """Returns the sort key for the element at `index` of a list that is written as a whole, as by `RESTORE`."""
    return b"".join((STORED, stamp.to_bytes(8), tag[:4], index.to_bytes(4), b"\1"))


def stamp_in(sort_key: SortKey) -> int:
    """Returns the stamp of the write that has made this sort key. For an element that was inserted in the middle, the result
    is only near the stamp of a neighbour.
    """
    sort_key = sort_key.removeprefix(RETURNED)
    if sort_key.startswith(STORED):
        return int.from_bytes(sort_key[_STORED_STAMP])
    return min(abs(_path(sort_key, _PATH_BYTES) - _MIDDLE), 2**64 - 1)


def bounds_of_stores(stamp: int) -> tuple[SortKey, SortKey]:
    """Returns the lower and upper bound of the sort keys of a list that was written as a whole with this stamp."""
    return STORED + stamp.to_bytes(8), STORED + min(stamp + 1, 2**64 - 1).to_bytes(8)


def bounds_of_pushes(stamp: int) -> tuple[SortKey, SortKey]:
    """Returns the lower and upper bound of the sort keys of all elements that were pushed before this stamp."""
    return (_MIDDLE - stamp).to_bytes(_PATH_BYTES), (_MIDDLE + stamp).to_bytes(_PATH_BYTES)


def inside(lower: Sibling, upper: Sibling, tag: bytes) -> SortKey:
    """Returns the sort key for an element between two neighbours. It is close to that of the newer neighbour, which leaves most
    of the gap for a series of insertions in one direction.
    """
    size = _PATH_BYTES
    low = sort_key_of(lower)
    high = sort_key_of(upper)
    while (room := _path(high, size) - _path(low, size)) < 2:
        size += 1
    step = max(1, room // _STEPS)
    path = _path(low, size) + (step if lower.stamp > upper.stamp else room - step)
    return path.to_bytes(size, "big") + tag


def is_sort_key(sort_key: bytes, flags: int) -> bool:
    """Returns whether the bytes are a valid sort key that leaves room for pushes at both ends of the list. A key of more than
    the usual length is valid only if the `flags` of its entry are not 0, as after `LINSERT` or a copy.
    """
    is_far = abs(_path(sort_key, _PATH_BYTES) - _MIDDLE) > _MIDDLE // 2
    longer = len(sort_key) - _PATH_BYTES - _TAG_BYTES
    return (longer >= 0 if flags else not longer) and sort_key[-1] != 0 and not is_far


def _path(sort_key: SortKey, size: int) -> int:
    return int.from_bytes(sort_key[:size].ljust(size, b"\0"), "big")
