"""B4: an owner has missed many changes of a collection whose pages are on a slow disk."""

import pytest
from tests.sim.day import Day

from ringwise.sim.small_ring import small_ring
from ringwise.sim.small_trees import small_trees
from ringwise.sim.worker import VirtualWorker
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
