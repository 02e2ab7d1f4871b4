"""The versions of each member of a large collection, in a tree (tree.py). They stay encoded until one is asked for.

set, hash, sorted set   key: hash of the name u64 | name     the cursors of SSCAN and its kin go by this hash
list, stream            key: the name, which is a sort key

value   msgpack [version, …], sorted. There are several after concurrent writes, and in a field that was incremented
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from heapq import merge
from itertools import chain, islice
from operator import attrgetter, itemgetter
from typing import Any, ClassVar, Self, TypeAlias

from msgspec import Struct, msgpack
from xxhash import xxh3_64_digest

from ringwise.core.data.collections.pages import Snapshot
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.record import Sibling, pack
from ringwise.core.data.types.counter import age_key

SortKey: TypeAlias = bytes
Row: TypeAlias = tuple[Sibling, ...]

SORTED_AT_ONCE = 1_000

value_of = attrgetter("value")
decode_row = msgpack.Decoder(Row).decode


def sort_key_of(entry: Sibling) -> SortKey:
    value = entry.value
    return value[4 : 4 + int.from_bytes(value[:4], "big")]


def sorted_in_runs[T: tuple[Any, ...]](items: Iterable[T]) -> Iterator[T]:
    """Returns the items in sorted order. It sorts small runs, because one long sort in a worker would block the event loop."""
    left = iter(items)
    runs = []
    while run := sorted(islice(left, SORTED_AT_ONCE)):
        runs.append(run)
    return iter(runs[0]) if len(runs) == 1 else merge(*runs)


def columns_of(entries: Iterable[tuple[bytes, bytes]]) -> tuple[list[bytes], list[bytes]]:
    """Sorts (key, value) entries, and returns their keys and their values as two lists, for `Tree.of_sorted`."""
    in_order = list(sorted_in_runs(entries))
    return [key for key, _ in in_order], [value for _, value in in_order]


class Rows(Tree, Mapping[bytes, Row]):
    """An immutable tree that maps each member of a set, a hash or a sorted set to its versions, which are its *row*."""

    __slots__ = ()
    hash_bytes: ClassVar[int] = 8  # in a key, before the name

    @classmethod
    def of(cls, rows: Mapping[bytes, Row], snapshot: Snapshot) -> Self:
        return cls.of_sorted(*columns_of(zip(cls._keys_of(rows), map(pack, rows.values()), strict=True)), snapshot)

    @classmethod
    def _keys_of(cls, names: Iterable[bytes]) -> Iterable[bytes]:
        return [xxh3_64_digest(name) + name for name in names] if cls.hash_bytes else names

    def get(self, name: bytes, default: Any = None) -> Any:
        # hot path
        value = self.find(xxh3_64_digest(name) + name if self.hash_bytes else name)
        return default if value is None else decode_row(value)

    def __contains__(self, name: Any) -> bool:
        return self.find(xxh3_64_digest(name) + name if self.hash_bytes else name) is not None

    def __getitem__(self, name: bytes) -> Row:
        row: Row | None = self.get(name)
        if row is None:
            raise KeyError(name)
        return row

    def __iter__(self) -> Iterator[bytes]:
        return self.names_from(0)

    def names_from(self, rank: int) -> Iterator[bytes]:
        return map(itemgetter(slice(self.hash_bytes, None)), self.keys_from(rank))

    def values(self) -> Iterator[Row]:  # type: ignore[override]
        return map(decode_row, chain.from_iterable(values for _, values in self.runs(0, self.size)))

    def items(self) -> Iterator[tuple[bytes, Row]]:  # type: ignore[override]
        name_in = itemgetter(slice(self.hash_bytes, None))
        runs = self.runs(0, self.size)
        return chain.from_iterable(
            zip(map(name_in, keys), map(decode_row, values), strict=True) for keys, values in runs
        )

    def at(self, rank: int) -> tuple[bytes, Row]:
        leaf, at = self.leaf_at(rank)
        return leaf.keys[at][self.hash_bytes :], decode_row(leaf.values[at])

    def with_row(self, name: bytes, row: Row) -> tuple[Self, Row]:
        """Returns the tree with this row for the member `name`, and its previous row. An empty row removes the member."""
        # hot path
        rows, old = self.swap(xxh3_64_digest(name) + name if self.hash_bytes else name, pack(row) if row else None)
        return rows, decode_row(old) if old else ()

    def with_rows(self, rows: Mapping[bytes, Row]) -> tuple[Self, dict[bytes, Row]]:
        """Returns the tree with these rows, and the previous rows of these members. An empty row removes its member."""
        # hot path
        replaced: dict[bytes, bytes] = {}
        values = [pack(row) if row else None for row in rows.values()]
        name_at = self.hash_bytes
        after = self.with_entries(dict(zip(self._keys_of(rows), values, strict=True)), replaced)
        return after, {key[name_at:]: decode_row(value) for key, value in replaced.items()}


class ListRows(Rows):
    """The rows of a list or a stream, by sort key. The *entry* of a row is its newest version, which clients see."""

    __slots__ = ()
    hash_bytes = 0

    def entry(self, rank: int) -> Sibling:
        # hot path
        leaf, at = self.leaf_at(rank)
        return entry_in(leaf.values[at])

    def entries(self, start: int, end: int, backwards: bool = False, having: bytes = b"") -> Iterator[Sibling]:
        """Returns an iterator over the entries with start <= rank < end. If `having` is given, leaves that do not contain
        these bytes are skipped, which speeds up a search.
        """
        runs: Iterable[list[bytes]] = map(itemgetter(1), self.runs(start, end, backwards))
        if having:
            runs = (values for values in runs if having in b"".join(values))
        return map(entry_in, chain.from_iterable(runs))


def entry_in(value: bytes) -> Sibling:
    """Decodes the versions of one element of a list or a stream, and returns the newest version, which clients see."""
    row: Row = decode_row(value)
    return row[0] if len(row) == 1 else max(row, key=age_key)


class DecodedListRows(Struct, gc=False):
    """Keeps the entries of a small list or stream in a sequence, and offers the same reads as `ListRows`."""

    _entries: Sequence[Sibling]
    size: int
    _rows: Mapping[SortKey, Sequence[Sibling]]  # it may lack those with one version

    @classmethod
    def of(cls, rows: Mapping[SortKey, Sequence[Sibling]]) -> DecodedListRows:
        return cls([max(rows[sort_key], key=age_key) for sort_key in sorted(rows)], len(rows), rows)

    def get(self, sort_key: SortKey, default: Row) -> Row:
        return tuple(self._rows.get(sort_key, default))

    def count_before(self, sort_key: SortKey) -> int:
        return bisect_left(self._entries, sort_key, key=sort_key_of)

    def entry(self, rank: int) -> Sibling:
        return self._entries[rank]

    def entries(self, start: int, end: int, backwards: bool = False, having: bytes = b"") -> Iterator[Sibling]:
        return reversed(self._entries[start:end]) if backwards else iter(self._entries[start:end])
