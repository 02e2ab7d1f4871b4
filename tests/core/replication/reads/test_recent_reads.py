"""In a bucket with `cache_ms`, a node answers a read again without asking the others (core/replication/reads/recent.py)."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from tests.core.nodes import Cluster, Heard

from ringwise.core.cluster import bucket_rules
from ringwise.core.cluster.bucket_rules import Settings
from ringwise.core.cluster.document_changes import ChangeRefused
from ringwise.core.cluster.ring import slot_of
from ringwise.core.consistency import ALL, LINEARIZABLE, ONE, QUORUM, STRONG, Level
from ringwise.core.data.merging import reading, versions
from ringwise.core.node import Node
from ringwise.core.replication.reads.recent import COPIES_MAX, COPY_BYTES_MAX

CACHE_MS = 100


class Scene(Cluster):
    """Three owners. Bucket 0 has `cache_ms`."""

    def __init__(self, count: int = 3) -> None:
        super().__init__(count)
        self.heard = Heard()
        self.nodes[0].topology_requests.change_buckets(
            lambda document: bucket_rules.change(document, "0", Settings(cache_ms=CACHE_MS)), lambda _: None
        )
        for _ in range(20):
            self.pass_time(10)
        assert all(node.bucket.rules.cache_ms == CACHE_MS for node in self.nodes)

    def put(self, node: Node, value: bytes) -> None:
        node.put(b"k", value, ALL, self.heard, len(self.heard.outcomes))
        self.run()

    def get(self, node: Node, level: Level = QUORUM) -> tuple[bytes | None, bool]:
        """The value, and whether other owners were asked."""
        index = len(self.heard.outcomes)
        node.get(b"k", level, self.heard, index)
        at_once = index in self.heard.outcomes
        self.run()
        _, record = self.heard.outcomes[index]
        assert isinstance(record, bytes)
        return reading.value_of(record, self.wall_ms), not at_once


def test_a_read_is_answered_again_for_the_stated_time() -> None:
    scene = Scene()
    node = scene.nodes[0]
    assert scene.get(node) == (None, True)
    assert scene.get(node) == (None, False)
    scene.put(node, b"1")
    assert scene.get(node) == (b"1", True)
    assert scene.get(node) == (b"1", False)
    scene.pass_time(CACHE_MS)
    assert scene.get(node) == (b"1", True)
    assert scene.get(node, STRONG) == (b"1", True)


def test_a_write_of_another_node_is_seen_at_once_if_it_arrives() -> None:
    scene = Scene()
    first, other, _ = scene.nodes
    scene.put(first, b"1")
    scene.get(first)
    scene.put(other, b"2")
    assert scene.get(first) == (b"2", True)


def test_a_missed_write_is_seen_after_the_stated_time() -> None:
    scene = Scene()
    first, other, third = scene.nodes
    scene.put(first, b"1")
    scene.get(first)
    scene.cut(first, other)
    scene.cut(first, third)
    other.put(b"k", b"2", QUORUM, scene.heard, len(scene.heard.outcomes))
    scene.run()
    for peer in (other, third):
        scene.connect(first, peer)
        scene.connect(peer, first)
    assert scene.get(first) == (b"1", False)
    scene.now_ms += CACHE_MS
    scene.run()
    assert scene.get(first) == (b"2", True)


def test_the_time_has_a_limit() -> None:
    document = Scene().nodes[0].topology.document
    assert document is not None
    with pytest.raises(ChangeRefused, match="60,000 milliseconds"):
        bucket_rules.change(document, "0", Settings(cache_ms=60_001))


def with_another_node() -> tuple[Scene, Node, Node]:
    """An owner of the key, which has the value 1, and a node that is none."""
    scene = Scene(4)
    for store in scene.stores:
        store.sync_mode = "off"
    other, owner, *_ = sorted(scene.nodes, key=lambda node: node.topology.stores(node.id, slot_of(b"k")))
    scene.put(owner, b"1")
    return scene, owner, other


def test_a_node_that_is_no_owner_answers_again_until_the_time_ends_or_a_flush() -> None:
    scene, owner, other = with_another_node()
    assert scene.get(other, ONE) == scene.get(other) == (b"1", True)
    scene.put(owner, b"2")
    assert scene.get(other) == (b"1", False)
    scene.pass_time(CACHE_MS)
    assert scene.get(other) == (b"2", True)
    other.flush(lambda _: None)
    scene.run()
    assert scene.get(other) == (None, True)


@pytest.mark.parametrize("is_answered", [True, False])
def test_a_node_that_is_no_owner_shows_its_own_writes(is_answered: bool) -> None:
    scene, _, other = with_another_node()
    writes: dict[bytes, Callable[[], None]] = {
        b"2": lambda: other.put(b"k", b"2", ALL, Heard(), 0),
        b"3": lambda: other.write(b"k", versions.Write(b"3"), ALL, Heard(), 0),
        b"4": lambda: other.update(b"k", "increment", (b"1", 0), ALL, Heard(), 0),
    }
    for value, write in writes.items():
        scene.pass_time(CACHE_MS)
        other.get(b"k", QUORUM, Heard(), 0)
        if is_answered:
            scene.run()
        write()
        scene.run()
        assert scene.get(other) == (value, True)


def test_a_node_keeps_few_copies_and_none_that_is_large_or_linearizable() -> None:
    scene, owner, other = with_another_node()
    scene.get(other)
    for number in range(COPIES_MAX):
        other.get(b"{k}%d" % number, QUORUM, Heard(), 0)
    assert scene.get(other) == (b"1", True)
    for value, level in ((bytes(COPY_BYTES_MAX), ALL), (b"lock", LINEARIZABLE)):
        owner.put(b"k", value, level, Heard(), 0)
        scene.pass_time(CACHE_MS)
        other.get(b"k", QUORUM, Heard(), 0)
        assert scene.get(other) == scene.get(other) == (value, True)
