"""Steps that meet a start, a backup, a SET or an eviction between their lease and their write (R11, R12, S7, S8)."""

import pytest
from tests.core.consensus.wiretap import STEPS, Wiretap
from tests.core.nodes import DictStore
from tests.server.racing import script


@pytest.mark.parametrize("kind", STEPS)
def test_a_node_proposes_nothing_before_it_has_loaded_its_votes(kind):
    scene, (line, reply) = Wiretap(), STEPS[kind]
    store = scene.node("a").store
    store.slow_walks = True
    assert not scene.play("crash a", "start a", f"a> {line}", "show {k}a")
    store.slow_walks = False
    store.walked()
    assert scene.play("tick 20") == [f"a< {reply}"]


@pytest.mark.parametrize("end", ["deliver", "cut a"])
@pytest.mark.parametrize("kind", STEPS)
def test_a_backup_waits_for_a_proposed_step_until_it_has_ended(kind, end):
    scene, idle = Wiretap(), []
    assert not scene.play("stall a>b AcceptStep", f"a> {STEPS[kind][0]}")
    scene.node("a").steps.keys.pause.begin(lambda: idle.append(True))
    assert not idle
    scene.play(end)
    assert idle


def cache_with_a_chosen_step():
    """Only a has stored the changes of c, which is dead."""
    scene = Wiretap()
    scene.play("a> RW.BUCKET SET 1 ENGINE memory MAX_MB 8", "tick 10", "stall a>c WriteReply", "drop c>b")
    assert not scene.play("c> SELECT 1; MSET {k}a old {k}b old", "crash c")
    return scene


def evict(scene, names, key):
    for node in map(scene.node, names):
        node.store.victims += [row_key for row_key in node.store.records if row_key.endswith(key)]
        scene.step(node)


def test_a_pending_change_does_not_bring_back_a_value_whose_successor_was_evicted():
    scene = cache_with_a_chosen_step()
    assert scene.play("a> SELECT 1; SET {k}a new") == ["a< OK"]
    evict(scene, "ab", b"{k}a")
    assert scene.play("a> SELECT 1; MGET {k}a {k}c") == ["a< [nil, nil]"]


def test_a_pending_change_of_a_cache_is_finished_if_nothing_was_evicted():
    scene = Wiretap()
    scene.play("a> RW.BUCKET SET 1 ENGINE memory MAX_MB 8", "tick 10", "drop c>* AcceptStep")
    assert scene.play("c> SELECT 1; MSET {k}a 1 {k}b 1", "cut c", "heal") == ["c< -UNKNOWN"]
    assert scene.play("c> SELECT 1; MGET {k}a {k}b") == ["c< [1, 1]"]


@pytest.mark.parametrize("kind", STEPS)
def test_no_step_is_proposed_during_a_backup(kind):
    scene, (line, reply) = Wiretap(), STEPS[kind]
    scene.node("a").steps.keys.pause.begin(lambda: None)
    assert not scene.play(f"a> {line}", "show {k}a")
    scene.node("a").steps.keys.pause.end()
    assert scene.play("tick 200") == [f"a< {reply}"]


def appending(kind):
    """Returns the step with an APPEND, whose value competes with that of a SET, in the place of the increment."""
    return STEPS[kind][0].replace("INCRBY", "APPEND").replace("INCR {k}a", "APPEND {k}a 1")


@pytest.mark.parametrize("receiver", "ab")
@pytest.mark.parametrize("kind", STEPS)
def test_a_set_with_an_old_stamp_that_a_step_has_not_seen_comes_after_it(kind, receiver):
    scene, line = Wiretap(collect_after_ms=20), appending(kind)
    assert not scene.play("hold c>ab", "c> SET {k}a new", "tick 20", "stall a>b AcceptStep", f"a> {line}")
    assert scene.play(f"deliver c>{receiver}") == ["c< OK"]
    assert scene.play("deliver a>b") in (["a< 1"], ["a< [1, 1]"])
    assert scene.play("cut c", "b> GET {k}a") == ["b< new"]


@pytest.mark.parametrize("kind", STEPS)
def test_a_set_after_an_unknown_outcome_is_not_lost(kind):
    """V2: it must not get the dot of the change, which may still take effect."""
    scene = Wiretap(request_timeout_ms=100)
    line = appending(kind)
    assert scene.play("stall b>a WriteReply", f"a> {line}", "cut a", "tick 10") == ["a< -UNKNOWN"]
    assert scene.play("a> RW.AT one SET {k}a new", "heal", "deliver", "tick 400") == ["a< OK"]
    assert scene.play(*(f"{name}> RW.AT all GET {{k}}a" for name in "abc")) == ["a< new", "b< new", "c< new"]


@pytest.mark.parametrize("kind", STEPS)
def test_a_voter_that_has_not_stored_all_changes_does_not_count_for_the_write(kind):
    scene, (line, reply) = Wiretap(), STEPS[kind]
    assert not scene.play("cut c", "stall a>b AcceptStep", f"a> {line}", "unload b {k}a", "deliver")
    assert scene.play("load b") == [f"a< {reply}"]


class CrowdedStore(DictStore):
    """While it is overloaded, it refuses the writes of clients, but still takes those of other nodes."""

    is_full = False


@pytest.mark.parametrize("kind", STEPS)
def test_a_chosen_change_is_stored_although_new_writes_are_refused(kind):
    scene, (line, reply) = Wiretap(), STEPS[kind]
    scene.node("a").store.__class__ = CrowdedStore
    assert not scene.play("stall a>b AcceptStep", f"a> {line}", "disk a overloaded")
    assert scene.play("deliver", "a> SET other 1") == [f"a< {reply}", "a< -TRYAGAIN"]


@pytest.mark.parametrize("kind", STEPS)
def test_a_proposer_with_an_old_copy_reads_the_newer_one(kind):
    scene, (line, reply) = Wiretap(hints_max=0), STEPS[kind]
    assert scene.play("cut c", "a> SET {k}a 10", "heal") == ["a< OK"]
    assert scene.play(f"c> {line}") == ["c< " + reply.replace("1", "11", 1)]


@pytest.mark.parametrize("kind", STEPS)
def test_a_step_at_level_all_sees_what_only_the_third_owner_has(kind):
    scene, (line, reply) = Wiretap(hints_max=0), STEPS[kind]
    assert scene.play("cut c", "c> RW.AT one SET {k}a 10", "heal") == ["c< OK"]
    assert scene.play(f"a> RW.CONSISTENCY all; {line}") == ["a< " + reply.replace("1", "11", 1)]


def test_steps_on_two_keys_of_a_group_share_a_lease_but_no_record():
    scene = Wiretap()
    assert scene.at_once("a", ["INCR {k}a", "INCRBY {k}b 5", "INCR {k}a"]) == ["a< 1", "a< 5", "a< 2"]


def test_a_voter_that_shares_its_vote_with_a_new_owner_stores_nothing_alone():
    scene = Wiretap(4)
    scene.copy(*map(scene.node, "acd"))
    assert not scene.play("cut c", "stall a>d AcceptStep", "a> MSET {k}a 1 {k}b 1", "show {k}a")
    assert scene.play("deliver") == ["a< OK"]


@pytest.mark.parametrize("kind", STEPS)
def test_a_step_whose_accepts_are_all_lost_takes_effect_once(kind):
    scene, line, reply = Wiretap(request_timeout_ms=100), appending(kind), STEPS[kind][1]
    assert not scene.play("drop a>bc AcceptStep", f"a> {line}", "tick 90", "heal")
    assert scene.play("tick 400") == [f"a< {reply}"]
    assert scene.play("b> GET {k}a") == ["b< 1"]


@pytest.mark.parametrize("kind", STEPS)
def test_a_set_at_the_proposer_does_not_get_the_dot_of_a_proposed_change(kind):
    scene = Wiretap()
    assert not scene.play("stall b>a WriteReply", f"a> {appending(kind)}")
    assert len(scene.play("a> SET {k}a new", "deliver", "tick 50")) == 2
    assert scene.play("show {k}a") == ["a: new", "b: new", "c: new"]


@pytest.mark.parametrize("kind", STEPS)
def test_an_increment_after_an_unknown_outcome_does_not_replace_the_chosen_one(kind):
    scene = Wiretap(request_timeout_ms=100)
    scene.play("a> INCRBY {k}a 10")
    assert scene.play("stall b>a WriteReply", f"a> {STEPS[kind][0]}", "cut a", "tick 10") == ["a< -UNKNOWN"]
    assert scene.play("a> RW.AT one INCRBY {k}a 100", "heal", "deliver", "tick 400") == ["a< 110"]
    assert scene.play("b> RW.AT all GET {k}a") == ["b< 111"]


def test_a_step_on_one_key_shares_its_lease_with_one_on_several():
    scene = Wiretap()
    assert scene.at_once("a", ["INCR {k}a", STEPS["a group"][0]]) == ["a< 1", "a< [2, 1]"]


def test_a_script_that_names_one_key_may_use_another_of_its_group():
    scene = Wiretap()
    line = script("redis.call('INCR', KEYS[1]) return redis.call('INCRBY', '{k}b', 5)", "{k}a")
    assert scene.play(f"a> {line}", "b> MGET {k}a {k}b") == ["a< 5", "b< [1, 5]"]


@pytest.mark.parametrize("kind", STEPS)
def test_a_step_loads_a_key_that_has_left_the_memory_since_its_lease_was_asked_for(kind):
    scene, (line, reply) = Wiretap(), STEPS[kind]
    assert not scene.play("hold b>a", f"a> {line}", "unload a {k}a", "deliver")
    assert scene.play("load a") == [f"a< {reply}"]
