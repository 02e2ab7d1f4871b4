"""The records of a store, in memory or on disk.

    put ─▶ memtable            find ─▶ memtable ▶ frozen memtable ▶ cache ▶ is the slot complete? ─▶ absent
                                                                            else on disk: at once, or load()

Every operation calls `find` and `put`, so these are dictionary accesses and nothing else. A bucket of the engine `memory` has its
own entries in place of the cache (memory.py).

Invariants
* A slot is *complete* while memory has everything that the engine has of it. Then a key that is not in memory is absent. The
  same holds for a slot of a bucket whose incarnation began in this run.
* `find` returns b"" only for a key that is surely absent. For a damaged record it returns None, before and after `load`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from itertools import compress

from ringwise.core.cluster.document import BucketRules
from ringwise.core.cluster.ring import ALL_SLOTS, slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES, is_btree_row, key_of
from ringwise.core.data.record import CHECKSUM_BYTES, Indexed, size_of
from ringwise.core.data.register import is_register
from ringwise.core.handoff.hints import BUCKET as HINTS
from ringwise.core.replica.merkle_tree import MerkleTree
from ringwise.core.replica.store_interface import DigestsCallback, NamesCallback
from ringwise.storage.cache import RecordCache
from ringwise.storage.cold_reads import ColdReads
from ringwise.storage.engine import Engine, Worker
from ringwise.storage.memory import MemoryEngine
from ringwise.storage.merkle_trees import MerkleTrees
from ringwise.storage.record_search import Select, checksum_if, search, whole_if_small
from ringwise.storage.walk import Walks

NEW_BUCKETS_MAX = 64  # whose complete slots are known: 20 KB each


class Records:
    """The part of `Store` that finds, sets and lists records."""

    def __init__(
        self, engine: Engine, worker: Worker, clock_ms: Callable[[], float], cache_bytes: int, cold_queue_max: int
    ) -> None:
        self._engine = engine
        self._worker = worker
        self.tables = empty_tables()  # the memtable
        self._frozen: list[dict[bytes, bytes]] | None = None  # while it is flushed
        self._cache = RecordCache(cache_bytes, self._evicted)
        is_new = engine.empty()
        self._has_older = not is_new  # records outside the memtable; a new node has none until its first flush
        self._complete = bytearray([is_new]) * ALL_SLOTS
        self._complete_count = ALL_SLOTS if is_new else 0
        self._complete_in: dict[bytes, bytearray] = {}  # the same for each incarnation that began in this run
        self._live: frozenset[bytes] | None = None  # incarnations, and the hints; None until `set_live_buckets`

        self._collection_bytes = 0  # memory of changed collections, beside what was appended of them
        # Since the start. Hints do not count, which are small, and mostly in no SSTable yet.
        self._removed = self._removed_bytes = 0
        self._reads = ColdReads(engine, worker, self._cache, self._peek, cold_queue_max)
        self._walks = Walks(engine, worker, self.layers, self._has_older)
        self.memory = MemoryEngine(worker, self._walks, self._reads, self._cache, self._peek)
        self._memory_buckets = self.memory.buckets
        self._trees = MerkleTrees(engine, worker, self.layers, self._walks.rows, lambda: self._reads.flushes, clock_ms)
        self._written_slots, self._written_rkeys = self._trees.written_slots, self._trees.written_rkeys
        self._written_bases, self._written_records = self._trees.written_bases, self._trees.written_records

    def find(self, slot: int, rkey: bytes) -> bytes | None:
        """The record; b"" if there is surely none; None if only the disk can tell (`load`). HOT"""
        if self._memory_buckets and (bucket := self._memory_buckets.get(rkey[:BUCKET_BYTES])):
            bucket.use(slot, rkey)
        record = self.tables[slot].get(rkey)
        if record is None:
            if not self._has_older:
                return b""
            record = self._find_older(slot, rkey)
            if record is None and is_btree_row(rkey):
                return self._reads.read_now(slot, rkey)
        return record

    def put(self, slot: int, rkey: bytes, base: bytes | None, record: bytes) -> None:
        """Set the record. The caller appends it in the same turn, and has `base` from `find`. HOT."""
        if base is None:
            self._trees.doubt(slot)
        else:
            self._written_slots.append(slot)
            self._written_rkeys.append(rkey)
            self._written_bases.append(base)
            self._written_records.append(record)
        table = self.tables[slot]
        if type(record) is not bytes and isinstance(record, Indexed) and rkey not in table:
            self._collection_bytes += record.memory_size
        elif not record and not rkey.startswith(HINTS.prefix):
            self._removed += 1
            self._removed_bytes += len(rkey) + size_of(table.get(rkey) or self._cache.get(slot, rkey) or b"")
        table[rkey] = record
        if self._memory_buckets and (bucket := self._memory_buckets.get(rkey[:BUCKET_BYTES])):
            bucket.put(slot, rkey, record)

    def peek_many(self, slots: Sequence[int], rkeys: Sequence[bytes]) -> list[bytes | None]:
        """`find` for background work on many keys: it keeps none from being evicted, and reads no B-tree. HOT"""
        tables = self.tables
        if self._frozen or self._memory_buckets or not self._has_older:
            return list(map(self._peek, slots, rkeys))
        records = self._cache.peek_many(slots, rkeys)
        records = [tables[slot].get(rkey, older) for slot, rkey, older in zip(slots, rkeys, records, strict=True)]
        for at in range(len(records)) if None in records else ():
            if records[at] is None:
                records[at] = self._find_older(slots[at], rkeys[at])
        return records

    def remove_many(self, slots: Sequence[int], rkeys: Sequence[bytes], present: Sequence[bytes]) -> None:
        """`put` of no record in the place of each `present` one. The rows are of one incarnation. HOT"""
        tables, nothing = self.tables, [b""] * len(rkeys)
        for slot, rkey in zip(slots, rkeys, strict=True):
            tables[slot][rkey] = b""
        self._written_slots += slots
        self._written_rkeys += rkeys
        self._written_bases += [record[:CHECKSUM_BYTES] for record in present]
        self._written_records += nothing
        self._removed += len(rkeys)
        self._removed_bytes += sum(map(len, rkeys)) + sum(map(size_of, present))
        self.memory.put_many(slots, rkeys, nothing)

    def replace_many(
        self, slots: Sequence[int], rkeys: Sequence[bytes], bases: Sequence[bytes], records: Sequence[bytes]
    ) -> list[int]:
        """Put each record that was made from the present one, by its base, or that has no present one. Returns the positions
        of the others. HOT: `find` and `put` for a frame of writes, in one loop."""
        tables, has_older = self.tables, self._has_older
        others: list[int] = []
        absent: list[int] = []  # here, though not on the node that made the record
        unlisted = b"?" if has_older else b""  # the first is no base
        for position, rkey in enumerate(rkeys):
            table = tables[slots[position]]
            if table.get(rkey, unlisted)[:CHECKSUM_BYTES] == bases[position]:
                table[rkey] = records[position]
                continue
            slot, base, record, present = slots[position], bases[position], records[position], table.get(rkey)
            if present is None and has_older:
                present = self._find_older(slot, rkey)
                if present is None:
                    others.append(position)
                    continue
            if present:
                if present[:CHECKSUM_BYTES] != base:
                    others.append(position)
                    continue
            elif base:
                # A delta without its record, or a state that the owners vote on.
                if len(base) > CHECKSUM_BYTES or is_register(record):
                    others.append(position)
                    continue
                absent.append(position)
            table[rkey] = record
        if others or absent:
            replaced = bytearray(b"\x01") * len(rkeys)
            for position in others:
                replaced[position] = 0
            bases = list(bases)
            for position in absent:
                bases[position] = b""
            slots, rkeys = tuple(compress(slots, replaced)), tuple(compress(rkeys, replaced))
            bases, records = tuple(compress(bases, replaced)), tuple(compress(records, replaced))
        self._written_slots += slots
        self._written_rkeys += rkeys
        self._written_bases += bases
        self._written_records += records
        if self._memory_buckets:
            self.memory.put_many(slots, rkeys, records)
        return others

    def load(self, slot: int, rkey: bytes, then: Callable[[], None]) -> bool:
        """Read the record from disk; False if too many reads wait. Then `find` has it, or returns None if it is damaged (S4)."""
        return self._reads.load(slot, rkey, then)

    def pin(self, rkey: bytes) -> None:
        self._cache.pinned.setdefault(rkey)

    def unpin(self, rkey: bytes) -> None:
        self._cache.pinned.pop(rkey, None)

    def names(self, bucket: bytes, start: int, end: int, limit: int, then: NamesCallback) -> bool:
        """List (position, key) of a bucket; False if too many walks wait."""

        def listed(rows: list[tuple[int, bytes]] | None, upto: int) -> None:
            then(None if rows is None else sorted({(position, key_of(rkey)) for position, rkey in rows}), upto)

        return self._walks.rows({bucket}, start, end, limit, b"", listed, removed=False)

    @property
    def tree(self) -> MerkleTree:
        """The Merkle tree, without the changes that wait for `fold` (R5)."""
        return self._trees.tree

    @property
    def mended(self) -> int:
        """Leaves of the tree that were found wrong."""
        return self._trees.mended

    def fold(self, limit: int) -> bool:
        """Fold up to `limit` changes into the tree. Returns whether it now has all of them."""
        return self._trees.fold(limit)

    def digests(self, start: int, end: int, limit: int, wanted: bytes, then: DigestsCallback) -> bool:
        """List (row key, checksum) of all live buckets; False if too many listings wait."""
        return self._trees.digests(start, end, limit, wanted, then)

    def cached(self, start: int, end: int, limit: int, wanted: bytes, then: DigestsCallback) -> bool:
        """The same for the `memory` buckets alone."""
        search_page = partial(search, self.peek_many, self._engine, self._worker, checksum_if(bool), then)
        return self._walks.rows(set(self._memory_buckets), start, end, limit, wanted, search_page, removed=False)

    def search(
        self,
        start: int,
        end: int,
        limit: int,
        wanted: bytes,
        accepts: Callable[[bytes], bool],
        then: DigestsCallback,
    ) -> bool:
        """List (row key, checksum) of the accepted records among about `limit` rows; False if too many walks wait."""
        return self._search(start, end, limit, wanted, checksum_if(accepts), then)

    def small_records(self, start: int, end: int, limit: int, wanted: bytes, then: DigestsCallback) -> bool:
        """List (row key, record), with the checksum in the place of a large record; False if too many walks wait."""
        return self._search(start, end, limit, wanted, whole_if_small, then)

    def _search(self, start: int, end: int, limit: int, wanted: bytes, select: Select, then: DigestsCallback) -> bool:
        live = (self._live or frozenset()) - {HINTS.prefix}
        search_page = partial(search, self.peek_many, self._engine, self._worker, select, then)
        return self._walks.rows(live, start, end, limit, wanted, search_page, removed=False)

    def set_memory_buckets(self, rules: Mapping[bytes, BucketRules], fresh: Collection[bytes]) -> None:
        """The live incarnations that have the engine `memory`, with their rules."""
        self.memory.set_buckets(rules, fresh)

    @property
    def memory_keys(self) -> int:
        """The number of keys in `memory` buckets."""
        return sum(len(bucket.entries) for bucket in self._memory_buckets.values())

    def victim(self) -> tuple[int, bytes, bytes] | None:
        """(slot, row key, record) that should be evicted next; None if all `memory` buckets are within their limits."""
        for bucket in self._memory_buckets.values():
            if victim := bucket.victim():
                return victim
        return None

    def spill(self, slot: int, rkey: bytes) -> None:
        """Leaves a victim to the disk, in place of evicting it."""
        self._memory_buckets[rkey[:BUCKET_BYTES]].spill(slot, rkey)

    def layers(self) -> list[list[dict[bytes, bytes]]]:
        """The tables of memory, the newest first."""
        return [self.tables, self._frozen] if self._frozen else [self.tables]

    @property
    def cache_bytes(self) -> int:
        """About the memory of the records in the cache."""
        return self._cache.bytes

    def _set_live(self, live: Collection[bytes], fresh: Collection[bytes]) -> None:
        self._live = frozenset({*live, HINTS.prefix})
        self._trees.set_live_buckets(frozenset(live), fresh)
        for prefix in self._complete_in.keys() - self._live:
            del self._complete_in[prefix]
        for prefix in sorted(fresh):
            self._complete_in[prefix] = bytearray(b"\x01") * ALL_SLOTS
            if len(self._complete_in) > NEW_BUCKETS_MAX:
                del self._complete_in[next(iter(self._complete_in))]

    def _peek(self, slot: int, rkey: bytes) -> bytes | None:
        """As `find`, for background work: it does not keep a key from being evicted."""
        record = self.tables[slot].get(rkey)
        return self._find_older(slot, rkey) if record is None else record

    def _find_older(self, slot: int, rkey: bytes) -> bytes | None:
        if self._frozen:
            record = self._frozen[slot].get(rkey)
            if record is not None:
                return record
        if self._memory_buckets and (bucket := self._memory_buckets.get(rkey[:BUCKET_BYTES])):
            record = bucket.get(slot, rkey)
            if record is None:  # the snapshot is still loading, or the slot has linearizable keys
                return self._cache.get(slot, rkey) if self._has_older else b""
            return record
        record = self._cache.get(slot, rkey)
        if record is None and (
            self._complete[slot] or self._complete_in.get(rkey[:BUCKET_BYTES], self._complete)[slot]
        ):
            return b""
        return record

    def _evicted(self, rkey: bytes) -> None:
        prefix = rkey[:BUCKET_BYTES]
        if not (self._complete_count or self._complete_in) or (self._live is not None and prefix not in self._live):
            return
        slot = slot_of_row(rkey)
        if prefix in self._complete_in:
            self._complete_in[prefix][slot] = 0
        self._complete_count -= self._complete[slot]
        self._complete[slot] = 0


def empty_tables() -> list[dict[bytes, bytes]]:
    return [{} for _ in range(ALL_SLOTS)]
