"""IFCURRENT: a write is refused if a quorum knows a newer write than its context (V1)."""

from __future__ import annotations

import pytest
from tests.core.nodes import Cluster, Heard

from ringwise.core.consistency import QUORUM
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.versions import Write
from ringwise.core.errors import Failure


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("unaware", [0, 1, 2])
def test_a_coordinator_that_missed_the_deletion_learns_of_it(size: int, unaware: int) -> None:
    cluster, heard = Cluster(size), Heard()
    node = cluster.nodes[unaware]
    others = [each for each in cluster.nodes if each is not node]
    node.put(b"session", b"v", QUORUM, heard, 0)
    cluster.run()
    node.get(b"session", QUORUM, heard, 1)
    cluster.run()
    record = heard.outcomes[1][1]
    assert isinstance(record, bytes)
    for other in others:
        cluster.cut(other, node)
    others[0].update(b"session", "delete", (), QUORUM, heard, 2)
    cluster.run()
    assert heard.outcomes[2][0] == "updated"
    for other in others:
        cluster.connect(other, node)
        cluster.connect(node, other)
    node.write(b"session", Write(b"late", context=versions.context_of(record), if_current=True), QUORUM, heard, 3)
    cluster.run()
    error = heard.outcomes[3][1]
    assert isinstance(error, Failure) and error.code == "OVERTAKEN"
    others[0].get(b"session", QUORUM, heard, 4)
    cluster.run()
    shown = heard.outcomes[4][1]
    assert isinstance(shown, bytes) and reading.visible_version(shown, cluster.wall_ms) is None
