"""What becomes of a step that waits for its key, or meets trouble while it runs (R11, R20). Its client always gets an answer."""

import pytest
from msgspec import msgpack
from tests.core.nodes import Heard
from tests.core.rebalancing.moves import FORGETFUL, KEY, SLOT
from tests.core.replacing import FAST, LIVE
from tests.core.transcript import Scene

from ringwise.core.consistency import LINEARIZABLE, QUORUM
from ringwise.core.data.collections import collection_sync
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import storage_key
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.errors import Abandoned, Overloaded, RecordDamaged, Refused
from ringwise.core.local.locked_groups import lock_name
from ringwise.core.operations.table import READ
from ringwise.core.peers.messages import WATCH, AcquireLease, EndLock, GroupLock, ParticipantRequest, TakeLock
from ringwise.core.updates import updates

ROW = LIVE.row_key(KEY)
WAITING_MAX = 10_000
LIMIT = 1 << 25


def members(count, size=200):
    return " ".join(f"{number:0{size}}" for number in range(count))


@pytest.fixture
def scene():
    return Scene(3, FORGETFUL)


def play(scene, *lines):
    return [output for line in lines for output in scene.command(*line.split())]


def tell(scene, name, message):
    """A node gets a message of c, and its answer is lost."""
    sender, receiver = scene.ids["c"], scene.ids[name]
    way_back = scene.back[sender, receiver]
    scene.node(name).receive(way_back, message)
    scene.step(scene.node(name))
    way_back.take()
    return play(scene, "tick 0")


def lock(scene):
    scene.command("drop", "a>c", "LockStands")
    return tell(scene, "a", TakeLock(1, b"decision", GroupLock({lock_name(ROW)}, {lock_name(ROW)}, False)))


def keep_back(scene):
    """A script of c lists all keys, and is in its third round (R17)."""
    for number in 0, 2:
        asked = msgpack.encode([b"*", scene.node("a").topology.epoch, number])
        tell(scene, "a", ParticipantRequest(number + 1, 0, WATCH, b"decision", commands=asked))


# -- limits


@pytest.mark.parametrize("is_locked", [False, True])
def test_only_so_many_steps_wait_for_a_key(scene, is_locked):
    if is_locked:
        lock(scene)
    heard = Heard()
    for index in range(WAITING_MAX + 1):
        scene.node("a").update(KEY, "increment", (b"1",), QUORUM, heard, index)
    assert {index: type(error) for index, (_, error) in heard.outcomes.items()} == {WAITING_MAX: Overloaded}
    if is_locked:
        assert play(scene, "tick 0", "b> GET k") == ["b< nil"]


def test_a_step_that_is_refused_behind_a_lock_does_not_run_later(scene, monkeypatch):
    monkeypatch.setattr(updates, "WAITING_MAX", 1)
    lock(scene)
    heard = Heard()
    for index in range(2):
        scene.node("a").update(KEY, "increment", (b"1",), QUORUM, heard, index)
    assert type(heard.outcomes[1][1]) is Overloaded
    monkeypatch.undo()
    tell(scene, "a", EndLock(b"decision"))
    assert play(scene, "b> GET k") == ["b< 1"]


@pytest.mark.parametrize(("count", "size", "writes"), [(200, 1, 1), (300, 1, 2), (3, 50_000, 2), (2, 200_000, 2)])
def test_a_lease_takes_a_limited_number_of_steps_and_bytes(scene, count, size, writes):
    heard = Heard()
    for index in range(count):
        scene.node("a").update(KEY, "set_add", (LIMIT, b"%0*d" % (size, index)), QUORUM, heard, index)
    assert play(scene, "trace Granted").count("b>a Granted") == writes
    assert [(index, outcome) for index, (outcome, _) in heard.outcomes.items()] == [
        (n, "updated") for n in range(count)
    ]
    assert play(scene, "trace", "b> SCARD k") == [f"b< {count}"]


def test_an_abandoned_step_leaves_the_queue_at_the_usual_deadline(scene):
    """R22: others that wait for a leaseholder get one more request timeout."""
    play(scene, "a> INCR k", "unload a", "a> INCR k")
    heard = Heard()
    scene.node("c").update(KEY, "increment", (b"1",), QUORUM, heard, 0)
    heard.is_abandoned = lambda _index: True
    assert play(scene, "c> INCR k", "tick 1100") == [] and not heard.outcomes
    assert play(scene, "tick 100") == [] and type(heard.outcomes[0][1]) is Abandoned
    assert play(scene, "load a") == ["a< 2", "c< 3"]


def test_a_step_that_is_abandoned_while_it_waits_does_not_run(scene):
    scene.node("a").update(KEY, "increment", (b"1",), QUORUM, heard := Heard(), 0)
    heard.is_abandoned = lambda _index: True
    assert play(scene, "a> INCR k") == ["a< 1"] and type(heard.outcomes[0][1]) is Abandoned


# -- locks of transactions, and scripts that list keys


def test_a_step_waits_for_a_lock_and_a_read_does_not(scene):
    lock(scene)
    assert play(scene, "a> MGET k {k}a", "a> INCR k", "a> INCR k") == ["a< [nil, nil]"]
    assert tell(scene, "a", EndLock(b"decision")) == ["a< 1", "a< 2"]


def test_a_lock_waits_only_for_the_steps_from_before_it(scene):
    play(scene, "hold a>b", "b> INCR k", "trace LockStands")
    request = TakeLock(1, b"decision", GroupLock({lock_name(ROW)}, {lock_name(ROW)}, False))
    tell(scene, "b", request)
    assert sorted(play(scene, "b> INCR k", "deliver")) == ["b< 1", "b>c LockStands"]


def test_a_step_that_is_late_behind_a_lock_has_no_effect(scene):
    lock(scene)
    play(scene, "a> INCR k")
    scene.now_ms += 1200  # No timer has stopped its deadline.
    scene.begin(scene.node("a"))
    assert tell(scene, "a", EndLock(b"decision")) == ["a< -TRYAGAIN"]
    assert play(scene, "b> GET k") == ["b< nil"]


def test_an_agreed_step_is_kept_back_for_a_quarter_of_a_timeout(scene):
    keep_back(scene)
    assert play(scene, "a> INCR {k}a", "tick 240") == []
    assert play(scene, "tick 30") == ["a< 1"]


def test_a_step_is_never_kept_back_for_more_than_half_a_timeout(scene):
    keep_back(scene)
    play(scene, "a> INCR {k}a")
    for _ in range(2):
        assert play(scene, "tick 200") == []
        keep_back(scene)
    assert play(scene, "tick 80") == []
    assert play(scene, "tick 50") == ["a< 1"]


def test_a_step_that_a_transaction_may_need_is_not_kept_back(scene):
    keep_back(scene)
    play(scene, "a> INCR {k}a")
    scene.node("a").update(b"{k}a", "read", (), QUORUM, heard := Heard(), 0)
    assert play(scene, "tick 20") == ["a< 1"] and heard.outcomes[0][0] == "updated"


@pytest.mark.parametrize("is_locked", [False, True])
def test_a_subscription_to_events_is_confirmed_after_the_steps_that_wait(scene, is_locked):
    """R13: they have begun without events."""
    play(scene, "a> CONFIG SET notify-keyspace-events EA", "tick 11000", "drop a>c Granted")
    epoch = scene.node("a").topology.epoch
    if is_locked:
        lock(scene)
    else:
        tell(scene, "a", AcquireLease(1, epoch, {ROW: SLOT}, {}, 0))
    assert play(scene, "a> INCR k", "a> SUBSCRIBE __keyevent@0__:del", "tick 20") == []
    assert tell(scene, "a", EndLock(b"decision") if is_locked else AcquireLease(2, epoch, {}, {ROW: b""}, 0)) == [
        "a< 1"
    ]
    assert play(scene, "tick 20") == ["a< [subscribe, __keyevent@0__:del, 1]"]


def test_a_subscription_to_events_is_confirmed_after_a_step_that_waits_for_the_disk(scene):
    play(scene, "a> SET k 0 NX", "a> CONFIG SET notify-keyspace-events EA", "tick 11000", "disk a slow")
    assert play(scene, "a> INCR k", "a> SUBSCRIBE __keyevent@0__:del", "tick 20") == []
    assert play(scene, "disk a ok", "tick 20") == ["a< 1", "a< [subscribe, __keyevent@0__:del, 1]"]


# -- steps that share a lease


@pytest.mark.parametrize("second", ["GETDEL k", "INCR {k}a"])
def test_one_step_that_has_to_be_agreed_makes_all_of_its_lease_so(scene, second):
    scene.do_trace("AcceptStep")
    scene.send_in_one_turn("a", ["INCR k", second])
    assert play(scene, "tick 0") == ["a>b AcceptStep", "a< 1", "a< 1"]


def test_each_step_hears_that_a_fallback_node_has_counted():
    scene, heard = Scene(4, FAST), Heard()
    play(scene, "crash b", "crash c")
    for index in range(2):
        scene.node("a").update(KEY, "increment", (b"1",), QUORUM, heard, index)
    scene.until(lambda: len(heard.outcomes) == 2)
    assert heard.sloppy == {0, 1}


# -- linearizable keys


def test_only_a_condition_in_a_script_makes_its_key_linearizable(scene):
    play(scene, "a> EVAL redis.call('SET','k','1','NX') 1 k", "a> MSET k 2 {k}a 2")
    records = scene.node("b").store.records
    assert is_linearizable(records[ROW]) and not is_linearizable(records[LIVE.row_key(b"{k}a")])


@pytest.mark.parametrize(("name", "level"), [("a", QUORUM), ("d", LINEARIZABLE)])
def test_the_outcome_of_a_step_shows_a_value_until_its_expiry_is_agreed(name, level):
    """R7: the value does not vanish while the reply is made."""
    scene, heard = Scene(4, FORGETFUL), Heard()
    play(scene, "a> SET k v NX PX 100", "tick 80")
    scene.node(name).update(KEY, "read", (), level, heard, 0)
    scene.run()
    _, (_, after) = heard.outcomes[0]
    assert reading.value_of(after, scene.wall_ms + 30) == b"v"


# -- steps that only read


def test_a_change_in_the_turn_of_a_read_takes_a_lease(scene):
    play(scene, "c> MSET {k}a 1 {k}b 1", "trace Granted")
    scene.send_in_one_turn("a", ["MGET {k}a {k}b", "INCR {k}a"])
    output = play(scene, "tick 0")
    assert output == ["b>a Granted", "a< [1, 1]", "a< 2"]


def test_a_read_is_never_abandoned(scene):
    """R22: it hides no later write."""
    scene.node("a").run(b"{k}a", READ, QUORUM, heard := Heard(), 0)
    heard.is_abandoned = lambda _index: True
    scene.run()
    assert heard.outcomes[0][0] == "updated"


# -- long steps


@pytest.mark.parametrize("has_missed", [False, True])
def test_the_step_behind_a_long_one_waits_for_the_next_lease(scene, has_missed):
    play(scene, *["drop a>c Write"] * has_missed, "a> SADD k first", "heal")
    scene.send_in_one_turn("c", [f"SADD k first {members(1500, 4)}", "SADD k first last"])
    assert play(scene, "trace Granted", "tick 100", "trace") == ["a>c Granted", "c< 1500", "a>c Granted", "c< 1"]
    assert play(scene, "a> RW.AT one SCARD k", "c> RW.AT one SCARD k") == ["a< 1502", "c< 1502"]


# -- what a reply rests on


def test_the_members_that_a_step_has_read_reach_w_owners(scene):
    """R2: the write has only the changes of a large collection."""
    play(scene, f"a> SADD k {members(100, 60)}", "drop a>c Write", "a> SADD k missed", "heal", "hold c>a")
    assert play(scene, "a> RW.AT w=3 SADD k missed new") == []
    assert play(scene, "deliver", "c> RW.AT one SMISMEMBER k missed new") == ["a< 1", "c< [1, 1]"]


def test_a_step_is_answered_once_if_both_of_its_writes_fail(scene):
    play(scene, f"a> SADD k {members(100, 60)}", "drop a>c Write")
    assert play(scene, "a> RW.AT w=3 SADD k new", "tick 1200", "a> SADD k next", "tick 50") == ["a< -UNKNOWN", "a< 1"]


# -- trouble


def test_a_mistake_in_one_step_does_not_cost_the_others(scene):
    heard = Heard()
    for index, arguments in enumerate([(b"1",), (), (b"2",)]):
        scene.node("a").update(KEY, "increment", arguments, QUORUM, heard, index)
    assert play(scene, "tick 0", "b> GET k") == ["b< 3"]
    assert [outcome for outcome, _ in heard.outcomes.values()] == ["updated", "failed", "updated"]
    assert type(heard.outcomes[1][1]) is Refused
    assert [reading.value_of(record, scene.wall_ms) for record in heard.outcomes[2][1]] == [b"1", b"3"]


@pytest.mark.parametrize("is_repaired", [False, True])
@pytest.mark.parametrize("where", ["merge", "write"])
def test_steps_that_meet_an_unreadable_page_run_once_or_not_at_all(scene, monkeypatch, where, is_repaired):
    """S4. The first step is refused in its first run, which must not show in its reply."""
    play(scene, f"a> SADD k {members(100 if where == 'write' else 1, 60)}")
    play(scene, *["drop a>c Write"] * (where == "merge"), "a> SADD k second", "heal")
    leaseholder = scene.node("c")
    leaseholder.store.has_lost = lambda _slot, _row_key: is_repaired
    faults = [PageUnreadable("a page cannot be read", storage_key(SLOT, ROW), False)]
    module, name = (versions, "merge") if where == "merge" else (collection_sync, "ready_to_send")
    function, passes = getattr(module, name), [None] * (where == "merge")  # the merge of the read itself

    def fail_once(*given):
        if passes:
            passes.pop()
        elif faults:
            raise faults.pop()
        return function(*given)

    monkeypatch.setattr(module, name, fail_once)
    heard = Heard()
    leaseholder.update(KEY, "increment", (b"1",), QUORUM, heard, 0)
    leaseholder.update(KEY, "set_add", (LIMIT, b"third"), QUORUM, heard, 1)
    assert (
        play(scene, "tick 20", "load c", "tick 100", "b> SISMEMBER k third") == [f"b< {is_repaired:d}"] and not faults
    )
    if is_repaired:
        assert [outcome for outcome, _ in heard.outcomes.values()] == ["failed", "updated"]
    else:
        assert [type(error) for _, error in heard.outcomes.values()] == [RecordDamaged] * 2


@pytest.mark.parametrize("when", ["granted", "read", "first_level"])
def test_a_step_is_refused_if_its_record_cannot_be_loaded(when):
    scene = Scene(3, FORGETFUL, ("x", "x", "y") if when == "first_level" else ("",))
    play(scene, "tick 10", "drop a>c Write", "a> INCR k", "heal")
    scene.node("c").store.load = lambda *_: False  # too many wait for the disk
    if when == "read":
        play(scene, "hold a>c", "c> INCR k", "hold c>a", "deliver a>c", "hold a>c", "deliver c>a", "unload c")
        output = play(scene, "deliver")
    else:
        output = play(scene, "unload c", "c> INCR k" if when == "granted" else "c> RW.AT linearizable INCR k")
    assert output == ["c< -TRYAGAIN"]
    assert play(scene, "a> INCR k") == ["a< 2"]
