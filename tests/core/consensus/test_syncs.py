"""For which disks a lock waits (R7). b holds the key, a grants it, and c is the third owner."""

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene

LOCK = "SET k mine NX EX 60"


class Disks(Scene):
    """Those of the `slow_disks` nodes do not sync."""

    def __init__(self):
        super().__init__(3, FAST)
        self.command("tick", 10)
        self.syncs, self.slow_disks = "", ""
        for name in "abc":
            self.node(name).store.sync_mode = "periodic"
            self.node(name).store.sync_soon = lambda name=name: self._sync(name)

    def _sync(self, name):
        self.syncs += name
        if name not in self.slow_disks:
            self.node(name).store.sync()

    def lock_until_the_last_sync(self):
        self.send("b", LOCK)
        self.do_hold("b>a")
        self.run()
        self.do_deliver()
        for _ in range(3):
            self.hop()
        assert self.syncs == "ab"
        self.slow_disks = "b"
        return self.command("tick", 0)


@pytest.fixture
def scene():
    return Disks()


def test_the_third_owner_stores_a_lock_without_a_sync(scene):
    assert scene.command("b>", LOCK) == ["b< OK"]
    assert scene.syncs == "abab"
    row_key = scene.node("c").bucket.row_key(b"k")
    assert scene.node("c").store.records[row_key] == scene.node("b").store.records[row_key]


def test_its_answer_is_no_vote(scene):
    assert scene.lock_until_the_last_sync() == []
    assert scene.command("disk", "b", "ok") == ["b< OK"]


@pytest.mark.parametrize("is_cold", [False, True])
def test_it_syncs_before_it_shows_the_lock(scene, is_cold):
    if is_cold:
        scene.command("unload", "c")
    scene.command("b>", LOCK)
    scene.command("load", "c")
    scene.slow_disks = "c"
    assert scene.command("c>", "GET k") == []
    assert scene.command("disk", "c", "ok") == ["c< mine"]


def test_only_an_owner_with_a_slow_disk_answers_before_its_promise(scene):
    scene.command("trace", "Granted")
    scene.slow_disks = "a"
    assert scene.command("b>", LOCK) == []
    scene.pass_time(FAST.hedge_ms * 0.75)
    scene.slow_disks = ""
    scene.node("a").store.sync()
    assert scene.command("tick", 0) == ["a>b Granted", "b< OK"]
    assert scene.command("b>", "DEL k") == ["a>b Granted", "a>b Granted", "b< 1"]
