"""V3, V4: no command and no race makes a node list or encode all of a large collection."""

from dataclasses import replace
from functools import partialmethod

import pytest
from tests.core.rebalancing.moves import FAST, Moves
from tests.server.in_pages import COUNT, never_whole  # noqa: F401
from tests.server.racing import Grouped

from ringwise.core.data.collections import deltas, differences
from ringwise.core.data.collections.head import collection_in
from ringwise.core.operations import copy, hashes, lists, long_change, maps, sorted_sets, streams
from ringwise.core.tombstones import local_tombstones, pace
from ringwise.server.commands.collections import range_removal

KEY = "{k}a"


@pytest.fixture(autouse=True)
def short_steps(monkeypatch):
    for module in (long_change, lists, copy, hashes, maps, sorted_sets, streams):
        monkeypatch.setattr(module, "AT_ONCE", 10)
    for module in (long_change, differences):
        monkeypatch.setattr(module, "WHOLE_BYTES_MAX", 3_000)
    monkeypatch.setattr(long_change, "REMOVED_MAX", 60)
    monkeypatch.setattr(range_removal, "REMOVED_AT_ONCE", 7)
    monkeypatch.setattr(deltas, "RECENT_BYTES", 0)


def filled(command, member, kind="tag"):
    cluster = Grouped(kind)
    for at in range(0, COUNT, 5):
        cluster.ask(f"RW.AT all {command} {KEY} " + " ".join(map(member.format, range(at, at + 5))))
    cluster.until(lambda: all(node.shared.jobs.is_quiescent for node in cluster.nodes))
    if kind == "linearizable":
        assert cluster.ask(f"RW.AT linearizable EXISTS {KEY}") == 1
    return cluster


@pytest.mark.parametrize("kind", ["tag", "grouped", "linearizable"])
def test_a_step_with_more_changes_than_the_revisions_keep_sends_only_these(kind):
    cluster = filled("RPUSH", "{}", kind)
    other = "PING" if kind == "linearizable" else "INCR {k}b"
    assert cluster.ask(f"MULTI; LTRIM {KEY} 55 -1; RPUSH {KEY} last; {other}; EXEC")[1] == COUNT - 54
    assert cluster.ask(f"RW.AT all LRANGE {KEY} 0 -1") == [*map(str, range(55, COUNT)), "last"]


def test_a_step_that_would_remove_too_many_changes_nothing_unless_few_are_left():
    cluster = filled("RPUSH", "{}")
    assert long_change.TOO_MANY in cluster.ask(f"MULTI; LPOP {KEY}; LTRIM {KEY} 70 -1; EXEC")
    assert cluster.ask(f"MULTI; LLEN {KEY}; LTRIM {KEY} -3 -1; LLEN {KEY}; EXEC")[::2] == [COUNT, 3]


@pytest.mark.parametrize(
    ("kind", "line"), [("tag", "RANK {} 10 -101"), ("grouped", "SCORE {} (9 49"), ("linearizable", "LEX {} [010 (050")]
)
def test_a_large_range_is_removed_in_parts(kind, line):
    cluster, line = filled("ZADD", "{0} {0:03}", kind), "ZREMRANGEBY" + line.format(KEY)
    assert long_change.TOO_MANY in cluster.ask(f"MULTI; ZCARD {KEY}; {line}; EXEC")
    assert cluster.ask(line) == 40
    assert cluster.ask(f"ZRANGE {KEY} 0 -1") == [f"{each:03}" for each in [*range(10), *range(50, COUNT)]]


def test_a_bad_range_of_a_large_sorted_set_is_refused():
    cluster = filled("ZADD", "{0} {0:03}")
    for node in cluster.nodes:
        assert cluster.ask(f"ZREMRANGEBYSCORE {KEY} 0 x", node) == "-ERR min or max is not a float"
    assert cluster.ask(f"ZCARD {KEY}") == COUNT


@pytest.mark.parametrize(
    "line", ["GET {}", "INCR {}", "APPEND {} x", "PFADD {} x", "SADD {} x", "LPUSH {} x", "SETBIT {} 1 1"]
)
def test_a_command_of_another_type_is_refused_until_the_collection_has_expired(line):
    cluster, line = filled("HSET", "{} 1"), line.format(KEY)
    assert all(cluster.ask(line, node).startswith("-WRONGTYPE") for node in cluster.nodes)
    assert cluster.ask(f"PEXPIRE {KEY} 30") == 1
    cluster.pass_time(50)
    assert cluster.ask(line) in (None, 0, 1)


def test_a_sibling_hides_the_collection_until_it_is_deleted():
    cluster = filled("HSET", "{} 1")
    cluster.ask(f"RW.PUT {KEY} value")
    assert [cluster.ask(f"GET {KEY}", node) for node in cluster.nodes] == ["value"] * 5
    assert (cluster.ask(f"DEL {KEY}"), cluster.ask(f"HLEN {KEY}")) == (1, 0)


@pytest.mark.parametrize("line", ["DEL {}", "SET {} value", "PEXPIRE {} 1"])
def test_a_member_that_is_added_beyond_a_partition_is_all_that_stays(line):
    cluster = filled("HSET", "{} 1")
    first, _, last = cluster.owners
    cluster.split(last)
    cluster.ask(line.format(KEY), first)
    cluster.pass_time(20)
    assert cluster.ask(f"RW.AT one HSET {KEY} late 1", last) == 1
    cluster.heal()
    assert cluster.ask(f"RW.AT all HKEYS {KEY}", first) == ["late"]
    assert (cluster.ask(f"HSET {KEY} next 1"), cluster.ask(f"RW.AT all HLEN {KEY}")) == (1, 2)


@pytest.mark.parametrize("kind", ["tag", "linearizable"])
def test_the_rests_of_many_removed_members_are_collected_part_by_part(kind, monkeypatch):
    monkeypatch.setattr(pace, "PAGE_NAMES", 12)
    monkeypatch.setattr(pace, "PAGE_NAMES_MAX", 12)
    monkeypatch.setattr(local_tombstones, "MEMBERS_AT_ONCE", 5)
    config = replace(FAST, collect_after_ms=300, collect_interval_ms=20)
    monkeypatch.setattr(Moves, "__init__", partialmethod(Moves.__init__, config=config))
    cluster = filled("HSET", "{} 1", kind)
    for number in range(30):
        assert cluster.ask(f"HINCRBY {KEY} {number} 1; HDEL {KEY} {number}") == 1

    def rests():
        return [
            len(collection_in(node.store.records[node.bucket.row_key(KEY.encode())]).removed) for node in cluster.owners
        ]

    assert max(rests()) == 30
    cluster.until(lambda: not any(rests()))
    assert cluster.ask(f"HLEN {KEY}") == COUNT - 30
