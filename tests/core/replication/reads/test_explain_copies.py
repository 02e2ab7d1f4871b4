"""Which copies an explanation shows, and in which form."""

import pytest
from tests.core.replacing import FAST, LIVE
from tests.core.transcript import Scene

from ringwise.core.errors import NotReady
from ringwise.core.replication.reads.explain import Summary

ROW_KEY = LIVE.row_key(b"k")


def explained(scene):
    told = []
    scene.node("a").explain(b"k", told.append)
    scene.run()
    (explanation,) = told
    return explanation


def test_a_node_without_a_topology_asks_nobody():
    scene = Scene(3, FAST)
    scene.node("a").topology.epoch = 0
    scene.command("trace", "Read")
    assert isinstance(explained(scene), NotReady) and not scene.output


@pytest.mark.parametrize("has_hint", [False, True])
def test_another_node_is_shown_if_it_has_only_a_record_or_only_a_hint(has_hint):
    scene = Scene(4, FAST)
    records = scene.node("d").store.records
    if has_hint:
        scene.command("cut", "c")
        scene.command("a>", "SET k v")
        del records[ROW_KEY]
    else:
        scene.command("a>", "SET k v")
        records[ROW_KEY] = scene.node("a").store.records[ROW_KEY]
    (copy,) = explained(scene).fallbacks
    assert (bool(copy.hinted), bool(copy.record)) == (has_hint, not has_hint)


def test_an_owner_shows_a_copy_that_is_not_on_its_disk_yet():
    scene = Scene(3, FAST)
    scene.command("disk", "b", "slow")
    scene.node("b").store.sync_soon = lambda: None
    scene.command("a>", "SET k v")
    assert [bool(copy.record) for copy in explained(scene).copies] == [True] * 3


@pytest.mark.parametrize(("count", "is_summary"), [(1, False), (500, True)])
def test_only_a_large_collection_is_shown_as_a_summary(count, is_summary):
    scene = Scene(3, FAST)
    scene.command("a>", "RW.AT all SADD k " + " ".join(f"member{number:050}" for number in range(count)))
    scene.command("a>", "RW.AT all SADD k last")
    assert isinstance(explained(scene).copies[0].record, Summary) is is_summary
