"""Each command on keys declares its shape, so its function runs once."""

from __future__ import annotations

import re
from collections import Counter
from itertools import product

import pytest
from tests.server.fake import Connection, FakeNode
from tests.server.race_cases import CASES
from tests.server.racing import Racing, encoded, says
from tests.server.real_node import at_the_present_time, on_both_paths

from ringwise.core.data.collections.page_faults import PageCold
from ringwise.core.errors import Interrupted
from ringwise.core.fibers import Cancelled
from ringwise.server.commands.table import TABLE
from ringwise.server.execute.function import Function
from ringwise.server.execute.shapes import ReadFunction

ROWS = {
    f"{parent.name} {row.name}" if row is not parent else row.name: row
    for parent in TABLE.commands.values()
    for row in (parent, *parent.subcommands)
    if isinstance(row.handler, Function)
}
MORE_LINES = {
    "del": ["DEL k a"],
    "eval_ro": ["EVAL_RO return%201 1 k"],
    "evalsha_ro": ["SCRIPT LOAD return%201; EVALSHA_RO e0e1f9fabfc9d4800c877a703b823ac0578ff8db 1 k"],
    "fcall_ro": [f"{CASES['fcall'][0][0]}; FCALL_RO swap 1 k 1"],
    "georadius_ro": ["GEORADIUS_RO k 1 1 1 m"],
    "georadiusbymember_ro": ["GEORADIUSBYMEMBER_RO k a 1 m"],
    "geosearch": ["GEOSEARCH k FROMMEMBER a BYRADIUS 1 m"],
    "get": ["Get k"],  # the session serves the usual spellings itself
    **{name: [f"{name} k FIELDS 1 f"] for name in ("httl", "hpttl", "hexpiretime", "hpexpiretime")},
    "rw.del": ["RW.DEL k"],
    "rw.put": ["RW.PUT k v"],
    "sort_ro": ["MULTI; LLEN k; SORT_RO k; EXEC"],
    "unlink": ["UNLINK k a"],
    "xread": ["XREAD STREAMS k 0"],
}


@pytest.fixture
def runs(monkeypatch):
    """How often each function has run, by its line."""
    counted = Counter()

    def counting(body):
        def run(view, *values):
            counted[b" ".join(view.arguments).upper()] += 1
            return body(view, *values)

        return run

    for function in {row.handler for row in ROWS.values()}:
        monkeypatch.setattr(function, "body", counting(function.body))
    return counted


def lines_of(name):
    """Each with what prepares its keys."""
    for prepare, *lines in CASES.get(name, ()):
        for line in lines:
            yield tuple(re.sub(r"\$\{?[ij]\}?", "1", each).replace("$", "") for each in (prepare, line))
    for line in MORE_LINES.get(name, ()):
        yield "PING", line
    if name not in CASES:
        for words in product(("k", "1"), repeat=max(1, abs(ROWS[name].arity) - len(name.split()))):
            yield "SET 1 v", " ".join((name, *words))


@on_both_paths
def test_no_function_in_the_table_runs_twice(runs, is_real):
    have_run = set()
    for name in ROWS:
        for prepare, line in lines_of(name):
            connection = at_the_present_time(is_real, delay=True)
            connection.send(encoded(prepare))
            connection.finish()
            runs.clear()
            connection.send(encoded(line))
            connection.finish()
            assert set(runs.values()) <= {1}, line
            have_run |= {name for each in runs if each.startswith(name.upper().encode() + b" ")}
    assert have_run == set(ROWS)


@pytest.mark.parametrize(
    "line",
    [
        "INCR k",
        "HGET k f",
        "SET k 1 NX",
        "SUNIONSTORE k k a",
        "COPY a k REPLACE",
        "RENAME {k}a {k}b",
        "MULTI; HSET k f 1; HGET k f; SET k 1 GET; EXEC",
        "MULTI; HLEN k; HGET k f; EXEC",
    ],
)
def test_it_runs_once_in_the_whole_cluster_if_another_node_owns_its_key(runs, line):
    cluster = Racing(5)
    ask = cluster.client(next(node for node in cluster.nodes if node not in cluster.owners))
    ask("SADD a m; SADD {k}a m")
    cluster.run()
    runs.clear()
    ask(line)
    assert set(runs.values()) == {1}


def test_the_commands_that_only_read_are_reads_unless_they_are_scripts_or_may_block():
    for name, row in ROWS.items():
        is_read = row.only_reads and not row.is_script and "blocking" not in row.flags
        is_read &= name != "sort_ro"  # it finds the keys of its patterns only while it runs
        assert isinstance(row.handler, ReadFunction) == is_read, name


def test_two_exceptions_steer_a_step():
    ours = {
        each
        for each in BaseException.__subclasses__()
        if each.__module__.startswith(("ringwise.core", "ringwise.server"))
    }
    assert ours == {Cancelled, Interrupted, PageCold}


def test_a_wrong_time_does_not_reach_the_register():
    node = FakeNode()
    for line in ("SET k v NX EX 0", "RW.CAS k 1 v PX 0"):
        assert Connection(node).send(encoded(line)).startswith(b"-ERR invalid expire time")
    assert node.log == []


EVICTING, MANY = "ENGINE memory MAX_MB 64 EVICTION lru", " ".join(map(str, range(3000)))


def in_bucket(rules, nodes):
    cluster = Racing(nodes)
    clients = [cluster.client(cluster.nodes[0]) for _ in range(2)]
    clients[0](f"RW.BUCKET CREATE b {rules}")
    cluster.until(lambda: all(client("SELECT b") == "OK" for client in clients))
    return cluster, *clients


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize(("add", "count"), [("RPUSH", "LLEN"), ("SADD", "SCARD")])
def test_s7_a_cache_never_has_a_part_of_a_long_command(add, count, nodes):
    """An owner could evict that part, and the later ones would look like the whole."""
    cluster, writer, reader = in_bucket(EVICTING, nodes)

    def watch(key, counts):
        while 3000 not in counts:
            counts.add((yield f"{count} {key}"))

    for key in "abcd":  # of five nodes, the first one does not own them all
        counts = set()
        cluster.finish([writer.start(says(f"{add} {key} {MANY}")), reader.start(watch(key, counts))])
        assert counts <= {0, 3000}


def test_the_table_says_which_commands_decide():
    always_or_by_arguments = """
        set setnx msetnx delex delifeq hsetnx hsetex rw.cas rw.put rw.del
        getdel hgetdel spop zpopmin zpopmax zmpop bzpopmin bzpopmax bzmpop
        lpop rpop lmpop blpop brpop blmpop lmove blmove rpoplpush brpoplpush xadd xreadgroup xclaim xautoclaim
        append setrange setbit bitfield getset lset zadd expire pexpire expireat pexpireat hexpire hpexpire hexpireat hpexpireat
        bitop sunionstore sinterstore sdiffstore zunionstore zinterstore zdiffstore zrangestore
        geoadd georadius georadiusbymember geosearchstore sort sort_ro restore
    """
    assert {name for name, row in ROWS.items() if row.handler.may_decide} == set(always_or_by_arguments.split())
