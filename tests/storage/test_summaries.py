"""The summaries of a store always fit its records: after writes, flushes, evictions, loads, losses and restarts (R5, S9)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule
from tests.garbage import survivors
from tests.storage.fakes import record
from tests.storage.summarized import EVERY, KEYS, NOW_MS, SMALL, TOMBSTONE, VALUE, Machine

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.ring import POSITIONS_END, SLOTS, slot_of
from ringwise.core.data.keys import HINTS, POSITION_BITS, BucketIncarnation, key_of, position_of, storage_key
from ringwise.core.data.merging import reading
from ringwise.core.data.merging.versions import Write
from ringwise.core.local.counts import SIZE_AT
from ringwise.core.repair.bucket_tree import LEAF_BITS
from ringwise.core.repair.merkle_tree import LEAF_SHIFT, leaf_of
from ringwise.storage.errors import ReadFailed
from ringwise.storage.store import StoreConfig
from ringwise.storage.summaries import catch_up, expiry_index, scrub, summaries
from ringwise.storage.summaries.bucket import SlotSummary
from ringwise.storage.summaries.listings import UNREADABLE, Listing
from ringwise.storage.summaries.rows import FrozenSummaries

LARGE = StoreConfig(sync_mode="off", cache_bytes=1)
DAY_MS = 86_400_000
writes = st.sampled_from(
    [VALUE, TOMBSTONE, None, *(Write(b"v", expiry_ms=NOW_MS + ms) for ms in (2_000, 50_000, 3 * DAY_MS))]
)


@pytest.fixture(autouse=True, scope="module")
def small_pages():
    """A slot of these tests takes several of each."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(scrub, "PAGE_KEYS", 7)
        patch.setattr(scrub, "PAGE_SLOTS", 8_192)
        patch.setattr(catch_up, "JOB_ROWS", 7)
        patch.setattr(expiry_index, "ROW_KEYS", 3)
        patch.setattr(summaries, "SETTLE_RUN", 2)
        patch.setattr(summaries, "ASIDE_MAX", 5)
        yield


class Histories(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.machine = Machine(replace(SMALL, scrub_interval_ms=1))
        self.wall_ms = NOW_MS
        self.is_asking = False

    @rule(key=st.sampled_from(KEYS), framed=st.booleans(), number=st.sampled_from((0, 0, 1, 20)), write=writes)
    def write(self, key: bytes, framed: bool, number: int, write: Write | None) -> None:
        self.machine.write(key, framed, number, write)

    @rule(keys=st.lists(st.sampled_from(KEYS), min_size=5, max_size=30), write=writes)
    def write_many(self, keys: list[bytes], write: Write | None) -> None:
        for key in keys:
            self.machine.write(key, write=write)

    @precondition(lambda self: not self.is_asking)
    @rule(after_ms=st.sampled_from((0, 3_000, 60_000)))
    def ask_what_is_due(self, after_ms: int) -> None:
        self.wall_ms += after_ms
        self.is_asking = True
        self.machine.store.scrub(self.wall_ms)
        self.machine.ask_due(self.wall_ms, lambda *_: setattr(self, "is_asking", False))

    @rule(key=st.sampled_from(KEYS))
    def doubt(self, key: bytes) -> None:
        self.machine.store._summaries.doubt(slot_of(key))

    @rule(ticks=st.integers(1, 40))
    def run_for_a_while(self, ticks: int) -> None:
        for _ in range(ticks):
            self.background(0.05, 20.0)
            self.job()
            self.result()

    @rule(budget_ms=st.sampled_from((0.0, 0.05, 5.0)), after_ms=st.sampled_from((0.0, 20.0, 70_000.0)))
    def background(self, budget_ms: float, after_ms: float) -> None:
        self.machine.time_ms += after_ms
        self.machine.store.background(budget_ms)

    @rule()
    def job(self) -> None:
        if self.machine.worker.jobs:
            self.machine.worker.run()

    @rule()
    def result(self) -> None:
        if self.machine.worker.results:
            self.machine.worker.deliver()

    @rule(count=st.integers(1, 40))
    def fold(self, count: int) -> None:
        self.machine.store.fold(count)

    @rule(key=st.sampled_from(KEYS), leaves=st.sampled_from((1, 3, 64, 64 * 400)), limit=st.sampled_from((1, 3, 500)))
    def list(self, key: bytes, leaves: int, limit: int) -> None:
        first = leaf_of(slot_of(key), key)
        end = min(SLOTS << LEAF_BITS, first + leaves)
        self.machine.store.digests(first << LEAF_SHIFT, end << LEAF_SHIFT, limit, b"", lambda *_: None)

    @rule(fail=st.booleans())
    def disk(self, fail: bool) -> None:
        self.machine.engine.fail_reads = fail

    @rule()
    def restart(self) -> None:
        self.machine.open()
        self.is_asking = False

    @rule(numbers=st.sampled_from(((0,), (1,), (0, 1), (0, 1, 20))))
    def flush_buckets(self, numbers: tuple[int, ...]) -> None:
        self.machine.flush(*numbers)

    @rule()
    def bucket_is_created(self) -> None:
        """With a new number."""
        machine = self.machine
        bucket = machine.buckets[machine.next_number] = BucketIncarnation(machine.next_number, 1)
        machine.next_number += 1
        machine.store.set_live_buckets(machine.live, [bucket.prefix], [])

    @rule(which=st.integers(0, 99))
    def bucket_is_dropped(self, which: int) -> None:
        machine = self.machine
        created = [number for number in machine.buckets if number > 20]
        if created:
            del machine.buckets[created[which % len(created)]]
            machine.store.set_live_buckets(machine.live, [], machine.void)

    @rule(keys=st.lists(st.sampled_from(KEYS), min_size=1, max_size=10), which=st.integers(0, 99))
    def write_to_the_created(self, keys: Sequence[bytes], which: int) -> None:
        created = [number for number in self.machine.buckets if number > 20]
        for key in keys if created else []:
            self.machine.write(key, number=created[which % len(created)])

    @rule()
    def settle(self) -> None:
        self.machine.engine.fail_reads = False
        self.machine.time_ms += 70_000.0
        self.machine.work()
        assert 0 not in self.machine.store.tree.ready

    @invariant()
    def the_summaries_are_those_of_the_records(self) -> None:
        # Only sometimes, because `check` folds all changes, and some mistakes show only while changes wait.
        if not self.machine.stamp % 3:
            self.machine.check()
            assert not self.machine.store.mended

    def teardown(self) -> None:
        self.settle()
        self.machine.check()
        assert not self.machine.store.mended
        self.machine.flush_memtable()
        end_ms = self.wall_ms + 4 * DAY_MS
        dead = {row_key for row_key, each in self.machine.live_records().items() if reading.is_dead(each, end_ms)}
        assert self.machine.due(end_ms)[0] == dead


def test_the_scrub_leaves_no_page_to_the_garbage_collector():
    machine = Machine(SMALL)
    machine.write(b"key:0")
    machine.flush_memtable()
    machine.store._summaries.doubt(slot_of(b"key:0"))
    assert survivors(Listing, machine.work) == 0 and 0 not in machine.store.tree.ready


def test_a_node_that_stood_still_during_a_page_of_the_scrub_goes_on_soon() -> None:
    machine = Machine(replace(SMALL, scrub_interval_ms=1))
    machine.write(b"key:0")
    machine.flush_memtable()
    machine.store.scrub(NOW_MS)
    while not machine.store._listings.is_busy:
        machine.time_ms += 20.0
        machine.store.background(1.0)
    machine.time_ms += 70_000.0
    machine.worker.drain()
    machine.store._summaries.doubt(slot_of(b"key:0"))
    machine.work()
    assert 0 not in machine.store.tree.ready


def test_rows_that_are_written_in_each_tick_are_hashed_and_settled_seldom(monkeypatch) -> None:
    machine, calls = Machine(LARGE), Counter()
    machine.work()

    def counted(function):
        return lambda given: calls.update([function]) or function(given)

    for name in ("lifetime", "xxh3_64_intdigest"):
        monkeypatch.setattr(summaries, name, counted(getattr(summaries, name)))
    for tick in range(50):
        for key in KEYS[:5]:
            machine.write(key, write=Write(b"v", expiry_ms=NOW_MS + DAY_MS))
        if tick == 25:  # what it takes up and leaves in the journal is put aside again
            machine.store.fold(1)
        machine.ask_due(NOW_MS, lambda *_: None)  # as collection does, just before the slice
        machine.worker.drain()
        machine.time_ms += 10.0
        machine.store.background(1.0)
    assert len(calls) == 2 and max(calls.values()) < 5 * 50 * 1.5  # each write would take three hashes
    machine.check()


@pytest.mark.parametrize("framed", [False, True])
def test_the_journal_keeps_no_record_of_a_row_that_is_put_aside(framed) -> None:
    machine, expiring = Machine(LARGE), Write(b"v", expiry_ms=NOW_MS + DAY_MS)
    for _ in range(2):
        machine.write(KEYS[0], framed, write=expiring)
        machine.store.settle(0)
    for write in (expiring, None, VALUE):
        machine.write(KEYS[0], framed, write=write)
        assert not machine.store._summaries.written_records
    machine.check()


def test_a_bucket_is_flushed_twice_while_changes_wait() -> None:
    machine = Machine()
    for number in (0, 0, 1):
        machine.write(KEYS[0], number=number)
    machine.check()
    machine.flush(0)
    machine.write(KEYS[0])
    machine.store.fold(1)
    machine.flush(0)
    machine.check()
    machine.work()
    machine.check()


TestHistories = Histories.TestCase
TestHistories.settings = settings(max_examples=40, stateful_step_count=50, deadline=None)


def test_a_listing_sets_a_wrong_leaf_right() -> None:
    machine = Machine()
    machine.work()
    for key in KEYS:
        machine.write(key)
    machine.check()
    leaf = leaf_of(slot_of(KEYS[3]), KEYS[3])
    machine.store.tree.add(machine.bucket.prefix, leaf, 99)
    results: list[object] = []
    assert machine.store.digests(
        leaf << LEAF_SHIFT, (leaf + 1) << LEAF_SHIFT, 100, b"", lambda *page: results.append(page)
    )
    machine.worker.drain()
    machine.check()
    slot, row_key = machine.row(KEYS[3])
    present = machine.store.find(slot, row_key)
    assert present and results == [([(row_key, present[:8])], (leaf + 1) << LEAF_SHIFT)] and machine.store.mended == 1


def test_pages_of_a_listing_are_complete_together() -> None:
    machine = Machine()
    for key in KEYS:
        machine.write(key)
    machine.work()
    for key in KEYS[::7]:
        machine.write(key)
    digests: dict[bytes, bytes] = {}
    ends = [0]

    def then(page: list[tuple[bytes, bytes]] | None, upto: int) -> None:
        assert page is not None
        assert all(ends[-1] <= position_of(slot_of_row(row_key), key_of(row_key)) < upto for row_key, _ in page)
        digests.update(page)
        ends.append(upto)

    while ends[-1] < POSITIONS_END:
        assert machine.store.digests(ends[-1], POSITIONS_END, 7, b"", then)
        machine.worker.drain()
    assert digests == {row_key: value[:8] for row_key, value in machine.live_records().items()} and len(digests) == len(
        KEYS
    )


def test_a_listing_of_some_slots_has_all_their_rows_and_leaves_the_tree_alone() -> None:
    machine = Machine()
    for key in KEYS:
        machine.write(key)
    machine.work()
    for key in KEYS[::7]:  # some are in memory, others on disk
        machine.write(key)
    machine.work()
    wanted = bytes(slot % 3 == 0 for slot in range(SLOTS))
    digests: dict[bytes, bytes] = {}
    ends = [0]

    def then(page: list[tuple[bytes, bytes]] | None, upto: int) -> None:
        assert page is not None
        digests.update(page)
        ends.append(upto)

    while ends[-1] < POSITIONS_END:
        assert machine.store.digests(ends[-1], POSITIONS_END, 7, wanted, then)
        machine.worker.drain()
    expected = {
        row_key: value[:8] for row_key, value in machine.live_records().items() if slot_of_row(row_key) % 3 == 0
    }
    assert digests == expected and 0 < len(digests) < len(KEYS)
    machine.check()
    assert not machine.store.mended


def test_an_unreadable_record_differs_from_every_other() -> None:
    machine = Machine()
    machine.write(KEYS[0])
    machine.store._flush_due = True
    machine.work()
    machine.open()
    get_many = machine.engine.get_many

    def fail(_: object) -> list[bytes]:
        raise ReadFailed("bad block")

    machine.engine.get_many = fail  # type: ignore[method-assign,assignment]
    machine.work()
    results: list[object] = []
    slot, row_key = machine.row(KEYS[0])
    machine.store.digests(
        slot << POSITION_BITS, (slot + 1) << POSITION_BITS, 9, b"", lambda page, _: results.append(page)
    )
    machine.worker.drain()
    assert results == [[(row_key, UNREADABLE)]]
    machine.engine.get_many = get_many  # type: ignore[method-assign]
    machine.store.put(slot, row_key, None, record(b"healed"))  # as core/local/record_loader.py does
    assert not machine.store.tree.ready[slot]
    machine.time_ms += 70_000.0
    machine.work()
    machine.check()
    assert machine.store.tree.ready[slot] and machine.store.tree.roots[slot]


def stored(config: StoreConfig = LARGE) -> Machine:
    """All keys in two buckets, on the disk alone."""
    machine = Machine(config)
    for key in KEYS:
        machine.write(key)
        machine.write(key, number=1)
    machine.flush_memtable()
    machine.open()
    return machine


def test_a_start_has_its_summaries_at_once_and_reads_only_the_records_that_the_log_replaces() -> None:
    machine = stored()
    assert all(machine.store.tree.ready) and machine.store.counts(machine.bucket.prefix, EVERY).keys == len(KEYS)
    machine.write(KEYS[0], write=TOMBSTONE)
    machine.worker.drain()
    machine.write(b"new")
    machine.worker.drain()
    machine.open()
    asked = machine.count_reads()
    assert machine.store.tree.ready.count(0) == 2
    machine.work()
    assert sorted(asked) == sorted(storage_key(*machine.row(key)) for key in (KEYS[0], b"new"))
    assert machine.store.counts(machine.bucket.prefix, EVERY)[:2] == (len(KEYS) + 1, len(KEYS))
    machine.check()


def test_a_flush_writes_only_the_summaries_that_have_changed() -> None:
    machine = stored()
    before = dict(machine.medium.summaries)
    machine.write(KEYS[0])
    machine.worker.drain()
    machine.flush_memtable()
    assert sum(before.get(key) is not row for key, row in machine.medium.summaries.items()) == 2, "a slot and the head"


def test_a_flushed_bucket_leaves_the_trees_and_the_disk_without_a_read() -> None:
    machine = stored()
    asked, rows = machine.count_reads(), len(machine.medium.summaries) - 1
    machine.flush(0)
    assert all(machine.store.tree.ready) and any(machine.store.tree.roots)
    machine.check()
    machine.flush_memtable()
    assert not asked and len(machine.medium.summaries) - 1 == rows // 2


def test_a_scan_of_a_small_bucket_asks_the_engine_only_for_its_slots() -> None:
    machine = stored()
    machine.write(b"only", number=20)
    machine.worker.drain()
    asked, rows, pages = [], machine.engine.rows, []
    machine.engine.rows = lambda *arguments: asked.append(arguments[4].count(1)) or rows(*arguments)
    machine.store.names(machine.buckets[20].prefix, 0, POSITIONS_END, 10, lambda *page: pages.append(page))
    machine.worker.drain()
    assert asked == [1] and pages == [([(position_of(slot_of(b"only"), b"only"), b"only")], POSITIONS_END)]


@pytest.mark.parametrize("fault", ["none are stored", "an older release has flushed", "a row is missing"])
def test_summaries_that_are_not_those_of_the_records_are_made_anew_once(fault, monkeypatch) -> None:
    monkeypatch.setattr(scrub, "WORTH_A_FLUSH", 10)
    machine = stored()
    old = dict(machine.medium.summaries)
    machine.write(KEYS[0], write=TOMBSTONE)
    machine.worker.drain()
    machine.flush_memtable()
    if fault == "a row is missing":
        del machine.medium.summaries[sorted(machine.medium.summaries)[-2]]
    else:
        machine.medium.summaries = {} if fault == "none are stored" else old
    machine.open()
    assert not any(machine.store.tree.ready) and machine.store.counts(machine.bucket.prefix, EVERY) is None
    machine.work()
    machine.open()
    assert all(machine.store.tree.ready)
    machine.check()
    assert machine.due(NOW_MS + 5_000)[0] == {machine.row(KEYS[0])[1]}


def scrubbed(machine: Machine, wall_ms: int) -> list[tuple[int, bytes]]:
    """Runs a pass, and returns the damaged rows."""
    damaged = []
    for _ in range(1_000):
        damaged += machine.store.scrub(wall_ms)
        if machine.store.backlog.scrubbed_ms == wall_ms:
            return damaged
        machine.time_ms += 20.0
        machine.store.background(1.0)
        machine.worker.drain()
    raise AssertionError(machine.store.backlog)


def test_the_scrub_mends_a_wrong_summary_finds_damage_and_rests_for_a_day() -> None:
    machine = stored()
    machine.store._summaries.add(slot_of(KEYS[1]), machine.bucket.prefix, SlotSummary(5, 5, 1))
    key = storage_key(*machine.row(KEYS[0]))
    intact = machine.medium.records[key]
    machine.medium.damage(key)
    assert scrubbed(machine, NOW_MS) == [machine.row(KEYS[0])] and machine.store.mended == 1
    machine.medium.records[key] = intact
    machine.check()
    machine.flush_memtable()
    machine.open()
    asked = machine.count_reads()
    machine.store.scrub(NOW_MS + DAY_MS - 1)
    machine.work()
    assert machine.store.backlog.scrubbed_ms == NOW_MS and not asked
    assert not scrubbed(machine, NOW_MS + DAY_MS) and len(asked) == 2 * len(KEYS)


def test_a_damaged_record_that_the_cache_has_is_written_again() -> None:
    machine = Machine(StoreConfig(sync_mode="off"))
    machine.write(KEYS[0])
    machine.flush_memtable()
    before = dict(machine.medium.records)
    machine.medium.damage(storage_key(*machine.row(KEYS[0])))
    scrubbed(machine, NOW_MS)
    machine.work()
    assert machine.medium.records == before
    machine.check()


def test_the_expiry_index_reads_the_dead_records_and_no_others() -> None:
    machine = stored()
    for key, write in zip(KEYS, (TOMBSTONE, Write(b"v", expiry_ms=NOW_MS + 9_000), VALUE), strict=False):
        machine.write(key, write=write)
        machine.worker.drain()
    machine.flush_memtable()
    machine.open()
    asked, (deleted, expiring) = machine.count_reads(), (machine.row(key)[1] for key in KEYS[:2])
    assert machine.due(NOW_MS + 2_000) == ({deleted}, 1)
    assert machine.due(NOW_MS + 2_500) == (set(), 0), "it is due again after a pause"
    assert machine.due(NOW_MS + 9_000) == ({deleted, expiring}, 2) and len(asked) == 3
    for key in KEYS[:2]:
        machine.write(key, write=None)
        machine.worker.drain()
    assert machine.due(NOW_MS + 60_000) == (set(), 2) and machine.due(NOW_MS + 9 * DAY_MS) == (set(), 0)
    machine.flush_memtable()
    assert not any(key.startswith(b"\xfed") for key in machine.medium.summaries)


def test_a_session_that_is_refreshed_has_one_entry() -> None:
    machine = Machine(StoreConfig(sync_mode="off"))
    machine.due(NOW_MS)
    for second in range(20):
        machine.write(b"session", write=Write(b"v", expiry_ms=NOW_MS + 60_000 + 1_000 * second))
        machine.flush_memtable()
    assert machine.due(NOW_MS + 78_000) == (set(), 1)
    assert machine.due(NOW_MS + 79_000) == ({machine.row(b"session")[1]}, 1)


def test_hints_are_in_no_tree() -> None:
    machine = Machine()
    machine.work()
    other = HINTS.row_key(b"hint")
    machine.store.put(slot_of(b"hint"), other, b"", record(b"v"))
    machine.store.fold(10)
    assert not any(machine.store.tree.roots)


def test_a_listing_begins_again_if_a_flush_has_ended_meanwhile() -> None:
    machine = Machine(StoreConfig(sync_mode="off", memtable_bytes=1, cache_bytes=1, segment_bytes=2_000))
    key = KEYS[0]
    machine.write(key)
    machine.work()
    machine.open()
    machine.work()
    slot, worker = slot_of(key), machine.worker
    results: list[object] = []
    machine.store.digests(
        slot << POSITION_BITS, (slot + 1) << POSITION_BITS, 9, b"", lambda page, _: results.append(page)
    )
    worker.run()
    worker.deliver()  # the row keys
    worker.run()  # reads the old record; the result is not delivered yet
    machine.write(key)
    worker.run()
    worker.deliver(1)  # loaded, and written
    for _ in range(100):
        machine.time_ms += 20.0
        machine.store.background(100.0)
        if worker.jobs:
            worker.run()
            worker.deliver(1)
    assert machine.medium.flushes == 2 and not any(map(any, machine.store.layers())) and not results
    worker.drain()
    row_key = machine.row(key)[1]
    assert results == [[(row_key, machine.live_records()[row_key][:8])]]
    machine.check()


def test_a_listing_is_complete_while_a_flush_moves_to_the_cache() -> None:
    machine = Machine(StoreConfig(sync_mode="off", memtable_bytes=1, cache_bytes=1, segment_bytes=2_000))
    cold, leaving = KEYS[30], KEYS[31]
    machine.write(cold)
    machine.work()
    machine.open()
    machine.work()
    store, worker, slot = machine.store, machine.worker, slot_of(cold)
    machine.write(leaving)
    worker.drain()
    rows = [machine.row(key)[1] for key in (cold, leaving)]
    assert rows[1] in store.tables[slot]
    while store._reads.flushes == 0:
        machine.time_ms += 20.0
        store.background(0.0)
        if worker.jobs:
            worker.run()
            worker.deliver()
    assert any(rows[1] in layer[slot] for layer in store.layers()), (
        "the flush has ended, and its records are still in memory"
    )
    worker.drain()
    results: list[object] = []
    store.digests(slot << POSITION_BITS, (slot + 1) << POSITION_BITS, 9, b"", lambda page, _: results.append(page))
    worker.run()
    worker.deliver()  # the row keys
    while any(map(any, store.layers())):
        machine.time_ms += 20.0
        store.background(100.0)
    worker.drain()
    assert len(results) == 1 and sorted(results[0]) == sorted(
        (row_key, machine.live_records()[row_key][:8]) for row_key in rows
    )  # type: ignore[call-overload]
    machine.check()


def test_a_doubted_slot_that_the_scrub_has_passed_is_made_anew_at_once() -> None:
    machine = stored()
    machine.medium.summaries.clear()
    machine.open()
    store, first = machine.store, min(slot_of(key) for key in KEYS)
    while not store.tree.ready[first]:
        machine.time_ms += 20.0
        store.background(1.0)
        machine.worker.drain()
    assert 0 in store.tree.ready, "the scrub goes on"
    store._summaries.doubt(first)
    begun_ms = machine.time_ms
    machine.work()
    assert machine.time_ms - begun_ms < scrub.UNREADABLE_AGAIN_MS / 2 and all(store.tree.ready)
    machine.check()


def test_a_hint_that_is_removed_unread_leaves_the_slots_ready() -> None:
    machine = stored()
    machine.store.put(slot_of(b"hint"), HINTS.row_key(b"hint"), b"checksum", b"")
    assert all(machine.store.tree.ready)


def test_a_start_with_a_full_memtable_catches_up_before_it_flushes() -> None:
    machine = stored()
    for key in KEYS:
        machine.write(key)
        machine.worker.drain()
    machine.config = replace(LARGE, memtable_bytes=machine.store.memtable_bytes // 2)
    machine.open()
    flushes = machine.medium.flushes
    assert machine.store.pressure >= 1.9
    while machine.medium.flushes == flushes:
        machine.store.background(1.0)
        machine.worker.drain()
        assert not any(machine.store.backlog.unknown)
    machine.check()


def test_a_busy_store_is_not_damaged(monkeypatch) -> None:
    machine = stored()
    with monkeypatch.context() as patch:
        patch.setattr("ringwise.storage.walks.walk.WAITING_MAX", 0)
        machine.store.scrub(NOW_MS)
        machine.time_ms += 20.0
        machine.store.background(1.0)
        assert machine.store.scrub(NOW_MS) == [] and machine.store.backlog.scrub_share == 0
    assert scrubbed(machine, NOW_MS) == []


def test_a_dead_record_is_found_again_after_the_clock_was_ahead() -> None:
    machine = stored()
    scrubbed(machine, NOW_MS)
    machine.write(KEYS[0], write=TOMBSTONE)
    machine.work()
    machine.check()
    machine.store.scrub(NOW_MS + 3_600_000)
    assert machine.due(NOW_MS + 3_600_000)[0] and not machine.due(NOW_MS + 20_000)[0]
    scrubbed(machine, NOW_MS + 20_000)
    assert machine.due(NOW_MS + 21_000)[0] == {machine.row(KEYS[0])[1]}


def test_a_flush_leaves_a_start_few_rows_to_catch_up_with(monkeypatch) -> None:
    monkeypatch.setattr("ringwise.storage.store.MEMTABLE_ROWS_MAX", 40)
    machine = Machine(LARGE)
    for keys, flushes in (KEYS[:20] * 5, 0), (KEYS, 1):
        for key in keys:
            machine.write(key)
        machine.work()
        assert machine.medium.flushes == flushes


@pytest.mark.parametrize("is_flushed", [False, True])
def test_a_scan_judges_the_records_in_the_pass_that_lists_them(is_flushed) -> None:
    machine = stored()
    machine.write(KEYS[0], write=TOMBSTONE)
    machine.write(KEYS[1], write=None)
    machine.worker.drain()
    machine.medium.damage(storage_key(*machine.row(KEYS[2])))
    asked, pages = machine.count_reads(), []
    machine.store.judge(
        machine.bucket.prefix,
        0,
        POSITIONS_END,
        99,
        lambda each: b"?" if each is None else each[:8],
        lambda *page: pages.append(page),
    )
    machine.worker.run()
    if is_flushed:
        walked = machine.worker.results.pop()
        machine.flush_memtable()
        machine.worker.results.append(walked)
    machine.worker.drain()
    row_keys = [machine.row(key)[1] for key in KEYS if key != KEYS[1]]
    expected = {row_key: machine.record_of(row_key)[:8] for row_key in row_keys} | {machine.row(KEYS[2])[1]: b"?"}
    assert dict(pages[0][0]) == expected and bool(asked) == is_flushed


def test_a_call_that_settles_ends_in_time_although_few_records_are_large(monkeypatch):
    machine, lifetime = Machine(LARGE), summaries.lifetime
    machine.work()
    for key in KEYS[:3]:
        machine.write(key, write=Write(bytes(summaries.LARGE_BYTES), expiry_ms=NOW_MS + DAY_MS))
    kept = machine.store._summaries
    kept.fold()

    def slowly(record):
        machine.time_ms += 10
        return lifetime(record)

    monkeypatch.setattr(summaries, "lifetime", slowly)
    assert [kept.settle(100) for _ in range(3)] == [False, False, True]


def test_the_copy_for_a_flush_keeps_its_leaves_while_writes_go_on() -> None:
    machine = Machine(LARGE)
    slot = slot_of(KEYS[0])
    machine.write(KEYS[0])
    machine.check()
    bucket = machine.store.tree.buckets[machine.bucket.prefix]
    frozen, before = bucket.freeze(), bucket.packed_leaves(slot)
    machine.write(KEYS[0])
    machine.check()
    assert int.from_bytes(frozen.to_flush(slot)[0]) == before != bucket.packed_leaves(slot)
    assert list(bucket.changed) == [slot]


def test_a_slot_whose_leaves_were_corrected_to_zero_shares_no_later_write() -> None:
    machine = Machine(LARGE)
    slot = slot_of(KEYS[0])
    machine.write(KEYS[0])
    machine.check()
    bucket = machine.store.tree.buckets[machine.bucket.prefix]
    bucket.add(slot, SlotSummary().minus(bucket.of(slot)))
    machine.write(KEYS[0])
    machine.store.settle(1)
    assert bucket.leaves_of(slot) and not bucket.leaves_of(slot + 1)


def test_sizes_that_were_stored_without_row_keys_are_corrected_after_the_start(monkeypatch):
    machine = stored()
    scrubbed(machine, NOW_MS)
    for slot, row_key in map(machine.row, KEYS):
        machine.store._summaries.add(slot, machine.bucket.prefix, SlotSummary(0, 0, -len(row_key) << SIZE_AT))
    runs = FrozenSummaries.runs

    def of_release_0_5(frozen):
        frozen._head.counts_row_keys = False
        return runs(frozen)

    with monkeypatch.context() as patch:
        patch.setattr(FrozenSummaries, "runs", of_release_0_5)
        machine.flush_memtable()
    machine.open()
    machine.write(KEYS[0], write=None)
    assert not scrubbed(machine, NOW_MS + 1) and not machine.store.mended
    machine.check()
