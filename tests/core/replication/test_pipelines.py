"""B1: of one pipeline, a read shows the writes before it and none after it, whichever owner is slow or gone."""

from __future__ import annotations

from tests.core.key_owners import parts
from tests.core.nodes import Cluster, Heard
from tests.core.outcomes import value

from ringwise.core.consistency import QUORUM


def test_a_read_through_another_node_does_not_show_the_write_after_it() -> None:
    """The write reaches the second owner by way of the first, and may be there before the read is."""
    cluster, heard = Cluster(5), Heard()
    outsider, owners = parts(cluster)
    outsider.put(b"k", b"old", QUORUM, heard, 0)
    cluster.run()
    outsider.get(b"k", QUORUM, heard, 1)
    outsider.put(b"k", b"new", QUORUM, heard, 2)
    outsider.get(b"k", QUORUM, heard, 3)
    cluster.step(outsider)
    late = {owner.id: cluster.links[outsider.id, owner.id].wire for owner in owners[1:]}
    for owner in late:
        cluster.links[outsider.id, owner].wire = []
    cluster.run()
    for owner, frames in late.items():
        cluster.links[outsider.id, owner].wire += frames
    cluster.run()
    assert [value(heard, index) for index in (1, 3)] == [b"old", b"new"]


def test_reads_that_wait_for_a_write_run_together() -> None:
    cluster, heard = Cluster(5), Heard()
    outsider, _ = parts(cluster)
    outsider.put(b"k", b"v", QUORUM, heard, 0)
    for index in range(1, 51):
        outsider.get(b"k", QUORUM, heard, index)
    for _ in range(6):
        for node in cluster.nodes:
            cluster.step(node)
        cluster.deliver()
    assert [value(heard, index) for index in range(1, 51)] == [b"v"] * 50
