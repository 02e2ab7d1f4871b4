"""Late writes of caches and of flushed buckets, and late writes that cannot be read (V10)."""

from dataclasses import replace

import pytest
from tests.core.replacing import FAST, LIVE
from tests.core.transcript import Scene

from ringwise.core.consensus import late_handover
from ringwise.core.data.keys import HINTS
from ringwise.core.hybrid_clock import stamp_at


@pytest.fixture
def scene():
    return Scene(3, replace(FAST, hint_pause_ms=500))


def keep_late_write(scene, row_key):
    """Gives node a a late write of another node, which is newer than all writes so far."""
    scene.command("tick", 20)
    writer = scene.node("c")
    scene.begin(writer)
    scene.node("a").shared.late_writes.keep(row_key, writer.shared.dots.put(b"", b"late", writer.clock.issue()))


def note_eviction(node, row_key):
    node.shared.eviction_marks.note_eviction(row_key, node.clock.last + stamp_at(1_000))


@pytest.mark.parametrize(("before", "value"), [("written", "late"), ("evicted", "nil"), ("nothing", "late")])
def test_a_late_write_of_a_cache_is_merged_unless_its_key_may_be_evicted(scene, before, value):
    scene.command("a>", "RW.BUCKET SET 1 ENGINE memory")
    row_key = scene.node("a").buckets.get(1).row_key(b"k")
    if before == "written":
        assert scene.command("a>", "SELECT 1; RW.AT linearizable SET k first") == ["a< OK"]
    if before != "nothing":
        note_eviction(scene.node("a"), row_key)
    keep_late_write(scene, row_key)
    scene.until(lambda: not scene.node("a").shared.late_writes.keys)
    assert scene.command("b>", "SELECT 1; RW.AT linearizable GET k") == [f"b< {value}"]


def test_a_late_change_of_a_large_set_does_not_bring_back_an_evicted_key(scene):
    scene.command("a>", "RW.BUCKET SET 1 ENGINE memory")
    scene.command("c>", "RW.AT all SADD k " + " ".join(f"member{number:050}" for number in range(500)))
    for member in ("indexed", "late"):
        scene.command("c>", f"RW.AT all SADD k {member}")
    delta = scene.node("c").store.records[LIVE.row_key(b"k")].revisions.last.delta
    node = scene.node("a")
    note_eviction(node, row_key := node.buckets.get(1).row_key(b"k"))
    node.shared.late_writes.keep(row_key, delta)
    scene.command("trace", "AcquireLease", "PrepareStep", "AcceptStep")
    assert scene.command("tick", 20) == [] and not node.shared.late_writes.keys


def test_an_undo_keeps_a_late_write_whose_bucket_is_flushed_between_the_read_and_the_merge(scene):
    node, readers = scene.node("a"), []
    node.replication.linearizable.read = lambda _key, sink, *_, **__: readers.append(sink)
    keep_late_write(scene, LIVE.row_key(b"k"))
    scene.until(lambda: readers)
    node.store.held = {LIVE.prefix}
    assert scene.command("b>", "FLUSHDB") == ["b< OK"]
    readers[0].found(0, b"")
    scene.command("tick", 20)
    assert node.shared.late_writes.keys


def test_a_write_that_waits_for_another_try_does_not_hold_up_a_new_one(scene, monkeypatch):
    monkeypatch.setattr(late_handover, "UNDER_WAY_MAX", 1)
    node = scene.node("a")
    keep_late_write(scene, LIVE.row_key(b"unreadable"))
    (unreadable,) = node.shared.late_writes.keys
    node.store.damaged.add(HINTS.row_key(unreadable))
    node.store.load = lambda *_: False
    keep_late_write(scene, LIVE.row_key(b"k"))
    scene.command("tick", 20)
    assert node.shared.late_writes.keys == {unreadable}


def test_a_late_write_whose_row_is_lost_is_forgotten_without_a_majority(scene):
    node = scene.node("a")
    scene.command("cut", "a")
    keep_late_write(scene, LIVE.row_key(b"k"))
    (row,) = map(HINTS.row_key, node.shared.late_writes.keys)
    node.store.find = lambda slot, row_key, *_, find=node.store.find: b"" if row_key == row else find(slot, row_key)
    scene.command("tick", 10)
    assert not node.shared.late_writes.keys
