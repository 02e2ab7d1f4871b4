"""A store drops whole slots in one step, and a crash at any point leaves all of their rows or none (T4)."""

from __future__ import annotations

import random
from contextlib import closing
from unittest.mock import Mock, patch

import pytest
from sim.engine import ModelEngine
from tests.storage.fakes import ManualWorker, MemoryDisk, chunk, record
from tests.storage.flushing import flush
from tests.storage.pages.paged_store import PagedStore
from tests.storage.summarized import EVERY, NOW_MS, Machine

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.ring import ALL_SLOTS, POSITIONS_END, slot_of
from ringwise.core.data.keys import HINTS, BucketIncarnation, first_incarnation, key_of, storage_key
from ringwise.core.data.merging.versions import Write
from ringwise.core.operations.hashes import hash_set
from ringwise.core.peers.chunks import encode_chunk
from ringwise.storage.engine import SUMMARY_KEYS
from ringwise.storage.engines.engines import Engines
from ringwise.storage.memtable import dropped_rows, purge, slot_drops
from ringwise.storage.store import Store, StoreConfig

ROOMY = StoreConfig(sync_mode="off")
SLOT = slot_of(b"gone")
GONE, KEPT = [b"{gone}%d" % number for number in range(5)], [b"{kept}%d" % number for number in range(5)]
EXPIRED = Write(b"v", expiry_ms=NOW_MS + 1)


@pytest.fixture(autouse=True)
def few_jobs(monkeypatch):
    monkeypatch.setattr(purge, "SLOTS_OF_A_JOB", ALL_SLOTS // 2)


def failing_purges():
    return patch.object(ModelEngine, "drop", side_effect=OSError("no space left on device"))


class Donor(Machine):
    """It has rows of two buckets in two slots: in the engine, in the cache, and only in the memtable and the log."""

    def __init__(self):
        super().__init__(ROOMY)
        self.approved = []
        for key in GONE[:3] + KEPT[:3]:
            self.write(key)
            self.write(key, number=1, write=EXPIRED)
        self.flush_memtable()
        self.due(NOW_MS + 2_000)
        for key in GONE[2:] + KEPT[2:]:
            self.write(key)

    def drop(self, *slots):
        self.store.drop_slots(slots or [SLOT], lambda some: self.approved.extend(some) or some)

    def tick(self):
        self.time_ms += 20.0
        self.store.background(100.0)
        if self.worker.jobs:
            self.worker.run()
        elif self.worker.results:
            self.worker.deliver()

    def until(self, is_done):
        for _ in range(500):
            if is_done():
                return
            self.tick()
        raise AssertionError("it does not happen")

    def begin_a_flush(self):
        """Asks for one that is no checkpoint."""
        self.store._flush_due = True

    def finish(self):
        self.until(lambda: not self.store.is_dropping)
        self.work()

    def get(self, key, number=0):
        row = self.row(key, number)
        while (found := self.store.find(*row)) is None:
            self.store.load(*row, lambda: None)
            self.store.end_turn()
            self.worker.drain()
        return found

    def put(self, key, value):
        row, old = self.row(key), self.get(key)
        self.replace(*row, old, new := record(value, old))
        return new

    def listed(self):
        pages = [([], 0)]
        while pages[-1][1] < POSITIONS_END:
            self.store.search(pages[-1][1], POSITIONS_END, 100, EVERY, bool, lambda *page: pages.append(page))
            self.worker.drain()
        return {key_of(row_key) for rows, _ in pages for row_key, _ in rows}

    def has_only(self, keys):
        self.check()
        assert {key_of(row_key) for row_key in self.live_records()} == self.listed() == {*keys}
        assert not any(self.get(key) for key in GONE if key not in keys)
        assert not self.store.mended


def test_a_drop_removes_the_rows_of_its_slot_and_their_summaries():
    donor = Donor()
    assert donor.store.counts_by_slot(donor.buckets[1].prefix)[1][SLOT] == 3
    donor.drop()
    donor.until(lambda: not donor.store.is_dropping)
    assert donor.store.tree.ready[SLOT] and not donor.store.tree.roots[SLOT]
    donor.has_only(KEPT)
    assert {slot_of_row(row_key) for row_key in donor.due(NOW_MS + 60_000)[0]} == {slot_of(b"kept")}
    assert not any(donor.store.remains([donor.row(key, 1)[1] for key in GONE]))


def test_the_rows_are_absent_from_the_step_of_the_approval():
    donor = Donor()
    donor.drop()
    donor.until(lambda: donor.approved)
    assert storage_key(*donor.row(GONE[0])) in donor.medium.records
    assert not any(map(donor.get, GONE))
    assert donor.listed() == {*KEPT}
    assert donor.store.peek_many([SLOT], [donor.row(GONE[0])[1]]) == [b""]


def test_a_slot_stays_unless_it_is_approved():
    donor = Donor()
    donor.store.drop_slots([SLOT], lambda _: [])
    donor.finish()
    donor.has_only(GONE + KEPT)


@pytest.mark.parametrize("ticks", range(12))
def test_a_crash_leaves_the_whole_slot_or_nothing_of_it(ticks):
    donor = Donor()
    donor.drop()
    for _ in range(ticks):
        donor.tick()
    is_durable = dropped_rows.KEY in donor.medium.summaries
    assert is_durable or donor.store.is_dropping
    donor.open()
    assert [bool(donor.get(key)) for key in GONE] == [not is_durable] * len(GONE)
    donor.finish()
    donor.has_only(KEPT if is_durable else GONE + KEPT)


@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("ticks", [0, 2, 4])
def test_a_write_after_the_drop_stays_even_if_a_flush_is_due(ticks, crashes):
    donor = Donor()
    donor.drop()
    donor.until(lambda: donor.approved)
    for _ in range(ticks):
        donor.tick()
    new = donor.put(GONE[0], b"later")
    if crashes:
        donor.until(lambda: dropped_rows.KEY in donor.medium.summaries)
        donor.open()
    donor.begin_a_flush()
    donor.finish()
    donor.flush_memtable()
    donor.open()
    donor.work()
    assert donor.get(GONE[0]) == new
    donor.has_only([GONE[0], *KEPT])


def test_a_slot_that_is_written_just_before_the_drop_is_left_out():
    donor = Donor()
    donor.drop()
    donor.until(lambda: donor.store.is_flushing)
    donor.put(GONE[0], b"later")
    donor.finish()
    assert not donor.approved
    donor.has_only(GONE + KEPT)


def test_other_flushes_go_on_while_the_purge_fails_but_a_checkpoint_waits():
    donor, seen = Donor(), []
    with failing_purges():
        donor.drop()
        donor.until(lambda: any(each.name == "space_kept" for each in donor.conditions.all()))
        flushes = donor.medium.flushes
        donor.begin_a_flush()
        donor.until(lambda: donor.medium.flushes > flushes)
        donor.store.checkpoint(lambda: {key[:2] for key in donor.medium.records}, seen.append)
        for _ in range(20):
            donor.tick()
        assert not seen and not donor.get(GONE[0])
    donor.until(lambda: seen)
    assert seen == [{slot_of(b"kept").to_bytes(2)}]


def test_a_checkpoint_that_waits_already_comes_before_the_drop():
    donor, seen = Donor(), []
    donor.flush_memtable()
    donor.drop()
    donor.store.checkpoint(lambda: dropped_rows.KEY in donor.medium.summaries, seen.append)
    donor.finish()
    assert seen == [False] and donor.approved


def test_a_replay_takes_the_hidden_rows_for_absent():
    donor = Donor()
    with failing_purges():
        donor.drop()
        donor.until(lambda: any(each.name == "space_kept" for each in donor.conditions.all()))
        flushes = donor.medium.flushes
        donor.begin_a_flush()
        donor.until(lambda: donor.medium.flushes > flushes and not donor.store.is_flushing)
        slot, row_key = donor.row(GONE[0])
        donor.store.append([encode_chunk([slot], [row_key], [bytes(9)], [new := record(b"logged as a delta is")])])
        donor.open()
        donor.until(lambda: donor.store.tree.ready[SLOT])
    assert donor.get(GONE[0]) == new
    donor.time_ms += purge.PAUSE_MS
    donor.finish()
    donor.has_only([GONE[0], *KEPT])


def test_a_read_of_a_hidden_row_does_not_bring_it_back():
    donor = Donor()
    donor.open()  # The store no longer knows that memory has the whole slot.
    donor.work()
    donor.drop()
    donor.until(lambda: donor.approved and not donor.store.is_flushing)
    donor.store.load(*donor.row(GONE[0]), lambda: None)
    donor.store.end_turn()
    donor.worker.run(-1)
    done, result = donor.worker.results.pop()
    assert result[0]
    donor.until(lambda: not donor.store.is_dropping)
    done(result)
    donor.has_only(KEPT)


def test_a_drop_reads_no_record():
    donor = Donor()
    donor.work()
    donor.engine.rows = Mock(side_effect=donor.engine.rows)
    donor.drop()
    donor.finish()
    assert donor.approved and not donor.engine.rows.called


def test_a_pinned_record_goes_too():
    donor = Donor()
    donor.flush_memtable()
    donor.store.pin(donor.row(GONE[0])[1])
    donor.store._cache.resize(0)
    donor.store._cache.trim()
    donor.drop()
    donor.finish()
    donor.has_only(KEPT)


def test_hints_and_the_rows_of_memory_buckets_stay():
    donor, cache = Donor(), BucketIncarnation(2, first_incarnation("memory"))
    donor.store.set_live_buckets([*donor.live, cache.prefix], [], [])
    row_keys = [bucket.row_key(GONE[0]) for bucket in (HINTS, cache)]
    for row_key in row_keys:
        donor.replace(SLOT, row_key, b"", record(b"v"))
    donor.drop()
    donor.finish()
    assert sorted(key for key in donor.medium.records if key.startswith(SLOT.to_bytes(2))) == sorted(
        storage_key(SLOT, row_key) for row_key in row_keys
    )
    assert donor.store.counts(cache.prefix, b"").records == 1


def test_one_drop_takes_a_limited_part_of_the_btree(monkeypatch):
    monkeypatch.setattr(slot_drops, "BTREE_BYTES_MAX", 1)
    donor = Donor()
    donor.buckets[20] = BucketIncarnation(20, first_incarnation("btree"))
    donor.store.set_live_buckets(donor.live, [donor.buckets[20].prefix], [])
    donor.write(GONE[0], number=20)
    donor.store.settle(100)
    donor.drop(SLOT, slot_of(b"kept"))
    donor.finish()
    assert donor.approved == [SLOT]


def test_the_files_are_rewritten_also_after_a_crash(monkeypatch):
    donor, rewritten = Donor(), []
    monkeypatch.setattr(ModelEngine, "reclaim", lambda _, first, end: rewritten.append(end - first))
    donor.drop()
    donor.finish()
    donor.flush_memtable()
    assert rewritten == [0], "the drop is durable, and no more"
    donor.open()
    donor.until(lambda: dropped_rows.KEY not in donor.medium.summaries)
    assert sum(rewritten) == ALL_SLOTS


def large_hash(engine, path):
    paged = PagedStore(engine, path)
    paged.store.set_live_buckets([paged.row_key[:6]], [], [])
    paged.apply(hash_set, *fields(b"old"))
    paged.flush()
    assert paged.stored_pages()
    return paged


def fields(value):
    return 0, *(word for number in range(300) for word in (b"%d" % number, value * 100))


@pytest.mark.parametrize("engine", ["model", "lsm", "btree"])
@pytest.mark.parametrize("rounds", [2, 5, 7, 30])
def test_a_large_collection_goes_with_its_pages_and_its_deltas(engine, rounds, tmp_path):
    paged = large_hash(engine, tmp_path)
    paged.apply(hash_set, 0, b"field", b"only in the log")
    before = paged.find()[:8]
    paged.store.drop_slots([paged.slot], list)
    paged.work(rounds)
    paged.crash()
    if found := paged.find():
        assert rounds < 30 and found[:8] == before and paged.used_pages()
    else:
        paged.flush()
        paged.flush()
        assert not (paged.row() or paged.stored_pages())
    paged.engine.close()


def test_a_slot_with_staged_pages_is_left_out(tmp_path):
    paged, approved = large_hash("model", tmp_path), []
    paged.apply(hash_set, *fields(b"new"))
    state = paged.staged(paged.find())
    paged.store.drop_slots([paged.slot], lambda slots: approved.extend(slots) or slots)
    paged.work(20)
    assert state and not (approved or paged.store.is_dropping)


def test_pages_that_are_staged_after_the_drop_stay(tmp_path):
    paged, other, approved = large_hash("model", tmp_path), PagedStore("model", tmp_path), []
    other.apply(hash_set, *fields(b"new"))
    paged.store.drop_slots([paged.slot], lambda slots: approved.extend(slots) or slots)
    with failing_purges():
        paged.work(6)
        staged = []
        paged.store.stage(paged.slot, paged.row_key, other.find().trees, staged.append)
        paged.work(6)
    paged.work(40)
    assert approved and staged and not paged.store.is_dropping and paged.stored_pages()


@pytest.mark.parametrize("name", ["lsm", "btree"])
def test_an_engine_drops_only_the_given_slots_and_keeps_their_later_rows(name, tmp_path):
    """With so many similar values, the B-tree has a dictionary, which has to stay."""
    bucket = BucketIncarnation(1, first_incarnation(name))
    rows = {
        storage_key(slot, bucket.row_key(b"%d" % n)): b"value %d" % n * 15 for slot in (0, 5, 6, 9) for n in range(700)
    }
    slots = bytes(slot in (0, 6, 9) for slot in range(ALL_SLOTS))
    with closing(Engines(tmp_path)) as engine:
        flush(engine, rows, 1, slice_=1000)
        assert engine.drop([(bytes(6), HINTS.prefix)], 0, ALL_SLOTS, slots)
        engine.lsm._reopen(pause=False)
        engine.lsm._is_damaged = True  # The engine then remembers the ranges of void buckets, to repeat them.
        engine.reclaim(0, 0)
        later = {storage_key(6, bucket.row_key(b"later")): b"value"}
        flush(engine, later, 2)
        engine.lsm._reopen(pause=False)
    with closing(Engines(tmp_path)) as engine:
        kept = {key: value for key, value in rows.items() if key[1] == 5}
        assert dict(engine.scan(b"", SUMMARY_KEYS, 10_000)) == kept | later


def test_the_space_of_the_sstables_comes_back(tmp_path):
    bucket, now_ms = BucketIncarnation(1, 1), [0.0]
    with closing(Engines(tmp_path)) as engine:
        store = Store(MemoryDisk(), engine, worker := ManualWorker(), ROOMY, lambda: now_ms[0])
        store.set_live_buckets([bucket.prefix], [], [])
        for number, key in enumerate(GONE + KEPT):
            row = slot_of(key), bucket.row_key(key)
            store.put(*row, b"", new := record(random.Random(number).randbytes(100_000)))
            store.append([chunk((*row, b"", new))])
        store.drop_slots([SLOT], list)
        for _ in range(30):
            now_ms[0] += 100
            store.background(100.0)
            worker.drain()
        assert 500_000 < engine.table_bytes < 550_000


def test_the_hidden_rows_of_a_dropped_slot_are_not_read_in_bulk():
    donor = Donor()
    donor.drop()
    donor.until(lambda: donor.approved)
    assert donor.store.read_rows([SLOT], b"") is None
    donor.finish()
    assert not any(donor.store.read_rows([SLOT], b""))
