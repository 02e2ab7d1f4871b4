"""Builds the trees of a large copy in the order of their keys, in bounded memory (V11).

    versions ─▶ rows ─────────────────────────────▶ parts of tree 0 ─┐
                 └─▶ derived entries ─▶ sorted ───▶ parts of tree 2 ─┴─▶ each owner appends them ─▶ the *body*

All versions have one stamp, and an actor that nothing else uses. So the body does not depend on what the target has.
What does not come in order goes through an external merge sort, whose runs are staged trees. Workers run all of this.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from heapq import merge
from itertools import chain, starmap
from typing import Any, NamedTuple, TypeAlias

from msgspec import Struct
from xxhash import xxh3_64_digest

from ringwise.core.data.causal_context import Progress
from ringwise.core.data.collections import indexed_collection as indexed
from ringwise.core.data.collections.deltas import Revisions
from ringwise.core.data.collections.derived import DERIVATIONS, Entry
from ringwise.core.data.collections.indexed_collection import IN_ORDER, IndexedCollection, name_of
from ringwise.core.data.collections.pages import ENTRY_BYTES, Snapshot
from ringwise.core.data.collections.rows import ListRows, Row, Rows, columns_of
from ringwise.core.data.collections.totals import Totals
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.record import Sibling, pack
from ringwise.core.data.types.or_map import KINDS
from ringwise.core.errors import CollectionTooLarge

# Bytes of memory. The tests change them.
PART_BYTES = 256 * 1024
RUN_BYTES = 6 * 1024 * 1024
_ROWS, _DERIVED = 0, 2  # in `IndexedCollection.trees`

NewVersion: TypeAlias = tuple[str, bytes]  # a content type and a value


class Content(NamedTuple):
    """What a new collection is to have."""

    role: str
    # It gets the actor and the stamp. Those of a member follow each other. None stands for work that has found nothing.
    versions: Callable[[bytes, int], Iterable[NewVersion | None]]
    is_in_order: bool = True  # of the rows
    derived: Tree | None = None  # of the source, if the copy has the same
    flags: int = 0  # of each version


class Part(Struct, array_like=True, frozen=True):
    """The next entries of one tree. It may have none."""

    tree: int = _ROWS
    keys: list[bytes] = []
    values: list[bytes] = []
    totals: Totals | None = None  # in the last part


Building: TypeAlias = Generator[Part | Tree, Any, None]  # for a tree, it expects the staged one


def build(content: Content, actor: bytes, stamp: int, bytes_max: int) -> Building:
    """It yields every few milliseconds. Raises CollectionTooLarge and PageUnreadable."""
    role, totals, rows, derived = content.role, Totals(), _Sorter(), _Sorter()
    derivation = DERIVATIONS.get(role) if content.derived is None else None
    for some in _rows_of(content, actor, stamp):
        totals = totals.after([*chain.from_iterable(some.values())], ())
        if totals.size > bytes_max:
            raise CollectionTooLarge(totals.size, bytes_max, KINDS[role].noun if role in KINDS else "set")
        keys = list(some) if role in IN_ORDER else [xxh3_64_digest(name) + name for name in some]
        values = list(map(pack, some.values()))
        yield Part(_ROWS, keys, values) if content.is_in_order else Part()
        if not content.is_in_order:
            yield from rows.add(zip(keys, values, strict=True))
        if derivation is not None:
            yield from derived.add(filter(None, starmap(derivation.entry_of, some.items())))
    yield from _parts(_ROWS, rows.merged())
    yield from _parts(_DERIVED, derived.merged() if content.derived is None else _entries(content.derived))
    yield Part(totals=totals)


def _rows_of(content: Content, actor: bytes, stamp: int) -> Iterator[dict[bytes, Row]]:
    some: dict[bytes, Row] = {}
    counter = size = 0
    for each in content.versions(actor, stamp):
        if each is None:
            name = None
        else:
            counter += 1
            name = name_of(version := Sibling(actor, counter, stamp, 0, content.flags, each[0], False, each[1]))
        if size >= PART_BYTES and name not in some:
            yield some
            some, size = {}, 0
        size += ENTRY_BYTES
        if name is not None:
            some[name] = (*some.get(name, ()), version)
            size += len(name) + len(version.value)
    yield some


def _entries(tree: Tree) -> Iterator[Entry]:
    return chain.from_iterable(starmap(zip, tree.runs(0, tree.size)))


def _parts(tree: int, entries: Iterable[Entry]) -> Building:
    part, size = Part(tree), 0
    for key, value in entries:
        part.keys.append(key)
        part.values.append(value)
        if (size := size + len(key) + len(value) + ENTRY_BYTES) >= PART_BYTES:
            yield part
            part, size = Part(tree), 0
    if size:
        yield part


class _Sorter:
    def __init__(self) -> None:
        self._runs: list[Tree] = []
        self._last: list[Entry] = []
        self._size = 0

    def add(self, entries: Iterable[Entry]) -> Building:
        for entry in entries:
            self._last.append(entry)
            self._size += len(entry[0]) + len(entry[1]) + ENTRY_BYTES
        if self._size >= RUN_BYTES:
            self._runs.append((yield self._end_run()))

    def merged(self) -> Iterable[Entry]:
        return merge(*map(_entries, [*self._runs, self._end_run()]))

    def _end_run(self) -> Tree:
        last, self._last, self._size = self._last, [], 0
        return Tree.of_sorted(*columns_of(last), Snapshot())


# -- at an owner


def empty_trees(role: str) -> list[Tree]:
    kinds = ListRows if role in IN_ORDER else Rows, Tree, DERIVATIONS[role].tree if role in DERIVATIONS else Tree
    snapshot = Snapshot()
    return [kind.of_sorted([], [], snapshot) for kind in kinds]


def with_part(trees: Sequence[Tree], part: Part) -> list[Tree]:
    """Raises PageUnreadable."""
    entries = dict(zip(part.keys, part.values, strict=True))
    after = [tree.with_entries(entries) if at == part.tree and entries else tree for at, tree in enumerate(trees)]
    if part.totals is not None:
        part.totals.note_ends(after[_DERIVED] or None)
    return after


def body_of(role: str, actor: bytes, trees: Sequence[Any], totals: Totals) -> IndexedCollection:
    """The state that has seen nothing but the members of the copy."""
    (rows, removed, derived), progress = trees, Progress({actor: totals.count})
    empty = indexed.without_content(role, 0, 0)
    return indexed.following(empty, rows, (), totals, progress, Revisions(), removed, derived or None)


def placed(body: IndexedCollection, others: Sequence[Sibling], progress: Progress) -> IndexedCollection:
    """The record of the target, from what its step has added to the body. It reads no page."""
    totals = body.totals.after(others, ())
    state = indexed.following(body, body.rows, tuple(others), totals, progress, Revisions(), body.removed, body.derived)
    state.is_placed = True
    return state
