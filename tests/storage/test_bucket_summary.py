"""The summary of a bucket takes memory for the keys that it has, and not for all slots and leaves (S9)."""

import random
import tracemalloc

import pytest
from tests.storage.fakes import record
from tests.storage.summarized import Machine

from ringwise.core.cluster.ring import slot_of
from ringwise.core.data.keys import BucketIncarnation
from ringwise.core.repair.bucket_tree import LEAVES
from ringwise.storage.store import StoreConfig
from ringwise.storage.summaries.bucket import BucketSummary, SlotSummary

LARGE = StoreConfig(sync_mode="off", cache_bytes=1)


@pytest.mark.parametrize("keys_of_a_slot", [1, 2, 12])
def test_the_summaries_of_small_buckets_take_little_memory_for_each_key(keys_of_a_slot):
    store, value = Machine(LARGE).store, record(b"v")
    buckets = [BucketIncarnation(16 + number, 0) for number in range(5)]
    keys = [b"{%d}%d" % divmod(number, keys_of_a_slot) for number in range(300)]
    store.set_live_buckets([bucket.prefix for bucket in buckets], (), ())
    for bucket in buckets:
        for key in keys:
            store.put(slot_of(key), bucket.row_key(key), b"", value)
    tracemalloc.start()
    try:
        store.settle(1)
        used, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert used < 200 * len(buckets) * len(keys)
    assert store._summaries.memory_bytes == pytest.approx(used, rel=0.3)


def test_keys_that_come_and_go_leave_nothing_behind():
    machine, sizes = Machine(LARGE), []
    machine.write(b"stays")
    for turn in range(3):
        for key in (b"%s%d:%d" % (tag, turn, number) for number in range(20) for tag in (b"", b"{stays}")):
            machine.write(key)
            machine.write(key, write=None)
        machine.flush_memtable()
        machine.check()
        sizes.append(machine.store._summaries.memory_bytes)
    assert len(set(sizes)) == 1
    assert list(machine.store.counts_by_slot(machine.bucket.prefix)[0]) == [slot_of(b"stays")]


@pytest.mark.parametrize("leaves", [1, 3, LEAVES])
def test_each_try_of_a_flush_gets_the_summaries_as_they_were_when_it_began(leaves):
    chance, bucket, model = random.Random(leaves), BucketSummary(), dict.fromkeys(range(4), SlotSummary())
    frozen, before, stored = bucket.freeze(), dict(model), dict(model)
    for _ in range(1500):
        slot, leaf, terms = chance.randrange(4), chance.randrange(leaves), chance.randrange(1, 4)
        match chance.choices(["write", "empty", "try", "flush", "salvage"], [20, 2, 3, 2, 1])[0]:
            case "write":
                bucket.add_terms(bucket.open(slot), leaf, terms)
                bucket.count(bucket.open(slot), 1)
                model[slot] = model[slot].plus(SlotSummary(terms << 64 * leaf, terms, 1))
            case "empty":
                bucket.add(slot, SlotSummary().minus(model[slot]))
                model[slot] = SlotSummary()
            case "salvage":
                bucket.rewrite()
            case action:
                for each in frozen.slots:
                    encoded, root, counts = frozen.to_flush(each)
                    stored[each] = SlotSummary(int.from_bytes(encoded), root, counts)
                assert stored == before
                if action == "flush":
                    bucket.flushed()
                    frozen, before = bucket.freeze(), dict(model)
        assert {each: bucket.of(each) for each in model} == model
