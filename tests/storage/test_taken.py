"""Records that a store takes from another owner (T4), among writes, flushes and power cuts."""

import random

import pytest
from tests.storage.summarized import KEYS, NOW_MS, TOMBSTONE, VALUE, Machine

from ringwise.core.cluster.ring import slot_of
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.versions import Write


@pytest.mark.parametrize("seed", range(2))
def test_s9_summaries_equal_the_records_after_a_power_cut_at_any_step(seed):
    rng, machine, donor = random.Random(seed), Machine(), DotSource(b"node-2", b"inc1")
    taken, durable = set(), set()
    for _ in range(150):
        action = rng.choices(["take", "write", "slice", "job", "result", "wait", "cut"], [3, 2, 6, 3, 3, 0.5, 1])[0]
        store, worker = machine.store, machine.worker
        if action == "take":
            keys, number = rng.sample(KEYS, 4), rng.choice(list(machine.buckets))
            rkeys = [machine.buckets[number].row_key(key) for key in keys]
            writes = rng.choices([VALUE, TOMBSTONE, Write(b"v", expiry_ms=NOW_MS + 5_000)], k=len(keys))
            records, before = [donor.write(b"", write, machine.stamp) for write in writes], machine.live_records()
            refused = store.take(list(map(slot_of, keys)), rkeys, records, False)
            new = {
                rkey: record for at, (rkey, record) in enumerate(zip(rkeys, records, strict=True)) if at not in refused
            }
            assert before.keys().isdisjoint(new) and machine.live_records() == before | new
            taken.update(new)
        elif action == "write":
            machine.write(rng.choice(KEYS))
        elif action == "slice":
            machine.time_ms += 20.0
            store.background(rng.choice([0.0, 100.0]))
            if store.flush_taken():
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
            machine.engine._is_cached = True  # so that it can tell absent keys at once
            taken.clear()
            assert durable <= machine.live_records().keys()
            machine.work()
            machine.check()
    machine.work()
    machine.check()
    assert durable and not machine.store.mended
    records = machine.live_records()
    dead = {rkey for rkey, record in records.items() if versions.is_dead(record, NOW_MS + 10_000)}
    assert dead and machine.due(NOW_MS + 10_000)[0] == dead
