"""Changes with a condition (core/operations/conditional.py) on nodes that lose messages, or get them late."""

from __future__ import annotations

from functools import partial

import pytest
from tests.core.changes import Change
from tests.core.nodes import Cluster, Heard
from tests.core.tombstones.deletions import cluster_of, first_of, gone, held, until

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.cluster.document import BucketRules
from ringwise.core.consistency import LINEARIZABLE, QUORUM, Level
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.versions import Write
from ringwise.core.operations.conditional import EQUAL, set_if
from ringwise.core.operations.working_copy import XX
from ringwise.core.peers.messages import decode
from ringwise.wire.frame import FrameReader


@pytest.mark.parametrize(("condition", "keeps", "expiry_ms"), [(XX, 0, 8000), (EQUAL, 0, 8000), (XX, 1, 3000)])
def test_a_replaced_value_gets_the_time_to_live_of_its_bucket(condition: int, keeps: int, expiry_ms: int) -> None:
    record = DotSource(b"owner1", b"fake").write(b"", Write(b"old", expiry_ms=3000), 1)
    change, bucket = Change(set_if, condition, b"old", b"new", 0, keeps), Bucket(BucketRules(ttl_s=7))
    after = change.apply(DotSource(b"owner2", b"fake"), record, 2, 1000, bucket)
    assert reading.visible_version(after, 1000).expiry_ms == expiry_ms


@pytest.mark.parametrize(("before", "level"), [(LINEARIZABLE, QUORUM), (QUORUM, LINEARIZABLE)])
def test_of_two_writes_with_the_same_context_one_succeeds(before: Level, level: Level) -> None:
    """IFCURRENT is a compare-and-set if the key is linearizable, or if both writes ask for it."""
    cluster, heard = Cluster(), Heard()
    cluster.nodes[0].put(b"k", b"old", before, heard, 0)
    cluster.run()
    cluster.nodes[1].get(b"k", QUORUM, heard, 1)
    cluster.run()
    kind, record = heard.outcomes[1]
    assert kind == "found" and isinstance(record, bytes)
    context = versions.context_of(record)
    for index, node in enumerate(cluster.nodes[1:], start=2):
        node.write(b"k", Write(b"%d" % index, context=context, if_current=True), level, heard, index)
    cluster.run()
    kinds = {index: heard.outcomes[index][0] for index in (2, 3)}
    assert sorted(kinds.values()) == ["failed", "updated"]
    (refused,) = (index for index, kind in kinds.items() if kind == "failed")
    assert "after this context was read" in str(heard.outcomes[refused][1])


def test_a_late_message_does_not_bring_a_deleted_register_back() -> None:
    cluster, heard = cluster_of(), Heard()
    cluster.nodes[0].put(b"k", b"v", LINEARIZABLE, heard, 0)
    proposer = first_of(cluster)
    cluster.run()
    proposer.put(b"k", b"w", LINEARIZABLE, heard, 1)
    cluster.step(proposer)
    (receiver, sent) = next(
        (b, link.wire[:]) for (a, b), link in cluster.links.items() if a == proposer.id and link.wire
    )
    cluster.run()
    proposer.update(b"k", "delete", (), LINEARIZABLE, heard, 2)
    cluster.run()
    assert all(held(cluster))
    until(cluster, partial(gone, cluster))
    for message in FrameReader(decode).feed(b"".join(sent)):
        cluster.by_id[receiver].receive(cluster.back[proposer.id, receiver], message)
    cluster.run()
    assert gone(cluster)
