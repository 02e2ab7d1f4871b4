"""A purge removes void rows from memory, log and engine, even if the process crashes meanwhile (T5)."""

from __future__ import annotations

import random
from functools import partial
from pathlib import Path

import pytest
from sim.engine import ModelEngine
from tests.storage.fakes import StoreMachine, record

from ringwise.core.cluster.ring import slot_of
from ringwise.core.data.keys import POSITION_BITS, BucketIncarnation, storage_key
from ringwise.storage.disk import OsDisk
from ringwise.storage.engines.lsm import LsmEngine
from ringwise.storage.memtable.purge import SLOTS_OF_A_JOB
from ringwise.storage.store import Store, StoreConfig

OLD, LIVE = BucketIncarnation(0, 1), BucketIncarnation(0, 2)
VOID = [(bytes(6), LIVE.prefix)]
CONFIG = StoreConfig(sync_mode="batch", memtable_bytes=20_000, cache_bytes=30_000, segment_bytes=2_000)


class Machine(StoreMachine):
    def write(self, bucket: BucketIncarnation, count: int, value: bytes = b"v" * 50) -> None:
        for number in range(count):
            self.replace(*row(bucket, number), b"", record(value))

    def work(self) -> None:
        """Finish the background work."""
        while self.store.background(100.0) or self.purging or self.worker.jobs:
            self.worker.drain()

    @property
    def purging(self) -> bool:
        return self.store._purges.running is not None

    def find(self, bucket: BucketIncarnation, number: int) -> bytes | None:
        return self.store.find(*row(bucket, number))

    def stored(self) -> set[bytes]:
        """The incarnations that have rows in memory or in the engine."""
        memory = {row_key[:6] for layer in self.store.layers() for table in layer for row_key in table}
        cache = {row_key[:6] for shard in self.store._cache._shards for row_key in shard}
        return memory | cache | {key[2:8] for key in self.medium.records}


def row(bucket: BucketIncarnation, number: int) -> tuple[int, bytes]:
    key = b"key:%d" % (number % 500)
    if number >= 500:
        key = b"{crowded}%d" % number
    return slot_of(key), bucket.row_key(key)


@pytest.fixture
def machine() -> Machine:
    return Machine(CONFIG)


def test_a_purge_removes_void_rows_and_no_others(machine: Machine) -> None:
    machine.write(OLD, 5_000)
    machine.store.set_live_buckets([LIVE.prefix], [LIVE.prefix], VOID)
    machine.write(LIVE, 700, b"live")
    machine.work()
    assert machine.stored() == {LIVE.prefix}
    records = [machine.find(LIVE, number) for number in range(700)]
    assert all(present is None or present.endswith(b"live") for present in records), "none is absent"
    assert not machine.purging


@pytest.mark.parametrize("restarts", [False, True])
def test_held_rows_stay_until_their_release(machine: Machine, restarts: bool) -> None:
    newest = BucketIncarnation(0, 3)
    machine.store.set_live_buckets([OLD.prefix], [OLD.prefix], [])
    machine.write(OLD, 20)
    machine.write(LIVE, 30)
    if restarts:
        machine.open()
    machine.store.held |= {OLD.prefix, LIVE.prefix}
    machine.store.set_live_buckets([newest.prefix], [newest.prefix], [(bytes(6), newest.prefix)])
    machine.store.checkpoint(lambda: None, lambda _: None)
    machine.work()
    assert len(machine.medium.records) >= 50
    machine.store.release([LIVE.prefix])
    machine.work()
    assert machine.stored() & {OLD.prefix, LIVE.prefix} == {OLD.prefix}
    machine.store.release([OLD.prefix])
    machine.work()
    assert not machine.stored() & {OLD.prefix, LIVE.prefix}


def test_a_flush_without_room_does_not_hold_up_the_purge(machine: Machine) -> None:
    machine.write(OLD, 5_000)
    machine.work()
    machine.engine.fail_flushes = True
    machine.write(OLD, 5_000, b"newer")
    machine.write(LIVE, 10)
    machine.work()
    assert machine.store.flush_fails
    machine.store.set_live_buckets([LIVE.prefix], [], VOID)
    for _ in range(300):
        machine.store.background(100.0)
        machine.worker.drain()
    assert machine.stored() == {LIVE.prefix}


def test_a_new_incarnation_knows_absent_keys(machine: Machine) -> None:
    machine.write(OLD, 5_000)
    machine.work()
    machine.open()
    assert machine.medium.records and machine.find(LIVE, 1) is None, "only the disk can tell"
    machine.store.set_live_buckets([LIVE.prefix], [LIVE.prefix], VOID)
    assert machine.find(LIVE, 1) == b"", "a new incarnation has no rows on disk"


@pytest.mark.parametrize("steps", range(0, 60, 4))
def test_after_a_crash_the_next_start_completes_the_purge(machine: Machine, steps: int) -> None:
    machine.write(OLD, 1_000)
    machine.work()
    machine.write(OLD, 300)
    machine.store.set_live_buckets([LIVE.prefix], [LIVE.prefix], VOID)
    machine.write(LIVE, 100)
    for _ in range(steps):
        machine.store.background(0.05)
        machine.worker.drain()
    machine.open()
    assert all(machine.find(LIVE, number) != b"" for number in range(100))
    machine.store.set_live_buckets([LIVE.prefix], [], VOID)
    machine.work()
    assert machine.stored() == {LIVE.prefix}
    machine.open()
    machine.store.set_live_buckets([LIVE.prefix], [], VOID)
    assert OLD.prefix not in machine.stored(), "the log does not bring it back either"


def test_a_purge_waits_for_the_flush_under_way(machine: Machine) -> None:
    machine.write(OLD, 400)
    while not machine.worker.jobs:
        machine.store.background(100.0)
    machine.store.set_live_buckets([LIVE.prefix], [LIVE.prefix], VOID)
    machine.write(LIVE, 10)
    machine.work()
    assert machine.stored() == {LIVE.prefix}


def test_a_bucket_can_be_flushed_again_and_again(machine: Machine) -> None:
    for incarnation in range(2, 30):
        machine.write(BucketIncarnation(0, incarnation - 1), 40)
        live = [BucketIncarnation(0, incarnation).prefix]
        machine.store.set_live_buckets(live, live, [(bytes(6), live[0])])
        machine.store.background(0.1)
    machine.write(BucketIncarnation(0, 29), 40)
    machine.work()
    assert machine.stored() == {BucketIncarnation(0, 29).prefix}


def test_work_in_memory_is_cut_into_slices(machine: Machine) -> None:
    machine.write(OLD, 200)
    machine.store.set_live_buckets([LIVE.prefix], [LIVE.prefix], VOID)
    slices = 0
    while machine.store.background(0.05):
        slices += 1
    assert slices > 10
    drops = [work for work, _ in machine.worker.jobs if isinstance(work, partial) and work.func.__name__ == "drop"]
    assert [(work.args[1], work.args[2]) for work in drops] == [(0, SLOTS_OF_A_JOB)], (
        "and the engine drops a few slots at a time"
    )


def test_an_engine_that_cannot_drop_sets_a_condition(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> int:
        raise OSError(28, "no space left on device")

    monkeypatch.setattr(ModelEngine, "drop", fail)
    machine.write(OLD, 10)
    machine.store.set_live_buckets([LIVE.prefix], [LIVE.prefix], VOID)
    for _ in range(100):
        machine.store.background(100.0)
        machine.worker.drain()
    assert not machine.store.failed
    assert [condition.name for condition in machine.conditions.all()] == ["space_kept"]
    monkeypatch.undo()
    machine.work()
    assert not machine.conditions.all(), "it is tried again"


def test_a_purge_on_a_nearly_full_disk_frees_the_last_segment_of_the_log(monkeypatch):
    machine = Machine(StoreConfig(sync_mode="batch"))
    machine.write(OLD, 100)
    machine.write(LIVE, 1)
    machine.work()
    monkeypatch.setattr(machine.disk, "free_bytes", lambda: 1 << 20)
    machine.store.set_live_buckets([LIVE.prefix], [], VOID)
    machine.work()
    assert not any(map(machine.disk.read, machine.disk.names()))
    machine.open()
    assert machine.stored() == {LIVE.prefix}


class OnDisk(Machine):
    """The same with RocksDB and files."""

    def __init__(self, path: Path) -> None:
        config = StoreConfig(sync_mode="batch", memtable_bytes=2_000_000, cache_bytes=1 << 20, segment_bytes=500_000)
        super().__init__(config)
        self.files = OsDisk(path)
        self.store = Store(self.files, LsmEngine(path / "engine", 1 << 20), self.worker, config, self.clock_ms)


def test_disk_space_comes_back(tmp_path: Path) -> None:
    machine = OnDisk(tmp_path)
    machine.write(OLD, 4_000, random.Random(1).randbytes(1_000))
    machine.work()
    machine.write(OLD, 900, random.Random(2).randbytes(1_000))
    before = used(tmp_path)
    assert before > 1_500_000
    machine.store.set_live_buckets([LIVE.prefix], [LIVE.prefix], VOID)
    machine.write(LIVE, 50, b"live")
    machine.work()
    assert used(tmp_path) < before // 4, (before, used(tmp_path))
    keys = [storage_key(*row(LIVE, number)) for number in range(50)]
    assert all(machine.store._engine.get_many(keys)), "flushed, so that the log could be cut"
    machine.store.close()
    machine.files.close()


def used(path: Path) -> int:
    return sum(file.stat().st_size for file in path.rglob("*") if file.is_file())


def test_a_purge_keeps_incarnations_that_begin_meanwhile(machine: Machine) -> None:
    """These are a new incarnation of this bucket, one of another bucket, and a new bucket."""
    machine.write(OLD, 3_000)
    machine.work()
    machine.store.set_live_buckets([LIVE.prefix], [LIVE.prefix], VOID)
    begun = [LIVE, BucketIncarnation(1, 1), BucketIncarnation(7, 1)]
    machine.store.set_live_buckets([bucket.prefix for bucket in begun], [bucket.prefix for bucket in begun[1:]], [])
    for bucket in begun:
        machine.write(bucket, 700, b"live")
    while machine.store.background(0.02) or machine.purging or machine.worker.jobs:
        if machine.worker.jobs:
            machine.worker.run()
        if machine.worker.results:
            machine.worker.deliver()
    for bucket in begun:
        for number in range(700):
            slot, row_key = row(bucket, number)
            present = machine.store.find(slot, row_key)
            present = machine.medium.records.get(storage_key(slot, row_key), b"") if present is None else present
            assert present.endswith(b"live")
    assert OLD.prefix not in machine.stored()


def test_a_purge_of_a_large_slot_hides_no_rows_of_other_buckets(monkeypatch: pytest.MonkeyPatch) -> None:
    """R9: the index of the slot must notice that rows have left the memtable."""
    monkeypatch.setattr("ringwise.storage.walks.walk.LARGE", 20)
    machine = Machine(StoreConfig())  # no flush
    other = BucketIncarnation(1, 1)
    keys = [b"{tag}%d" % number for number in range(100)]
    slot = slot_of(keys[0])

    def listed() -> list[bytes]:
        names: list[bytes] = []

        def then(page: list[tuple[int, bytes]] | None, _upto: int) -> None:
            names.extend(key for _, key in page or [])

        machine.store.names(other.prefix, slot << POSITION_BITS, (slot + 1) << POSITION_BITS, 1_000, then)
        machine.worker.drain()
        return sorted(names)

    for key in keys[:50]:
        machine.replace(slot, OLD.row_key(key), b"", record(b"v"))
        machine.replace(slot, other.row_key(key), b"", record(b"v"))
    assert listed() == sorted(keys[:50])
    machine.store.set_live_buckets([LIVE.prefix, other.prefix], [LIVE.prefix], VOID)
    while machine.purging:
        machine.store.background(100.0)
        machine.worker.drain()
    for key in keys[50:]:
        machine.replace(slot, other.row_key(key), b"", record(b"v"))
    assert listed() == sorted(keys)


@pytest.mark.parametrize(("count", "is_rewritten"), [(3, False), (400, True)])
def test_the_work_of_a_purge_follows_the_flushed_bucket(machine, monkeypatch, count, is_rewritten) -> None:
    monkeypatch.setattr("ringwise.storage.memtable.purge.REWRITE_BYTES", 0)
    other, drops, rewrites, drop = BucketIncarnation(1, 1), [], [], ModelEngine.drop
    monkeypatch.setattr(ModelEngine, "drop", lambda *arguments: drops.append(1) or drop(*arguments))
    monkeypatch.setattr(ModelEngine, "reclaim", lambda _, first=0, end=1: rewrites.append(end > first))
    machine.write(OLD, count)
    machine.write(other, 500)
    machine.work()
    machine.store.set_live_buckets([LIVE.prefix, other.prefix], [LIVE.prefix], VOID)
    machine.work()
    assert machine.stored() == {other.prefix} and rewrites == [is_rewritten] and len(drops) <= count + 2
    machine.store.checkpoint(lambda: None, lambda _: None)
    machine.work()
    machine.open()
    drops.clear()
    machine.store.set_live_buckets([LIVE.prefix, other.prefix], [], VOID)
    machine.work()
    assert len(drops) == 2, "a start does not search all slots again"


def test_a_purge_reclaims_what_the_one_before_it_has_dropped(machine, monkeypatch) -> None:
    reclaimed = []
    monkeypatch.setattr(ModelEngine, "reclaim", lambda *_: reclaimed.append(1))
    machine.write(OLD, 400)
    machine.work()
    machine.store.set_live_buckets([LIVE.prefix], [LIVE.prefix], VOID)
    while machine.stored():
        machine.store.background(100.0)
        machine.worker.drain()
    assert not reclaimed
    machine.store.set_live_buckets([LIVE.prefix], [], VOID)
    machine.work()
    assert reclaimed


def test_only_a_bucket_with_rows_is_purged(machine: Machine) -> None:
    machine.store.set_live_buckets({OLD.prefix}, {OLD.prefix}, [])
    for incarnation, count in enumerate((3, 0, 1), 1):
        machine.write(BucketIncarnation(0, incarnation), count)
        following = BucketIncarnation(0, incarnation + 1).prefix
        machine.store.set_live_buckets({following}, {following}, [(bytes(6), following)])
        assert machine.purging == bool(count)
        machine.work()
        assert not machine.stored()
