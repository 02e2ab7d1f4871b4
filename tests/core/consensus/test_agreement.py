"""What a leaseholder concludes from the votes on its ballot (R12)."""

import pytest
from tests.core.consensus.ballots import CHANGES, GROUP, RECORD, ROW, WAITS, Ballots
from tests.core.rebalancing.moves import SLOT

from ringwise.core.consensus.agreement import LeaseLost, Promise
from ringwise.core.consensus.key_queue import PROMISE
from ringwise.core.consistency import EVERYWHERE, LOCAL_STRONG
from ringwise.core.data.ballots import NO_BALLOT, ballot_of
from ringwise.core.errors import QuorumNotReached, UnknownOutcome, WritesStopped
from ringwise.core.leases.acquirer import Prepare
from ringwise.core.peers.messages import AcceptStep, PrepareStep, Settled, StepVote, WriteReply
from ringwise.core.peers.refusals import STALE


def later_ballot(scene):
    return ballot_of(scene.node("a").clock.last + 1_000_000, bytes(10))


def with_accepted_changes():
    """Returns a scene in which a and b have accepted changes that are not settled, and their ballot."""
    scene = Ballots()
    agreement = scene.promised()
    assert scene.call(agreement.accept, CHANGES) == b""
    scene.end(agreement, is_stored=False)
    scene.messages.clear()
    return scene, scene.acceptor.votes_on(GROUP).accepted


def with_a_moving_slot():
    """Returns a scene in which c shares its vote with d."""
    scene = Ballots(4)
    scene.copy(*map(scene.node, "abd"))
    return scene


# -- read-only checks


def test_a_check_keeps_its_group_from_being_forgotten_and_leaves_no_trace():
    scene = Ballots()
    agreement = scene.agreement(has_grants=False)
    scene.play("disk b failed")
    assert scene.check(agreement) == Promise(b"", (), False)
    assert GROUP in scene.acceptor.being_checked
    scene.end(agreement, is_stored=True)
    assert not scene.acceptor.being_checked and not scene.acceptor.groups and not scene.sent("a>b", Settled)


@pytest.mark.parametrize("voter", "bc")
@pytest.mark.parametrize("field", ["has_doubt", "differing", "ballot"])
def test_one_of_several_voters_makes_a_check_fail(voter, field):
    scene = Ballots(5)
    scene.play("owners abcde")
    agreement = scene.agreement(has_grants=False)
    scene.queue.running.append("a step")
    scene.alter(voter, StepVote, **{field: {"has_doubt": True, "differing": [0], "ballot": later_ballot(scene)}[field]})
    assert type(scene.check(agreement)) is LeaseLost
    assert (scene.queue.needs == PROMISE) is (field == "differing")


def test_a_check_that_loses_its_voters_asks_for_a_lease():
    scene = Ballots()
    agreement = scene.agreement(has_grants=False)
    scene.play("cut a")
    assert type(scene.check(agreement)) is LeaseLost


# -- promises


def test_the_promise_that_came_with_the_grant_is_not_asked_for_again():
    scene, prepare = Ballots(), Prepare(b"{k}a", ROW, NO_BALLOT, False)
    agreement = scene.agreement(prepare=prepare)
    assert not scene.prepare(agreement, promised_by=prepare.peer).pending
    assert not scene.sent("a>b", PrepareStep) and not scene.sent("a>c", PrepareStep)
    scene.call(agreement.accept, CHANGES)
    assert [each.ballot for each in scene.sent("a>b", AcceptStep)] == [prepare.ballot]


def test_without_a_majority_no_step_is_opened_until_one_is_back():
    scene = Ballots()
    scene.play("cut a")
    agreement = scene.agreement()
    failure = scene.prepare(agreement)
    assert (type(failure), failure.needed, failure.acknowledged) == (QuorumNotReached, 2, 1)
    assert not scene.acceptor.is_open(GROUP) and not scene.keys.rounds.polls.open
    scene.play("heal")
    assert type(scene.prepare(agreement)) is Promise


def test_a_promise_for_reads_allows_no_change():
    scene = Ballots()
    agreement = scene.agreement()
    assert not agreement.may_accept
    scene.prepare(agreement, only_reads=True)
    assert agreement.may_accept and not agreement.may_change


@pytest.mark.parametrize("name", "ab")
def test_a_promise_that_one_owner_has_not_logged_allows_no_accept(name):
    scene = Ballots()
    agreement = scene.agreement()
    scene.play(f"disk {name} failed")
    assert type(scene.prepare(agreement, only_reads=True)) is Promise
    assert not agreement.may_accept


def test_a_prepare_whose_voter_is_lost_begins_again():
    scene = Ballots()
    agreement = scene.agreement()
    scene.play("stall a>b PrepareStep")
    assert scene.prepare(agreement) is WAITS
    assert type(scene.after("cut a")) is LeaseLost


def test_a_prepare_begins_again_if_its_own_node_has_forgotten_the_group():
    scene = Ballots()
    agreement = scene.agreement()
    scene.play("stall a>b PrepareStep")
    assert scene.prepare(agreement) is WAITS
    scene.acceptor.forget(scene.acceptor.votes_on(GROUP))
    assert type(scene.after("deliver")) is LeaseLost


def test_equal_checksums_are_no_read_if_the_voter_has_accepted_a_later_step():
    scene = Ballots()
    scene.alter("b", StepVote, ballot=later_ballot(scene))
    assert 0 in scene.prepare(scene.agreement()).unread


def test_equal_checksums_are_no_read_while_the_slot_moves():
    scene = with_a_moving_slot()
    assert 0 in scene.prepare(scene.agreement()).unread


def test_changes_are_pending_when_a_second_prepare_has_found_them():
    scene, _ = with_accepted_changes()
    agreement = scene.agreement()
    assert scene.prepare(agreement, only_reads=True).pending == CHANGES
    assert [each.only_reads for each in scene.sent("a>b", PrepareStep)] == [True, False]
    assert agreement.may_change


@pytest.mark.parametrize("name", "ab")
def test_changes_that_one_owner_knows_to_be_settled_are_not_pending(name):
    scene, ballot = with_accepted_changes()
    scene.node(name).steps.updates.leaseholder._keys.acceptor.settle(GROUP, SLOT, EVERYWHERE, ballot)
    scene.alter("b", StepVote, ballot=ballot, changes=CHANGES if name == "a" else b"")
    assert scene.prepare(scene.agreement()).pending == b""


def test_the_next_ballot_is_above_an_open_step_of_the_other_lane():
    scene = Ballots()
    crossing = later_ballot(scene)
    scene.alter("b", StepVote, crossing=crossing)
    assert scene.prepare(scene.agreement()).is_crossed
    assert scene.acceptor.new_ballot() > crossing


# -- accepts


@pytest.mark.parametrize(
    "fields", [{}, {"ordinals": [0]}, {"refused": [(0, STALE)]}, {"hidden": [(0, RECORD)]}], ids=",".join
)
def test_a_voter_counts_for_the_write_only_if_it_has_stored_the_changes_as_they_are(fields):
    scene = Ballots()
    agreement = scene.promised()
    scene.alter("b", WriteReply, **fields)
    assert scene.call(agreement.accept, CHANGES, True) == (b"" if fields else scene.ids["b"])


def test_a_voter_that_has_missed_one_of_the_prepares_does_not_count_for_the_write():
    scene = Ballots()
    agreement = scene.promised()
    scene.play("cut b")
    assert type(scene.prepare(agreement)) is Promise
    assert scene.call(agreement.accept, CHANGES, True) == b""
    assert [each.is_chosen for each in scene.sent("a>c", AcceptStep)] == [True]


def test_the_proposer_notes_a_set_that_a_voter_names():
    scene = Ballots()
    agreement = scene.promised()
    scene.alter("b", StepVote, passed=((ROW, RECORD),))
    scene.call(agreement.accept, CHANGES)
    assert scene.keys.granter.overlapping_set(ROW) == RECORD


def test_no_voter_stores_the_changes_at_once_while_one_of_them_has_half_a_vote():
    scene = with_a_moving_slot()
    assert scene.call(scene.promised().accept, CHANGES, True) == b""
    assert [each.is_chosen for each in scene.sent("a>b", AcceptStep)] == [False]


def test_a_local_step_is_stored_at_once_and_settled_only_in_its_data_centre():
    scene = Ballots(6, ("x", "x", "x", "y", "y", "y"))
    scene.play("owners abcdef")
    agreement = scene.promised(LOCAL_STRONG)
    assert scene.call(agreement.accept, CHANGES, True) == scene.ids["b"]
    scene.end(agreement, is_stored=True)
    assert {path for path, message in scene.messages if type(message) is Settled} == {"a>b", "a>c"}


@pytest.mark.parametrize(
    ("state", "failure", "reason"),
    [("overloaded", "", "the memtable is full"), ("failed", "no space is left", "no space is left")],
)
def test_a_proposer_that_cannot_log_its_vote_tells_why(state, failure, reason):
    scene = Ballots()
    agreement = scene.promised()
    scene.play(f"disk a {state}")
    scene.node("a").store.failure = failure
    refusal = scene.call(agreement.accept, CHANGES)
    assert type(refusal) is WritesStopped and reason in str(refusal)
    assert not scene.sent("a>b", AcceptStep) and not scene.keys.rounds.polls.open


def test_a_proposer_that_has_promised_a_greater_ballot_begins_again():
    scene = Ballots()
    agreement = scene.promised()
    scene.acceptor.promise(GROUP, SLOT, later_ballot(scene), [], False)
    assert type(scene.call(agreement.accept, CHANGES)) is LeaseLost
    assert not scene.sent("a>b", AcceptStep) and not scene.keys.rounds.polls.open


def test_an_accept_that_waits_for_its_own_disk_ends_at_its_deadline():
    scene = Ballots(request_timeout_ms=100)
    agreement = scene.promised()
    scene.play("disk a slow")
    assert scene.call(agreement.accept, CHANGES) is WAITS
    assert type(scene.after("tick 120")) is UnknownOutcome
    scene.play("disk a failed")
    assert not scene.sent("a>b", AcceptStep)


def test_an_accept_without_changes_begins_again_if_its_bucket_is_flushed():
    scene = Ballots()
    agreement = scene.promised()
    scene.play("stall b>a StepVote")
    assert scene.call(agreement.accept, b"") is WAITS
    assert type(scene.after("c> FLUSHDB", "deliver")) is LeaseLost


@pytest.mark.parametrize(
    ("owners", "changes", "outcome"),
    [("abd", CHANGES, bytes), ("bc", CHANGES, bytes), ("bcd", CHANGES, UnknownOutcome), ("abd", b"", LeaseLost)],
    ids=["the proposer stays", "it leaves", "it is replaced", "no changes"],
)
def test_an_accept_is_repeated_for_new_owners_if_they_can_know_all_ballots(owners, changes, outcome):
    scene = Ballots(4)
    agreement = scene.promised()
    scene.play("drop a>bc AcceptStep")
    assert scene.call(agreement.accept, changes) is WAITS
    assert type(scene.after(f"owners {owners}", "heal", "tick 30")) is outcome
    assert len(scene.sent("a>b", AcceptStep)) == (2 if outcome is bytes else 1)


@pytest.mark.parametrize("event", ["cut a", "c> FLUSHDB"])
def test_a_proposer_that_is_no_owner_any_more_does_not_wait_for_votes_that_cannot_come(event):
    scene = Ballots()
    agreement = scene.promised()
    scene.play("drop a>bc AcceptStep")
    scene.call(agreement.accept, CHANGES)
    assert scene.after("owners bc", "tick 30") is WAITS
    assert type(scene.after(event, "tick 30")) is UnknownOutcome


def test_a_proposer_that_is_no_owner_any_more_asks_a_majority_of_the_others_at_once():
    scene = Ballots(4)
    scene.play("owners abcd")
    agreement = scene.promised()
    scene.play("drop a>bcd AcceptStep", "cut b")
    assert scene.call(agreement.accept, CHANGES) is WAITS
    scene.play("owners bcd", "heal a>cd")
    scene.until(lambda: len(scene.sent("a>c", AcceptStep)) == 2)
    assert scene.outcome == b""


# -- the end


@pytest.mark.parametrize(
    ("vote", "changes", "is_stored", "is_settled"),
    [
        ({}, b"", False, True),
        ({}, CHANGES, False, False),
        ({}, CHANGES, True, True),
        ({"has_doubt": True}, b"", False, False),
        ({"has_doubt": True}, CHANGES, True, True),
        ({"has_doubt": True, "is_logged": False}, b"", True, False),
    ],
    ids=["untouched", "not stored", "stored", "in doubt", "the doubt is ended", "it could not be ended"],
)
def test_a_ballot_is_settled_only_if_nothing_can_take_effect_later(vote, changes, is_stored, is_settled):
    scene = Ballots()
    scene.alter("b", StepVote, **vote)
    agreement = scene.promised()
    if changes:
        scene.call(agreement.accept, changes)
    scene.end(agreement, is_stored)
    assert bool(scene.sent("a>b", Settled)) is is_settled
    assert scene.acceptor.is_open(GROUP) is not is_settled


def test_nothing_is_settled_in_a_flushed_bucket():
    scene = Ballots()
    agreement = scene.promised()
    scene.play("c> FLUSHDB")
    scene.end(agreement, is_stored=True)
    assert not scene.sent("a>b", Settled)
