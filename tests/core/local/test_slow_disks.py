"""R6: the others choose a member with a slow disk last. Here such a disk syncs only when the test says so."""

import pytest
from tests.core.local.slow_work import WORK
from tests.core.replacing import FAST
from tests.core.transcript import Scene

from ringwise.core.local.slow_members import KNOWN_FOR_MS, TELL_EVERY_MS


def slow_down(scene, name):
    scene.command("disk", name, "slow")
    scene.node(name).store.slow_sync_ms = 3_000
    scene.command("tick", 200)


@pytest.fixture
def scene():
    return Scene(5, FAST)


@pytest.mark.parametrize("slow", "abc")
def test_no_client_of_the_others_waits_for_it(scene, slow):
    """It still gets their writes. So as time passes, it is late for some of them, and then up again."""
    slow_down(scene, slow)
    for name in "abcde".replace(slow, ""):
        for line, reply in WORK.items():
            assert scene.command(f"{name}>", line.replace("#", name)) == [f"{name}< {reply}"], line
            scene.command("tick", 250)


def test_a_busy_disk_comes_before_one_that_hardly_works(scene):
    scene.node("b").store.slow_sync_ms = scene.node("c").store.slow_sync_ms = 150
    slow_down(scene, "a")
    for line, reply in WORK.items():
        assert scene.command("d>", line.replace("#", "")) == [f"d< {reply}"], line


def test_it_serves_when_it_is_needed_for_a_majority(scene):
    slow_down(scene, "a")
    scene.command("crash", "b")
    output = scene.command("d>", "SET k v NX")
    for _ in range(3):
        scene.node("a").store.sync()
        output += scene.command("tick", 10)
    assert output == ["d< OK"]


def test_it_is_used_again_when_its_disk_has_recovered(scene):
    slow_down(scene, "a")
    scene.command("trace", "Forward")
    assert scene.command("d>", "INCR k") == ["d>b Forward", "d< 1"]
    scene.command("disk", "a", "ok")
    scene.node("a").store.slow_sync_ms = 0
    scene.command("tick", KNOWN_FOR_MS + TELL_EVERY_MS)
    assert scene.command("d>", "INCR k") == ["d>a Forward", "d< 2"]


def test_no_write_overtakes_one_that_has_gone_to_it(scene):
    scene.command("hold", "d>a")
    scene.command("d>", "RPUSH k first")
    scene.node("a").store.slow_sync_ms = 3_000
    scene.command("tick", 200)
    assert scene.command("d>", "RPUSH k second") == []
    scene.command("deliver")
    assert scene.command("b>", "LRANGE k 0 -1") == ["b< [first, second]"]


def test_no_write_overtakes_one_that_has_gone_around_it(scene):
    scene.node("a").store.slow_sync_ms = 3_000
    scene.command("tick", 200)
    scene.node("a").store.slow_sync_ms = 0
    scene.command("tick", KNOWN_FOR_MS - 300)
    scene.command("hold", "d>b")
    assert scene.command("d>", "SET k first") + scene.command("tick", 400) == []
    assert not scene.node("d").topology.slow
    assert scene.command("d>", "SET k second") == []
    scene.command("deliver")
    assert scene.command("b>", "GET k") == ["b< second"]
