"""A store on real files behaves like a dictionary with each engine; and what is special about `btree` and `memory` (S6, S7)."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from contextlib import closing, suppress
from itertools import count
from pathlib import Path

import pytest
from sim.engine import Medium, ModelEngine
from tests.storage.fakes import ManualWorker, MemoryDisk, chunk, record
from tests.storage.flushing import flush
from tests.storage.ingesting import batches_of, ingest

from ringwise.core.cluster.document import BucketRules
from ringwise.core.cluster.ring import ALL_SLOTS, POSITIONS_END, slot_of
from ringwise.core.data.keys import BucketIncarnation, first_incarnation, storage_key
from ringwise.runtime.settings import cgroup_limits
from ringwise.storage.engine import Engine, read_each
from ringwise.storage.engines import compression, page_cache
from ringwise.storage.engines.btree import BtreeEngine
from ringwise.storage.engines.engines import Engines
from ringwise.storage.engines.memory import MemoryBucket
from ringwise.storage.errors import EngineDamaged, FlushFailed
from ringwise.storage.memtable import cold_reads
from ringwise.storage.pages.reader import PageReader
from ringwise.storage.store import CHECKPOINT_MS, Store, StoreConfig

LSM, BTREE = (BucketIncarnation(20, first_incarnation(engine)) for engine in ("lsm", "btree"))


class Machine:
    """A store with one bucket."""

    def __init__(self, path: Path, engine: str, log: bool = True) -> None:
        self.path, self.disk, self.time_ms = path, MemoryDisk(), 0.0
        self.medium = Medium() if engine == "model" else None
        self.bucket = BucketIncarnation(20, first_incarnation("lsm" if self.medium else engine))
        self.rules = {self.bucket.prefix: BucketRules(max_mb=100, log=log)} if engine == "memory" else {}
        self.open()

    def open(self) -> None:
        self.engine: Engine = ModelEngine(self.medium) if self.medium else Engines(self.path, 1 << 20)
        self.worker = ManualWorker()
        self.store = Store(self.disk, self.engine, self.worker, StoreConfig(cache_bytes=20_000), lambda: self.time_ms)
        self.store.set_live_buckets({self.bucket.prefix}, (), [])
        self.store.set_memory_buckets(self.rules, ())

    def close(self) -> None:
        self.engine.close()

    def crash(self) -> None:
        self.close()
        self.open()

    def tick(self) -> None:
        self.store.background(1)
        self.store.end_turn()
        self.worker.drain()

    def flush(self) -> object:
        results: list[object] = []
        self.store.checkpoint(lambda: "done", results.append)
        while not results:
            self.tick()
        self.tick()
        return results[0]

    def get(self, key: bytes) -> bytes | None:
        row = slot_of(key), self.bucket.row_key(key)
        records = [self.store.find(*row)]
        if records[0] is None:
            self.store.load(*row, lambda: records.append(self.store.find(*row)))
            self.store.end_turn()
            self.worker.drain()
        return records[-1]

    def put(self, key: bytes, value: bytes | None) -> bytes:
        slot, row_key, old = slot_of(key), self.bucket.row_key(key), self.get(key)
        assert old is not None
        new = b"" if value is None else record(value, old)
        self.store.put(slot, row_key, old[:8], new)
        self.store.append([chunk((slot, row_key, old, new))])
        return new

    def listed(self) -> list[bytes]:
        pages: list[tuple[list[tuple[int, bytes]] | None, int]] = [([], 0)]
        while pages[-1][1] < POSITIONS_END:
            self.store.names(self.bucket.prefix, pages[-1][1], POSITIONS_END, 20, lambda *page: pages.append(page))
            self.worker.drain()
        return sorted(key for names, _ in pages for _, key in names or ())


@pytest.fixture(params=["lsm", "btree", "memory", "model"])
def machine(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Machine]:
    with closing(Machine(tmp_path, request.param)) as opened:
        yield opened


def session(number: int) -> bytes:
    fields = {"user_id": number, "language": "en-GB", "theme": "dark", "permissions": ["read", "comment", "upload"]}
    return json.dumps(fields | {"browser": f"Mozilla/5.0 (X11; Linux x86_64) Firefox/{number % 9}"}).encode()


def stored(bucket: BucketIncarnation, key: bytes) -> bytes:
    return storage_key(slot_of(key), bucket.row_key(key))


@pytest.mark.parametrize("seed", range(2))
def test_a_store_is_a_dictionary_through_flushes_and_crashes(machine: Machine, seed: int) -> None:
    rng, model = random.Random(seed), dict[bytes, bytes]()
    keys = [b"", *(b"k" * rng.choice([1, 1, 461, 462, 2000]) + b"%d" % number for number in range(150))]
    for _ in range(25):
        for key in rng.choices(keys, k=30):
            value = rng.choice([None, b"", session(seed), rng.randbytes(5000), b"text " * 3000])
            model[key] = machine.put(key, value)
        rng.choice([machine.flush, machine.crash, machine.tick])()
        assert all(machine.get(key) == model.get(key, b"") for key in rng.sample(keys, 50))
        assert machine.listed() == sorted(filter(model.get, model))


def test_a_search_lists_the_checksums_of_accepted_records(machine):
    large = machine.put(b"large", bytes(20_000))
    machine.put(b"removed", bytes(20_000))
    machine.flush()
    machine.crash()
    machine.put(b"removed", None)
    machine.put(b"new", b"v")
    pages = []
    machine.store.search(0, POSITIONS_END, 10, b"", lambda record: len(record) > 99, lambda page, _: pages.append(page))
    machine.worker.drain()
    assert pages == [[(machine.bucket.row_key(b"large"), large[:8])]]


def test_a_range_is_read_in_pages_of_limited_size_with_the_newest_records(machine):
    rng = random.Random(1)
    keys = [b"%s%d" % (tag, number) for number in range(40) for tag in (b"key", b"{tag}")]
    model = {key: machine.put(key, rng.randbytes(rng.choice([10, 1_000]))) for key in keys}
    model[b"large"] = machine.put(b"large", bytes(20_000))[:8]
    machine.flush()
    model |= {key: machine.put(key, rng.choice([None, b"newer"])) for key in [*keys[::3], b"new"]}
    pages = [([], 0)]
    while pages[-1][1] < POSITIONS_END:
        machine.store.read_range(pages[-1][1], POSITIONS_END, 10, b"", 3_000, lambda *page: pages.append(page))
        machine.worker.drain()
    listed = sorted(row for page, _ in pages for row in page)
    assert listed == sorted((machine.bucket.row_key(key), record) for key, record in model.items() if record)
    assert all(len(page) <= 10 and sum(len(record) for _, record in page) < 4_200 for page, _ in pages)


def test_a_flush_during_the_read_of_a_range_hides_no_write(machine):
    machine.put(b"key", b"old")
    machine.flush()
    new, pages = machine.put(b"key", b"new"), []
    machine.store.read_range(0, POSITIONS_END, 10, b"", 3_000, lambda page, _: pages.append(page))
    machine.worker.run(-1)
    late = machine.worker.results.pop()
    machine.flush()
    machine.worker.results.append(late)
    machine.worker.drain()
    assert pages == [[(machine.bucket.row_key(b"key"), new)]]


def take(machine, records):
    """Returns the keys that the store refuses."""
    others = ingest(machine.store, {machine.bucket.row_key(key): record for key, record in records.items()})
    return [key for key in records if machine.bucket.row_key(key) in others]


@pytest.mark.parametrize("engine", ["lsm", "btree"])
def test_taken_records_pass_by_log_and_cache_and_are_durable_after_their_flush(tmp_path, engine):
    records = {b"key%d" % number: record(b"the value") for number in range(20)}
    with closing(Machine(tmp_path, engine)) as machine:
        assert not take(machine, records)
        assert machine.get(b"key1") == records[b"key1"] and not machine.store.flush_taken()
        assert not any(b"the value" in file for file in machine.disk.files.values())
        while not machine.store.flush_taken():
            machine.tick()
        assert not machine.store.cache_bytes
        assert machine.get(b"key1") == records[b"key1"]
        machine.crash()
        assert {key: machine.get(key) for key in records} == records


def test_a_taken_record_replaces_none_in_memory_or_on_the_disk(machine):
    model = {b"flushed": machine.put(b"flushed", b"own")}
    machine.flush()
    machine.crash()
    model[b"written"] = machine.put(b"written", b"own")
    assert take(machine, dict.fromkeys(model, record(b"theirs"))) == list(model)
    assert {key: machine.get(key) for key in model} == model


def test_the_rows_of_slots_are_read_in_order_also_with_long_keys(machine):
    keys = [b"key%d" % number for number in range(40)] + [
        b"{a}" + b"long" * 200 + b"%d" % number for number in range(9)
    ]
    model = {storage_key(slot_of(key), machine.bucket.row_key(key)): machine.put(key, b"v") for key in keys}
    machine.flush()
    slots, start = sorted({slot_of(key) for key in keys[::2]}), sorted(model)[10]
    batches = batches_of(machine.store.read_rows(slots, start), rows_max=4)
    wanted = [row for row in model.items() if int.from_bytes(row[0][:2]) in slots and row[0] >= start]
    assert [row for batch in batches for row in zip(batch.keys, batch.records, strict=True)] == sorted(wanted)


def test_flushes_of_slots_that_come_in_order_need_no_compaction(tmp_path):
    rng = random.Random(1)
    keys = sorted((b"key%d" % number for number in range(450)), key=slot_of)
    with closing(Machine(tmp_path, "lsm")) as machine:
        for at in range(0, len(keys), 150):
            assert not take(machine, {key: record(rng.randbytes(10_000)) for key in keys[at : at + 150]})
            machine.flush()
        assert [file["level"] for file in machine.engine.lsm._db.live_files() if file["size"] > 1 << 20] == [6, 6, 6]


def test_a_dictionary_makes_small_records_smaller_and_they_stay_readable(machine: Machine) -> None:
    model = {}
    for number in range(1500):
        model[b"%d" % number] = machine.put(b"%d" % number, session(number))
        if number == 1100:
            machine.tick()
    machine.flush()
    for bucket in machine.store.memory.buckets.values():
        assert len(bucket.entries[-1].content) < len(model[b"1499"]) / 2
    for _ in range(2):
        assert {key: machine.get(key) for key in model} == model
        machine.crash()


def test_no_dictionary_is_kept_for_random_values() -> None:
    assert not compression.train([record(random.Random(number).randbytes(400)) for number in range(1000)])


@pytest.mark.parametrize("engine", ["btree", "memory"])
def test_a_checkpoint_comes_by_itself(tmp_path: Path, engine: str) -> None:
    with closing(Machine(tmp_path, engine)) as machine:
        machine.put(b"k", b"v")
        machine.tick()
        assert not machine.engine.log_offset
        machine.time_ms += CHECKPOINT_MS
        machine.tick()
        assert machine.engine.log_offset == machine.store.log_offset


# -- btree


@pytest.mark.parametrize("crashes", [False, True])
@pytest.mark.parametrize("step", ["engines.sync_path", "lsm.LsmEngine.ingest", "btree.BtreeEngine._commit"])
def test_s6_a_flush_that_fails_at_any_step_loses_nothing(tmp_path: Path, step: str, crashes: bool) -> None:
    def fail(*_: object) -> None:
        raise OSError(28, "no space left on device")

    with closing(Machine(tmp_path, "btree")) as machine:
        for value in (b"the first flush makes the B-tree", b"second"):
            new = machine.put(b"k", value)
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(f"ringwise.storage.engines.{step}", fail)
                assert isinstance(machine.flush(), FlushFailed)
            if crashes:
                machine.crash()
            machine.time_ms += 2000
            assert machine.get(b"k") == new and machine.flush() == "done"
            machine.crash()
            assert machine.get(b"k") == new and not list(machine.engine.unfinished())


def test_s4_a_flipped_bit_in_an_entry_never_looks_like_an_absent_key(tmp_path: Path) -> None:
    records = dict(sorted((stored(BTREE, b"%d" % number), b"record %d" % number) for number in range(300)))
    with closing(BtreeEngine(tmp_path)) as btree:
        btree.write(records.items(), 1)
    file, rng = tmp_path / "data.mdb", random.Random(1)
    intact, noticed = file.read_bytes(), 0
    for key in rng.sample(sorted(records)[:250], 60):
        damaged = bytearray(intact)
        damaged[intact.index(key) + rng.randrange(len(key) + 20)] ^= 1 << rng.randrange(8)
        file.write_bytes(damaged)
        with suppress(EngineDamaged), closing(BtreeEngine(tmp_path)) as btree:
            btree.pages = PageReader(btree)  # as `Engines` has it
            results = list(read_each(btree, list(records)))  # type: ignore[arg-type]
            assert all(result in (None, expected) for result, expected in zip(results, records.values(), strict=True))
            noticed += None in results
    assert noticed > 50


def test_a_b_tree_that_is_missing_or_from_an_earlier_time_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "btree" / "data.mdb"
    with closing(Engines(tmp_path)) as engines:
        flush(engines, {stored(BTREE, b"k"): b"1"}, 1)
        earlier = file.read_bytes()
        flush(engines, {stored(BTREE, b"k"): b"2"}, 2)
        flush(engines, {stored(LSM, b"k"): b"3"}, 3)
    file.write_bytes(earlier)
    with pytest.raises(EngineDamaged, match="at log position 1, but should be at 2"):
        Engines(tmp_path)
    file.unlink()
    with pytest.raises(EngineDamaged, match="is missing"):
        Engines(tmp_path)


def test_the_b_tree_uses_the_pages_of_dropped_rows_again(tmp_path: Path) -> None:
    sizes = []
    with closing(Engines(tmp_path)) as engines:
        for flushes in range(6):
            bucket = BucketIncarnation(20, BTREE.incarnation + flushes)
            engines.drop([(LSM.prefix, bucket.prefix)], 0, ALL_SLOTS)
            flush(engines, {stored(bucket, b"%d" % number): session(number) for number in range(5000)}, flushes + 1)
            assert engines.btree is not None and engines.btree.count() == 5002, "with the log offset and one dictionary"
            sizes.append(engines.btree.file_bytes)
    assert sizes[-1] < 2.5 * sizes[0]


@pytest.mark.parametrize("is_written", [False, True])
def test_the_b_tree_gives_free_pages_back_unless_it_is_written_meanwhile(tmp_path, is_written, monkeypatch):
    file = tmp_path / "btree" / "data.mdb"
    model = {stored(BTREE, b"%d" % number): random.Random(number).randbytes(8000) for number in range(300)}
    with closing(Engines(tmp_path)) as engines:

        def write(records):
            model.update(records)
            flush(engines, records, engines.log_offset + 1)

        def written(_path):
            monkeypatch.undo()
            write({stored(BTREE, b"meanwhile"): b"v"})

        for _ in range(2):
            write({key: random.Random(key).randbytes(8000) for key in model})
            write(dict.fromkeys(list(model)[10:], b""))
            if is_written:
                monkeypatch.setattr("ringwise.storage.engines.btree.sync_path", written)
            engines.reclaim()
            assert (file.stat().st_size > 2_000_000) == is_written
            assert list(read_each(engines, list(model))) == list(model.values())
        write({stored(BTREE, b"later"): b"v"})
        assert f"{file} (deleted)" not in Path("/proc/self/maps").read_text()
    with closing(Engines(tmp_path, read_only=True)) as engines:
        assert list(read_each(engines, list(model))) == list(model.values())


def test_b4_the_event_loop_reads_a_b_tree_only_while_it_is_in_the_page_cache(tmp_path, monkeypatch):
    faults = [0]
    monkeypatch.setattr(page_cache, "_faults", lambda: faults[0])
    monkeypatch.setattr(page_cache, "WARM_READS", 2)
    monkeypatch.setattr(page_cache, "SLOW_S", 0.0)
    monkeypatch.setattr(page_cache, "LONG_S", 0.0)
    monkeypatch.setattr(page_cache, "LONG_CALL_S", 60.0)
    monkeypatch.setattr(page_cache, "REMOTE_S", 60.0)
    monkeypatch.setattr(page_cache, "LONG_READS_MAX", 1000)
    with closing(Machine(tmp_path, "btree")) as machine:
        model = {b"%d" % number: machine.put(b"%d" % number, b"v" * 1000) for number in range(60)}
        machine.put(b"large", random.Random(1).randbytes(20_000))
        machine.flush()
        machine.crash()

        def find(key):
            return machine.store.find(slot_of(key), machine.bucket.row_key(key))

        assert find(b"0") is None and machine.get(b"0") and find(b"1") is None and machine.get(b"1")
        machine.store.load(slot_of(b"2"), machine.bucket.row_key(b"2"), lambda: None)
        assert find(b"2") is None, "B1: behind the operation that waits"
        assert find(b"absent") == b"" and find(b"large") is None
        keys = list(model)[3:50]
        assert all(find(key) == model[key] for key in keys)
        faults[0] += 1
        assert find(b"50") and find(b"51") is None
        assert all(find(key) for key in keys), "until the end of the turn"
        machine.store.end_turn()
        assert machine.store.cache_bytes <= 20_000


def test_b4_an_absent_key_and_a_cached_block_need_no_worker_however_slow_the_disk_is(tmp_path, monkeypatch):
    monkeypatch.setattr(page_cache, "LONG_CALL_S", 0.0)
    with closing(Machine(tmp_path, "lsm")) as machine:
        model = {b"%d" % number: machine.put(b"%d" % number, b"v" * 1000) for number in range(200)}
        machine.flush()
        machine.crash()

        def find(key):
            return machine.store.find(slot_of(key), machine.bucket.row_key(key))

        assert find(b"0") is None, "its block is on the disk"
        for key in model:
            assert machine.get(key) == model[key]
        machine.store.end_turn()
        assert [find(b"absent:%d" % number) for number in range(100)] == [b""] * 100
        assert [find(key) for key in model] == list(model.values())


def test_b4_the_event_loop_reads_sstables_while_they_are_in_the_page_cache_and_stays_away_after_a_wait(
    tmp_path, monkeypatch
):
    faults, now_s = [0], [0.0]
    monkeypatch.setattr(page_cache, "_faults", lambda: faults[0])
    monkeypatch.setattr(page_cache, "perf_counter", lambda: now_s[0])
    monkeypatch.setattr(page_cache, "WARM_READS", 4)
    monkeypatch.setattr(page_cache, "LONG_READS_MAX", 1000)
    with closing(Engines(tmp_path)) as engines:
        rows = {storage_key(slot, LSM.row_key(b"k")): bytes([slot]) * 5000 for slot in range(20)}
        flush(engines, rows, 1)
    with closing(Engines(tmp_path)) as engines:
        keys = list(rows)
        assert engines.get_now(keys[5]) is None
        engines.get_many(keys[:4])
        assert engines.get_now(keys[5]) == rows[keys[5]]
        faults[0] += 1
        engines.lsm._page_cache.read_on_loop(0.02)
        for now_s[0], expected in ((3.9, None), (4.1, rows[keys[10]])):
            engines.get_many(keys[:4])
            assert engines.get_now(keys[10]) == expected


def test_b4_short_waits_for_the_disk_take_the_event_loop_two_milliseconds_in_a_row(monkeypatch):
    now_s = [0.0]
    monkeypatch.setattr(page_cache, "_faults", count().__next__)
    monkeypatch.setattr(page_cache, "perf_counter", lambda: now_s[0])
    watch = page_cache.PageCacheWatch()

    def worker_reads(records, took_s):
        with watch.in_worker(records):
            now_s[0] += took_s
        return watch.is_warm

    assert not worker_reads(page_cache.WARM_READS, 0.02) and worker_reads(page_cache.WARM_READS, 0.005)
    waits = 0
    while watch.is_warm:
        watch.read_on_loop(0.0003)
        waits += 1
    assert waits == 7 and not worker_reads(32, 0.009) and worker_reads(32, 0.001)


def test_b4_the_event_loop_leaves_a_network_volume_to_the_workers(monkeypatch):
    now_s, watch = [0.0], page_cache.PageCacheWatch()
    monkeypatch.setattr(page_cache, "_faults", int)
    monkeypatch.setattr(page_cache, "perf_counter", lambda: now_s[0])

    def is_warm_after_reads_of(took_s):
        for _ in range(2 * page_cache.WARM_READS):
            with watch.in_worker(1):
                now_s[0] += took_s
        return watch.is_warm

    assert is_warm_after_reads_of(0.0001)
    for _ in range(page_cache.LONG_READS_MAX):
        assert watch.is_warm
        watch.read_on_loop(0.001)
    assert not is_warm_after_reads_of(0.001) and is_warm_after_reads_of(0.0001)


def test_b4_a_worker_that_has_waited_for_a_processor_does_not_prove_the_disk_slow(monkeypatch):
    now_s, watch, warm = [0.0], page_cache.PageCacheWatch(), []
    monkeypatch.setattr(page_cache, "_faults", int)
    monkeypatch.setattr(page_cache, "perf_counter", lambda: now_s[0])
    monkeypatch.setattr(page_cache, "WARM_READS", 1)
    for took_s in (1, 0, 1, 1, 0, 1, 1, 1):
        with watch.in_worker(1):
            now_s[0] += took_s
        warm.append(watch.is_warm)
    assert warm == [False, *[True] * 6, False]
    with watch.in_worker(1):
        now_s[0] += 0.0001
    with watch.in_worker(1), watch.in_worker(1), watch.in_worker(1):
        now_s[0] += 1
    assert watch.is_warm, "side by side, they have met the same pause"


def test_b4_the_event_loop_reads_only_so_many_keys_in_a_turn(tmp_path, monkeypatch):
    monkeypatch.setattr(cold_reads, "NOW_KEYS_MAX", 3)
    with closing(Machine(tmp_path, "lsm")) as machine:
        machine.put(b"k", b"v")
        machine.flush()
        machine.crash()
        machine.get(b"k")
        machine.store.end_turn()
        rows = [(slot_of(key), machine.bucket.row_key(key)) for key in (b"a", b"b", b"c", b"d")]
        assert [machine.store.find(*row) for row in rows] == [b"", b"", b"", None]
        machine.store.end_turn()
        assert machine.store.find(*rows[-1]) == b""


def test_filters_and_indexes_take_memory_from_the_records(tmp_path):
    with closing(Engines(tmp_path, cache_bytes=1000)) as engines:
        assert engines.take_memory(1 << 20) == 0
        flush(engines, {storage_key(1, LSM.row_key(b"%d" % n)): b"v" for n in range(8000)}, 1, slice_=1000)
        assert 10_000 < engines.take_memory(1 << 20) < 50_000 and engines.take_memory(5_000) == 5_000


# -- memory


def test_s7_without_the_log_a_crash_loses_changed_keys_and_shows_no_old_value(tmp_path: Path) -> None:
    with closing(Machine(tmp_path, "memory", log=False)) as machine:
        kept = machine.put(b"kept", b"secret")
        machine.put(b"changed", b"old")
        machine.flush()
        machine.put(b"changed", b"secret")
        assert not any(b"secret" in data for data in machine.disk.files.values())
        machine.crash()
        assert (machine.get(b"kept"), machine.get(b"changed")) == (kept, b"")


def test_s7_after_a_start_the_snapshot_is_loaded_and_no_read_needs_the_disk(tmp_path: Path) -> None:
    with closing(Machine(tmp_path, "memory")) as machine:
        model = {b"%d" % number: machine.put(b"%d" % number, b"v") for number in range(600)} | {b"absent": b""}
        machine.flush()
        machine.crash()
        for _ in range(10):
            machine.tick()
        assert machine.store.memory_keys == 600
        assert {key: machine.store.find(slot_of(key), machine.bucket.row_key(key)) for key in model} == model


@pytest.mark.parametrize(
    ("eviction", "others", "stays"), [("lru", 3000, False), ("lfu", 3000, True), ("lfu", 30_000, False)]
)
def test_s7_lfu_keeps_a_popular_key_longer_than_lru_but_not_for_ever(eviction: str, others: int, stays: bool) -> None:
    bucket, value = (
        MemoryBucket(BucketRules(max_mb=1, eviction=eviction), True, []),
        record(random.Random(1).randbytes(3000)),
    )
    for _ in range(20):
        bucket.put(0, b"popular", value)
    for number in range(others):
        bucket.put(0, b"%d" % number, value)
        while victim := bucket.victim():
            bucket.put(*victim[:2], b"")
    assert bool(bucket.get(0, b"popular")) == stays
    assert bucket.size_bytes == sum(entry.size for entry in bucket.entries) > 1_000_000


# -- bounds


def test_the_limit_of_a_container_is_the_memory_of_the_machine(tmp_path: Path) -> None:
    files = {
        "proc/self/cgroup": "4:memory:/old\n1:cpu:/\n0::/pod/node\n",
        "sys/fs/cgroup/memory/memory.limit_in_bytes": "7\n",
        "sys/fs/cgroup/pod/node/memory.max": "max\n",
        "sys/fs/cgroup/pod/node/memory.high": "8\n",
        "sys/fs/cgroup/pod/memory.max": "9\n",
        "sys/fs/cgroup/pod/memory.high": "max\n",
    }
    assert not list(cgroup_limits(tmp_path))
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert list(cgroup_limits(tmp_path)) == [7, 8, 9]


def test_cold_reads_of_large_records_come_in_several_groups(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringwise.storage.memtable.cold_reads.BYTES_IN_FLIGHT", 10_000)
    monkeypatch.setattr(ModelEngine, "may_be_large", lambda *_: True)
    machine, keys, loaded = Machine(tmp_path, "model"), [b"%d" % number for number in range(30)], list[None]()
    for key in keys:
        machine.put(key, bytes(1000))
    machine.flush()
    machine.crash()
    for key in keys:
        machine.store.load(slot_of(key), machine.bucket.row_key(key), lambda: loaded.append(None))
    for expected in (10, 20, 30):
        machine.tick()
        assert len(loaded) == expected
