"""B1: a pipelined read does not show the write behind it, although that could reach an owner by another way."""

from __future__ import annotations

import pytest
from tests.core.nodes import Heard
from tests.core.rebalancing.moves import KEY, SLOT, Moves
from tests.server.fake import Connection, request

from ringwise.core.cluster import slot_moves
from ringwise.core.cluster.paxos_messages import Learn
from ringwise.core.consistency import ALL

pipelines = pytest.mark.parametrize(
    "pipeline",
    [
        "GET k, SET k new",
        "GET k, SET k new XX",
        "RW.AT linearizable GET k, SET k new",
        "RW.AT quorum MGET k, SETEX k 60 new",
        "MULTI, GET k, SET k new, EXEC",
        "GET k, MULTI, SET k new, EXEC",
    ],
)


def sent(pipeline):
    cluster = Moves()
    assert cluster.write(cluster.owners[0], b"old", ALL)
    client = Connection(cluster.owners[0])
    client.send(b"".join(request(*command.split()) for command in pipeline.split(",")))
    return cluster, client


def check(cluster, client):
    replies = []
    cluster.until(lambda: replies.append(client.settle()) or not client.session.busy())
    assert b"old" in b"".join(replies) and cluster.shows(b"new", cluster.owners[1])


@pipelines
def test_a_read_repair_of_another_client_comes_in_between(pipeline):
    cluster, client = sent(pipeline)
    a, b, c = cluster.owners
    links = [cluster.links[a.id, other.id] for other in (b, c)]
    slow = [link.wire for link in links]
    for link in links:
        link.wire = []
    b.get(KEY, ALL, Heard(), 0)
    cluster.run()
    for link, frames in zip(links, slow, strict=True):
        link.wire += frames
    check(cluster, client)


@pipelines
def test_the_slot_gets_other_owners_in_between(pipeline):
    cluster, client = sent(pipeline)
    (a, b, _), (d, _) = cluster.owners, cluster.others
    owners = a.topology.document.owners()
    owners[SLOT] = a.id, b.id, d.id
    moving = slot_moves.start_copying(slot_moves.plan_moves(a.topology.document, owners), d.id)
    for node in cluster.nodes:
        node.paxos.receive(d.id, Learn(moving.encode()), cluster.now_ms)
    check(cluster, client)


@pipelines
@pytest.mark.parametrize("dying", [1, 2])
def test_the_owner_that_was_asked_dies(pipeline, dying):
    cluster, client = sent(pipeline)
    cluster.cut(cluster.owners[0], cluster.owners[dying])
    cluster.run()
    cluster.heal()
    check(cluster, client)
