"""Blocking pops (R14) and moves between lists, on a cluster in one process."""

from __future__ import annotations

import pytest
from tests.server.fake import Connection
from tests.server.racing import Racing, encoded, says

from ringwise.core.updates.awaited_keys import TELL_MS
from ringwise.server.execute.shapes import PlanFunction


def blocked(cluster, node, line):
    client = cluster.client(node).start(says(line))
    cluster.until(lambda: client.session.client.replies.is_blocked)
    rest(cluster, 20)
    return client


def rest(cluster, ms):
    end_ms = cluster.now_ms + ms
    cluster.until(lambda: cluster.now_ms >= end_ms)


def replies(cluster, clients):
    return [exchange.reply for exchange in cluster.finish(clients)]


def disconnect(cluster, client):
    cluster.busy.discard(client)
    cluster.due[client.node.id].append(client.session.closed)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("at_once", [True, False])
def test_clients_of_all_nodes_are_served_in_the_order_of_their_arrival(seed, at_once):
    cluster = Racing(5, seed)
    clients = [blocked(cluster, node, "BLPOP k 0") for node in cluster.rng.choices(cluster.nodes, k=8)]
    began_ms = cluster.now_ms
    cluster.race([says("RPUSH k 0 1 2 3 4 5 6 7") if at_once else says(*(f"RPUSH k {at}" for at in range(8)))])
    assert replies(cluster, clients) == [["k", str(at)] for at in range(8)]
    assert cluster.now_ms - began_ms < TELL_MS / 4


@pytest.mark.parametrize(
    ("line", "change", "reply"),
    [
        ("BRPOP a k 0", "RPUSH k x y", ["k", "y"]),
        ("BLMPOP 0 2 {k}a k LEFT COUNT 5", "RPUSH k x y", ["k", ["x", "y"]]),
        ("BZPOPMAX k other 0", "ZADD k 1 x 2 y", ["k", "y", "2"]),
        ("BZMPOP 0 1 k MIN", "ZINCRBY k 1.5 x", ["k", [["x", "1.5"]]]),
        ("BLMOVE k other LEFT LEFT 0", "RPUSH k x", "x"),
        ("BRPOPLPUSH k {k}b 0", "RPUSH other x; RENAME other k", "x"),
        ("BLPOP k 0", "SET k 1; ZADD z 1 m; RENAME z k; DEL k; MULTI; RPUSH k y; DEL k; EXEC; RPUSH k x", ["k", "x"]),
        ("BLPOP k 0", "RW.AT linearizable RPUSH k x", ["k", "x"]),
        ("BLPOP other k 0", "RW.AT linearizable RPUSH k x", ["k", "x"]),
        ("BLMOVE k other LEFT LEFT 0", "RW.AT linearizable RPUSH k x", "x"),
        ("BLPOP k 0", "FLUSHALL; RPUSH k x", ["k", "x"]),
        ("RW.AT one BLPOP k 0", "RW.AT one RPUSH k x", ["k", "x"]),
    ],
)
def test_a_stored_change_wakes_a_node_without_a_copy(line, change, reply):
    cluster = Racing(4)
    [stranger] = [node for node in cluster.nodes if node not in cluster.owners]
    client, began_ms = blocked(cluster, stranger, line), cluster.now_ms
    cluster.client(cluster.owners[0])(change)
    assert replies(cluster, [client]) == [reply]
    assert cluster.now_ms - began_ms < TELL_MS / 4


def test_a_newcomer_does_not_take_the_element_of_a_waiter():
    cluster = Racing()
    first = blocked(cluster, cluster.nodes[0], "BLPOP k 0")
    assert cluster.client(cluster.nodes[1])("RPUSH k x; BLPOP k 0.1") is None
    assert replies(cluster, [first]) == [["k", "x"]]


def test_a_wait_ends_with_its_timeout_and_holds_back_later_commands():
    cluster = Racing()
    client = cluster.client()
    assert client("BLPOP k 1.5; RPUSH k x") == 1
    assert 1500 <= client.history[-1].ended - client.history[-1].began < 1650


def test_a_transaction_does_not_wait():
    client = Racing().client()
    assert client("MULTI; BLPOP k 0; EXEC") == [None]
    assert client("MULTI; BLPOP a b 0; BLMOVE a c LEFT LEFT 0; RPUSH a x; BRPOP b a 0; EXEC") == [
        None,
        None,
        1,
        ["a", "x"],
    ]


@pytest.mark.parametrize(
    ("line", "change", "check", "left"),
    [
        ("BLMPOP 0 1 k RIGHT COUNT 2", "RPUSH k a b c", "LRANGE k 0 -1", ["a", "b", "c"]),
        ("BLPOP k 0", "RPUSH k a b", "LRANGE k 0 -1", ["a", "b"]),
        ("BZPOPMIN k 0", "ZADD k 0.1 a", "ZRANGE k 0 -1 WITHSCORES", ["a", "0.1"]),
    ],
)
@pytest.mark.parametrize("under_way", [False, True])
def test_a_client_that_disconnects_takes_nothing(line, change, check, left, under_way):
    cluster = Racing()
    client = blocked(cluster, cluster.nodes[0], line)
    if not under_way:
        disconnect(cluster, client)
    pusher = cluster.client(cluster.nodes[1]).start(says(change))
    if under_way:
        cluster.until(lambda: client.session.client.replies.blocked.is_trying)
        client.session.closed()
        cluster.busy.remove(client)
    cluster.finish([pusher])
    rest(cluster, 50)
    assert pusher(check) == left


def cut_off_while_it_pops(line):
    """The other owners stop once the node of the client has proposed its pop."""
    cluster = Racing()
    cluster.client()("RPUSH {k} x y")
    cluster.run()
    node = cluster.nodes[0]
    client = cluster.client(node).start(says(line))
    cluster.until(lambda: node.writes.batches.proposed)
    cluster.frozen.update(each.id for each in cluster.nodes[1:])
    rest(cluster, 3 * node.config.request_timeout_ms)
    return cluster, client


@pytest.mark.parametrize("line", ["BLPOP {k} 1", "BLPOP {k}a {k} 0", "BLPOP other {k} 0"])
def test_a_pop_that_too_few_owners_acknowledge_in_time_keeps_its_element_for_the_client(line):
    cluster, client = cut_off_while_it_pops(line)
    assert client in cluster.busy
    cluster.frozen.clear()
    assert replies(cluster, [client]) == [["{k}", "x"]]
    cluster.frozen.add(cluster.nodes[0].id)
    assert cluster.client(cluster.nodes[1])("LRANGE {k} 0 -1") == ["y"]


def test_at_strong_it_fails_because_another_client_may_pop_the_element_meanwhile():
    cluster, client = cut_off_while_it_pops("RW.AT strong BLPOP {k} 0")
    assert replies(cluster, [client])[0].startswith("-UNKNOWN")


def test_a_blocked_connection_is_read_so_that_its_end_is_noticed_but_not_without_limit():
    cluster = Racing()
    client = blocked(cluster, cluster.nodes[0], "BLPOP k 0; PING")
    assert client.reading and not client.session.busy()
    client.session.receive(encoded(f"ECHO {'x' * 100_000}"))
    assert not client.reading


def test_a_message_passes_a_blocked_command():
    cluster = Racing()
    client = Connection(cluster.nodes[0])
    client._later = cluster.due.setdefault(client.node.id, [])
    client._later.append(lambda: client.session.receive(encoded("HELLO 3; SUBSCRIBE news; BLPOP k 0")))
    cluster.until(lambda: client.session.client.replies.is_blocked)
    cluster.client()("PUBLISH news hello")
    cluster.until(lambda: client.output.endswith(b"hello\r\n"))
    cluster.client()("RPUSH k x")
    cluster.until(lambda: client.output.endswith(b"hello\r\n*2\r\n$1\r\nk\r\n$1\r\nx\r\n"))


def test_a_client_is_unblocked_by_its_id():
    cluster = Racing()
    other = cluster.client(cluster.nodes[0])
    first, second = (blocked(cluster, cluster.nodes[0], "BLPOP k 0") for _ in range(2))
    first.session.client.id, second.session.client.id = 7, 8
    other.session.client.clients.sessions |= {7: first.session.client, 8: second.session.client}
    assert "blocked_clients:2\r" in other("INFO clients") and other("CLIENT LIST").count("flags=b") == 2
    assert other("CLIENT UNBLOCK 7") == other("CLIENT UNBLOCK 8 ERROR") == 1
    assert replies(cluster, [first, second]) == [None, "-UNBLOCKED client unblocked via CLIENT UNBLOCK"]
    assert other("CLIENT UNBLOCK 7") == 0


def test_the_waiter_of_a_frozen_node_does_not_keep_the_others_waiting():
    cluster = Racing()
    _, second = (blocked(cluster, node, "BLPOP k 0") for node in cluster.nodes[:2])
    cluster.frozen.add(cluster.nodes[0].id)
    cluster.client(cluster.nodes[2])("RPUSH k x")
    assert replies(cluster, [second]) == [["k", "x"]]


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("target", ["other", "{k}other"])
def test_moves_and_pops_deliver_each_element_once(seed, target):
    cluster = Racing(4, seed)
    pushes = [says(*(f"RPUSH k {name}{at}" for at in range(12))) for name in "ab"]
    takers = [f"BLMOVE k {target} LEFT RIGHT 0", "BLPOP k 0", f"BRPOPLPUSH k {target} 0", "BLPOP absent k 0"]
    history = cluster.race([*(says(*[line] * 6) for line in takers), *pushes])
    moved = [each.reply for each in history if target in each.line]
    popped = [each.reply[1] for each in history if each.line.startswith("BLPOP")]
    assert sorted(moved + popped) == sorted(f"{name}{at}" for name in "ab" for at in range(12))
    assert sorted(cluster.client()(f"LRANGE {target} 0 -1")) == sorted(moved)


def test_very_many_elements_are_pushed_in_parts_through_a_node_without_a_copy():
    cluster = Racing(4)
    [stranger] = [node for node in cluster.nodes if node not in cluster.owners]
    client = cluster.client(stranger)
    assert client("RPUSH k " + " ".join(map(str, range(2100)))) == 2100
    assert client("LRANGE k 1999 2000") == ["1999", "2000"]


def test_the_tries_of_a_blocked_command_are_no_part_of_a_transaction(monkeypatch):
    seen, begin = set(), PlanFunction._begin
    monkeypatch.setattr(
        PlanFunction, "_begin", lambda self, view, values: seen.add(view.call.is_queued) or begin(self, view, values)
    )
    assert Racing().client()("BLMPOP 0.01 2 a b LEFT") is None
    assert seen == {False}
