"""The store: the records of one node, in memory or on disk.

    put ─▶ memtable            find ─▶ memtable ▶ frozen memtable ▶ cache ▶ is the slot complete? ─▶ absent
    append ─▶ commit log                                                    else on disk: load()

Every operation calls `find` and `put`, so these are dictionary accesses and nothing else. `append` counts the bytes of whole
chunks. Slow work runs in the worker, and long work in slices of `background`. A bucket of the engine `memory` has its own
entries in place of the cache (memory.py).

Invariants
* What the log has above the engine's position is also in the memtable or the frozen one, at every moment. So no appended write is
  missing after a crash (S2).
* A slot is *complete* while memory has everything that the engine has of it. Then a key that is not in memory is absent. The
  same holds for a slot of a bucket whose incarnation began in this run.
* `find` returns b"" only for a key that is surely absent. For a damaged record it returns None, before and after `load`.
* There is one flush at a time. While the memtable has more than twice its limit, the store is `overloaded`.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import compress
from typing import TypeVar

from ringwise.core.cluster.document import BucketRules
from ringwise.core.cluster.ring import ALL_SLOTS, slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES, is_btree_row, is_memory_row, key_of
from ringwise.core.data.record import CHECKSUM_BYTES, Indexed
from ringwise.core.data.register import is_register
from ringwise.core.handoff.hints import BUCKET as HINTS
from ringwise.core.replica.merkle_tree import MerkleTree
from ringwise.core.replica.store_interface import DigestsCallback, NamesCallback
from ringwise.core.status_conditions import Conditions
from ringwise.storage.cache import RecordCache
from ringwise.storage.checkpoints import Checkpoints
from ringwise.storage.cold_reads import ColdReads
from ringwise.storage.commitlog import CommitLog, SyncMode
from ringwise.storage.disk import Disk
from ringwise.storage.engine import Engine, Worker
from ringwise.storage.errors import FlushFailed, WritingEnded
from ringwise.storage.flush import Flush
from ringwise.storage.memory import MemoryEngine
from ringwise.storage.merkle_trees import FOLD_RUN, MerkleTrees
from ringwise.storage.purge import Purge
from ringwise.storage.reclaim import SpaceReclaimer
from ringwise.storage.record_search import search
from ringwise.storage.replay import Replay
from ringwise.storage.walk import Walks

T = TypeVar("T")

MEBIBYTE = 1024 * 1024
SYNC_EVERY_MS = 1000.0  # sync mode `periodic`, as Redis `everysec`
REPLAY_FACTOR = 3  # the log has at most so many times the memtable's size before a flush
COLLECTIONS_FACTOR = (
    4  # changed collections take at most so many times the memtable's size; a flush writes them as a whole
)
REPLAY_RECORDS_MAX = 2_000_000  # and so many records: a start after a crash replays them in some seconds
STOP_RECORDS_MAX = 50_000  # with more in the log, a clean stop flushes them, so that the next start is fast
STOP_BYTES_MAX = 64 * MEBIBYTE
CHECKPOINT_MS = 300_000.0  # with buckets of `btree` or `memory`, a write is flushed after so long at the latest
FREEZE_PRESSURE = 1.5  # a flush this late waits for nothing
RETRY_MS = 1_000.0  # after a failed flush, and on a full disk
ROOM_BYTES = 64 * MEBIBYTE  # a segment of the log: with so much free space, a full disk counts as mended
NEW_BUCKETS_MAX = 64  # whose complete slots are known: 20 KB each
ENTRY_BYTES = 200  # what CPython spends on an entry of the memtable, beside the bytes of the chunk


@dataclass(frozen=True, slots=True)
class StoreConfig:
    """Sizes in bytes."""

    sync_mode: SyncMode = "periodic"
    memtable_bytes: int = 256 * MEBIBYTE  # larger flushes make fewer SSTables to compact, and a longer replay
    cache_bytes: int = 256 * MEBIBYTE
    segment_bytes: int = 64 * MEBIBYTE  # the log is cut by whole segments
    removed_rows: int = 100_000  # cause a flush even if the memtable has room, because it frees memory and log
    cold_queue_max: int = 100_000  # operations that wait for the disk; further ones are refused at once


class Store:
    """The constructor opens the store, and replays the commit log. `core/replica/store_interface.py` has the interface."""

    def __init__(
        self,
        disk: Disk,
        engine: Engine,
        worker: Worker,
        config: StoreConfig | None = None,
        clock_ms: Callable[[], float] = lambda: time.monotonic() * 1000.0,
        early: Callable[[], float] = lambda: 0.0,
        conditions: Conditions | None = None,
    ) -> None:
        """`early` is drawn for each flush, which begins so much (0 to 1) before its limits. Replicas fill equally fast, and
        should not all flush at the same moment."""
        config = config or StoreConfig()
        self.sync_mode: str = config.sync_mode
        self.waits_for_sync = config.sync_mode == "batch"
        self.failed = False
        self.failure = ""
        self.conditions = conditions or Conditions()
        self._disk = disk
        self._engine = engine
        self._worker = worker
        self._clock_ms = clock_ms
        self._segment_bytes = config.segment_bytes

        self.tables = _empty_tables()  # the memtable
        self._frozen: list[dict[bytes, bytes]] | None = None  # while it is flushed
        self._cache = RecordCache(config.cache_bytes, self._evicted)
        is_new = engine.empty()
        self._has_older = not is_new  # records outside the memtable; a new node has none until its first flush
        self._complete = bytearray([is_new]) * ALL_SLOTS
        self._complete_count = ALL_SLOTS if is_new else 0
        self._complete_in: dict[bytes, bytearray] = {}  # the same for each incarnation that began in this run
        self._live: frozenset[bytes] | None = None  # incarnations, and the hints; None until `set_live_buckets`

        self._memtable_bytes_max = config.memtable_bytes
        self._memtable_bytes = 0  # as if it had every record that was appended since the last freeze
        self._memtable_records = 0
        self._collection_bytes = 0  # memory of changed collections, beside what was appended of them
        self._removed_max = config.removed_rows
        self._removed = 0  # rows since the last freeze; not hints, which are small, and mostly in no SSTable yet
        self._draw_early = early
        self._early = early()
        self._flush: Flush | None = None
        self._flush_due = False  # so that the log can be cut, though the memtable has room
        self._flush_retry_ms = 0.0
        self._checkpoints = Checkpoints(worker)
        self._has_timed_flushes = False
        self._frozen_ms = clock_ms()
        self._purge: Purge | None = None
        self._reclaimer = SpaceReclaimer(engine, worker, clock_ms, config.removed_rows // 2, self._space_kept)

        self._reads = ColdReads(engine, worker, self._cache, self._peek, config.cold_queue_max)
        self._walks = Walks(engine, worker, self.layers, self._has_older)
        self.memory = MemoryEngine(worker, self._walks, self._reads, self._cache, self._peek)
        self._memory_buckets = self.memory.buckets
        self._trees = MerkleTrees(engine, worker, self.layers, self._walks.rows, lambda: self._reads.flushes, clock_ms)
        self._written_slots, self._written_rkeys = self._trees.written_slots, self._trees.written_rkeys
        self._written_bases, self._written_records = self._trees.written_bases, self._trees.written_records

        self._sync_due_ms = 0.0
        self._wanted = 0  # somebody waits until the log is synced up to here
        self._resume_ms = 0.0  # when a full disk is looked at again
        replay = Replay(engine, self.tables)
        self._log = CommitLog(disk, worker, engine.position, replay.apply, self._log_failed, config.segment_bytes)
        self.recovery = self._log.recovery
        self.stamp = replay.stamp  # the greatest one at the start; the clock goes on above it
        self.replayed = replay.records
        self._logged_records = self._memtable_records = replay.records  # since the last freeze
        self._memtable_bytes = replay.size_bytes + ENTRY_BYTES * replay.records
        self._collection_bytes = replay.collection_bytes
        self._count_memtable()

    # -- records

    def find(self, slot: int, rkey: bytes) -> bytes | None:
        """The record; b"" if there is surely none; None if only the disk can tell (`load`). HOT"""
        if self._memory_buckets and (bucket := self._memory_buckets.get(rkey[:BUCKET_BYTES])):
            bucket.use(slot, rkey)
        record = self.tables[slot].get(rkey)
        if record is None:
            return self._find_older(slot, rkey) if self._has_older else b""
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
        if isinstance(record, Indexed) and rkey not in table:
            self._collection_bytes += record.memory_size
        elif not record and not rkey.startswith(HINTS.prefix):
            self._removed += 1
        table[rkey] = record
        if self._memory_buckets and (bucket := self._memory_buckets.get(rkey[:BUCKET_BYTES])):
            bucket.put(slot, rkey, record)

    def replace_many(
        self, slots: Sequence[int], rkeys: Sequence[bytes], bases: Sequence[bytes], records: Sequence[bytes]
    ) -> list[int]:
        """Put each record that was made from the present one, by its base, or that has no present one. Returns the positions
        of the others. HOT: `find` and `put` for a frame of writes, in one loop."""
        tables, has_older = self.tables, self._has_older
        others: list[int] = []
        absent: list[int] = []  # here, though not on the node that made the record
        for position, (slot, rkey, base, record) in enumerate(zip(slots, rkeys, bases, records, strict=True)):
            table = tables[slot]
            present = table.get(rkey)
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
        search_page = partial(search, self._peek, self._engine, self._worker, bool, then)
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
        live = (self._live or frozenset()) - {HINTS.prefix}
        search_page = partial(search, self._peek, self._engine, self._worker, accepts, then)
        return self._walks.rows(live, start, end, limit, wanted, search_page, removed=False)

    def compute(self, job: Callable[[], T], then: Callable[[T | BaseException], None]) -> None:
        """Run a job in a worker."""
        self._worker.submit(job, then)

    def set_live_buckets(
        self, live: Collection[bytes], fresh: Collection[bytes], void: Sequence[tuple[bytes, bytes]]
    ) -> None:
        """From now on, rows of other incarnations are void. The `fresh` ones have none yet."""
        self._live = frozenset({*live, HINTS.prefix})
        self._has_timed_flushes = any(is_btree_row(prefix) or is_memory_row(prefix) for prefix in live)
        self._trees.set_live_buckets(frozenset(live), fresh)
        for prefix in self._complete_in.keys() - self._live:
            del self._complete_in[prefix]
        for prefix in sorted(fresh):
            self._complete_in[prefix] = bytearray(b"\x01") * ALL_SLOTS
            if len(self._complete_in) > NEW_BUCKETS_MAX:
                del self._complete_in[next(iter(self._complete_in))]
        if void:
            self._purge = Purge(
                self.layers,
                self._cache,
                self._engine,
                self._worker,
                void,
                self._memory_purged,
                self._space_kept,
                self._clock_ms,
            )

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

    def checkpoint(self, job: Callable[[], T], then: Callable[[T | BaseException], None]) -> None:
        """Flushes all writes so far. Then a worker runs `job`, while no other flush begins. `then` gets its result, its
        exception, or that of the flush."""
        self._checkpoints.add(job, then)

    @property
    def needs_last_flush(self) -> bool:
        """Whether a clean stop should flush, because the log lacks values or would take long to replay."""
        is_long = self._logged_records > STOP_RECORDS_MAX or self.position - self._engine.position > STOP_BYTES_MAX
        return is_long or self._flush is not None or bool(self._memory_buckets and self._logged_records)

    def layers(self) -> list[list[dict[bytes, bytes]]]:
        """The tables of memory, the newest first."""
        return [self.tables, self._frozen] if self._frozen else [self.tables]

    # -- the commit log

    def append(self, chunks: Sequence[bytes]) -> int:
        """Log the chunks of a turn. Returns the position behind them. Raises WritingEnded if the log may lack a part."""
        for chunk in chunks:
            count = _record_count(chunk)
            self._memtable_records += count
            self._logged_records += count
            self._memtable_bytes += len(chunk) + ENTRY_BYTES * count
        if self.memory.unlogged:
            chunks = list(map(self.memory.as_logged, chunks))
        return self._log.append(chunks)

    @property
    def position(self) -> int:
        """The end of the log."""
        return self._log.position

    @property
    def synced(self) -> int:
        """The log is durable up to this position."""
        return self._log.synced

    def sync_soon(self) -> None:
        """Has the log synced up to its present end."""
        self._wanted = self._log.position

    @property
    def memtable_bytes(self) -> int:
        """About the memory of the records that the next flush will write."""
        return self._memtable_bytes + self._collection_bytes

    @property
    def cache_bytes(self) -> int:
        """About the memory of the records in the cache."""
        return self._cache.bytes

    @property
    def log_bytes(self) -> int:
        """Size of the commit log's files."""
        return self._log.size_bytes

    @property
    def pressure(self) -> float:
        """How late flushes are. The next one begins at 1 at the latest. Above 2, writes are refused (see `overloaded`)."""
        collections = self._collection_bytes / COLLECTIONS_FACTOR
        return max(self._memtable_bytes, collections) / self._memtable_bytes_max

    @property
    def flush_fails(self) -> bool:
        """The last flush has failed, and will be tried again."""
        return self._flush is not None and self._flush.failed

    @property
    def overloaded(self) -> bool:
        """Flushes are so late that writes must be refused. Changed collections do not count here."""
        return self._memtable_bytes > 2 * self._memtable_bytes_max

    # -- time

    def end_turn(self) -> None:
        """Start the sync that is due, and the cold reads. Called after each turn, and in each tick."""
        if self.failed:
            self._resume()
        if self.sync_mode == "batch":
            self._log.sync()
        elif self.sync_mode == "periodic":
            now_ms = self._clock_ms()
            if self._log.syncing:
                self.waits_for_sync = now_ms >= self._sync_due_ms
            elif now_ms >= self._sync_due_ms or self._log.synced < self._wanted:
                self.waits_for_sync = False
                self._sync_due_ms = now_ms + SYNC_EVERY_MS
                self._log.sync()
        self._reads.submit()

    def background(self, budget_ms: float) -> bool:
        """Run a slice of the background work. Returns whether there is more to do at once."""
        if self.failed and not self._log.waits_for_room:
            self._checkpoints.fail(WritingEnded(self.failure))
            return False
        deadline_ms = self._clock_ms() + budget_ms
        self.memory.background()
        self._trees.keep_up()
        self._trees.rebuild()
        flush = self._flush
        if flush is None:
            if self._purge is None:
                self._reclaimer.submit()
            elif self._purge_some(self._purge, deadline_ms):
                return True
            if not self._is_flush_due():
                return False
            if not self._fold_until(deadline_ms) and self.pressure < FREEZE_PRESSURE:
                return True
            flush = self._freeze()
        if flush.failed:
            if self._purge is not None and self._purge_some(self._purge, deadline_ms):  # it may make the room
                return True
            if self._clock_ms() < self._flush_retry_ms:
                return False
            flush.retry()
        while flush.step():
            if self._clock_ms() >= deadline_ms:
                return True
        if not flush.is_complete:
            return False
        self._flush = self._frozen = None
        self._walks.forget_indexes()
        return self._memtable_bytes >= self._memtable_bytes_max

    def close(self) -> int:
        """Stop cleanly, while the worker is idle. Returns the end of the durable log. Raises WritingEnded if it lacks a part."""
        if self._flush is not None:
            self._flush.abort()
        try:
            return self._log.close()
        finally:
            self._engine.close()

    # -- private: records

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

    # -- private: flushes and purges

    def _is_flush_due(self) -> bool:
        if self._checkpoints.running:
            return False
        if self._checkpoints.waiting:
            return True
        share = 1 - self._early
        is_timed = self._has_timed_flushes and self._logged_records > 0
        due = (
            self._flush_due
            or (is_timed and self._clock_ms() >= self._frozen_ms + CHECKPOINT_MS * share)
            or self._logged_records >= REPLAY_RECORDS_MAX * share
            or self._collection_bytes >= COLLECTIONS_FACTOR * self._memtable_bytes_max * share
            or self._removed >= self._removed_max * share
        )
        if not due and self._memtable_bytes < self._memtable_bytes_max * share:
            return False  # nearly always, and `busy` takes some microseconds
        return not self._engine.busy() and (due or not self._is_mostly_overwritten())

    def _is_mostly_overwritten(self) -> bool:
        """Whether the same keys were written again and again, so that the memtable has room after all.

        Past a limit, it is flushed nevertheless, because the next start replays everything above the engine's position.
        """
        self._count_memtable()
        if self._log.position - self._engine.position > REPLAY_FACTOR * self._memtable_bytes_max:
            return False
        return self._memtable_bytes < self._memtable_bytes_max * (1 - self._early) * 3 / 4

    def _count_memtable(self) -> None:
        count = sum(map(len, self.tables))
        self._memtable_bytes = self._memtable_bytes * count // max(1, self._memtable_records)
        self._memtable_records = count

    def _fold_until(self, deadline_ms: float) -> bool:
        """Fold changes into the Merkle tree. Returns whether so few are left that a flush may begin."""
        while not self._trees.fold(FOLD_RUN):
            if self._clock_ms() >= deadline_ms:
                break
        return self._trees.unfolded <= FOLD_RUN

    def _freeze(self) -> Flush:
        """Begin a flush. It includes records that are put and not yet appended in this turn; they will also be replayed."""
        self._flush_due = False
        self._checkpoints.begin_flush()
        self._frozen_ms, self._logged_records = self._clock_ms(), 0
        self._early = self._draw_early()
        self._trees.fold(self._trees.unfolded)  # a dirty row must be in the memtable
        self._frozen, self.tables = self.tables, _empty_tables()
        self._has_older = self._walks.on_disk = True
        self._reclaimer.add(self._removed)
        self._memtable_bytes = self._memtable_records = self._collection_bytes = self._removed = 0
        self._flush = Flush(self._frozen, self.position, self._engine, self._worker, self._cache, self._flushed)
        return self._flush

    def _flushed(self, error: BaseException | None) -> None:
        if error is not None:  # memory and log still have everything
            self._flush_retry_ms = self._clock_ms() + RETRY_MS
            self._checkpoints.fail(error)
            self.conditions.set(
                "flush_failed",
                f"what is in memory cannot be flushed to disk: {error}",
                "a file is damaged: run 'ringwise replace' for this node, before its memory is full and it refuses writes"
                if isinstance(error, FlushFailed) and error.is_damage
                else "free some space, mend the disk, or raise 'ulimit -n'; it is tried again. "
                "Writes are refused once memory is full",
            )
            return
        self.conditions.clear("flush_failed")
        self._reads.flushes += 1
        self._log.cut(self._engine.position)
        self._checkpoints.end_flush()

    def _purge_some(self, purge: Purge, deadline_ms: float) -> bool:
        """Returns whether memory has more void rows. The memtable is flushed before and after this, but not meanwhile."""
        while purge.step():
            self._walks.forget_indexes()
            if self._clock_ms() >= deadline_ms:
                return True
        purge.submit()
        if purge.ended:
            self._purge = None
            self.conditions.clear("space_kept")
        return False

    def _memory_purged(self) -> None:
        """A flush now frees the log of void rows."""
        self._count_memtable()
        self._flush_due = self._log.position - self._engine.position > self._segment_bytes
        with suppress(OSError):  # the log names a broken disk
            if self._log.size_bytes and self._disk.free_bytes() < 2 * ROOM_BYTES:  # even its last segment matters
                self._log.end_segment()
                self._flush_due = True

    def _space_kept(self, error: BaseException) -> None:
        self.conditions.set(
            "space_kept",
            f"the space of removed records cannot be given back: {error}",
            "free some space, or mend the disk; a FLUSHDB or FLUSHALL is tried again by itself, otherwise start this node again",
        )

    # -- private: a failed log

    def _log_failed(self, error: BaseException) -> None:
        self.failed = True
        remedy = "look at the disk, then start this node again"
        if self._log.waits_for_room:
            self._resume_ms = self._clock_ms() + RETRY_MS
            remedy = f"free at least {ROOM_BYTES // MEBIBYTE} MiB on its disk, and it goes on by itself"
        message = f"the commit log cannot be written: {error}"
        self.failure = f"{message}; {remedy}"
        self.conditions.set("log_failed", message, remedy, severe=True)

    def _resume(self) -> None:
        """Take writes again if a full disk has room for more than a moment."""
        if self._log.waits_for_room and self._clock_ms() >= self._resume_ms:
            self._resume_ms = self._clock_ms() + RETRY_MS
            if self._disk.free_bytes() >= ROOM_BYTES and self._log.resume():
                self.failed, self.failure = False, ""
                self.conditions.clear("log_failed")


def _empty_tables() -> list[dict[bytes, bytes]]:
    return [{} for _ in range(ALL_SLOTS)]


def _record_count(chunk: bytes) -> int:
    """How many records a chunk has, from the msgpack head of its first column."""
    head = chunk[1]
    if head == 0xDC:
        return int.from_bytes(chunk[2:4], "big")
    if head == 0xDD:
        return int.from_bytes(chunk[2:6], "big")
    return head & 0x0F
