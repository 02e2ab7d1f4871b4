"""How many keys there are, from a sample of one node's rows."""

from __future__ import annotations

import pytest
from tests.core.nodes import Cluster, Heard

from ringwise.core.consistency import QUORUM
from ringwise.core.coordinator.key_estimate import BucketKeys
from ringwise.core.data.versions import Write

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


def test_few_keys_are_counted() -> None:
    cluster = filled(3)
    for node in cluster.nodes:
        node.key_estimate.update(lambda: None)
        assert node.key_estimate.buckets == {0: BucketKeys(300, 100, 10_000)}
        assert 20 < node.key_estimate.record_bytes < 100


@pytest.mark.parametrize("size", [3, 5])
def test_many_are_estimated_for_the_whole_cluster(size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringwise.core.coordinator.key_estimate.SAMPLE_ROWS", 100)
    for node in filled(size).nodes:
        node.key_estimate.update(lambda: None)
        found = node.key_estimate.buckets[0]
        assert 200 < found.keys < 400 and 50 < found.expires < 150  # 300 and 100, of a sample of 75 and 25


def test_a_sample_is_shared_and_used_for_a_while() -> None:
    cluster = filled(3)
    node, store = cluster.nodes[0], cluster.stores[0]
    store.slow_walks, before = True, store.walks
    told: list[int] = []
    node.key_estimate.update(lambda: told.append(1))
    node.key_estimate.update(lambda: told.append(2))
    assert not told
    store.walked()
    assert told == [1, 2] and store.walks == before + 1
    node.key_estimate.update(lambda: told.append(3))
    assert told == [1, 2, 3] and store.walks == before + 1
