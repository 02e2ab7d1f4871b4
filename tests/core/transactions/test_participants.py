"""R17: the groups that one node holds are locked, checked and committed together."""

from itertools import count

import pytest
from tests.core.replacing import FAST
from tests.core.transactions.bank import Bank
from tests.core.transcript import Scene
from tests.server.fake import Connection
from tests.server.racing import Racing, encoded, parsed, says, script

from ringwise.core.peers.messages import StepVote
from ringwise.core.peers.refusals import BEHIND
from ringwise.core.transactions.coordinator import Attempt
from ringwise.core.transactions.voter import Voter
from ringwise.core.transactions.voting import ParticipantVoting

KINDS = (
    "AcquireLease",
    "PrepareStep",
    "StepQuestions",
    "LockGroups",
    "AcceptStep",
    "Write",
    "UnlockGroups",
    "ParticipantRequest",
)
COUNT_ALL = "for _, key in ipairs(KEYS) do redis.call('INCR', key) end return #KEYS"
ADD = "return redis.call('INCRBY', KEYS[1], redis.call('GET', KEYS[2]))"
ONE_MORE = "local seen = redis.call('GET', KEYS[2]) or 0 redis.call('SET', KEYS[1], seen + 1) return seen + 0"
TWO_ROUND_TRIPS = ["b>a LockGroups", "b>a AcceptStep", "b>a UnlockGroups", "b>c Write"]


def messages(output):
    return [each for each in output if each[1] == ">"]


def during(first, line, nodes=3):
    """A cluster for each number of messages that b has exchanged for the line."""
    for hops in count():
        scene = Scene(nodes, FAST)
        scene.command("b>", first)
        scene.send("b", line)
        for _ in range(hops):
            scene.hop()
        if scene.output:
            assert hops > 3
            return
        yield scene


@pytest.fixture
def scene():
    scene = Scene(3, FAST)
    scene.command("a>", "SET k 5")
    scene.command("trace", *KINDS)
    return scene


@pytest.mark.parametrize("groups", [2, 90])
def test_the_messages_do_not_grow_with_the_groups(scene, groups):
    output = scene.command("b>", script(COUNT_ALL, *[f"key{at}" for at in range(groups)]))
    assert messages(output) == TWO_ROUND_TRIPS and f"b< {groups}" in output
    assert scene.command("show", "key1") == ["a: 1", "b: 1", "c: 1"]


def test_very_many_groups_take_several_frames(scene):
    keys = [f"key{at}" for at in range(450)]
    output = scene.command("b>", script(COUNT_ALL, *keys)) + scene.command("tick", "100")
    assert {*messages(output)} == {*TWO_ROUND_TRIPS, "b>a Write"} and output.count("b>a LockGroups") == 4
    assert scene.command("c>", "EXISTS", *keys)[-1] == "c< 450"
    assert not any(node.steps.acceptor.pending_slots() or node.replication.granter.names for node in scene.nodes)


def test_calls_of_one_script_commit_together(scene):
    scene.send_in_one_turn("b", [script(ADD, f"user{at}", "k") for at in range(5)])
    output = scene.command("deliver")
    assert messages(output) == TWO_ROUND_TRIPS and output.count("b< 5") == 5


def test_none_of_them_waits_for_the_key_of_another(scene):
    scene.command("hold", "a>c")
    scene.command("c>", "INCR user0")
    scene.send_in_one_turn("b", [script(ADD, f"user{at}", "k") for at in range(3)])
    assert scene.command("trace") == ["b< 5", "b< 5"]
    assert scene.command("deliver") == ["c< 1", "b< 6"]


def test_readers_of_a_key_do_not_wait_for_each_other(scene):
    scene.command("hold", "a>c")
    assert scene.command("c>", script(ADD, "first", "k")) == ["c>a LockGroups"]
    assert "b< 5" in scene.command("b>", script(ADD, "second", "k"))
    assert "c< 5" in scene.command("deliver")


@pytest.mark.parametrize("name", "ab")
def test_a_key_on_the_disk_is_loaded(scene, name):
    scene.command("unload", name)
    output = scene.command("b>", script(ADD, "sum", "k")) + scene.command("load", name)
    assert messages(output) == TWO_ROUND_TRIPS and "b< 5" in output


@pytest.mark.parametrize("name", "abc")
def test_a_plain_set_is_not_lost_whenever_it_comes(name):
    for scene in during("MSET k 5 j 1", script(ADD, "k", "j")):
        output = scene.command(f"{name}>", "SET k 100") + scene.command("tick", "100")
        value = 101 if "b< 101" in output else 100
        assert value == 101 or "b< 6" in output
        assert scene.command("show") == [f"{each}: {value}" for each in "abc"]


def test_a_voter_that_is_asked_again_for_the_decision_gets_the_changes(monkeypatch):
    def is_behind_once(_holder, message, _chunk):
        monkeypatch.undo()
        scene.do_hold("a>b")
        return StepVote(message.id, BEHIND)

    scene = Scene(3, FAST)
    monkeypatch.setattr(scene.node("a").steps.acceptor, "_vote_on_all", is_behind_once)
    scene.command("hold", "b>c")
    assert not scene.command("b>", "MULTI; SET x 1; SET y 1; EXEC") + scene.command("tick", 3 * FAST.hedge_ms)
    assert scene.command("deliver", "a>b") == ["b< [OK, OK]"]
    assert scene.command("show", "x")[:2] == ["a: 1", "b: 1"]


def test_calls_that_come_apart_commit_together_after_a_slow_commit(scene):
    scene.command("hold", "a>b")
    scene.send_in_one_turn("b", [script(COUNT_ALL, *[f"{name}{at}" for at in range(50)]) for name in "xy"])
    assert (scene.command("tick", 80) + scene.command("deliver")).count("b< 50") == 2
    assert not any(scene.command("b>", script(COUNT_ALL, f"{name}1", f"{name}2")) for name in "uv")
    output = scene.command("tick", 20)
    assert output.count("b>a LockGroups") == 1 and output.count("b< 2") == 2


def sees_a_missed_write(scene):
    scene.command("drop", "a>b", "Write")
    scene.command("a>", "SET k 7")
    return "b< 7" in scene.command("b>", script(ADD, "sum", "k"))


def test_a_stale_copy_is_found(scene):
    assert sees_a_missed_write(scene)


def test_it_is_not_without_the_comparison(scene, monkeypatch):
    monkeypatch.setattr(Voter, "_is_filling", lambda *_: True)
    assert not sees_a_missed_write(scene)


@pytest.mark.parametrize("checks_again", [True, False])
def test_three_steps_cannot_each_miss_the_write_of_the_next(scene, checks_again, monkeypatch):
    partners = {scene.ids[one]: scene.ids[other] for one, other in ("ab", "bc", "ca")}
    monkeypatch.setattr(ParticipantVoting, "voters_of", lambda part, _slot: (partners[part._shared.peers.me],))
    if not checks_again:
        monkeypatch.setattr(ParticipantVoting, "_compare_here", lambda *_: None)
    for name, keys in zip("abc", ("yx", "zy", "xz"), strict=True):
        scene.send(name, script(ONE_MORE, *keys))
    seen = [each[3:] for each in scene.command("trace") + scene.command("tick", "500")]
    assert len(seen) == 3 and (seen != ["0"] * 3) is checks_again


@pytest.mark.parametrize("nodes", [3, 5])
def test_nodes_take_turns_on_contended_groups(nodes, monkeypatch):
    cluster, runs, keys = Racing(nodes), [], [f"queue{at}" for at in range(8)]
    monkeypatch.setattr(Attempt, "begin_run", lambda each, begin=Attempt.begin_run: runs.append(each) or begin(each))
    history = cluster.race([says(*[script(COUNT_ALL, *keys)] * 10) for _ in range(4 * nodes)])
    assert {each.reply for each in history} == {8} and cluster.client()("GET queue7") == str(len(history))
    assert len({*runs}) < len(history)


@pytest.mark.parametrize(("nodes", "fault", "level"), [(3, "hold b", "one"), (5, "cut bde", "quorum")])
def test_an_update_without_a_lease_gets_a_dot_of_its_own(nodes, fault, level):
    for scene in during("INCR k", script(COUNT_ALL, "k", "j"), nodes):
        for line in (fault, f"b> RW.AT {level} INCRBY k 100", "tick 20", "heal", "deliver", "tick 3000"):
            scene.command(*line.split())
        assert scene.command("a>", "RW.AT all MGET k j") in (["a< [102, 1]"], ["a< [101, nil]"])


def test_it_is_ordered_with_the_steps_of_its_node():
    for scene in during("RPUSH k 1 2", "LMOVE k j LEFT LEFT"):
        assert sorted(scene.command("b>", "RW.AT one LPOP k")) == ["b< 1", "b< 2"]


def test_the_third_owner_of_a_decision_gets_no_foreign_key():
    scene, keys = Scene(5, FAST), [f"key{at}" for at in range(30)]
    scene.command("drop", "b>a", "AcceptStep")
    for _ in range(4):
        assert scene.command("b>", script(COUNT_ALL, *keys)) + scene.command("tick", "1500") == ["b< 30"]
    assert {len(scene.command("show", key)) for key in keys} == {3}


@pytest.mark.parametrize("command", ["GET", "GETDEL"])
def test_a_key_that_expires_before_the_locks_is_a_conflict(command):
    scene = Scene(3, FAST)
    scene.command("a>", "SET x old; SET lease me PX 10")
    scene.command("hold", "b>*")
    scene.command(
        "b>", script(f"return redis.call('{command}', 'lease') and redis.call('SET', 'x', 'new')", "lease", "x")
    )
    scene.command("tick", "20")
    assert scene.command("c>", script("return redis.call('MGET', 'lease', 'x')", "lease", "x")) == ["c< [nil, old]"]
    assert scene.command("deliver") + scene.command("tick", "500") == ["b< nil"]


def test_a_flush_keeps_no_client_waiting():
    for scene in during("MSET k 5 j 1", script(COUNT_ALL, "k", "j")):
        scene.do_hold("b>*")
        output = scene.command("a>", "FLUSHALL") + scene.command("deliver") + scene.command("tick", "200")
        assert {"b< 2", "b< -UNKNOWN"} & {*output}
        assert scene.command("c>", "MGET k j") in (["c< [1, 1]"], ["c< [nil, nil]"])


def test_the_round_trips_for_keys_of_other_nodes_do_not_grow_when_a_script_is_known():
    scene, hops = Scene(5, FAST), []
    for _ in range(2):
        scene.send("b", script(COUNT_ALL, *[f"key{at}" for at in range(90)]))
        hops.append(0)
        while not scene.output:
            scene.hop()
            hops[-1] += 1
        assert scene.output.pop() == "b< 90"
        scene.command("tick", 30)
    assert hops[1] <= hops[0] < 60


def sent_for(scene, groups, first=""):
    """Returns the number of messages, apart from the writes, which follow the sets of owners as those of an MSET do."""
    scene.command("trace", *{*KINDS} - {"Write"})
    line = "; ".join(f"INCR key{groups}:{at}" for at in range(groups))
    output = scene.command("b>", f"{first} MULTI; {line}; EXEC")
    for _ in range(20):
        for store in scene.stores:
            store.sync()
        output += scene.command("deliver")
    assert f"b< {[1] * groups}" in output
    return len(messages(output))


@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize(
    "kind",
    [
        "a> PING",
        "disk a slow, disk b slow",
        "a> CONFIG SET notify-keyspace-events KEA, c> PSUBSCRIBE __keyevent@1__:del",
        "a> RW.BUCKET SET 1 LEVEL linearizable",
        "a> RW.BUCKET SET 1 ENGINE memory MAX_MB 8",
        "a> RW.BUCKET SET 1 N 5",
    ],
)
def test_no_kind_of_bucket_pays_for_each_group(nodes, kind):
    scene = Scene(nodes, FAST)
    for line in (*kind.split(", "), "tick 1000"):
        assert not any("< -" in each for each in scene.command(*line.split()))
    assert sent_for(scene, 100, "SELECT 1;") < 10 * nodes


def test_nor_do_several_data_centres():
    assert sent_for(Scene(6, FAST, ("east", "west")), 100) < 40


def test_keys_that_expire_all_the_time_do_not_starve_a_slow_transaction():
    cluster, keys = Racing(5, turn_ms=2), [f"lease{at}" for at in range(100)]
    now_ms = cluster.wall_ms
    cluster.client()("; ".join(f"SET {key} v PXAT {now_ms + 20 * at}" for at, key in enumerate(keys)))
    assert cluster.client()(f"MULTI; INCR runs; EXISTS {' '.join(keys)}; EXEC")[1] > 20
    assert 0 < sum(node.transactions.repeated for node in cluster.nodes) < 5


def test_a_lock_without_changes_that_ends_early_aborts_its_transaction():
    bank, source = Bank(), "redis.call('INCR', KEYS[2]) return redis.call('PEXPIRE', KEYS[1], 9999)"
    bank.command("a>", "PEXPIRE k 10")
    bank.command("tick", 20)
    coordinator = bank.lock_only_k(bank.line(source))
    bank.command(
        "cut", f"{coordinator}>" + next(name for name in "abc" if bank.node(name).across_groups.participants.leases)
    )
    bank.command("tick", 10)
    assert bank.command("a>", bank.line(ONE_MORE)) == ["a< 0"]
    assert bank.command("deliver") + bank.command("tick", 200) == [f"{coordinator}< 1"]


def test_its_events_follow_those_of_a_write_that_it_has_seen():
    bank = Bank()
    bank.command("a>", "CONFIG SET notify-keyspace-events KA")
    subscriber = Connection(bank.node("a"))
    bank.due[bank.ids["a"]].append(lambda: subscriber.session.receive(encoded("SUBSCRIBE __keyspace@0__:k")))
    bank.command("tick", 200)
    source = "redis.call('INCR', KEYS[2]) return redis.call('DEL', 'k')"
    bank.send(bank.roles["the coordinator"], script(source, "{k}x", bank.other))
    while not bank.node("a").across_groups.participants.leases:
        bank.hop()
    bank.do_hold("bc>a")
    for line in ("a> SET k 7", "deliver", "tick 50"):
        bank.command(*line.split())
    assert [each[-1] for each in parsed(subscriber.output)[1:]] == ["set", "del"]


@pytest.mark.parametrize("order", [1, -1])
def test_the_lock_of_a_contended_group_ends_when_that_one_is_stored(order):
    bank = Bank()
    node = bank.node(name := bank.roles["the coordinator"])
    node.transactions.contended.note(node.bucket, [b"k"])
    bank.send(name, "MULTI; INCR {}; INCR {}; EXEC".format(*["k", bank.other][::order]))
    while not node.transactions.locking.leases:
        bank.hop()
    while node.transactions.locking.leases:
        bank.hop()
    assert not any(bank.node(each).steps.acceptor.pending_slots() for each in "abc")
    assert any(bank.node(each).steps.acceptor.pending_slots() for each in bank.other_owners)
    assert bank.command("deliver") == [f"{name}< {[101, 1][::order]}"]
