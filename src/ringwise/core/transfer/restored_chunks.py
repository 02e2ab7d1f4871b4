"""A restore sends a large collection in chunks, which an owner checks and puts together (S8).

    the head | the entries of each tree, ascending: rows, removed fields, the derived tree | the same for further types

The two last trees follow from the rows, but to derive them would touch their pages in no order. So they are sent, and the owner
compares their hash with that of the entries that its rows demand.

Invariant: the owner trusts nothing. It ends with the state that it would make of the whole record, or with RecordDamaged.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import reduce
from itertools import chain, repeat
from operator import lt, xor
from typing import Self, cast

from msgspec import Struct, msgpack, structs
from xxhash import xxh3_64_digest, xxh3_64_intdigest

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Progress
from ringwise.core.data.collections.deltas import Revisions
from ringwise.core.data.collections.derived import DERIVATIONS
from ringwise.core.data.collections.head import collection_in
from ringwise.core.data.collections.indexed_collection import (
    IN_ORDER,
    TREES,
    IndexedCollection,
    derived_class,
    following,
    name_of,
    of_bodies,
    without_content,
)
from ringwise.core.data.collections.pages import Leaf, Snapshot
from ringwise.core.data.collections.rows import ListRows, Row, Rows
from ringwise.core.data.collections.totals import Totals
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.merging import conversion
from ringwise.core.data.merging.validation import check_record, check_versions, fits_collection
from ringwise.core.data.record import CHECKSUM, ROW_TYPES, Dot, Record, is_row, pack
from ringwise.core.data.types.or_map import SORTED
from ringwise.core.errors import RecordDamaged

CHUNK_BYTES = 512 * 1024  # of keys and values, beside the last page

_decode_row = msgpack.Decoder(Row).decode


class _Head(Struct, array_like=True, frozen=True):
    row_key: bytes
    checksum: bytes  # of the whole record
    content_types: list[str]
    rest: bytes  # the record without the members
    missing: list[Dot]


class RestoredChunk(Struct, frozen=True):
    head: _Head | None  # in the first one
    runs: list[tuple[int, list[bytes], list[bytes]]]  # a tree, and its next keys and values
    is_last: bool


def chunks_of(row_key: bytes, record: bytes) -> Iterator[bytes]:
    """Of a record with a large collection. Raises PageUnreadable."""
    state = collection_in(record)
    assert state is not None
    if sorted_set := state.by_type.get(SORTED.entry):
        sorted_set.in_order()
    rest = conversion.with_state(record, records.encode(state.with_siblings(list(state.others))))
    head: _Head | None = _Head(row_key, record[CHECKSUM], list(state.by_type), rest, sorted(state.progress.missing))
    chunk = RestoredChunk(head, [], False)
    size = 0
    for number, tree in enumerate(state.trees):
        for keys, values in tree.runs(0, tree.size):
            if size >= CHUNK_BYTES:
                yield pack(chunk)
                chunk = RestoredChunk(None, [], False)
                size = 0
            if not chunk.runs or chunk.runs[-1][0] != number:
                chunk.runs.append((number, [], []))
            chunk.runs[-1][1].extend(keys)
            chunk.runs[-1][2].extend(values)
            size += sum(map(len, keys)) + sum(map(len, values))
    yield pack(structs.replace(chunk, is_last=True))


class Assembly(Struct, frozen=True):
    """The chunks so far. It never changes, so a chunk that was refused can come again. All methods raise RecordDamaged."""

    head: _Head
    rest: Record
    ballots_stamp: int
    totals: Sequence[Totals]  # of each type
    trees: Sequence[Tree]
    lacking: int = 0  # the hash of the entries that the rows demand of the other trees, and that these lack

    @classmethod
    def of(cls, head: _Head) -> Self:
        stamp = check_record(head.rest)
        roles = head.content_types
        rest = records.unpack(head.rest)
        if not 0 < len(roles) == len({*roles} & {*ROW_TYPES}) or any(map(is_row, rest.siblings)):
            raise RecordDamaged("its head has members, or no type")
        if not fits_collection(head.rest):
            raise RecordDamaged("its head has no form that a large collection has")
        kinds = [kind for role in roles for kind in (ListRows if role in IN_ORDER else Rows, Tree, derived_class(role))]
        snapshot = Snapshot()
        trees = [kind.with_root(Leaf([], [], 0), snapshot) for kind in kinds]
        return cls(head, rest, stamp, [Totals() for _ in roles], trees)

    @property
    def stamp(self) -> int:
        """The greatest one."""
        return max(
            self.ballots_stamp, *(each.stamp for each in self.totals), *(each.stamp for each in self.rest.siblings)
        )

    @property
    def memory_bytes(self) -> int:
        return sum(tree.memory_bytes for tree in self.trees)

    def with_chunk(self, chunk: RestoredChunk) -> Self:
        """For a worker. Also raises PageUnreadable."""
        trees = list(self.trees)
        totals = list(self.totals)
        lacking = self.lacking
        for number, keys, values in chunk.runs:
            if not 0 <= number < len(trees):
                raise RecordDamaged("its entries belong to no tree")
            tree = trees[number]
            (body, is_index) = divmod(number, TREES)
            is_run = keys and len(keys) == len(values) and all(map(lt, keys, keys[1:]))
            if not is_run or tree.count_before(keys[0]) != tree.size:
                raise RecordDamaged("its entries are out of order")
            if is_index:
                lacking ^= _hash_of(number, zip(keys, values, strict=True))
            for at in () if is_index else range(0, len(keys), records.PIECE):
                names, rows = self._rows_in(body, keys[at : at + records.PIECE], values[at : at + records.PIECE])
                totals[body] = totals[body].after([*chain.from_iterable(rows)], ())
                lacking ^= self._demanded(body, names, rows)
            trees[number] = tree.with_entries(dict(zip(keys, values, strict=True)))
        for body in range(len(totals)) if chunk.is_last else ():
            totals[body] = structs.replace(totals[body])
            totals[body].note_ends(trees[body * TREES + 2] or None)
        return structs.replace(self, trees=trees, totals=totals, lacking=lacking)

    def record(self) -> bytes:
        """After the last chunk."""
        bodies = list(map(self._body, range(len(self.totals))))
        rest = self.rest
        state = of_bodies(bodies, rest.siblings, Progress.of(rest, self.head.missing), rest.world, rest.partial)
        record = conversion.with_state(self.head.rest, state)
        if self.lacking or not all(body.rows.size for body in bodies) or record[CHECKSUM] != self.head.checksum:
            raise RecordDamaged("its parts do not add up")
        return record

    def _body(self, at: int) -> IndexedCollection:
        empty = self._empty(at)
        (rows, removed, derived) = self.trees[at * TREES : (at + 1) * TREES]
        index = derived if derived.size or empty.kind is SORTED else None
        return following(empty, cast("Rows", rows), (), self.totals[at], Progress({}), Revisions(), removed, index)

    def _empty(self, body: int) -> IndexedCollection:
        return without_content(self.head.content_types[body], 0, 0)

    def _rows_in(self, body: int, keys: list[bytes], values: list[bytes]) -> tuple[list[bytes], list[Row]]:
        """The names of members, and their versions."""
        role = self.head.content_types[body]
        rows = list(map(_decode_row, values))
        context = Progress.of(self.rest)
        names = keys if role in IN_ORDER else [key[Rows.hash_bytes :] for key in keys]
        if names is not keys and [xxh3_64_digest(name) + name for name in names] != keys:
            raise RecordDamaged("a member is not under its hash")
        if not all(rows) or list(map(pack, rows)) != values:
            raise RecordDamaged("a row is not in its canonical form")
        check_versions(chain.from_iterable(rows))
        for name, row in zip(names, rows, strict=True):
            for each in row:
                if not each.content_type.startswith(role) or name_of(each) != name:
                    raise RecordDamaged("a version is in the row of another member")
                if not context.has_seen((each.actor, each.counter)):
                    raise RecordDamaged("a version is not covered by its context")
            if len(row) > 1 and tuple(sorted(set(row), key=records.order)) != row:
                raise RecordDamaged("the versions of a member are out of order")
        return names, rows

    def _demanded(self, body: int, names: list[bytes], rows: list[Row]) -> int:
        stamps = zip(names, map(self._empty(body).removal_stamp, rows), strict=True)
        derivation = DERIVATIONS.get(self.head.content_types[body])
        derived = filter(None, map(derivation.entry_of, names, rows)) if derivation else ()
        removed = [(name, stamp) for name, stamp in stamps if stamp]
        return _hash_of(body * TREES + 1, removed) ^ _hash_of(body * TREES + 2, derived)


def _hash_of(tree: int, entries: Iterable[tuple[bytes, bytes]]) -> int:
    return reduce(xor, map(xxh3_64_intdigest, map(pack, entries), repeat(tree)), 0)
