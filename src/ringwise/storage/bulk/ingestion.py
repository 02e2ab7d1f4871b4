"""Stores batches of rows from one sender, past the log and the memtable (T4).

    a worker:        check the rows ─▶ set aside those whose keys the engine has ─▶ sum up the others
    the event loop:  set aside those whose keys memory has ─▶ add the others to the ingested rows and the summaries
    the next flush:  writes them straight into the engine, in one step with the summaries

A row that is set aside goes back to the caller, who merges it as any incoming record. So an ingestion replaces nothing.

The pages of a large collection go the same way, and onto the free list. Its head goes back to the caller after their flush, as a
staged state (S10). So nothing has to be cleaned up after a crash, or if the sender stops in the middle of a collection.

A `Group` is the rows of one bucket in one slot (sums.py). The rows that are set aside are collected in `others`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from xxhash import xxh3_128_digest

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.collections.head import Generation, decode_head, is_head
from ringwise.core.data.collections.pages import NUMBER_BYTES, Page, Snapshot
from ringwise.core.data.collections.sent_pages import Pages
from ringwise.core.data.keys import BUCKET_BYTES, is_memory_row, may_have_pages
from ringwise.core.data.merging.versions import max_stamp
from ringwise.core.data.plain_records import are_simple, have_own_checksums
from ringwise.core.data.record import CHECKSUM, UNDECODABLE, is_intact
from ringwise.core.data.row_batch import RowBatch, is_only_checksum
from ringwise.core.errors import RecordDamaged
from ringwise.core.local.interface import Ingested
from ringwise.core.repair.merkle_tree import term
from ringwise.storage.bulk.ingested import Columns, IngestedLayers, IngestedPages, IngestedRows
from ringwise.storage.bulk.reader import stored_runs
from ringwise.storage.bulk.sums import Group, Sum, check_keys, groups_of, may_pass_the_log, sum_up
from ringwise.storage.bulk.wanted_rows import WantedRows
from ringwise.storage.engine import Engine
from ringwise.storage.errors import ReadFailed
from ringwise.storage.pages.reader import Fork, PageReader, StoredSnapshot, row_of_encoded
from ringwise.storage.summaries.summaries import Summaries

_PREFIX = slice(2, 2 + BUCKET_BYTES)


class StorePort(NamedTuple):
    """Has what an ingestion needs of its store. `Store` describes these functions."""

    next_offset: Callable[[], int]
    flushes: Callable[[], int]
    in_memory: Callable[[int, Sequence[bytes]], dict[bytes, bytes | None]]
    note_ingested: Callable[[Iterable[bytes], bool], None]


class _Unfinished(NamedTuple):
    """A large collection of which only some pages have arrived. No flush deletes these pages while `snapshot` exists."""

    snapshot: StoredSnapshot
    fork: Fork
    pages: int


class _CheckedGroup(NamedTuple):
    new: Group  # The engine lacks these keys.
    total: Sum  # This is the sum of the new rows.
    equal: Group  # The engine has exactly these rows.


@dataclass
class _Prepared:
    """A batch of rows after a worker has checked it, ready for `Ingestion.commit`."""

    flushes: int  # So many had ended when the work began.
    live: Collection[bytes]
    unfinished: _Unfinished | None
    groups: list[_CheckedGroup] = field(default_factory=list)
    pages: list[tuple[IngestedPages, Columns]] = field(default_factory=list)
    collections: list[tuple[bytes, bytes]] = field(default_factory=list)  # Each has its row key and its staged state.
    others: dict[bytes, bytes] = field(default_factory=dict)
    stamps: list[int] = field(default_factory=list)


class Ingestion:
    """Receives the batches of one sender, and stores their rows. core/local/interface.py documents the public methods."""

    def __init__(self, engine: Engine, layers: IngestedLayers, summaries: Summaries, store: StorePort) -> None:
        self._engine = engine
        self._layers = layers
        self._summaries = summaries
        self._store = store
        self.staged_roots: dict[int, int] = {}
        self._unfinished: _Unfinished | None = None
        self._collections: deque[tuple[IngestedRows, bytes, bytes]] = deque()  # Each waits for the flush of these rows.

    def prepare(self, batch: RowBatch, known_stamp: int) -> Callable[[], _Prepared]:
        log_offset = self._store.next_offset()
        prepared = _Prepared(self._store.flushes(), self._summaries.live, self._unfinished)
        return partial(_check_batch, self._engine, batch, prepared, log_offset, known_stamp)

    def commit(self, prepared: _Prepared, in_haste: bool) -> Ingested | None:
        if (prepared.flushes, prepared.live) != (self._store.flushes(), self._summaries.live):
            return None
        self._store.next_offset()  # A flush may have begun since `prepare`.
        stored = [self._add_group(each, prepared.others) for each in prepared.groups]
        for pages, rows in prepared.pages:
            self._layers.add_pages(pages, rows)
        for row_key, state in prepared.collections:
            self._layers.new.size_bytes += len(row_key) + len(state)  # Even a head without pages asks for a flush.
            self._collections.append((self._layers.new, row_key, state))
            self._toggle_term(row_key, state)
        self._unfinished = prepared.unfinished
        self._store.note_ingested((group.row_keys[0] for group in stored if group.keys), in_haste)
        rows_count = sum(len(group.keys) for group in stored)
        size_bytes = sum(sum(map(len, group.records)) for group in stored)
        return Ingested(rows_count, size_bytes, prepared.stamps, prepared.others)

    def _add_group(self, checked: _CheckedGroup, others: dict[bytes, bytes]) -> Group:
        """Stores the group's rows whose keys neither the engine nor memory has, and returns these rows.

        A row whose record differs from the record in memory goes to `others`.
        """
        new, (summary, lifetimes, stamp), equal = checked
        self._set_aside(equal, others)
        if positions := self._set_aside(new, others):
            known = new.at(positions)
            summary = summary.minus(sum_up(known).summary)
            for row_key in known.row_keys:
                lifetimes.pop(row_key, None)
            new = new.at(sorted(set(range(len(new.keys))).difference(positions)))
        if new.keys:
            self._layers.add_records(new.slot, Columns(tuple(new.keys), tuple(new.records)), stamp)
            self._summaries.add_ingested(new.slot, new.prefix, summary, lifetimes)
        return new

    def _set_aside(self, group: Group, others: dict[bytes, bytes]) -> list[int]:
        """Returns the indexes of the group's rows whose keys memory already knows, even if only as absent.

        A row whose record differs from the record in memory goes to `others`.
        """
        in_memory = self._store.in_memory(group.slot, group.row_keys) if group.keys else {}
        positions = [at for at, row_key in enumerate(group.row_keys) if row_key in in_memory] if in_memory else []
        for at in positions:
            row_key = group.row_keys[at]
            record = group.records[at]
            if (in_memory[row_key] or b"")[CHECKSUM] != record[CHECKSUM]:
                others[row_key] = record
        return positions

    @property
    def has_collections(self) -> bool:
        return bool(self._collections)

    def take_collections(self, limit: int) -> dict[bytes, bytes]:
        taken: dict[bytes, bytes] = {}
        while self._collections and len(taken) < limit:
            rows, row_key, state = self._collections[0]
            if not rows.is_flushed or row_key in taken:
                break
            taken[row_key] = state
            self._collections.popleft()
            self._toggle_term(row_key, state)
        return taken

    def _toggle_term(self, row_key: bytes, state: bytes) -> None:
        """Adds a received collection's hash to its slot's Merkle root in `staged_roots` by XOR. A second call removes the
        hash.

        `staged_roots` covers the collections that have arrived, and that `take_collections` has not handed out yet.
        """
        slot = slot_of_row(row_key)
        if root := self.staged_roots.pop(slot, 0) ^ term(row_key, state[CHECKSUM]):
            self.staged_roots[slot] = root


def _check_batch(engine: Engine, batch: RowBatch, prepared: _Prepared, log_offset: int, known_stamp: int) -> _Prepared:
    """Verifies a batch in a worker, compares it with the engine, and returns `prepared` with the results.

    The stamps of new rows go to `prepared.stamps` if they exceed `known_stamp`. Raises RecordDamaged for a malformed batch.
    """
    try:
        groups = [group for group in groups_of(batch.keys, batch.records) if group.prefix in prepared.live]
        collections = _check_pages(engine.pages, batch, prepared, log_offset)
        groups = [_without_logged(engine.pages, group, collections, prepared) for group in groups]
        own = _own_records(engine, groups)
        prepared.groups = [_compared(group, own, prepared.others) for group in groups if group.keys]
        for new, total, _ in prepared.groups:
            if total.stamp > known_stamp:
                prepared.stamps += filter(known_stamp.__lt__, map(max_stamp, new.records))
    except UNDECODABLE as error:
        raise RecordDamaged(f"a batch of rows is malformed: {error}") from error
    prepared.stamps.sort()
    return prepared


def _check_pages(reader: PageReader, batch: RowBatch, prepared: _Prepared, log_offset: int) -> dict[bytes, _Unfinished]:
    """Checks a batch's pages, and adds them to `prepared.pages`. Raises RecordDamaged.

    Returns, by storage key, the collections that have received pages, and any that the previous batch left unfinished.
    """
    check_keys([each.key for each in batch.pages])
    collections = {prepared.unfinished.snapshot.key: prepared.unfinished} if prepared.unfinished else {}
    for number, pages in enumerate(batch.pages):
        if pages.key[_PREFIX] not in prepared.live:
            continue
        if not may_have_pages(pages.key[_PREFIX]):
            raise RecordDamaged("a bucket without pages has got some")
        if not pages.first:
            name = xxh3_128_digest(b"%b ingested %d %d" % (pages.key, log_offset, number))
            fork = Fork()
            collections[pages.key] = _Unfinished(reader.forked(pages.key, fork, Generation(name), []), fork, 0)
        collection = collections.get(pages.key)
        if collection is None or collection.pages != pages.first:
            raise RecordDamaged("the earlier pages of a collection are missing")
        if pages.contents:
            prepared.pages.append(_rows_of_pages(collection, pages))
        collections[pages.key] = collection._replace(pages=pages.first + len(pages.contents))
    if batch.keys or batch.pages:
        prepared.unfinished = collections.get(batch.unfinished_key)
    return collections


def _rows_of_pages(collection: _Unfinished, pages: Pages) -> tuple[IngestedPages, Columns]:
    prefix = collection.snapshot.prefix
    numbers = range(pages.first, pages.first + len(pages.contents))
    keys = tuple(prefix + number.to_bytes(NUMBER_BYTES) for number in numbers)
    return IngestedPages(prefix, numbers, collection.fork), Columns(
        keys, tuple(map(row_of_encoded, keys, pages.contents))
    )


def _without_logged(
    reader: PageReader, group: Group, collections: dict[bytes, _Unfinished], prepared: _Prepared
) -> Group:
    """Returns the group without the rows that cannot bypass the commit log, which it moves to `prepared`.

    The head of one of the `collections` goes to `prepared.collections`. The other such rows go to `prepared.others`, where a
    damaged record is replaced by its checksum.
    """
    is_cache = is_memory_row(group.prefix)
    if not is_cache and are_simple(group.records) and have_own_checksums(group.records):
        return group
    positions = []
    for at, (key, row_key, record) in enumerate(zip(group.keys, group.row_keys, group.records, strict=True)):
        if is_only_checksum(record) or not is_intact(record):
            prepared.others[row_key] = record[CHECKSUM]
        elif key in collections and is_head(record):
            state = decode_head(record, partial(_snapshot_of, reader, collections[key]))
            prepared.collections.append((row_key, state))
        elif is_cache or not may_pass_the_log(record):
            prepared.others[row_key] = record
        else:
            positions.append(at)
    return group.at(positions)


def _snapshot_of(reader: PageReader, collection: _Unfinished, sent: Generation, roots: Sequence[Page]) -> Snapshot:
    """Returns the object from which a received collection loads its pages.

    Raises RecordDamaged unless as many pages have arrived as `sent`, which comes from the collection's head, states.
    """
    if sent.pages != collection.pages:
        raise RecordDamaged("the last pages of a collection are missing")
    generation = Generation(collection.snapshot.generation.name, 1, collection.pages)
    return reader.forked(collection.snapshot.key, collection.fork, generation, roots)


def _own_records(engine: Engine, groups: Sequence[Group]) -> dict[bytes, bytes] | None:
    """Returns the engine's records for the keys in `groups`, by storage key, or None if the engine cannot be read."""
    groups = [group for group in groups if group.keys]
    if not groups:
        return {}
    wanted = WantedRows({group.prefix for group in groups}, sorted({group.slot for group in groups}))
    last_key = groups[-1].keys[-1]
    own: dict[bytes, bytes] = {}
    keys: set[bytes] = set()
    try:
        for run in filter(None, stored_runs(engine, wanted, groups[0].keys[0])):
            keys = keys or {key for group in groups for key in group.keys}
            own.update(row for row in run if row[0] in keys)
            if run[-1][0] >= last_key:
                break
    except ReadFailed:  # Each row then goes the way of a merge, which reports the damage or has it repaired (S4).
        return None
    return own


def _compared(group: Group, own: dict[bytes, bytes] | None, others: dict[bytes, bytes]) -> _CheckedGroup:
    """Divides a group into the rows that the engine lacks and the rows that it already has, going by its records in `own`.

    A row that differs from the engine's goes to `others`. All rows go there if `own` is None, after a failed read.
    """
    if own is not None and (not own or own.keys().isdisjoint(group.keys)):
        return _CheckedGroup(group, sum_up(group), group.at(()))
    new = []
    equal = []
    for at, (key, row_key, record) in enumerate(zip(group.keys, group.row_keys, group.records, strict=True)):
        if own is not None and key not in own:
            new.append(at)
        elif own is not None and own[key] == record:
            equal.append(at)
        else:
            others[row_key] = record
    absent = group.at(new)
    return _CheckedGroup(absent, sum_up(absent), group.at(equal))
