"""B4: the pages of a collection are on a slow disk."""

import pytest
from sim.small_ring import small_ring
from sim.small_trees import small_trees
from sim.worker import VirtualWorker
from tests.sim.day import Caller, Day

from ringwise.core.data.collections import collection_changes, deltas
from ringwise.storage.pages.reader import PageReader

FIELDS, ADDED = 150, 5


def reads_outside_workers(monkeypatch, reader):
    """Returns a list that gets the key of each page for which the event loop waits."""
    keys, row, run = [], reader.row, VirtualWorker._run

    def in_worker(*arguments):
        before = len(keys)
        run(*arguments)
        del keys[before:]

    monkeypatch.setattr(VirtualWorker, "_run", in_worker)
    monkeypatch.setattr(PageReader, "row_now", lambda *_: None)
    monkeypatch.setattr(reader, "row", lambda key: keys.append(key) or row(key))
    return keys


@pytest.mark.parametrize("by", ["anti-entropy", "a read"])
def test_a_worker_reads_the_pages_that_a_repair_changes(by, monkeypatch):
    monkeypatch.setattr("ringwise.core.data.collections.collection_sync.SENT_WHOLE_MAX", 1_000)
    with small_ring(), small_trees(20):
        day = Day(memtable_bytes=1_000_000, cache_bytes=4_000_000, hints=False, repairs=by == "anti-entropy")
        first, late, _ = day.machines
        day.call(first, "RW.AT", "all", "HSET", "h", *[word for n in range(FIELDS) for word in (n, "old")])
        assert day.ask(late, lambda then: late.node.store.checkpoint(lambda: None, then)) is None
        day.lose(late)
        for number in range(ADDED):
            assert day.call(first, "HSET", "h", f"new{number}", "") == 1
        day.wait(500)
        late.start()
        reader = late.node.store._engine.pages
        waited_for = reads_outside_workers(monkeypatch, reader)
        day.until(lambda: all(map(late.node.is_up, late.node.topology.members)))
        if by == "a read":
            assert day.call(late, "HLEN", "h") == FIELDS + ADDED
        place = late.node.bucket.slot_of(b"h"), late.node.bucket.row_key(b"h")
        day.until(lambda: late.node.store.find(*place) == first.node.store.find(*place))
        assert reader.reads >= ADDED and not waited_for


def test_a_step_ends_although_its_record_is_evicted_during_each_read_of_a_page(monkeypatch):
    """As by other clients, in a small cache. Mixed seed 5 found it."""
    with small_ring(), small_trees(20):
        day = Day(cache_bytes=1)
        first, store = day.machines[0], day.machines[0].node.store
        day.call(first, "RW.AT", "all", "HSET", "h", *[word for n in range(50) for word in (n, "old")])
        assert day.ask(first, lambda then: store.checkpoint(lambda: None, then)) is None
        read_pages = first.node.shared.loader.read_pages

        def read_and_evict(job, then, **options):
            read_pages(job, lambda fault: store._cache.trim() or then(fault), **options)

        monkeypatch.setattr(PageReader, "row_now", lambda *_: None)
        monkeypatch.setattr(store._engine, "get_now", lambda _key: None)
        monkeypatch.setattr(first.node.shared.loader, "read_pages", read_and_evict)
        day.wait(500)
        store._cache.trim()
        caller = Caller(first, "HDEL", "h", *range(0, 50, 10))
        assert day.scheduler.run_until(lambda: caller.replies, 3_000) and caller.replies == [5]


def test_an_owner_applies_a_long_delta_once_and_in_a_worker(monkeypatch):
    monkeypatch.setattr(deltas, "LONG_BYTES", 500)
    with small_ring(), small_trees(20):
        day = Day(memtable_bytes=1_000_000)
        first, applied, workers = day.machines[0], [], []
        day.call(first, "RW.AT", "all", "SADD", "s", *range(FIELDS))
        run, apply = VirtualWorker._run, collection_changes.with_delta
        monkeypatch.setattr(VirtualWorker, "_run", lambda *each: (workers.append(1), run(*each), workers.pop()))
        monkeypatch.setattr(
            collection_changes, "with_delta", lambda *each: applied.append(bool(workers)) or apply(*each)
        )
        assert day.call(first, "RW.AT", "all", "SADD", "s", *range(FIELDS, FIELDS + 30)) == 30
        assert applied == [False, True, True]
        assert [day.call(each, "RW.AT", "one", "SCARD", "s") for each in day.machines] == [FIELDS + 30] * 3
