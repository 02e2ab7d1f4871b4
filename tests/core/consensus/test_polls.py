"""Whom a poll or a round asks, and for how long it waits (R12)."""

import pytest
from tests.core.consensus.ballots import GROUP, ROW, Ballots
from tests.core.rebalancing.moves import SLOT

from ringwise.core.consensus.rounds import Round
from ringwise.core.consistency import EVERYWHERE, STRONG
from ringwise.core.data.ballots import NO_BALLOT
from ringwise.core.leases.poll import BYTES_A_TIMEOUT, Poll
from ringwise.core.peers.messages import AcceptStep, ConfirmReply, PrepareStep, StepQuestions, StepVote, StepVotes
from ringwise.core.peers.refusals import BEHIND


def new_round(scene, ended, has_fixed_voters=False):
    epoch = scene.node("a").topology.epoch
    return Round(scene.keys.rounds, GROUP, [SLOT], epoch, STRONG, ended.append, has_fixed_voters)


def ask_b(scene, round_, row_key=ROW):
    """Sends a read-only check, to which a has agreed."""
    head = round_.id, round_.epoch, SLOT, EVERYWHERE, GROUP, NO_BALLOT, False
    round_.send(PrepareStep(*head, NO_BALLOT, [row_key], [], True), [scene.ids["b"]])
    round_.note(scene.ids["a"], True)


def waiting_round(scene, ended, has_fixed_voters=False):
    """Returns a round whose voter b has not answered yet."""
    scene.play("stall b>a StepVote")
    round_ = new_round(scene, ended, has_fixed_voters)
    scene.call(ask_b, scene, round_)
    return round_


def test_a_round_that_has_ended_does_not_repeat_its_question_for_an_owner_that_was_behind():
    scene, ended = Ballots(), []
    waiting_round(scene, ended)
    scene.play("tick 50")
    assert [each.is_won for each in ended] == [True]
    scene.alter("b", StepVote, refused=BEHIND)
    scene.play("deliver")
    assert len(scene.sent("a>b", PrepareStep)) == 1


def test_the_third_owner_is_asked_at_once_if_the_question_cannot_be_repeated():
    scene, ended = Ballots(queue_bytes_max=0), []
    waiting_round(scene, ended)
    scene.alter("b", StepVote, refused=BEHIND)
    scene.play("congest a>b", "deliver")
    assert [each.agreed for each in ended] == [[scene.ids["a"], scene.ids["c"]]]


def test_an_answer_of_another_kind_is_no_vote():
    scene, ended = Ballots(), []
    round_ = waiting_round(scene, ended)
    scene.node("a").receive(scene.links[scene.ids["a"], scene.ids["b"]], ConfirmReply(round_.id, True))
    assert not ended and not round_.stored_at


def test_a_round_with_fixed_voters_waits_until_they_are_slow():
    scene, ended = Ballots(), []
    round_ = waiting_round(scene, ended, has_fixed_voters=True)
    round_.check(is_slow=False, is_late=False)
    assert not ended
    scene.play("tick 50")
    assert [each.is_won for each in ended] == [False] and not scene.sent("a>c", PrepareStep)


def test_a_round_that_is_closed_or_late_asks_nobody_else():
    scene, ended = Ballots(), []
    closed, late = waiting_round(scene, ended), waiting_round(scene, ended)
    closed.close()
    scene.call(Poll.check, closed, True, False)
    scene.call(late.check, True, True)
    assert not scene.sent("a>c", PrepareStep)
    scene.play("c> FLUSHDB")
    closed.check(is_slow=True, is_late=False)
    assert ended == [late]


def test_a_round_has_moved_if_one_of_its_slots_has():
    scene = Ballots(4)
    epoch = scene.node("a").topology.epoch
    scene.play("owners abd")
    assert scene.keys.rounds.have_moved(GROUP, [SLOT + 1, SLOT], epoch)
    assert not scene.keys.rounds.have_moved(GROUP, [SLOT + 1], epoch)


def test_a_large_question_has_a_later_deadline():
    scene, ended = Ballots(request_timeout_ms=100), []
    scene.play("hold a>bc")
    scene.call(ask_b, scene, new_round(scene, ended), bytes(BYTES_A_TIMEOUT // 4))
    scene.play("tick 110")
    assert not ended
    scene.play("tick 30")
    assert [each.is_won for each in ended] == [False]


@pytest.mark.parametrize("even_late", [False, True])
def test_a_late_owner_is_asked_only_on_request(even_late):
    scene = Ballots(request_timeout_ms=100)
    waiting_round(scene, [])
    scene.play("tick 150")
    round_ = new_round(scene, [])
    round_.ask([scene.ids["b"]], even_late)
    assert (scene.ids["b"] in round_.awaited) is even_late


def test_a_shared_frame_is_as_old_as_its_first_question():
    scene = Ballots()
    scene.play("hold a>b")
    rounds = [new_round(scene, []) for _ in range(2)]
    scene.call(lambda: [ask_b(scene, each) for each in rounds])
    peers = scene.keys.rounds.polls.peers
    assert peers.has_pending(rounds[0].id) and not peers.has_pending(rounds[0].id - 1)


def test_a_shared_answer_with_too_few_votes_is_refused():
    scene = Ballots()
    scene.alter("b", StepVotes, votes=[])
    rounds = [new_round(scene, []) for _ in range(2)]
    with pytest.raises(ValueError, match="shorter"):
        scene.call(lambda: [ask_b(scene, each) for each in rounds])


def test_accepts_that_are_not_chosen_at_once_share_a_frame():
    scene = Ballots(5)
    scene.play("a> RW.BUCKET SET 1 N 5", "tick 1000")
    assert scene.at_once("a", [f"SELECT 1; MSET {{{tag}}}a 1 {{{tag}}}b 1" for tag in "xy"]) == ["a< OK"] * 2
    frames = [[*map(type, each.questions)] for each in scene.sent("a>b", StepQuestions)]
    assert frames == [[PrepareStep] * 2, [AcceptStep] * 2]
