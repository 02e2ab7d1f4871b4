"""A node keeps a late write until its linearizable key has it, and hands only a few over at a time (V10)."""

from dataclasses import replace
from functools import cache

import pytest
from tests.core.replacing import FAST, LIVE
from tests.core.transcript import Scene

from ringwise.core.consensus import late_handover
from ringwise.core.data.collections.deltas import is_delta
from ringwise.core.data.keys import HINTS

PAUSE_MS = 100
CONFIG = replace(FAST, hint_pause_ms=PAUSE_MS)


@cache
def late_state():
    """Returns the state of a SET that is later than the writes of a test, and has not seen them."""
    scene = Scene(3, CONFIG)
    scene.command("tick", 20)
    scene.command("c>", "SET k late")
    return scene.node("c").store.records[LIVE.row_key(b"k")]


def with_late_writes(*keys, is_created=True, **settings):
    """Returns a scene, and its node that keeps a late write of each key. No timer has run since."""
    scene = Scene(3, replace(CONFIG, **settings))
    for key in keys if is_created else ():
        assert scene.command("a>", f"RW.AT linearizable SET {key} first") == ["a< OK"]
    scene.command("tick", 30)
    for key in keys:
        scene.node("a").shared.late_writes.keep(LIVE.row_key(key.encode()), late_state())
    return scene, scene.node("a")


def spy_on_reads(node):
    """Returns a list that gets the key of each linearizable read."""
    keys, read = [], node.replication.linearizable.read
    node.replication.linearizable.read = lambda key, *given, **named: keys.append(key) or read(key, *given, **named)
    return keys


def is_handed_over(scene):
    scene.command("tick", PAUSE_MS + 20)
    return not scene.node("a").shared.late_writes.keys and scene.command("b>", "RW.AT linearizable GET k") == [
        "b< late"
    ]


@pytest.mark.parametrize("is_created", [True, False])
def test_a_late_write_is_merged_once_and_then_only_compared(is_created):
    scene, node = with_late_writes("k", is_created=is_created)
    assert is_handed_over(scene)
    node.shared.late_writes.keep(LIVE.row_key(b"k"), late_state())
    scene.command("trace", "AcquireLease", "PrepareStep", "AcceptStep")
    assert scene.command("tick", 10) == [] and not node.shared.late_writes.keys


def test_without_a_majority_it_is_tried_once_after_each_pause():
    scene, node = with_late_writes("k")
    reads = spy_on_reads(node)
    scene.command("cut", "a")
    for _ in range(35):
        node.timers.wake_all()
        scene.command("tick", 10)
    assert len(reads) == 4 and node.shared.late_writes.keys
    scene.command("heal")
    assert is_handed_over(scene)


OBSTACLES = {
    "a backup": lambda node, is_on: node.keep_records(is_on),
    "a failed log": lambda node, is_on: setattr(node.store, "failed", is_on),
    "a bucket that is kept for an undo": lambda node, is_on: setattr(
        node.store, "held", {LIVE.prefix} if is_on else set()
    ),
}


@pytest.mark.parametrize("obstacle", OBSTACLES)
def test_no_handover_begins_while_the_row_has_to_stay(obstacle):
    scene, node = with_late_writes("k")
    reads = spy_on_reads(node)
    OBSTACLES[obstacle](node, True)
    scene.command("tick", 50)
    assert node.shared.late_writes.keys and not reads
    OBSTACLES[obstacle](node, False)
    assert is_handed_over(scene)


@pytest.mark.parametrize("obstacle", ["a backup", "a failed log"])
def test_the_row_stays_if_it_must_not_be_deleted_when_the_handover_ends(obstacle):
    scene, node = with_late_writes("k")
    assert is_handed_over(scene)
    node.shared.late_writes.keep(LIVE.row_key(b"k"), late_state())
    scene.command("hold", "*>a")
    scene.command("tick", 10)
    OBSTACLES[obstacle](node, True)
    scene.command("deliver")
    assert node.shared.late_writes.keys
    OBSTACLES[obstacle](node, False)
    assert is_handed_over(scene)


@pytest.mark.parametrize("is_under_way", [False, True])
def test_a_late_write_of_a_flushed_bucket_is_dropped(is_under_way):
    scene, node = with_late_writes("k")
    if is_under_way:
        scene.command("drop", "a>*", "Read")
        scene.command("tick", 10)
    else:
        node.keep_records(True)
    assert scene.command("b>", "FLUSHDB") + scene.command("tick", 20) == ["b< OK"]
    node.keep_records(False)
    scene.command("heal")
    scene.until(lambda: not node.shared.late_writes.keys)
    assert scene.command("b>", "RW.AT linearizable GET k") == ["b< nil"]


@pytest.mark.parametrize("fault", ["", "busy", "damaged"])
def test_a_late_write_on_the_disk_is_loaded_and_kept_while_it_cannot_be_read(fault):
    scene, node = with_late_writes("k")
    store, (row,) = node.store, map(HINTS.row_key, node.shared.late_writes.keys)
    (store.damaged if fault == "damaged" else store.cold).add(row)
    if fault == "busy":
        store.load = lambda *_: False
    scene.command("tick", 20)
    scene.command("load", "a")
    scene.command("tick", 20)
    assert bool(node.shared.late_writes.keys) is bool(fault)
    assert any(each.name == "hints_unreadable" for each in node.conditions.all()) is (fault == "damaged")
    store.cold.clear()
    store.damaged.clear()
    assert is_handed_over(scene)


def test_a_late_write_whose_row_is_lost_is_forgotten():
    scene, node = with_late_writes("k")
    (row,) = map(HINTS.row_key, node.shared.late_writes.keys)
    node.store.find = lambda slot, row_key, *_, find=node.store.find: b"" if row_key == row else find(slot, row_key)
    scene.command("tick", 10)
    assert not node.shared.late_writes.keys


@pytest.mark.parametrize(("bytes_max", "at_once"), [(1, 1), (1 << 20, 2)])
def test_only_so_many_writes_and_bytes_are_under_way(bytes_max, at_once, monkeypatch):
    monkeypatch.setattr(late_handover, "UNDER_WAY_MAX", 2)
    scene, node = with_late_writes("k", "{k}a", "{k}b", "{k}c", hint_bytes_in_flight_max=bytes_max)
    reads = spy_on_reads(node)
    scene.command("hold", "*>a")
    scene.command("tick", 30)
    assert len(reads) == at_once
    scene.command("deliver")
    scene.command("tick", 40)
    assert not node.shared.late_writes.keys


def test_a_late_change_of_a_large_set_is_merged_without_a_read():
    scene = Scene(3, CONFIG)
    scene.command("c>", "RW.AT all SADD k " + " ".join(f"member{number:050}" for number in range(500)))
    scene.command("c>", "RW.AT all SADD k indexed")
    scene.command("hold", "c>*")
    scene.command("c>", "RW.AT one SADD k late")
    delta = scene.node("c").store.records[LIVE.row_key(b"k")].revisions.last.delta
    scene.command("crash", "c")
    assert is_delta(delta) and scene.command("a>", "RW.AT linearizable SADD k agreed") == ["a< 1"]
    node = scene.node("a")
    reads = spy_on_reads(node)
    node.shared.late_writes.keep(LIVE.row_key(b"k"), delta)
    scene.until(lambda: not node.shared.late_writes.keys)
    assert not reads and scene.command("b>", "SMISMEMBER k late agreed") == ["b< [1, 1]"]
