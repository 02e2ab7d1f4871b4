"""Write batches: finding the writes that are under way, and waiting for this node's own acknowledgement."""

from __future__ import annotations

from tests.core.nodes import Cluster, Heard

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.consistency import QUORUM
from ringwise.core.data.keys import BucketIncarnation
from ringwise.core.data.merging import versions
from ringwise.core.data.record import Dot
from ringwise.core.replication.writes.batch import WriteBatch

DEFAULT = BucketIncarnation(0, 1)


def test_v5_a_write_is_found_until_it_is_answered() -> None:
    """Also if the rest of its batch has no answer yet. After the answer, clients count on the write, so it must not be raised."""
    cluster, heard = Cluster(), Heard()
    a = cluster.nodes[0]
    keys = b"k", b"l"

    def dot(key: bytes) -> Dot:
        version = versions.newest(cluster.stores[0].records[DEFAULT.row_key(key)])
        assert version is not None
        return version.actor, version.counter

    def unanswered() -> list[bytes]:
        return [key for key in keys if a.writes.batches.find_write(DEFAULT.row_key(key), dot(key)) is not None]

    for store in cluster.stores[1:]:
        store.cold.add(DEFAULT.row_key(b"l"))
    for index, key in enumerate(keys):
        a.put(key, b"v", QUORUM, heard, index)
    assert unanswered() == [b"k", b"l"]
    assert a.writes.batches.find_write(DEFAULT.row_key(b"k"), dot(b"l")) is None
    cluster.step(a)
    assert unanswered() == [b"k", b"l"]
    cluster.run()
    assert set(heard.outcomes) == {0} and unanswered() == [b"l"]
    for store in cluster.stores[1:]:
        store.loaded()
    cluster.run()
    assert set(heard.outcomes) == {0, 1} and unanswered() == []


def test_a_write_waits_for_the_sync_of_its_coordinator() -> None:
    cluster, heard = Cluster(), Heard()
    a, _, c = cluster.nodes
    cluster.stores[0].sync_mode = "batch"
    a.put(b"k", b"v", QUORUM, heard, 0)
    cluster.step(a)
    cluster.cut(a, c)
    cluster.run()
    assert not heard.outcomes, "one owner has it, and this node will have it"
    cluster.stores[0].sync()
    cluster.step(a)
    assert heard.outcomes[0][0] == "stored"


def test_v5_levels_that_may_be_reached_without_a_majority() -> None:
    owners = b"a", b"b", b"c", b"d", b"e"
    below_majority = [
        (need, count)
        for count in range(1, 6)
        for need in range(1, count + 1)
        if WriteBatch(Replicas(owners[:count], owners[:count]), need, True).below_majority
    ]
    assert below_majority == [(1, 2), (1, 3), (1, 4), (2, 4), (1, 5), (2, 5)]
