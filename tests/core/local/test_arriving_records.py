"""A record of a peer arrives by a repair, a read, or catching up. Meanwhile, things have changed at the node that stores it."""

from dataclasses import replace

import pytest
from tests.core.rebalancing.moves import FORGETFUL, KEY, SLOT
from tests.core.replacing import LIVE
from tests.core.transcript import Scene

from ringwise.core.data.merging import reading, versions

ROW = LIVE.row_key(KEY)
MANY = " ".join(f"{number:0200}" for number in range(200))  # so many members that a stub travels in their place


def play(scene, *lines):
    return [output for line in lines for output in scene.command(*line.split())]


def missed_by_c(command, ahead_ms=0):
    """Only a and b have the write, and no other write reaches c. `ahead_ms`: their clocks were so far ahead."""
    scene = Scene(3, replace(FORGETFUL, repair_confirm_ms=10))
    play(scene, "cut c")
    scene.nodes.remove(third := scene.node("c"))
    scene.wall_ms += ahead_ms
    play(scene, "tick 10", f"a> {command}", "tick 200")
    scene.wall_ms -= ahead_ms
    scene.nodes.append(third)
    play(scene, "heal", "drop *>c Write")
    return scene


def hop_until(scene, kind):
    """Stops when another owner has got a message of this kind, and has not answered it."""
    scene.do_trace(kind)
    for _ in range(100):
        scene.now_ms += 5
        for node in scene.nodes:
            scene.begin(node)
            node.run_timers()
        scene.hop()
        if any(line.endswith(kind) for line in scene.output):
            scene.output, scene.traced = [], ()
            return
    raise AssertionError(f"no {kind} was sent")


def count_at_c(scene):
    return len(reading.members(scene.node("c").store.records.get(ROW, b""), scene.wall_ms))


@pytest.mark.parametrize("way", ["repair", "read", "catching_up", "pages"])
def test_a_later_write_of_the_node_gets_a_greater_stamp(way):
    """V12: the clock follows each version that the node stores."""
    scene = missed_by_c(f"SADD k {'x' if way in ('repair', 'read') else MANY}", ahead_ms=30_000)
    third = scene.node("c")
    third.store.writes_pages = way == "pages"
    play(scene, "c> RW.AT strong SCARD k" if way == "read" else f"c> RW.REPAIR SLOT {SLOT}", "tick 100")
    assert count_at_c(scene) and third.clock.last >= versions.max_stamp(third.store.records[ROW])


@pytest.mark.parametrize("level", ["quorum", "linearizable"])
def test_catching_up_keeps_a_write_that_comes_meanwhile(level):
    """V10: a linearizable record sets it aside, and it takes effect as a late write."""
    scene = missed_by_c(f"RW.AT {level} SADD k {MANY}")
    play(scene, "drop c>* Write", "c> RW.AT one SADD k early")  # A node without a record would get a whole one.
    scene.send("c", f"RW.REPAIR SLOT {SLOT}")
    hop_until(scene, "Fetch")
    assert play(scene, "hold ab>c", "c> RW.AT one SADD k meanwhile", "tick 50") == ["c< 1"]
    play(scene, "deliver")
    scene.until(lambda: count_at_c(scene) >= 200)
    play(scene, "heal", "settle")
    assert play(scene, "c> RW.AT all SISMEMBER k meanwhile", "tick 200") == ["c< 1"]


def test_the_repair_of_a_read_keeps_a_write_that_comes_meanwhile():
    scene = missed_by_c("SADD k x")
    assert play(scene, "cut a>c", "hold b>c", "c> RW.AT strong SISMEMBER k x", "heal", "drop a>b Write") == []
    assert play(scene, "a> RW.AT one SADD k meanwhile") == ["a< 1"]
    assert play(scene, "deliver") == ["c< 1"] and count_at_c(scene) == 2


def test_catching_up_loads_a_record_that_has_left_the_memory():
    scene = missed_by_c(f"SADD k {MANY}")
    scene.send("c", "SCARD k")
    hop_until(scene, "Fetch")
    assert play(scene, "unload c", "tick 200") == [] and not count_at_c(scene)
    assert play(scene, "load c", "tick 20") == ["c< 200"] and count_at_c(scene) == 200


def test_catching_up_stores_nothing_after_the_log_has_failed():
    scene = missed_by_c(f"SADD k {MANY}")
    scene.send("c", "SCARD k")
    hop_until(scene, "Fetch")
    play(scene, "disk c failed", "tick 100")
    assert not count_at_c(scene)
    assert scene.node("c").shared.jobs.is_quiescent


def test_catching_up_stores_nothing_in_a_bucket_that_was_flushed():
    scene = missed_by_c(f"SADD k {MANY}")
    scene.send("c", "SCARD k")
    hop_until(scene, "Fetch")
    play(scene, "hold a>c", "b> FLUSHDB", "deliver", "tick 100")
    assert not count_at_c(scene)


def test_a_strong_read_loads_the_record_that_it_has_to_repair():
    scene = missed_by_c("SADD k x")
    scene.send("c", "RW.AT strong SCARD k")
    hop_until(scene, "Read")
    assert play(scene, "unload c") == [] and not count_at_c(scene)
    assert play(scene, "load c") == ["c< 1"] and count_at_c(scene) == 1


def test_a_strong_read_fails_if_its_node_cannot_store_the_repair():
    scene = missed_by_c("SADD k x")
    scene.send("c", "RW.AT strong SCARD k")
    hop_until(scene, "Read")
    assert play(scene, "disk c failed") == ["c< -NOQUORUM"] and not count_at_c(scene)


def test_a_collection_that_comes_with_its_pages_is_stored():
    scene = missed_by_c(f"SADD k {MANY}")
    store = scene.node("c").store
    store.writes_pages, logged = True, store.log_offset
    assert play(scene, "trace Fetch", f"c> RW.REPAIR SLOT {SLOT}", "tick 100") == ["c< OK"]
    assert count_at_c(scene) == 200 and store.log_offset > logged + 200 * 200
