"""B6: deadlines stand still while a slot is busy, but only for those who may wait, and only while its step can go on."""

from dataclasses import replace
from types import SimpleNamespace

from tests.core.rebalancing.moves import SLOT
from tests.core.replacing import FAST
from tests.core.transcript import Scene

from ringwise.core.consistency import QUORUM

TIMEOUT_MS = 100
CONFIG = replace(FAST, request_timeout_ms=TIMEOUT_MS)


def test_a_del_with_key_events_waits_for_a_long_step():
    scene = Scene(3, CONFIG)
    for line in "SET k 1", "CONFIG SET notify-keyspace-events KEA", "SUBSCRIBE __keyspace@0__:other":
        scene.command("a>", line)
        scene.command("tick", TIMEOUT_MS)
    owner, leaseholder = scene.node("a"), SimpleNamespace(peer=scene.ids["c"], id=0)
    assert owner.bucket.has_events
    owner.shared.long_steps.keep_busy(SLOT)
    row_key = owner.bucket.row_key(b"k")
    assert owner.replication.granter.acquire(leaseholder, SLOT, row_key)
    assert scene.command("a>", "DEL k") == []
    for _ in range(6):
        assert scene.command("tick", TIMEOUT_MS // 2) == []
        assert owner.replication.granter.renew(leaseholder.peer, row_key)
    owner.replication.granter.release(leaseholder.peer, 0, row_key, b"")
    assert scene.command("tick", 10) == ["a< 1"]


def test_a_lease_that_nobody_renews_lapses_in_a_busy_slot():
    """The step that keeps the slot busy may be waiting for it."""
    scene = Scene(3, CONFIG)
    scene.command("hold", "b>a")
    scene.node("c").shared.long_steps.keep_busy(SLOT)
    scene.command("a>", "INCR k")
    scene.command("pause", "a")
    assert scene.node("b").replication.granter.names
    scene.command("tick", 1.5 * TIMEOUT_MS)
    assert not scene.node("b").replication.granter.names


def test_a_mutex_lasts_while_its_node_runs():
    """R13: the messages of the next step would otherwise pass those of a long one."""
    scene, leaseholders = Scene(3, CONFIG), []
    for name in "ab":
        node = scene.node(name)
        node.steps.mutexes.enter(b"k", QUORUM, node.bucket, lambda _end, name=name: leaseholders.append(name))
        scene.command("tick", 3 * TIMEOUT_MS)
    assert leaseholders == ["a"]
    scene.command("pause", "a")
    scene.command("tick", 3 * TIMEOUT_MS)
    assert leaseholders == ["a", "b"]
