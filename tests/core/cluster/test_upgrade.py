"""Members and stored documents of older versions (T6): nothing is proposed or written that a running member cannot read."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec
import pytest
from tests.core.nodes import Cluster, Heard

from ringwise.core.cluster.document import Document
from ringwise.core.cluster.document_changes import flush
from ringwise.core.cluster.formats import FORMAT, FORMAT_BEFORE, Format
from ringwise.core.cluster.paxos_messages import JoinRefused, Learn
from ringwise.core.consistency import LINEARIZABLE, ONE, Level
from ringwise.core.data.merging.versions import Write
from ringwise.core.node import Node
from ringwise.core.peers.messages import NodeId, decode, encode
from ringwise.wire.frame import FrameReader

OLDER = FORMAT_BEFORE - 1  # of a release that does not run beside this version
FIRST = 3  # that of the first release


def document(node: Node) -> Document:
    assert node.topology.document is not None
    return node.topology.document


def older_cluster(count: int = 3, its_format: int = OLDER) -> Cluster:
    """Nodes of this version with the topology of an old release. None has heard of the others' versions yet."""
    cluster = Cluster(count)
    older = document(cluster.nodes[0]).successor(format=its_format)
    for node in cluster.nodes:
        other = next(other for other in cluster.nodes if other is not node)
        node.receive(cluster.links[node.id, other.id], Learn(older.encode()))
    cluster.run()
    return cluster


def greet(cluster: Cluster, node: Node, its_format: int) -> set[str | None]:
    """The others hear which version the node runs. Returns their reasons to refuse it."""
    hello = msgspec.structs.replace(node.membership.handshake.hello(), format=its_format)
    return {other.membership.handshake.check_hello(hello) for other in cluster.nodes if other is not node}


def answer_to(cluster: Cluster, request: Callable[[Callable[[Any], None]], None]) -> Any:
    answers: list[Any] = []
    request(answers.append)
    for _ in range(20):
        if not answers:
            cluster.pass_time(50)
    return answers[0]


def write(cluster: Cluster, node: Node, level: Level = ONE) -> tuple[Any, ...]:
    heard = Heard()
    node.write(b"k", Write(value=b"1"), level, heard, 0)
    for _ in range(200):
        if not heard.outcomes:
            cluster.pass_time(50)
    return heard.outcomes[0]


def formats(cluster: Cluster) -> set[int]:
    return {document(node).format for node in cluster.nodes}


@pytest.mark.parametrize("stored", [FIRST, 9, 10, OLDER])
@pytest.mark.parametrize("level", [ONE, LINEARIZABLE])
def test_t6_an_old_document_serves_after_a_full_stop_even_if_a_member_stays_down(stored: int, level: Level) -> None:
    cluster = older_cluster(its_format=stored)
    cluster.die(0)
    assert write(cluster, cluster.nodes[-1], level)[0] == "stored"
    assert formats(cluster) == {FORMAT_BEFORE}, "the member that is down may still run the version before"


def test_t6_the_format_rises_without_a_write() -> None:
    cluster = older_cluster()
    for _ in range(10):
        cluster.pass_time(50)
    assert formats(cluster) == {FORMAT_BEFORE}
    for node in cluster.nodes:
        greet(cluster, node, FORMAT)
    for _ in range(10):
        cluster.pass_time(50)
    assert formats(cluster) == {FORMAT}


@pytest.mark.parametrize("feature", Format)
def test_t6_a_feature_is_allowed_when_the_last_member_knows_it(feature: Format) -> None:
    cluster = older_cluster(its_format=feature - 1)
    for known, is_allowed in ((feature - 1, False), (FORMAT, True)):
        for node, its_format in zip(cluster.nodes, (FORMAT, FORMAT, known), strict=True):
            greet(cluster, node, its_format)
        for _ in range(10):
            cluster.pass_time(50)
        assert {node.topology.allows(feature) for node in cluster.nodes} == {is_allowed}
        assert {document(node).allows(feature) for node in cluster.nodes} == {is_allowed}


def test_t6_beside_an_old_member_nothing_is_written_and_the_document_stays_readable_for_it() -> None:
    cluster = older_cluster()
    first, _, third = cluster.nodes
    (reason,) = greet(cluster, third, OLDER)
    assert "older version" in str(reason) and "upgrade.md" in str(reason)
    for other in cluster.nodes[:2]:
        cluster.cut(other, third)
    assert "upgrade and start n3 first" in str(write(cluster, first)[-1])
    assert "upgrade and start n3 first" in str(
        answer_to(cluster, partial(first.topology_requests.set_weight, "n1", 2.0))
    )
    assert formats(cluster) == {OLDER} and not any(store.records for store in cluster.stores)

    assert greet(cluster, third, FORMAT) == {None}
    assert write(cluster, first)[0] == "stored"


def test_t6_an_old_member_that_comes_back_late_blocks_no_change() -> None:
    cluster = Cluster()
    assert None not in greet(cluster, cluster.nodes[2], OLDER)
    assert isinstance(answer_to(cluster, partial(cluster.nodes[0].topology_requests.set_weight, "n1", 2.0)), Document)


def test_t6_a_member_that_is_removed_needs_no_upgrade() -> None:
    cluster = older_cluster(4)
    greet(cluster, cluster.nodes[3], OLDER)
    lost = cluster.die(3)
    assert isinstance(answer_to(cluster, partial(cluster.nodes[0].topology_requests.remove, lost.name)), Document)


def test_t6_a_newer_format_waits_for_a_member_that_was_not_heard() -> None:
    cluster = Cluster()
    first, second, _ = cluster.nodes
    greet(cluster, second, FORMAT + 1)
    assert first.topology.older_members(document(first), FORMAT + 1) == ["n1", "n3"]


@pytest.mark.parametrize("epoch", [0, 5])
def test_t6_an_empty_node_neither_joins_nor_founds_a_cluster_with_an_old_one(epoch: int) -> None:
    cluster = Cluster()
    first = cluster.nodes[0]
    empty = cluster.start_empty(3, msgspec.structs.replace(first.member, name="n4", peer_port=1))
    assert "older version" in str(
        empty.membership.handshake.check_hello(
            msgspec.structs.replace(first.membership.handshake.hello(), format=OLDER, epoch=epoch)
        )
    )


def test_t6_a_node_that_cannot_read_the_topology_gets_no_link_and_cannot_join() -> None:
    cluster = Cluster()
    first, second, _ = cluster.nodes
    older = msgspec.structs.replace(second.membership.handshake.hello(), format=OLDER)
    assert "older version" in str(first.membership.handshake.check_hello(older))

    newcomer = cluster.start_empty(3, msgspec.structs.replace(second.member, name="n4", peer_port=1))
    assert (
        first.membership.handshake.check_hello(
            msgspec.structs.replace(newcomer.membership.handshake.hello(), format=OLDER)
        )
        is None
    )  # so that it hears why
    cluster.ask_to_join(newcomer, first)
    refused = newcomer.paxos.refused
    assert isinstance(refused, JoinRefused) and "upgrade and start n4 first" in refused.reason
    assert newcomer.id not in first.topology.members


class HelloBefore(msgspec.Struct, array_like=True, frozen=True, tag=1):
    """The message as the first release has it."""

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


def test_t6_an_older_version_reads_new_fields_over_and_is_read_without_them() -> None:
    hello = Cluster().nodes[0].membership.handshake.hello()
    assert hello.format == FORMAT
    read: FrameReader[HelloBefore] = FrameReader(msgspec.msgpack.Decoder(HelloBefore).decode)
    (before,) = read.feed(encode(hello))
    assert (before.node, before.peer_port, before.stamp) == (hello.node, hello.peer_port, hello.stamp)
    assert decode(msgspec.msgpack.encode(before)) == msgspec.structs.replace(hello, format=FIRST)


@pytest.mark.parametrize("fields", [8, 12])
def test_t6_documents_of_earlier_formats_are_read(fields: int) -> None:
    """They have fewer fields. A change raises the format to that of the version before."""
    present = msgspec.structs.replace(document(Cluster().nodes[0]), format=1)
    earlier = Document.decode(msgspec.msgpack.encode(msgspec.msgpack.decode(present.encode())[:fields]))
    assert earlier == present
    flushed = flush(earlier, 1)
    assert (flushed.format, flushed.bucket(1).incarnation) == (FORMAT_BEFORE, 2)
