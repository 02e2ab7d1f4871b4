"""What the owners of a transaction's keys are sent, and in which order (R17)."""

import pytest
from tests.core.consensus.wiretap import Wiretap

from ringwise.core.peers.chunks import decode_chunk
from ringwise.core.peers.messages import AcceptStep, AcceptSteps, LockGroups, RenewGroups, UnlockGroups

TRANSACTION = "MULTI; INCR x; INCR y; EXEC"


def with_owners(count):
    """Returns a cluster whose nodes own all keys of bucket 1."""
    scene = Wiretap(count)
    scene.play(f"a> RW.BUCKET SET 1 N {count}", "tick 1000")
    return scene


def role_of(group):
    return "check" if group.intent is None else "intent" if group.intent else "promise"


def test_several_voters_first_promise_then_accept_and_then_check_the_reads():
    scene = with_owners(5)
    assert scene.play("a> SELECT 1; MULTI; INCR x; GET y; EXEC") == ["a< [1, nil]"]
    roles = [{*map(role_of, each.groups)} for _, each in scene.messages if type(each) is LockGroups]
    assert roles[:4] == [{"promise"}] * 2 + [{"intent"}] * 2
    assert roles[4:] and all(each == {"check"} for each in roles[4:])


def test_one_voter_of_four_owners_stores_nothing_before_the_decision():
    scene = with_owners(4)
    assert not scene.play("stall a>cd AcceptStep", "cut d", f"a> SELECT 1; {TRANSACTION}")
    assert scene.stalled and not scene.sent("a>b", AcceptSteps)
    assert scene.play("deliver") == ["a< [1, 1]"]


def test_the_voter_gets_the_changes_with_the_decision_and_the_third_owner_does_not():
    scene = Wiretap()
    assert scene.play("drop a>b AcceptStep", f"a> {TRANSACTION}", "tick 50") == ["a< [1, 1]"]
    rows = [len(decode_chunk(each.chunk).row_keys) for path in ("a>b", "a>c") for each in scene.sent(path, AcceptSteps)]
    assert rows == [3, 1]


def test_large_changes_do_not_travel_with_the_decision():
    scene = Wiretap(frame_bytes_max=500)
    assert scene.play(f"a> MULTI; APPEND x {'v' * 600}; GET y; EXEC") == ["a< [600, nil]"]
    assert [len(decode_chunk(each.chunk).row_keys) for each in scene.sent("a>b", AcceptSteps)] == [1]


@pytest.mark.parametrize(("fault", "may_lack"), [("heal", False), ("drop a>b AcceptStep", True)])
def test_the_voter_is_told_whether_it_may_lack_the_changes(fault, may_lack):
    scene = Wiretap()
    assert scene.play(fault, f"a> {TRANSACTION}", "tick 50") == ["a< [1, 1]"]
    assert [(each.is_settled, each.may_lack) for each in scene.sent("a>b", UnlockGroups)] == [(True, may_lack)]


@pytest.mark.parametrize(("level", "disk"), [("linearizable", "stick b"), ("quorum", "disk a slow")])
def test_a_transaction_that_waits_for_disks_keeps_its_voter_and_renews_its_lease(level, disk):
    scene = Wiretap()
    scene.node("a").store.sync_ms = 300.0
    assert not scene.play("stall b>a StepVote", disk, f"a> RW.CONSISTENCY {level}; {TRANSACTION}", "sync a", "tick 600")
    (locks,) = scene.sent("a>b", LockGroups)
    assert {ballot for each in scene.sent("a>b", RenewGroups) for ballot in each.ballots} == {locks.ballot}
    assert scene.play("disk a ok", "disk b ok", "deliver") == ["a< [1, 1]"]
    assert not scene.sent("a>c", LockGroups)


def test_the_decision_waits_for_the_disk_of_its_proposer():
    scene = Wiretap()
    assert not scene.play("stall b>a StepVote", f"a> {TRANSACTION}", "disk a slow", "deliver", "sync a")
    assert not scene.sent("a>b", AcceptSteps)
    assert scene.play("disk a ok") == ["a< [1, 1]"]


def test_after_a_flush_a_transaction_does_not_wait_for_the_old_vote():
    scene = Wiretap()
    assert scene.play("stall b>a StepVote", f"a> {TRANSACTION}", "c> FLUSHDB", "tick 40") == ["c< OK"]
    assert len(scene.sent("a>b", LockGroups)) == 2
    assert scene.play("deliver") == ["a< [1, 1]"]


def test_one_voter_of_four_owners_does_not_take_the_changes_of_a_group_for_chosen():
    scene = with_owners(4)
    assert scene.play("a> SELECT 1; MSET {k}a 1 {k}b 1") == ["a< OK"]
    assert [each.is_chosen for each in scene.sent("a>b", AcceptStep)] == [False]


def test_a_node_whose_log_has_failed_still_reads_several_groups():
    scene = Wiretap()
    output = scene.play("a> MSET x 1 y 2", "disk a failed", "a> RW.CONSISTENCY strong; MULTI; GET x; GET y; EXEC")
    assert output == ["a< OK", "a< [1, 2]"]
