"""Lists (V9), against a real redis-server, and on a cluster in one process."""

from __future__ import annotations

import cProfile
import random

import pytest
from tests.core.forms import ALWAYS, NEVER, opening
from tests.server.differential import RealRedis
from tests.server.differential import redis as redis
from tests.server.fake import Connection, FakeNode, request
from tests.server.list_commands import random_list_command, random_pop_command
from tests.server.racing import Racing, parsed, says
from tests.server.real_node import at_the_present_time, on_both_paths
from tests.server.redis_client import Client

from ringwise.core.data.collections import tree
from ringwise.core.errors import QuorumNotReached, WrongType, as_unknown
from ringwise.core.operations import lists as list_operations
from ringwise.core.operations import long_change
from ringwise.server.commands.collections import lists
from ringwise.server.execute import long_replies


@pytest.fixture
def small_parts(monkeypatch):
    monkeypatch.setattr(tree, "LEAF_BYTES_MAX", 600)
    monkeypatch.setattr("ringwise.server.execute.plan.WHOLE_MEMBERS_MAX", 3)
    for name, small in (("CHANGED_AT_ONCE", 3), ("READ_AT_ONCE", 3)):
        monkeypatch.setattr(lists, name, small)
    for module in (long_change, list_operations):
        monkeypatch.setattr(module, "AT_ONCE", 4)


@pytest.mark.parametrize(("protocol", "form"), [(2, NEVER), (3, ALWAYS)])
@pytest.mark.usefixtures("small_parts")
@on_both_paths
def test_the_same_replies_as_redis(redis, protocol, form, is_real):
    rng = random.Random(protocol)
    ours, theirs = at_the_present_time(is_real), RealRedis(redis)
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


NUMBERS = [str(at) for at in range(30)]


def numbered(cluster, node):
    client = cluster.client(node)
    client("RPUSH k " + " ".join(NUMBERS))
    return client


@pytest.mark.parametrize(
    ("line", "reply", "left"),
    [
        ("LPOP k 20", NUMBERS[:20], NUMBERS[20:]),
        ("RPOP k 99", NUMBERS[::-1], []),
        ("BLMPOP 0 2 absent k LEFT COUNT 12", ["k", NUMBERS[:12]], NUMBERS[12:]),
        ("SET s 1; LMPOP 3 absent s k LEFT COUNT 12", f"-{WrongType().reply()}", NUMBERS),
        ("LTRIM k 10 -11", "OK", NUMBERS[10:20]),
        ("RW.AT linearizable LTRIM k 10 -11", "OK", NUMBERS[10:20]),
        ("RPUSH k 7 x 7 7 7 7 7; LREM k -5 7", 5, [*NUMBERS, "7", "x"]),
        ("EVAL return(redis.call('lrange',KEYS[1],1,-1)) 1 k", NUMBERS[1:], NUMBERS),
    ],
)  # fmt: skip
@pytest.mark.usefixtures("small_parts")
def test_many_elements_go_in_parts_through_a_node_without_a_copy(line, reply, left):
    cluster = Racing(4)
    client = numbered(cluster, next(node for node in cluster.nodes if node not in cluster.owners))
    assert client(line) == reply
    assert client("LRANGE k 0 -1") == left


@pytest.mark.parametrize("line", ["LTRIM k 1 0", "LREM k 0 x"])
@pytest.mark.usefixtures("small_parts")
def test_a_removal_in_parts_leaves_what_is_pushed_meanwhile(line):
    cluster = Racing()
    first, second = cluster.client(cluster.nodes[0]), cluster.client(cluster.nodes[0])
    first("RPUSH k" + " x" * 60)
    first.start(says(line))
    assert 0 < second("LLEN k; LPUSH k x; RPUSH k x") <= 62 and first in cluster.busy
    cluster.finish([first])
    assert second("LLEN k") == 2


@pytest.mark.usefixtures("small_parts")
def test_a_long_range_is_of_one_moment_and_lets_others_in(monkeypatch):
    monkeypatch.setattr(lists, "PIECE_BYTES", 0)
    monkeypatch.setattr(long_replies, "PIECE_ELEMENTS", 3)
    cluster = Racing()
    reader, turns = numbered(cluster, cluster.nodes[0]), []
    transport = reader.session.client.transport
    later = transport.later

    def after_a_pop(callback):
        turns.append(cluster.client(cluster.nodes[0]).start(says("RPOP k")))
        later(callback)

    transport.later = after_a_pop
    assert reader("LRANGE k 0 -1") == NUMBERS
    assert len(cluster.finish(turns)) >= 9


def test_a_long_pop_is_one_step_so_no_error_comes_after_it_has_taken_a_part():
    connection = Connection(node := FakeNode())
    connection.run("RPUSH", "k", *"x" * 2_500)
    node.delay = True
    connection.run("LPOP", "k", "9999")
    node.fail[b"k"] = as_unknown(QuorumNotReached(2, 1))
    assert parsed(connection.finish()) == [["x"] * 2_500]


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
