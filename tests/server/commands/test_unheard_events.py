"""A bucket has key events only while somebody may hear them (R13)."""

import re

import pytest
from tests.server.fake import Connection
from tests.server.key_events import rest
from tests.server.racing import Racing, encoded, parsed, says, script

from ringwise.core.cluster.ring import slot_of
from ringwise.core.events import audience
from ringwise.core.pubsub.subscriptions import Subscriptions


@pytest.mark.parametrize(
    ("topic", "heard"),
    [
        (b"c__keyevent@1__:expired", ["1"]),
        (b"p__keyspace@0__:config:*", ["0"]),
        (b"p__keyspace@1*", ["1", "10"]),
        (b"p__key*__:*", ["0", "1", "10"]),
        (b"p\\__keyevent@0__:*", ["0", "1", "10"]),
        (b"p*", ["0", "1", "10"]),
        (b"pnews.*", []),
        (b"c_", []),
    ],
)
def test_the_buckets_that_a_topic_may_hear(topic, heard):
    subscriptions, labels = Subscriptions(), ["0", "1", "10"]
    for node in b"a", b"b":
        subscriptions.set(topic, node, 1)
    subscriptions.forget(b"a")
    assert list(filter(subscriptions.may_hear, labels)) == heard
    subscriptions.forget(b"b")
    assert not any(map(subscriptions.may_hear, labels))


def with_events(cluster):
    return {bucket.number for node in cluster.nodes for bucket in node.buckets if bucket.has_events}


@pytest.fixture(params=range(3))
def cluster(monkeypatch, request):
    monkeypatch.setattr(audience, "LINGER_MS", 100)
    cluster = Racing(5, request.param, turn_ms=0.2)
    cluster.client()("CONFIG SET notify-keyspace-events EA")
    cluster.until(lambda: not with_events(cluster))
    return cluster


def listen(cluster, pattern):
    listener = Connection(cluster.nodes[0])
    cluster.due.setdefault(cluster.nodes[0].id, []).append(lambda: listener.run("PSUBSCRIBE", pattern))
    cluster.until(lambda: listener.output)
    return listener


def test_only_the_bucket_of_a_subscriber_has_events_and_none_from_before(cluster):
    listen(cluster, "__keyevent@1__:*")
    assert with_events(cluster) == {1}
    client = cluster.client()
    client("SET early v PX 1;SET late v PX 700;BLPOP nothing 0.05")
    listener = listen(cluster, "__keyevent@0__:*")
    cluster.until(lambda: b"late" in listener.output)
    assert re.findall(rb"__:(\w+)", listener.output) == [b"expired"]


def test_each_change_after_the_confirmation_has_its_event(cluster):
    writers = cluster.start([says(*["INCR k"] * 20) for _ in range(10)])
    cluster.until(lambda: len(writers[0].history) > 1)
    listener = listen(cluster, "__keyevent@0__:*")
    seen = int(cluster.client()("GET k"))
    cluster.finish(writers)
    cluster.client()("DEL k")
    cluster.until(lambda: b":del" in listener.output)
    assert listener.output.count(b":incrby") >= 200 - seen > 0


def test_pipelines_keep_their_order_while_events_begin_and_end(cluster):
    def program(key):
        number = 0
        while not has_ended:
            number += 10
            assert (yield f"SET {key} 0;SET {key} {number};INCR {key};GET {key}") == str(number + 1)

    has_ended = False
    writers = cluster.start([program(f"k{number}") for number in range(3)])
    listen(cluster, "__keyevent@0__:*").session.closed()
    cluster.until(lambda: not with_events(cluster))
    has_ended = True
    assert len(cluster.finish(writers)) > 10


AFTER_SET = "SET {k}b 5;INCR {k}a;INCR {k}a;INCR {k}b"  # the increments are one step on the group


def test_a_step_on_a_group_follows_a_forwarded_set_while_events_end(cluster):
    first, _, node = cluster.owners
    listen(cluster, "__keyevent@0__:*").session.closed()
    cluster.until(lambda: not node.pubsub.may_hear("0"))
    cluster.frozen.add(first.id)
    cluster.client(node).start(says("SET {k}b 1"))
    cluster.until(lambda: node.bucket in node.routing.audience.ending)
    client = cluster.client(node).start(says(AFTER_SET))
    rest(cluster, 100)
    cluster.frozen.clear()
    assert cluster.finish([client])[-1].reply == 6


def test_it_follows_a_set_that_waits_for_the_disk_while_events_begin(cluster):
    node = cluster.owners[2]
    node.store.cold.add(node.bucket.row_key(b"{k}b"))
    first, rest_of_pipeline = AFTER_SET.split(";", 1)
    connection = Connection(node)
    connection._later = due = cluster.due.setdefault(node.id, [])
    due.append(lambda: connection.session.receive(encoded(first)))
    due.append(lambda: Connection(node).run("PSUBSCRIBE", "__keyevent@0__:*"))
    due.append(lambda: connection.session.receive(encoded(rest_of_pipeline)))
    rest(cluster, 100)
    due.append(node.store.loaded)
    cluster.until(lambda: not connection.session.busy())
    assert parsed(connection.output) == ["OK", 1, 2, 6]


@pytest.mark.found_a_bug  # seed 10200188 of --mixed
def test_a_step_that_waits_for_the_disk_has_its_event_behind_the_set_that_it_finds(cluster):
    line = script("redis.call('GET', '{k}a') return redis.call('APPEND', '{k}b', 'x')", "{k}a")
    node = cluster.by_id[cluster.nodes[0].topology.serving[slot_of(b"k")][0]]
    listener = listen(cluster, "__keyevent@0__:*")
    rest(cluster, 100)
    node.store.cold.add(node.bucket.row_key(b"{k}b"))
    clients = [cluster.client(node).start(says(each)) for each in ("SET {k}b 1", line)]
    rest(cluster, 100)
    cluster.due[node.id].append(node.store.loaded)
    assert [each.reply for each in cluster.finish(clients)] == ["OK", 2]
    rest(cluster, 100)
    assert re.findall(rb"__:(\w+)", listener.output) == [b"set", b"append"]
