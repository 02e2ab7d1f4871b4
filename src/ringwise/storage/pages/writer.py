"""Turns one changed collection into rows for a flush: its head, and the pages that are only in memory (S10).

    the stored tree   A ─ B ─ C         the pages of the stored tree that the new one lacks are *freed*: A and C
    the new tree      A'─ B ─ C'        the comparison stops at each page that both have, and reads no leaf

A record of another generation, or a DEL, frees all stored pages. A *fork* is a state that does not descend from the stored head,
such as one that was staged. It has some pages on the free list, which its flush takes off that.

Invariant: until `commit`, nothing has changed that a reader or a later flush relies on.

A *snapshot* is one stored version of a collection. A *generation* is the pages that a collection has stored since it was built.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from itertools import chain, compress, filterfalse, islice, repeat
from operator import not_
from typing import cast

from msgspec import structs
from xxhash import xxh3_128_digest

from ringwise.core.data.collections import head as heads
from ringwise.core.data.collections.head import Generation
from ringwise.core.data.collections.indexed_collection import IndexedCollection, in_latest_snapshot, with_trees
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
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.keys import pages_of
from ringwise.core.data.record import CHECKSUM, encoded
from ringwise.core.data.types.or_map import SORTED
from ringwise.storage.errors import BlockDamaged
from ringwise.storage.pages.free_list import FreedPages, NextFreeList
from ringwise.storage.pages.page_set import PageSet
from ringwise.storage.pages.reader import Fork, PageReader, StoredSnapshot, snapshot_in

# So many references are also kept in a set. It is larger than a PageSet, but `Tree.after` asks for each child of its branches.
FEW_FREED = 1_024


def as_one_row(record: bytes, may_page: bool) -> bytes:
    """Encodes a record that is wholly in memory as a single row of the engine.

    With `may_page`, a medium-sized collection is encoded as a head that contains all of its members.
    """
    state = heads.collection_in(record)
    if state is None or not (may_page and heads.is_inline(state) and heads.gets_head(state)):
        return encoded(record)
    if state.kind is SORTED:
        state.in_order()
    return heads.encode_head(record, state.trees, None)


class _AllPages:
    """A set that contains every page. It stands for the freed pages when a new record keeps no page of the old record."""

    def __contains__(self, _reference: object) -> bool:
        return True


class _PageWriter:
    """The base of the classes that number the new pages of one collection, and collect them for a flush.

    The constructors may raise ReadFailed, PageUnreadable and PageCold, but only before they have freed a page.
    """

    def __init__(self, reader: PageReader, key: bytes, before: Snapshot, free_list: NextFreeList) -> None:
        self.pages: list[tuple[bytes, Page]] = []  # with their storage keys, ascending
        self._reader = reader
        self._key = key
        self._before = before
        self._free_list = free_list
        is_own = isinstance(before, StoredSnapshot) and before.reader is reader and before.key == key
        self._own = cast("StoredSnapshot", before) if is_own else None  # its generation goes on
        self._stored = self._own if self._own and self._own.is_stored_head else self._stored_snapshot()
        self._kept: set[bytes] = set()  # references to earlier pages, in the roots and the new branches
        self._origins: dict[bytes, list[Child]] = {}  # of the new branches

    def _stored_snapshot(self) -> StoredSnapshot | None:
        try:
            return snapshot_in(self._reader.decoded(self._key, self._reader.row(self._key)))
        except BlockDamaged:  # S4: the record takes the place of one that is lost
            return None

    def _write(self, trees: Sequence[Tree], unique: bytes, token: object = None) -> tuple[Generation, list[Page]]:
        """Numbers the new pages of the B+trees, and adds them to `pages`. Returns the generation and the root pages to store.

        If a generation begins, `unique` goes into the hash that names it. With a `token`, each written page in memory is
        tagged with the token and with its stored reference, so that later states can tell that the page is stored.
        """
        own = self._own
        stored = self._stored
        earlier = stored.generation if stored else Generation(b"")
        last = own.generation if own else Generation(xxh3_128_digest(self._key + earlier.name + unique))
        prefix = pages_of(self._key) + last.name
        first = max(last.pages, earlier.pages if earlier.name == last.name else 0, self._free_list.end_of(prefix))
        roots = [self._with_stored_children(tree.root, prefix, first, token) for tree in trees]
        self._free_list.reserve(key for key, _ in self.pages[-1:])
        return Generation(last.name, last.flushes + 1, first + len(self.pages)), roots

    def _with_stored_children(self, page: Page, prefix: bytes, first: int, token: object) -> Page:
        if isinstance(page, Leaf):
            return page
        if page.origin is not None:
            self._origins[page.origin[0]] = page.origin[1]
        children = page.children.copy()
        changed: Sequence[int] = range(len(children))
        if self._own is not None:
            is_stored = list(map(isinstance, children, repeat(bytes)))
            self._kept.update(compress(cast("list[Reference]", children), is_stored))
            changed = list(compress(changed, map(not_, is_stored)))
        for at in changed:
            if isinstance(child := children[at], bytes):
                child = self._before.load(child)
            written = self._with_stored_children(child, prefix, first, token)
            children[at] = reference = reference_to(written, first + len(self.pages))
            self.pages.append((prefix + reference[:NUMBER_BYTES], written))
            if token is not None:
                child.written = token, reference
        return Branch(page.keys, children, page.counts, page.height)


class StagingWriter(_PageWriter):
    """Stores the pages of trees that no head names yet. They go on the free list."""

    def __init__(
        self, reader: PageReader, key: bytes, trees: Sequence[Tree], unique: bytes, free_list: NextFreeList
    ) -> None:
        super().__init__(reader, key, trees[0].snapshot, free_list)
        generation, roots = self._write(trees, unique)
        fork = (self._own and self._own.fork) or Fork(self._own)
        snapshot = reader.forked(key, fork, generation, roots)
        self.trees = [tree.with_root(root, snapshot) for tree, root in zip(trees, roots, strict=True)]
        free_list.add(snapshot.prefix, PageSet.of(key[-NUMBER_BYTES:] for key, _ in self.pages), fork)
        free_list.renew(snapshot.prefix)


class CollectionWriter(_PageWriter):
    """Computes what a flush writes for a key that has or gets pages: its `row`, its new `pages`, and the freed pages."""

    def __init__(
        self, reader: PageReader, key: bytes, record: bytes, log_offset: int, free_list: NextFreeList, may_page: bool
    ) -> None:
        state = heads.collection_in(record)
        state = state and in_latest_snapshot(state)
        super().__init__(reader, key, Snapshot() if state is None else state.rows.snapshot, free_list)
        self.record = record
        self._token = object()  # The pages that this writer has written carry this token.
        self._trees: list[Tree] = []  # of the collection, as they are after the flush
        self._after = Snapshot()
        self._taken = PageSet()  # the pages to take off the free list
        if state is not None and may_page and not heads.is_inline(state) and heads.gets_head(state):
            self.row = self._write_pages(state, log_offset)
        elif state is not None:
            self._trees = [tree.with_root(_in_memory(tree, tree.root), self._after) for tree in state.trees]
            self.row = as_one_row(self._with_trees(), may_page)
        else:
            self.row = encoded(record)
        stored = self._stored
        own = self._own
        self._shares_pages = bool(self._kept and stored and own and stored.prefix == own.prefix)
        unkept = chain.from_iterable(map(self._unkept, stored.roots if stored else ()))
        first = frozenset(islice(unkept, FEW_FREED))
        self._freed = PageSet.of(chain(sorted(first), unkept))
        if self._kept and own is not None and own is not stored:
            raise own.fault(min(self._kept), "was deleted with a damaged state of its collection", True)
        freed = first if len(first) < FEW_FREED else self._freed
        self._gone: Container[Reference] = freed if self._shares_pages else _AllPages()  # of `_before`

    def free_pages(self, was_lost: bool) -> None:
        """Puts the stored pages that the new record lacks on the free list, and takes those that it uses off that list.

        If the old record `was_lost` and shares no page with the new one, this flush deletes its pages at once, because `ringwise
        check` and backups fail while the damaged page is on the disk.
        """
        stored = self._stored
        free_list = self._free_list
        if stored is not None and was_lost and not self._shares_pages:
            free_list.deleted.append(FreedPages(stored.prefix, self._freed))
        elif stored is not None:
            free_list.add(stored.prefix, self._freed, stored)
        if self._own not in (None, stored) and isinstance(self._after, StoredSnapshot):
            free_list.take(self._taken, self._after)
            self._gone = free_list.pages_of(self._after.prefix)

    def freed_keys(self) -> Iterator[bytes]:
        return map(self._stored.prefix.__add__, self._freed) if self._stored else iter(())

    def commit(self) -> bytes:
        """Points the collection's older snapshots to the new snapshot, once the engine has the flush.

        Returns the record, which now only refers to the written pages instead of holding them.
        """
        stored = self._stored
        before = self._before
        self._after.found_names = before.found_names
        if self._own is not None:
            before.flushed = Flushed(self._after, self._token, self._gone)
        elif type(before) is Snapshot and before.flushed is None and self.pages:
            before.flushed = Flushed(self._after, self._token, ())
        if stored is not None and stored is not before:
            stored.later += (self._after,)
        return self._with_trees()

    def _with_trees(self) -> bytes:
        state = heads.collection_in(self.record)
        return self.record if state is None else heads.with_collection(self.record, with_trees(state, self._trees))

    def _write_pages(self, state: IndexedCollection, log_offset: int) -> bytes:
        """Adds the collection's new pages to `pages`, and returns its encoded head."""
        trees = state.trees
        own = self._own
        generation, roots = self._write(trees, b"%b%d" % (state[CHECKSUM], log_offset), self._token)
        if own is not None and own is not self._stored:
            # Other states have counted on from the same one, and no two heads may have the same generation.
            generation = structs.replace(generation, flushes=generation.flushes + log_offset)
            self._kept = set()
            free = self._free_list.pages_of(own.prefix)
            for tree in trees:
                self._take_below(tree.root, free)
        self._after = self._reader.snapshot(self._key, generation, roots)
        self._trees = [tree.with_root(root, self._after) for tree, root in zip(trees, roots, strict=True)]
        return heads.encode_head(self.record, self._trees, generation)

    def _take_below(self, page: Page, free: PageSet) -> None:
        """Finds the stored pages that the new record uses below `page`, and notes which of them must leave the `free` list.

        These go to `_taken`, and the others to `_kept`. Nothing below a kept page is free, so the search does not descend
        there.
        """
        if isinstance(page, Leaf):
            return
        for child in page.children:
            if not isinstance(child, bytes):
                self._take_below(child, free)
            elif child in free:
                self._taken.add(child)
                if page.height > 1:
                    self._take_below(self._before.load(child), free)
            else:
                self._kept.add(child)

    def _unkept(self, page: Page) -> Iterator[Reference]:
        """Yields references to the stored pages below `page` that the new record no longer uses.

        `_kept` has the pages that the new record still uses. The search removes those that it meets from that set.
        """
        if self._stored is None or isinstance(page, Leaf):
            return
        unkept = children = cast("list[Reference]", page.children)
        if self._shares_pages:
            unkept = list(filterfalse(self._kept.__contains__, children))
            self._kept.difference_update(children)
        yield from unkept
        if page.height > 1:  # the new tree does not need one that is damaged. Those below it keep their space
            unknown = []
            for reference in unkept:
                if (below := self._origins.get(self._stored.prefix + reference[:NUMBER_BYTES])) is None:
                    unknown.append(reference)
                else:
                    yield from self._unkept(Branch([], below, [], page.height - 1))
            for branch in self._stored.load_once(unknown):
                yield from self._unkept(branch)


def _in_memory(tree: Tree, child: Child) -> Page:
    page = tree.page_of(child)
    if isinstance(page, Leaf):
        return page
    return Branch(page.keys, [_in_memory(tree, each) for each in page.children], page.counts, page.height)
