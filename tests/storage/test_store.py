"""The store finds every record, loses no appended write, and never returns an old record (S2, B4)."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule
from sim.engine import ModelEngine, ModelWriter
from tests.storage.fakes import BUCKET, ManualWorker, chunk, record, row
from tests.storage.machine import SMALL, Machine

from ringwise.core.cluster.document import BucketRules
from ringwise.core.cluster.ring import ALL_SLOTS, SLOTS, slot_of
from ringwise.core.data.keys import (
    HINTS,
    POSITION_BITS,
    BucketIncarnation,
    first_incarnation,
    key_of,
    position_of,
    storage_key,
)
from ringwise.core.local.late_writes import LATE
from ringwise.core.local.step_rows import row_key_of
from ringwise.core.peers.chunks import encode_chunk
from ringwise.storage.errors import ReadFailed, WritingEnded
from ringwise.storage.reclaim import LOOK_MS
from ringwise.storage.store import RETRY_MS, Store, StoreConfig, _record_count


@pytest.fixture
def machine() -> Machine:
    return Machine()


def test_a_new_store_knows_absent_keys(machine: Machine) -> None:
    assert machine.find(1) == b""
    new = machine.write(1, b"v")
    assert (machine.find(1), machine.find(2)) == (new, b"")


def test_s2_everything_appended_is_there_after_a_crash_at_every_stage_of_a_flush(machine: Machine) -> None:
    records = [machine.write(n, b"%d" % n) for n in range(8)]
    stages = 0
    while machine.store.background(0.0) or machine.worker.jobs:
        stages += 1
        assert [machine.find(n) for n in range(8)] == records
        life = Store(machine.disk, ModelEngine(machine.medium), ManualWorker(), SMALL, machine.clock_ms)
        recovered = [life.find(*row(n)) or machine.medium.records[storage_key(*row(n))] for n in range(8)]
        assert recovered == records
        if not machine.store._flush or not machine.store._flush._writing:
            machine.worker.drain()
    assert stages > 4
    assert machine.medium.flushes == 1


def test_records_stay_findable_while_a_later_memtable_fills(machine: Machine) -> None:
    old = [machine.write(n, b"old") for n in range(4)]
    machine.store.background(0.0)
    new = machine.write(0, b"new")
    machine.flush()
    assert [machine.find(n) for n in range(4)] == [new, *old[1:]]


def test_a_cold_key_is_loaded_and_its_waiters_run_in_order(machine: Machine) -> None:
    written = machine.write(1, b"v")
    machine.flush_and_forget()
    assert machine.find(1) is None
    results: list[tuple[str, bytes | None]] = []
    for name in "abc":
        assert machine.load(1, lambda name=name: results.append((name, machine.find(1))))  # type: ignore[misc]
    machine.store.end_turn()
    assert results == []
    machine.worker.drain()
    assert results == [("a", written), ("b", written), ("c", written)]


def test_an_absent_key_is_looked_up_once(machine: Machine) -> None:
    machine.write(1, b"v")
    machine.flush_and_forget()
    results: list[bytes | None] = []
    machine.load(2, lambda: results.append(machine.find(2)))
    machine.store.end_turn()
    machine.worker.drain()
    assert (results, machine.find(2)) == ([b""], b"")


def test_b4_a_loaded_record_is_there_for_its_waiter_even_if_the_cache_holds_one_only() -> None:
    machine = Machine(StoreConfig(memtable_bytes=1, cache_bytes=1))
    records = [machine.write(n, b"v%d" % n) for n in range(50)]
    machine.flush_and_forget()
    results: dict[int, bytes | None] = {}
    for n in range(50):
        machine.load(n, lambda n=n: results.update({n: machine.find(n)}))  # type: ignore[misc]
    machine.store.end_turn()
    machine.worker.drain()
    assert results == dict(enumerate(records))


def test_the_queue_of_cold_reads_is_bounded(machine: Machine) -> None:
    machine.write(1, b"v")
    machine.flush_and_forget()
    results: list[int] = []
    assert [machine.load(n % 3, partial(results.append, n)) for n in range(5)] == [True] * 4 + [False]
    machine.store.end_turn()
    machine.worker.drain()
    assert sorted(results) == [0, 1, 2, 3]
    assert machine.load(9, partial(results.append, 9))


def test_a_write_during_a_read_is_not_replaced_by_the_old_record(machine: Machine) -> None:
    machine.write(1, b"old")
    machine.flush_and_forget()
    results: list[bytes | None] = []
    machine.load(1, lambda: results.append(machine.find(1)))
    machine.store.end_turn()
    machine.worker.run(-1)  # has read the old record; its result is under way
    new = machine.write(1, b"new")
    machine.worker.drain()
    assert results == [new]
    machine.flush()
    assert machine.find(1) == new


def test_a_read_is_repeated_after_a_flush_and_an_eviction() -> None:
    machine = Machine(StoreConfig(memtable_bytes=1, cache_bytes=1))
    machine.write(1, b"old")
    machine.flush_and_forget()
    machine.worker.drain()
    results: list[bytes | None] = []
    machine.load(1, lambda: results.append(machine.find(1)))
    machine.store.end_turn()
    machine.worker.run()  # has read the old record; its result is under way
    slow = machine.worker.results.pop()
    new = machine.write(1, b"new")
    machine.write(2, b"other")  # evicts it from a cache of one
    machine.flush()
    machine.write(3, b"another")
    machine.flush()
    assert machine.find(1) is None
    slow[0](slow[1])
    assert results == [], "the engine has a newer record now"
    machine.store.end_turn()
    machine.worker.drain()
    assert results == [new]


def test_s4_a_damaged_record_is_not_taken_as_absent(machine: Machine) -> None:
    machine.write(1, b"v")
    machine.flush_and_forget()
    machine.medium.damage(storage_key(*row(1)))
    results: list[bytes | None] = []
    machine.load(1, lambda: results.append(machine.find(1)))
    machine.store.end_turn()
    machine.worker.drain()
    assert results == [None]
    new = machine.write(1, b"from a replica")
    machine.flush_and_forget()
    machine.load(1, lambda: results.append(machine.find(1)))
    machine.store.end_turn()
    machine.worker.drain()
    assert results == [None, new]


def test_a_damaged_block_fails_only_its_own_keys(machine: Machine) -> None:
    written = machine.write(1, b"v")
    machine.write(2, b"v")
    machine.flush_and_forget()
    bad = storage_key(*row(2))
    read = machine.engine.get_many

    def get_many(keys: list[bytes]) -> list[bytes]:
        if bad in keys:
            raise ReadFailed("a damaged block")
        return read(keys)

    machine.engine.get_many = get_many  # type: ignore[assignment, method-assign]
    results: list[bytes | None] = []
    machine.load(1, lambda: results.append(machine.find(1)))
    machine.load(2, lambda: results.append(machine.find(2)))
    machine.store.end_turn()
    machine.worker.drain()
    assert results == [written, None]


def test_one_flush_at_a_time_and_overload_past_twice_the_limit() -> None:
    machine = Machine(StoreConfig(memtable_bytes=2_000, cache_bytes=1_000))
    while not machine.store.background(0.0):
        machine.write(1, b"x" * 100)
    for n in range(8):
        machine.write(n, b"x" * 100)
    assert not machine.store.overloaded
    while not machine.store.overloaded:
        machine.write(2, b"x" * 100)
    assert machine.store._memtable_bytes > 4_000
    assert not machine.store.is_full, "writes that other nodes have begun must not end with an unknown outcome"
    machine.flush()
    assert not machine.store.overloaded
    assert machine.medium.flushes == 2


@pytest.mark.parametrize("removes", [False, True])
def test_a_flush_begins_early_by_a_random_share(removes: bool) -> None:
    """S5: replicas fill equally fast, and should not all flush at the same moment."""
    drawn = [0.5, 0.0, 0.25, 0.0]
    config = StoreConfig(removed_rows=100) if removes else StoreConfig(memtable_bytes=40_000)
    machine = Machine(config, lambda: drawn.pop(0))
    counts: list[int] = []
    number = 0
    for _ in range(3):
        first = number
        while not machine.store.background(0.0):
            machine.write(number, b"x" * 100)
            if removes:
                machine.remove(number)
            number += 1
            assert number < 2_000
        counts.append(number - first)
        machine.flush()
    whole = counts[1]
    assert whole == 100 or not removes
    assert counts == pytest.approx([0.5 * whole, whole, 0.75 * whole], abs=2)


def test_s5_a_frozen_memtable_counts_as_unflushed_until_the_engine_has_it():
    machine = Machine(StoreConfig(memtable_bytes=10_000))
    store = machine.store
    machine.write(1, bytes(10_000))
    frozen = store.pressure
    while not store.is_flushing:
        store.background(100.0)
    machine.write(2, bytes(3_000))
    assert store.unflushed_memtables == pytest.approx(frozen + store.pressure) and frozen > 1 > store.pressure > 0
    machine.flush()
    assert store.unflushed_memtables == store.pressure


def test_overwritten_keys_are_flushed_before_the_replay_gets_long() -> None:
    machine = Machine(StoreConfig(memtable_bytes=2_000, cache_bytes=1_000))
    while machine.store.log_offset < 3 * 2_000:
        machine.write(1, b"x" * 100)
        assert not machine.store.background(0.0) and not machine.store.overloaded
    while not machine.store.background(0.0):
        machine.write(1, b"x" * 100)
        assert machine.store.log_offset < 4 * 2_000
    machine.flush()
    assert machine.medium.flushes == 1


@pytest.mark.parametrize("how", ["expired", "deleted", "deleted before a restart"])
def test_removed_rows_give_their_space_back(how, monkeypatch):
    """Expired values are few, but large. Deleted ones are removed as small tombstones, and show by their number."""
    machine, slots = Machine(StoreConfig()), []
    monkeypatch.setattr(ModelEngine, "reclaim", lambda _, first, end: slots.extend(range(first, end)))
    staying = 400 if how == "expired" else 40

    def remove(numbers):
        for number in numbers:
            if how != "expired":
                machine.write(number, b"")
            machine.remove(number)
        if "restart" in how:
            machine.open()
        machine.flush()
        machine.time_ms += LOOK_MS
        machine.flush()
        machine.flush()

    for number in range(40 + staying):
        machine.write(number, b"x" * (50_000 if number < 40 else 100))
    remove(range(5))
    assert not slots and not machine.medium.flushes
    remove(range(5, 40))
    assert slots == list(range(ALL_SLOTS)) and machine.engine.count() == machine.cached_records == staying
    assert not any(machine.store.tables) and not machine.store.log_bytes
    machine.time_ms += LOOK_MS
    machine.flush()
    assert machine.medium.flushes == 1
    assert all(machine.find(number) == machine.records.get(number, b"") for number in range(40 + staying))


def test_an_engine_that_cannot_give_space_back_sets_a_condition(monkeypatch: pytest.MonkeyPatch) -> None:
    machine = Machine(StoreConfig())
    machine.write(1, bytes(2_000_000))
    machine.remove(1)

    def fails(_first: int, _end: int) -> None:
        raise OSError("the disk is full")

    monkeypatch.setattr(machine.engine, "reclaim", fails)
    machine.flush()
    machine.time_ms += LOOK_MS
    machine.flush()
    machine.flush()
    (condition,) = machine.conditions.all()
    assert condition.name == "space_kept" and "the disk is full" in condition.message
    machine.write(2, b"v")


def test_a_flush_waits_while_the_engine_is_behind(machine: Machine) -> None:
    machine.write(1, b"v")
    machine.engine.behind = True
    assert not machine.store.background(1.0)
    machine.engine.behind = False
    machine.flush()
    assert machine.medium.flushes == 1


def test_s5_a_flush_of_a_large_slot_is_sorted_in_slices() -> None:
    machine = Machine(StoreConfig(memtable_bytes=1, cache_bytes=10_000_000))
    slot, head = row(0)
    records = {head + b"%d" % n: record(b"%d" % n) for n in range(2_000)}  # rows of one collection
    for row_key, value in records.items():
        machine.store.put(slot, row_key, b"", value)
    machine.store.append([chunk((slot, head, b"", record(b"")))])
    slices = 0
    while machine.store.background(0.0) or machine.worker.jobs:
        slices += 1
        machine.worker.drain()
    assert slices > 2_000 / 128 * 2, "each run is written, and then moved to the cache"
    flushed = machine.engine.scan(b"", b"\xff", 10_000)
    assert flushed == sorted((storage_key(slot, row_key), value) for row_key, value in records.items())


@pytest.mark.parametrize("where", ["flush", "add", "finish"])
def test_a_flush_that_fails_is_told_and_tried_again(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, where: str
) -> None:
    """The process goes on, and loses nothing. When memory is full, it refuses writes."""

    def fails(*_: object) -> None:
        raise OSError(24, "too many open files")

    written = machine.write(1, b"v")
    with monkeypatch.context() as patched:
        patched.setattr(ModelEngine if where == "flush" else ModelWriter, where, fails)
        machine.flush()
        (condition,) = machine.conditions.all()
        assert condition.name == "flush_failed" and "too many open files" in condition.message
        assert machine.find(1) == written and not machine.store.failed
        later = machine.write(2, b"later")
        machine.flush()
        assert machine.store.overloaded, "the memtable has a limit of one byte here"
    machine.time_ms += RETRY_MS
    machine.flush()
    assert not machine.conditions.all() and machine.medium.flushes == 2
    machine.open()
    assert [machine.engine.get_many([storage_key(*row(n))]) for n in (1, 2)] == [[written], [later]]


def test_after_a_full_disk_writing_goes_on_by_itself(machine: Machine) -> None:
    machine.disk.fail_append_after = 7
    with pytest.raises(WritingEnded):
        machine.write(1, b"v")
    (condition,) = machine.conditions.all()
    assert condition.severe and "no space left" in condition.message and "free at least 64 MiB" in condition.remedy
    assert machine.store.failed and "no space left" in machine.store.failure and "free at" in machine.store.failure
    machine.time_ms += RETRY_MS
    machine.store.end_turn()
    assert machine.store.failed, "the disk is still full"
    machine.disk.fail_append_after = None
    machine.time_ms += RETRY_MS
    machine.store.end_turn()
    assert not (machine.store.failed or machine.store.failure or machine.conditions.all())
    machine.write(2, b"v")
    machine.open()
    assert [machine.find(n) for n in (1, 2)] == [machine.records[1], machine.records[2]], "the log has it all"


def test_after_a_failed_sync_only_a_restart_helps(machine: Machine) -> None:
    machine.write(1, b"v")
    machine.disk.fail_sync = True
    machine.store.end_turn()
    machine.worker.drain()
    machine.disk.fail_sync = False
    machine.time_ms += RETRY_MS
    machine.store.end_turn()
    (condition,) = machine.conditions.all()
    assert machine.store.failed and condition.severe and "start this node again" in condition.remedy


def test_s3_batch_syncs_several_turns_at_once(machine: Machine) -> None:
    machine.worker.drain()
    machine.write(1, b"a")
    first = machine.store.log_offset
    machine.store.end_turn()
    for n in range(5):
        machine.write(n, b"b")
        machine.store.end_turn()
    machine.worker.drain()
    assert (machine.store.synced, machine.disk.syncs) == (first, 1)
    machine.store.end_turn()
    machine.worker.drain()
    assert (machine.store.synced, machine.disk.syncs) == (machine.store.log_offset, 2)


def test_s3_periodic_syncs_once_a_second_and_off_never() -> None:
    machine = Machine(StoreConfig(sync_mode="periodic"))
    for _ in range(10):
        machine.write(1, b"a")
        machine.store.end_turn()
        machine.worker.drain()
        machine.time_ms += 400
    assert machine.disk.syncs == 4
    machine = Machine(StoreConfig(sync_mode="off"))
    machine.worker.drain()
    machine.write(1, b"a")
    machine.store.end_turn()
    assert machine.worker.jobs == []


@pytest.mark.parametrize("sync_mode", ["periodic", "batch"])
def test_r6_a_disk_is_slow_after_a_run_of_slow_syncs_until_a_quick_one(sync_mode) -> None:
    machine = Machine(StoreConfig(sync_mode=sync_mode))
    machine.worker.drain()

    def told_after(ms, ends=True):
        machine.write(1, b"%d" % machine.time_ms)
        machine.store.sync_soon()
        machine.store.end_turn()
        machine.time_ms += ms
        if ends:
            machine.worker.drain()
        machine.store.end_turn()
        return round(machine.store.slow_sync_ms)

    assert not any(map(told_after, [900, 5, 900, 5, *[50] * 30, 300, 300, 300]))
    assert [*map(told_after, [300, 3_000, 200, 5])] == [300, 3_000, 200, 0]
    assert told_after(1_000, ends=False) == 1_000
    machine.worker.drain()
    machine.store.end_turn()
    machine.time_ms += 60_000
    assert not machine.store.slow_sync_ms


def test_s3_while_a_periodic_sync_takes_too_long_writes_wait_for_the_disk() -> None:
    """So a power failure loses two seconds of writes at most."""
    machine = Machine(StoreConfig(sync_mode="periodic"))
    machine.worker.drain()
    machine.write(1, b"a")
    for passed_ms, waits in ((0, False), (900, False), (200, True), (5000, True)):
        machine.time_ms += passed_ms
        machine.store.end_turn()
        assert (machine.store.awaited > machine.store.synced) is waits
    machine.write(2, b"b")
    machine.worker.drain()
    assert machine.store.synced < machine.store.log_offset
    machine.store.end_turn()
    assert machine.store.awaited <= machine.store.synced
    machine.worker.drain()
    assert machine.store.synced == machine.store.log_offset


def test_a_clean_stop_syncs_and_a_failed_one_says_so(machine: Machine) -> None:
    machine.write(1, b"a")
    machine.worker.drain()
    end = machine.store.close()
    assert sum(machine.disk.unsynced().values()) == 0
    machine.open()
    assert machine.store.log_offset == end
    machine.worker.drain()
    machine.disk.fail_sync = True
    machine.write(1, b"b")
    machine.store.end_turn()
    machine.worker.drain()
    assert machine.store.failed
    with pytest.raises(WritingEnded):
        machine.store.close()


def test_the_greatest_stamp_survives_log_and_flush(machine: Machine) -> None:
    machine.replace(*row(1), b"", record(b"v", stamp=1 << 62))
    machine.open()
    assert machine.store.stamp == 1 << 62
    machine.flush()
    machine.write(2, b"low")
    machine.flush_and_forget()
    assert machine.store.stamp == 1 << 62


def test_a_replay_merges_states_that_were_logged_out_of_order(machine: Machine) -> None:
    slot, row_key = row(1)
    first = record(b"first")
    second = record(b"second", first, stamp=2)
    machine.store.put(slot, row_key, b"", second)
    machine.store.append([chunk((slot, row_key, first, second)), chunk((slot, row_key, b"", first))])
    machine.open()
    assert machine.find(1) == second


@pytest.mark.parametrize("count", [0, 1, 15, 16, 300, 70_000])
def test_records_of_a_chunk_are_counted_from_its_head(count: int) -> None:
    assert _record_count(chunk(*[(1, b"k", b"", b"")] * count)) == count


def names_of(numbers: Iterable[int]) -> list[tuple[int, bytes]]:
    keys = [key_of(row(number)[1]) for number in numbers]
    return sorted((position_of(slot_of(key), key), key) for key in keys)


POSITIONS = [0, *(at + more for at, _ in names_of(range(8)) for more in (0, 1)), SLOTS << POSITION_BITS]


def test_a_walk_lists_keys_in_memory_and_on_disk(machine: Machine) -> None:
    for number in range(4):
        machine.write(number, b"old")
    machine.flush_and_forget()
    for number in range(2, 6):
        machine.write(number, b"new")
    results: list[tuple[list[tuple[int, bytes]] | None, int]] = []
    assert machine.store.names(BUCKET.prefix, 0, SLOTS << POSITION_BITS, 10, lambda *named: results.append(named))
    assert not results, "the disk is asked in a worker"
    machine.worker.drain()
    assert results == [(names_of(range(6)), SLOTS << POSITION_BITS)]


def test_a_walk_leaves_out_what_was_removed(machine: Machine) -> None:
    """V8: a removed row is an empty record until a flush. A scan would read all of them."""
    for number in range(6):
        machine.write(number, b"v")
    machine.flush_and_forget()
    machine.write(6, b"v")
    machine.write(7, b"v")
    for number in (0, 1, 6):
        machine.store.put(*row(number), None, b"")
    machine.write(1, b"again")
    results: list[tuple[list[tuple[int, bytes]] | None, int]] = []
    for limit in (10, 2):  # a removed row counts towards the limit, which bounds the work
        upto = 0
        while upto < SLOTS << POSITION_BITS:
            machine.store.names(
                BUCKET.prefix, upto, SLOTS << POSITION_BITS, limit, lambda *named: results.append(named)
            )
            machine.worker.drain()
            upto = results[-1][1]
    whole, *pages = results
    assert whole == (names_of([1, 2, 3, 4, 5, 7]), SLOTS << POSITION_BITS)
    assert [name for names, _ in pages for name in names or ()] == whole[0]


def test_a_walk_misses_no_key_during_a_flush(machine: Machine) -> None:
    """The walk begins before the flush ends."""
    machine.write(0, b"v")
    machine.flush_and_forget()
    machine.write(1, b"v")
    results: list[list[tuple[int, bytes]] | None] = []
    machine.store.background(100.0)
    machine.store.names(BUCKET.prefix, 0, SLOTS << POSITION_BITS, 10, lambda names, _: results.append(names))
    machine.worker.run(1)  # the walk reads the engine before the flush has ended
    machine.worker.run(0)
    machine.worker.deliver(1)
    while machine.store.background(100.0):
        pass
    machine.worker.drain()
    assert results == [names_of([0, 1])]


def test_a_worker_indexes_a_large_slot(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringwise.storage.walks.walk.LARGE", 20)
    slot = slot_of(b"tag")
    keys: list[bytes] = []

    def put(count: int) -> None:
        for _ in range(count):
            keys.append(b"{tag}%d" % len(keys))
            machine.store.put(slot, BUCKET.row_key(keys[-1]), b"", record(b"v"))

    def walk_all() -> list[bytes]:
        listed: list[bytes] = []
        ends = [0]

        def then(names: list[tuple[int, bytes]] | None, upto: int) -> None:
            assert names is not None and len(names) <= 7 and all(ends[-1] <= at < upto for at, _ in names)
            listed.extend(key for _, key in names)
            ends.append(upto)

        while ends[-1] < SLOTS << POSITION_BITS:
            count = len(ends)
            assert machine.store.names(BUCKET.prefix, ends[-1], SLOTS << POSITION_BITS, 7, then)
            machine.worker.drain()
            assert len(ends) == count + 1 and ends[-1] > ends[-2]
        return listed

    def ordered() -> list[bytes]:
        return [key for _, key in sorted((position_of(slot, key), key) for key in keys)]

    machine.store.put(*row(0), b"", record(b"v"))
    alone = [key_of(row(0)[1])]
    put(500)
    jobs: list[int] = []
    submit = machine.worker.submit

    def count(work: Callable[[], Any], done: Callable[[Any], None]) -> None:
        jobs.append(1)
        submit(work, done)

    monkeypatch.setattr(machine.worker, "submit", count)
    assert sorted(walk_all()) == sorted(keys + alone) and len(jobs) == 1, "one job"
    assert [key for key in walk_all() if key not in alone] == ordered()
    put(20)
    assert sorted(walk_all()) == sorted(keys + alone) and len(jobs) == 1, "few new rows are indexed without a worker"
    put(21)
    assert sorted(walk_all()) == sorted(keys + alone) and len(jobs) == 2


def test_failed_walks_and_too_many_walks(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    machine.write(0, b"v")
    machine.flush_and_forget()
    machine.engine.fail_reads = True
    results: list[list[tuple[int, bytes]] | None] = []
    monkeypatch.setattr("ringwise.storage.walks.walk.WAITING_MAX", 2)
    accepted = [machine.store.names(BUCKET.prefix, 0, 1, 10, lambda names, _: results.append(names)) for _ in range(5)]
    assert accepted == [True, True, True, False, False], "one walks, two wait"
    machine.worker.drain()
    assert results == [None] * 3


class StoreHistories(RuleBasedStateMachine):
    """Compares the store with a dictionary, over any order of writes, removals, background work, evictions and crashes."""

    large_slots = False

    def __init__(self) -> None:
        super().__init__()
        self.machine = Machine(
            StoreConfig(sync_mode="batch", memtable_bytes=900, cache_bytes=2_500, segment_bytes=1_500)
        )
        self.model: dict[int, bytes] = {}
        self.removed: dict[int, bytes] = {}
        self.value = 0

    @rule(number=st.integers(0, 7))
    def write(self, number: int) -> None:
        self.value += 1
        self.model[number] = self.machine.write(number, b"%d" % self.value)

    @rule(number=st.integers(0, 7))
    def remove(self, number: int) -> None:
        """Only a record in memory can be removed."""
        if self.machine.find(number):
            self.machine.remove(number)
            self.removed[number] = self.model.pop(number)

    @rule(number=st.integers(0, 7))
    def load(self, number: int) -> None:
        if self.machine.find(number) is None:
            self.machine.load(number, lambda: self.check_loaded(number))

    def check_loaded(self, number: int) -> None:
        assert self.machine.find(number) == self.model.get(number, b"")

    @rule()
    def turn(self) -> None:
        self.machine.store.end_turn()

    @rule(start=st.sampled_from(POSITIONS), end=st.sampled_from(POSITIONS), limit=st.integers(1, 9))
    def walk(self, start: int, end: int, limit: int) -> None:
        """A walk lists each key that exists from its beginning to its end."""
        if start < end:
            expected = [name for name in names_of(self.model) if start <= name[0] < end]
            then = partial(self.check_walk, expected, (start, end, limit))
            assert self.machine.store.names(BUCKET.prefix, start, end, limit, then)

    def check_walk(
        self,
        expected: list[tuple[int, bytes]],
        request: tuple[int, int, int],
        names: list[tuple[int, bytes]] | None,
        upto: int,
    ) -> None:
        start, end, limit = request
        assert names is not None and names == sorted(names) and len(names) <= limit
        assert start < upto <= end and all(start <= at < upto for at, _ in names)
        assert upto == end or len(names) == limit or self.large_slots
        present, removed = set(names_of(self.model)), set(names_of(self.removed))  # which may still be listed
        assert {name for name in expected if name[0] < upto} & present <= set(names) <= present | removed

    @rule(budget_ms=st.sampled_from([0.0, 1.0, 100.0]))
    def slice(self, budget_ms: float) -> None:
        self.machine.store.background(budget_ms)

    @precondition(lambda self: self.machine.worker.jobs)
    @rule(data=st.data())
    def work(self, data: st.DataObject) -> None:
        self.machine.worker.run(data.draw(st.integers(0, len(self.machine.worker.jobs) - 1)))

    @precondition(lambda self: self.machine.worker.results)
    @rule(data=st.data())
    def deliver(self, data: st.DataObject) -> None:
        self.machine.worker.deliver(data.draw(st.integers(0, len(self.machine.worker.results) - 1)))

    @rule()
    def killed(self) -> None:
        self.machine.open()

    @rule()
    def stopped(self) -> None:
        self.machine.worker.drain()
        self.machine.store.close()
        self.machine.open()

    @invariant()
    def nothing_found_is_wrong(self) -> None:
        assert not self.machine.store.failed
        for number in range(8):
            assert self.machine.find(number) in (self.model.get(number, b""), None)

    @invariant()
    def complete_slots_are_in_memory(self) -> None:
        store = self.machine.store
        assert store._complete_count == sum(store._complete)
        for number, expected in self.model.items():
            if store._complete[row(number)[0]]:
                assert self.machine.find(number) == expected


class LargeSlots(StoreHistories):
    """Every slot counts as large."""

    large_slots = True

    def __init__(self) -> None:
        super().__init__()
        self.patch = pytest.MonkeyPatch()
        self.patch.setattr("ringwise.storage.walks.walk.LARGE", 0)

    def teardown(self) -> None:
        self.machine.worker.drain()
        self.patch.undo()


TestLargeSlots = LargeSlots.TestCase
TestLargeSlots.settings = settings(max_examples=20, stateful_step_count=40, deadline=None)
TestStoreHistories = StoreHistories.TestCase
TestStoreHistories.settings = settings(max_examples=40, stateful_step_count=40, deadline=None)


@pytest.mark.parametrize("syncs_caches", [False, True])
def test_s3_in_mode_batch_only_what_is_no_cache_waits_for_the_disk_unless_caches_were_asked_for(syncs_caches) -> None:
    store = Machine(StoreConfig(sync_mode="batch", syncs_caches=syncs_caches)).store
    cache = BucketIncarnation(1, first_incarnation("memory"))
    store.memory.set_buckets({cache.prefix: BucketRules(1, engine="memory", max_mb=1, eviction="lru")}, [cache.prefix])

    def waits(*row_keys: bytes) -> bool:
        count = len(row_keys)
        return store.append([encode_chunk([0] * count, row_keys, [b""] * count, [b""] * count)]) == store.awaited

    cached, kept = cache.row_key(b"k"), BucketIncarnation(0, 1).row_key(b"k")
    assert waits(cached) is waits(row_key_of(cached)) is syncs_caches
    assert waits(HINTS.row_key(LATE + cached))
    assert waits(kept) and waits(row_key_of(kept)) and waits(row_key_of(cached), row_key_of(b""))
