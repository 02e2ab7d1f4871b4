"""R17: a script waits for its replies. So it gives the results of Redis, and without a conflict it runs each command once."""

import random
from urllib.parse import quote

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene
from tests.server.differential import RealRedis
from tests.server.differential import redis as redis
from tests.server.racing import Racing, encoded, parsed, says

from ringwise.core.peers import scripts
from ringwise.core.transactions import participant
from ringwise.server.execute import used_groups
from ringwise.server.scripting.calls import ScriptCalls

# `x` depends on all replies so far, and chooses keys, values, branches and the lengths of loops.
HEAD = """local x, log = tonumber(ARGV[1]), {}
local function key(kind, more) local n = (x + more) % 5 return n == 4 and '{t}' .. kind or kind .. n end
local function call(...)
  local reply = redis.pcall(...)
  local text = type(reply) == 'table' and (reply.err and 'error' or reply.ok or #reply) or tostring(reply)
  log[#log + 1], x = text, (x * 31 + #tostring(text) + (tonumber(text) or 0)) % 1009
  return type(reply) ~= 'table' and reply
end
"""
COMMANDS = """GET s|INCRBY s x|SET s x|MSET s x s x|MGET s s l|DEL s l|EXISTS s z h|PEXPIRE s 1000000|RENAME s s|INCR l
|RPUSH l x x|LPOP l|LLEN l|LMOVE l l LEFT RIGHT|RPOPLPUSH l l|LINDEX l 0|RENAME l l|HINCRBY h x 1|HLEN h|COPY h copy REPLACE
|SADD t x 1|SMOVE t t 1|SUNIONSTORE t t t|SINTERCARD 2 t t|ZINCRBY z 1 x|ZPOPMIN z|ZINTERSTORE result 2 t z|ZCARD z"""
FILL = "RPUSH l0 " + " ".join(map(str, range(400))) + "; ZADD z1 " + " ".join(f"{n} {n}" for n in range(1_000))
READS = {"s": "GET {}", "l": "LRANGE {} 0 -1", "h": "HLEN {}", "t": "SCARD {}", "z": "ZRANGE {} 0 -1 WITHSCORES"}
BOTH = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])"


def block(rng, depth):
    def command():
        words = rng.choice(COMMANDS.split("|")).split()
        lua = [
            f"key('{each}', {rng.randrange(5)})" if each in READS else each if each == "x" else f"'{each}'"
            for each in words
        ]
        return f"call({', '.join(lua)})"

    forms = [
        command,
        lambda: f"if {command()} and x % 3 > 0 then {block(rng, depth - 1)} else {block(rng, depth - 1)} end",
        lambda: f"for _ = 0, x % 4 do {block(rng, depth - 1)} if not {command()} then break end end",
    ]
    return " ".join(rng.choice(forms if depth else forms[:1])() for _ in range(rng.randint(1, 3)))


def script(text, keys="a b"):
    return f"EVAL {quote(text)} 2 {keys}"


@pytest.fixture
def commands(monkeypatch):
    """Those that scripts have run."""
    lines, run = [], ScriptCalls.run
    monkeypatch.setattr(
        ScriptCalls, "run", lambda calls, line, protocol: lines.append(line) or run(calls, line, protocol)
    )
    return lines


@pytest.mark.parametrize("count", [3, 7])
@pytest.mark.parametrize("seed", [0, *(pytest.param(each, marks=pytest.mark.long) for each in range(1, 17))])
def test_random_scripts(redis, commands, count, seed, request):
    cluster, rng, theirs = Racing(count, seed), random.Random(seed), RealRedis(redis)
    request.addfinalizer(theirs.close)

    def ask(line):
        reply = cluster.client()(line)
        assert reply == parsed(theirs.send(encoded(line), line.count(";") + 1))[-1], line
        cluster.run()  # until no copy is stale
        return reply

    ask(f"FLUSHDB; {FILL}")
    for _ in range(12):
        line = script(f"{HEAD}{block(rng, 2)} return log", "s0 l1")
        for _ in range(3):
            commands.clear()
            assert len(ask(f"{line} {rng.randrange(1009)}")) == len(commands), commands
    for kind, read in READS.items():
        for key in (*(f"{kind}{number}" for number in range(4)), f"{{t}}{kind}"):
            ask(read.format(key))


@pytest.mark.parametrize("count", [3, 7])
def test_new_ids_drawn_members_and_times_to_live_need_no_second_run(commands, count):
    cluster = Racing(count, turn_ms=1)
    text = "return {redis.call('XADD', 'log', '*', 'f', redis.call('SPOP', 'pool')), redis.call('PTTL', 'pool')}"
    cluster.client()("SADD pool a b c d e f g h i; EXPIRE pool 100")
    for node in cluster.nodes:
        cluster.run()
        id_, _ = cluster.client(node)(script(text))
        ((_, (_, member)),) = cluster.client()(f"XRANGE log {id_} {id_}")
        assert cluster.client()(f"SISMEMBER pool {member}") == 0
    assert len(commands) == 3 * count


def test_equal_sets_give_different_random_members():
    ask, members = Racing(3).client(), " ".join(map(str, range(100)))
    ask(f"SADD a {members}; SADD b {members}")
    first, second = ask(script("return {redis.call('SRANDMEMBER', 'a', 9), redis.call('SRANDMEMBER', 'b', 9)}"))
    assert first != second


def test_large_values_stay_at_their_owners(monkeypatch):
    monkeypatch.setattr(participant, "FETCHED_BYTES_MAX", 1_000)
    ask, fetched, keys = Racing(7).client(), [], [f"k{number}" for number in range(50)]
    monkeypatch.setattr(used_groups, "indexed_if_large", lambda record: fetched.append(record) or record)
    ask(";".join(f"SET {key} {'v' * 500}" for key in keys))
    text = quote("local sum = 0 for _, key in ipairs(KEYS) do sum = sum + redis.call('STRLEN', key) end return sum")
    assert ask(f"EVAL {text} 50 {' '.join(keys)}") == 25_000 and 0 < len(fetched) < 15


def test_a_closed_connection_only_discards_the_reply(commands):
    cluster = Racing(7)
    client = cluster.client().start(
        says(script("for n = 1, 20 do redis.call('INCR', 'k' .. n) end redis.call('KEYS', 'x*')"))
    )
    cluster.until(lambda: commands)
    assert len(commands) < 20
    client.session.closed()
    cluster.until(lambda: not any(node.fibers.waiting for node in cluster.nodes))
    assert cluster.client()("MGET k1 k20") == ["1", "1"] and client.history[0].reply is None


def test_a_timeout_passes_pcall_and_leaves_nothing(monkeypatch):
    monkeypatch.setattr(used_groups, "RUN_TIMEOUTS", 0.1)
    cluster = Racing(5, turn_ms=5)
    ask = cluster.client(next(node for node in cluster.nodes if node not in cluster.owners))
    ask("SET k 0 NX")
    reply = ask(script("redis.call('SET', 'a', 1) while true do pcall(redis.call, 'INCR', 'k') end"))
    assert reply == f"-TRYAGAIN {used_groups.TooSlow.text}" and ask("MGET a k") == [None, "0"]


def test_a_shutdown_at_any_moment_leaves_all_or_nothing():
    ends = []
    while len(ends) < 3 or ends[-3] != ["1", "1"]:
        cluster = Racing(3)
        first, other, _ = cluster.nodes
        cluster.client(first).start(says(script(BOTH)))
        for _ in ends:
            cluster.advance()
        first.fibers.cancel_all()
        cluster.die(0)
        ends.append(cluster.client(other)(script("return redis.call('MGET', 'a', 'b')")))
    assert {*map(tuple, ends)} == {(None, None), ("1", "1")}


def test_a_crowd_shares_few_lua_states_and_none_starves(monkeypatch):
    monkeypatch.setattr(scripts, "RUNNING_MAX", 2)
    cluster, states, run = Racing(5), set(), ScriptCalls.run
    monkeypatch.setattr(
        ScriptCalls, "run", lambda calls, *given: states.add(calls._hold.__self__) or run(calls, *given)
    )
    history = cluster.race(says(script(BOTH, f"own{number} hot")) for number in range(60))
    assert sorted(each.reply for each in history) == [*range(1, 61)] and len(states) <= 2 * 5


@pytest.mark.parametrize("behind", "ab")
def test_a_chain_of_stale_copies_takes_three_runs(behind, commands):
    scene, text = Scene(3, FAST), "local at = 0 for _ = 1, 30 do at = redis.call('GET', 'k' .. at) or 1 end return at"
    scene.command("b>", script(text))
    scene.command("drop", f"c>{behind}", "Write")
    scene.command("c>", "; ".join(f"SET k{at} {at + 1}" for at in range(30)))
    commands.clear()
    assert scene.command("b>", script(text)) == ["b< 30"] and len(commands) == 3 * 30


def test_the_scripts_of_a_queue_wait_for_each_other_without_a_deadlock():
    """Each reads a key that the other one writes."""
    cluster = Racing(3)
    text = "redis.call('GET', KEYS[{}]) for at = {}, {} do redis.call('INCR', KEYS[at]) end"
    lines = [f"EVAL {quote(text.format(*each))} 8 a b c d e f g h" for each in ((8, 1, 4), (1, 4, 8))]
    for node in cluster.nodes:
        cluster.race([says(*lines)], [node])
    history = cluster.race(says(*[lines[number % 2]] * 6) for number in range(3))
    assert cluster.client()("GET d") == "24" and max(each.ended - each.began for each in history) < 30
