"""The store hashes the parts of a range as the Merkle tree hashes its leaves, wherever the rows are (R5)."""

from contextlib import closing

import pytest
from tests.storage.fakes import record
from tests.storage.summarized import Machine

from ringwise.core.cluster.ring import slot_of
from ringwise.core.data.keys import (
    BTREE,
    LSM,
    MEMORY,
    POSITION_BITS,
    BucketIncarnation,
    first_incarnation,
    key_of,
    position_of,
    storage_key,
)
from ringwise.core.repair.merkle_tree import LEAF_SHIFT, term
from ringwise.storage.engines.engines import Engines
from ringwise.storage.store import StoreConfig
from ringwise.storage.walks import walk
from ringwise.storage.walks.part_hashes import PartHashes

SLOT = slot_of(b"tag")
START, END = SLOT << POSITION_BITS, SLOT + 1 << POSITION_BITS
KEYS = [b"{tag}%d" % number for number in range(90)]
ROOMY = StoreConfig(sync_mode="off")


def expected(records, start=START, end=END, part_bits=LEAF_SHIFT):
    hashes = [0] * (end - start >> part_bits)
    for row_key, value in records.items():
        position = position_of(slot_of(key_of(row_key)), key_of(row_key))
        if start <= position < end:
            hashes[position - start >> part_bits] ^= term(row_key, value[:8])
    return hashes


def hashed(machine, start=START, end=END, part_bits=LEAF_SHIFT, limit=1000):
    answers = []
    assert machine.store.part_hashes(start, end, part_bits, limit, answers.append)
    machine.worker.drain()
    return answers.pop()


@pytest.fixture(params=["in memory", "on disk", "both", "during a flush", "indexed"])
def machine(request, monkeypatch):
    machine = Machine(ROOMY)
    if request.param == "indexed":
        monkeypatch.setattr(walk, "LARGE", 5)
    for key in [*KEYS[:70], b"in another slot"]:
        machine.write(key)
        machine.write(key, number=20)
    if request.param == "during a flush":
        machine.store.checkpoint(lambda: None, lambda _: None)
        while not machine.store.layers()[1:]:
            machine.store.background(100.0)
    elif request.param != "in memory":
        machine.flush_memtable()
    if request.param != "on disk":
        for key in KEYS[50:]:
            machine.write(key)
        for key in KEYS[:10]:
            machine.write(key, write=None)
    return machine


def test_the_parts_of_a_slot_add_up_to_its_leaves(machine):
    machine.check()
    assert hashed(machine) == machine.store.tree.leaves_of(SLOT)
    assert machine.store.records_in(SLOT) == len(list(filter(None, machine.live_records().values()))) - 2
    narrow = START + (9 << LEAF_SHIFT), START + (30 << LEAF_SHIFT), LEAF_SHIFT - 2
    assert hashed(machine, *narrow) == expected(machine.live_records(), *narrow)


def test_a_flushed_bucket_counts_no_more(machine):
    machine.flush(20)
    assert hashed(machine) == expected(machine.live_records())


@pytest.mark.parametrize("machine", ["on disk", "both", "indexed"], indirect=True)
@pytest.mark.parametrize("limit", [1, 10, 30])
def test_a_limit_leaves_only_complete_parts(machine, limit):
    hashes = hashed(machine, limit=limit)
    assert limit // 10 <= len(hashes) < 64 and hashes == expected(machine.live_records())[: len(hashes)]


@pytest.mark.parametrize("machine", ["both"], indirect=True)
def test_an_unreadable_disk_gives_no_hashes(machine):
    machine.engine.fail_reads = True
    assert hashed(machine) == []


def test_a_memory_bucket_is_left_out():
    machine = Machine(ROOMY)
    machine.buckets[1] = BucketIncarnation(1, first_incarnation(MEMORY))
    machine.store.set_live_buckets(machine.live, machine.live, [])
    machine.write(KEYS[0], number=1)
    assert hashed(machine) == [0] * 64 and machine.store.records_in(SLOT) == 0


@pytest.mark.parametrize("limit", [20, 1000])
def test_both_engines_give_their_rows(tmp_path, limit):
    buckets = [BucketIncarnation(number, first_incarnation(engine)) for number, engine in enumerate((BTREE, LSM, LSM))]
    records = {bucket.row_key(key): record(key) for bucket in buckets for key in KEYS}
    start, end = START + (3 << LEAF_SHIFT), END - (5 << LEAF_SHIFT)
    page, answers = PartHashes(start, end, LEAF_SHIFT), []
    with closing(Engines(tmp_path, 1 << 20)) as engine:
        writer = engine.flush()
        writer.add(sorted((storage_key(SLOT, row_key), value) for row_key, value in records.items()))
        writer.finish(1, 1)
        page.answer(answers.extend, *engine.rows([each.prefix for each in buckets], start, end, limit, b"", page))
    assert answers and answers == expected(records, start, end)[: len(answers) if limit < len(KEYS) else None]


def test_a_narrow_listing_looks_only_at_its_share_of_a_large_slot(monkeypatch):
    monkeypatch.setattr(walk, "LARGE", 5)
    machine, pages, looked_at = Machine(ROOMY), [], []
    for key in KEYS:
        machine.write(key)
    hashed(machine)  # This builds the index.
    monkeypatch.setattr(walk, "position_of", lambda slot, key: looked_at.append(key) or position_of(slot, key))
    machine.store.digests(START, START + (8 << LEAF_SHIFT), 1000, b"", lambda page, _: pages.append(page))
    assert 0 < len(pages[0]) == len(looked_at) < len(KEYS) // 4
