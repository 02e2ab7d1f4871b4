"""EVAL and SCRIPT on a cluster. tests/server/scripting/lua has the interpreter."""

import tracemalloc
from dataclasses import replace
from hashlib import sha1
from urllib.parse import quote

import pytest
from tests.server.fake import FakeNode
from tests.server.racing import Grouped, Racing, says
from tests.server.redis_client import Client

from ringwise.core.consensus import read_set, short_cut, step_records
from ringwise.core.data.record import unpack
from ringwise.core.peers import scripts
from ringwise.server.scripting.lua import interpreter

LIMIT = "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], 60) end return n"
TRANSFER = "return redis.call('decrby', KEYS[1], ARGV[1]) + redis.call('incrby', KEYS[2], ARGV[1])"
ENDLESS = "redis.call('set', KEYS[1], 'changed') redis.call('publish', 'news', 'x') while true do end"


def line(script, arguments="0", command="EVAL"):
    return f"{command} {quote(script)} {arguments}"


@pytest.fixture
def cluster():
    return Racing(5)


def give_time(cluster, limit_ms):
    for node in cluster.nodes:
        node.config = replace(node.config, script_ms_max=limit_ms)


def test_scripts_run_one_after_another(cluster):
    counts = [each.reply for each in cluster.race(says(*[line(LIMIT, "1 k")] * 4) for _ in range(5))]
    assert sorted(counts) == [*range(1, 21)]
    assert not cluster.is_linearizable("k")
    totals = cluster.race(says(*[line(TRANSFER, f"2 {{k}}a {{k}}b {amount}")] * 3) for amount in range(5))
    assert {each.reply for each in totals} == {0}


@pytest.mark.parametrize(
    ("other", "refusal"),
    [
        ("redis.call('incr', '{k}x')", ""),
        ("redis.call('get', 'elsewhere')", ""),
        ("local text = 'x' while true do text = text .. text end", "-ERR the script was stopped"),
        ("redis.call('set', KEYS[1], string.rep('1', 400))", "-ERR a transaction may change 300"),
    ],
)
def test_a_script_that_needs_more_than_its_key_spoils_no_other_step_of_the_turn(cluster, monkeypatch, other, refusal):
    for module in (short_cut, read_set):
        monkeypatch.setattr(module, "CHANGES_BYTES_MAX", 300)
    monkeypatch.setattr(step_records, "CHANGE_BYTES_MAX", 300)
    odd = line(f"local n = redis.call('incr', KEYS[1]) {other} return n", "1 k")
    lines = [line(LIMIT, "1 k"), "INCR k", odd, line(LIMIT, "1 k")]
    history = cluster.race((says(each, each) for each in lines), nodes=[cluster.nodes[0]] * 4)
    counts = [each.reply for each in history if isinstance(each.reply, int)]
    assert sorted(counts) == [*range(1, 7 if refusal else 9)]
    assert all(str(each.reply).startswith(refusal) for each in history if each.line == odd)
    assert cluster.client()("MGET k {k}x") == [str(len(counts)), "2" if "{k}x" in other else None]


def test_the_increments_of_scripts_in_one_turn_become_one_version(cluster):
    cluster.race([says(line(LIMIT, "1 k"))], nodes=cluster.nodes[:1])
    before = sum(counter for _, counter in unpack(cluster.record("k")).vector)
    history = cluster.race((says(line(LIMIT, "1 k")) for _ in range(20)), nodes=[cluster.nodes[0]] * 20)
    assert sorted(each.reply for each in history) == [*range(2, 22)]
    assert sum(counter for _, counter in unpack(cluster.record("k")).vector) - before < 5


def test_a_script_that_changes_nothing_runs_at_a_level_that_writes_to_more_owners_than_it_reads(cluster):
    assert (
        cluster.client()("SET k 1; RW.CONSISTENCY r=2,w=3; " + line("return redis.call('ttl', KEYS[1])", "1 k")) == -1
    )


def test_a_lock_in_a_hash_can_be_released_together_with_another_key(cluster):
    take = "if redis.call('exists', KEYS[1]) == 0 then return redis.call('hincrby', KEYS[1], 'me', 1) end return 0"
    release = "redis.call('set', KEYS[2], 1) return redis.call('del', KEYS[1])"
    assert sum(each.reply for each in cluster.race(says(line(take, "1 k")) for _ in range(5))) == 1
    assert cluster.client()(line(release, "2 k released:{k}")) == 1


@pytest.mark.usefixtures("no_steps_across_groups")
def test_on_the_cluster_port_a_script_uses_the_keys_of_one_group(cluster):
    client = cluster.client()
    assert client(line("redis.call('set', '{k}x', 1) return redis.call('incr', '{k}y')")) == 1
    assert "--grouped" in client(line(TRANSFER, "2 a b 1"))
    assert "--grouped" in client(line("redis.call('set', KEYS[1], 1) pcall(redis.call, 'get', 'b')", "1 a"))
    assert client("EXISTS a b {k}x") == 1


@pytest.mark.parametrize(
    ("before", "keys", "used"),
    [
        ("PING", "2 a 60", 1),
        ("PING", "2 60 a", 2),
        ("RW.CONSISTENCY linearizable", "2 {a}x {a}y", 2),
        ("SET {a}x 0 NX", "2 {a}x {a}y", 1),
        ("SET {a}y 0 NX", "2 {a}x {a}y", 2),
    ],
)
def test_a_script_may_name_keys_that_it_does_not_use(cluster, before, keys, used):
    client, script = cluster.client(), line(f"return redis.call('incr', KEYS[{used}])", keys)
    client(before)
    assert client(script) == 1
    assert client(f"{script}; GET {keys.split()[used]}") == "2"
    assert client(f"MULTI; {script}; {script}; EXEC") == [3, 4]


@pytest.mark.usefixtures("no_steps_across_groups")
def test_a_watched_transaction_may_name_keys_that_its_script_does_not_use(cluster):
    client, script = cluster.client(), line("return redis.call('append', KEYS[1], 1)", "2 a 60")
    assert client(f"WATCH a; MULTI; {script}; EXEC") == [1]
    assert client(f"WATCH a; MULTI; {line(TRANSFER, '2 a b 1')}; EXEC").startswith("-CROSSSLOT")
    assert client(line("return redis.call('incr', 'c')", "2 a b")).startswith("-CROSSSLOT")
    assert client("MGET a b c") == ["1", None, None]


@pytest.mark.parametrize("lines", ["{}", "MULTI; {}; INCR k; EXEC"])
def test_a_script_that_does_not_compile_is_not_kept(cluster, lines):
    client, digest = cluster.client(), sha1(b"return +").hexdigest()
    assert "-ERR Error compiling script" in str(client(lines.format(line("return +", "1 k"))))
    assert client(f"SCRIPT EXISTS {digest}") == [0]
    assert client(f"EVALSHA {digest} 1 k").startswith("-NOSCRIPT")


@pytest.mark.parametrize(
    "command",
    [
        "'publish', 'news', text",
        "'set', '{k}' .. at, text",
        "'setrange', '{k}' .. at, #text, 'x'",
        "'rpush', '{k}list' .. at % 4, text",
        "'hset', '{k}hash' .. at % 4, at, text",
    ],
)
def test_changes_and_messages_count_towards_the_memory_of_a_script(monkeypatch, command):
    monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", 2**20)
    cluster = Racing(3)
    script = f"local text = ('x'):rep(1e5) for at = 1, ARGV[1] do redis.call({command}) end return 'done'"
    client = cluster.client()
    assert "changed nothing: it needs more than" in client(line(script, "1 k 12"))
    assert client("EXISTS {k}1 {k}list1 {k}hash1") == 0
    assert client(line(script, "1 k 4")) == "done"


def test_a_script_keeps_only_the_last_value_of_a_key():
    cluster = Racing(3)
    script = "local text = ('x'):rep(1e6) for at = 1, 30 do redis.call('set', KEYS[1], text) end return 'done'"
    client = cluster.client()
    client(line("return 1"))
    tracemalloc.start()
    try:
        assert client(line(script, "1 k")) == "done"
        assert tracemalloc.get_traced_memory()[1] < interpreter.MEMORY_BYTES_MAX
    finally:
        tracemalloc.stop()


def test_in_a_grouped_bucket_it_may_use_and_list_all_keys(cluster):
    client = cluster.client()
    client("RW.BUCKET SET 1 GROUPED yes")
    cluster.run()
    client("SELECT 1; MSET page:1 a page:2 b other c")
    clear = (
        "for _, key in ipairs(redis.call('keys', ARGV[1])) do redis.call('del', key) end return redis.call('scan', 0)"
    )
    assert client(line(clear, "0 page:*")) == ["0", ["other"]]


def test_an_error_keeps_earlier_changes_as_in_redis(cluster):
    client = cluster.client()
    reply = client(line("redis.call('set', KEYS[1], 'a')\nredis.call('incr', KEYS[1])\nreturn 1", "1 k"))
    assert reply.startswith("-ERR value is not an integer") and reply.endswith("on @user_script:2.")
    assert client("GET k") == "a"


@pytest.mark.parametrize("first", ["SET k old", "SET k old NX"])
def test_past_a_limit_it_changes_nothing(cluster, first):
    client, heard = cluster.client(), []
    give_time(cluster, 26)
    client(first)
    for node in cluster.nodes:
        node.pubsub.publish = lambda *message: heard.append(message) or 0
    assert client(line(ENDLESS, "1 k")).endswith("changed nothing: it ran for more than 26 ms (--script-ms-max)")
    assert (client("GET k"), heard) == ("old", [])
    client(line("return redis.call('publish', 'news', 'y')", "1 k"))
    assert heard == [(b"news", b"y", False)]


@pytest.mark.parametrize(
    ("script", "command", "reply"),
    [
        ("return redis.call('del', 'k')", "EVAL_RO", "ERR Write commands are not allowed"),
        ("#!lua flags=no-writes\nreturn redis.call('del', 'k')", "EVAL", "ERR Write commands are not allowed"),
        ("#!lua\nreturn 1", "EVAL_RO", "ERR Can not execute a script with write flag"),
        ("#!lua flags=other\nreturn 1", "EVAL", "ERR Unexpected flag in script shebang: other"),
        ("return redis.call('eval', 'return 1', 0)", "EVAL", "ERR This Redis command is not allowed"),
        ("return redis.call('rw.bucket', 'list')", "EVAL", "ERR This Redis command is not allowed"),
        ("return redis.call('select', 1)", "EVAL", "ERR a script can use only the bucket"),
        ("return redis.call('swapdb', 0, 1)", "EVAL", "ERR SWAPDB is not served"),
        ("return redis.call('get')", "EVAL", "ERR Wrong number of args"),
        ("return redis.call('other')", "EVAL", "ERR Unknown Redis command"),
    ],
)
def test_what_a_script_may_not_do(script, command, reply):
    assert Client()(command, script, "1", "k").startswith(reply)


def test_a_loaded_script_is_known_everywhere_until_it_is_flushed(cluster):
    first, second, third = map(cluster.client, cluster.nodes[:3])
    digest = first(f"SCRIPT LOAD {quote(LIMIT)}")
    assert all(node.scripts.get(digest.encode()) for node in cluster.nodes)
    assert second(f"MULTI; EVALSHA {digest.upper()} 1 k; EVALSHA {digest} 1 k; EXEC") == [1, 2]
    assert second(f"MULTI; {line('return 1', command='EVAL_RO')}; GET k; EXEC") == [1, "2"]
    assert third("SCRIPT FLUSH") == "OK"
    assert first(f"SCRIPT EXISTS {digest}") == [0]
    assert second(f"EVALSHA {digest} 1 k").startswith("-NOSCRIPT ")
    assert first("SCRIPT LOAD return+").startswith("-ERR Error compiling script")


@pytest.mark.parametrize("came_by", ["EVAL", "SCRIPT LOAD", "the same MULTI"])
@pytest.mark.parametrize(
    ("before", "other", "pieces"),
    [("PING", "{k}b", 0), ("PING", "b", 0), ("WATCH b", "b", 0), ("RW.CONSISTENCY one", "{k}b; INCR b", 1)],
    ids=["one group", "two groups", "watched", "in pieces"],
)
def test_a_multi_finds_a_script_that_its_node_lacks(came_by, before, other, pieces):
    cluster, load = Racing(), f"SCRIPT LOAD {quote(LIMIT)};"
    first, second = map(cluster.client, cluster.nodes[:2])
    if came_by != "the same MULTI":
        first(line(LIMIT, "1 elsewhere") if came_by == "EVAL" else f"{load} PING")
        cluster.nodes[1].scripts._forget()  # A restart does the same.
        load = ""
    digest = sha1(LIMIT.encode()).hexdigest()
    replies = second(f"{before}; MULTI; {load} EVALSHA {digest.upper()} 1 k; INCR {{k}}a; INCR {other}; EXEC")
    assert replies == [digest] * bool(load) + [1] * (3 + pieces)
    assert f"transactions_in_parts:{pieces}\r" in second("INFO")


def test_a_script_that_no_node_has_fails_alone_in_its_multi_as_in_redis():
    missing, count = Racing().client()(f"MULTI; EVALSHA {'0' * 40} 1 k; INCR b; EXEC")
    assert missing.startswith("-NOSCRIPT ") and count == 1


def test_a_node_asks_for_a_script_that_it_lacks(cluster):
    first, second, third = map(cluster.client, cluster.nodes[:3])
    digest = sha1(LIMIT.encode()).hexdigest()
    first(line(LIMIT, "1 k"))
    cluster.frozen.add(cluster.nodes[4].id)
    assert second(f"EVALSHA {digest} 1 k; GET k") == "2"
    assert third(f"SCRIPT EXISTS {digest} {'0' * 40}") == [1, 0]


def test_scripts_of_eval_displace_no_loaded_one(monkeypatch):
    monkeypatch.setattr(scripts, "SCRIPTS_MAX", 2)
    node = FakeNode()
    node.scripts.load(b"return 0", lambda: None)
    for number in range(1, 9):
        assert Client(node)("EVAL", f"return {number}", "0") == number
    assert len(node.scripts) == 3 and node.scripts.get(scripts.digest_of(b"return 0"))


def test_a_pipeline_keeps_its_order_around_keys_that_a_script_does_not_name(cluster):
    write, read = "return redis.call('set', '{k}z', 'first')", "return redis.call('get', '{k}y')"
    for number, node in enumerate(cluster.nodes):
        ask = cluster.client(node)
        assert ask(f"PING; {line(write, '1 k')}; SET {{k}}z second; GET {{k}}z") == ask("GET {k}z") == "second"
        for named in ("{k}c", "k"):
            ask(f"SET {{k}}x {number}{named}")
            assert ask(f"PING; RENAME {{k}}x {{k}}y; {line(read, f'1 {named}')}") == f"{number}{named}"


def test_a_script_without_keys_does_not_make_its_bucket_a_register():
    ask = Grouped("grouped", 3).client()
    assert ask("RW.CONSISTENCY linearizable; " + line("return 1")) == 1
    assert ask("RW.CONSISTENCY strong; " + line("return redis.call('incr', 'n')")) == 1


LIBRARY = """#!lua name=counters
local calls = 0
redis.register_function('add', function(keys, amounts)
  calls = calls + 1 return redis.call('incrby', keys[1], amounts[1] * calls) end)
redis.register_function{function_name = 'ok', flags = {'no-writes'},
  callback = function(keys) return redis.call('del', keys[1]) end}
"""


def test_all_members_have_a_library_until_it_is_deleted(cluster):
    first, second = map(cluster.client, cluster.nodes[:2])
    assert first(f"FUNCTION LOAD {quote(LIBRARY)}") == "counters"
    assert sorted(each.reply for each in cluster.race(says("FCALL add 1 k 2") for _ in range(5))) == [2, 4, 6, 8, 10]
    assert second("MULTI; FCALL ADD 1 k 1; GET k; EXEC") == [11, "11"]
    assert second("FCALL ok 1 k").startswith("-ERR Write commands are not allowed")
    assert second("FCALL_RO add 1 k 1").startswith("-ERR Can not execute a script with write flag")
    assert second(f"FUNCTION LOAD {quote(LIBRARY)}") == "-ERR Library 'counters' already exists"
    assert second(f"FUNCTION LOAD {quote(LIBRARY.replace('counters', 'other'))}") == "-ERR Function add already exists"
    assert second(f"FUNCTION LOAD REPLACE {quote(LIBRARY.replace('no-writes', 'allow-oom'))}") == "counters"
    functions = [
        ["name", "add", "description", None, "flags", []],
        ["name", "ok", "description", None, "flags", ["allow-oom"]],
    ]
    assert first("FUNCTION LIST LIBRARYNAME c*") == [
        ["library_name", "counters", "engine", "LUA", "functions", functions]
    ]
    assert first("FUNCTION DELETE counters") == "OK"
    assert second("FCALL add 1 k 1") == "-ERR Function not found"


def test_functions_may_differ_only_in_case():
    client = Client()
    each = "redis.register_function('%s', function() return %d end) "
    assert client("FUNCTION LOAD", "#!lua name=cases\n" + each % ("get", 1) + each % ("GET", 2)) == b"cases"
    assert [client("FCALL", name, "0") for name in ("get", "GET", "Get")] == [1, 2, "ERR Function not found"]


@pytest.mark.parametrize(
    ("code", "reply"),
    [
        ("return 1", "ERR No functions registered"),
        ("redis.call('ping')", "ERR the code of a library can run commands only in its functions"),
        ("redis.register_function('a b', type)", "ERR Function names can only contain"),
        ("redis.register_function{function_name = 'f', callback = type, flags = {'x'}}", "ERR unknown flag given"),
        (
            "redis.register_function{function_name = 'f', callback = type, description = ('x'):rep(3e5)}",
            "ERR all libraries",
        ),
    ],
)
def test_a_wrong_library_is_refused(code, reply):
    client = Client()
    assert client("FUNCTION LOAD", f"#!lua name=wrong\n{code}").startswith(reply)
    assert client("FUNCTION LIST") == [] and client("EVAL", "return redis.call('ping')", "0") == b"PONG"
