"""What an owner does with its votes around a change of owners, and when it leaves a group alone (R12, T4)."""

from types import SimpleNamespace

import pytest
from tests.core.consensus.owner import NAME, Owner
from tests.core.rebalancing.moves import SLOT
from tests.core.replacing import LIVE

from ringwise.core.consensus import recovery
from ringwise.core.consistency import EVERYWHERE, LOCAL
from ringwise.core.local.step_rows import decode_row
from ringwise.core.peers.chunks import encode_chunk


def accept(owner, name=NAME):
    group = owner.promise(name)
    owner.votes.accept(group, group.asked, owner.a.topology.epoch, encode_chunk([SLOT], [name], [b""], [b""]))
    return group


def stop_finishing(owner):
    owner.a.steps.keys.pause.begin(lambda: None)


def test_a_group_that_is_forgotten_does_not_take_its_next_step_along():
    owner = Owner()
    owner.settle(is_cut_short=False)
    assert not owner.remembers_after(60)
    owner.settle()
    assert owner.remembers_after(50)


def test_the_owners_are_not_told_of_a_group_while_its_key_has_a_lease():
    owner = Owner()
    owner.settle()
    owner.command("tick", 60)
    owner.lease()
    assert owner.remembers_after(70) and not owner.notices


def test_a_row_has_lost_its_changes_when_the_other_owners_hear_that_they_are_settled(monkeypatch):
    monkeypatch.setattr(recovery, "SHRINK_SHARE", 10)
    owner = Owner()
    group = accept(owner)
    owner.settle()
    owner.command("hold", "c>a")
    owner.until(lambda: owner.notices)
    assert not decode_row(owner.a.store.records[group.row_key]).changes


def test_pending_changes_do_not_keep_other_rows_from_shrinking(monkeypatch):
    monkeypatch.setattr(recovery, "CHECKED_MAX", 1)
    owner = Owner()
    stop_finishing(owner)
    accept(owner, LIVE.row_key(b"pending"))
    group = accept(owner)
    owner.settle()
    owner.command("tick", 100)
    assert not decode_row(owner.a.store.records[group.row_key]).changes


def test_remembered_joint_votes_drop_their_rows_in_turn_and_then_allow_quiescence(monkeypatch):
    monkeypatch.setattr(recovery, "CHECKED_MAX", 1)
    owner = Owner()
    stop_finishing(owner)
    votes = [owner.joint_vote(key) for key in (b"x", b"y")]
    for vote in votes:
        owner.votes.settle_all(vote, False)
    assert owner.remembers_after(130) and not any(vote.row for vote in votes)
    assert owner.is_quiescent()


def test_an_owner_sleeps_while_its_groups_are_not_due():
    owner = Owner()
    owner.until(lambda: owner.a.timers.due_ms > owner.now_ms)  # The work of its start has ended.
    owner.settle()
    owner.command("tick", 20)
    assert owner.a.timers.due_ms > owner.now_ms


def test_a_step_is_forgotten_when_the_owners_of_the_latest_move_have_heard_of_it():
    owner = Owner(4)
    owner.begin_filling()
    assert owner.a.topology.changed[SLOT] == owner.a.topology.epoch
    owner.settle()
    assert not owner.remembers_after(130)


def test_a_node_that_still_copies_a_slot_leaves_its_open_steps_to_the_others():
    owner = Owner(4)
    owner.begin_filling()
    votes = owner.node("d").steps.acceptor
    votes.promise(NAME, SLOT, votes.new_ballot(), [NAME], False, EVERYWHERE)
    owner.command("trace", "AcquireLease", "PrepareStep")
    assert owner.command("tick", 130) == [] and votes.is_open(NAME)


@pytest.mark.parametrize("is_joint", [False, True])
def test_a_step_from_after_a_move_holds_up_no_listing(is_joint):
    owner = Owner(4)
    owner.begin_filling()
    if is_joint:
        owner.joint_vote(b"k")
    else:
        accept(owner)
    assert not owner.holds_up("c")


def test_a_joint_vote_holds_up_a_listing_if_only_one_of_its_groups_has_moved():
    owner = Owner(4)
    stop_finishing(owner)
    vote = owner.joint_vote(b"k", b"other")
    vote.groups[LIVE.row_key(b"other")].slot = SLOT + 1
    owner.begin_filling()
    assert owner.holds_up("c")


def test_a_step_that_has_lost_its_majority_for_good_holds_up_no_listing():
    owner = Owner(4)
    stop_finishing(owner)
    accept(owner)
    owner.begin_filling()
    for name, holds_up in (("b", True), ("c", False)):
        owner.a.topology.former[owner.ids[name]] = SimpleNamespace()
        assert owner.holds_up("a") is holds_up


def test_a_new_owner_in_another_data_centre_gets_all_ballots_but_the_local_ones(monkeypatch):
    monkeypatch.setattr(recovery, "CHECKED_MAX", 1)
    owner = Owner(4)
    owner.begin_filling()
    stop_finishing(owner)
    owner.a.topology.distant.add(owner.ids["d"])
    first, _, last = (
        owner.settle(LIVE.row_key(b"%d" % number), scope=scope)
        for number, scope in enumerate([EVERYWHERE, LOCAL, EVERYWHERE])
    )
    assert owner.holds_up("d")
    owner.run()
    assert [step.name for _, each in owner.notices for step in each.steps] == [first.name, last.name]
    assert not owner.holds_up("d")
