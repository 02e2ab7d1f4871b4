"""S10: collections in pages, through flushes, crashes and a tiny cache, against the same changes of whole records."""

import gc
from copy import copy
from random import Random

import pytest
from sim.small_ring import small_ring
from sim.small_trees import small_trees
from tests.core.data.random_changes import KINDS, LIMIT, as_bytes, changed, shown
from tests.core.forms import ALWAYS, NEVER, opening
from tests.storage.pages.paged_store import PagedStore

from ringwise.core.data.collections.head import is_head
from ringwise.core.data.collections.indexed_collection import IndexedCollection, indexed_if_large
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.lifetime import lifetime
from ringwise.core.data.merging.long_join import chunks_of_join
from ringwise.core.data.record import encoded
from ringwise.core.data.types.or_list import elements
from ringwise.core.data.types.or_map import score_bytes
from ringwise.core.data.types.sorted_set import SCORE, Range, rank_of, ranked
from ringwise.core.operations import expiry, hashes, lists, sorted_sets, strings
from ringwise.storage.errors import FlushFailed
from ringwise.storage.integrity.verification import Verification


@pytest.fixture
def paged(request, tmp_path):
    with small_ring():  # the store has one key, and each flush visits all slots
        store = PagedStore(getattr(request, "param", "model"), tmp_path)
        yield store
        store.engine.close()


def fill(paged, members=3_000):
    for first in range(0, members, 500):
        pairs = [part for number in range(first, first + 500) for part in (b"m%d" % number, score_bytes(number))]
        paged.apply(sorted_sets.score_set, LIMIT, 0, *pairs)
    paged.flush()


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("paged", "seed"), [("model", 1), ("model", 2), ("lsm", 3), ("btree", 4)], indirect=["paged"])
def test_pages_have_what_a_whole_record_has_and_none_is_left_behind(paged, kind, seed):
    rng, whole, held, most_pages = Random(seed), b"", [], 0
    with small_trees(ALWAYS):
        for wall_ms in range(1000, 1150):
            before, step, twin = paged.find(), rng.random(), copy(paged.dots)
            after, result = changed(Random(step), kind, before, paged.dots, wall_ms)
            with opening(NEVER):
                expected = changed(Random(step), kind, whole, twin, wall_ms)
            assert (as_bytes(after), result) == expected
            held = [*held[-30:], (after, expected[0], wall_ms)]
            if rng.random() < 0.12:
                paged.begin_flush()
            paged.engine.fail_flushes = rng.random() < 0.1
            paged.work(rng.choice((0, 1, 2)))  # while the step is under way
            if rng.random() < 0.9:  # else it is undone
                paged.put(after)
                whole = expected[0]
            state, its_bytes, its_ms = rng.choice(held)
            with opening(NEVER):
                assert shown(kind, state, its_ms) == shown(kind, its_bytes, its_ms)
            if rng.random() < 0.02:
                paged.crash()
                held = []
            most_pages = max(most_pages, paged.stored_pages())
        paged.crash()
        paged.flush()
        assert as_bytes(paged.find()) == whole and most_pages > 3
        paged.flush()
        assert paged.stored_pages() == paged.used_pages()


@pytest.fixture
def no_garbage_collector():
    """A node seldom runs it, so a reference cycle keeps pages in memory and on the disk."""
    gc.disable()
    yield
    gc.enable()


@pytest.mark.usefixtures("no_garbage_collector")
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(("paged", "seed"), [("model", 1), ("model", 2), ("lsm", 3), ("btree", 4)], indirect=["paged"])
def test_staged_forks_are_published_or_dropped_while_the_record_changes(paged, kind, seed):
    rng, forks, published = Random(seed), [], 0

    def after_changes(state):
        for _ in range(3):
            paged.wall_ms += 1
            state = changed(rng, kind, state, paged.dots, paged.wall_ms)[0]
        return state

    with small_trees(ALWAYS):
        for _ in range(40):
            paged.put(after_changes(paged.find()))
            copied = indexed_if_large(as_bytes(paged.find()))
            fork = after_changes(rng.choice([paged.find(), copied, *(each for each, _ in forks)]))
            if isinstance(fork, IndexedCollection):
                forks = [*forks[-2:], (paged.staged(fork), as_bytes(fork))]
            if forks and rng.random() < 0.4:
                paged.put(after_changes(rng.choice(forks)[0]))
                published += 1
            expected = as_bytes(paged.find())
            if rng.random() < 0.2:
                paged.begin_flush()
                paged.work(rng.randrange(3))
                paged.crash()
                forks = []
            assert as_bytes(paged.find()) == expected and all(as_bytes(each) == whole for each, whole in forks)
        del forks, fork
        for _ in range(3):
            paged.flush()
        assert paged.stored_pages() == paged.used_pages() and published > 3


@pytest.mark.parametrize("kind", KINDS)
def test_a_log_that_is_flushed_by_segments_keeps_the_pages_of_later_heads(paged, kind):
    rng = Random(1)

    def after_changes(state):
        for _ in range(3):
            paged.wall_ms += 1
            state = changed(rng, kind, state, paged.dots, paged.wall_ms)[0]
        return state

    with small_trees(ALWAYS):
        for _ in range(10):
            fork = after_changes(paged.find())
            staged = paged.staged(fork) if isinstance(fork, IndexedCollection) else None
            for published in None, None, staged, None:
                paged.put(after_changes(published or paged.find()))
                paged.worker.drain()
                paged.store.end_segment()
            expected = as_bytes(paged.find())
            paged.crash_and_flush_segments()
            assert as_bytes(paged.find()) == expected
        for _ in range(3):
            paged.flush()
        assert paged.stored_pages() == paged.used_pages()


def test_a_staged_state_takes_no_memory_and_little_of_the_log(paged):
    fill(paged, 6_000)  # more leaves than fit below a root
    whole = encoded(paged.find())
    paged.apply(strings.delete)
    state = paged.staged(indexed_if_large(whole))
    log_offset = paged.store.log_offset
    paged.put(state)
    assert max(state.memory_size, paged.store.log_offset - log_offset) < len(whole) // 10
    for _ in range(2):
        paged.crash()
        paged.flush()
        assert as_bytes(paged.find()) == whole


def test_pages_do_not_pile_up_behind_a_flush_that_fails(paged, monkeypatch):
    fill(paged)
    monkeypatch.setattr("ringwise.storage.store.UNDER_WAY_BYTES", 0)
    monkeypatch.setattr(paged.store, "_memtable_bytes_max", 30_000)
    paged.engine.fail_flushes = True
    for number in range(0, 3_000, 100):
        paged.apply(sorted_sets.score_remove, b"m%d" % number)
        paged.work(1)
    assert paged.store.overloaded and paged.store.is_full
    paged.engine.fail_flushes = False
    paged.work(50)
    assert not paged.store.overloaded


def test_a_state_from_before_several_flushes_can_become_the_record(paged):
    fill(paged)
    earlier = paged.find()
    expected = encoded(earlier)
    for change in [(sorted_sets.score_remove, b"m1", b"m2000"), (sorted_sets.score_pop, 500, True), (strings.delete,)]:
        paged.apply(*change)
        paged.flush()
    paged.put(earlier)
    paged.flush()
    paged.crash()
    paged.flush()
    assert as_bytes(paged.find()) == expected and paged.stored_pages() == paged.used_pages()


@pytest.mark.parametrize("paged", ["lsm", "btree"], indirect=True)
def test_a_command_reads_and_writes_only_the_paths_to_its_members(paged):
    fill(paged, 6_000)
    paged.crash()
    pages, reader, scores = paged.stored_pages(), paged.engine.pages, reading.scores(paged.find(), 0)
    assert (len(scores), reader.reads) == (6_000, 0) and pages > 200
    assert scores[b"m77"] == 77 and reader.reads == 2
    assert rank_of(ranked(scores), (4000.0, b"m4000")) == 4000 and reader.reads == 4
    assert Range(SCORE, b"(10", b"5000").count_in(ranked(scores)) == 4990 and reader.reads == 8
    paged.apply(sorted_sets.score_increment, LIMIT, 0, b"m5", score_bytes(5000))
    paged.flush()
    assert paged.stored_pages() <= pages + 8


@pytest.mark.parametrize("crashes", [False, True])
def test_a_deletion_reads_no_page_and_frees_all(paged, crashes):
    fill(paged)
    paged.crash()
    paged.apply(strings.delete)
    assert paged.engine.pages.reads == 0
    for _ in range(2):
        if crashes:
            paged.crash()
        paged.flush()
    assert paged.stored_pages() == 0


def test_expiry_reads_no_page(paged):
    fill(paged)
    paged.apply(expiry.expire, paged.wall_ms + 10, 0)
    paged.flush()
    paged.crash()
    paged.wall_ms += 20
    assert lifetime(paged.find()).ends_ms == paged.wall_ms - 10 and reading.is_dead(paged.find(), paged.wall_ms)
    assert paged.apply(lists.list_push, LIMIT, True, True, b"new") == 1
    assert list(elements(paged.find(), paged.wall_ms)) == [b"new"] and paged.engine.pages.reads == 0


def test_a_queue_that_is_written_during_each_flush_leaves_memory(paged):
    for _ in range(30):
        paged.begin_flush()
        paged.work(1)
        paged.apply(lists.list_push, LIMIT, False, True, *[bytes(1000)] * 100)
        paged.work(20)
    assert paged.find().encoded_size > 3_000_000 and paged.find().rows.memory_bytes < 400_000


def test_nothing_is_in_pages_before_the_format_has_risen_and_then_a_read_converts(paged):
    paged.store.writes_pages = False
    fill(paged)
    assert paged.stored_pages() == 0 and paged.row() == encoded(paged.find())
    paged.crash()
    paged.find()
    paged.flush()
    assert is_head(paged.row()) and len(reading.scores(paged.find(), 0)) == 3_000


@pytest.mark.parametrize("paged", ["btree"], indirect=True)
def test_pages_that_only_the_journal_of_the_btree_has_are_read_and_flushed_again(paged, monkeypatch):
    def fail(*_):
        raise FlushFailed("the power is cut")

    fill(paged)
    paged.apply(sorted_sets.score_pop, 700, True)
    expected = as_bytes(paged.find())
    monkeypatch.setattr(paged.engine.btree, "write", fail)
    paged.begin_flush()
    paged.work(5)
    for _ in range(2):
        paged.crash()
        assert as_bytes(paged.find()) == expected
        paged.flush()
    assert paged.stored_pages() == paged.used_pages()


def test_a_verification_finds_a_missing_page(paged):
    fill(paged)
    paged.medium.write([(paged.medium.sorted_keys()[5], b"")])
    verification = Verification(paged.engine)
    assert sum(map(len, verification.pages())) == 1
    assert verification.damage == ["a page of key b'k' in bucket number 1 is damaged or missing"]


def test_a_join_that_ends_many_members_and_leaves_many_is_staged_part_by_part(paged):
    def add(prefix):
        paged.apply(hashes.hash_set, LIMIT, *(part for number in range(150) for part in (prefix % number, b"v")))

    with small_trees(ALWAYS):
        add(b"old%d")
        tombstone = DotSource(b"node02", b"inc1").write(paged.find(), strings.DELETE, versions.max_stamp(paged.find()))
        paged.wall_ms += 10
        add(b"new%d")
        paged.flush()
        paged.crash()
        state, staged = tombstone, 0
        for part in chunks_of_join(tombstone, paged.find()):
            state, staged = paged.staged(part(state)), staged + 1
        paged.put(state)
        paged.crash()
        assert staged > 3 and set(reading.fields(paged.find(), paged.wall_ms)) == {b"new%d" % at for at in range(150)}
