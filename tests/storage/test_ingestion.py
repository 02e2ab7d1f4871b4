"""Rows that a store ingests (T4), among writes, walks, flushes and power cuts."""

import gc
import random

import msgspec
import pytest
from sim.small_trees import small_trees
from tests.storage.fakes import chunk
from tests.storage.ingesting import batch_of, batches_of, ingest
from tests.storage.summarized import KEYS, NOW_MS, TOMBSTONE, VALUE, Machine

from ringwise.core.cluster.ring import ALL_SLOTS, POSITIONS_END, slot_of
from ringwise.core.data.collections import indexed_collection
from ringwise.core.data.collections.head import encode_head
from ringwise.core.data.collections.sent_pages import Pages
from ringwise.core.data.keys import is_page, storage_key
from ringwise.core.data.merging import reading
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import Record, Sibling, encoded
from ringwise.core.data.row_batch import RowBatch, merged_runs
from ringwise.core.errors import RecordDamaged
from ringwise.storage.bulk import wanted_rows
from ringwise.storage.pages.page_set import PageSet
from ringwise.storage.store import StoreConfig

DONOR = DotSource(b"node-2", b"inc1")
ROOMY = StoreConfig(sync_mode="off", cache_bytes=2_000)
EXPIRING = Write(b"v", expiry_ms=NOW_MS + 5_000)


def records_for(machine, keys, write=VALUE):
    return {machine.bucket.row_key(key): DONOR.write(b"", write, machine.stamp) for key in keys}


@pytest.mark.parametrize("seed", range(6))
def test_s9_summaries_equal_the_records_after_a_power_cut_at_any_step(seed):
    rng, machine = random.Random(seed), Machine()
    taken, durable, under_way = set(), set(), []
    weights = {"prepare": 3, "commit": 4, "write": 3, "slice": 6, "job": 3, "result": 3, "wait": 0.5, "cut": 0.5}
    for action in rng.choices(list(weights), list(weights.values()), k=200):
        store, worker = machine.store, machine.worker
        if action == "prepare":
            row_keys = [rng.choice(list(machine.buckets.values())).row_key(key) for key in rng.sample(KEYS, 4)]
            writes = rng.choices([VALUE, TOMBSTONE, EXPIRING], k=len(row_keys))
            records = {each: DONOR.write(b"", write, machine.stamp) for each, write in zip(row_keys, writes)}  # noqa: B905
            ingestion = store.begin_ingestion()
            under_way.append((ingestion, records, ingestion.prepare(batch_of(records), 0)()))
        elif action == "commit" and under_way:
            ingestion, records, prepared = under_way.pop(0)
            before = machine.live_records()
            if (ingested := ingestion.commit(prepared, in_haste=False)) is not None:
                new = {row_key: record for row_key, record in records.items() if row_key not in ingested.others}
                assert before.keys().isdisjoint(new) and machine.live_records() == before | new
                assert ingested.rows == len(new)
                taken.update(new)
        elif action == "write":
            machine.write(rng.choice(KEYS))
        elif action == "slice":
            machine.time_ms += 20.0
            store.background(rng.choice([0.0, 100.0]))
            if rng.random() < 0.3 and store.flush_taken():
                durable |= taken
        elif action == "wait":
            while not store.flush_taken():
                machine.work()
            durable |= taken
        elif action == "job" and worker.jobs:
            worker.run()
        elif action == "result" and worker.results:
            worker.deliver()
        elif action == "cut":
            machine.disk.lose_power({name: rng.randint(0, size) for name, size in machine.disk.unsynced().items()})
            machine.open()
            taken.clear()
            under_way.clear()
            assert durable <= machine.live_records().keys()
            machine.work()
            machine.check()
    machine.flush_memtable()
    machine.work()
    machine.check()
    assert durable and not machine.store.mended
    records = machine.live_records()
    dead = {row_key for row_key, record in records.items() if reading.is_dead(record, NOW_MS + 10_000)}
    assert dead and machine.due(NOW_MS + 10_000)[0] == dead


def test_a_key_that_was_read_as_absent_is_found_after_the_flush_of_its_row():
    machine = Machine(ROOMY)
    machine.write(b"other")
    machine.flush_memtable()
    machine.open()
    slot, row_key = machine.row(b"key")
    machine.store.load(slot, row_key, lambda: None)
    machine.store.end_turn()
    machine.worker.drain()
    assert machine.store.find(slot, row_key) == b""
    records = records_for(machine, [b"key"])
    assert ingest(machine.store, records) == records


def test_equal_rows_are_left_out_unless_memory_has_removed_them():
    machine = Machine(ROOMY)
    records = records_for(machine, [b"kept", b"removed", b"unflushed"])
    first = dict(list(records.items())[:2])
    assert not ingest(machine.store, first)
    machine.flush_memtable()
    assert not ingest(machine.store, records)
    machine.engine._is_cached = True
    machine.write(b"removed", write=None)
    assert list(ingest(machine.store, records)) == [machine.bucket.row_key(b"removed")]
    machine.check()


def test_a_repair_does_not_take_an_ingested_key_for_absent():
    machine = Machine(ROOMY)
    machine.engine._is_cached = True
    ingest(machine.store, records_for(machine, [b"key"]))
    slot, row_key = machine.row(b"key")
    assert machine.store.put_absent([slot], [row_key], [DONOR.write(b"", VALUE, 1)]) == [0]


@pytest.mark.parametrize("begins_first", [False, True])
def test_a_listing_has_the_ingested_rows_and_corrects_no_leaf(begins_first):
    machine, pages = Machine(ROOMY), []
    machine.write(b"other")
    machine.flush_memtable()
    machine.work()
    records = records_for(machine, [b"key"])
    if not begins_first:
        ingest(machine.store, records)
    machine.store.digests(0, POSITIONS_END, 100, b"", lambda page, _: pages.append(dict(page)))
    ingest(machine.store, records)
    machine.work()
    assert records.keys() < pages[0].keys() and not machine.store.mended


def test_the_rows_of_a_bucket_that_is_flushed_meanwhile_never_reach_the_engine():
    machine = Machine(ROOMY)
    records = records_for(machine, KEYS)
    ingest(machine.store, records)
    machine.flush(0)
    assert not ingest(machine.store, records)
    machine.work()
    machine.flush_memtable()
    assert not machine.medium.records


def test_a_damaged_record_comes_back_as_its_checksum():
    machine = Machine(ROOMY)
    ((row_key, record),) = records_for(machine, [b"key"]).items()
    assert ingest(machine.store, {row_key: record + b"rot"}) == {row_key: record[:8]}
    assert not machine.live_records()


@pytest.mark.parametrize("seed", range(3))
def test_a_mangled_batch_is_refused_or_stores_only_intact_rows(seed):
    rng, machine = random.Random(seed), Machine(ROOMY)
    records = records_for(machine, KEYS[:4])
    whole = batch_of(records)
    whole.pages = [Pages(whole.keys[0], 0, [b"page"])]
    refused = 0
    for _ in range(150):
        data = bytearray(msgspec.msgpack.encode(whole))
        data[rng.randrange(len(data))] = rng.randrange(256)
        ingestion = machine.store.begin_ingestion()
        try:
            ingestion.commit(ingestion.prepare(msgspec.msgpack.decode(data, type=RowBatch), 0)(), in_haste=False)
        except RecordDamaged, msgspec.DecodeError:
            refused += 1
    assert refused and set(machine.live_records().values()) == set(records.values())


@pytest.mark.parametrize("seed", range(5))
def test_a_store_reads_its_slots_from_memory_and_disk_as_they_were_at_the_start(seed, monkeypatch):
    monkeypatch.setattr(wanted_rows, "RUN_ROWS", 3)
    monkeypatch.setattr(wanted_rows, "SEEKS_MAX", 2)
    rng, machine = random.Random(seed), Machine(ROOMY)
    machine.engine._is_cached = True
    for number in range(200):
        machine.write(rng.choice(KEYS), number=rng.choice((0, 1, 20)), write=rng.choice([VALUE, EXPIRING, None]))
        machine.worker.drain()
        if number == 120:
            machine.flush_memtable()
    slots = sorted({slot_of(key) for key in rng.sample(KEYS, 30)})
    rows = [
        (storage_key(slot_of(row_key[8:]), row_key), record)
        for row_key, record in machine.live_records().items()
        if record
    ]
    start = rng.choice([b"", rng.choice(rows)[0]])
    runs = machine.store.read_rows(slots, start)
    machine.flush_memtable()
    read = [row for batch in batches_of(runs, rows_max=7) for row in zip(batch.keys, batch.records, strict=True)]
    assert read == sorted(row for row in rows if int.from_bytes(row[0][:2]) in slots and row[0] >= start)


@pytest.mark.parametrize("seed", range(20))
def test_merged_runs_are_ascending_and_prefer_the_newer_record(seed):
    rng = random.Random(seed)

    def series(record):
        keys = sorted(rng.sample(range(60), rng.randrange(40)))
        cuts = sorted(rng.choices(range(len(keys) + 1), k=8))
        return [[(b"%02d" % key, record) for key in keys[a:b]] for a, b in zip([0, *cuts], [*cuts, None], strict=True)]

    newer, older = series(b"new"), series(b"old")
    expected = sorted(dict(row for run in older + newer for row in run).items())
    assert [row for run in merged_runs(iter(newer), iter(older)) for row in run] == expected


def test_a_range_of_pages_is_the_set_of_its_numbers():
    for numbers in (range(0), range(5, 5), range(64), range(3, 200), range(63, 65)):
        assert PageSet.of_range(numbers).words == PageSet.of(each.to_bytes(6) for each in numbers).words


@pytest.fixture
def paged():
    """Returns a store that writes pages, and the storage key and the record of a set with three levels of pages."""
    with small_trees(20):
        machine, actor = Machine(ROOMY), b"a" * 16
        machine.store.writes_pages = True
        members = [Sibling(actor, number, 1000, 0, 0, "\0s", False, b"member %d" % number) for number in range(1, 61)]
        record = indexed_collection.encode(Record([(actor, 60)], [], members), [])
        yield machine, storage_key(*machine.row(b"set")), record


def feed(machine, ingestion, batches):
    for batch in batches:
        assert not ingestion.commit(ingestion.prepare(batch, 0)(), in_haste=False).others
        machine.flush_memtable()
        machine.work()


def publish(machine, state):
    slot, row_key = machine.row(b"set")
    machine.store.put(slot, row_key, b"", state)
    head = encode_head(state, state.trees, state.rows.snapshot.generation)
    machine.store.append([chunk((slot, row_key, b"", head))])


@pytest.mark.parametrize("crashes_before_the_flush_of_the_head", [False, True])
def test_a_collection_comes_in_its_pages_and_can_be_passed_on(paged, crashes_before_the_flush_of_the_head):
    machine, key, record = paged
    ingestion, batches = machine.store.begin_ingestion(), list(batches_of([[(key, record)]], bytes_max=500))
    assert len(batches) > 5
    feed(machine, ingestion, batches)
    assert ingestion.staged_roots
    (state,) = ingestion.take_collections(10).values()
    assert not (ingestion.has_collections or ingestion.staged_roots)
    publish(machine, state)
    del state, ingestion
    if crashes_before_the_flush_of_the_head:
        machine.open()
        machine.store.writes_pages = True
    for _ in range(3):
        machine.write(b"other")
        machine.flush_memtable()
        gc.collect()
    assert encoded(machine.medium.record(key)) == encoded(record)
    assert sorted(machine.medium.pages(key)) == sorted(filter(is_page, machine.medium.records))
    again = list(batches_of(machine.store.read_rows(range(ALL_SLOTS), b""), large_bytes=100))
    sent = [content for batch in batches for pages in batch.pages for content in pages.contents]
    assert [content for batch in again for pages in batch.pages for content in pages.contents] == sent


def test_a_collection_is_given_only_when_its_pages_are_on_the_disk(paged):
    machine, key, record = paged
    ingestion = machine.store.begin_ingestion()
    ingestion.commit(ingestion.prepare(next(batches_of([[(key, record)]])), 0)(), in_haste=False)
    assert ingestion.has_collections and not ingestion.take_collections(10)
    machine.flush_memtable()
    assert ingestion.take_collections(10)


@pytest.mark.parametrize("end", ["crash", "given up", "begun again"])
def test_the_pages_of_an_unfinished_collection_are_freed(paged, end):
    machine, key, record = paged
    ingestion, batches = machine.store.begin_ingestion(), list(batches_of([[(key, record)]], bytes_max=500))
    feed(machine, ingestion, batches[:3])
    first_pages = set(filter(is_page, machine.medium.records))
    assert first_pages
    if end == "crash":
        machine.open()
    elif end == "given up":
        del ingestion
    else:
        feed(machine, ingestion, batches[:1])
    for _ in range(2):
        gc.collect()
        machine.write(b"other")
        machine.worker.drain()
        machine.flush_memtable()
    assert first_pages.isdisjoint(machine.medium.records)


@pytest.mark.parametrize("lost", [0, 2, -2])
def test_a_collection_that_lacks_pages_is_refused(paged, lost):
    machine, key, record = paged
    batches = [each for each in batches_of([[(key, record)]], bytes_max=1) if each.keys or each.pages]
    del batches[lost]
    with pytest.raises(RecordDamaged, match="pages of a collection are missing"):
        feed(machine, machine.store.begin_ingestion(), batches)
