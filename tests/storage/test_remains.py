"""Collection reads a dead record once, and never takes a later write for it (V8)."""

import random

import pytest
from tests.storage.fakes import chunk
from tests.storage.summarized import KEYS, NOW_MS, TOMBSTONE, VALUE, Machine

from ringwise.core.data.merging.versions import Write
from ringwise.storage.store import StoreConfig

SESSION, LATER_MS = Write(b"s" * 2_000, expiry_ms=NOW_MS + 1_000), NOW_MS + 5_000


def on_disk():
    machine = Machine(StoreConfig(sync_mode="off", cache_bytes=2_000))
    machine.store._summaries.remains.bytes_max = 1_000_000
    for key in KEYS:
        machine.write(key, write=SESSION)
    machine.flush_memtable()
    return machine, [machine.row(key)[1] for key in KEYS]


def drop(machine, row_keys):
    for row_key, remains in zip(row_keys, machine.store.remains(row_keys), strict=True):
        if remains:
            assert remains.record[:8] == machine.record_of(row_key)[:8]
            machine.store.remove_many([remains.slot], [row_key], [remains.record])
            machine.store.append([chunk((remains.slot, row_key, remains.record, b""))])


@pytest.mark.parametrize("is_asked_first", [False, True])
def test_a_dead_record_is_read_once(is_asked_first):
    machine, row_keys = on_disk()
    reads = machine.count_reads()
    if is_asked_first:
        machine.store.read_remains(row_keys, LATER_MS, lambda: None)
        machine.worker.drain()
    assert machine.due(LATER_MS)[0] == set(row_keys)
    assert all(len(each.record) < 200 for each in machine.store.remains(row_keys))
    drop(machine, row_keys)
    machine.flush_memtable()
    assert machine.due(LATER_MS + 60_000) == (set(), len(row_keys))
    assert len(reads) == len(row_keys) and not any(machine.live_records().values())
    assert machine.store._summaries.remains.size_bytes == 0
    machine.check()


def test_if_more_rows_are_gone_than_it_can_remember_only_the_last_ones_are_read_again():
    machine, row_keys = on_disk()
    machine.store._summaries.remains.bytes_max = 100 * len(row_keys)
    for row_key in row_keys:
        machine.store.read_remains([row_key], LATER_MS, lambda: None)
        machine.worker.drain()
        drop(machine, [row_key])
    machine.flush_memtable()
    remembered = machine.store._summaries.remains.gone
    assert len(row_keys) / 3 < len(remembered) < len(row_keys) and remembered == set(row_keys[: len(remembered)])
    unread, reads = len(remembered), machine.count_reads()
    assert machine.due(LATER_MS + 60_000)[0] == set()
    assert len(reads) == len(row_keys) - unread


@pytest.mark.parametrize("seed", range(6))
def test_remains_are_those_of_the_present_record(seed):
    (machine, row_keys), rng = on_disk(), random.Random(seed)
    machine.store._summaries.remains.bytes_max = limit = rng.choice([3_000, 1_000_000])
    for _ in range(25):
        machine.store.read_remains(rng.sample(row_keys, 20), LATER_MS, lambda: None)
        for key in rng.sample(KEYS, 4):
            machine.write(key, rng.random() < 0.5, write=rng.choice([SESSION, VALUE, TOMBSTONE]))
        machine.flush_memtable() if rng.random() < 0.2 else machine.worker.drain()
        drop(machine, rng.sample(row_keys, 6))
        assert machine.store._summaries.remains.size_bytes <= limit
    machine.check()
    dead = {row_key for row_key, record in machine.live_records().items() if record and not record.endswith(b"v")}
    assert machine.due(LATER_MS + 60_000)[0] == dead


@pytest.mark.parametrize("large", [Write(bytes(250_000)), Write(bytes(250_000), expiry_ms=NOW_MS + 10**7)])
@pytest.mark.parametrize("short", [TOMBSTONE, VALUE])
def test_the_space_of_a_few_large_values_comes_back(large, short):
    machine = Machine(StoreConfig(sync_mode="off"))
    machine.work()
    for key in KEYS:
        machine.write(key)
    for write in large, short:
        for number in range(8):
            machine.write(b"large:%d" % number, write=write)
    assert machine.store.log_bytes > 2_000_000
    for _ in range(4):
        machine.time_ms += 15_000
        machine.work()
    assert machine.store.log_bytes + machine.engine.table_bytes < 100_000
