"""Lists (V9), against a real redis-server, and on a cluster in one process."""

from __future__ import annotations

import cProfile
import random
import time

import pytest
from tests.core.forms import ALWAYS, NEVER, opening
from tests.server.differential import RealRedis
from tests.server.differential import redis as redis
from tests.server.fake import Connection, FakeNode, older_topology, request
from tests.server.list_commands import random_list_command, random_pop_command
from tests.server.racing import Racing, says
from tests.server.redis_client import Client


@pytest.mark.parametrize(("protocol", "form"), [(2, NEVER), (3, ALWAYS)])
def test_the_same_replies_as_redis(redis, protocol, form):
    rng, node = random.Random(protocol), FakeNode()
    node.now.wall_ms = time.time_ns() // 1_000_000
    ours, theirs = Connection(node), RealRedis(redis)
    ours.run("HELLO", str(protocol))
    theirs.send(request("HELLO", str(protocol)) + request("FLUSHALL"), 2)
    with opening(form):
        for _ in range(1000):
            if (chance := rng.random()) < 0.6:
                commands = [random_list_command(rng)]
            elif chance < 0.9:  # so that it does not wait
                commands = [[b"MULTI"], random_pop_command(rng), [b"EXEC"]]
            else:  # successive changes of the ends share a write
                lines = [random_list_command(rng, [b"q"]) for _ in range(8)]
                commands = [[b"MULTI"], *lines, [b"EXEC"]]
            data = b"".join(request(*command) for command in commands)
            assert ours.send(data) == theirs.send(data, len(commands)), commands
    theirs.close()


def test_lists_wait_for_the_upgrade_of_all_members():
    client = Client(FakeNode(topology=older_topology()))
    for line in ("RPUSH k a", "LPOP k", "LSET k 0 a", "LINSERT k BEFORE a b", "LREM k 0 a", "LTRIM k 0 1"):
        assert client(line) == "ERR lists are served when all members have been upgraded"
    assert client.node.records == {}


def test_too_great_a_number_of_keys_does_not_make_keys_of_the_options():
    assert Racing().client()("WATCH {k}1; MULTI; RPUSH {k}1 a; LMPOP 9 {k}1 LEFT; EXEC") == [1, "-ERR syntax error"]


def test_a_list_has_the_limit_of_a_collection():
    client, element = Client(), b"x" * 1_000_000
    replies = [client("RPUSH k", element) for _ in range(34)]
    assert replies[:33] == list(range(1, 34))
    assert replies[33].startswith("ERR the list would take")
    assert client("LLEN k") == 33


@pytest.mark.parametrize("seed", range(2))
def test_each_element_is_popped_once_through_any_node(seed):
    cluster = Racing(4, seed)
    pushes = [says(*(f"RPUSH k {name}{at}" for at in range(15))) for name in "abcd"]
    history = cluster.race([*pushes, *(says(*["LPOP k"] * 12) for _ in range(4))])
    popped = [each.reply for each in history if each.line == "LPOP k" and each.reply]
    left = cluster.client()("LRANGE k 0 -1")
    assert sorted(popped + left) == sorted(f"{name}{at}" for name in "abcd" for at in range(15))
    for name in "abcd":
        numbers = [int(each[1:]) for each in left if each[0] == name]
        assert numbers == list(range(15 - len(numbers), 15))


@pytest.mark.parametrize("length", [1_000, pytest.param(100_000, marks=pytest.mark.long)])
def test_a_push_and_a_pop_take_about_as_many_calls_at_any_length(length):
    cluster = Racing()
    ready_ms = cluster.now_ms + 4_000  # a node that has just started sends no deltas (V3)
    cluster.until(lambda: cluster.now_ms > ready_ms)
    client, calls = cluster.client(), {}
    for key, size in (("short", 10), ("long", length)):
        for at in range(0, size, 500):
            client(f"RPUSH {key}" + " element" * min(500, size - at))
        cluster.run()  # the third owner catches up
        with cProfile.Profile() as profile:
            assert [client(f"LPUSH {key} x; RPOP {key}") for _ in range(10)] == ["element"] * 10
        calls[key] = sum(each.callcount for each in profile.getstats())
    assert calls["long"] < 1.5 * calls["short"]
