"""Messages between real nodes, with redis-py in all its modes, on a cluster that was started with `--standalone`."""

import socket

import pytest
import redis
from tests.cluster.conftest import Cluster, until
from tests.server.fake import request

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("pubsub"), "--standalone") as cluster:
        yield cluster.port


@pytest.mark.parametrize("protocol", [2, 3])
def test_messages_of_commands_transactions_and_scripts_cross_nodes_in_order(port, protocol):
    with (
        redis.Redis(port=port) as publisher,
        redis.Redis(port=port + 1, protocol=protocol) as other,
        other.pubsub() as news,
    ):
        news.psubscribe(f"news{protocol}*")
        assert news.get_message(timeout=30)["type"] == "psubscribe"
        channel = f"news{protocol}.a"
        assert publisher.pipeline().set("k", "v").publish(channel, "0").execute() == [True, 1]
        pipeline = publisher.pipeline(transaction=False)
        for number in range(1, 41, 2):
            pipeline.eval(
                "redis.call('INCR', KEYS[1]) return redis.call('PUBLISH', ARGV[1], ARGV[2])", 1, "n", channel, number
            )
            pipeline.publish(channel, number + 1)
        assert pipeline.execute() == [1] * 40
        assert [int(news.get_message(timeout=30)["data"]) for _ in range(41)] == list(range(41))


def test_a_cluster_client_begins_at_the_standalone_port_and_uses_shard_channels(port):
    with redis.Redis(port=port) as plain, redis.RedisCluster("127.0.0.1", port) as many, many.pubsub() as news:
        assert plain.info("server")["redis_mode"] == "standalone"
        assert len(many.get_primaries()) == 3
        news.ssubscribe("shard")
        until(lambda: plain.pubsub_shardnumsub("shard") == [(b"shard", 1)], "the subscription")
        assert many.spublish("shard", "text") == 1
        until(lambda: (news.get_sharded_message(timeout=1) or {}).get("data") == b"text", "the message")


def test_a_subscriber_that_does_not_read_is_cut_off_and_one_that_lags_gets_all(port):
    payload = b"x" * 1_000_000
    with socket.create_connection(("127.0.0.1", port + 1), 30) as subscriber, redis.Redis(port=port) as publisher:
        # Linux would let this buffer grow while it is read, up to as much as the node's limit.
        subscriber.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 18)
        subscriber.sendall(request("SUBSCRIBE", "flood"))
        assert subscriber.recv(100).endswith(b":1\r\n")
        assert [publisher.publish("flood", payload) for _ in range(25)] == [1] * 25
        expected = request("message", "flood", payload) * 25
        with subscriber.makefile("rb") as stream:
            assert stream.read(len(expected)) == expected
        assert 32 < next(count for count in range(100) if not publisher.publish("flood", payload)) < 60
    with redis.Redis(port=port + 1) as client:
        assert client.info("stats")["client_output_buffer_limit_disconnections"] == 1
