"""Random commands on fields that expire have the replies and the key events that they have on a real redis-server."""

import random
from contextlib import closing

import pytest
from sim.small_trees import small_trees
from tests.core.forms import ALWAYS, NEVER
from tests.server.differential import RealRedis
from tests.server.differential import redis_8 as redis_8
from tests.server.fake import Connection, FakeNode
from tests.server.field_commands import KEYS, random_field_command, spoiled
from tests.server.key_events import Listener, rest, with_events
from tests.server.racing import encoded, parsed

BEGIN_S = 4_000_000_000


@pytest.fixture
def theirs(redis_8):
    with closing(RealRedis(redis_8)) as connection:
        connection.send(encoded("FLUSHALL; CONFIG SET notify-keyspace-events KAn"), 2)
        yield lambda line: connection.send(encoded(line), line.count(";") + 1)


def pass_time(theirs, wall_ms):
    """The clock of Redis cannot be set, so the fields whose time has come are deleted there."""
    for key in KEYS:
        for name in parsed(theirs(f"HKEYS {key}"))[0]:
            if 0 < parsed(theirs(f"HPEXPIRETIME {key} FIELDS 1 {name}"))[0][0] <= wall_ms:
                theirs(f"HDEL {key} {name}")


@pytest.mark.parametrize(("protocol", "indexed_bytes"), [(2, NEVER), (3, ALWAYS), (2, 300)])
def test_the_same_replies_while_time_passes(theirs, protocol, indexed_bytes):
    rng, node, now_s = random.Random(indexed_bytes), FakeNode(ordered=True), BEGIN_S
    ours = Connection(node)
    ours.run("HELLO", str(protocol))
    theirs(f"HELLO {protocol}")
    with small_trees(indexed_bytes):
        for number in range(2500):
            if not number % 12:
                now_s += 1
                node.now.wall_ms = 1000 * now_s
                pass_time(theirs, node.now.wall_ms)
            line = random_field_command(rng, range(now_s + 1, now_s + 4))
            if "FIELDS" in line.upper() and not line.startswith("HEXPIRE ") and rng.random() < 0.15:
                line = spoiled(rng, line)
            assert ours.send(encoded(line)) == theirs(line), (number, line)


@pytest.mark.parametrize("kind", ["linearizable", "grouped"])
def test_the_same_replies_and_events_on_five_nodes(redis_8, theirs, kind):
    rng, cluster = random.Random(1), with_events("KAn", 5)
    listener, clients = Listener(cluster, cluster.nodes[1]), [cluster.client(node) for node in cluster.nodes]
    if kind == "grouped":
        clients[0]("RW.BUCKET SET 1 GROUPED yes")
        for client in (*clients, theirs):
            client("SELECT 1")
    with closing(RealRedis(redis_8)) as subscriber, small_trees(300):
        subscriber.send(encoded("PSUBSCRIBE __keyspace@*"), 1)
        for _ in range(200):
            line = random_field_command(rng, range(BEGIN_S, BEGIN_S + 3))
            if kind == "grouped" and rng.random() < 0.2:
                line = f"MULTI; {line}; {random_field_command(rng, [BEGIN_S])}; EXEC"
            assert rng.choice(clients)(line) == parsed(theirs(line))[-1], line
            rest(cluster)
            *messages, _ = parsed(subscriber.send_until(encoded("PING"), b"pong\r\n$0\r\n\r\n"))
            expected = [f"{channel.partition(':')[2]} {text}" for *_, channel, text in messages]
            assert sorted(listener.events(), key=key_in) == sorted(expected, key=key_in), line
    assert any(map(cluster.is_linearizable, KEYS)) == (kind == "linearizable")


def key_in(event):
    return event.split()[0]
