"""Builds the trees of a large copy in the order of their keys, in bounded memory (V11).

    batches of versions ─▶ rows ───────────────────────▶ leaves of tree 0 ─┐
                            └─▶ derived entries ─▶ sorted ─▶ leaves of tree 2 ─┴─▶ each owner appends them ─▶ the *body*

All versions have one stamp, and an actor that nothing else uses. So the body does not depend on what the target has.
What does not come in order goes through an external merge sort, whose runs are staged trees. Workers run all of this.

Only the builder divides the entries into leaves, and hashes them. An owner does nothing for a single entry.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Generator, Iterable, Iterator, Mapping, Sequence
from functools import reduce
from heapq import merge
from itertools import chain, count, repeat, starmap
from operator import attrgetter, itemgetter, xor
from typing import Any, NamedTuple, TypeAlias

from msgspec import Struct
from xxhash import xxh3_64_intdigest

from ringwise.core.data.causal_context import Progress
from ringwise.core.data.collections import indexed_collection as indexed
from ringwise.core.data.collections.deltas import Revisions
from ringwise.core.data.collections.derived import DERIVATIONS, Entry
from ringwise.core.data.collections.indexed_collection import IN_ORDER, IndexedCollection
from ringwise.core.data.collections.pages import ENTRY_BYTES, Leaf, Snapshot, hash_of, leaf_of
from ringwise.core.data.collections.rows import ListRows, Row, Rows, columns_of
from ringwise.core.data.collections.totals import Totals
from ringwise.core.data.collections.tree import Tree, divided
from ringwise.core.data.record import Dot, Sibling, pack
from ringwise.core.data.types.or_map import KINDS
from ringwise.core.errors import CollectionTooLarge

# Bytes of memory. The tests change them.
CHUNK_BYTES = 512 * 1024
RUN_BYTES = 6 * 1024 * 1024
ROWS, DERIVED = 0, 2  # in `IndexedCollection.trees`

# A new version has the key of its row (rows.py), a content type and a value. It is never a contribution.
NewVersion: TypeAlias = tuple[bytes, str, bytes]
Batch: TypeAlias = list[NewVersion]  # It has all versions of its rows, and those of a row follow each other.


class Source(ABC):
    """The collection that is being copied to another key, as it was at one moment. The copy's rows get the same keys in the
    tree as the source's, so nothing has to be sorted.
    """

    flags = 0  # of each new version
    derived: Tree | None = None  # the source's derived tree, if the copy can take it unchanged
    cut = 0  # of the key. What a row shows may depend on it (or_map.py)

    def __init__(self, role: str, record: bytes) -> None:
        self.role = role
        self.record = record

    @property
    @abstractmethod
    def rows(self) -> Tree:
        """Returns the rows that no deletion or expiry of the key has ended. Only a worker may call it."""

    @abstractmethod
    def rewritten(self, keys: list[bytes], values: list[bytes], seen: list[Dot]) -> Batch:
        """Returns the versions that the copy gets for the source's rows with these `keys` and encoded `values`. `seen` is a
        version vector that covers all members of the copy.
        """

    def summary_keys(self) -> Collection[bytes]:
        """Returns the keys of the rows whose copies depend on other rows, such as a stream's consumer groups. They are
        rewritten whenever the copy is brought up to date (amending.py).
        """
        return ()

    def ending(self) -> Batch:
        """Returns the versions that the copy needs in addition to the copies of the source's rows. By default there are none."""
        return []

    def batches(self, actor: bytes) -> Iterator[Batch]:
        for leaves in leaves_in_portions(self.rows):
            yield self.rewritten(*columns_in(leaves), [(actor, self.rows.size)])
        if ending := self.ending():
            yield ending


class Content(NamedTuple):
    """The members of a new collection that `build` is to make."""

    role: str
    # The function gets the actor. Each batch takes a few milliseconds, and may be empty.
    batches: Callable[[bytes], Iterable[Batch]]
    is_in_order: bool = True  # whether the rows come in the order of their keys
    source: Source | None = None  # if it is a copy of one collection


class LeafShape(NamedTuple):
    size: int  # how many entries it has
    memory_bytes: int
    hash: int


class CollectionChunk(Struct, array_like=True, frozen=True):
    """Carries the next entries of one tree to an owner. It may have no entries."""

    tree: int = ROWS
    keys: list[bytes] = []
    values: list[bytes] = []
    totals: Totals | None = None  # in the last chunk
    shapes: list[LeafShape] = []  # of the leaves that have these entries

    @staticmethod
    def of(tree: int, leaves: Sequence[Leaf]) -> CollectionChunk:
        shapes = [LeafShape(len(leaf.keys), leaf.memory_bytes, hash_of(leaf)) for leaf in leaves]
        return CollectionChunk(tree, *columns_in(leaves), None, shapes)

    @property
    def is_last(self) -> bool:
        return self.totals is not None

    def leaves(self) -> list[Leaf]:
        """Returns the chunk's entries as B+tree leaves. If the sender has described its leaves in `shapes`, the entries are
        divided in the same way.
        """
        if not self.shapes:
            return divided(leaf_of(self.keys, self.values))
        leaves = []
        start = 0
        for size, memory_bytes, hashed in self.shapes:
            end = start + size
            leaves.append(Leaf(self.keys[start:end], self.values[start:end], memory_bytes, hash=hashed))
            start = end
        return leaves


Building: TypeAlias = Generator[CollectionChunk | Tree, Any]  # for a tree, it expects the staged one


def build(content: Content, actor: bytes, stamp: int, bytes_max: int) -> Building:
    """Yields the trees of a new collection in chunks, each a few milliseconds of work. All versions get `actor` and `stamp`.

    While it sorts, it may also yield a `Tree`. The caller writes that to the disk, and sends back the staged tree. Raises
    CollectionTooLarge beyond `bytes_max`, and PageUnreadable.
    """
    role = content.role
    totals = Totals()
    unordered = _Sorter()
    derived = _Sorter()
    flags, same_derived = (content.source.flags, content.source.derived) if content.source else (0, None)
    derivation = DERIVATIONS.get(role) if same_derived is None else None
    name_in = itemgetter(slice(rows_class(role).hash_bytes, None))
    for batch in content.batches(actor):
        rows = new_rows(batch, actor, totals.count + 1, stamp, flags)
        totals = totals.plus(_totals_of(rows.values(), stamp))
        if totals.size > bytes_max:
            raise CollectionTooLarge(totals.size, bytes_max, KINDS[role].noun if role in KINDS else "set")
        values = list(map(pack, rows.values()))
        if content.is_in_order:
            yield CollectionChunk.of(ROWS, divided(leaf_of(list(rows), values)))
        else:
            yield CollectionChunk()
            yield from unordered.add(zip(rows, values, strict=True))
        if derivation is not None:
            yield from derived.add(filter(None, map(derivation.entry_of, map(name_in, rows), rows.values())))
    yield from _chunks(ROWS, unordered.merged())
    if same_derived is None:
        yield from _chunks(DERIVED, derived.merged())
    else:
        yield from (CollectionChunk.of(DERIVED, leaves) for leaves in leaves_in_portions(same_derived))
    yield CollectionChunk(totals=totals)


def new_rows(batch: Batch, actor: bytes, first: int, stamp: int, flags: int) -> dict[bytes, Row]:
    """Makes a version from each (tree key, content type, value) in `batch`, and returns the versions grouped by tree key.
    Their counters ascend from `first`.
    """
    keys, content_types, values = (list(map(itemgetter(at), batch)) for at in range(3))
    heads = repeat(actor), count(first), repeat(stamp), repeat(0), repeat(flags)
    versions = list(map(Sibling, *heads, content_types, repeat(False), values))
    rows: dict[bytes, Row] = dict(zip(keys, zip(versions), strict=True))
    if len(rows) < len(keys):
        rows = {}
        for key, version in zip(keys, versions, strict=True):
            rows[key] = (*rows.get(key, ()), version)
    return rows


def in_portions[T](items: Iterable[T], bytes_of: Callable[[T], int]) -> Iterator[list[T]]:
    """Yields the items in lists of about CHUNK_BYTES each, as `bytes_of` measures them."""
    portion = []
    size = 0
    for item in items:
        portion.append(item)
        if (size := size + bytes_of(item)) >= CHUNK_BYTES:
            yield portion
            portion = []
            size = 0
    if portion:
        yield portion


def leaves_in_portions(tree: Tree) -> Iterator[list[Leaf]]:
    return in_portions(tree.leaves(0, tree.size), attrgetter("memory_bytes"))


def columns_in(leaves: Iterable[Leaf]) -> tuple[list[bytes], list[bytes]]:
    """Returns the keys of all these leaves in one list, and their values in another."""
    keys, values = [], []
    for leaf in leaves:
        keys += leaf.keys
        values += leaf.values
    return keys, values


def entry_bytes(entry: Entry) -> int:
    """Returns the bytes of memory that a (key, value) entry takes in a leaf."""
    return len(entry[0]) + len(entry[1]) + ENTRY_BYTES


def rows_class(role: str) -> type[Rows]:
    return ListRows if role in IN_ORDER else Rows


def _totals_of(rows: Iterable[Row], stamp: int) -> Totals:
    """Returns the `Totals` of these rows. All their versions must have this stamp, and none may be an increment."""
    codes = list(map(pack, chain.from_iterable(rows)))
    checksum = reduce(xor, map(xxh3_64_intdigest, codes), 0)
    return Totals(checksum, sum(map(len, codes)), stamp, stamp, count=len(codes)) if codes else Totals()


def _entries(tree: Tree) -> Iterator[Entry]:
    return chain.from_iterable(starmap(zip, tree.runs(0, tree.size)))


def _chunks(tree: int, entries: Iterable[Entry]) -> Building:
    for some in in_portions(entries, entry_bytes):
        yield CollectionChunk.of(tree, divided(leaf_of([key for key, _ in some], [value for _, value in some])))


class _Sorter:
    """An external merge sort, which has each sorted run written to the disk as a tree."""

    def __init__(self) -> None:
        self._runs: list[Tree] = []
        self._last: list[Entry] = []
        self._size = 0

    def add(self, entries: Iterable[Entry]) -> Building:
        for entry in entries:
            self._last.append(entry)
            self._size += entry_bytes(entry)
        if self._size >= RUN_BYTES:
            self._runs.append((yield self._end_run()))

    def merged(self) -> Iterable[Entry]:
        return merge(*map(_entries, [*self._runs, self._end_run()]))

    def _end_run(self) -> Tree:
        last = self._last
        self._last = []
        self._size = 0
        return Tree.of_sorted(*columns_of(last), Snapshot())


# -- at an owner


class Growing(NamedTuple):
    """A body that an owner is still receiving, with the trees of the chunks that have arrived so far."""

    role: str
    trees: Sequence[Any]  # all three of a collection
    totals: Totals
    vector: Mapping[bytes, int]

    @staticmethod
    def empty(role: str) -> Growing:
        snapshot = Snapshot()
        trees = [kind.of_sorted([], [], snapshot) for kind in (rows_class(role), Tree, indexed.derived_class(role))]
        return Growing(role, trees, Totals(), {})

    def with_chunk(self, actor: bytes, chunk: CollectionChunk) -> Growing:
        """Returns the body with a chunk appended. The last chunk also sets its totals and its vector. Raises PageUnreadable."""
        trees = list(self.trees)
        if leaves := chunk.leaves():
            trees[chunk.tree] = trees[chunk.tree].extended(leaves)
        if chunk.totals is None:
            return self._replace(trees=trees)
        chunk.totals.note_ends(trees[DERIVED] or None)
        return Growing(self.role, trees, chunk.totals, {actor: chunk.totals.count})

    def body(self) -> IndexedCollection:
        """Returns the received trees as a collection. Its causal context covers only the versions of the copied members."""
        rows, removed, derived = self.trees
        empty = indexed.without_content(self.role, 0, 0)
        progress = Progress(dict(self.vector))
        return indexed.following(empty, rows, (), self.totals, progress, Revisions(), removed, derived or None)


def placed(body: IndexedCollection, others: Sequence[Sibling], progress: Progress) -> IndexedCollection:
    """Returns the record to store under the target key of a copy: the body, with the context `progress` and the versions
    `others`, which belong to no member. This reads no page.
    """
    totals = body.totals.after(others, ())
    state = indexed.following(body, body.rows, tuple(others), totals, progress, Revisions(), body.removed, body.derived)
    state.is_placed = True
    return state
