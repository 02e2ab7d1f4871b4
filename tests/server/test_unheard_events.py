"""A bucket has key events only while somebody may hear them (R13)."""

import re

import pytest
from tests.server.fake import Connection
from tests.server.racing import Racing, says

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
