"""Work that reads and flushes of collections leave out, without another result."""

from contextlib import closing

import pytest
from tests.storage.pages.paged_store import PagedStore

from ringwise.core import slices
from ringwise.core.data.collections import indexed_collection, tree
from ringwise.core.data.collections.head import gets_head, is_head
from ringwise.core.data.collections.page_faults import may_wait
from ringwise.core.data.collections.pages import hash_of, hash_of_entries
from ringwise.core.data.keys import is_page
from ringwise.core.data.record import unpack
from ringwise.core.data.types.or_map import score_bytes
from ringwise.core.operations import hashes, sorted_sets
from ringwise.storage import store
from ringwise.storage.memtable.cold_reads import COMPARED_HEADS
from ringwise.storage.pages import writer
from ringwise.storage.pages.flush import PageFlush
from ringwise.storage.pages.reader import PageReader


@pytest.fixture
def key(tmp_path):
    return PagedStore("model", tmp_path)


def set_fields(key, numbers, value=b"v" * 100):
    key.apply(hashes.hash_set, 0, *(word for number in numbers for word in (b"%d" % number, value)))


def test_the_hash_of_a_stored_leaf_follows_its_changes(key):
    set_fields(key, range(1000))
    for number, count in enumerate((1, 1, 20, 200)):
        key.flush()
        key.crash()
        set_fields(key, range(count), b"%d" % number)
        set_fields(key, range(2000 + number, 2000 + number + count))
        key.apply(hashes.hash_remove, *(b"%d" % (500 + number + each) for each in range(count)))
        rows, expected = key.find().rows, 0
        for keys, values in rows.runs(0, rows.size):
            expected ^= hash_of_entries(keys, values)
        assert hash_of(rows.root) == expected


@pytest.mark.parametrize("rounds", [1, 20], ids=["during", "after"])
def test_a_change_brings_neither_flushed_pages_nor_old_revisions_into_the_next_memtable(key, monkeypatch, rounds):
    monkeypatch.setattr(store, "REVISIONS_SHARE", 10_000 / store.StoreConfig().memtable_bytes)
    for first in range(0, 4000, 40):
        set_fields(key, range(first, first + 40))
    assert key.find().revisions.size > 100_000
    key.store.pin(key.row_key)
    key.begin_flush()
    key.work(rounds)
    assert key.store.is_flushing == (rounds == 1)
    set_fields(key, [0], b"new")
    key.work(20)
    assert 0 < key.store.memtable_bytes < 40_000 and len(key.find().revisions) == 2


@pytest.mark.parametrize("at_once", [1, 1000])
@pytest.mark.parametrize(("value_bytes", "fewest", "most"), [(1, 12, 32), (100, 8, 16), (1000, 3, 7)])
def test_a_write_rewrites_few_neighbours_and_long_values_still_share_leaves(key, at_once, value_bytes, fewest, most):
    for first in range(0, 1000, at_once):
        set_fields(key, range(first, first + at_once), b"v" * value_bytes)
    key.flush()
    key.crash()
    counts = [len(keys) for keys, _ in key.find().rows.runs(0, 1000)]
    assert sum(counts) == 1000 and fewest <= 1000 / len(counts) <= max(counts) <= most


@pytest.mark.parametrize("few_freed", [2, writer.FEW_FREED])
@pytest.mark.parametrize("is_split", [False, True])
def test_a_flush_reads_only_the_branches_that_were_split_and_these_together(key, monkeypatch, few_freed, is_split):
    monkeypatch.setattr(writer, "FEW_FREED", few_freed)
    set_fields(key, range(3000))
    key.flush()
    set_fields(key, range(3000, 5000) if is_split else range(100), b"new")
    assert key.find().rows.root.height == 2
    pages, get_many = [], key.engine.get_many
    monkeypatch.setattr(key.engine, "get_many", lambda keys: pages.append(sum(map(is_page, keys))) or get_many(keys))
    key.flush()
    if is_split:
        assert sum(pages) == max(pages) > 5
    else:
        assert not pages
    key.crash()
    key.flush()
    assert key.stored_pages() == key.used_pages()


def test_flushes_take_turns_with_two_sets_of_tables(key):
    unused = key.store.tables[key.slot + 1]
    for value in (b"a", b"b"):
        set_fields(key, range(10), value)
        key.flush()
    assert key.store.tables[key.slot + 1] is unused and not any(key.store.tables)
    assert len(set(map(id, key.store.tables))) == len(key.store.tables)


def test_the_engine_is_asked_once_in_a_turn_for_a_key_that_needs_the_disk(key, monkeypatch):
    set_fields(key, range(10))
    key.flush()
    key.crash()
    asked = []
    monkeypatch.setattr(key.engine, "get_now", asked.append)
    for turn in (1, 2):
        assert [key.store.find(key.slot, key.row_key) for _ in range(2)] == [None, None] and len(asked) == turn
        key.store.end_turn()
    assert key.find()


def test_a_small_sorted_set_is_stored_with_its_order(key):
    key.apply(sorted_sets.score_set, 0, 0, *(word for at in range(40) for word in (b"%d" % at, score_bytes(-at))))
    key.flush()
    key.crash()
    assert is_head(key.row()) and key.find().derived[0] == (-39, b"39")


def test_a_head_that_is_only_compared_is_not_decoded_until_it_is_hot(tmp_path):
    key = PagedStore("lsm", tmp_path)
    set_fields(key, range(50))
    checksum = key.find()[:8]
    key.flush()
    key.crash()
    with closing(key.engine):
        key.row()  # into the cache of blocks
        assert key.store.find(key.slot, key.row_key, b"another!").rows.size == 50
        key.store.end_turn()
        *compared, hot = [key.store.find(key.slot, key.row_key, checksum + b"names") for _ in range(COMPARED_HEADS)]
        assert set(compared) == {checksum} and hot.rows.size == 50


def test_long_work_leaves_each_read_from_the_disk_to_a_worker(key, monkeypatch):
    set_fields(key, range(300))
    key.flush()
    key.crash()
    pages, rows, pauses = key.used_pages(), key.find().rows, []
    monkeypatch.setattr(PageReader, "row_now", lambda *_: None)
    monkeypatch.setattr(slices, "beside_the_loop", lambda read, **_: pauses.append(1) or read())
    assert sum(len(keys) for keys, _ in rows.runs(0, 300)) == 300 and len(pauses) >= pages > 1


def test_a_collection_without_members_gets_no_head(key, monkeypatch):
    monkeypatch.setattr(indexed_collection, "INDEX_FROM_BYTES", 1)
    set_fields(key, range(50))
    full = key.find()
    key.apply(hashes.hash_remove, *(b"%d" % number for number in range(50)))
    empty = indexed_collection.index_state(unpack(key.find()), missing={(next(iter(full.vector)), 1)})
    assert gets_head(full) and not gets_head(empty)


def test_a_flush_frees_replaced_pages_without_reading_their_branches_again(key):
    set_fields(key, range(4000))
    key.flush()
    key.crash()
    assert key.find().rows.root.height == 2
    for number in range(0, 4000, 200):
        set_fields(key, [number], b"new")
    reads = key.engine.pages.reads
    key.flush()
    assert key.engine.pages.reads == reads
    key.flush()
    assert key.stored_pages() == key.used_pages()


@pytest.mark.parametrize("is_warm", [True, False])
def test_a_page_that_is_replaced_enters_the_cache_only_if_it_needed_the_disk(key, is_warm):
    set_fields(key, range(1000))
    key.flush()
    key.crash()
    key.engine.get_now = key.medium.records.get if is_warm else {}.get
    assert key.find().rows.with_row(b"7", ())[1]
    assert bool(key.engine.pages.cache.bytes) is not is_warm


@pytest.mark.parametrize(("changed", "needs_worker"), [(3, False), (4000, True)])
def test_only_a_large_change_is_prepared_in_a_worker(key, monkeypatch, changed, needs_worker):
    set_fields(key, range(4000))
    key.flush()
    set_fields(key, range(changed), b"w" * 100)
    jobs, expected = [], dict(key.find().rows.items())
    monkeypatch.setattr(PageFlush, "prepare", lambda flush, go=PageFlush.prepare: jobs.append(go(flush)))
    key.flush()
    key.crash()
    assert len(jobs) == needs_worker and dict(key.find().rows.items()) == expected


def test_a_small_change_that_needs_stored_branches_reads_them_in_a_worker(key, monkeypatch):
    monkeypatch.setattr(tree, "CHILDREN_MAX", 4)
    set_fields(key, range(1000))
    key.flush()
    key.apply(hashes.hash_remove, *list(key.find().rows)[:500])
    expected, on_loop, read = dict(key.find().rows.items()), [], key.engine.get_many
    monkeypatch.setattr(key.engine, "get_many", lambda keys: on_loop.append(not may_wait.get()) or read(keys))
    key.flush()
    assert on_loop and not any(on_loop)
    key.crash()
    set_fields(key, [5000])
    for _ in range(3):
        key.flush()
    assert expected.items() < dict(key.find().rows.items()).items() and key.stored_pages() == key.used_pages()
