"""Blocked commands that find nothing cause next to no work, and none is left behind (R14)."""

from __future__ import annotations

from collections import Counter

import pytest
from tests.server.racing import Racing, says

from ringwise.core.peers.messages import AcquireLease, Awaiting, Wake
from ringwise.core.updates.awaited_keys import FORGET_MS, TELL_MS


def rest(cluster, ms):
    end_ms = cluster.now_ms + ms
    cluster.until(lambda: cluster.now_ms >= end_ms)


def polls(line):
    while (yield line) is None:
        pass


def filter_messages(cluster, passes):
    for node in cluster.nodes:
        node.receive = lambda link, message, node=node: (
            passes(node, message) and type(node).receive(node, link, message)
        )


def idle(lines, count=3):
    """A cluster whose clients have repeated these commands for a while."""
    cluster = Racing(count)
    clients = cluster.start(map(polls, lines))
    rest(cluster, 4 * TELL_MS)
    return cluster, clients


@pytest.mark.parametrize("line", ["BRPOP k{} 0", "BRPOP k{} 1", "BRPOP k other 1"])
def test_idle_clients_cause_no_step_and_no_line_is_told(line):
    cluster, _ = idle(map(line.format, range(12)))
    seen = Counter()

    def count(_node, message):
        seen[type(message)] += len(message.lines) if isinstance(message, Awaiting | Wake) else 1
        return True

    filter_messages(cluster, count)
    rest(cluster, FORGET_MS + TELL_MS)
    assert seen[AcquireLease] == seen[Awaiting] == seen[Wake] == 0
    began_ms = cluster.now_ms
    cluster.client()("; ".join(f"RPUSH {line.format(at).split()[1]} x" for at in range(12)))
    cluster.until(lambda: not cluster.busy)
    assert cluster.now_ms - began_ms < TELL_MS / 4


def test_clients_that_joined_quiet_lines_are_served_in_the_order_of_their_arrival():
    cluster = Racing(4)
    cluster.race([says(*["BLPOP k 1"] * 4) for _ in cluster.nodes])
    clients = []
    for node in [*reversed(cluster.nodes), *cluster.nodes]:
        clients += cluster.start([says("BLPOP k 0")], [node])
        rest(cluster, 20)
    assert not any(client.session.client.replies.blocked.has_tried for client in clients)
    cluster.client()("RPUSH k 0 1 2 3 4 5 6 7")
    assert [each.reply[1] for each in cluster.finish(clients)] == list("01234567")


@pytest.mark.parametrize("at", range(4))
@pytest.mark.parametrize(
    ("line", "reply"),
    [
        ("RPUSH k x; BLPOP k 1", "['k', 'x']"),
        ("RPUSH k x; BLPOP k 0.001", "['k', 'x']"),
        ("SET k x; BLPOP k 1", "-WRONGTYPE"),
    ],
)
def test_a_newcomer_to_a_quiet_key_sees_its_own_write(at, line, reply):
    cluster = Racing(4)
    cluster.race([says(*["BLPOP k 1"] * 3) for _ in cluster.nodes])
    assert str(cluster.client(cluster.nodes[at])(line)).startswith(reply)


@pytest.mark.parametrize("lost", [Awaiting, Wake])
def test_lost_messages_leave_no_waiter_behind(lost):
    cluster, _ = idle(["BLPOP other 0"] * 4, 4)
    [stranger] = [node for node in cluster.nodes if node not in cluster.owners]
    filter_messages(cluster, lambda _node, message: not (type(message) is lost and message.lines))
    [client] = cluster.start([says("BLPOP k 0")], [stranger])
    rest(cluster, 50)
    cluster.client()("RPUSH k x")
    rest(cluster, 50)
    assert client in cluster.busy
    filter_messages(cluster, lambda *_: True)
    rest(cluster, 2 * TELL_MS + 100)
    assert client.history[-1].reply == ["k", "x"]


def test_a_line_whose_end_was_lost_does_not_keep_the_others_waiting():
    cluster, _ = idle(["BLPOP other 0"] * 4, 4)
    [stranger] = [node for node in cluster.nodes if node not in cluster.owners]
    filter_messages(cluster, lambda _, each: type(each) is not Awaiting or all(line.length for line in each.lines))
    assert cluster.client(stranger)("BLPOP k 0.1") is None
    [client] = cluster.start([says("BLPOP k 0")], cluster.owners)
    rest(cluster, 50)
    cluster.client()("RPUSH k x")
    rest(cluster, FORGET_MS + 2 * TELL_MS)
    assert client.history[-1].reply == ["k", "x"]


def test_owners_that_never_agree_are_told_each_second():
    cluster = Racing(4)
    [stranger] = [node for node in cluster.nodes if node not in cluster.owners]
    filter_messages(cluster, lambda _, message: not (type(message) is Awaiting and message.digest))
    [client] = cluster.start([says("BLPOP k 0")], [stranger])
    rest(cluster, 2 * FORGET_MS)
    cluster.client()("RPUSH k x")
    rest(cluster, 100)
    assert client.history[-1].reply == ["k", "x"]


def test_a_node_that_is_cut_off_does_not_go_on_saying_that_the_key_is_empty():
    cluster, [client] = idle(["BLPOP k 1"])
    cluster.frozen.update(node.id for node in cluster.nodes[1:])
    assert cluster.finish([client])[-1].reply.startswith("-")


def test_owners_forget_a_quiet_line_without_waiters():
    cluster = Racing()
    cluster.race([says(*["BLPOP k 1"] * 3)])
    assert all(node.waiters._owned.heard for node in cluster.nodes)
    rest(cluster, 3 * TELL_MS)
    assert not any(node.waiters._owned.heard or node.waiters._lines for node in cluster.nodes)
