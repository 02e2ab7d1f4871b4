"""The records of a store, in memory or on disk.

    put ─▶ memtable            find ─▶ memtable ▶ frozen memtable ▶ ingested rows ▶ cache ▶ is the slot complete? ─▶ absent
                                                                                            else on disk: at once, or load()

Every operation calls `find` and `put`, so these are dictionary accesses and nothing else. A bucket of the engine `memory` has its
own entries in place of the cache (memory.py).

Invariants
* A slot is *complete* while memory has everything that the engine has of it. Then a key that is not in memory is absent. The
  same holds for a slot of a bucket whose incarnation began in this run.
* `find` returns b"" only for a key that is surely absent. For a damaged record it returns None, before and after `load`.

The argument `wanted` has a byte for each slot, which is 1 if the slot is to be listed. Empty means all slots.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import compress
from math import inf
from operator import not_

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.collections.collection_changes import after_own_delta
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.collections.page_faults import PageCold, PageUnreadable, without_waiting
from ringwise.core.data.collections.pages import Snapshot
from ringwise.core.data.keys import BUCKET_BYTES, HINTS, POSITION_BITS, key_of, may_have_pages, storage_key
from ringwise.core.data.merging.linearizable import may_replace_base
from ringwise.core.data.record import CHECKSUM, CHECKSUM_BYTES, Indexed, memory_size_of
from ringwise.core.data.row_batch import Run
from ringwise.core.glob import Matches
from ringwise.core.local.counts import Counts
from ringwise.core.local.interface import DigestsCallback, ExpiredCallback, NamesCallback, Remains
from ringwise.core.local.lost_range import LostRange
from ringwise.core.repair.merkle_tree import MerkleTree
from ringwise.storage.bulk.ingested import IngestedLayers
from ringwise.storage.bulk.reader import read_store
from ringwise.storage.engine import Engine, Worker
from ringwise.storage.engines.memory import MemoryEngine
from ringwise.storage.memtable.cache import SHARDS, RecordCache
from ringwise.storage.memtable.cold_reads import ColdReads
from ringwise.storage.memtable.dropped_rows import DroppedRows
from ringwise.storage.summaries.due_records import DueRecords
from ringwise.storage.summaries.expiries import Expiries
from ringwise.storage.summaries.expiry_index import NO_SECOND, PARKED, KeyExpiryIndex
from ringwise.storage.summaries.listings import Listings
from ringwise.storage.summaries.summaries import Summaries
from ringwise.storage.walks.record_page import RecordPage
from ringwise.storage.walks.record_search import JudgedPage, Select, checksum_if, search
from ringwise.storage.walks.walk import Walk, Walks

NEW_BUCKETS_MAX = 64  # whose complete slots are known: 20 KB each
JUDGED_BYTES = 4 * 1024 * 1024  # that a page of a scan reads from the disk
REWRITTEN_AT_ONCE = 512  # row keys that are looked at: about a millisecond
_ONLY_BYTES = frozenset([bytes])
_UNLISTED = b"?"  # in the place of a record that the memtable lacks; it fits no base


class Records:
    """The base class of `Store` that finds, sets and lists records. core/local/interface.py documents the public methods."""

    # What `find` and `put` use. A store has more attributes than Python finds quickly without slots.
    __slots__ = (
        "__dict__", "_aside", "_cache", "_complete", "_complete_in", "_dropped", "_frozen", "_has_older", "_ingested",
        "_lost", "_memory_buckets", "_reads", "_written_before", "_written_records", "_written_row_keys", "_written_slots",
        "tables",
    )  # fmt: skip

    def __init__(
        self,
        engine: Engine,
        worker: Worker,
        readers: Worker,
        clock_ms: Callable[[], float],
        cache_bytes: int,
        cold_queue_max: int,
    ) -> None:
        self._engine = engine
        self._lost = engine.pages.lost  # only the memtable counts for these keys (pages/losses.py)
        self._dropped = DroppedRows(engine)  # only the memtable counts for these rows (slot_drops.py)
        self._worker = worker
        self.writes_pages = False
        self.tables = empty_tables()  # the memtable
        self._frozen: list[dict[bytes, bytes]] | None = None  # the previous memtable, while it is flushed
        self._cache = RecordCache(cache_bytes, self._evicted)
        is_new = engine.empty()
        self._has_older = not is_new  # records outside the memtable; a new node has none until its first flush
        self._complete = bytearray([is_new]) * ALL_SLOTS
        self._complete_count = ALL_SLOTS if is_new else 0
        self._complete_in: dict[bytes, bytearray] = {}  # the same for each incarnation that began in this run
        self._live: frozenset[bytes] | None = None  # incarnations, and the hints; None until `set_live_buckets`

        self._collection_bytes = 0  # memory of changed collections, beside what was appended of them
        # This counts the rows that were removed since the start. Hints are left out: they are small, and mostly in no SSTable
        # yet.
        self._removed = 0
        self.removed_members = 0
        self._reads = ColdReads(engine, readers, self._cache, self._peek, cold_queue_max, self._convert)
        self._ingested = IngestedLayers()
        self._walks = Walks(engine, worker, self.layers, self._has_older, self._ingested, self._dropped)
        self.memory = MemoryEngine(worker, self._walks, self._reads, self._cache, self._peek)
        self._memory_buckets = self.memory.buckets
        self._summaries = summaries = Summaries(
            KeyExpiryIndex(engine, worker), KeyExpiryIndex(engine, worker, PARKED), self.layers, clock_ms
        )
        self._listings = Listings(
            summaries, engine, worker, self.layers, self._walks, lambda: self._reads.flushes, self._ingested
        )
        due = DueRecords(summaries, engine, worker, self.peek_many, lambda: self._reads.flushes)
        self.due = due.find
        self.read_remains = due.read_remains
        self.load = self._reads.load
        self.digests = self._listings.digests
        self.part_hashes = self._listings.part_hashes
        self.records_in = self._listings.records_in
        self.fold = summaries.fold
        self.settle = summaries.settle
        self.counts = summaries.counts
        self.sizes_of = summaries.sizes_of
        self.set_memory_buckets = self.memory.set_buckets
        self._expiries: Expiries | None = None
        self._written_slots = summaries.written_slots
        self._written_row_keys = summaries.written_row_keys
        self._written_before = summaries.written_before
        self._written_records = summaries.written_records
        self._aside = summaries.aside

    def find(self, slot: int, row_key: bytes, known: bytes = b"") -> bytes | None:
        """Returns the row's record, b"" if the row is surely absent, or None if the record has to be loaded with `load`.

        If `known` begins with the record's checksum, the caller has the record already, and may get only the checksum.
        """
        # hot path
        if self._memory_buckets and (bucket := self._memory_buckets.get(row_key[:BUCKET_BYTES])):
            bucket.use(slot, row_key)
        record = self.tables[slot].get(row_key)
        if record is None:
            if not self._has_older:
                return b""
            record = self._find_older(slot, row_key)
            if record is None:
                return self._reads.read_now(slot, row_key, True, known)
        return record

    def put(self, slot: int, row_key: bytes, base: bytes | None, record: bytes) -> None:
        """Sets the row's record in the memtable, or removes the row with b"". The caller has to log the record in this turn.

        `base` is the checksum of the replaced record, or None if that record could not be read.
        """
        # hot path
        table = self.tables[slot]
        before = table.get(row_key)
        if before is None:
            before = self._older_of(slot, row_key, base) if self._has_older else b""
        if row_key not in self._aside:
            self._written_slots.append(slot)
            self._written_row_keys.append(row_key)
            self._written_before.append(before)
            self._written_records.append(record)
        if type(record) is not bytes:
            self._collection_bytes += memory_size_of(record) - memory_size_of(table.get(row_key, b""))
            if type(record) is IndexedCollection and record.removed.size:
                self.removed_members += record.removals_since(before)
        elif not record and not row_key.startswith(HINTS.prefix):
            self._removed += 1
        table[row_key] = record
        if self._memory_buckets and (bucket := self._memory_buckets.get(row_key[:BUCKET_BYTES])):
            bucket.put(slot, row_key, record)

    def peek_many(self, slots: Sequence[int], row_keys: Sequence[bytes]) -> list[bytes | None]:
        """Returns each row's record from memory, or None if only the disk can tell. This counts as no use of the keys."""
        # hot path
        tables = self.tables
        if self._frozen or self._lost or self._dropped.slots or self._memory_buckets or not self._has_older:
            return list(map(self._peek, slots, row_keys))
        records = self._cache.peek_many(slots, row_keys)
        records = [
            tables[slot].get(row_key, older) for slot, row_key, older in zip(slots, row_keys, records, strict=True)
        ]
        for at in range(len(records)) if None in records else ():
            if records[at] is None:
                records[at] = self._find_older(slots[at], row_keys[at])
        return records

    def remains(self, row_keys: Sequence[bytes]) -> list[Remains | None]:
        self._summaries.settle_rows(())
        return list(map(self._summaries.remains.by_row.get, row_keys))

    def remove_many(self, slots: Sequence[int], row_keys: Sequence[bytes], present: Sequence[bytes]) -> None:
        """Removes rows of one bucket by putting b"" into the memtable. `present` has the current record of each row."""
        # hot path
        tables = self.tables
        nothing = [b""] * len(row_keys)
        for slot, row_key in zip(slots, row_keys, strict=True):
            tables[slot][row_key] = b""
        self._note_written(slots, row_keys, present, nothing)
        self._removed += len(row_keys)
        self._summaries.settle_rows(())  # while it has the remains, whose records may lack their values
        self.memory.put_many(slots, row_keys, nothing)

    def replace_many(
        self, slots: Sequence[int], row_keys: Sequence[bytes], bases: Sequence[bytes], records: Sequence[bytes]
    ) -> list[int]:
        """Stores those records from another node that need no merge, and returns the indexes of the records that do.

        A record or a delta needs no merge if the row's present record has the checksum in `bases`. If the row is absent, most
        whole records need no merge either.
        """
        # hot path: `find` and `put` for a frame, in one loop.
        tables = self.tables
        before: list[bytes] = []
        others: list[int] = []
        records = list(records)
        if not _ONLY_BYTES.issuperset(map(type, records)):
            self._collection_bytes += sum(each.memory_size for each in records if isinstance(each, Indexed))
        unlisted = _UNLISTED if self._has_older else b""
        for at, row_key in enumerate(row_keys):
            table = tables[slots[at]]
            present = table.get(row_key, unlisted)
            if present[CHECKSUM] != bases[at]:
                if (change := self._change(slots[at], row_key, present, bases[at], records[at])) is None:
                    others.append(at)
                    continue
                present, records[at] = change
            before.append(present)
            table[row_key] = records[at]
        if others:
            replaced = bytearray(b"\x01") * len(row_keys)
            for position in others:
                replaced[position] = 0
            slots = tuple(compress(slots, replaced))
            row_keys = tuple(compress(row_keys, replaced))
            records = list(compress(records, replaced))
        self._note_written(slots, row_keys, before, records)
        if self._memory_buckets:
            self.memory.put_many(slots, row_keys, records)
        return others

    def _note_written(
        self, slots: Iterable[int], row_keys: Iterable[bytes], before: Iterable[bytes], records: Iterable[bytes]
    ) -> None:
        """Reports writes to the summaries, by appending each row's old and new record to their journal of changes.

        It skips the rows whose repeated writes the summaries will later take as one change (summaries/summaries.py).
        """
        # hot path
        if self._aside:
            is_new = list(map(not_, map(self._aside.__contains__, row_keys)))
            if True not in is_new:
                return
            slots = compress(slots, is_new)
            row_keys = compress(row_keys, is_new)
            before = compress(before, is_new)
            records = compress(records, is_new)
        self._written_slots += slots
        self._written_row_keys += row_keys
        self._written_before += before
        self._written_records += records

    def _change(
        self, slot: int, row_key: bytes, listed: bytes, base: bytes, record: bytes
    ) -> tuple[bytes, bytes] | None:
        """Returns the row's (old, new) records if it can take `record` from another node without a merge, and otherwise None.

        This is the slow path of `replace_many`. `listed` is the row's record in the memtable, whose checksum is not `base`,
        or _UNLISTED if the row has to be looked up outside the memtable.
        """
        # hot path
        found = self._find_older(slot, row_key) if listed is _UNLISTED else listed
        if found is None and (found := self._reads.read_now(slot, row_key, len(base) > CHECKSUM_BYTES)) is None:
            return None
        if type(found) is IndexedCollection:
            try:
                if type(snapshot := found.rows.snapshot) is Snapshot and snapshot.flushed is None:  # no stored pages
                    state = after_own_delta(found, base, record)
                else:
                    state = without_waiting(after_own_delta, found, base, record)
            except PageCold, PageUnreadable:
                return None
            if state is not None:
                self._collection_bytes += state.memory_size - (found.memory_size if found is listed else 0)
                if state.removed.size:
                    self.removed_members += state.removals_since(found)
                return found, state
        # Without a record here, it is taken unless it is a delta, or has to be merged.
        if found[CHECKSUM] == base or (not found and len(base) <= CHECKSUM_BYTES and may_replace_base(record)):
            return found, record
        return None

    def pin(self, row_key: bytes, user: object = None) -> None:
        self._cache.pinned.setdefault(row_key)
        self._cache.pin_users.setdefault(row_key, set()).add(user)

    def unpin(self, row_key: bytes, user: object = None) -> None:
        if users := self._cache.pin_users.get(row_key):
            users.discard(user)
            if not users:
                del self._cache.pin_users[row_key], self._cache.pinned[row_key]

    def names(self, bucket: bytes, start: int, end: int, limit: int, then: NamesCallback) -> bool:
        def listed(rows: list[tuple[int, bytes]] | None, upto: int) -> None:
            then(None if rows is None else sorted({(position, key_of(row_key)) for position, row_key in rows}), upto)

        return self._walks.add(
            Walk({bucket}, start, end, limit, self._summaries.occupied(bucket), listed, removed=False)
        )

    @property
    def tree(self) -> MerkleTree:
        """Returns the Merkle tree of the store. The tree lacks the writes in the journal until `fold` is called (R5)."""
        return self._summaries.tree

    @property
    def mended(self) -> int:
        """Returns how many errors in the summaries were corrected since the store opened."""
        return self._summaries.mended

    @property
    def live_bytes(self) -> int:
        """Returns an estimate of the size of the records in all live buckets."""
        return sum(size for _, size in self.sizes_of(self._summaries.live).values())

    def settled_bytes(self) -> dict[bytes, int]:
        """Returns the size of each live bucket by prefix, without the latest writes. Unlike `sizes_of`, it is always quick."""
        counts = {prefix: self._summaries.counts(prefix, b"") for prefix in self._summaries.live}
        return {prefix: each.size_bytes for prefix, each in counts.items() if each is not None}

    def counts_by_slot(self, bucket: bytes) -> tuple[Mapping[int, int], dict[int, int]]:
        summary = self._summaries.buckets.get(bucket)
        return summary.counts if summary else {}, self._summaries.expired.by_slot(bucket)

    def expired_bytes(self, bucket: bytes) -> dict[int, int]:
        return self._summaries.expired.bytes_by_slot(bucket)

    def with_keys(self, bucket: bytes, start: int, end: int, limit: int) -> tuple[bytearray, int, dict[int, int]]:
        return self._summaries.with_keys(bucket, start, end, limit)

    def watch_expiries(self, buckets: frozenset[bytes]) -> None:
        summaries = self._summaries
        if not buckets:
            self._expiries = None
            summaries.note_expiry = None
            summaries.expiry_index.kept_from = NO_SECOND
            return
        if self._expiries is None:
            self._expiries = Expiries(summaries, self._engine, self._worker, self.peek_many)
            summaries.note_expiry = self._expiries.note
        self._expiries.watch(buckets)

    def find_expired(self, until_ms: int, then: ExpiredCallback) -> bool:
        assert self._expiries is not None
        self._expiries.find(until_ms, then)
        return self._expiries.has_more

    def cached(self, start: int, end: int, limit: int, wanted: bytes, then: DigestsCallback) -> bool:
        search_page = self._searcher(checksum_if(bool), inf, then)
        return self._walks.add(Walk(set(self._memory_buckets), start, end, limit, wanted, search_page, removed=False))

    def search(
        self,
        start: int,
        end: int,
        limit: int,
        wanted: bytes,
        accepts: Callable[[bytes], bool],
        then: DigestsCallback,
    ) -> bool:
        search_page = self._searcher(checksum_if(accepts), inf, then)
        return self._walks.add(Walk(self._summaries.live, start, end, limit, wanted, search_page, removed=False))

    def read_range(
        self, start: int, end: int, limit: int, wanted: bytes, bytes_max: int, then: DigestsCallback
    ) -> bool:
        page = RecordPage(bytes_max)
        return self._walks.add(
            Walk(self._summaries.live, start, end, limit, wanted, partial(page.end, then), page=page)
        )

    def read_rows(self, slots: Sequence[int], start: bytes) -> Iterator[Run] | None:
        """Returns an iterator, for a worker, over the records of these slots from the storage key `start` on.

        Returns None if the caller has to ask again later, because a slot is being dropped or has unflushed ingested rows.
        """
        if self._dropped.slots and any(map(self._dropped.slots.__getitem__, slots)):
            return None
        if not self._ingested.slots.isdisjoint(slots):
            self._ingested.is_awaited = True
            return None
        return read_store(self._engine, self.layers(), self._summaries.live, slots, start)

    def judge(
        self,
        bucket: bytes,
        start: int,
        end: int,
        limit: int,
        verdict: Select,
        then: DigestsCallback,
        wanted: bytes = b"",
        matches: Matches | None = None,
    ) -> bool:
        wanted = wanted or self._summaries.occupied(bucket)
        # Without this limit, the walk would list memory far beyond the end of the engine's page.
        if self._has_older and not wanted:
            slots = ALL_SLOTS * limit // max(1, (self.counts(bucket, b"") or Counts()).records)
            end = min(end, (start >> POSITION_BITS) + slots + 2 << POSITION_BITS)
        search_page = self._searcher(verdict, JUDGED_BYTES, then)
        if bucket in self._memory_buckets:  # the engine has only their snapshots
            return self._walks.add(Walk({bucket}, start, end, limit, wanted, search_page, removed=False))
        page = JudgedPage(verdict, JUDGED_BYTES, lambda: self._reads.flushes, search_page, matches)
        return self._walks.add(
            Walk({bucket}, start, end, limit, wanted, partial(page.end, then), removed=False, page=page)
        )

    def _searcher(self, select: Select, bytes_max: float, then: DigestsCallback) -> NamesCallback:
        return partial(search, self.peek_many, self._engine, self._worker, select, bytes_max, then)

    @property
    def memory_keys(self) -> int:
        """Returns the number of keys in all `memory` buckets."""
        return sum(len(bucket.entries) for bucket in self._memory_buckets.values())

    def victim(self) -> tuple[int, bytes, bytes] | None:
        for bucket in self._memory_buckets.values():
            if victim := bucket.victim():
                return victim
        return None

    def spill(self, slot: int, row_key: bytes) -> None:
        self._memory_buckets[row_key[:BUCKET_BYTES]].spill(slot, row_key)

    def layers(self) -> list[list[dict[bytes, bytes]]]:
        """Returns the memtable, and during a flush also the frozen memtable. Each has a dictionary for each slot."""
        return [self.tables, self._frozen] if self._frozen else [self.tables]

    @property
    def cache_bytes(self) -> int:
        """Returns an estimate of the memory that the cached records and pages take."""
        return self._cache.bytes + self._engine.pages.cache.bytes

    def _set_live(
        self, live: Collection[bytes], fresh: Collection[bytes], is_void: Callable[[bytes], bool] | None
    ) -> None:
        self._live = frozenset({*live, HINTS.prefix})
        self._summaries.set_live_buckets(frozenset(live), is_void)
        for prefix in self._complete_in.keys() - self._live:
            del self._complete_in[prefix]
        for prefix in sorted(fresh):
            self._complete_in[prefix] = bytearray(b"\x01") * ALL_SLOTS
            if len(self._complete_in) > NEW_BUCKETS_MAX:
                del self._complete_in[next(iter(self._complete_in))]

    def _put_absent(self, slots: Sequence[int], row_keys: Sequence[bytes], records: Sequence[bytes]) -> list[int]:
        """Puts those records into the memtable whose keys are surely absent. Returns the indexes of the other records."""
        # hot path
        complete = self._complete
        complete_in = self._complete_in
        tables = self.tables
        frozen = self._frozen or self.tables
        get_now = self._engine.get_now
        cached = self._cache.peek_many(slots, row_keys)
        ingested_slots = self._ingested.slots
        others: list[int] = []
        for at, (slot, row_key) in enumerate(zip(slots, row_keys, strict=True)):
            if (
                row_key in tables[slot]
                or row_key in frozen[slot]
                or cached[at]
                or slot in ingested_slots
                or not (
                    complete[slot]
                    or complete_in.get(row_key[:BUCKET_BYTES], complete)[slot]
                    or get_now(storage_key(slot, row_key)) == b""
                )
            ):
                others.append(at)
            else:
                tables[slot][row_key] = records[at]
        if others:
            is_put = bytearray(b"\x01") * len(row_keys)
            for at in others:
                is_put[at] = 0
            slots = list(compress(slots, is_put))
            row_keys = list(compress(row_keys, is_put))
            records = list(compress(records, is_put))
        self._note_written(slots, row_keys, [b""] * len(row_keys), records)
        return others

    def _convert(self, slot: int, row_key: bytes) -> None:
        """Puts a cached collection without pages into the memtable, so that the next flush stores it as pages (S10)."""
        is_live = self._live is None or row_key[:BUCKET_BYTES] in self._live
        if self.writes_pages and is_live and may_have_pages(row_key) and self._frozen is None:
            self._rewrite(slot, row_key)

    def _rewrite(self, slot: int, row_key: bytes) -> bool:
        """Copies a record from the rest of memory into the memtable, so that it is flushed again. Returns whether it did."""
        if row_key in self.tables[slot] or not (record := self._find_older(slot, row_key)):
            return False
        self.put(slot, row_key, None, record)
        return True

    def _rewrite_range(self, lost: LostRange) -> Iterator[None]:
        """Copies the cached records of a lost range into the memtable, and yields now and then."""
        count = 0
        for number, first in enumerate(lost.slots[:SHARDS]):
            of_buckets = [row_key for bucket in self._memory_buckets.values() for row_key in bucket.row_keys(first)]
            cached = self._cache.row_keys(first) if number < self._cache.shard_count else []
            for row_key in cached + of_buckets:
                slot = slot_of_row(row_key)
                is_live = self._live is None or row_key[:BUCKET_BYTES] in self._live
                if is_live and lost.covers(storage_key(slot, row_key)):
                    self._rewrite(slot, row_key)
                count += 1
                if not count % REWRITTEN_AT_ONCE:
                    yield

    def _peek(self, slot: int, row_key: bytes) -> bytes | None:
        """Returns what `find` would, but never reads the engine, and counts as no use of a key in a `memory` bucket."""
        record = self.tables[slot].get(row_key)
        return self._find_older(slot, row_key) if record is None else record

    def _in_memory(self, slot: int, row_keys: Sequence[bytes]) -> dict[bytes, bytes | None]:
        """Returns what memory has of these rows of one slot, by row key: a record, b"" if absent, or None if damaged."""
        found = self._cache.entries_among(slot, row_keys) | self._ingested.rows_among(slot, row_keys)
        for table in filter(None, (layer[slot] for layer in self.layers())):
            found.update(filter(table.__contains__, row_keys))
        if self._lost:
            found.update(row_key for row_key in row_keys if storage_key(slot, row_key) in self._lost)
        return {row_key: self._peek(slot, row_key) for row_key in sorted(found)}

    def _older_of(self, slot: int, row_key: bytes, base: bytes | None) -> bytes:
        """Returns the record that a `put` replaces when the memtable lacks the row, or b"" if memory has no such record.

        If the replaced record may be only on disk, the summaries cannot subtract it, so the scrub is told to redo the slot.
        """
        record = self._find_older(slot, row_key)
        if record is None and base != b"" and not row_key.startswith(HINTS.prefix):  # hints are removed unread
            self._summaries.doubt(slot)
        return record or b""

    def _find_older(self, slot: int, row_key: bytes) -> bytes | None:
        """Returns a row's record from memory outside the memtable, b"" if it is surely absent, or None if memory cannot tell."""
        if self._lost and storage_key(slot, row_key) in self._lost:
            return None
        if self._dropped.slots and self._dropped.has(slot, row_key):
            return b""
        if self._frozen:
            record = self._frozen[slot].get(row_key)
            if record is not None:
                return record
        if slot in self._ingested.slots and (record := self._ingested.get(slot, row_key)) is not None:
            return record
        if self._memory_buckets and (bucket := self._memory_buckets.get(row_key[:BUCKET_BYTES])):
            record = bucket.get(slot, row_key)
            if record is None:  # the snapshot is still loading, or the slot has linearizable keys
                return self._cache.get(slot, row_key) if self._has_older else b""
            return record
        record = self._cache.get(slot, row_key)
        if record is None and (
            self._complete[slot]
            or (self._complete_in and self._complete_in.get(row_key[:BUCKET_BYTES], self._complete)[slot])
        ):
            return b""
        return record

    def _evicted(self, row_key: bytes) -> None:
        """Notes that the row's slot is no longer complete."""
        prefix = row_key[:BUCKET_BYTES]
        if not (self._complete_count or self._complete_in) or (self._live is not None and prefix not in self._live):
            return
        slot = slot_of_row(row_key)
        if prefix in self._complete_in:
            self._complete_in[prefix][slot] = 0
        self._complete_count -= self._complete[slot]
        self._complete[slot] = 0


def empty_tables() -> list[dict[bytes, bytes]]:
    return [{} for _ in range(ALL_SLOTS)]
