"""Turns one changed collection into rows for a flush: its head, and the pages that are only in memory (S10).

    the stored tree   A ─ B ─ C         the pages of the stored tree that the new one lacks are *freed*: A and C
    the new tree      A'─ B ─ C'        the comparison stops at each page that both have, and reads no leaf

A record that does not descend from the stored head, as after a DEL, frees its whole generation.

Invariant: until `commit`, nothing has changed that a reader or a later flush relies on.
"""

from __future__ import annotations

import weakref
from collections.abc import Iterator

from xxhash import xxh3_128_digest

from ringwise.core.data.collections import head as heads
from ringwise.core.data.collections.head import Generation
from ringwise.core.data.collections.indexed_collection import IndexedCollection, in_latest_snapshot, with_trees
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.collections.pages import (
    NUMBER_BYTES,
    Branch,
    Child,
    Flushed,
    Leaf,
    Page,
    Reference,
    Snapshot,
    reference_to,
)
from ringwise.core.data.collections.rows import sorted_in_runs
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.keys import pages_of
from ringwise.core.data.record import CHECKSUM, encoded
from ringwise.core.data.types.or_map import SORTED
from ringwise.storage.errors import BlockDamaged
from ringwise.storage.pages.free_list import FreedPages
from ringwise.storage.pages.reader import PageReader, StoredSnapshot, snapshot_in


def as_one_row(record: bytes, may_page: bool) -> bytes:
    """What the engine gets for a record whose pages are all in memory, and are to have no rows of their own."""
    state = heads.collection_in(record)
    if state is None or not (may_page and heads.is_inline(state) and heads.gets_head(state)):
        return encoded(record)
    if state.kind is SORTED:
        state.in_order()
    return heads.encode_head(record, state.trees, None)


class _AllPages:
    """Also those below a branch that cannot be read."""

    def __contains__(self, _reference: object) -> bool:
        return True


class CollectionWriter:
    """For a key that has or gets stored pages. A worker calls the constructor, which raises ReadFailed and PageUnreadable."""

    def __init__(
        self, reader: PageReader, key: bytes, record: bytes, position: int, now_ms: float, may_page: bool
    ) -> None:
        self.pages: list[tuple[bytes, Page]] = []  # with their storage keys, ascending
        self.record = record
        self._reader, self._key = reader, key
        self._token = object()  # in the pages that it has written
        self._kept: set[Reference] = set()
        self._trees: list[Tree] = []  # of the collection, as they are after the flush
        state = heads.collection_in(record)
        state = state and in_latest_snapshot(state)
        self._before = Snapshot() if state is None else state.rows.snapshot
        self._stored = self._stored_snapshot()
        self._after = Snapshot()
        if state is not None and may_page and not heads.is_inline(state) and heads.gets_head(state):
            self.row = self._write_pages(state, position)
        elif state is not None:
            self._trees = [tree.with_root(_in_memory(tree, tree.root), self._after) for tree in state.trees]
            self.row = as_one_row(self._with_trees(), may_page)
        else:
            self.row = encoded(record)
        self._freed = {each for root in (self._stored.roots if self._stored else ()) for each in self._unkept(root)}
        self.freed: FreedPages | None = None
        if self._stored is not None and self._freed:
            numbers = b"".join([number for (number,) in sorted_in_runs((each[:NUMBER_BYTES],) for each in self._freed)])
            self.freed = FreedPages(self._stored.prefix, numbers, weakref.ref(self._stored), now_ms)

    def commit(self) -> bytes:
        """The engine has the rows. Returns the record without the pages that it need not keep in memory any more."""
        stored, before = self._stored, self._before
        if stored is before:
            stored.flushed = Flushed(self._after, self._token, self._freed if self._kept else _AllPages())
        elif stored is not None:
            stored.flushed = Flushed(Snapshot(), object(), _AllPages())
        if type(before) is Snapshot and before.flushed is None and self.pages:
            before.flushed = Flushed(self._after, self._token, ())
        return self._with_trees()

    def _with_trees(self) -> bytes:
        state = heads.collection_in(self.record)
        return self.record if state is None else heads.with_collection(self.record, with_trees(state, self._trees))

    def _stored_snapshot(self) -> StoredSnapshot | None:
        own = self._before
        if isinstance(own, StoredSnapshot) and own.reader is self._reader and own.key == self._key:
            return own
        try:
            return snapshot_in(self._reader.decoded(self._key, self._reader.row(self._key)))
        except BlockDamaged:  # S4: the record takes the place of one that is lost
            return None

    def _write_pages(self, state: IndexedCollection, position: int) -> bytes:
        """Returns the head."""
        if self._stored is self._before:
            last = self._stored.generation
        else:  # two flushes may have one position, so the name also differs from the one before
            earlier = self._stored.generation.name if self._stored else b""
            last = Generation(xxh3_128_digest(b"%b%b%b%d" % (self._key, state[CHECKSUM], earlier, position)))
        prefix, trees = pages_of(self._key) + last.name, state.trees

        def with_stored_children(page: Page) -> Page:
            if isinstance(page, Leaf):
                return page
            return Branch(page.keys, list(map(stored, page.children)), page.counts, page.height)

        def stored(child: Child) -> Reference:
            if isinstance(child, bytes):
                if self._stored is self._before:
                    self._kept.add(child)
                    return child
                child = self._before.load(child)
            page = with_stored_children(child)
            reference = reference_to(page, last.pages + len(self.pages))
            self.pages.append((prefix + reference[:NUMBER_BYTES], page))
            child.written = self._token, reference
            return reference

        roots = [with_stored_children(tree.root) for tree in trees]
        generation = Generation(last.name, last.flushes + 1, last.pages + len(self.pages))
        self._after = self._reader.snapshot(self._key, generation, roots)
        self._trees = [tree.with_root(root, self._after) for tree, root in zip(trees, roots, strict=True)]
        return heads.encode_head(self.record, self._trees, generation)

    def _unkept(self, page: Page) -> Iterator[Reference]:
        """The pages below one of the stored tree that the new one lacks."""
        if self._stored is None or isinstance(page, Leaf):
            return
        for child in page.children:
            if isinstance(child, bytes) and child not in self._kept:
                yield child
                try:
                    yield from self._unkept(self._stored.load(child)) if page.height > 1 else ()
                except PageUnreadable:  # the new tree does not need this page. Those below it keep their space
                    continue


def _in_memory(tree: Tree, child: Child) -> Page:
    page = tree.page_of(child)
    if isinstance(page, Leaf):
        return page
    return Branch(page.keys, [_in_memory(tree, each) for each in page.children], page.counts, page.height)
