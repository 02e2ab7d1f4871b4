"""The updates of a pipeline share a step, and keep their own replies and their order (B5)."""

import random
from hashlib import sha1
from urllib.parse import quote

import pytest
from tests.server.fake import Connection
from tests.server.racing import Grouped, encoded, parsed

from ringwise.core.config import NodeConfig
from ringwise.core.consensus.key_queue import Ending, KeyQueue
from ringwise.core.errors import UnknownOutcome
from ringwise.core.updates.attempt import Attempt

COUNTING = "return redis.call('incr', KEYS[1])"
LOCKING = "return redis.call('set', KEYS[1], 'v', 'nx')"


def begin(cluster, node, lines):
    """Returns a function that waits for the replies."""
    connection, head = Connection(node), [cluster.selects] * bool(cluster.selects)
    connection._later = cluster.due.setdefault(node.id, [])
    connection._later.append(lambda: connection.session.receive(encoded(";".join(head + lines))))

    def replies():
        cluster.until(lambda: connection.output and not connection.session.busy())
        return parsed(connection.output)[len(head) :]

    return replies


@pytest.fixture
def holds(monkeypatch):
    ended, end = [], KeyQueue.finish
    monkeypatch.setattr(KeyQueue, "finish", lambda queue: (ended.append(queue), end(queue))[1])
    return ended


@pytest.mark.parametrize("kind", ["plain", "grouped"])
@pytest.mark.parametrize("line", ["INCR k", "RPUSH {k}a v", f"EVALSHA {sha1(COUNTING.encode()).hexdigest()} 1 k"])
def test_pipelines_through_all_nodes_take_few_leases(holds, kind, line):
    cluster = Grouped(kind)
    cluster.ask(f"SCRIPT LOAD {quote(COUNTING)}")
    replies = [wait() for wait in [begin(cluster, node, [line] * 100) for node in cluster.nodes]]
    assert all(each == sorted(each) for each in replies)
    assert sorted(reply for each in replies for reply in each) == list(range(1, 501))
    assert len(holds) < 50


@pytest.mark.parametrize("seed", range(6))
def test_a_pipeline_gets_the_replies_of_its_single_commands(seed):
    rng, kind = random.Random(seed), ["plain", "grouped"][seed % 2]
    common = ["INCR $", "APPEND $ 1", "RPUSH $ a b", "LPOP $", "HSET $ f v", "GETDEL $", "EXPIRE $ 99", "INCRBY $ x"]
    rare = ["GET $", "SET $ 5", "DEL $", "INCR $ 1", "SETNX $ 7", *[f"EVAL {quote(COUNTING)} 1 $"] * 5]
    keys = [key for _ in range(20) for key in [rng.choice(["k", "{k}a", "{k}b", "other"])] * rng.randint(1, 8)]
    lines = [rng.choice(common * 4 + rare).replace("$", key) for key in keys]
    single, cluster = Grouped(kind, 3).client(), Grouped(kind, seed=seed)
    assert begin(cluster, cluster.nodes[seed % 5], lines)() == list(map(single, lines))


def test_a_limit_refuses_only_the_command_that_meets_it(monkeypatch):
    cluster = Grouped("plain")
    monkeypatch.setattr(NodeConfig, "collection_limit", lambda *_given, **_named: 3_000)
    for node in cluster.nodes:
        _, first, refused, last = begin(cluster, node, ["DEL k", "RPUSH k a", f"RPUSH k {'x' * 4_000}", "RPUSH k b"])()
        assert (first, last) == (1, 2) and "--collection-bytes-max" in refused


def test_locks_of_a_pipeline_are_agreed():
    cluster = Grouped("plain")
    cluster.ask(f"SCRIPT LOAD {quote(LOCKING)}")
    lines = [f"EVAL {quote(LOCKING)} 1 {key}" for key in ("{k}a", "{k}b", "{k}a")]
    assert begin(cluster, cluster.nodes[0], lines)() == ["OK", "OK", None]
    assert cluster.is_linearizable("{k}a") and cluster.is_linearizable("{k}b")


def test_commands_with_an_unknown_outcome_do_not_run_again(monkeypatch):
    cluster = Grouped("plain")
    with monkeypatch.context() as patch:
        end = Attempt._end
        patch.setattr(Attempt, "_end", lambda own, ending: end(own, Ending(UnknownOutcome(2, 1), ending.written)))
        for node in cluster.nodes:
            assert [reply.split()[0] for reply in begin(cluster, node, ["INCR k"] * 3)()] == ["-UNKNOWN"] * 3
    assert cluster.ask("GET k") == "15"
