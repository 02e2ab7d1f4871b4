"""An owner finishes the open steps of idle groups, and forgets a group only when no other owner can need its ballot (R12)."""

import pytest
from tests.core.consensus.owner import NAME, Owner
from tests.core.rebalancing.moves import SLOT
from tests.core.replacing import LIVE

from ringwise.core.consensus import recovery
from ringwise.core.consistency import EVERYWHERE, LOCAL
from ringwise.core.local.step_rows import decode_row
from ringwise.core.peers.chunks import encode_chunk


def test_a_group_is_forgotten_after_half_a_timeout_and_nobody_is_told():
    owner = Owner()
    owner.settle(is_cut_short=False)
    assert owner.remembers_after(40) and not owner.remembers_after(20) and not owner.notices


def test_a_step_that_was_cut_short_is_told_to_each_owner_after_a_timeout():
    owner = Owner()
    owner.settle()
    owner.settle(LIVE.row_key(b"{k}other"))
    assert owner.remembers_after(90) and not owner.notices
    assert not owner.remembers_after(20)
    assert [(name, len(each.steps), each.hands_over) for name, each in owner.notices] == [
        ("b", 2, False),
        ("c", 2, False),
    ]


@pytest.mark.parametrize(
    ("fault", "end", "rounds"),
    [("cut c", "heal", 0), ("drop c>a StepVote", "heal", 1), ("disk c failed", "disk c ok", 2)],
)
def test_it_is_remembered_until_the_last_owner_has_logged_it(fault, end, rounds):
    owner = Owner()
    owner.settle()
    owner.command(*fault.split())
    assert owner.remembers_after(290 if rounds == 2 else 190)
    assert len(owner.notices) == 2 * rounds
    owner.command(*end.split())
    assert not owner.remembers_after(400)


@pytest.mark.parametrize("change", ["a later step", "other owners", "a broken link"])
def test_an_acknowledgement_counts_only_for_the_step_and_the_owners_that_were_told(change):
    owner = Owner(4)
    owner.settle()
    owner.command("hold", "c>a")
    owner.until(lambda: owner.notices)
    if change == "a later step":
        owner.settle()
    elif change == "other owners":
        owner.begin_filling()
    else:
        owner.command("cut", "a>c")
    owner.command("deliver")
    assert owner.remembers_after(30)


def test_a_lone_owner_has_nobody_to_tell():
    owner = Owner(2, ("x", "y"))
    owner.settle(scope=LOCAL)
    assert not owner.remembers_after(130) and not owner.notices


def test_an_open_step_is_finished_after_a_timeout():
    owner = Owner()
    owner.command("tick", 20)
    owner.promise()
    owner.command("tick", 90)
    assert owner.votes.is_open(NAME)
    owner.command("tick", 10)
    assert not owner.votes.is_open(NAME)


KEEPERS = {
    "a failed log": lambda owner, is_on: setattr(owner.a.store, "failed", is_on),
    "a lost document": lambda owner, is_on: setattr(owner.votes, "voted_epoch", owner.a.topology.epoch + is_on),
    "a backup": lambda owner, is_on: (
        owner.a.steps.keys.pause.begin(lambda: None) if is_on else owner.a.steps.keys.pause.end()
    ),
    "a read-only check": lambda owner, is_on: setattr(owner.votes, "being_checked", {NAME} if is_on else set()),
    "a transaction": lambda owner, is_on: setattr(owner.votes, "checks", {1: owner.now_ms} if is_on else {}),
}


@pytest.mark.parametrize("is_joint", [False, True])
@pytest.mark.parametrize("keeper", KEEPERS)
def test_a_group_is_not_forgotten_while_it_may_be_needed(keeper, is_joint):
    owner = Owner()
    if is_joint:
        owner.votes.settle_all(owner.joint_vote(b"k"), False)
    else:
        owner.settle(is_cut_short=False)
    KEEPERS[keeper](owner, True)
    assert owner.remembers_after(80)
    KEEPERS[keeper](owner, False)
    assert not owner.remembers_after(80)


def test_a_group_is_not_forgotten_while_its_key_has_a_lease():
    owner = Owner()
    owner.lease()
    owner.settle(is_cut_short=False)
    assert owner.remembers_after(70)


@pytest.mark.parametrize("is_open", [False, True])
def test_the_group_of_a_flushed_bucket_is_forgotten_at_once_unless_an_undo_needs_it(is_open):
    owner = Owner()
    owner.a.store.held = {LIVE.prefix}
    (owner.promise if is_open else owner.settle)()
    owner.command("b>", "FLUSHDB")
    owner.command("trace", "AcquireLease", "PrepareStep", "Settled")
    assert owner.command("tick", 150) == [] and owner.votes.groups
    owner.a.store.held = set()
    assert not owner.remembers_after(10)


def test_the_group_of_a_slot_that_the_node_does_not_store_is_forgotten_at_once():
    owner = Owner(4)
    owner.settle(slot=next(slot for slot in range(16384) if not owner.a.topology.stores(owner.a.id, slot)))
    assert not owner.remembers_after(10)


def test_the_row_of_a_busy_group_drops_its_settled_changes_and_keeps_pending_ones():
    owner = Owner()
    owner.votes.being_checked = {NAME}

    def has_changes_after(ms):
        owner.command("tick", ms)
        return bool(decode_row(owner.a.store.records[group.row_key]).changes)

    group = owner.promise()
    owner.votes.accept(group, group.asked, owner.a.topology.epoch, encode_chunk([SLOT], [NAME], [b""], [b""]))
    owner.settle(is_cut_short=False)
    assert has_changes_after(70) and not has_changes_after(20)


def test_a_settled_joint_vote_drops_its_row_even_while_it_is_remembered():
    owner = Owner()
    vote = owner.joint_vote(b"k")
    owner.votes.settle_all(vote, False)
    KEEPERS["a transaction"](owner, True)
    assert owner.remembers_after(70) and vote.row
    assert owner.remembers_after(20) and not vote.row


def test_a_joint_vote_is_forgotten_after_half_a_timeout_or_taken_apart_after_a_whole_one():
    owner = Owner()
    owner.command("cut", "a")
    owner.votes.settle_all(owner.joint_vote(b"k"), False)
    assert owner.remembers_after(50) and not owner.remembers_after(20)
    votes = [owner.joint_vote(key) for key in (b"x", b"y")]
    owner.command("tick", 90)
    assert [*owner.votes.joint.all] == votes
    owner.command("tick", 10)
    owner.pass_time(1)
    assert not owner.votes.joint.all and len(owner.votes.pending) == 2


@pytest.mark.parametrize("is_joint", [False, True])
def test_groups_are_forgotten_in_portions_without_a_pause(is_joint, monkeypatch):
    monkeypatch.setattr(recovery, "CHECKED_MAX", 2)
    owner, left = Owner(), []
    for key in (b"%d" % number for number in range(5)):
        if is_joint:
            owner.votes.settle_all(owner.joint_vote(key), False)
        else:
            owner.settle(LIVE.row_key(key), is_cut_short=False)
    for ms in (60, 1, 1):
        owner.pass_time(ms)
        left.append(len(owner.votes.groups) + len(owner.votes.joint.all))
    assert left == [3, 1, 0]


def test_groups_that_have_to_wait_do_not_keep_the_node_busy(monkeypatch):
    monkeypatch.setattr(recovery, "CHECKED_MAX", 3)
    monkeypatch.setattr(recovery, "BLOCKED_MAX", 2)
    owner = Owner()
    owner.command("cut", "c")
    groups = [owner.settle(LIVE.row_key(b"%d" % number)) for number in range(5)]
    for ms in (110, 1):
        owner.pass_time(ms)
        assert [each.used_ms >= owner.now_ms - 1 for each in groups] == [True] * 2 + [False] * 3


@pytest.mark.parametrize("where", ["pending", "in a row", "in a joint row"])
def test_changes_that_are_older_than_a_timeout_hold_up_quiescence(where):
    owner = Owner()
    if where == "in a joint row":
        owner.votes.settle_all(owner.joint_vote(b"k"), False)
    else:
        group = owner.promise()
        owner.a.store.failed = where == "pending"
        owner.votes.accept(group, group.asked, owner.a.topology.epoch, encode_chunk([SLOT], [NAME], [b""], [b""]))
    if where == "in a row":
        owner.settle()
    owner.a.store.failed = True  # So nothing is finished or dropped.
    owner.command("tick", 90)
    assert owner.is_quiescent()
    owner.command("tick", 20)
    assert not owner.is_quiescent()


def test_votes_that_are_not_loaded_hold_up_quiescence_and_a_new_owner():
    owner = Owner(4)
    owner.begin_filling()
    owner.command("crash", "a")
    names, owner.a.store.names = owner.a.store.names, lambda *_: False
    owner.command("start", "a")
    owner.a = owner.node("a")
    owner.command("tick", 20)
    assert not owner.is_quiescent() and owner.holds_up("d") and not owner.holds_up("b")
    owner.a.store.names = names
    owner.command("tick", 10)
    assert owner.is_quiescent() and not owner.holds_up("d")


@pytest.mark.parametrize("kind", ["a lease", "a joint vote", "pending changes"])
def test_a_step_from_before_a_move_holds_up_each_listing(kind):
    owner = Owner(4)
    owner.a.steps.keys.pause.begin(lambda: None)  # So the step is not finished.
    if kind == "a lease":
        owner.lease()
    elif kind == "a joint vote":
        owner.joint_vote(b"k")
    else:
        group = owner.promise()
        owner.votes.accept(group, group.asked, owner.a.topology.epoch, encode_chunk([SLOT], [NAME], [b""], [b""]))
    assert not owner.holds_up("c")
    owner.begin_filling()
    assert owner.holds_up("c")


def test_a_new_owner_gets_the_ballots_of_its_slots_before_it_may_copy(monkeypatch):
    monkeypatch.setattr(recovery, "CHECKED_MAX", 2)
    owner = Owner(4)
    owner.begin_filling()
    owner.a.steps.keys.pause.begin(lambda: None)  # So nothing is finished or forgotten.
    other_slot = next(slot for slot in range(16384) if slot != SLOT and owner.a.topology.stores(owner.a.id, slot))
    owner.settle(LIVE.row_key(b"elsewhere"), other_slot)
    settled = [
        owner.settle(LIVE.row_key(b"%d" % number), scope=scope)
        for number, scope in enumerate([EVERYWHERE, LOCAL, EVERYWHERE])
    ]
    owner.promise()
    forgotten = owner.promise(LIVE.row_key(b"forgotten"))
    assert owner.holds_up("d") and owner.holds_up("d") and not owner.holds_up("b")
    owner.run()
    told = [[step.name for step in each.steps] for name, each in owner.notices if name == "d" and each.hands_over]
    first, second, third = (each.name for each in settled)
    assert told == [[first, second], [first, second], [third]]
    owner.votes.forget(forgotten)
    assert owner.holds_up("d"), "a step is open"
    owner.settle()
    assert owner.holds_up("d")
    owner.run()
    assert not owner.holds_up("d")
