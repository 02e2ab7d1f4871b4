"""An explanation shows the copy of each owner, and changes nothing."""

from __future__ import annotations

import pytest
from tests.core.nodes import Cluster, Heard
from tests.core.replacing import FAST
from tests.core.transcript import Scene

from ringwise.core.config import NodeConfig
from ringwise.core.consistency import ALL, Level
from ringwise.core.data.merging import reading
from ringwise.core.errors import Failure, NotReady
from ringwise.core.node import Node
from ringwise.core.replication.reads.explain import Explanation

W1 = Level.parse(b"w=1")


def explained(cluster: Cluster, node: Node, key: bytes = b"k") -> dict[str, tuple[str, bytes | None]]:
    """By owner: its state, and the value that it alone would show."""
    told: list[Explanation | Failure] = []
    node.explain(key, told.append)
    cluster.run()
    cluster.pass_time(NodeConfig().request_timeout_ms + 1)
    assert len(told) == 1 and isinstance(told[0], Explanation)
    names = {each.id: each.name for each in cluster.nodes}
    return {names[copy.owner]: (copy.state, reading.value_of(copy.record, cluster.wall_ms)) for copy in told[0].copies}


def test_each_owner_shows_its_own_copy() -> None:
    cluster, heard = Cluster(), Heard()
    a, b, c = cluster.nodes
    assert explained(cluster, a) == {node.name: ("answered", None) for node in cluster.nodes}
    a.put(b"k", b"1", ALL, heard, 0)
    cluster.run()
    for node in cluster.nodes:
        assert explained(cluster, node) == {node.name: ("answered", b"1") for node in (a, b, c)}


def test_differences_are_shown_and_not_repaired() -> None:
    cluster, heard = Cluster(config=NodeConfig(hints_max=0)), Heard()
    a, b, c = cluster.nodes
    a.put(b"k", b"1", ALL, heard, 0)
    cluster.run()
    cluster.links[a.id, c.id].up = False
    a.put(b"k", b"2", W1, heard, 1)
    cluster.run()
    cluster.links[a.id, c.id].up = True
    for _ in range(2):
        told = explained(cluster, b)
        assert told == {a.name: ("answered", b"2"), b.name: ("answered", b"2"), c.name: ("answered", b"1")}


def test_an_owner_is_down_if_its_link_is_broken_and_silent_if_it_does_not_answer() -> None:
    cluster = Cluster()
    a, b, c = cluster.nodes
    cluster.cut(a, c)
    assert explained(cluster, a)[c.name] == ("down", None)
    cluster.links[a.id, b.id].up = True
    cluster.back[a.id, b.id].up = False  # its answers are lost
    assert explained(cluster, a) == {
        a.name: ("answered", None),
        b.name: ("silent", None),
        c.name: ("down", None),
    }


def test_a_node_that_is_no_owner_asks_the_owners() -> None:
    cluster, heard = Cluster(5), Heard()
    key = b"k"
    cluster.nodes[0].put(key, b"1", ALL, heard, 0)
    cluster.run()
    for node in cluster.nodes:
        told = explained(cluster, node, key)
        assert len(told) == 3 and set(told.values()) == {("answered", b"1")}


def states_of(scene, explanation):
    return {scene.names[copy.owner]: copy.state for copy in explanation.copies}


def test_without_a_topology_there_is_no_explanation():
    node, told = Cluster().nodes[0], []
    node.topology.epoch = 0
    node.explain(b"k", told.append)
    assert [type(each) for each in told] == [NotReady]


def test_an_owner_has_a_request_timeout_to_answer_and_is_down_if_its_link_breaks():
    scene, told = Scene(3, FAST), []
    scene.command("hold", "*>a")
    scene.node("a").explain(b"k", told.append)
    scene.command("cut", "a>c")
    scene.command("tick", FAST.request_timeout_ms - 10)
    assert not told
    scene.command("tick", 10)
    assert states_of(scene, told[0]) == {"a": "answered", "b": "silent", "c": "down"}


@pytest.mark.parametrize(("can_load", "state"), [(True, "answered"), (False, "refused")])
def test_the_own_copy_is_loaded_from_the_bucket_that_was_named(can_load, state):
    scene, told = Scene(3, FAST), []
    scene.command("a>", "SELECT 1; RW.AT all SET k v")
    node = scene.node("a")
    bucket = node.buckets.get(1)
    node.store.cold.add(bucket.row_key(b"k"))
    if not can_load:
        node.store.load = lambda *_: False
    node.explain(b"k", told.append, bucket)
    scene.command("load", "a")
    assert states_of(scene, told[0])["a"] == state
    assert [bool(copy.record) for copy in told[0].copies] == [can_load, True, True]


def test_other_nodes_are_listed_by_whether_they_have_a_copy_and_not_at_all_without_an_answer():
    scene, told = Scene(6, FAST), []
    scene.command("cut", "c")
    scene.command("a>", "SET k v")
    scene.command("hold", "f>a")
    scene.node("a").explain(b"k", told.append)
    scene.command("cut", "a>f")
    assert [scene.names[copy.owner] for copy in told[0].fallbacks] == ["d"]
    assert [scene.names[node] for node in told[0].without_copy] == ["e"]
