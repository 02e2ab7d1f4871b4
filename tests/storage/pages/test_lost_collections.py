"""S4 and S10: what a store does about damaged pages, and about those that nobody needs."""

import pytest
from tests.core.data.random_changes import LIMIT, as_bytes
from tests.storage.pages.paged_store import PagedStore

from ringwise.core.data.collections.indexed_collection import indexed_if_large
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES, storage_key
from ringwise.core.data.types.or_list import elements
from ringwise.core.operations import lists, strings
from ringwise.core.peers.chunks import encode_rows
from ringwise.storage.pages.reader import LOST


@pytest.fixture
def paged(tmp_path):
    paged = PagedStore("model", tmp_path)
    push(paged, 400)
    paged.flush()
    paged.crash()
    return paged


def push(paged, count=1):
    paged.apply(lists.list_push, LIMIT, False, True, *[bytes(3000)] * count)


def damage(paged, which=slice(None)):
    for key in paged.medium.pages(storage_key(paged.slot, paged.row_key))[which]:
        paged.medium.damage(key)


def meet_damage(record):
    with pytest.raises(PageUnreadable):
        list(elements(record, 0))


def is_damaged(paged):
    paged.store.load(paged.slot, paged.row_key, lambda: None)
    paged.store.end_turn()
    paged.worker.drain()
    return paged.store.find(paged.slot, paged.row_key) is None


def scrub(paged):
    paged.store.set_live_buckets({paged.row_key[:BUCKET_BYTES]}, (), ())
    paged.store.scrub(10**12)
    paged.work(400)
    return set(paged.store.scrub(10**12))


@pytest.mark.parametrize("phase", range(5))
@pytest.mark.parametrize("crashes", [False, True])
def test_a_record_is_lost_and_replaced_in_any_phase_of_a_flush(paged, phase, crashes):
    push(paged)
    paged.store.pin(paged.row_key)
    paged.begin_flush()
    paged.work(phase)
    push(paged)
    whole = as_bytes(paged.find())
    page = paged.medium.pages(storage_key(paged.slot, paged.row_key))[100]
    paged.medium.damage(page)
    meet_damage(paged.find())
    assert paged.store.has_lost(paged.slot, paged.row_key) and is_damaged(paged)
    paged.work(20)
    if crashes:
        paged.crash()
    assert paged.row() == LOST and is_damaged(paged) and page not in paged.medium.records
    paged.store.put(paged.slot, paged.row_key, None, indexed_if_large(whole))
    paged.store.append([encode_rows([(paged.slot, paged.row_key, b"", whole)])])
    paged.flush()
    assert len(list(elements(paged.find(), 0))) == 402
    paged.crash()
    paged.flush()
    assert paged.stored_pages() == paged.used_pages()


def test_a_replay_loses_the_head_together_with_its_deltas(paged):
    push(paged)
    damage(paged)
    paged.crash()
    assert paged.store.scrub(0) == [(paged.slot, paged.row_key)] and is_damaged(paged)
    paged.flush()
    paged.crash()
    assert is_damaged(paged)


def test_a_flush_that_needs_a_damaged_page_succeeds(paged):
    push(paged)
    damage(paged)
    paged.store.writes_pages = False
    paged.flush()
    assert paged.row() == LOST and is_damaged(paged)


def test_a_disk_that_does_not_answer_loses_nothing(paged):
    record = paged.find()
    paged.engine.fail_reads = True
    meet_damage(record)
    assert not paged.store.has_lost(paged.slot, paged.row_key)
    paged.engine.fail_reads = False
    assert len(list(elements(paged.find(), 0))) == 400


def test_a_page_of_an_earlier_state_loses_nothing(paged):
    key, earlier = storage_key(paged.slot, paged.row_key), paged.find()
    before = set(paged.medium.pages(key))
    push(paged)
    paged.flush()
    paged.medium.write((each, b"") for each in before.difference(paged.medium.pages(key)))
    meet_damage(earlier)
    paged.work(5)
    assert not is_damaged(paged)


def test_the_scrub_finds_a_damaged_page(paged):
    damage(paged, slice(100, 101))
    assert scrub(paged) == {(paged.slot, paged.row_key)} and is_damaged(paged)


def test_the_scrub_frees_the_pages_of_a_head_that_was_replaced_unread(paged):
    whole = as_bytes(paged.find())
    paged.medium.damage(storage_key(paged.slot, paged.row_key))
    paged.crash()
    paged.store.put(paged.slot, paged.row_key, None, indexed_if_large(whole))
    paged.store.append([encode_rows([(paged.slot, paged.row_key, b"", whole)])])
    paged.flush()
    paged.crash()
    assert paged.stored_pages() > paged.used_pages()
    assert not scrub(paged) and paged.stored_pages() == paged.used_pages() > 0


@pytest.mark.parametrize("change", [(strings.delete,), (lists.list_trim, 0, 49)], ids=["DEL", "LTRIM"])
def test_an_idle_store_gives_back_the_space_of_pages(paged, change, monkeypatch):
    before, reclaimed = paged.stored_pages(), []
    monkeypatch.setattr(paged.engine, "reclaim", lambda *_: reclaimed.append(paged.stored_pages()))
    paged.apply(*change)
    paged.work(60)
    assert reclaimed[0] == paged.used_pages() < before / 4


def test_a_damaged_page_goes_at_once_if_its_record_is_replaced_before_the_flush(paged):
    record = paged.find()
    page = paged.medium.pages(storage_key(paged.slot, paged.row_key))[100]
    paged.medium.damage(page)
    meet_damage(record)
    assert paged.store.has_lost(paged.slot, paged.row_key)
    tombstone = paged.dots.write(b"", strings.DELETE_KEY, 1)
    paged.store.put(paged.slot, paged.row_key, None, tombstone)
    paged.store.append([encode_rows([(paged.slot, paged.row_key, b"", tombstone)])])
    paged.flush()
    assert paged.row() == tombstone and page not in paged.medium.records
