"""The store: the records of one node (records.py), their log (store_log.py), and here the flushes between the two.

Slow work runs in the worker, and long work in slices of `background`. That method also drives the purges and drops
(memtable/), the compactions (reclaim.py), the scrub (summaries/) and the healing (integrity/).

Invariants
* What the log has above the engine's offset is also in the memtable or the frozen one, at every moment. So no appended write is
  missing after a crash (S2).
* Ingested rows (bulk/) are in no log. A crash before their flush loses them, with their summaries (T4).
* There is one flush at a time. While the memtable has more than twice its limit, the store is `overloaded`.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import chain
from operator import countOf
from threading import get_ident

from ringwise.core.budget import Budget
from ringwise.core.data.collections.head import after_flush
from ringwise.core.data.collections.page_faults import PageCold, PageUnreadable, without_waiting
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.keys import is_btree_row, is_memory_row, split_storage_key, storage_key
from ringwise.core.data.record import memory_size_of
from ringwise.core.hybrid_clock import wall_of
from ringwise.core.keyspace.full_disks import Space
from ringwise.core.local.interface import Backlog, DropApproval, LogFailed
from ringwise.core.local.step_rows import serves_cache
from ringwise.core.peers.chunks import encode_chunk, row_keys_in
from ringwise.core.status_conditions import Conditions
from ringwise.storage.bulk.ingestion import Ingestion, StorePort
from ringwise.storage.disk import Disk, StartSync
from ringwise.storage.engine import Engine, Worker
from ringwise.storage.errors import EngineStopped, FlushFailed, WritingEnded
from ringwise.storage.integrity.healing import Healing
from ringwise.storage.log.commitlog import CommitLog, SyncMode
from ringwise.storage.log.replay import Replay
from ringwise.storage.log.store_log import MEBIBYTE, RETRY_MS, ROOM_BYTES, StoreLog
from ringwise.storage.memtable.bucket_purges import BucketPurges
from ringwise.storage.memtable.cache_shares import CacheShares
from ringwise.storage.memtable.checkpoints import Checkpoints
from ringwise.storage.memtable.flush import Flush
from ringwise.storage.memtable.frozen import FrozenMemtable, Staging
from ringwise.storage.memtable.purge import Purge, Ranges, void_test
from ringwise.storage.memtable.records import Records, empty_tables
from ringwise.storage.memtable.slot_drops import SlotDrops
from ringwise.storage.pages.flush import PageFlush
from ringwise.storage.pages.free_list import FreeList
from ringwise.storage.pages.losses import LostCollections
from ringwise.storage.pages.reader import Fork
from ringwise.storage.pages.scrub import PageScrub
from ringwise.storage.reclaim import SpaceReclaimer
from ringwise.storage.store_conditions import StoreConditions
from ringwise.storage.summaries import rows
from ringwise.storage.summaries.catch_up import ReplayedRows
from ringwise.storage.summaries.scrub import Scrub
from ringwise.storage.summaries.summaries import SETTLE_RUN, UNSETTLED_MAX

REPLAY_FACTOR = 3  # the log has at most so many times the memtable's size before a flush
REVISIONS_SHARE = 0.1  # of the memtable's size, for the revisions that all collections of a flush keep
REPLAY_RECORDS_MAX = 2_000_000  # and so many records: a start after a crash replays them in some seconds
MEMTABLE_ROWS_MAX = 250_000  # after a crash, their summaries catch up in two seconds (summaries/catch_up.py)
STOP_RECORDS_MAX = 50_000  # with more in the log, a clean stop flushes them, so that the next start is fast
STOP_BYTES_MAX = 64 * MEBIBYTE
CHECKPOINT_MS = 300_000.0  # with buckets of `btree` or `memory`, a write is flushed after so long at the latest
UNDER_WAY_BYTES = 32 * MEBIBYTE  # that other nodes may still send to a store which is overloaded
STUCK_MS = 10_000.0  # A flush that takes longer counts as stuck.
GIVE_UP_PRESSURE = 1.9  # a flush this late does not wait for the summaries of the replayed rows
GIVE_UP_GROWTH = 0.4  # unless the replay itself has filled the memtable so much
EXPIRY_ENTRY_BYTES = 150  # of memory, for an entry of the expiry index
LARGE_RECORD_BYTES = 64 * 1024
ENTRY_BYTES = 200  # what CPython spends on an entry of the memtable, beside the bytes of the chunk
BTREE_FLUSH_FACTOR = 3  # A flush writes such rows to a journal, and then to pages that may be half empty.
UNFLUSHED_ROOM_SHARE = 1 / 4  # The log and the memtable are flushed when one of them is this share of the disk's room.
UNFLUSHED_RESERVE_SHARE = 1 / 16  # They may always grow to this share of its reserve, or each write would be flushed.
BACKGROUND_BYTES = 128 * 1024  # of the log: then the summaries should take up these writes
NO_OFFSET = 1 << 64  # No log gets so far.

_NO_ROWS = encode_chunk([], [], [], [])


@dataclass(frozen=True, slots=True)
class StoreConfig:
    """The settings of a store. Sizes are in bytes."""

    sync_mode: SyncMode = "periodic"
    memtable_bytes: int = 256 * MEBIBYTE  # larger flushes make fewer SSTables to compact, and a longer replay
    cache_bytes: int = 256 * MEBIBYTE
    segment_bytes: int = 64 * MEBIBYTE  # the log is cut by whole segments
    removed_rows: int = 100_000  # cause a flush even if the memtable has room, because it frees memory and log
    cold_queue_max: int = 100_000  # operations that wait for the disk; further ones are refused at once
    scrub_interval_ms: int = 86_400_000  # from the end of a pass of the scrub to the next one
    syncs_caches: bool = True  # Sync mode `batch` holds for `memory` buckets, too.


class Store(Records, StoreLog):
    """The implementation of `Store` of core/local/interface.py, which documents the methods that have no docstring here."""

    def __init__(
        self,
        disk: Disk,
        engine: Engine,
        worker: Worker,
        config: StoreConfig | None = None,
        clock_ms: Callable[[], float] = lambda: time.monotonic() * 1000.0,
        early: Callable[[], float] = lambda: 0.0,
        conditions: Conditions | None = None,
        readers: Worker | None = None,
        start_sync: StartSync | None = None,
        replayed: Fork | None = None,
    ) -> None:
        """Opens the store, and replays the commit log.

        `early` returns a fraction for each flush, which then begins that much below the memtable's limits. So replicas do not
        flush at the same moment. `readers` and `start_sync` run the reads and syncs that clients wait for, and default to
        `worker`. While the caller keeps `replayed`, the store deletes no page that earlier flushes have freed.
        """
        config = config or StoreConfig()
        StoreLog.__init__(self, disk, config.sync_mode, clock_ms, conditions, start_sync)
        self._syncs_caches = config.syncs_caches
        self.budget = Budget()
        self._segment_bytes = config.segment_bytes

        self._readers = readers or worker
        Records.__init__(self, engine, worker, self._readers, clock_ms, config.cache_bytes, config.cold_queue_max)
        self._memtable_bytes_max = config.memtable_bytes
        self._memtable_bytes = 0  # as if it had every record that was appended since the last freeze
        self._memtable_records = 0
        self._removed_max = config.removed_rows
        self._draw_early = early
        self._early = early()
        self._flush: Flush | None = None
        # These empty tables are left from the last flush. So many new ones would start Python's collector, which then walks
        # over all pages in memory.
        self._spare_tables: list[dict[bytes, bytes]] = []
        self._flush_due = False  # so that the log can be cut, though the memtable has room
        self._has_flushed_pages = False  # The last flush had paged collections.
        self._has_piled_pages = False  # Changed pages pile up behind a flush that fails or hangs.
        self.is_paced = False  # Writes wait for a compaction of the full disk.
        self._flush_retry_ms = 0.0
        self._background_offset = 0  # From this log offset on, `background` should run soon.
        self._watched_offset = NO_OFFSET
        self._on_growth: Callable[[], None] = lambda: None
        self._taken_slots: set[int] = set()  # the slots in which `put_absent` has put records
        self.is_in_haste = False  # no client waits for this node, and a move waits for its flushes
        self._checkpoints = Checkpoints(worker)
        self.when_cut = self._checkpoints.when_cut
        self._has_timed_flushes = self._has_btree = False
        self._frozen_bytes = 0  # This is the size of the memtable that is being flushed.
        self._frozen_ms = clock_ms()
        self._reporter = StoreConditions(self.conditions, clock_ms)
        self._purges = BucketPurges(self._summaries, self._walks, self._reporter, self._begin_purge, clock_ms)
        self.held = self._purges.held
        self.release = self._purges.release
        self._stagings: list[Staging] = []
        # This is the size of the pages to stage. They hurry the flush, but one staging alone holds no writer back.
        self._staged_bytes = 0
        replayed = replayed or Fork()
        self._free_list = FreeList(engine, replayed, clock_ms())
        self._reclaimer = SpaceReclaimer(
            engine, worker, self._free_list, clock_ms, self._reporter.space_kept, self._space_returned
        )

        engine.pages.loop_thread = get_ident()
        self._unpurged = engine.pages.unpurged

        replay = Replay(engine, self.tables, replayed, self._dropped.snapshot())
        self._log = CommitLog(disk, worker, engine.log_offset, replay.apply, self._log_failed, config.segment_bytes)
        self.recovery = self._log.recovery
        self.stamp = replay.stamp  # the greatest timestamp at the start; the clock goes on above it
        self.replayed = replay.records
        self._logged_records = self._memtable_records = replay.records  # since the last freeze
        self._memtable_bytes = replay.size_bytes + ENTRY_BYTES * replay.records
        self._collection_bytes = replay.collection_bytes
        self._summaries.paged = replay.paged
        self._removed = sum(countOf(table.values(), b"") for table in self.tables if table)
        self._frozen_records = self._frozen_removed = 0  # that were logged, and removed, before the last freeze
        self._count_memtable()

        self._cache_shares = CacheShares(config.cache_bytes, self._cache, self._summaries, engine)
        head = rows.load(engine, self._summaries)
        self._summaries.expiry_index.now_ms = wall_of(self.stamp)
        self._catch_up = ReplayedRows(self._summaries, engine, worker, self.tables, replay.summarized())
        self._give_up_pressure = max(GIVE_UP_PRESSURE, self.pressure + GIVE_UP_GROWTH)
        self._scrub = Scrub(
            self._summaries, self._listings, head, config.scrub_interval_ms, self.budget.account(clock_ms), clock_ms
        )
        self._page_scrub = PageScrub(
            engine, worker, self._free_list, self._scrub.pages_due, self.budget.account(clock_ms)
        )
        self._collections = LostCollections(engine.pages, self._summaries, self._reads, self._peek, self._forget)
        for slot, row_key in map(split_storage_key, sorted(self._lost)):  # The replay has lost these records.
            if row_key not in self.tables[slot]:
                self._collections.lose(slot, row_key)
        self.losses = Healing(
            engine,
            worker,
            self._summaries,
            self._scrub,
            self._checkpoints,
            self.conditions,
            clock_ms,
            self._rewrite_range,
        )
        self._drops = SlotDrops(
            self._dropped,
            self._summaries,
            self._cache,
            engine,
            worker,
            lambda: self.tables,
            self._reads.restart,
            self._reporter.space_kept,
            clock_ms,
        )
        self._cache_shares.lend()
        self._cache_shares.resize_caches()

    def compute[T](self, job: Callable[[], T], then: Callable[[T | BaseException], None]) -> None:
        self._worker.submit(job, then)

    def read_pages[T](self, job: Callable[[], T], then: Callable[[T | BaseException], None]) -> None:
        self._readers.submit(partial(self._engine.pages.in_turn, job), then)

    def set_live_buckets(
        self, live: Collection[bytes], fresh: Collection[bytes], void: Sequence[tuple[bytes, bytes]]
    ) -> None:
        """Sets the prefixes of the buckets that are in use, and has the rows in the `void` ranges of prefixes purged.

        `fresh` are the live buckets that have no rows yet.
        """
        self._has_timed_flushes = any(is_btree_row(prefix) or is_memory_row(prefix) for prefix in live)
        self._has_btree = any(map(is_btree_row, live))
        # An empty bucket needs no purge, but the summaries may lack rows after a start.
        may_lack_rows = self._live is None or 0 in self.tree.ready
        if self._live is None and self.held:  # The replayed rows are in no summary, and a flush comes before the purge.
            self._summaries.void.add_unknown()
        ended = self._summaries.ended
        self._set_live(live, fresh, void_test(void) if void else None)
        self._purges.set_void(void, may_lack_rows or self._summaries.ended > ended)
        self._background_offset = 0

    @property
    def is_purging(self) -> bool:
        """Returns whether a purge is under way, and no failure of the purge, a flush or the log holds it up."""
        purge = self._purges.running
        return not (purge is None or purge.is_paused or self.failed or self.flush_fails)

    def drop_slots(self, slots: Sequence[int], approve: DropApproval) -> None:
        self._drops.request(slots, approve)
        self._background_offset = 0

    @property
    def is_dropping(self) -> bool:
        return self._drops.is_active

    def checkpoint[T](self, job: Callable[[], T], then: Callable[[T | BaseException], None]) -> None:
        """Flushes all writes so far, and then has a worker run `job`, during which no other flush begins.

        `then` gets the job's result, the job's exception, or the error of the flush.
        """
        self._checkpoints.add(job, then)
        self._background_offset = 0

    def has_lost(self, slot: int, row_key: bytes) -> bool:
        """Returns whether the row's record counts as damaged because of one of its pages (S4). Call it after a PageUnreadable."""
        self._collections.judge_faults()
        return storage_key(slot, row_key) in self._lost and row_key not in self.tables[slot]

    def take_unpurged(self) -> list[tuple[int, bytes]]:
        taken = []
        while self._unpurged:
            taken.append(split_storage_key(self._unpurged.popleft()))
        return taken

    def scrub(self, wall_ms: int) -> list[tuple[int, bytes]]:
        """Tells the scrub the time, and returns the (slot, row key) pairs that it has found damaged since the last call.

        The caller has to have these rows repaired from other replicas (S4). An empty row key stands for an unreadable slot.
        """
        scrub = self._scrub
        scrub.set_time(wall_ms)
        if not scrub.damaged:
            return []
        damaged = scrub.damaged
        scrub.damaged = []
        for slot, row_key in damaged:
            if row_key and self._rewrite(slot, row_key):
                self._summaries.doubt(slot)
                self._flush_due = True
        return damaged

    @property
    def backlog(self) -> Backlog:
        return self._scrub.backlog._replace(compaction_bytes=self._engine.compaction_bytes)

    @property
    def needs_last_flush(self) -> bool:
        """Returns whether the node should flush before a clean stop: if the replay would be long, if a flush is under way, or if
        `memory` buckets may have unflushed writes, whose values the log may lack.
        """
        is_long = self._logged_records > STOP_RECORDS_MAX or self.log_offset - self._engine.log_offset > STOP_BYTES_MAX
        return is_long or self._flush is not None or bool(self._memory_buckets and self._logged_records)

    def append(self, chunks: Sequence[bytes]) -> int:
        """Appends a turn's chunks to the log, and returns its new end. Raises WritingEnded, and the log may then lack some."""
        for chunk in chunks:
            count = _record_count(chunk)
            self._memtable_records += count
            self._logged_records += count
            self._memtable_bytes += len(chunk) + ENTRY_BYTES * count
        if self.memory.unlogged:
            chunks = list(map(self.memory.as_logged, chunks))
        log_offset = self._log.append(chunks)
        if self.sync_mode == "batch" and (self._syncs_caches or not self._are_of_caches(chunks)):
            self._batch_end = log_offset
        return log_offset

    def _are_of_caches(self, chunks: Sequence[bytes]) -> bool:
        return bool(self.memory.buckets) and all(all(map(serves_cache, row_keys_in(chunk))) for chunk in chunks)

    def begin_ingestion(self) -> Ingestion:
        port = StorePort(self._next_offset, lambda: self._reads.flushes, self._in_memory, self._note_ingested)
        return Ingestion(self._engine, self._ingested, self._summaries, port)

    def _next_offset(self) -> int:
        """Advances the log's offset by appending an empty entry, and returns the new offset. Raises WritingEnded.

        Each flush needs an offset of its own as its name (S6), even one of only ingested rows, which are not logged.
        """
        return self._log.append([_NO_ROWS])

    def _note_ingested(self, row_keys: Iterable[bytes], in_haste: bool) -> None:
        """Notes that rows were ingested, so that memory no longer has all keys of their slots.

        `row_keys` has one key for each slot and bucket. With `in_haste`, which is for a node without clients, background work
        runs without pauses until the rows are flushed.
        """
        self._has_older = self._walks.on_disk = True
        for row_key in row_keys:
            self._evicted(row_key)
        self.is_in_haste = in_haste
        self._background_offset = 0

    @property
    def ingested_share(self) -> float:
        """Returns the size of the waiting ingested rows, as a share of the memtable's limit. At 1, they are flushed."""
        return self._ingested.new.size_bytes / self._memtable_bytes_max

    def put_absent(self, slots: Sequence[int], row_keys: Sequence[bytes], records: Sequence[bytes]) -> list[int]:
        """Puts records into the memtable if their keys are surely absent, and returns the indexes of the other records.

        The flush of these slots does not fill the cache with them.
        """
        others = self._put_absent(slots, row_keys, records)
        if len(others) < len(row_keys):
            self._taken_slots.update(slots)
        return others

    def stage(
        self, slot: int, row_key: bytes, trees: Sequence[Tree], then: Callable[[list[Tree] | BaseException], None]
    ) -> None:
        """Makes the next flush store the pages of a collection that is still being built (S10).

        In a later turn, `then` gets equal trees that refer to the stored pages, or gets the error.
        """
        size = min(self._memtable_bytes_max // 2, sum(tree.memory_bytes for tree in trees))
        self._staged_bytes += size

        def in_a_turn(result: list[Tree] | BaseException) -> None:
            self._staged_bytes -= size
            self._worker.submit(lambda: result, then)

        with suppress(LogFailed):  # `background` tells it
            self._log.append([_NO_ROWS])  # The offset names a flush (S6), so the next one needs another.
        self._stagings.append(Staging(storage_key(slot, row_key), trees, in_a_turn))
        self._flush_due = True

    def flush_taken(self) -> bool:
        """Returns whether the engine has all ingested rows and all records from `put_absent`. If not, it requests their flush."""
        self._flush_due |= bool(self._taken_slots or self._ingested.new)
        return not (self._taken_slots or self._ingested or (self._flush is not None and self._flush.uncached))

    @property
    def written(self) -> int:
        """Returns the number of records that were logged since the start, without removals."""
        return self._frozen_records + self._logged_records - self._removed

    @property
    def memtable_bytes(self) -> int:
        """Returns an estimate of the memory of the records that the next flush will write."""
        return self._memtable_bytes + self._collection_bytes + self._ingested.new.size_bytes

    @property
    def flush_bytes(self) -> int:
        """Returns an estimate of the disk space that it takes to flush everything that the engine lacks (S12)."""
        return (self.memtable_bytes + self._frozen_bytes) * self.flush_factor

    @property
    def flush_factor(self) -> int:
        """Returns how many bytes of the disk a flush needs for each byte that was written."""
        return BTREE_FLUSH_FACTOR if self._has_btree else 1

    def when_log_grows(self, by_bytes: int, then: Callable[[], None]) -> None:
        """Calls `then` once, at the end of the turn in which the log has grown by `by_bytes`. Replaces any earlier request."""
        self._watched_offset = self.log_offset + by_bytes
        self._on_growth = then

    def make_room(self, space: Space, level: int, compaction_bytes: int) -> None:
        """Requests a compaction if the disk is low on space, or a flush if unflushed data are large for the free space (S12).

        `level` says how low the free `space` is. `compaction_bytes` is the free space that a rewrite of the files needs.
        """
        is_flush_pending = self._flush is not None or self._flush_due or self._checkpoints.waiting
        if self.failed or is_flush_pending:
            return
        removed = (self._removed, self._summaries.shrunk_bytes)
        unflushed_max = max(UNFLUSHED_ROOM_SHARE * space.room_bytes, UNFLUSHED_RESERVE_SHARE * space.reserve_bytes)
        if self._purges.running is None and self._reclaimer.is_urgent(*removed, space, level, compaction_bytes):
            self._begin_reclaiming()
        elif max(self.log_bytes, self.flush_bytes) > unflushed_max:
            self.end_segment()
            self._flush_due = True

    def pace_rewrites(self, space: Space, compaction_bytes: int, refuses_growth: bool) -> None:
        """Sets `is_paced`, which makes the store refuse all writes until a compaction has freed space on a full disk (S12)."""
        self.is_paced = self._reclaimer.must_pace(self.flush_bytes, space, compaction_bytes, refuses_growth)

    @property
    def has_large_records(self) -> bool:
        """Returns whether the records in the memtable are larger than LARGE_RECORD_BYTES on average. Any thread may call it."""
        return self._memtable_bytes > LARGE_RECORD_BYTES * self._memtable_records

    @property
    def pressure(self) -> float:
        """Returns the memtable's size as a multiple of its limit. A flush is due at 1, and writes may be refused above 2."""
        return max(self._memtable_bytes, self._collection_bytes, self._staged_bytes) / self._memtable_bytes_max

    @property
    def unflushed_memtables(self) -> float:
        """Returns the size of the memtable and the frozen memtable together, as a multiple of the memtable's limit."""
        return self.pressure + self._frozen_bytes / self._memtable_bytes_max

    @property
    def is_flushing(self) -> bool:
        return self._flush is not None and not self._flush.failed

    @property
    def flush_fails(self) -> bool:
        """Returns whether the present flush has failed, and waits to be tried again."""
        return self._flush is not None and self._flush.failed

    @property
    def overloaded(self) -> bool:
        """Returns whether new writes have to be refused, because flushes or the compactions of a full disk do not keep up."""
        return self._memtable_bytes > 2 * self._memtable_bytes_max or self._has_piled_pages or self.is_paced

    @property
    def is_full(self) -> bool:
        """Returns whether the node refuses even the writes that it gets as a replica.

        Such a refusal leaves the coordinator unsure of the outcome, so this limit is higher than that of `overloaded`.
        """
        return self._memtable_bytes > 2 * self._memtable_bytes_max + UNDER_WAY_BYTES or self._has_piled_pages

    # -- time

    def end_turn(self) -> bool:
        """Starts the sync of the log and the queued reads from the disk.

        Returns whether `background` should run soon. Otherwise it is enough to call both methods a few times a second.
        """
        if self._log.offset >= self._watched_offset:
            self._watched_offset = NO_OFFSET
            self._on_growth()
        self._sync_if_due()
        self._reads.submit()
        if self._cache.needs_trim:
            self._cache.trim()
        if self._log.offset >= self._background_offset or self._flush_due or self._unpurged:
            return not (self.failed or self.flush_fails)
        return False

    def background(self, budget_ms: float) -> bool:
        """Does about `budget_ms` of background work, such as flushes and purges. Returns whether more is to be done at once."""
        has_more = self._run_slice(budget_ms)
        self._background_offset = 0 if self._has_job() else self._log.offset + BACKGROUND_BYTES
        return has_more

    def _has_job(self) -> bool:
        is_settling = self._summaries.is_behind or not self._catch_up.is_done
        is_reading = self._scrub.is_running or self._page_scrub.is_running or self.memory.is_busy
        is_writing = self._flush or self._purges.running or self._checkpoints.waiting or self._reclaimer.is_running
        is_writing = is_writing or self._drops.is_active
        return bool(is_settling or is_reading or is_writing or self.losses.is_preparing or self._cache.is_shrinking)

    def _run_slice(self, budget_ms: float) -> bool:
        while self._stagings and self.failed:
            self._stagings.pop().then(WritingEnded(self.failure))
        if self.failed and not self._log.waits_for_room:
            self._checkpoints.fail(WritingEnded(self.failure))
            return False
        deadline_ms = self._clock_ms() + budget_ms
        self.memory.background()
        if not self._catch_up.is_done:
            self._catch_up.submit()
        if self._summaries.keep_up():
            self._collections.judge_faults()
            self.losses.step(self.is_flushing)
            self._report_overload()
            self._cache_shares.resize_caches()
            if self._catch_up.is_done and not self._drops.is_emptying:
                self._scrub.step()
                self._page_scrub.step()
        if self.losses.holds_flushes:
            return False
        flush = self._flush
        if flush is None:
            while self._drops.step():
                if self._clock_ms() >= deadline_ms:
                    return True
            if self._purges.running is None:
                self._reclaim()
            elif self._purges.advance(deadline_ms):
                return True
            if not self._is_flush_due():
                return self._summaries.unsettled > UNSETTLED_MAX and not self._settle_until(deadline_ms, UNSETTLED_MAX)
            self._flush_due = True  # to find that out again would take each slice half a millisecond
            if not self._catch_up.is_done and self.pressure < self._give_up_pressure:
                return False
            if not self._settle_until(deadline_ms, 0):
                return True
            if self._drops.holds_flush(bool(self._checkpoints.waiting), self._staged_slots()):
                return False
            flush = self._freeze()
        if flush.failed:
            if self._purges.running is not None and self._purges.advance(deadline_ms):  # it may make the room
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
        self._spare_tables = flush.emptied
        self._report_overload()
        self.is_in_haste &= bool(self._taken_slots or self._ingested)
        self._walks.forget_indexes()
        return self._memtable_bytes >= self._memtable_bytes_max

    def close(self) -> int:
        """Gives up a running flush, closes the log and the engine, and returns the end of the synced log.

        The worker must be idle. Raises WritingEnded if the log is incomplete.
        """
        if self._flush is not None:
            self._flush.abort()
        try:
            return self._log.close()
        finally:
            self._engine.close()

    # -- private: flushes and purges

    def _is_flush_due(self) -> bool:
        if self._checkpoints.running or self.losses.is_salvaging:
            return False
        if self._checkpoints.waiting:
            return True
        share = 1 if self._taken_slots else 1 - self._early  # a move flushes at the end of its window
        is_timed = self._has_timed_flushes and self._logged_records > 0
        due = (
            self._flush_due
            or (self._ingested.new and (self._ingested.is_awaited or self.ingested_share >= 1))
            or (is_timed and self._clock_ms() >= self._frozen_ms + CHECKPOINT_MS * share)
            or self._logged_records >= REPLAY_RECORDS_MAX * share
            or self._collection_bytes >= self._memtable_bytes_max * share
            or self._removed - self._frozen_removed >= self._removed_max * share
            or (self._summaries.expiry_index.unflushed + self._summaries.parked.unflushed) * EXPIRY_ENTRY_BYTES
            >= self._memtable_bytes_max
            or self._scrub.needs_flush
            or self._drops.needs_flush
        )
        if not due and self._has_room(share):
            return False  # nearly always, and `busy` takes some microseconds
        return not self._engine.busy() and (due or not self._is_mostly_overwritten())

    def _is_mostly_overwritten(self) -> bool:
        """Recounts a memtable that seems full, and returns whether it has room after all, because writes have replaced each
        other. A long log always gives False, so that a flush keeps the next replay short.
        """
        self._count_memtable()
        if self._log.offset - self._engine.log_offset > REPLAY_FACTOR * self._memtable_bytes_max:
            return False
        return self._has_room((1 - self._early) * 3 / 4)

    def _has_room(self, share: float) -> bool:
        """Returns whether the memtable is below this share of its limits, both in bytes and in rows."""
        return (
            self._memtable_bytes < self._memtable_bytes_max * share
            and self._memtable_records < MEMTABLE_ROWS_MAX * share
        )

    def _count_memtable(self) -> None:
        count = sum(map(len, filter(None, self.tables)))
        self._memtable_bytes = self._memtable_bytes * count // max(1, self._memtable_records)
        self._memtable_records = count

    def _settle_until(self, deadline_ms: float, left: int) -> bool:
        """Updates the summaries for written rows, until at most `left` rows wait for that or the deadline passes.

        Returns whether at most `left` rows still wait.
        """
        while self._summaries.unsettled > left or (not left and self._summaries.written_row_keys):
            self._summaries.settle(SETTLE_RUN)
            if self._clock_ms() >= deadline_ms:
                break
        return self._summaries.unsettled <= left

    def _freeze(self) -> Flush:
        """Freezes the memtable and the summaries, starts an empty memtable, and returns the new flush.

        The flush includes this turn's records, which are logged only behind its offset. A restart merely replays them again.
        """
        self._flush_due = False
        if self._drops.needs_flush:
            with suppress(LogFailed):  # `failed` tells it, and the node then approves nothing.
                self._log.append([_NO_ROWS])  # The offset names a flush (S6), and this may be the second in a row.
            self._drops.begin_flush(
                bool(self._checkpoints.waiting), self._staged_slots() | self._free_list.staged_slots()
            )
        self._checkpoints.begin_flush()
        self._frozen_records = self._frozen_records + self._logged_records
        self._frozen_removed = self._removed
        self._frozen_ms = self._clock_ms()
        self._logged_records = 0
        self._early = self._draw_early()
        self._catch_up.give_up()
        assert not (self._summaries.unsettled or self._summaries.written_row_keys)
        summaries = rows.FrozenSummaries(self._summaries, self._scrub.freeze(self.log_offset))
        dropped = self._dropped.freeze()
        self._frozen, self.tables = self.tables, self._spare_tables or empty_tables()
        self._spare_tables = []
        self._has_older = self._walks.on_disk = True
        self._frozen_bytes = self.memtable_bytes
        self._memtable_bytes = self._memtable_records = self._collection_bytes = 0
        frozen = FrozenMemtable(
            tables=self._frozen,
            log_offset=self.log_offset,
            frozen_ms=self._frozen_ms,
            summaries=lambda: chain(summaries.runs(), filter(None, [dropped])),
            ingested=self._ingested.freeze(),
            stagings=self._stagings,
            paged=self._summaries.paged,
            damaged=self._collections.freeze(self._frozen),
            uncached=self._taken_slots,
        )
        self._stagings = []
        self._summaries.paged = {}
        self._taken_slots = set()
        self._has_flushed_pages = bool(frozen.paged)
        shrink = partial(self._shrink, int(self._memtable_bytes_max * REVISIONS_SHARE) // max(1, len(frozen.paged)))
        pages = PageFlush(frozen, self._engine.pages, self._free_list, self.writes_pages, shrink)
        self._flush = Flush(frozen, pages, self._engine, self._worker, self._cache, partial(self._flushed, pages.lost))
        return self._flush

    def _staged_slots(self) -> set[int]:
        return {int.from_bytes(each.key[:2]) for each in self._stagings} | self._ingested.slots

    def _shrink(self, revisions_bytes_max: int, slot: int, row_key: bytes) -> None:
        """Frees the memory of a just flushed collection, and of any newer version in the memtable, so that the memtable has
        room.

        Both then refer to the stored pages instead of holding them, and keep at most `revisions_bytes_max` of their past
        changes.
        """
        if not (self.writes_pages and self._frozen):
            return
        self._frozen[slot][row_key] = after_flush(self._frozen[slot][row_key], revisions_bytes_max)
        if (later := self.tables[slot].get(row_key)) is not None:
            with suppress(PageCold, PageUnreadable):  # it stays as it is, until its next change or flush
                self.tables[slot][row_key] = record = without_waiting(after_flush, later, revisions_bytes_max)
                self._collection_bytes += memory_size_of(record) - memory_size_of(later)

    def _forget(self, slot: int, row_key: bytes) -> None:
        """Removes a record that has a damaged page from the memtable, reports the row for repair, and requests a flush."""
        self.tables[slot].pop(row_key, None)
        self._walks.forget_indexes()
        self._scrub.damaged.append((slot, row_key))
        self._flush_due = True

    def _flushed(self, lost: list[tuple[int, bytes]], error: BaseException | None) -> None:
        for slot, row_key in lost:
            if storage_key(slot, row_key) not in self._lost:
                self._collections.lose(slot, row_key)
        if error is not None:  # memory and log still have everything
            self._flush_retry_ms = self._clock_ms() + RETRY_MS
            self._checkpoints.fail(error)
            self._drops.end_reclaiming(False)
            is_damage = isinstance(error, FlushFailed) and error.is_damage
            if isinstance(error, EngineStopped) or not is_damage:
                self._reporter.flush_failed(error)
            elif not self._engine.damage.tables:  # else a salvage comes before the next try
                self._engine.damage.incurable = str(error)
            return
        self._reporter.flush_succeeded()
        self._frozen_bytes = 0  # The offset of the engine rises earlier, before the B-tree has its rows.
        self._reads.flushes += 1
        self._summaries.flushed()
        self._log.cut(self._engine.log_offset)
        self._checkpoints.end_flush()
        self._cache_shares.lend()
        self._ingested.flushed()

    def _report_overload(self) -> None:
        """Tells the operator whether the store is overloaded. A wait for the compaction of a full disk is not reported.

        It first checks whether changed collections take too much memory. That counts as an overload only while a flush is
        stuck, because a collection without pages may stay large for ever.
        """
        is_stuck = self._flush is not None and (self._flush.failed or self._clock_ms() > self._frozen_ms + STUCK_MS)
        self._has_piled_pages = is_stuck and self._collection_bytes > 3 * self._memtable_bytes_max + UNDER_WAY_BYTES
        if self.overloaded and not self.is_paced:
            self._reporter.overloaded(self.flush_fails)
        else:
            self._reporter.not_overloaded()

    def _reclaim(self) -> None:
        removed = self._removed, self._summaries.shrunk_bytes
        is_wanted = self._drops.wants_space and self._reclaimer.is_idle
        may_begin = not (self.failed or self._drops.is_active)
        if may_begin and (is_wanted or self._reclaimer.is_due(*removed, self._log.size_bytes, self.tables)):
            self._begin_reclaiming()
        self._reclaimer.submit()

    def _begin_reclaiming(self) -> None:
        self.end_segment()
        self._drops.begin_reclaiming()
        begin = partial(self._reclaimer.begin, self._removed, self._summaries.shrunk_bytes)
        self.checkpoint(lambda: None, partial(self._delete_pages, begin))

    def _delete_pages(self, then: Callable[[BaseException | None], None], error: BaseException | None) -> None:
        """Follows a flush of large collections by a second flush, which deletes the pages that the first has freed.

        Calls `then` afterwards, or at once if the first flush had no such collections, or has failed with `error`.
        """
        if error is None and self._has_flushed_pages:
            self.checkpoint(lambda: None, then)
        else:
            then(error)

    def _begin_purge(self, void: Ranges) -> Purge:
        self._ingested.drop(void_test(void))
        self._background_offset = 0
        return Purge(
            self.layers,
            self._cache,
            self._engine,
            self._worker,
            self._summaries.void,
            void,
            self._memory_purged,
            self._reporter.space_kept,
            self._clock_ms,
        )

    def _memory_purged(self) -> None:
        """Recounts the memtable after a purge. Requests a flush to cut the log if the log is long or the disk nearly full."""
        self._count_memtable()
        self._flush_due = self._log.offset - self._engine.log_offset > self._segment_bytes
        with suppress(OSError):  # the log names a broken disk
            if self._log.size_bytes and self._disk.free_bytes() < 2 * ROOM_BYTES:  # even its last segment matters
                self._log.end_segment()
                self._flush_due = True

    def _space_returned(self) -> None:
        self._flush_due |= self._drops.end_reclaiming(True)
        if (
            self._purges.running is None
        ):  # Otherwise the failure may be that of the purge, whose end clears the condition.
            self._reporter.space_returned()


def _record_count(chunk: bytes) -> int:
    """Returns the number of records in an encoded chunk, from the length of its first msgpack array."""
    head = chunk[1]
    if head == 0xDC:
        return int.from_bytes(chunk[2:4], "big")
    if head == 0xDD:
        return int.from_bytes(chunk[2:6], "big")
    return head & 0x0F
