"""Opens the heads of large collections in an engine, and reads their pages (S10).

    row of a page   xxh3_64_digest(storage key + page) | page (core/data/collections/pages.py)

Invariant: all states in memory that were read from one head, or stored as it, have the same `StoredSnapshot`. So the end of that
object tells when the pages that the next flush has replaced may be deleted (free_list.py).

A *snapshot* here is one stored version of a collection, and not a part of a backup.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from threading import Lock, get_ident
from typing import NamedTuple, Protocol
from weakref import WeakSet, WeakValueDictionary

from xxhash import xxh3_64_digest

from ringwise.core import slices
from ringwise.core.data.collections.head import Generation, collection_in, decode_head, is_head
from ringwise.core.data.collections.page_faults import PageCold, PageUnreadable, may_wait
from ringwise.core.data.collections.pages import (
    NUMBER_BYTES,
    Branch,
    Page,
    Reference,
    Snapshot,
    decode_page,
    encode_page,
    hash_of,
)
from ringwise.core.data.keys import pages_of
from ringwise.core.data.record import CHECKSUM, CHECKSUM_BYTES, HEAD, is_intact
from ringwise.storage.errors import BlockDamaged, ReadFailed
from ringwise.storage.pages.cache import PageCache

LOST = b"pagelost%c" % HEAD  # the row of a lost collection (losses.py): a head that fails its checksum


class StoredRows(Protocol):
    """The part of an `Engine` that finds rows."""

    def get_many(self, keys: Sequence[bytes]) -> list[bytes]: ...
    def get_now(self, key: bytes) -> bytes | None: ...


class PageFault(NamedTuple):
    """A page that could not be read."""

    snapshot: StoredSnapshot
    reference: Reference
    is_lasting: bool


class Fork:
    """A token that keeps pages from deletion while no stored head names them, as long as it is referenced.

    Such pages belong to a collection that is being built, or that a start has replayed.
    """

    __slots__ = ("__weakref__", "base", "later")

    def __init__(self, base: Snapshot | None = None) -> None:
        self.base = base  # the snapshot with which these states share pages
        self.later: tuple[Snapshot, ...] = ()  # the snapshots that have taken over some of their pages


class StoredSnapshot(Snapshot):
    """One stored version of a large collection, which loads its pages."""

    __slots__ = ("fork", "generation", "key", "later", "prefix", "reader", "roots")

    def __init__(self, reader: PageReader, key: bytes, generation: Generation, roots: Sequence[Page]) -> None:
        super().__init__()
        self.reader = reader
        self.key = key  # the storage key of the head
        self.generation = generation
        self.roots = roots
        self.prefix = pages_of(key) + generation.name  # how the storage keys of the pages begin
        self.fork: Fork | None = None
        self.later: tuple[Snapshot, ...] = ()  # snapshots that have replaced this one without descending from it

    @property
    def is_stored_head(self) -> bool:
        return not (self.fork or self.later or self.flushed)

    def generation_of(self, key: bytes) -> Generation | None:
        return self.generation if key == self.key else None

    @property
    def is_in_store(self) -> bool:
        return bool(self.reader.loop_thread)

    def ask_for_purge(self) -> bytes:
        self.reader.unpurged.append(self.key)
        return self.key

    def load(self, reference: Reference) -> Page:
        # hot path
        key = self.prefix + reference[:NUMBER_BYTES]
        cache = self.reader.cache
        page = cache.get(key)
        if page is None:
            cache.insert(key, page := self._read(key, reference))
        return page

    def load_to_change(self, reference: Reference) -> Page:
        """Returns a page that the caller is about to copy and change.

        The copy will replace the page, so caching the page is usually useless. It is cached only if the read is too slow for
        the event loop, because the caller may then start over and ask again.
        """
        # hot path
        key = self.prefix + reference[:NUMBER_BYTES]
        if (page := self.reader.cache.get(key)) is None:
            row = self.reader.row_now(key)
            page = self.load(reference) if row is None else self._read(key, reference, row)
        if type(page) is Branch:
            page.origin = key, page.children
        return page

    def load_many(self, references: list[Reference]) -> Iterator[Page]:
        keys = [self.prefix + reference[:NUMBER_BYTES] for reference in references]
        if keys and not may_wait.get():
            raise PageCold(partial(self.load, references[0]))
        cached = list(map(self.reader.cache.get, keys))
        rows = self.reader.some_rows([key for key, page in zip(keys, cached, strict=True) if page is None])
        for key, reference, page in zip(keys, references, cached, strict=True):
            yield page or self._read(key, reference, rows.get(key))

    def load_encoded(self, references: list[Reference]) -> Iterator[bytes]:
        keys = [self.prefix + reference[:NUMBER_BYTES] for reference in references]
        rows = self.reader.some_rows(keys)
        for key, reference in zip(keys, references, strict=True):
            yield self._read_encoded(key, reference, rows.get(key))

    def load_once(self, references: Sequence[Reference]) -> Iterator[Page]:
        """Yields the readable ones of these pages in any order, without caching them. Raises PageCold if the caller may not wait.

        It reads many pages in one call of the engine, because each call costs a worker a wait for the interpreter lock.
        """
        if references and not may_wait.get():
            raise PageCold(partial(self.load, references[0]))
        uncached = {}
        for reference in references:
            if (page := self.reader.cache.get(key := self.prefix + reference[:NUMBER_BYTES])) is None:
                uncached[key] = reference
            else:
                yield page
        rows = self.reader.some_rows(list(uncached))
        for key, reference in uncached.items():
            try:
                yield self._read(key, reference, rows.get(key))
            except PageUnreadable:  # the store has been told
                continue

    def read_all(self) -> Iterator[Page]:
        """Yields every stored page of the collection, read from the engine and not from the cache. Raises PageUnreadable."""
        waiting = [root for root in self.roots if isinstance(root, Branch)]
        while waiting:
            for child in waiting.pop().children:
                assert isinstance(child, bytes)
                yield (page := self._read(self.prefix + child[:NUMBER_BYTES], child))
                if isinstance(page, Branch):
                    waiting.append(page)

    def _read(self, key: bytes, reference: Reference, row: bytes | None = None) -> Page:
        # hot path
        page = decode_page(self._read_encoded(key, reference, row))
        page.hash = hash_of(reference)
        return page

    def _read_encoded(self, key: bytes, reference: Reference, row: bytes | None) -> bytes:
        """Returns a page's bytes after verifying their checksum. It reads the page's `row` from the engine if `row` is None.

        Raises PageUnreadable and PageCold.
        """
        try:
            if row is None and (row := self.reader.row_now(key)) is None:
                row = self._wait_for(key, reference)
        except ReadFailed as error:
            raise self.fault(reference, f"cannot be read ({error})", isinstance(error, BlockDamaged)) from error
        self.reader.reads += 1
        content = row[CHECKSUM_BYTES:]
        if xxh3_64_digest(key + content) != row[CHECKSUM]:
            raise self.fault(reference, "does not match its checksum" if row else "is missing", True)
        return content

    def _wait_for(self, key: bytes, reference: Reference) -> bytes:
        if not may_wait.get():
            raise PageCold(partial(self.load, reference))
        return slices.beside_the_loop(partial(self.reader.row, key), is_long=False)

    def fault(self, reference: Reference, reason: str, is_lasting: bool) -> PageUnreadable:
        self.reader.faults.append(PageFault(self, reference, is_lasting))
        return PageUnreadable(f"a page {reason}", self.key, is_lasting)


class PageReader:
    """Decodes the heads of one engine, and reads and caches their pages. Any thread may use it."""

    def __init__(self, engine: StoredRows) -> None:
        self.cache = PageCache()
        self.loop_thread = 0  # the only thread that may use `Engine.get_now`
        self.unfinished: dict[bytes, bytes] = {}  # the rows of `Engine.unfinished`, until the next flush has ended
        self.faults: deque[PageFault] = deque()  # until the store has judged them (losses.py)
        # the storage keys of lost records, until a flush begins that has their replacements
        self.lost: set[bytes] = set()
        # These are the storage keys of collections that ask for a purge, until the node has taken them.
        self.unpurged: deque[bytes] = deque()
        self.reads = 0  # how many pages were read
        self._engine = engine
        self._snapshots: WeakValueDictionary[Generation, StoredSnapshot] = WeakValueDictionary()
        self._forks: WeakSet[StoredSnapshot] = WeakSet()
        self._lock = Lock()
        self._computing = Lock()
        self._threads_in_turn: set[int] = set()

    def in_turn[T](self, job: Callable[[], T]) -> T:
        """Runs the job under a lock that lets only one job compute at a time, and returns the job's result.

        The lock is released while the job waits for the disk. Several computing threads would starve the event loop.
        """
        with self._computing:
            self._threads_in_turn.add(get_ident())
            try:
                return job()
            finally:
                self._threads_in_turn.remove(get_ident())

    def opened(self, key: bytes, stored: bytes) -> bytes:
        """Returns a stored row, decoded if it is an intact head. Returns LOST for a collection with a known damaged page."""
        # hot path
        if self.lost and key in self.lost:
            return LOST
        return self.decoded(key, stored) if is_head(stored) else stored

    def decoded(self, key: bytes, stored: bytes) -> bytes:
        """Returns the decoded collection if the row is an intact head. Any other row is returned as it is."""
        # hot path
        if is_head(stored) and is_intact(stored):
            return decode_head(stored, partial(self.snapshot, key))
        return stored

    def snapshot(self, key: bytes, generation: Generation, roots: Sequence[Page]) -> StoredSnapshot:
        with self._lock:
            return self._snapshots.setdefault(generation, StoredSnapshot(self, key, generation, roots))

    def forked(self, key: bytes, fork: Fork, generation: Generation, roots: Sequence[Page]) -> StoredSnapshot:
        snapshot = StoredSnapshot(self, key, generation, roots)
        snapshot.fork = fork
        with self._lock:
            self._forks.add(snapshot)
        return snapshot

    def row_now(self, key: bytes) -> bytes | None:
        """Returns the engine's row, or b"" if it is absent. Returns None outside the event loop, or if the read would be slow."""
        # hot path
        return self._engine.get_now(key) if key not in self.unfinished and get_ident() == self.loop_thread else None

    def row(self, key: bytes) -> bytes:
        """Returns the stored row for a storage key, or b"" if it is absent. It may wait for the disk. Raises ReadFailed."""
        if (row := self.unfinished.get(key)) is not None:
            return row
        if is_in_turn := get_ident() in self._threads_in_turn:
            self._computing.release()
        try:
            return self._engine.get_many([key])[0]
        finally:
            if is_in_turn:
                self._computing.acquire()

    def some_rows(self, keys: Sequence[bytes]) -> dict[bytes, bytes]:
        """Reads these rows in one call of the engine. The result may lack any key, which the caller then reads with `row`."""
        keys = [key for key in keys if key not in self.unfinished]
        try:
            return dict(zip(keys, self._engine.get_many(keys), strict=False)) if keys else {}
        except ReadFailed:  # `row` tells which of them it was
            return {}

    def generations_in_use(self) -> set[bytes]:
        """Returns, for each snapshot that is still referenced in memory, the prefix that the storage keys of its pages share."""
        with self._lock:
            return {each.prefix for each in (*self._snapshots.values(), *self._forks)}


def row_of_page(key: bytes, page: Page) -> bytes:
    return row_of_encoded(key, encode_page(page))


def row_of_encoded(key: bytes, content: bytes) -> bytes:
    return xxh3_64_digest(key + content) + content


def snapshot_in(record: bytes) -> StoredSnapshot | None:
    """Returns the snapshot from which a record loads its pages, or None if it is no collection with stored pages."""
    state = collection_in(record)
    return state.rows.snapshot if state is not None and isinstance(state.rows.snapshot, StoredSnapshot) else None
