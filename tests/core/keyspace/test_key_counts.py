"""How many keys there are, from the counts of the owners."""

from __future__ import annotations

from collections import Counter

import pytest
from tests.core.nodes import Cluster, Heard
from tests.server.racing import Racing

from ringwise.core.cluster.ring import slot_of
from ringwise.core.consistency import ALL, ONE, QUORUM
from ringwise.core.data.merging.versions import Write
from ringwise.core.keyspace.key_counts import BucketKeys
from ringwise.core.timers import SOON
from ringwise.server.commands.keys import keyspace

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


def counted(cluster, node, level=QUORUM, meanwhile=lambda: None):
    """The number of keys, or None. No hint is handed over, and no repair runs."""
    told = []
    cluster.begin(node)
    node.keyspace.key_counts.count(node.bucket, level, told.append)
    cluster.run()
    while not told:
        meanwhile()
        cluster.now_ms += 50
        cluster.begin(node)
        node.shared.jobs._timer.run()
        cluster.run()
    (counts,) = told
    return counts and counts.keys


def without(cluster, away, written=(), deleted=()):
    """Changes keys while a node is cut off."""
    others = [node for node in cluster.nodes if node is not away]
    for node in others:
        cluster.cut(node, away)
    for number in written:
        others[0].write(b"key:%d" % number, Write(b"v"), QUORUM, Heard(), 0)
    for number in deleted:
        others[0].update(b"key:%d" % number, "delete", (), QUORUM, Heard(), 0)
    cluster.run()
    for node in others:
        cluster.connect(node, away)
        cluster.connect(away, node)
    cluster.run()


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize(("written", "deleted"), [(range(KEYS, 2 * KEYS), ()), ((), range(1, KEYS, 2))])
def test_an_owner_that_lags_does_not_count(size, written, deleted):
    cluster, keys = filled(size), 300 + len(written) - len(deleted)
    without(cluster, cluster.nodes[1], written, deleted)
    for node in cluster.nodes:
        assert [counted(cluster, node, level) for level in (ONE, QUORUM, ALL)] == [keys, keys, None]
        node.keyspace.key_counts.update(lambda: None)
        cluster.run()
        assert node.keyspace.key_counts.buckets[0].keys == keys


def test_two_owners_that_lack_equally_many_keys_do_not_agree():
    cluster = filled(3)
    without(cluster, cluster.nodes[1], [1000])
    without(cluster, cluster.nodes[2], [1001])
    assert [node.keyspace.key_counts.stored for node in cluster.nodes] == [302, 301, 301]
    assert [counted(cluster, node) for node in cluster.nodes] == [None] * 3


def test_owners_that_are_never_equal_under_writes_agree_on_a_number_that_all_have_passed():
    cluster, numbers = filled(3), iter(range(KEYS, 2 * KEYS))
    node = cluster.nodes[0]
    without(cluster, cluster.nodes[1], [1000])

    def write():
        node.write(b"key:%d" % next(numbers), Write(b"v"), QUORUM, Heard(), 0)
        cluster.run()

    assert 301 <= counted(cluster, node, ALL, write) <= node.keyspace.key_counts.stored


@pytest.mark.parametrize("level", ["quorum", "all"])
def test_dbsize_reads_the_keys_if_too_few_owners_agree(monkeypatch, level):
    monkeypatch.setattr(keyspace, "READ_KEYS_MAX", 100)
    cluster = Racing(3)
    for node in cluster.nodes:
        node.hints._timer.call = node.maintenance.repair._timer.call = lambda: SOON
    for number, node in enumerate(cluster.nodes):
        without(cluster, node, range(300 * number, 300 * number + 300))
    assert [node.keyspace.key_counts.stored for node in cluster.nodes] == [600] * 3
    assert cluster.client()(f"RW.AT {level} DBSIZE") == 900


@pytest.mark.parametrize("size", [3, 5, 7])
def test_every_node_has_the_exact_counts_without_a_walk(size):
    cluster = filled(size)
    walks = [store.walks for store in cluster.stores]
    for node in cluster.nodes:
        node.keyspace.key_counts.update(lambda: None)
        cluster.run()
        assert node.keyspace.key_counts.buckets == {0: BucketKeys(300, 100, 10_000, 20_117)}
        assert 20 < node.keyspace.key_counts.record_bytes < 100
    assert [store.walks for store in cluster.stores] == walks


@pytest.mark.parametrize("is_known", [True, False])
def test_other_owners_count_the_share_of_one_that_is_down_or_silent(is_known):
    cluster = filled(5)
    node = cluster.nodes[0]
    for other in cluster.nodes[1:3]:
        if is_known:
            cluster.cut(node, other)
        else:
            other.keyspace.key_counts._answer = lambda *_: None
    assert counted(cluster, node, ONE) == 300


@pytest.mark.parametrize("fault", ["a slot has no owner", "an owner is not ready"])
def test_no_count_is_given_for_a_part_and_info_estimates(fault):
    cluster = filled(5)
    node = cluster.nodes[0]
    for other, store in zip(cluster.nodes[1:], cluster.stores[1:], strict=True):
        if fault == "a slot has no owner":
            cluster.cut(node, other)
        else:
            store.tree.ready[:] = bytes(len(store.tree.ready))
    assert counted(cluster, node) is None
    node.keyspace.key_counts.update(lambda: None)
    cluster.run()
    assert 200 < node.keyspace.key_counts.buckets[0].keys < 400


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
    marks = Counter(slot_of(b"%d" % number) for number in range(50))
    for store in cluster.stores:
        store.counts_by_slot = lambda bucket, counts=store.counts_by_slot: (counts(bucket)[0], marks)
    assert ask("DBSIZE") == 548, "without those that collection has marked"
