"""Members that run the version before this one (T6): no document is proposed that they cannot read."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec
import pytest
from tests.core.nodes import Cluster, Heard

from ringwise.core.cluster.document import FORMAT, BucketRules, Document
from ringwise.core.cluster.document_changes import flush, with_rules
from ringwise.core.cluster.paxos_messages import JoinRefused, Learn
from ringwise.core.consistency import LINEARIZABLE
from ringwise.core.data.versions import Write
from ringwise.core.node import Node
from ringwise.core.peers.messages import NodeId, decode, encode
from ringwise.wire.frame import FrameReader

OLDER = 10  # the format of the version before
FIRST = 3  # that of the first release


def document(node: Node) -> Document:
    assert node.topology.document is not None
    return node.topology.document


def older_cluster(count: int = 3, its_format: int = OLDER) -> Cluster:
    """Nodes of this version with the topology of the version before. None has heard of the others' versions yet."""
    cluster = Cluster(count)
    older = document(cluster.nodes[0]).successor(format=its_format)
    for node in cluster.nodes:
        other = next(other for other in cluster.nodes if other is not node)
        node.receive(cluster.links[node.id, other.id], Learn(older.encode()))
    cluster.run()
    return cluster


def greet(cluster: Cluster, node: Node, its_format: int) -> None:
    """The others hear which version the node runs."""
    for other in cluster.nodes:
        if other is not node:
            assert other.check_hello(msgspec.structs.replace(node.hello(), format=its_format)) is None


def answer_to(cluster: Cluster, request: Callable[[Callable[[Any], None]], None]) -> Any:
    answers: list[Any] = []
    request(answers.append)
    for _ in range(20):
        if not answers:
            cluster.pass_time(50)
    return answers[0]


def order_conditions(cluster: Cluster) -> Any:
    """A rule that the version before does not know."""
    change = partial(with_rules, changed=[BucketRules(1, conditions="ordered")])
    return answer_to(cluster, lambda done: cluster.nodes[0].paxos.propose(change, done, cluster.now_ms))


def formats(cluster: Cluster) -> set[int]:
    return {document(node).format for node in cluster.nodes}


def test_t6_a_change_waits_until_all_members_can_read_it() -> None:
    cluster = older_cluster()
    _, second, third = cluster.nodes
    greet(cluster, third, OLDER)
    refusal = order_conditions(cluster)
    assert "upgrade and start n2, n3 first" in refusal.reason  # n2 was not heard yet

    greet(cluster, cluster.nodes[0], FORMAT)
    greet(cluster, second, FORMAT)
    refusal = order_conditions(cluster)
    assert "upgrade and start n3 first" in refusal.reason
    assert answer_to(cluster, cluster.nodes[0].flush) is None  # the version before knows this change
    assert formats(cluster) == {OLDER}

    greet(cluster, third, FORMAT)
    for _ in range(10):
        cluster.pass_time(50)
    assert formats(cluster) == {FORMAT}
    assert isinstance(order_conditions(cluster), Document)


@pytest.mark.parametrize("stored", [FIRST, 9])
def test_t6_an_old_document_serves_after_a_full_stop_but_its_version_gets_no_link(stored: int) -> None:
    cluster, heard = older_cluster(its_format=stored), Heard()
    first, second, _ = cluster.nodes
    assert "older version" in str(first.check_hello(msgspec.structs.replace(second.hello(), format=stored)))
    first.write(b"lock", Write(value=b"1"), LINEARIZABLE, heard, 0)
    cluster.run()
    assert heard.outcomes[0][0] == "stored"
    assert answer_to(cluster, partial(first.set_weight, "n1", 2.0)).format == OLDER


def test_t6_a_member_that_is_removed_needs_no_upgrade() -> None:
    cluster = older_cluster(4)
    lost = cluster.die(3)
    for node in cluster.nodes[1:]:
        greet(cluster, node, FORMAT)
    assert isinstance(answer_to(cluster, partial(cluster.nodes[0].remove, lost.name)), Document)


def test_t6_a_node_that_cannot_read_the_topology_gets_no_link_and_cannot_join() -> None:
    cluster = Cluster()
    first, second, _ = cluster.nodes
    older = msgspec.structs.replace(second.hello(), format=OLDER)
    assert "older version" in str(first.check_hello(older))

    newcomer = cluster.start_empty(3, msgspec.structs.replace(second.member, name="n4", peer_port=1))
    assert first.check_hello(msgspec.structs.replace(newcomer.hello(), format=OLDER)) is None  # so that it hears why
    cluster.ask_to_join(newcomer, first)
    refused = newcomer.paxos.refused
    assert isinstance(refused, JoinRefused) and "upgrade and start n4 first" in refused.reason
    assert newcomer.id not in first.topology.members


class HelloBefore(msgspec.Struct, array_like=True, frozen=True, tag=1):
    """The message as the version before has it."""

    version: int
    cluster: bytes
    node: NodeId
    name: str
    generation: int
    epoch: int
    host: str
    peer_port: int
    stamp: int = 0
    datagram_key: bytes = b""


def test_t6_the_version_before_reads_new_fields_over_and_is_read_without_them() -> None:
    hello = Cluster().nodes[0].hello()
    assert hello.format == FORMAT
    read: FrameReader[HelloBefore] = FrameReader(msgspec.msgpack.Decoder(HelloBefore).decode)
    (before,) = read.feed(encode(hello))
    assert (before.node, before.peer_port, before.stamp) == (hello.node, hello.peer_port, hello.stamp)
    assert decode(msgspec.msgpack.encode(before)) == msgspec.structs.replace(hello, format=FIRST)


@pytest.mark.parametrize("fields", [8, 12])
def test_t6_documents_of_earlier_formats_are_read(fields: int) -> None:
    """They have fewer fields. A change raises the format only to that of the version before."""
    present = msgspec.structs.replace(document(Cluster().nodes[0]), format=1)
    earlier = Document.decode(msgspec.msgpack.encode(msgspec.msgpack.decode(present.encode())[:fields]))
    assert earlier == present
    flushed = flush(earlier, 1)
    assert (flushed.format, flushed.bucket(1).incarnation) == (OLDER, 2)
