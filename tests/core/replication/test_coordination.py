"""R1: one client's operation is one request and one dot, whatever freezes, dies or is delivered twice on its way."""

from __future__ import annotations

import pytest
from tests.core.key_owners import parts
from tests.core.nodes import Cluster, Heard
from tests.core.outages import isolate, settle
from tests.core.outcomes import error, value

from ringwise.core.config import NodeConfig
from ringwise.core.consistency import ALL, ONE, QUORUM, Level
from ringwise.core.data import record
from ringwise.core.data.keys import BucketIncarnation
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.versions import Write
from ringwise.core.errors import UnknownOutcome
from ringwise.core.node import Node
from ringwise.core.peers import messages

ROW = BucketIncarnation(0, 1).row_key(b"k")
SEEN_NOTHING = Write(value=b"v", context=versions.context_of(b""))


def versions_held(cluster: Cluster) -> set[tuple[bytes, int, bytes]]:
    """Every version of `k` on any node, with its dot."""
    held = [store.records[ROW] for store in cluster.stores if store.records.get(ROW)]
    return {(one.actor, one.counter, one.value) for state in held for one in record.decode(state).siblings}


def freeze(cluster: Cluster, frozen: Node, ms: float) -> None:
    """The process pauses, and its links stay up. Frames for it wait in its sockets."""
    stopped = [link for (_, to), link in cluster.links.items() if to == frozen.id]
    late: list[list[bytes]] = [[] for _ in stopped]
    for _ in range(int(ms / 50)):
        cluster.now_ms += 50
        cluster.wall_ms += 50
        for node in cluster.nodes:
            if node is not frozen:
                node.begin(cluster.wall_ms, cluster.now_ms)
                node.run_timers()
        for _ in range(4):
            for node in cluster.nodes:
                if node is not frozen:
                    node.end_turn()
                    node.begin(cluster.wall_ms, cluster.now_ms)
            for link, frames in zip(stopped, late, strict=True):
                frames.extend(link.wire)
                link.wire.clear()
            cluster.deliver()
    for link, frames in zip(stopped, late, strict=True):
        link.wire.extend(frames)
    cluster.pass_time(10)


@pytest.mark.parametrize("frozen", [0, 1, 2])
def test_one_put_is_one_version_whichever_owner_freezes(frozen: int) -> None:
    """Deadlines pass meanwhile, fallback nodes are asked, and hints are kept. Nothing of that coordinates the write again."""
    config = NodeConfig(request_timeout_ms=200, hint_pause_ms=50)
    cluster, heard = Cluster(5, config), Heard()
    outsider, owners = parts(cluster)
    outsider.write(b"k", SEEN_NOTHING, QUORUM, heard, 0)
    outsider.end_turn()
    freeze(cluster, owners[frozen], 5 * config.request_timeout_ms)
    settle(cluster)
    assert 0 in heard.outcomes, "it is answered, if only with an unknown outcome"
    assert len(versions_held(cluster)) == (frozen > 0), "its coordinator refuses it once the sender has given up"


def test_a_forward_that_arrives_twice_is_coordinated_once() -> None:
    cluster, heard = Cluster(5), Heard()
    outsider, owners = parts(cluster)
    outsider.write(b"k", SEEN_NOTHING, QUORUM, heard, 0)
    cluster.step(outsider)
    wire = cluster.links[outsider.id, owners[0].id].wire
    wire.extend(list(wire))
    cluster.run()
    assert heard.outcomes[0][0] == "stored" and len(versions_held(cluster)) == 1


def test_a_node_that_is_no_owner_does_not_forward_again() -> None:
    """Two nodes with different topologies would forward it to each other, and both could issue a dot."""
    cluster = Cluster(5)
    outsider, owners = parts(cluster)
    other = next(node for node in cluster.nodes if node is not outsider and node not in owners)
    operation = messages.ForwardedWrite(b"k", b"quorum", outsider.clock.last + 1, SEEN_NOTHING, False)
    back = cluster.back[outsider.id, other.id]
    other.receive(
        back, messages.Forward(77, other.topology.epoch, [operation], other.wall_ms, other.clock.last, 1, wait_ms=1_000)
    )
    other.end_turn()
    (answer,) = [messages.decode(memoryview(frame)[8:]) for frame in back.wire]
    assert isinstance(answer, messages.ForwardReply) and answer.outcomes[0].code == "TOOLATE"
    cluster.run()
    assert not versions_held(cluster)


def test_an_update_whose_coordinator_dies_is_applied_once() -> None:
    """The APPEND was applied, and only the answer is lost."""
    cluster, heard = Cluster(5), Heard()
    outsider, owners = parts(cluster)
    cluster.run()
    outsider.update(b"k", "append", (b"x", 100), QUORUM, heard, 0)
    answer = cluster.back[outsider.id, owners[0].id].wire
    for _ in range(20):
        for node in cluster.nodes:
            cluster.step(node)
        if answer:
            break  # so it is stored
        cluster.deliver()
        answer = cluster.back[outsider.id, owners[0].id].wire
    assert answer
    isolate(cluster, owners[0])
    outsider.note_stopped(owners[0].id)
    cluster.run()
    assert isinstance(error(heard, 0), UnknownOutcome)
    owners[1].get(b"k", ONE, heard, 1)
    cluster.run()
    assert value(heard, 1) == b"x"


@pytest.mark.parametrize("level", [QUORUM, Level.parse(b"r=1,w=2")])
def test_a_removal_that_finds_nothing_reaches_w_owners(level: Level) -> None:
    """One owner has missed the field's removal by another client, and would bring the field back."""
    cluster, heard = Cluster(3), Heard()
    first, second, _ = cluster.nodes
    first.update(b"k", "hash_set", (100, b"field", b"v"), ALL, heard, 0)
    cluster.run()
    isolate(cluster, first)
    first.update(b"k", "hash_remove", (b"field",), ONE, heard, 1)
    cluster.run()
    cluster.connect(first, second)
    cluster.connect(second, first)
    first.update(b"k", "hash_remove", (b"field",), level, heard, 2)
    for _ in range(20):
        cluster.step(first)
        if 2 in heard.outcomes:
            break
        cluster.deliver()
        cluster.step(second)
    assert heard.outcomes[2][0] == "updated"
    assert [reading.fields(store.records[ROW], cluster.wall_ms) for store in cluster.stores] == [
        {},
        {},
        {b"field": b"v"},
    ]
