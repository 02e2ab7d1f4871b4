"""Real clients in cluster mode find all keys by SCAN, KEYS and DBSIZE, however old their maps are (R9)."""

import asyncio
import re
from contextlib import ExitStack

import pytest
import redis
import redis.asyncio
from checks.upgrades.releases import RELEASES, check_out, has_history
from harness import servers
from redis.crc import key_slot
from tests.cluster.cluster_clients import connect
from tests.cluster.conftest import Cluster, until

from ringwise import Client

KEYS = sorted(f"key:{number}" for number in range(300))
PYTHON = "redis-py", "coredis", "redis-py-cluster"
OTHERS = "ioredis", "node-redis", "go-redis", "rueidis", "jedis", "lettuce"
SPARK_PARTITIONS = 200


def long(*values):
    return [pytest.param(value, marks=pytest.mark.long) for value in values]


def fill(cluster):
    with cluster.client(1) as plain:
        plain.mset(dict.fromkeys(KEYS, "v"))


def spark_ranges(cluster, node=1):
    """Returns (first slot, last slot, port of the primary) of each entry in the map, which spark-redis reads only once."""
    with cluster.client(node) as plain:
        return sorted((first, last, primary[1]) for first, last, primary, *_ in plain.execute_command("CLUSTER SLOTS"))


def spark_keys(*maps):
    """Returns the keys that spark-redis would read with each of these maps.

    Each node is scanned only once here, since all partitions would get the same keys from it.
    """
    scanned = {}
    for port in {port for ranges in maps for _, _, port in ranges}:
        with redis.Redis(port=port, decode_responses=True, retry=None) as plain:
            scanned[port] = {key: key_slot(key.encode()) for key in plain.scan_iter("key:*", count=100)}
    return [keys_of_partitions(ranges, scanned) for ranges in maps]


def keys_of_partitions(ranges, scanned):
    """A partition scans the primaries of its slots, and drops other slots."""
    partitions = min(SPARK_PARTITIONS, len(ranges))
    size, found = len(ranges) // partitions, []
    for number in range(partitions):
        part = ranges[number * size : None if number == partitions - 1 else (number + 1) * size]
        for port in {port for _, _, port in part}:
            found += [key for key, slot in scanned[port].items() if part[0][0] <= slot <= part[-1][1]]
    return sorted(found)


@pytest.fixture(scope="module", params=[5, *long(3, 4)])
def stable(request, tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("stable"), nodes=request.param) as cluster:
        fill(cluster)
        yield cluster


@pytest.mark.parametrize("library", [*PYTHON, *long(*OTHERS)])
def test_a_stable_cluster_shows_each_key_once(stable, library):
    with connect(library, stable.port + 1) as ask:
        assert sorted(ask("scan")) == KEYS
        assert sorted(ask("keys")) == KEYS
        assert ask("dbsize") == [str(len(KEYS))]


def test_the_asynchronous_client_of_redis_py_finds_each_key_once(stable):
    async def scan():
        async with redis.asyncio.RedisCluster("127.0.0.1", stable.port, decode_responses=True) as client:
            return sorted([key async for key in client.scan_iter()]), await client.dbsize()

    assert asyncio.run(scan()) == (KEYS, len(KEYS))


def test_an_export_and_the_python_client_get_all_keys_from_a_cluster_port(stable):
    for port in {port for _, _, port in spark_ranges(stable)}:
        with Client(f"127.0.0.1:{port}") as client:
            assert sorted(key.decode() for key in client.scan()) == KEYS
    exported = stable.command("export", "--bucket", "0", "--port", port)
    assert sorted(re.findall(r"key:\d+", exported)) == KEYS


def test_spark_redis_reads_each_key_once(stable):
    assert spark_keys(spark_ranges(stable)) == [KEYS]


@pytest.mark.long
@pytest.mark.parametrize("libraries", [PYTHON, OTHERS], ids=["python", "others"])
def test_no_key_is_missed_while_the_cluster_changes(libraries, tmp_path):
    """Each step adds clients. The idle ones keep their maps, and the busy ones follow MOVED."""
    idle, maps = [], []

    def is_whole(library, ask):
        """Returns False after an error, and fails after a wrong reply."""
        scanned = ask("scan")
        assert scanned[:1] == ["error"] or set(scanned) == set(KEYS), library
        return scanned[0] != "error"

    def counts_once(library, ask):
        assert sorted(ask("keys")) == KEYS, library
        assert ask("dbsize") == [str(len(KEYS))], library

    def check(step, down=0, adds_clients=False):
        print(step)
        for library, ask in idle:
            assert is_whole(library, ask) or down, library
        for library, ask in busy:
            ask("use", "v", *KEYS[:100])
            assert is_whole(library, ask) or down, library
        maps.append(spark_ranges(cluster, 3))
        for found in spark_keys(*(maps[-1:] if down else maps)):
            assert set(found) == set(KEYS)
        for library in libraries if adds_clients else ():
            ask = stack.enter_context(connect(library, cluster.port + 2))
            assert is_whole(library, ask), library
            counts_once(library, ask)
            idle.append((library, ask))

    def wait_for_primaries(count):
        until(lambda: len({port for _, _, port in spark_ranges(cluster, 3)}) == count, f"{count} primaries")

    with Cluster(tmp_path, nodes_max=5) as cluster, ExitStack() as stack:
        fill(cluster)
        busy = [(library, stack.enter_context(connect(library, cluster.port + 2))) for library in libraries]
        check("three nodes", adds_clients=True)
        for count in (4, 5):
            cluster.command("dev", "add")
            check(f"node {count} joins")
            cluster.command("status", "--watch", "--port", cluster.port + 2, code=None)
            check(f"{count} nodes")
            for library, ask in [*idle, *busy]:
                counts_once(library, ask)
        for node in (2, 1):
            cluster.kill(node)
            wait_for_primaries(4)
            check(f"node {node} is down", down=node, adds_clients=True)
            cluster.start_again(node)
            wait_for_primaries(5)
            check(f"node {node} is back")


@pytest.mark.long
@pytest.mark.skipif(not has_history(), reason="the last release is not in this clone")
@pytest.mark.parametrize("order", [(0, 1, 2, 3), (3, 2, 1, 0)], ids=["oldest-first", "oldest-last"])
def test_every_map_finds_all_keys_during_an_upgrade(order, tmp_path):
    """The maps come from nodes of both versions, also while one is down, and are used until the end."""
    maps = set()

    def ports_at(node):
        with redis.Redis(port=node.port) as plain:
            return frozenset(primary[1] for _, _, primary, *_ in plain.execute_command("CLUSTER SLOTS"))

    def collect_maps(running):
        until(lambda: all(len(ports_at(node)) == len(running) for node in running), "all maps to be up to date")
        maps.update(map(ports_at, running))

    def check_maps():
        for ports in maps:
            with ExitStack() as clients:
                primaries = [clients.enter_context(redis.Redis(port=port, decode_responses=True)) for port in ports]
                assert {key for each in primaries for key in each.scan_iter("key:*")} == set(KEYS)
                assert sorted(key for each in primaries for key in each.keys("key:*")) == KEYS

    with ExitStack() as stack:
        nodes = servers.serve(stack, tmp_path / "data", behind=check_out(RELEASES[-1]), count=4)
        with redis.Redis(port=nodes[0].port) as plain:
            plain.mset(dict.fromkeys(KEYS, "v"))
        collect_maps(nodes)
        for node in (nodes[number] for number in order):
            node.stop()
            collect_maps([other for other in nodes if other is not node])
            node.start()
            until(node.takes_writes, f"{node.name} to take writes")
            collect_maps(nodes)
            check_maps()
            with connect("coredis", node.port) as ask:
                assert set(ask("scan")) >= set(KEYS)
