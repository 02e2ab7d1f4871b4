"""Key events of real nodes: through planned restarts, and for a client in cluster mode."""

from collections import Counter
from contextlib import ExitStack

import pytest
import redis
from harness.servers import ask, serve
from tests.cluster.conftest import until

pytestmark = pytest.mark.long

KEYS = 1_000


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def subscribed(stack, client, *events):
    subscriber = stack.enter_context(client.pubsub())
    for event in events:
        subscriber.subscribe(f"__keyevent@0__:{event}")
        assert subscriber.get_message(timeout=30)["type"] == "subscribe"
    return subscriber


def counted(subscribers, expected, client):
    """How often each event has come. A last key expires so much later that repetitions would be there."""
    counts = Counter()

    def has(events):
        for subscriber in subscribers:
            while message := subscriber.get_message():
                counts[message["channel"].decode().partition(":")[2], message["data"].decode()] += 1
        return counts.keys() >= events

    until(lambda: has(expected), "all events", 30)
    client.set("last", 1, px=2_000)
    until(lambda: has({("expired", "last")}), "the last event")
    return {event: count for event, count in counts.items() if event[1] != "last"}


def test_planned_restarts_lose_and_repeat_no_expiry(stack, tmp_path):
    *restarted, staying = serve(stack, tmp_path)
    client = stack.enter_context(redis.Redis(port=staying.port))
    client.config_set("notify-keyspace-events", "Ex")
    subscriber, expected = subscribed(stack, client, "expired"), set()

    def write(prefix):
        pipeline = client.pipeline(transaction=False)
        for number in range(KEYS):
            pipeline.set(f"{prefix}{number}", 1, px=1 + 6 * number)
            expected.add(("expired", f"{prefix}{number}"))
        pipeline.execute()

    for node in restarted:
        write(f"before {node.name} ")
        node.stop()
        write(f"without {node.name} ")
        node.start()
        until(node.takes_writes, "the restart")
        until(lambda: ask(staying.port, "RW.AT", "all", "GET", "k") is None, "the links")
    assert counted([subscriber], expected, client) == dict.fromkeys(expected, 1)


def test_a_cluster_client_that_subscribes_at_every_node_gets_each_event_once(stack, tmp_path):
    client = stack.enter_context(redis.RedisCluster("127.0.0.1", serve(stack, tmp_path)[0].port))
    client.config_set("notify-keyspace-events", "E$x")
    subscribers = [
        subscribed(stack, client.get_redis_connection(node), "set", "expired") for node in client.get_nodes()
    ]
    assert len(subscribers) == 3
    for number in range(KEYS):
        client.set(f"k{number}", 1, px=100)
    expected = {(event, f"k{number}") for event in ("set", "expired") for number in range(KEYS)}
    assert counted(subscribers, expected, client) == dict.fromkeys(expected, 1)
