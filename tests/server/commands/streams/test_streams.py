"""Streams (V9), against a real redis-server, and on a cluster in one process."""

from __future__ import annotations

import cProfile
import json
import random
import time
from unittest.mock import patch

import pytest
from tests.core.forms import ALWAYS, NEVER, opening
from tests.server.compare_replies import split_replies
from tests.server.differential import RealRedis
from tests.server.differential import redis as redis
from tests.server.fake import Connection, FakeNode, request
from tests.server.http_client import Http
from tests.server.racing import Racing, says
from tests.server.real_node import at_the_present_time, on_both_paths
from tests.server.redis_client import Client
from tests.server.stream_commands import StreamCommands, are_alike

from ringwise.core import slices
from ringwise.core.data.collections import tree
from ringwise.core.data.collections.collection_sync import changes_since
from ringwise.core.data.collections.deltas import combine_encoded
from ringwise.core.data.merging import versions
from ringwise.core.operations import long_change, stream_groups
from ringwise.core.operations import streams as stream_operations
from ringwise.core.updates.awaited_keys import TELL_MS
from ringwise.server.commands.streams import stream_reads, streams
from ringwise.server.execute import long_replies


@pytest.fixture
def small_parts(monkeypatch):
    monkeypatch.setattr(tree, "LEAF_BYTES_MAX", 600)
    monkeypatch.setattr(slices, "PACED_AT_ONCE", 3)
    monkeypatch.setattr(stream_groups, "CLAIMED_AT_ONCE", 2)
    for module in (long_change, stream_operations):
        monkeypatch.setattr(module, "AT_ONCE", 2)
    monkeypatch.setattr(stream_reads, "DELIVERED_AT_ONCE", 2)
    monkeypatch.setattr(streams, "TRIMMED_AT_ONCE", 3)
    monkeypatch.setattr("ringwise.server.execute.plan.WHOLE_MEMBERS_MAX", 3)


@pytest.mark.parametrize(("protocol", "form"), [(2, NEVER), (3, ALWAYS)])
@pytest.mark.usefixtures("small_parts")
@on_both_paths
def test_the_same_replies_as_redis(redis, protocol, form, is_real):
    ours, theirs = at_the_present_time(is_real), RealRedis(redis)
    node = ours.node
    clock = ours.cluster if is_real else node.now
    ours.run("HELLO", str(protocol))
    theirs.send(request("HELLO", str(protocol)) + request("FLUSHALL"), 2)
    commands = StreamCommands(random.Random(protocol))
    with opening(form):
        for _ in range(300):
            lines = commands.pipeline(may_block=False)
            data = b"".join(request(*line) for line in lines)
            clock.wall_ms = time.time_ns() // 1_000_000
            got = ours.send(data)
            while ours.session.busy():
                node.slices.go_on()
                got += ours.send(b"")
            replies = split_replies(got), split_replies(theirs.send(data, len(lines)))
            for line, mine, other in zip(lines, *replies, strict=True):
                assert mine == other or (line[0] in (b"XINFO", b"XPENDING") and are_alike(mine, other)), (line, lines)
    theirs.close()


def ids_in(reply):
    """Of XREAD or XREADGROUP on one key."""
    return [id_ for id_, _ in reply[0][1]] if reply else []


def values_in(reply):
    return [fields[1] for _, fields in reply[0][1]] if reply else []


def rest(cluster, ms):
    end_ms = cluster.now_ms + ms
    cluster.until(lambda: cluster.now_ms >= end_ms)


def stranger_in(cluster):
    return next(node for node in cluster.nodes if node not in cluster.owners)


def test_an_approximate_trim_removes_whole_blocks_as_redis_does(redis):
    ours, theirs = Connection(FakeNode()), RealRedis(redis)
    lines = [b"FLUSHALL", *(b"XADD k MAXLEN ~ 450 %d f v" % at for at in range(1, 800))]
    for trim in (
        b"MAXLEN ~ 1 LIMIT 99",
        b"MAXLEN ~ 1 LIMIT 150",
        b"MINID ~ 650",
        b"MAXLEN 180",
        b"MAXLEN ~ 50",
        b"MAXLEN ~ 0",
    ):
        lines += b"XLEN k", b"XTRIM k " + trim
    data = b"".join(request(*line.split()) for line in lines)
    assert ours.send(data) == theirs.send(data, len(lines))
    theirs.close()


@pytest.mark.parametrize("level", ["quorum", "linearizable"])
def test_ids_grow_and_a_group_gives_each_entry_to_one_consumer(level):
    cluster = Racing(4)
    cluster.client()(f"RW.AT {level} XGROUP CREATE k g $ MKSTREAM")
    adds = [says(*(f"XADD k * f {name}{at}" for at in range(10))) for name in "abcd"]
    reads = [says(*[f"XREADGROUP GROUP g {name} COUNT 2 STREAMS k >"] * 6) for name in "wxyz"]
    history = cluster.race([*adds, *reads]) + cluster.race([says("XREADGROUP GROUP g last STREAMS k >")])
    in_order = [id_ for id_, _ in cluster.client()("XRANGE k - +")]
    added = [each for each in history if each.line.startswith("XADD")]
    assert sorted(each.reply for each in added) == sorted(set(in_order))
    assert all(in_order.index(a.reply) < in_order.index(b.reply) for a in added for b in added if a.ended < b.began)
    assert sorted(id_ for each in history if each not in added for id_ in ids_in(each.reply)) == sorted(in_order)
    assert abs(int(in_order[0].partition("-")[0]) - cluster.wall_ms) < 5_000


def after_a_partition(*sides):
    """The first side is a single owner. Both begin with the entry 1, which the group has delivered."""
    cluster = Racing()
    alone, other, _ = cluster.owners
    cluster.client()("XADD k 1 f first; XGROUP CREATE k g 0; XREADGROUP GROUP g c STREAMS k >")
    cluster.run()
    cluster.split(alone)
    for node, lines in zip((alone, other), sides, strict=True):
        for line in lines.split(";"):
            assert not str(reply := cluster.client(node)(f"RW.AT one {line}")).startswith("-"), reply
    cluster.heal()
    cluster.run()
    client = cluster.client()
    client("RW.AT all XLEN k")
    cluster.run()
    return client


READ = "XREADGROUP GROUP g c STREAMS k >"
LEFT, RIGHT = "XADD k 2 f a; XADD k 4 f b; XADD k 6 f c", "XADD k 3 f x; XADD k 4 f y; XADD k 5 f z"


@pytest.mark.parametrize("form", [NEVER, ALWAYS])
def test_a_partition_loses_no_entry_and_no_page_parts_twins(form):
    with opening(form):
        client = after_a_partition(LEFT, RIGHT)
        assert client("XLEN k") == 7
        assert sorted(values_in(client("XREAD COUNT 1 STREAMS k 3"))) == ["b", "y"]
        assert [id_ for id_, _ in client("XREVRANGE k 5 - COUNT 2")] == ["5-0", "4-0", "4-0"]
        assert client("XADD k 6 f v").startswith("-ERR The ID specified in XADD is equal or smaller")
        assert (client("XDEL k 4"), client("XLEN k")) == (1, 5)


@pytest.mark.parametrize(
    ("left", "right", "then", "expected"),
    [
        (f"{LEFT}; {READ}", RIGHT, "PING", "xyz"),
        (LEFT, f"{RIGHT}; {READ}", "XADD k 7 f n", "abcn"),
        (f"{LEFT}; {READ}", f"{RIGHT}; {READ}", "XADD k 7 f n", "n"),
        (f"{LEFT}; {READ}", f"XADD k 3 f x; {READ}; XADD k 4 f y; XADD k 7 f z", "XTRIM k MINID 2", "yz"),
        (f"{LEFT}; {READ}", "XADD k 5 f z", "COPY k other; RENAME other k", "cz"),
    ],
)
@pytest.mark.parametrize("form", [NEVER, ALWAYS])
def test_after_a_partition_a_group_delivers_what_it_has_left_out(form, left, right, then, expected):
    with opening(form):
        client, got = after_a_partition(left, right), []
        client(then)
        while values := values_in(client("XREADGROUP GROUP g c COUNT 1 STREAMS k >")):
            got += values
        assert "".join(sorted(got)) == expected
        assert client("XINFO GROUPS k")[0][-2:] == ["lag", 0]


def test_concurrent_heads_in_one_delta_become_one_row():
    first, second = Connection(FakeNode()), Connection(FakeNode(me=1))
    with opening(ALWAYS):
        first.run("XADD", "k", "1", "f", "v")
        base = second.node.records[b"k"] = first.node.records[b"k"]
        for side in (first, second):
            side.run("XADD", "k", "2", "f", "v")
        changes = [each for side in (first, second) for each in changes_since(base[:8], side.node.records[b"k"])]
        first.node.records[b"k"] = versions.merge(base, combine_encoded(changes))
        assert first.run("XLEN", "k") == b":3\r\n"


def blocked(cluster, node, line):
    client = cluster.client(node).start(says(line))
    cluster.until(lambda: client.session.client.replies.is_blocked)
    rest(cluster, 20)
    return client


def test_an_entry_wakes_all_readers_and_one_consumer_of_each_group_in_their_order():
    cluster = Racing(4)
    cluster.client()("XADD k 1 f old; XGROUP CREATE k g $; XGROUP CREATE k h $")
    readers = [blocked(cluster, node, "XREAD BLOCK 0 STREAMS other k $ $") for node in cluster.nodes * 2]
    readers.append(blocked(cluster, cluster.nodes[0], "XREADGROUP GROUP h c BLOCK 0 STREAMS k >"))
    ahead = blocked(cluster, cluster.nodes[0], "XREAD BLOCK 0 STREAMS k 4")
    consumers = [
        blocked(cluster, node, f"XREADGROUP GROUP g {node.name} BLOCK 0 STREAMS k >") for node in cluster.nodes
    ]
    asking = cluster.client(cluster.nodes[0])
    asking.session.client.clients.sessions |= {100: readers[0].session.client, 101: readers[-1].session.client}
    assert "total_blocking_keys:2\r\ntotal_blocking_keys_on_nokey:1" in asking("INFO clients")
    began_ms = cluster.now_ms
    for number, consumer in enumerate(consumers, 2):
        assert ahead in cluster.busy
        cluster.client()(f"XADD k {number} f v")
        assert {ids_in(each.reply)[0] for each in cluster.finish([consumer, *readers])} == {"2-0", f"{number}-0"}
        rest(cluster, 20)
    assert ids_in(cluster.finish([ahead])[0].reply) == ["5-0"]
    assert cluster.now_ms - began_ms < TELL_MS / 2


@pytest.mark.parametrize(
    ("change", "reply"),
    [
        ("DEL k", "-NOGROUP"),
        ("XGROUP DESTROY k g", "-NOGROUP"),
        ("PEXPIRE k 50", "-NOGROUP"),
        ("FLUSHALL", "-NOGROUP"),
        ("SET k v", "-WRONGTYPE"),
        ("XGROUP SETID k g 0", "[['k', [['1-0'"),
        ("RW.AT linearizable XADD k 2 f v", "[['k', [['2-0'"),
    ],
)
def test_other_changes_end_the_wait_of_a_consumer(change, reply):
    cluster = Racing(4)
    cluster.client()("XADD k 1 f v; XGROUP CREATE k g $")
    client = blocked(cluster, stranger_in(cluster), "XREADGROUP GROUP g c BLOCK 0 STREAMS k >")
    cluster.client(cluster.owners[0])(change)
    assert str(cluster.finish([client])[0].reply).startswith(reply)


def test_a_set_ends_the_wait_of_a_consumer_at_a_lone_node():
    cluster = Racing(1)
    cluster.client()("XADD k 1 f v; XGROUP CREATE k g $")
    client = blocked(cluster, cluster.nodes[0], "XREADGROUP GROUP g c BLOCK 0 STREAMS k >")
    cluster.client()("SET k v")
    assert cluster.finish([client])[0].reply.startswith("-WRONGTYPE")


@pytest.mark.parametrize("tag", ["", "{k}"])
@pytest.mark.parametrize("line", ["XREAD BLOCK 50 STREAMS {} 0 0", "XREADGROUP GROUP g c BLOCK 50 STREAMS {} > >"])
@pytest.mark.parametrize("is_queued", [False, True])
def test_a_read_of_several_streams_has_the_entries_of_each(tag, line, is_queued):
    client, line = Racing(4).client(), line.format(f"{tag}a {tag}b")
    client(f"XGROUP CREATE {tag}a g 0 MKSTREAM; XADD {tag}b 1 f v; XGROUP CREATE {tag}b g 0")
    assert (client(f"MULTI; {line}; EXEC")[0] if is_queued else client(line)) == [[f"{tag}b", [["1-0", ["f", "v"]]]]]


def test_a_read_waits_only_with_block_and_outside_of_steps():
    client = Racing().client()
    assert client("XREAD STREAMS k $") is None
    assert client("MULTI; XREAD BLOCK 0 STREAMS k $; EXEC") == [None]
    assert client("XREAD BLOCK 300 STREAMS k $") is None
    assert 300 <= client.history[-1].ended - client.history[-1].began < 400


@pytest.mark.usefixtures("small_parts")
def test_many_entries_go_in_parts_through_a_node_without_a_copy():
    cluster = Racing(4)
    client, ids = cluster.client(stranger_in(cluster)), [f"{at}-0" for at in range(1, 12)]
    client("; ".join(f"XADD k {id_} f v" for id_ in ids) + "; XGROUP CREATE k g 0")
    assert ids_in(client(READ)) == ids_in(client("XREADGROUP GROUP g c STREAMS k 0")) == ids
    assert (client("XTRIM k MAXLEN 1"), client("XLEN k")) == (10, 1)


@pytest.mark.parametrize("level", ["quorum", "linearizable"])
def test_work_on_a_whole_stream_pauses_and_has_the_same_result(level, request, monkeypatch):
    """On a linearizable key, too, and in a script, where a plan has only one part."""
    commands = """XPENDING k g; XPENDING k g - + 1 other; XINFO CONSUMERS k g;
        XINFO STREAM k FULL;
        XREADGROUP GROUP g other COUNT 1 STREAMS k 0; XAUTOCLAIM k g other 99999 0; XGROUP DELCONSUMER k g c; XGROUP DESTROY k g;
        XADD k MAXLEN 1 99 f v; COPY k {k}copy; STEP XTRIM k MAXLEN 1; STEP XREADGROUP GROUP h c STREAMS k >; STEP XRANGE k - +"""
    fill = [
        "DEL k {k}copy",
        *(f"XADD k {at} f v" for at in range(1, 13)),
        "XGROUP CREATE k g 0",
        "XGROUP CREATE k h 0",
        READ,
    ]

    def run(command):
        client(";".join(f"RW.AT {level} {each}" for each in fill))
        with patch.object(slices, "is_in_slices", side_effect=slices.is_in_slices) as pause:
            reply = client(f"RW.AT {level} " + command.replace("STEP", "EVAL return(redis.call(unpack(ARGV))) 1 k"))
        return (
            pause.called,
            reply if "XINFO" not in command else len(reply),
            client("XINFO GROUPS k"),
            client("XLEN k"),
        )

    client = Racing().client()
    at_once = {each: run(each) for each in commands.split(";")}
    request.getfixturevalue("small_parts")
    monkeypatch.setattr(long_replies, "PIECE_ELEMENTS", 3)
    # A copy with an index by consumer has no long work here, and the order of messages decides which copy a read gets.
    monkeypatch.setattr("ringwise.core.data.types.or_stream.Stream._by_consumer", lambda _stream: None)
    for command, (was_long, *result) in at_once.items():
        assert not was_long and run(command) == (True, *result), command


@pytest.mark.parametrize("form", [NEVER, ALWAYS])
def test_a_stream_is_no_list_and_a_list_no_stream(form):
    with opening(form):
        client = Client()
        client("XADD s 1 f v")
        client("RPUSH l a")
        for line in ("LLEN s", "RPUSH s a", "LPOP s", "HLEN s", "ZCARD s", "SCARD s", "XLEN l", "XADD l * f v"):
            assert client(line).startswith("WRONGTYPE"), line


def test_a_script_gets_an_error_for_a_subcommand_with_too_many_arguments():
    assert "Wrong number of args" in Racing().client()("EVAL return(redis.call('xgroup','destroy','k','g','x')) 1 k")


def test_help_takes_no_arguments():
    assert Client()("XINFO HELP x") == "ERR wrong number of arguments for 'xinfo|help' command"


def test_a_full_stream_takes_entries_that_replace_others_and_can_be_read():
    client, value = Client(), b"x" * 1_000_000
    replies = [client(f"XADD k {at} f", value) for at in range(1, 35)]
    assert replies[-1].startswith("ERR the stream would take") and client("XLEN k") == 33
    assert client("XADD k MAXLEN 33 40 f", value) == b"40-0"


def test_other_commands_and_http_know_a_stream():
    client = Racing().client()
    client(f"SET other 1; XADD k 1 f v; XGROUP CREATE k g 0; {READ}")
    assert client("SCAN 0 TYPE stream COUNT 100000") == ["0", ["k"]]
    told = str(client("RW.EXPLAIN k"))
    assert all(each in told for each in ("'1-0 f v', 'state', 'entry'", "'g at 1-0'", "'1-0 for c'", "'last id'"))
    assert client("RW.XLOAD k nonsense").startswith("-ERR an argument is no row")
    Connection((http := Http()).node).run("XADD", "k", "1", "f", b"\xff")
    answer = http("GET", "/api/v1/kv/k", Accept="application/vnd.ringwise.stream+json")
    assert json.loads(answer.body) == [["1-0", ["f", {"base64": "/w=="}]]]


@pytest.mark.parametrize("length", [1_500, pytest.param(100_000, marks=pytest.mark.long)])
def test_an_addition_and_an_acknowledgement_take_about_as_many_calls_at_any_length(length):
    cluster = Racing()
    rest(cluster, 4_000)  # a node that has just started sends no deltas (V3)
    client, calls = cluster.client(), {}
    fill = "EVAL for%20_=1,ARGV[1]%20do%20redis.call('xadd',KEYS[1],'*','f','v')%20end 1"
    for key, size in (("short", 10), ("long", length)):
        for at in range(0, size, 100):
            client(f"{fill} {key} {min(100, size - at)}")
        ids = ids_in(client(f"XGROUP CREATE {key} g 0; XREADGROUP GROUP g c STREAMS {key} >"))
        for name, lines in (
            ("XACK", [f"XACK {key} g {id_}" for id_ in ids[:: size // 10]]),
            ("XADD", [f"XADD {key} MAXLEN {size} * f v"] * 10),
        ):
            cluster.run()  # the third owner catches up
            with cProfile.Profile() as profile:
                assert all(map(client, lines))
            calls[name, key] = sum(each.callcount for each in profile.getstats())
        assert client(f"XLEN {key}") == size
    assert all(calls[name, "long"] < 2 * calls[name, "short"] for name in ("XACK", "XADD")), calls


def test_the_id_plus_reads_the_last_entry_that_is_there():
    client = Racing(5).client()
    assert client("XREAD STREAMS k +") is None
    client("XADD k 1 f a; XADD k 2 f b; XADD k 3 f c; XDEL k 3")
    assert client("XREAD STREAMS k +") == [["k", [["2-0", ["f", "b"]]]]]
    assert client("XTRIM k MAXLEN 0; XREAD STREAMS k +") is None


def test_a_consumer_reads_some_of_its_history():
    client = Racing().client()
    client(f"XADD k 1 f v; XADD k 2 f v; XGROUP CREATE k g 0; {READ}")
    assert ids_in(client("XREADGROUP GROUP g c COUNT 1 STREAMS k 0")) == ["1-0"]
