"""Publish and subscribe on one node: the bytes of Redis, the place of a message among the replies, and the limits."""

import random
import socket
from urllib.parse import quote

import pytest
from tests.server.compare_replies import split_replies
from tests.server.differential import redis as redis_fixture
from tests.server.fake import Connection, FakeNode, request
from tests.server.racing import Racing
from tests.server.terminals import SharedCluster

from ringwise.server.commands import pubsub
from ringwise.server.connection.clients import Clients
from ringwise.server.connection.cluster_session import ClusterSession
from ringwise.server.connection.reply_queue import UNREAD_BYTES_MAX

redis = redis_fixture
CHANNELS = ["a", "ab", "b", ""]
PATTERNS = ["a*", "?", "[ab]b"]


def connections(count, node=None):
    node, clients = node or FakeNode(), Clients()
    return [Connection(node, clients) for _ in range(count)]


def pipeline(*lines):
    return b"".join(request(*line.split()) for line in lines)


def any_command(rng):
    channel, pattern, shard = rng.choice(CHANNELS), rng.choice(PATTERNS), rng.choice(("", "s"))
    return rng.choice(
        [
            [shard + "subscribe", *rng.sample(CHANNELS, rng.randrange(3))],
            [shard + "unsubscribe", *rng.sample(CHANNELS, rng.randrange(3))],
            ["PSUBSCRIBE", pattern, pattern],
            ["PUNSUBSCRIBE", *rng.sample(PATTERNS, rng.randrange(2))],
            *[[shard + "publish", channel, "text"]] * 4,
            ["PUBSUB", "shardnumsub" if shard else "NUMSUB", *CHANNELS],
            ["PUBSUB", "shardchannels" if shard else "CHANNELS", rng.choice(("a", "?b", "b*"))],
            rng.choice([["PUBSUB", "NUMPAT"], ["PUBSUB", "CHANNELS", "a", "b"], ["PUBSUB"], ["PUBLISH", "a"]]),
            rng.choice([["PING"], ["PING", "x"], ["GET", "k"], ["SET", "k", "v"], ["GET"], ["NONE"], ["RESET"]]),
        ]
    )


def redis_output(sock):
    """All that has come, up to the reply to an unknown command, which Redis gives in any state."""
    sock.sendall(request("end"))
    data = b""
    while not data.endswith(end := b"-ERR unknown command 'end', with args beginning with: \r\n"):
        data += sock.recv(1 << 16)
    return data.removesuffix(end)


def without_order(data):
    """Redis walks hash tables, so the order of names is its own."""
    return sorted(data.split(b"\r\n")), len(list(split_replies(data)))


def test_random_commands_give_the_bytes_of_redis(redis):
    rng, ours = random.Random(0), connections(4)
    theirs = [socket.socket(socket.AF_UNIX) for _ in ours]
    for sock in theirs:
        sock.connect(str(redis))
    for _ in range(600):
        at, command = rng.randrange(len(ours)), any_command(rng)
        if at < 2 and ours[at].session.client.protocol == 2 and not ours[at].session.client.subscriber.topics:
            ours[at].run("HELLO", "3")
            theirs[at].sendall(request("HELLO", "3"))
            redis_output(theirs[at])
        theirs[at].sendall(request(*command))
        ours[at].session.receive(request(*command))
        for each in (at, *range(len(ours))):
            mine, expected = ours[each].settle(), redis_output(theirs[each])
            if command[0].lower().endswith("publish") or (len(command) == 1 and "unsub" in command[0].lower()):
                assert without_order(mine) == without_order(expected), command
            else:
                assert mine == expected, command
    for sock in theirs:
        sock.close()


def test_the_forms_of_messages():
    old, new, publisher = connections(3)
    old.run("PSUBSCRIBE", "a*")
    new.send(pipeline("HELLO 3", "SSUBSCRIBE ab"))
    assert publisher.send(pipeline("PUBLISH ab x", "SPUBLISH ab y")) == b":1\r\n:1\r\n"
    assert old.take() == request("pmessage", "a*", "ab", "x")
    assert new.take() == b">" + request("smessage", "ab", "y")[1:]


def test_a_client_gets_its_own_message_after_the_reply_and_before_it_unsubscribes():
    (client,) = connections(1)
    client.send(pipeline("HELLO 3", "SUBSCRIBE a"))
    message = b">" + request("message", "a", "x")[1:]
    output = client.send(pipeline("MULTI", "PUBLISH a x", "PING", "EXEC"))
    assert output.endswith(b"*2\r\n:1\r\n+PONG\r\n" + message)
    output = client.send(pipeline("PUBLISH a x", "UNSUBSCRIBE", "PUBLISH a x"))
    assert output == b":1\r\n" + message + b">3\r\n$11\r\nunsubscribe\r\n$1\r\na\r\n:0\r\n:0\r\n"


def test_a_pipeline_enters_and_leaves_the_mode_of_a_subscriber():
    (client,) = connections(1)
    output = client.send(
        pipeline("SET k v", "SUBSCRIBE a", "GET k", "UNSUBSCRIBE", "GET k", "SUBSCRIBE a", "RESET", "GET k")
    )
    assert [reply[:2] for reply in split_replies(output)] == [b"+O", b"*3", b"-E", b"*3", b"$1", b"*3", b"+R", b"$1"]


@pytest.mark.parametrize("lines", [("SET k v", "PUBLISH a x"), ("MULTI", "SET k v", "INCR n", "PUBLISH a x", "EXEC")])
def test_a_message_follows_the_writes_before_it(lines):
    subscriber, publisher = connections(2, FakeNode(delay=True, ordered=True))
    subscriber.run("SUBSCRIBE", "a")
    publisher.send(pipeline(*lines))
    assert not subscriber.take()
    publisher.finish()
    assert subscriber.take() == request("message", "a", "x")


@pytest.mark.parametrize("line", ["MSET k v n 1; PUBLISH a x", "MULTI; SET k v; INCR n; PUBLISH a x; EXEC"])
def test_a_message_follows_the_transaction_before_it(line):
    site = SharedCluster(5)
    subscriber, reader = site.open(site.nodes[1], line="SUBSCRIBE a"), site.open(site.nodes[2])
    site.open().begin(line)
    site.until(lambda: ["message", "a", "x"] in subscriber.received)
    assert reader.all("GET k; GET n") == ["v", "1"]


def test_a_transaction_that_fails_its_watch_publishes_nothing():
    subscriber, publisher, other = connections(3)
    subscriber.run("SUBSCRIBE", "a")
    transaction = pipeline("MULTI", "SET k v", "PUBLISH a x", "EXEC")
    publisher.run("WATCH", "k")
    other.run("SET", "k", "w")
    assert publisher.send(transaction).endswith(b"*-1\r\n")
    assert not subscriber.take()
    publisher.run("WATCH", "k")
    assert publisher.send(transaction).endswith(b"*2\r\n+OK\r\n:1\r\n")
    assert subscriber.take() == request("message", "a", "x")


def test_a_pipeline_of_messages_takes_one_turn():
    subscriber, publisher = connections(2)
    subscriber.run("SUBSCRIBE", "a")
    publisher.send(pipeline(*["PUBLISH a x"] * 30))
    assert (publisher.writes, subscriber.writes) == (1, 2)


def test_a_flood_of_messages_does_not_keep_a_subscriber_from_its_commands():
    (client,) = connections(1)
    client.run("SUBSCRIBE", "a")
    for _ in range(2_000):
        client.node.pubsub.publish(b"a", b"x")
    client.session.receive(pipeline("PING", "RESET"))
    assert not client.session.client.subscriber.topics


def test_a_slow_subscriber_is_cut_off_and_the_others_go_on():
    slow, quick, publisher = connections(3)
    for each in (slow, quick):
        each.run("SUBSCRIBE", "a")
    size = len(request("message", "a", "x"))
    slow.unsent_bytes = UNREAD_BYTES_MAX - size
    publisher.run("PUBLISH", "a", "x")
    assert len(slow.settle()) == size and not slow.is_closed
    publisher.send(pipeline("PUBLISH a x", "PUBLISH a x", "PUBLISH a x"))
    assert not slow.settle() and slow.is_closed
    assert len(quick.take()) == 4 * size
    slow.session.closed()
    assert publisher.run("PUBLISH", "a", "x") == b":1\r\n"
    assert publisher.session.client.clients.slow_subscribers == 1


def test_subscribers_are_a_type_of_client():
    subscriber, other = connections(2)
    subscriber.send(pipeline("SUBSCRIBE a b", "PSUBSCRIBE c"))
    assert b" flags=P db=0 sub=2 psub=1 ssub=0 " in other.run("CLIENT", "LIST", "TYPE", "pubsub")
    assert other.run("CLIENT", "KILL", "TYPE", "pubsub") == b":1\r\n"


def test_the_cluster_port_redirects_no_channel_and_counts_its_own_subscribers():
    (ordinary,) = connections(1)
    node = ordinary.node
    node.pubsub.subscriptions.set(b"sa", b"other!", 2)
    Connection(node, kind=ClusterSession).run("SSUBSCRIBE", "a")
    assert ordinary.run("PUBSUB", "SHARDNUMSUB", "a").endswith(b":3\r\n")
    assert Connection(node, kind=ClusterSession).run("PUBSUB", "SHARDNUMSUB", "a").endswith(b":1\r\n")


def test_limits(monkeypatch):
    monkeypatch.setattr(pubsub, "SUBSCRIPTIONS_MAX", 2)
    (client,) = connections(1)
    assert b"at most 4096 bytes" in client.run("PSUBSCRIBE", "a", "x" * 4097)
    assert b"at most 2 subscriptions" in client.run("SUBSCRIBE", "a", "b", "c")
    assert not client.session.client.subscriber.topics
    assert client.run("PUBLISH", "a", b"x" * (client.node.config.value_bytes_max + 1)).startswith(b"-ERR")


SAYS = quote("return redis.call('publish', 'news', ARGV[1])")


@pytest.mark.parametrize(
    "lines",
    [
        [f"EVAL {SAYS} 1 k{number} {number}" for number in range(8)],
        [f"EVAL {SAYS} 1 k 0", f"EVAL {SAYS} 0 1", "PUBLISH news 2"],
        [f"EVAL {SAYS} 1 k 0", "MULTI", "PUBLISH news 1", "EXEC"],
        ["MULTI", *(f"EVAL {SAYS} 1 k{number} {number}" for number in range(8)), "EXEC"],
        ["MULTI", "PUBLISH news 0", f"EVAL {SAYS} 1 k 1", "PUBLISH news 2", f"EVAL {SAYS} 1 k 3", "EXEC"],
    ],
    ids=["scripts", "script without keys", "transaction", "batch", "one step"],
)
def test_messages_of_scripts_and_transactions_keep_the_order_of_their_connection(lines):
    cluster, heard = Racing(5), []
    client = cluster.client()
    client.node.pubsub.publish = lambda _channel, message, _sharded: heard.append(int(message)) or 0
    client(";".join(lines))
    assert heard == list(range(sum(line.startswith(("EVAL", "PUBLISH")) for line in lines)))
