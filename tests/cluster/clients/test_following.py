"""Real clients with default settings follow a cluster through a join, a death, a restart and a leave."""

import random
import time
from itertools import count

import pytest
import redis
from tests.cluster.cluster_clients import connect
from tests.cluster.conftest import Cluster, until

from ringwise.client import Client, routing

KEYS = sorted(f"key:{number}" for number in range(200))


def is_used(cluster, node):
    with cluster.client(node) as plain:
        return any(each["cmd"] in ("get", "set", "rw.get") for each in plain.client_list())


def wait_for_moves(cluster):
    cluster.command("status", "--watch", "--port", str(cluster.port + 1), code=None)


def others(*libraries):
    return [pytest.param(library, marks=pytest.mark.long) for library in libraries]


@pytest.mark.parametrize(
    "library", ["redis-py", *others("redis-py-pipelines", "ioredis", "node-redis", "go-redis", "jedis", "lettuce")]
)
def test_a_cluster_client_follows_the_members(library, cluster):
    """n1 is the one that dies and leaves: it is the client's seed, and the oldest member."""
    values, rng = count(), random.Random(0)

    def use(may_fail=False):
        reply = ask("use", str(next(values)), *rng.sample(KEYS, 50))
        if reply != ["ok"]:
            print(*reply)
            assert may_fail and reply[0] == "error"
        return reply == ["ok"]

    def scan():
        """Complete, or an error."""
        reply = ask("scan")
        assert reply[:1] == ["error"] or set(reply) == set(KEYS)
        return reply[0] != "error"

    def wait(condition, what):
        began_s = time.monotonic()
        until(condition, what)
        print(f"{time.monotonic() - began_s:.1f} s for {what}")
        assert time.monotonic() - began_s < 45, "a command waited for its timeout"

    with connect(library, cluster.port) as ask:
        assert ask("use", "first", *KEYS) == ["ok"]
        assert sorted(ask("scan")) == KEYS
        cluster.command("dev", "add")
        assert scan()
        wait_for_moves(cluster)
        assert scan(), "with the old map"
        wait(lambda: use() and is_used(cluster, 4), "the new node to be used")
        assert scan()

        cluster.kill(1)
        wait(lambda: scan() & use(may_fail=True), "the dead node to be given up")
        cluster.command("dev", "start", "1")
        assert scan(), "with a map that lacks the oldest member"
        wait(lambda: use(may_fail=True) and is_used(cluster, 1), "the restarted node to be used")

        cluster.command("dev", "remove", "1")
        wait(lambda: scan() & use(may_fail=True), "the former member to be given up")


def test_clients_of_a_single_node_follow_its_growth(tmp_path, monkeypatch):
    monkeypatch.setattr(routing, "MEMBERS_AGE_S", 0.0)
    with (
        Cluster(tmp_path, "--replicas", "1", nodes=1) as cluster,
        redis.RedisCluster("127.0.0.1", cluster.port, decode_responses=True) as many,
        Client(f"127.0.0.1:{cluster.port}", spread_reads=True) as own,
        cluster.client(1) as plain,
    ):
        own.put_many(dict.fromkeys(KEYS, "v"))
        scans = many.scan_iter(), map(bytes.decode, own.scan(count=10))
        firsts = [next(scan) for scan in scans]
        cluster.command("dev", "add")
        wait_for_moves(cluster)
        for first, scan in zip(firsts, scans, strict=True):
            assert sorted([first, *scan]) == KEYS, "slots have moved during the scan"
        assert many.dbsize(target_nodes=many.PRIMARIES) == len(KEYS)
        until(lambda: own.get(KEYS[0]) and is_used(cluster, 2), "the own client to use the new node")
        until(lambda: all(map(many.get, KEYS)) and len(many.get_primaries()) == 2, "redis-py to know it")
        assert all(map(plain.get, KEYS))
        cluster.command("dev", "remove", "1")
        assert all(own.get_many(KEYS).values())


@pytest.mark.long
def test_without_redirects_a_plain_client_may_use_the_cluster_port(tmp_path):
    with Cluster(tmp_path, "--no-redirects") as cluster, redis.Redis("127.0.0.1", cluster.port + 3001) as plain:
        assert all(plain.set(key, "v") for key in KEYS * 10)
