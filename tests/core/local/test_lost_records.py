"""A disk has lost a record (S4): the copies of other owners do not show which dots this node has issued (V2)."""

from __future__ import annotations

from tests.core.nodes import Cluster, Heard

from ringwise.core.config import NodeConfig
from ringwise.core.consistency import ONE
from ringwise.core.data import record
from ringwise.core.data.merging import reading, versions


def test_v2_a_node_that_lost_a_record_does_not_issue_the_lost_dots_again() -> None:
    cluster, heard = Cluster(config=NodeConfig(hints_max=0)), Heard()
    a, b, c = cluster.nodes
    a.put(b"k", b"everywhere", ONE, heard, 0)
    cluster.run()
    cluster.cut(a, b)
    cluster.cut(a, c)
    a.put(b"k", b"only here", ONE, heard, 1)
    cluster.run()
    store = cluster.stores[0]
    ((row_key, lost),) = store.records.items()
    store.damaged.add(row_key)
    cluster.connect(a, b)
    cluster.connect(a, c)
    a.put(b"k", b"later", ONE, heard, 2)
    for _ in range(3):
        cluster.run()
        store.loaded()
    cluster.run()
    assert heard.outcomes[2][0] == "stored"
    ((dot, value),) = [((s.actor, s.counter), s.value) for s in record.decode(store.records[row_key]).siblings]
    assert value == b"later"
    assert dot not in [(s.actor, s.counter) for s in record.decode(lost).siblings]
    merged = versions.merge(lost, store.records[row_key])
    assert {s.value for s in reading.siblings(merged, 0)} == {b"only here", b"later"}, (
        "nothing is mistaken for the other"
    )
