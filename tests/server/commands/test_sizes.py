"""The longest keys and values, on each way through nodes in one process."""

from __future__ import annotations

import pytest
from tests.core.nodes import Cluster, Heard
from tests.core.rebalancing.moves import Moves
from tests.server.fake import Connection, request

from ringwise.core.config import NodeConfig
from ringwise.core.consistency import QUORUM
from ringwise.core.data.causal_context import Context
from ringwise.core.data.merging import reading, versions
from ringwise.core.errors import SiblingsTooLarge
from ringwise.core.peers.window import PAUSE_RUNS
from ringwise.wire.replies import bulk

KEY = b"{k}".ljust(16 * 1024, b"k")
VALUE = b"v" * 16 * 1024 * 1024


class Caller(Connection):
    def __init__(self, cluster, node):
        super().__init__(node)
        self.cluster = cluster

    def __call__(self, *words):
        self.session.receive(request(*words))
        while not self.output:
            self.cluster.run()
            self.settle_one()
        return self.take()

    def settle_one(self):
        later, self._later[:] = list(self._later), []
        for callback in later:
            callback()
        self.cluster.pass_time(1)


@pytest.mark.parametrize(
    "setting",
    [
        pytest.param([], id="plain"),
        pytest.param([("RW.CONSISTENCY", "linearizable")], id="linearizable", marks=pytest.mark.long),
        pytest.param(
            [("RW.BUCKET", "SET", "1", "GROUPED", "yes"), ("SELECT", "1")], id="grouped", marks=pytest.mark.long
        ),
    ],
)
def test_the_largest_value_under_the_longest_key_passes_a_node_without_a_copy(setting):
    cluster = Moves(4)
    call = Caller(cluster, cluster.others[0])
    for words in setting:
        assert not call(*words).startswith(b"-")
    assert call("SET", KEY, VALUE) == b"+OK\r\n"
    assert call("GET", KEY) == bulk(VALUE)
    assert [call("MULTI"), call("SET", KEY, VALUE[1:]), call("APPEND", KEY, "!")] == [b"+OK\r\n", *[b"+QUEUED\r\n"] * 2]
    assert call("EXEC") == b"*2\r\n+OK\r\n:16777216\r\n"
    assert call("RENAME", KEY, "{k}") == b"+OK\r\n"
    assert call("GETRANGE", "{k}", "-2", "-1") == bulk(b"v!")
    assert call("APPEND", "{k}", "!").startswith(b"-ERR string exceeds maximum allowed size: the value has 16777217")


def test_the_options_lower_the_limits():
    cluster = Cluster(config=NodeConfig(key_bytes_max=10, value_bytes_max=20))
    call = Caller(cluster, cluster.nodes[0])
    assert call("SET", "k" * 10, "v" * 20) == b"+OK\r\n"
    assert call("SET", "k" * 11, "v").startswith(b"-ERR the key has 11 bytes, the limit is 10")
    assert call("SET", "k", "v" * 21).startswith(b"-ERR the value has 21 bytes, the limit is 20")


def test_a_write_adds_no_sibling_beyond_the_limit_but_may_replace_or_delete():
    cluster = Cluster(config=NodeConfig(siblings_bytes_max=25_000))

    def write(value, context, tombstone=False):
        heard = Heard()
        cluster.nodes[0].write(b"k", versions.Write(value, tombstone=tombstone, context=context), QUORUM, heard, 0)
        cluster.run()
        return heard.outcomes[0][1]

    write(b"a" * 10_000, Context())
    both = write(b"b" * 10_000, Context())
    assert isinstance(write(b"c" * 10_000, Context()), SiblingsTooLarge)
    assert [each.value[:1] for each in versions.values(cluster.stores[0].records.popitem()[1])] == [b"a", b"b"]
    merged = write(b"d" * 30_000, versions.context_of(both))
    assert reading.value_of(merged, 0) == b"d" * 30_000
    assert len(versions.living_versions(write(b"", Context(), tombstone=True))) == 2


def test_a_hint_with_a_long_key_counts_as_many():
    cluster = Cluster(config=NodeConfig(hints_max=640))
    first, _, away = cluster.nodes
    cluster.cut(first, away)
    call = Caller(cluster, first)
    for number in range(12):
        assert call("SET", b"%05d" % number + KEY[5:], "v") == b"+OK\r\n"
    assert (first.hints.waiting, first.hints.dropped) == (10, 2)
    cluster.connect(first, away)
    cluster.connect(away, first)
    while first.hints.waiting:
        cluster.pass_time(10)
    assert first.hints.room(640)


@pytest.mark.parametrize(
    "making", [("SET", "k", VALUE[:3_000_000]), ("SETRANGE", "k", "0", VALUE[:3_000_000])], ids=["plain", "paged"]
)
def test_a_pipeline_gets_large_values_one_by_one_and_only_while_it_reads(making):
    cluster = Cluster()
    call = Caller(cluster, cluster.nodes[0])
    call(*making)
    call.session.receive(request("GET", "k") * 3 + request("SET", "k", "v") + request("GET", "k"))
    cluster.run()
    call.settle_one()
    assert call.take() == bulk(VALUE[:3_000_000])
    call.session.pause_writing()
    for _ in range(5):
        call.settle_one()
    assert not call.output
    call.session.resume_writing()
    for _ in range(10):
        call.settle_one()
    assert call.take() == bulk(VALUE[:3_000_000]) * 2 + b"+OK\r\n" + bulk(b"v")


def test_no_large_sender_is_read_while_the_largest_value_is_unanswered():
    cluster = Cluster()
    node = cluster.nodes[0]
    node.put(b"k", VALUE, QUORUM, Heard(), 0)
    cluster.step(node)
    for _ in range(PAUSE_RUNS):
        assert node.peers.congested()
        node.run_timers()
        cluster.step(node)
    assert node.peers.congested()
    cluster.run()
    assert not node.peers.congested()


@pytest.mark.parametrize(
    ("script", "arguments", "reply"),
    [
        ("return redis.call('set', KEYS[1] .. 'new', ARGV[1])", [VALUE], b"+OK\r\n"),
        ("return redis.call('get', KEYS[1])", [], bulk(VALUE)),
        ("return redis.call('set', KEYS[1] .. 'new', redis.call('get', KEYS[1]))", [], b"+OK\r\n"),
        ("return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1])", [VALUE], b":1\r\n"),
    ],
    ids=["write", "read", "copy", "compare"],
)
def test_a_script_can_use_the_largest_value(script, arguments, reply):
    cluster = Moves(1)
    call = Caller(cluster, cluster.nodes[0])
    assert call("SET", "{k}", VALUE) == b"+OK\r\n"
    got = call("EVAL", script, "1", "{k}", *arguments)
    assert (got[:200], len(got)) == (reply[:200], len(reply))
