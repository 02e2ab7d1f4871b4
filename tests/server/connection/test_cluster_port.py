"""The cluster port: every map counts all keys however old it is, and MOVED neither loops nor changes the order of commands."""

from copy import copy
from itertools import count, product

import hiredis
import pytest
from msgspec import structs
from tests.server.fake import FOURTH, MEMBERS, Connection, FakeNode, formed_topology, request

from ringwise.core.cluster.ring import slot_of
from ringwise.server.connection.clients import Clients
from ringwise.server.connection.cluster_session import ClusterSession
from ringwise.server.connection.redirector import SLOT_PAUSE_MS
from ringwise.server.connection.redirects import CONNECTION_PAUSE_MS
from ringwise.server.connection.session import Session

ALL = [*MEMBERS, FOURTH]
KEYS = sorted(b"key:%d" % number for number in range(20))


def node_of(me, members=3, down=()):
    node = FakeNode(topology=formed_topology(members))
    node.id, node.linked_since = ALL[me].id, {}
    node.down.update(ALL[each].id for each in down if each != me)
    Connection(node).send(b"".join(request("SET", key, "v") for key in KEYS))
    return node


class Client:
    def __init__(self, node, library="go-redis", kind=ClusterSession, clients=None):
        self.node = node
        self.connection = Connection(node, clients, kind)
        self(f"CLIENT SETINFO LIB-NAME {library}")

    def pipeline(self, *lines):
        self.node.now.now_ms += CONNECTION_PAUSE_MS
        reader = hiredis.Reader(replyError=str)
        reader.feed(self.connection.send(b"".join(request(*line.split()) for line in lines)))
        return [reader.gets() for _ in lines]

    def __call__(self, line):
        return self.pipeline(line)[0]

    def scan(self, cursor=b"0"):
        cursor, keys = self(f"SCAN {cursor.decode()}")
        return keys if cursor == b"0" else keys + self.scan(cursor)


def primaries(node):
    return {entry[2][1] for entry in Client(node)("CLUSTER SLOTS")}


def at_port(port, members=3, down=()):
    return Client(node_of(port % 1000 - 379, members, down), kind=ClusterSession if port > 10_000 else Session)


def key_of(*owners):
    """A key whose preference list begins with these members."""
    wanted, local = tuple(ALL[each].id for each in owners), formed_topology().local
    return next(key for n in count() if local[slot_of((key := f"k{n}").encode())][: len(wanted)] == wanted)


def moved(key, member):
    return f"MOVED {slot_of(key.encode())} 127.0.0.1:{ALL[member].cluster_port}"


def slot_0_moved(member):
    return f"MOVED 0 127.0.0.1:{ALL[member].cluster_port}"


@pytest.mark.parametrize(("members", "down"), [(1, ()), (3, ()), (3, (0,)), (3, (1,)), (3, (0, 1)), (4, (0, 1))])
def test_an_old_map_counts_each_key_once_after_joins_and_restarts(members, down):
    clients = [at_port(port, members=4) for port in primaries(node_of(members - 1, members, down))]
    assert sorted(key for client in clients for key in client("KEYS *")) == KEYS
    assert sum(client("DBSIZE") for client in clients) == len(KEYS)
    assert all(client("RANDOMKEY") in KEYS for client in clients)


def test_no_key_is_missed_while_nodes_disagree_about_who_is_up():
    views = [(), (0,), (1,), (0, 1), (0, 2)]
    for me, down in product(range(3), views):
        ports = primaries(node_of(me, down=down))
        assert any(all(sorted(at_port(port, down=view)("KEYS *")) == KEYS for view in views) for port in ports)


def test_a_node_finishes_its_scan_when_the_oldest_is_back():
    client = Client(node_of(1, down=[0]))
    cursor, keys = client("SCAN 0 MATCH * COUNT 2")
    client.node.down.clear()
    client.node.linked_since[ALL[0].id] = client.node.now.wall_ms + 1
    assert cursor != b"0" and sorted(keys + client.scan(cursor)) == KEYS


def test_a_client_that_may_have_forgotten_the_oldest_gets_all_keys():
    client = Client(node_of(1))
    assert {client.node.topology.local[slot_of(key)][0] for key in client.scan()} == {ALL[1].id}
    assert client("SCAN 0 COUNT") == "ERR syntax error"
    client.node.linked_since[ALL[0].id] = client.node.now.wall_ms + 1
    assert sorted(client.scan()) == KEYS


def test_a_member_leaves_the_map_before_it_leaves_the_cluster():
    node = node_of(0)
    node.topology = copy(node.topology)
    node.topology.members = node.topology.members | {ALL[2].id: structs.replace(ALL[2], weight=0.0)}
    assert primaries(node) == {10379, 10380}


def test_only_the_cluster_port_redirects_and_the_command_is_not_run():
    node, key = node_of(1), key_of(2)
    assert Client(node)(f"INCR {key}") == moved(key, 2)
    assert Client(node, kind=Session)(f"INCR {key}") == 1
    assert Client(node)(f"INCR {key_of(1)}") == 1


@pytest.mark.parametrize("same_connection", [True, False])
def test_nodes_that_name_each_other_make_no_loop(same_connection):
    before, after = formed_topology(3).local, formed_topology(4).local
    key = next(key.decode() for key in KEYS if before[slot_of(key)][0] != after[slot_of(key)][0])
    old, new = (table[slot_of(key.encode())][0][0] for table in (before, after))
    clients = Clients()
    ahead, behind = Client(node_of(old, 4), clients=clients), Client(node_of(new, 3))
    assert ahead(f"GET {key}") == moved(key, new)
    assert behind(f"GET {key}") in (moved(key, old), b"v")
    again = ahead if same_connection else Client(ahead.node, clients=clients)
    assert [again(f"GET {key}") for _ in range(3)] == [b"v"] * 3
    ahead.node.now.now_ms += SLOT_PAUSE_MS
    assert again(f"GET {key}") == moved(key, new)


def test_later_commands_do_not_overtake_a_redirected_one():
    client, key, own = Client(node_of(1)), key_of(2), key_of(1)
    assert client(f"SET {key} 1") == moved(key, 2)
    assert client.pipeline(f"INCR {own}", f"INCR {key}", f"GET {own}") == [1, moved(key, 2), b"1"]
    assert client.pipeline(f"SET {key} 1", f"INCR {key}", f"GET {key}") == [b"OK", 2, b"2"]


def test_a_slow_pipeline_of_redis_py_stays_in_order_though_it_repeats_a_command():
    client, key, other = Client(node_of(1), "redis-py"), key_of(2), key_of(0)
    assert client.pipeline("PING", f"SET {key} 1") == [b"PONG", slot_0_moved(2)]
    assert client.pipeline("PING", f"GET {other}") == [b"PONG", slot_0_moved(0)]
    client.node.now.now_ms += SLOT_PAUSE_MS
    assert client.pipeline(f"SET {key} 2", f"SET {key} 1") == [slot_0_moved(2)] * 2


def test_redis_py_is_redirected_after_its_pipeline_until_it_reloads_the_map():
    client, key = Client(node_of(1), "redis-py"), key_of(2)
    assert client.pipeline("PING", f"INCR {key}") == [b"PONG", slot_0_moved(2)]
    assert [client(f"INCR {key}") for _ in range(6)] == [*[slot_0_moved(2)] * 5, 1]


def test_what_a_library_cannot_repeat_is_served():
    key = key_of(2)
    assert Client(node_of(1), "jedis").pipeline(*[f"INCR {key}"] * 3) == [1, 2, 3]
    client = Client(node_of(1), "redis-py")
    assert client.pipeline("MULTI", f"INCR {key}") == [b"OK", b"QUEUED"]
    assert [client(f"INCR {key}"), client("EXEC")] == [b"QUEUED", [1, 2]]
    assert client(f"RW.AT one GET {key}") == b"2"
    assert client("GET").startswith("ERR wrong number")
    assert client.pipeline("SELECT 1", f"GET {key}") == [b"OK", None]


def test_after_readonly_a_replica_serves_reads():
    client, key = Client(node_of(1)), key_of(2)
    assert [client("READONLY"), client(f"GET {key}"), client(f"SET {key} v")] == [b"OK", None, moved(key, 2)]


@pytest.mark.parametrize("me", [0, 1])
def test_redis_py_is_never_made_to_take_a_primary_for_a_replica(me):
    client = Client(node_of(me), "redis-py")
    assert client(f"GET {key_of(2)}") == slot_0_moved(2)
    assert [len(entry) for entry in client("CLUSTER SLOTS") if entry[0] == 0] == [3]


def test_node_redis_is_told_once_that_a_node_is_gone():
    client, key = Client(node_of(1), "node-redis"), key_of(1)
    client.node.down.add(ALL[2].id)
    assert [client(f"GET {key}"), client(f"GET {key}")] == [moved(key, 1), None]
    client.node.now.now_ms += SLOT_PAUSE_MS
    assert client(f"GET {key}") is None


def test_lettuce_gets_no_unknown_address_and_no_dead_node():
    assert Client(node_of(1), "Lettuce")(f"GET {key_of(2)}") == moved(key_of(2), 1)
    lines = Client(node_of(2, down=[0]), "Lettuce")("CLUSTER NODES").splitlines()
    assert [line.split()[1] for line in lines] == [b"127.0.0.1:7380@9380", b"127.0.0.1:10381@9381"]


def unnamed(node, clients, kind=ClusterSession, host="10.0.0.1"):
    client = Client.__new__(Client)
    client.node, client.connection = node, Connection(node, clients, kind)
    client.connection.session.client.transport.address = f"{host}:50000"
    return client


@pytest.mark.parametrize("kind", [Session, ClusterSession])
@pytest.mark.parametrize("before", ["PING", "READONLY", "HELLO 2"])
def test_role_says_master_and_changes_nothing(kind, before):
    client = unnamed(node_of(1), Clients(), kind)
    assert client.pipeline(before, "ROLE")[1] == [b"master", 0, []]
    assert client("DBSIZE") == (len(KEYS) if kind is Session else 0)


def test_only_the_host_that_has_just_asked_for_a_replica_as_ruby_does_finds_one():
    node, clients = node_of(1), Clients()
    node.services.sentinel.ask = lambda done: done(ALL[2])
    (fields,) = unnamed(node, clients, Session)("SENTINEL replicas ringwise")
    assert int(fields[fields.index(b"port") + 1]) == node.member.cluster_port
    ruby = unnamed(node, clients)
    assert ruby("ROLE")[0] == b"slave" and sorted(ruby("KEYS *")) == KEYS
    others = [unnamed(node, clients, Session), unnamed(node, clients, host="10.0.0.2"), unnamed(node, clients)]
    others[2]("CLIENT SETINFO LIB-NAME go-redis")
    assert [each("ROLE")[0] for each in others] == [b"master"] * 3
    node.now.now_ms += 60_000
    assert (ruby("ROLE")[0], unnamed(node, clients)("ROLE")[0]) == (b"slave", b"master")


def test_a_node_that_is_not_ready_lets_ruby_ask_the_next_one():
    node = node_of(1, down=(0, 2))
    node.services.sentinel.ask = lambda done: done(ALL[0])
    assert unnamed(node, Clients(), Session)("SENTINEL replicas ringwise") == []


def test_the_end_of_a_pipeline_that_has_waited_for_a_permit_does_not_count_as_alone():
    node, clients, key = node_of(0), Clients(), key_of(1)
    connection = Client(node, "jedis", clients=clients).connection
    node.delay = True
    connection.send(request("INCR", key) + request("GET", key))
    for number in range(40):
        Connection(node, clients).run("GET", f"other:{number}")
    node.now.now_ms += CONNECTION_PAUSE_MS
    node.release(0)
    replies = connection.settle()
    assert connection.session.client.permit in clients.admission_at(node).waiting
    assert b"MOVED" not in replies + connection.finish()
