"""R17: scripts and watched transactions take keys of any groups. Seven nodes, so that two groups can have no owner in common."""

import random
from itertools import permutations
from urllib.parse import quote

import pytest
from tests.core.replacing import FAST
from tests.core.transcript import Scene
from tests.server.fake import Connection
from tests.server.racing import Grouped, Racing, encoded, parsed, says

from ringwise.core.errors import QuorumNotReached
from ringwise.core.fibers import wait
from ringwise.core.peers.scripts import digest_of
from ringwise.core.transactions.coordinator import Attempt
from ringwise.core.transactions.voting import ParticipantVoting
from ringwise.server.execute import used_groups
from ringwise.server.execute.plan import PlanView

ACCOUNTS = [f"account{number}" for number in range(6)]
INCR_B = "return redis.call('INCR', 'b')"


def script(source, *keys):
    return f"EVAL {quote(source)} {len(keys)} {' '.join(keys)}"


def transfer(source, target):
    return script(
        "if redis.call('GET', KEYS[1]) + 0 < 7 then return 0 end"
        " redis.call('DECRBY', KEYS[1], 7) redis.call('INCRBY', KEYS[2], 7) return 1",
        source,
        target,
    )


def total(*keys):
    return script(
        "local sum = 0 for _, key in ipairs(KEYS) do sum = sum + redis.call('GET', key) end return sum", *keys
    )


def transfers(rng, times):
    return says(*[transfer(*rng.sample(ACCOUNTS, 2)) for _ in range(times)])


def watched_transfers(rng, times):
    while times:
        source, target = rng.sample(ACCOUNTS, 2)
        yield f"WATCH {source} {target}"
        left, right = map(int, (yield f"MGET {source} {target}"))
        if (yield f"MULTI; SET {source} {left - 1}; SET {target} {right + 1}; EXEC") is not None:
            times -= 1


def is_clean(cluster):
    cluster.run()
    return not any(
        node.across_groups.requests.open
        or node.across_groups.participants.leases
        or node.steps.acceptor.pending_slots()
        for node in cluster.nodes
    )


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("is_linearizable", [False, True])
def test_a_bank_keeps_its_total_and_no_client_gets_an_error(seed, is_linearizable):
    cluster, rng = Racing(7, seed), random.Random(seed)
    cluster.client()("; ".join(f"SET {key} 20" + " NX" * (is_linearizable and key < "account3") for key in ACCOUNTS))
    reading = total(*ACCOUNTS)
    programs = [
        transfers(rng, 8),
        transfers(rng, 8),
        transfers(rng, 8),
        watched_transfers(rng, 4),
        says(*[reading] * 6),
    ]
    history = cluster.race([*programs, says(*[f"INCRBY {key} 0" for key in ACCOUNTS])])
    assert [each for each in history if str(each.reply).startswith("-") and "INCRBY" not in each.line[:6]] == []
    assert {each.reply for each in history if each.line == reading} == {120}
    assert sum(map(int, cluster.client()("MGET " + " ".join(ACCOUNTS)))) == 120
    assert is_clean(cluster)


def test_a_script_makes_up_its_keys_from_what_it_reads():
    cluster = Racing(7)
    add = (
        "local id = redis.call('INCR', KEYS[1]) redis.call('HSET', 'job:' .. id, 'n', id)"
        " redis.call('LPUSH', 'wait', id) return id"
    )
    take = (
        "local id = redis.call('RPOPLPUSH', 'wait', 'active')"
        " return id and redis.call('HINCRBY', 'job:' .. id, 'n', 100)"
    )
    history = cluster.race([says(*[script(add, "id")] * 5) for _ in range(3)])
    assert sorted(each.reply for each in history) == [*range(1, 16)]
    history = cluster.race([says(*[script(take)] * 6) for _ in range(3)])
    assert sorted(filter(None, (each.reply for each in history))) == [*range(101, 116)]
    assert (cluster.client()("LLEN wait"), cluster.client()("LLEN active")) == (0, 15)


@pytest.mark.parametrize(
    ("pipeline", "reply"),
    [
        (f"{script(INCR_B, 'k')}; GET b", "1"),
        (f"{script(INCR_B, 'k')}; {script('return redis.call([[INCR]], KEYS[1])', 'b')}", 2),
        (f"{script(INCR_B, 'k')}; SET b 5; GET b", "5"),
        (f"{script(INCR_B, 'k', '{k}x')}; GET b", "1"),
        (f"EVALSHA {digest_of(INCR_B.encode()).decode()} 1 k; GET b", "1"),
        ("FCALL count 1 k; GET b", "1"),
    ],
)
def test_no_later_command_overtakes_the_first_run_of_a_script_on_keys_that_it_does_not_name(pipeline, reply):
    cluster, library = Racing(5), f"#!lua name=lib\nredis.register_function('count', function() {INCR_B} end)"
    ask = cluster.client(cluster.others[0])
    ask(f"SCRIPT LOAD {quote(INCR_B)}; FUNCTION LOAD {quote(library)}")
    assert (ask(f"INCR x; {pipeline}"), ask("GET b")) == (reply, str(reply))


def test_nor_that_of_a_script_which_only_reads_or_has_stayed_in_its_group_so_far():
    ask = Racing(5).client()
    line = script("return redis.call('GET', redis.call('GET', KEYS[1]) or KEYS[1])", "a").replace("EVAL", "EVAL_RO")
    assert (ask(line), ask("MSET a b b old")) == (None, "OK")
    replies = []
    ask.session.client.transport.write = lambda data, write=ask.session.client.transport.write: (
        replies.append(data),
        write(data),
    )
    ask(f"{line}; SET b new")
    assert parsed(b"".join(replies)) == ["old", "OK"]


def test_scripts_on_the_keys_that_they_name_run_side_by_side():
    cluster = Racing(5)
    ask, source = cluster.client(), "return redis.call('INCR', KEYS[1])"
    ask(script(source, "a"))
    ask.start(says(f"INCR x; {script(source, 'a')}; {script(source, 'b')}"))
    cluster.until(lambda: ask.session.client.order.updating == {b"a", b"b"})


def test_what_a_script_draws_is_what_it_stores():
    ask = Racing(7).client()
    ask("SADD pool " + " ".join(map(str, range(100))))
    source = (
        "local drawn = {redis.call('SPOP', 'pool'), redis.call('XADD', 'log', '*', 'f', 'v'),"
        " tostring(math.random(1000000)), redis.call('TIME')[2]} redis.call('RPUSH', 'drawn', unpack(drawn)) return drawn"
    )
    drawn = ask(script(source))
    assert ask("LRANGE drawn 0 -1") == drawn
    assert (ask("SCARD pool"), ask(f"SISMEMBER pool {drawn[0]}"), ask("XRANGE log - +")[0][0]) == (99, 0, drawn[1])


@pytest.mark.parametrize("count", [3, 7])
@pytest.mark.parametrize("is_checked", [True, False])
def test_of_two_scripts_that_each_read_what_the_other_writes_only_one_goes_ahead(count, is_checked, monkeypatch):
    if not is_checked:
        monkeypatch.setattr(
            ParticipantVoting, "prepare", lambda voting, locked, _, go=ParticipantVoting.prepare: go(voting, locked, [])
        )
    cluster, source = Racing(count), "return redis.call('EXISTS', KEYS[2]) == 0 and redis.call('INCR', KEYS[1]) or 0"
    races = (
        cluster.race([says(script(source, f"a{n}", f"b{n}")), says(script(source, f"b{n}", f"a{n}"))])
        for n in range(12)
    )
    assert ({sum(each.reply for each in race) for race in races} == {1}) == is_checked


@pytest.mark.parametrize("count", [3, 7])
def test_a_key_that_is_only_read_keeps_nobody_waiting(count, monkeypatch):
    cluster, due, source = Racing(count), [], "return redis.call('INCRBY', KEYS[1], redis.call('GET', KEYS[2]))"
    cluster.client()("SET shared 2")
    cluster.run()
    monkeypatch.setattr(Attempt, "commit", lambda *given, commit=Attempt.commit: wait(due.append) or commit(*given))
    clients = cluster.start(
        [says(script(f"{source} -- {number}", f"own{number}", "shared")) for number in range(5)], cluster.nodes[:1]
    )
    cluster.until(lambda: len(due) == 5)
    cluster.due[cluster.nodes[0].id] += due
    assert [each.reply for each in cluster.finish(clients)] == [2] * 5


@pytest.mark.parametrize("is_pipeline", [False, True])
def test_scripts_that_wait_for_one_key_commit_together_and_a_limit_refuses_only_its_own(is_pipeline, monkeypatch):
    cluster, commits = Racing(3), []
    source = "local n = redis.call('INCR', KEYS[1]) redis.call('SET', KEYS[2] == 'bad' and string.rep('k', 20000) or KEYS[2], n)"
    monkeypatch.setattr(Attempt, "commit", lambda *given, commit=Attempt.commit: commits.append(commit(*given)))

    def send(*keys):
        lines = [script(source, "count", key) for key in keys]
        return cluster.race([says(";".join(lines))] if is_pipeline else map(says, lines), cluster.nodes[:1])

    send("first")
    send(*"abcdefgh")
    assert len(commits) <= 3 and sorted(cluster.client()("MGET a b c d e f g h")) == [*"23456789"]
    assert "has changed nothing" in send("x", "y", "bad")[-1].reply
    assert sorted(cluster.client()("MGET x y count")) == ["10", "11", "11"] and is_clean(cluster)


@pytest.mark.parametrize(
    "add",
    ["ZADD k " + " ".join(f"1 m{n}" for n in range(2_000)), "SADD k " + " ".join(f"m{n}" for n in range(2_000))],
    ids=["zset", "set"],
)
def test_an_intersection_fetches_no_large_operand(add, monkeypatch):
    cluster = Racing(7)
    ask = cluster.client(next(node for node in cluster.nodes if node not in cluster.owners))
    ask(f"{add}; ZADD friends 5 m7 5 nobody")
    monkeypatch.setattr(used_groups.UsedGroups, "_whole", lambda *_: pytest.fail("it has travelled"))
    assert ask("WATCH w; MULTI; ZINTERSTORE ranks 2 friends k; ZSCORE ranks m7; EXEC") == [1, "6"]


def test_a_step_that_comes_while_another_one_locks_sees_a_set_that_has_ended():
    scene, source = Scene(3, FAST), "redis.call('INCR', KEYS[2]) return redis.call('INCR', KEYS[1])"
    first, second = Connection(scene.node("a")), Connection(scene.node("a"))
    first.session.receive(line := encoded(script(source, "x", "y")))
    scene.command("tick", "5")
    scene.command("hold", "bc>a")
    first.session.receive(line)
    scene.command("tick", "5")
    scene.command("drop", "b>a", "Write")
    assert scene.command("b>", "SET x 100") == ["b< OK"]
    second.session.receive(line)
    scene.command("deliver")
    scene.command("tick", "100")
    assert parsed(second.output)[0] > 100


def test_a_move_in_parts_takes_its_copy_back_if_its_source_refuses(monkeypatch):
    def ask(view, key, *given, go_on=PlanView.ask):
        if key == b"jobs":
            raise QuorumNotReached(2, 1)
        return go_on(view, key, *given)

    client = Racing(3).client()
    monkeypatch.setattr(PlanView, "ask", ask)
    assert client("RPUSH jobs x; RW.AT one LMOVE jobs taken LEFT RIGHT").startswith("-NOQUORUM")
    assert (client("LLEN jobs"), client("LLEN taken")) == (1, 0)


SET_UP = (
    "SET s 1; SET t 2; RPUSH l a b; RPUSH m c; SADD x 1 2; SADD y 2 3; ZADD z 1 a 2 b; ZADD w 5 b; PFADD p a; PFADD q b;"
    " XADD e 1-1 f v"
)
SEVERAL = [
    "MGET s t l nothing", "EXISTS s t nothing s", "TOUCH s t", "DEL s t nothing", "UNLINK l x", "MSET s 3 new 4",
    "MSETNX new 1 other 2", "MSETNX new 1 s 2", "RENAME s new", "RENAME l m", "RENAME nothing s", "RENAMENX s t",
    "COPY z new", "COPY z w REPLACE", "LMOVE l m LEFT RIGHT", "RPOPLPUSH l new", "RPOPLPUSH l s", "BLMOVE nothing l LEFT LEFT 0",
    "LMPOP 3 nothing l m LEFT COUNT 2", "BZPOPMIN nothing z 0", "SMOVE x y 1", "SMOVE x s 1", "SINTERCARD 2 x y", "SDIFF x y",
    "SINTERSTORE new x y", "ZUNIONSTORE new 2 z w", "ZINTER 2 z w WITHSCORES", "ZDIFFSTORE z 2 z w", "ZRANGESTORE new z 0 0",
    "BITOP XOR new s t", "PFMERGE new p q", "PFCOUNT p q", "LCS s t", "XREAD STREAMS e nothing 0 0", "SUNION x s",
]  # fmt: skip
KEYS = {"s", "t", "l", "m", "x", "y", "z", "w", "p", "q", "e", "new", "other", "nothing"}


@pytest.mark.parametrize("line", SEVERAL)
def test_a_command_on_several_groups_does_what_it_does_on_one(line):
    ask = Racing(3).client()

    def outcome(tag):
        def named(text):
            return " ".join(tag + each if each in KEYS else each for each in text.replace(";", " ; ").split())

        ask(named(SET_UP))
        reply = ask(f"{script('return redis.pcall(unpack(ARGV))')} {named(line)}")
        return str([reply, *(ask(f"DUMP {tag}{key}") for key in sorted(KEYS))]).replace(tag, "")

    assert outcome("apart:") == outcome("{together}")


def test_of_several_msetnx_one_succeeds():
    cluster = Racing(7)
    history = cluster.race([says(f"MSETNX a {n} b {n} c{n} {n}") for n in range(5)])
    (winner,) = [str(at) for at, each in enumerate(history) if each.reply == 1]
    assert cluster.client()("MGET a b") == [winner, winner] and cluster.client()("EXISTS c0 c1 c2 c3 c4") == 1


def test_exec_runs_only_if_no_watched_key_has_changed():
    cluster = Racing(7)
    ask, other = cluster.client(), cluster.client()
    assert ask("WATCH a b; MULTI; SET c 1; INCR d; PING; EXEC") == ["OK", 1, "PONG"]
    assert (ask("WATCH a b"), other("SET b 1"), ask("MULTI; SET c 2; INCR d; EXEC")) == ("OK", "OK", None)
    assert ask(f"WATCH a; MULTI; {script('return redis.call([[INCR]], [[d]])', 'a')}; EXEC") == [2]
    assert ask("MGET c d") == ["1", "2"] and is_clean(cluster)


def test_watch_reads_its_groups_side_by_side():
    cluster = Racing(3)
    ask, other = cluster.client(node := cluster.nodes[0]), cluster.client()
    keys = " ".join(f"key{at}" for at in range(100))
    before = node.peers.last_id
    assert ask(f"WATCH {keys}") == "OK"
    assert node.peers.last_id - before < 20, "their requests share frames"
    assert (other("SET key99 1"), ask("MULTI; SET c 1; EXEC")) == ("OK", None)
    assert ask(f"WATCH {keys}; MULTI; SET c 1; EXEC") == ["OK"]


def test_a_watch_that_fails_for_some_groups_fails_the_next_exec_only():
    cluster = Racing(5)
    ask, keys = cluster.client(cluster.nodes[0]), " ".join(f"key{at}" for at in range(40))
    cluster.frozen = {node.id for node in cluster.nodes[3:]}
    assert ask(f"RW.AT strong WATCH {keys}").startswith(("-NOQUORUM", "-TRYAGAIN"))
    cluster.frozen = set()
    cluster.until(lambda: all(one.is_up(other.id) for one, other in permutations(cluster.nodes, 2)))
    assert ask("MULTI; SET c 1; EXEC") is None
    assert ask("MULTI; SET c 1; EXEC") == ["OK"]


def test_an_error_keeps_the_earlier_changes_and_a_limit_keeps_none(monkeypatch):
    cluster = Racing(7)
    ask = cluster.client()
    assert "WRONGTYPE" in ask(script("redis.call('SET', 'a', 1) redis.call('SET', 'b', 1) redis.call('LPOP', 'a')"))
    assert ask("MGET a b") == ["1", "1"]
    reply = ask(script("redis.call('DEL', 'a') redis.call('GET', 'b') redis.pcall('SETRANGE', 'c', 99999999, 'x')"))
    assert "has changed nothing" in reply
    monkeypatch.setattr(used_groups, "GROUPS_MAX", 5)
    assert "may use 5 groups" in ask(script("for n = 1, 6 do redis.call('SET', 'key' .. n, 1) end"))
    assert ask("EXISTS a key1") == 1 and is_clean(cluster)


def test_no_decision_shows_as_a_key():
    ask = Racing(5).client()
    assert ask("MSETNX a 1 b 2") == 1
    assert (sorted(ask("KEYS *")), ask("DBSIZE")) == (["a", "b"], 2)


def test_the_cluster_port_refuses_as_redis_cluster_does():
    ask = Racing(5).client()
    ask.session.client.profile.on_cluster_port = True
    assert {
        ask(line).split()[0]
        for line in (script("redis.call([[GET]], [[a]]) redis.call([[GET]], [[b]])"), "WATCH a b", "MSETNX a 1 b 2")
    } == {"-CROSSSLOT"}


def test_a_script_lists_the_keys_of_all_groups_with_its_own_changes():
    ask = Racing(5).client()
    ask("MSET lock:1 1 lock:2 1 other 1; SADD lock:set a")
    changes = "redis.call('DEL', 'lock:1') redis.call('SET', 'lock:3', 1)"
    assert sorted(ask(script(f"{changes} return redis.call('KEYS', 'lock:*')"))) == ["lock:2", "lock:3", "lock:set"]
    assert ask(script("return redis.call('SCAN', 0, 'MATCH', 'lock:*', 'TYPE', 'set')")) == ["0", ["lock:set"]]
    assert ask(script("return redis.call('DEL', unpack(redis.call('KEYS', 'lock:*')))")) == 3


def test_two_opposite_transfers_do_not_wait_for_ever():
    cluster = Racing(3)
    cluster.client()("MSET a 100 b 100")
    history = cluster.race([says(transfer("a", "b")), says(transfer("b", "a"))])
    assert [each.reply for each in history] == [1, 1] and cluster.now_ms > 1_000 and is_clean(cluster)


def test_other_updates_wait_for_a_long_step_without_an_error(monkeypatch):
    cluster, due = Racing(5), []
    monkeypatch.setattr(Attempt, "commit", lambda *given, commit=Attempt.commit: wait(due.append) or commit(*given))
    (long,) = cluster.start([says("MSETNX a 1 b 1")])
    cluster.until(lambda: due)
    monkeypatch.undo()
    others = cluster.start([*[says("INCR a") for _ in range(5)], says(total("a", "b"))])
    cluster.until(lambda: cluster.now_ms > long.history[0].began + 5_000)
    cluster.due[cluster.nodes[0].id] += due
    *counts, summed = (each.reply for each in cluster.finish([long, *others]))
    assert sorted(counts) == [1, 2, 3, 4, 5, 6] and 2 <= summed <= 7


@pytest.mark.parametrize(
    ("first", "there", "back", "count"),
    [
        ("RPUSH a x", "LMOVE a b LEFT LEFT", "BRPOPLPUSH b a 0", "LLEN"),
        ("SADD a x", "SMOVE a b x", "SMOVE b a x", "SCARD"),
        ("SET a x", "RENAME a b", "RENAME b a", "EXISTS"),
    ],
)
def test_what_moves_is_always_in_one_of_its_keys(first, there, back, count):
    cluster, counting = Racing(7), script(f"return redis.call('{count}', 'a') + redis.call('{count}', 'b')")
    cluster.client()(first)
    history = cluster.race([says(*[there, back] * 4), says(*[counting] * 12), says(*[counting] * 12)])
    assert {each.reply for each in history if each.line == counting} == {1}
    assert not any(str(each.reply).startswith("-") for each in history)


@pytest.mark.parametrize("seed", range(2))
def test_in_an_atomic_bucket_no_mget_sees_half_of_anything(seed):
    cluster = Grouped("tagged", 7, seed, rules="ATOMIC yes")
    writes = ["MSET a 1 b 1", "MULTI; INCR a; INCR b; EXEC", "DEL a b", f"MULTI; INCR a; {script(INCR_B, 'a')}; EXEC"]
    *changes, seen = cluster.racing([*writes, "MGET a b", "MGET a b"], 5)
    assert all(a == b for a, b in [*seen, *changes[1], *changes[3]])
    assert set(changes[0]) == {"OK"} and set(changes[2]) <= {0, 2}
    assert "atomic" in cluster.ask("RW.BUCKET SHOW 1") and "atomic" not in cluster.ask("RW.BUCKET SET 1 ATOMIC no")


def test_without_a_majority_what_is_new_is_refused_and_the_rest_goes_on():
    cluster = Racing(3)
    ask = cluster.client(alone := cluster.nodes[0])
    ask("RPUSH from x")
    cluster.run()
    cluster.split(alone)
    assert {ask(line).split()[0] for line in ("MSETNX a 1 b 2", script(INCR_B + " + redis.call('INCR', 'a')"))} == {
        "-NOQUORUM"
    }
    assert ask("RW.CONSISTENCY one; MULTI; INCR a; INCR b; EXEC") == [1, 1] and ask("RPOPLPUSH from to") == "x"


def test_a_step_on_many_groups_is_whole_or_absent():
    cluster, writes = Racing(3), "for n = 1, 150 do redis.call('SET', 'key' .. n, ARGV[1]) end"
    ask = cluster.client()
    assert ask(f"{script(writes)} first") is None
    assert "changed nothing" in ask(script(f"{writes} redis.call('SETRANGE', 'key0', 1e8, 'x')") + " second")
    cluster.until(lambda: is_clean(cluster))
    assert set(ask("MGET " + " ".join(f"key{n}" for n in range(1, 151)))) == {"first"}


@pytest.mark.parametrize("removed", ["claim", "claim job"])
def test_a_plain_multi_releases_a_claim_after_its_other_commands(removed):
    """arq ends a job so. A worker that finds no claim, and then the job in the queue, would take it again."""
    cluster, taken = Racing(5), []

    def look():
        while (yield "EXISTS claim"):
            pass
        taken.append((yield "ZSCORE queue job"))

    for _ in range(12):
        cluster.client()("SET claim 1; ZADD queue 1 job")
        others = [says(*["ZINCRBY queue 1 other"] * 2) for _ in range(3)]
        cluster.race([*others, says(f"MULTI; ZREM queue job; DEL {removed}; EXEC"), look()])
    assert taken == [None] * 12
