"""How many keys there are, from the counts of the owners."""

from __future__ import annotations

import pytest
from tests.core.nodes import Cluster, Heard
from tests.server.racing import Racing

from ringwise.core.cluster.ring import slot_of
from ringwise.core.consistency import QUORUM
from ringwise.core.coordinator.keyspace.key_counts import SILENT_MS, BucketKeys
from ringwise.core.data.versions import Write
from ringwise.server.commands import keyspace

KEYS = 400


def filled(size: int) -> Cluster:
    cluster, heard = Cluster(size), Heard()
    for number in range(KEYS):
        write = Write(b"v", expiry_ms=cluster.wall_ms + 10_000 if number % 4 == 0 else 0)
        cluster.nodes[0].write(b"key:%d" % number, write, QUORUM, heard, number)
    cluster.run()
    for number in range(0, KEYS, 2):
        if number % 4:
            cluster.nodes[0].update(b"key:%d" % number, "delete", (), QUORUM, heard, KEYS + number)
    cluster.run()
    return cluster


def counted(cluster, node):
    told = []
    node.key_counts.count(node.bucket, told.append)
    cluster.run()
    return told


@pytest.mark.parametrize("size", [3, 5, 7])
def test_every_node_has_the_exact_counts_without_a_walk(size):
    cluster = filled(size)
    walks = [store.walks for store in cluster.stores]
    for node in cluster.nodes:
        node.key_counts.update(lambda: None)
        cluster.run()
        assert node.key_counts.buckets == {0: BucketKeys(300, 100, 10_000)}
        assert 20 < node.key_counts.record_bytes < 100
    assert [store.walks for store in cluster.stores] == walks


@pytest.mark.parametrize("is_known", [True, False])
def test_other_owners_count_the_share_of_one_that_is_down_or_silent(is_known):
    cluster = filled(5)
    node = cluster.nodes[0]
    for other in cluster.nodes[1:3]:
        if is_known:
            cluster.cut(node, other)
        else:
            other.key_counts._answer = lambda *_: None
    told = counted(cluster, node)
    for _ in range(0 if is_known else 2):
        cluster.pass_time(SILENT_MS)
    assert [each.keys for each in told] == [300]


@pytest.mark.parametrize("fault", ["a slot has no owner", "an owner is not ready"])
def test_no_count_is_given_for_a_part_and_info_estimates(fault):
    cluster = filled(5)
    node = cluster.nodes[0]
    for other, store in zip(cluster.nodes[1:], cluster.stores[1:], strict=True):
        if fault == "a slot has no owner":
            cluster.cut(node, other)
        else:
            store.tree.ready[:] = bytes(len(store.tree.ready))
    assert counted(cluster, node) == [None]
    node.key_counts.update(lambda: None)
    cluster.run()
    assert 200 < node.key_counts.buckets[0].keys < 400


def test_dbsize_counts_a_large_bucket_and_reads_a_small_one(monkeypatch):
    cluster = Racing(5)
    ask = cluster.client()
    for number in range(600):
        ask(f"SET {number} v" + " PX 100" * (number < 50))
    ask("DEL 598 599")
    cluster.run()
    cluster.pass_time(200)
    assert ask("DBSIZE") == 548
    monkeypatch.setattr(keyspace, "READ_KEYS_MAX", 500)
    walks = sum(store.walks for store in cluster.stores)
    assert ask("DBSIZE") == 598, "with the keys that have just expired"
    assert sum(store.walks for store in cluster.stores) - walks <= 5, "one page"
    for store in cluster.stores:
        store.expired = lambda _, wanted: sum(wanted[slot_of(b"%d" % number)] for number in range(50))
    assert ask("DBSIZE") == 548, "without those that collection has marked"
