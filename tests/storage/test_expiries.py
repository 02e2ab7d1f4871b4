"""A store finds each key within a second of its expiry, wherever its record and its entry are (R13)."""

from __future__ import annotations

import random

import pytest
from tests.storage.summarized import KEYS, NOW_MS, SMALL, TOMBSTONE, VALUE, Machine

from ringwise.core.cluster.document import BucketRules
from ringwise.core.data.keys import MEMORY, BucketIncarnation, first_incarnation
from ringwise.core.data.merging.lifetime import lifetime
from ringwise.core.data.merging.versions import Write
from ringwise.storage.store import StoreConfig
from ringwise.storage.summaries.expiries import Expiries

TICK_MS = 50


class Watched(Machine):
    def __init__(self, config=SMALL):
        super().__init__(config)
        self.wall_ms = NOW_MS
        self.found = {}  # when first, by expiry and row key

    def tick(self):
        self.wall_ms += TICK_MS
        self.store.find_expired(self.wall_ms, self._note)
        self.worker.drain()

    def _note(self, expired, _done_ms):
        for ends_ms, row_key, _ in expired:
            assert ends_ms <= self.wall_ms and lifetime(self.record_of(row_key)).ends_ms == ends_ms
            self.found.setdefault((ends_ms, row_key), self.wall_ms)

    def overdue(self):
        ends = {(lifetime(record).ends_ms, row_key) for row_key, record in self.live_records().items()}
        return {each for each in ends if NOW_MS < each[0] < self.wall_ms - 1_300} - self.found.keys()


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in (2, 3))])
def test_random_writes_flushes_and_collection(seed):
    rng, machine = random.Random(seed), Watched()

    def write():
        expiring = Write(b"v", expiry_ms=machine.wall_ms + rng.choice([1, 400, 1_500, 4_000, 9_000]))
        machine.write(rng.choice(KEYS), rng.random() < 0.5, write=rng.choice([VALUE, TOMBSTONE, *[expiring] * 4]))
        machine.worker.drain()

    for _ in range(100):
        write()
    machine.flush_memtable()
    machine.store.watch_expiries(frozenset([bytes(2)]))
    for tick in range(400):
        if tick < 200:
            write()
        if rng.random() < 0.05:
            machine.flush_memtable()
        machine.tick()
        machine.ask_due(machine.wall_ms - 5_000 * (seed % 2), lambda *_: None)
        machine.worker.drain()
        assert not machine.overdue()
    assert len(machine.found) > 40


def test_after_a_restart_with_more_keys_than_a_page():
    machine = Watched(StoreConfig(sync_mode="off"))
    for number in range(600):
        machine.store.put(*machine.row(b"%d" % number), b"", machine.dots.put(b"", b"v", machine.stamp, NOW_MS + 900))
    machine.write(b"logged")
    machine.flush_memtable()
    machine.open()
    machine.store.watch_expiries(frozenset([bytes(2)]))
    for _ in range(30):
        machine.tick()
    assert len(machine.found) == 600


def test_a_key_of_a_memory_bucket_that_lives_longer_than_the_index_looks_ahead():
    machine, rules = Watched(), BucketRules(1, engine=MEMORY, max_mb=8, eviction="lru")
    bucket = machine.buckets[1] = BucketIncarnation(1, first_incarnation(MEMORY))
    machine.store.set_live_buckets(machine.live, [bucket.prefix], [])
    machine.store.set_memory_buckets({bucket.prefix: rules}, [bucket.prefix])
    machine.store.watch_expiries(frozenset([bucket.prefix[:2]]))
    machine.tick()
    machine.write(b"k", number=1, write=Write(b"v", expiry_ms=NOW_MS + 700_000))
    while not machine.found:
        machine.wall_ms += 450
        machine.tick()
        assert not machine.overdue()


@pytest.mark.found_a_bug  # seed 1572003 of --mixed
def test_a_key_that_leaves_the_memory_while_others_are_read(monkeypatch):
    machine, expiring = Watched(StoreConfig(sync_mode="off", cache_bytes=0)), Write(b"v", expiry_ms=NOW_MS + 2_900)
    machine.write(b"cold", write=expiring)
    machine.flush_memtable()
    machine.open()
    machine.store.watch_expiries(frozenset([bytes(2)]))
    for _ in range(30):
        machine.tick()
    machine.write(b"warm", write=expiring)
    machine.worker.drain()
    judge, (slot, row_key), seen = Expiries._judge, machine.row(b"warm"), []

    def judge_after_a_flush(*arguments):
        if machine.wall_ms >= expiring.expiry_ms and not seen:
            seen.extend(machine.store.peek_many([slot], [row_key]))
            machine.flush_memtable()
            machine.write(b"other")  # takes its place in the cache
            machine.worker.drain()
            seen.extend(machine.store.peek_many([slot], [row_key]))
        judge(*arguments)

    monkeypatch.setattr(Expiries, "_judge", judge_after_a_flush)
    for _ in range(40):
        machine.tick()
    assert seen[0] and seen[1] is None
    assert len(machine.found) == 2
