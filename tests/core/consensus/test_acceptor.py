"""Single rules of the acceptor and the proposer (R12), which a history needs several faults to reach."""

from dataclasses import replace

import pytest
from tests.core.rebalancing.moves import SLOT
from tests.core.replacing import FAST
from tests.core.transcript import Scene

from ringwise.core.consistency import EVERYWHERE
from ringwise.core.data.merging import versions
from ringwise.core.local.step_rows import decode_row
from ringwise.core.peers.messages import Settled, SettledStep, StepVote
from ringwise.core.peers.refusals import NOT_WRITING

TIMEOUT_MS = 100
TRANSFER = "MULTI; DECR k; INCR {k}b; EXEC"


@pytest.fixture
def scene():
    scene = Scene(3, replace(FAST, request_timeout_ms=TIMEOUT_MS))
    scene.command("tick", 10)
    return scene


def promise(node, is_synced=False):
    """Returns the name of the group."""
    name, acceptor = node.bucket.row_key(b"k"), node.steps.acceptor
    assert acceptor.promise_with_grant(name, SLOT, acceptor.new_ballot(), name, is_synced)
    return name


def test_an_open_step_is_not_forgotten_however_long_it_is_idle(scene):
    scene.command("cut", "b")
    name = promise(scene.node("b"))
    scene.command("tick", 5 * TIMEOUT_MS)
    assert scene.node("b").steps.acceptor.is_open(name)


@pytest.mark.parametrize("is_synced", [False, True])
def test_a_linearizable_promise_keeps_plain_sets_out(scene, is_synced):
    assert (promise(scene.node("b"), is_synced) in scene.node("b").shared.guarded) is is_synced


def test_a_vote_that_cannot_be_logged_counts_only_for_a_read(scene):
    told = []
    for only_reads in False, True:
        scene.node("b").steps.acceptor.tell(StepVote(1), told.append, only_reads)
    scene.command("disk", "b", "failed")
    assert told == [StepVote(1, NOT_WRITING), StepVote(1, is_logged=False)]


def test_an_owner_confirms_a_settled_step_only_when_a_start_would_not_bring_it_back(scene):
    scene.command("a>", TRANSFER)
    node = scene.node("b")
    (group,) = node.steps.acceptor.groups.values()
    assert decode_row(node.store.find(node.steps.acceptor._slot, group.row_key)).changes
    notice = Settled(1, [SettledStep(group.name, SLOT, EVERYWHERE, group.settled)])
    node.receive(scene.back[scene.ids["a"], node.id], notice)
    assert not decode_row(node.store.find(node.steps.acceptor._slot, group.row_key)).changes


def test_pending_changes_from_before_a_move_keep_the_new_owner_waiting(scene):
    scene.command("drop", "a>*", "AcceptStep")
    scene.command("a>", TRANSFER)
    node = scene.node("a")
    (group,) = node.steps.acceptor.pending.values()
    assert not node.steps.settling.holds_up(scene.ids["c"])
    group.epoch = node.topology.changed[SLOT] - 1
    assert node.steps.settling.holds_up(scene.ids["c"])


def test_a_set_does_not_get_the_dot_of_a_step_that_may_still_be_finished(scene):
    scene.command("a>", "SET k 1")
    scene.command("drop", "a>*", "AcceptStep")
    scene.command("a>", TRANSFER)
    node, row_key = scene.node("a"), scene.node("a").bucket.row_key(b"k")
    proposed = versions.seen_dots(node.writes.batches.proposed[row_key][1])
    assert scene.command("cut", "a") + scene.command("tick", 2 * TIMEOUT_MS) == ["a< -UNKNOWN"]
    assert not node.writes.batches.proposed
    assert scene.command("a>", "RW.AT one SET k 5") == ["a< OK"]
    assert not proposed.has(*versions.newest(node.store.find(SLOT, row_key)).dot)


def test_a_look_ignores_the_late_acknowledgement_of_an_earlier_write(scene):
    """Its lease has never had a grant if that write went on without a majority."""
    scene.command("hold", "a>*")
    assert scene.command("a>", "MGET {k}a {k}b") == []
    (queue,) = scene.node("a").steps.updates.leaseholder.by_name.values()
    assert queue.lease.has_no_grants
    queue.lease.note_acknowledgement(scene.ids["b"], 1, 1)
    assert scene.command("deliver") == ["a< [nil, nil]"]
