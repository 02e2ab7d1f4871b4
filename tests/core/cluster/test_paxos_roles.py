"""One node's part in paxos (T3), message by message: what a proposer, an acceptor and a learner say, and when.

`test_paxos.py` runs whole clusters; here one node is in memory, and the test plays the others and the disk.
"""

from __future__ import annotations

import random

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.core.cluster.agreement import add_bucket, cluster_of, document_is_safe, member

from ringwise.core.cluster.bucket_rules import Settings, create, drop
from ringwise.core.cluster.document import Document, Member, NodeId
from ringwise.core.cluster.document_changes import flush, form, join
from ringwise.core.cluster.paxos import (
    DEADLINE_MS,
    PROPOSALS_MAX,
    RETRY_MS,
    RETRY_MS_MAX,
    Change,
    Pace,
    Paxos,
    ProposalFailed,
)
from ringwise.core.cluster.paxos_messages import (
    Accept,
    Accepted,
    Ballot,
    EpochReport,
    Join,
    JoinRefused,
    Learn,
    PaxosMessage,
    Prepare,
    Promise,
    Rejected,
)
from ringwise.core.cluster.slot_moves import declare_lost
from ringwise.core.cluster.topology import Topology

A, B, C, D, E = (member(number).id for number in range(1, 6))
THREE = cluster_of(3)  # A, B and C vote; its epoch is 3
# Two members more, who own no slots: to plan those anew takes a second.
FIVE = msgspec.structs.replace(THREE, members=[member(number) for number in range(1, 6)])
ALL_VOTE = msgspec.structs.replace(FIVE, voters=[A, B, C, D, E])
SOON_MS = 2 * RETRY_MS  # by then a first pause is over

Results = list[Document | ProposalFailed]


def with_id(number: int, node: NodeId) -> Member:
    return msgspec.structs.replace(member(number), id=node)


def with_c_lost() -> Document:
    """Three members have formed a cluster, and C was declared lost (T4): epoch 5."""
    formed = form(THREE)
    assert formed is not None
    document = declare_lost(formed, "n3")
    assert document is not None
    return document


def stored(paxos: Paxos) -> list[tuple[NodeId, PaxosMessage]]:
    """What the shell does at the end of a turn: the state reaches the disk, and the messages leave."""
    paxos.dirty = False
    sent, paxos.outbox = paxos.outbox, []
    return sent


def start(document: Document = THREE, node: NodeId = A) -> Paxos:
    """A member that has learned this document from B, and has heard of nobody else."""
    paxos = Paxos(node, Topology(), random.Random(1), None)
    paxos.receive(B, Learn(document.encode()), 0)
    stored(paxos)
    return paxos


def questions(sent: list[tuple[NodeId, PaxosMessage]]) -> list[tuple[NodeId, Prepare | Accept]]:
    """What the proposer asks the voters."""
    return [(node, message) for node, message in sent if isinstance(message, Prepare | Accept)]


def propose(paxos: Paxos, name: str = "own", deadline_ms: float | None = None) -> tuple[Results, Ballot]:
    """Proposes a bucket; the ballot that it is tried with first."""
    return propose_change(paxos, add_bucket(name), deadline_ms)


def propose_change(paxos: Paxos, change: Change, deadline_ms: float | None = None) -> tuple[Results, Ballot]:
    results: Results = []
    paxos.propose(change, results.append, 0, deadline_ms)
    (_, question), *_ = questions(stored(paxos))
    assert isinstance(question, Prepare)
    return results, question.ballot


def next_document(name: str, document: Document = THREE) -> Document:
    changed = add_bucket(name)(document)
    assert changed is not None
    return changed


def say(paxos: Paxos, sender: NodeId, message: PaxosMessage) -> list[PaxosMessage]:
    """What the node sends, to whomever, when it has got a message."""
    paxos.receive(sender, message, 0)
    return [each for _, each in stored(paxos)]


# -- acceptor

ballots = st.tuples(st.integers(1, 3), st.sampled_from([B, C]))


@given(st.lists(st.tuples(st.booleans(), ballots, st.booleans()), max_size=8))
def test_an_acceptor_keeps_what_it_has_said(steps: list[tuple[bool, Ballot, bool]]) -> None:
    """Through restarts. Whatever a promise or an acceptance adds to its state is to be stored before it is sent."""
    paxos = start()
    promised: Ballot | None = None
    accepted: Ballot | None = None
    document = b""
    for prepares, ballot, restarts in steps:
        before = promised, accepted
        answer: PaxosMessage
        if promised is not None and ballot < promised:
            answer = Rejected(3, ballot, promised)
        elif prepares:
            promised, answer = ballot, Promise(3, ballot, accepted, document)
        else:
            promised = accepted = ballot
            document, answer = b"%d %s" % ballot, Accepted(3, ballot)
        question = Prepare(3, ballot) if prepares else Accept(3, ballot, b"%d %s" % ballot)
        paxos.receive(ballot[1], question, 0)
        assert paxos.dirty == ((promised, accepted) != before)
        assert stored(paxos) == [(ballot[1], answer)]
        if restarts:
            paxos = Paxos(A, Topology(), random.Random(1), paxos.state())


def test_promises_are_for_one_epoch() -> None:
    """With the next document a new instance begins, in which nobody has promised or accepted anything."""
    paxos = start()
    say(paxos, B, Accept(3, (7, B), next_document("b").encode()))
    paxos.receive(C, Learn(next_document("c").encode()), 0)
    assert paxos.dirty
    assert stored(paxos) == [(C, EpochReport(4, False))]
    assert say(paxos, C, Prepare(4, (1, C))) == [Promise(4, (1, C), None, b"")]
    assert say(paxos, B, Prepare(3, (8, B))) == [Learn(next_document("c").encode())], "that one is decided"


def test_only_voters_of_the_present_epoch_vote() -> None:
    assert say(start(FIVE, E), B, Prepare(3, (1, B))) == [], "it is no voter"
    assert say(start(), B, Prepare(4, (1, B))) == [EpochReport(3, False)], "it has to learn that document first"
    assert say(Paxos(A, Topology(), random.Random(1), None), B, Prepare(3, (1, B))) == [EpochReport(0, False)]


# -- proposer


@pytest.mark.parametrize("answers", [(B, C), (C, B)])
def test_a_proposer_adopts_what_was_accepted_at_the_highest_ballot(answers: tuple[NodeId, NodeId]) -> None:
    paxos = start(ALL_VOTE)
    _, ballot = propose(paxos)
    paxos.handle_timer(0)  # its own promise: it has accepted nothing
    accepted = {B: (1, E), C: (2, D)}
    for node in answers:
        document = next_document(f"of-{accepted[node][0]}", ALL_VOTE).encode()
        paxos.receive(node, Promise(3, ballot, accepted[node], document), 0)
    accept = Accept(3, ballot, next_document("of-2", ALL_VOTE).encode())
    assert questions(stored(paxos)) == [(node, accept) for node in (B, C, D, E)]


def test_a_voter_ends_what_a_dead_proposer_has_begun() -> None:
    """Perhaps only the proposer knew the result. A member that has left does not come back and tell it (T4)."""
    paxos, begun = start(), next_document("begun").encode()
    say(paxos, B, Accept(3, (0, B), begun))
    paxos.handle_timer(1.0)
    paxos.handle_timer(DEADLINE_MS)
    assert not questions(stored(paxos))
    paxos.handle_timer(DEADLINE_MS + 1.0)
    (_, question), *_ = questions(stored(paxos))
    assert isinstance(question, Prepare)
    assert Accept(3, question.ballot, begun) in say(paxos, C, Promise(3, question.ballot, None, b""))


def test_only_votes_of_the_present_epoch_and_ballot_count() -> None:
    paxos = start()
    results, ballot = propose(paxos)
    paxos.handle_timer(0)
    for other in (Promise(3, (ballot[0] - 1, A), None, b""), Promise(2, ballot, None, b"")):
        paxos.receive(B, other, 0)
    assert not questions(stored(paxos))
    assert say(paxos, B, Promise(3, ballot, None, b"")) == [Accept(3, ballot, next_document("own").encode())] * 2
    for another in (Accepted(3, (ballot[0] + 1, A)), Accepted(2, ballot)):
        say(paxos, B, another)
        say(paxos, C, another)
    assert not results
    say(paxos, B, Accepted(3, ballot))
    assert results == [next_document("own")]


def test_a_rejected_proposer_pauses_and_comes_with_a_higher_ballot() -> None:
    """Also after a restart: a ballot is used for one document only."""
    paxos = start()
    _, ballot = propose(paxos)
    paxos.receive(B, Rejected(3, ballot, (7, C)), 0)
    assert not questions(stored(paxos))
    paxos.handle_timer(SOON_MS)
    assert paxos.dirty, "the round is stored before it is used"
    saved = paxos.state()
    (again,) = {question for _, question in questions(stored(paxos))}
    assert again.ballot > (7, C)
    _, third = propose(Paxos(A, Topology(), random.Random(1), saved))
    assert third > again.ballot


def test_a_proposer_without_a_vote_stores_its_ballot_first() -> None:
    paxos = start(FIVE, E)
    paxos.propose(add_bucket("b"), lambda _: None, 0)
    assert paxos.dirty
    (first,) = {question.ballot for _, question in questions(stored(paxos))}
    _, second = propose(Paxos(E, Topology(), random.Random(1), paxos.state()))
    assert second > first


def test_who_has_answered_is_not_asked_again() -> None:
    paxos = start(ALL_VOTE)
    _, ballot = propose(paxos)
    paxos.handle_timer(0)
    say(paxos, B, Promise(3, ballot, None, b""))

    def asked(now_ms: float) -> list[tuple[NodeId, type]]:
        paxos.handle_timer(now_ms)
        return [(node, type(question)) for node, question in questions(stored(paxos))]

    assert asked(1) == [], "not before a pause"
    assert asked(SOON_MS) == [(node, Prepare) for node in (C, D, E)]
    say(paxos, C, Promise(3, ballot, None, b""))
    say(paxos, D, Accepted(3, ballot))
    assert asked(10 * RETRY_MS) == [(node, Accept) for node in (B, C, E)]


def test_each_proposal_begins_with_a_short_pause() -> None:
    paxos = start()
    propose(paxos, deadline_ms=DEADLINE_MS)
    for now_ms in range(0, DEADLINE_MS + 1, RETRY_MS):
        paxos.handle_timer(now_ms)
    stored(paxos)
    paxos.propose(add_bucket("next"), lambda _: None, DEADLINE_MS)
    stored(paxos)
    paxos.handle_timer(DEADLINE_MS + 1)
    assert not questions(stored(paxos))
    paxos.handle_timer(DEADLINE_MS + SOON_MS)
    assert questions(stored(paxos))


def test_pauses_are_doubled_up_to_a_limit_and_never_quite_alike() -> None:
    pace, now_ms, ratios = Pace(random.Random(1)), 0.0, set()
    for attempt in range(10):
        assert pace.is_due(now_ms)
        assert not pace.is_due(now_ms)
        ratios.add((pace.at_ms - now_ms) / min(RETRY_MS * 2**attempt, RETRY_MS_MAX))
        now_ms = pace.at_ms
    assert 0.5 <= min(ratios) < max(ratios) <= 1.5


# -- what becomes of a proposal


def test_a_proposal_fails_at_its_own_deadline() -> None:
    paxos = start()
    first, _ = propose(paxos)
    second: Results = []
    paxos.propose(add_bucket("second"), second.append, 0, 500)
    paxos.handle_timer(499)
    assert not second
    paxos.handle_timer(500)
    assert isinstance(second[0], ProposalFailed) and not first
    paxos.handle_timer(DEADLINE_MS - 1)
    assert not first
    paxos.handle_timer(DEADLINE_MS)
    assert isinstance(first[0], ProposalFailed)
    assert first[0].reason == str(first[0]) == "no majority of the voters agreed in time: 2 needed, 1 answered"


def test_a_proposal_that_finds_no_room_is_answered_once() -> None:
    paxos, results = start(), Results()
    for _ in range(PROPOSALS_MAX + 1):
        paxos.propose(add_bucket("b"), results.append, 0)
    assert len(results) == 1
    paxos.handle_timer(DEADLINE_MS)
    assert len(results) == PROPOSALS_MAX + 1


def test_the_next_proposal_goes_on_where_the_first_has_failed() -> None:
    paxos = start()
    first, ballot = propose(paxos, deadline_ms=500)
    second: Results = []
    paxos.propose(add_bucket("second"), second.append, 0)
    paxos.handle_timer(500)
    assert first and not second
    (newer,) = {question.ballot for _, question in questions(stored(paxos)) if question.ballot > ballot}
    paxos.handle_timer(501)
    say(paxos, B, Promise(3, newer, None, b""))
    say(paxos, B, Accepted(3, newer))
    paxos.handle_timer(502)
    assert second == [next_document("second")]


def test_a_proposal_that_lost_the_race_is_tried_on_the_new_document() -> None:
    paxos = start()
    results, ballot = propose(paxos)
    paxos.handle_timer(0)
    say(paxos, B, Promise(3, ballot, None, b""))
    other = next_document("other")
    assert Prepare in map(type, say(paxos, B, Learn(other.encode())))
    assert not results
    paxos.handle_timer(DEADLINE_MS)
    assert isinstance(results[0], ProposalFailed)
    assert not results[0].unknown, "what was decided in its epoch is known, and nothing was sent since"


def test_a_proposal_that_somebody_else_completes_is_done() -> None:
    paxos = start()
    results, ballot = propose(paxos)
    paxos.handle_timer(0)
    say(paxos, B, Promise(3, ballot, None, b""))
    say(paxos, B, Learn(next_document("own").encode()))
    assert results == [next_document("own")]


def test_a_change_that_could_be_made_again_is_made_once() -> None:
    paxos = start()
    results, ballot = propose_change(paxos, lambda document: flush(document, 0))
    paxos.handle_timer(0)
    say(paxos, B, Promise(3, ballot, None, b""))
    assert Prepare not in map(type, say(paxos, B, Learn(flush(THREE, 0).encode())))
    assert results == [flush(THREE, 0)]


@pytest.mark.parametrize("skipped", [False, True])
def test_a_change_that_may_have_been_made_is_not_called_refused(skipped: bool) -> None:
    """Its document was sent, and the node has not seen what was decided in that epoch. To drop a bucket that is gone is refused:
    it may be gone by this very proposal."""
    document = create(THREE, "b", Settings())
    assert document is not None
    paxos = start(document)
    results, ballot = propose_change(paxos, lambda newest: drop(newest, "b"))
    paxos.handle_timer(0)
    say(paxos, B, Promise(document.epoch, ballot, None, b""))
    other = next_document("x", document) if skipped else document
    say(paxos, B, Learn(msgspec.structs.replace(drop(other, "b"), voters=[A, B]).encode()))
    (failure,) = results
    assert isinstance(failure, ProposalFailed)
    assert (failure.unknown, failure.refused) == (skipped, not skipped)


def test_after_a_skipped_epoch_a_late_proposal_is_of_unknown_outcome() -> None:
    paxos = start()
    results, ballot = propose(paxos)
    paxos.handle_timer(0)
    say(paxos, B, Promise(3, ballot, None, b""))
    say(paxos, B, Learn(next_document("y", next_document("x")).encode()))
    paxos.handle_timer(DEADLINE_MS)
    assert isinstance(results[0], ProposalFailed) and results[0].unknown


# -- learner


def test_a_member_that_leaves_is_told_although_it_never_voted() -> None:
    paxos = start(FIVE)
    _, ballot = propose_change(paxos, lambda document: document.successor(members=document.members[:4]))
    say(paxos, B, Promise(3, ballot, None, b""))
    told = say(paxos, B, Accepted(3, ballot))
    assert len([message for message in told if isinstance(message, Learn)]) == 4, "B, C, D and E"
    paxos.tell_former(E, SOON_MS)
    assert [node for node, _ in stored(paxos)] == [E], "the first one was lost"


def test_what_is_decided_is_told_once_to_old_voters_and_new_members() -> None:
    """Here D takes the place of C, which is lost (T4)."""
    paxos = start(with_c_lost())
    results, ballot = propose_change(paxos, lambda document: join(document, with_id(3, D)))
    paxos.handle_timer(0)
    say(paxos, B, Promise(5, ballot, None, b""))
    paxos.handle_timer(0)
    paxos.receive(B, Accepted(5, ballot), 0)
    (decided,) = results
    assert isinstance(decided, Document) and paxos.dirty
    learn = Learn(decided.encode())
    assert sorted(stored(paxos)) == [(B, learn), (C, learn), (D, learn)]
    paxos.observe_epoch(B, 5, 1)
    assert stored(paxos) == [], "it is on its way"
    paxos.observe_epoch(B, 5, SOON_MS)
    assert stored(paxos) == [(B, learn)]
    assert not document_is_safe(paxos)
    paxos.observe_epoch(D, 6, SOON_MS)
    assert document_is_safe(paxos)


def test_a_document_counts_as_held_when_it_is_on_the_disk() -> None:
    paxos = start()
    paxos.receive(B, Learn(next_document("b").encode()), 0)
    assert paxos.has_document(B, 4) and not paxos.has_document(B, 5)
    assert not paxos.has_document(A, 4) and not document_is_safe(paxos)
    stored(paxos)
    assert paxos.has_document(A, 4) and not paxos.has_document(A, 5)
    assert document_is_safe(paxos), "by A and B, of three"
    assert not paxos.has_document(C, 1) and not paxos.has_document(b"stranger", 1), "they have said nothing"
    assert not document_is_safe(Paxos(A, Topology(), random.Random(1), None))


def test_voters_ask_all_members_and_others_ask_the_voters_until_they_know() -> None:

    def asked(paxos: Paxos, now_ms: float) -> set[NodeId]:
        paxos.handle_timer(now_ms)
        sent = stored(paxos)
        assert {message for _, message in sent} <= {EpochReport(paxos.topology.epoch, True)}
        return {node for node, _ in sent}

    voter, other = start(FIVE), start(FIVE, E)
    assert asked(voter, 0) == {C, D, E}, "B has told the document"
    assert asked(voter, 1) == set(), "not at every tick"
    assert asked(other, 0) == {A, C}
    voter.observe_epoch(D, 3, 2)
    assert asked(voter, SOON_MS) == {C, E}
    again = Paxos(A, Topology(), random.Random(1), voter.state())
    assert asked(again, 0) == {B, C, D, E}, "after a restart it knows of nobody"
    voter.observe_epoch(E, 4, SOON_MS)  # it is ahead
    say(voter, B, Learn(next_document("b", FIVE).encode()))
    assert asked(voter, SOON_MS) == {C, D}, "of the document that is now in force"


def test_who_is_asked_what_it_holds_answers_once() -> None:
    paxos = start()
    assert say(paxos, C, EpochReport(3, True)) == [EpochReport(3, False)]
    assert say(paxos, C, EpochReport(3, False)) == []
    assert say(paxos, C, EpochReport(2, True)) == [Learn(THREE.encode())]
    assert say(paxos, C, EpochReport(4, True)) == [EpochReport(3, False)]
    assert say(paxos, C, Accepted(4, (1, A))) == [EpochReport(3, False)], "any message tells what its sender holds"


def test_a_peer_that_is_behind_gets_each_new_document_at_once() -> None:
    paxos = start()
    for epoch, document in enumerate((next_document("x"), next_document("y", next_document("x"))), 4):
        say(paxos, B, Learn(document.encode()))
        paxos.observe_epoch(C, epoch - 1, 0)
        paxos.observe_epoch(C, epoch - 1, 1)
        paxos.observe_epoch(b"was a member", 1, 0)
        learn = Learn(document.encode())
        assert stored(paxos) == [(C, learn), (b"was a member", learn)]
    say(paxos, C, Learn(document.encode()))
    assert paxos.topology.epoch == 5, "twice the same is no news"
    paxos.observe_epoch(B, 0, 0)
    assert stored(paxos) == [(B, Learn(document.encode()))], "a member has a right to it, whatever it holds"
    paxos.observe_epoch(C, 4, 2)
    assert stored(paxos) == [(C, Learn(document.encode()))], "it had caught up, and its disk is an older copy now"


# -- who wants to join


def test_a_join_that_is_repeated_is_one_proposal() -> None:
    paxos, question = start(with_c_lost()), Join(with_id(3, D))
    for _ in range(PROPOSALS_MAX):
        paxos.receive(D, question, 0)
    others: Results = []
    paxos.propose(add_bucket("b"), others.append, 0)
    assert not others, "there is room for it"
    (ballot,) = {asked.ballot for _, asked in questions(stored(paxos))}
    paxos.handle_timer(0)
    say(paxos, B, Promise(5, ballot, None, b""))
    paxos.handle_timer(0)
    learned = next(each for each in say(paxos, B, Accepted(5, ballot)) if isinstance(each, Learn))
    assert D in paxos.topology.members
    paxos.handle_timer(DEADLINE_MS)
    stored(paxos)
    assert say(paxos, D, question) == [learned], "it asks again, so it has not heard"


def test_a_node_in_no_cluster_can_be_restarted() -> None:
    saved = Paxos(A, Topology(), random.Random(1), None).state()
    assert Paxos(A, Topology(), random.Random(1), saved).state() == saved


def test_a_refusal_is_forgotten_once_the_node_is_let_in() -> None:
    paxos = Paxos(C, Topology(), random.Random(1), None)
    paxos.receive(A, JoinRefused("not yet", True), 0)
    assert paxos.refused == JoinRefused("not yet", True)
    paxos.receive(A, Learn(THREE.encode()), 0)
    assert paxos.refused is None


@pytest.mark.parametrize(
    ("newcomer", "up", "reason", "again"),
    [
        (with_id(3, D), {C}, "n3 was given up for lost, but it is up again", True),
        (with_id(3, D), set(), None, False),
        (msgspec.structs.replace(member(4), name=""), {C}, "n3 was given up for lost, but it is up again", True),
        (msgspec.structs.replace(member(4), name=""), set(), None, False),
        (member(3, port=1), {C}, None, False),  # the lost one itself, which has moved
        (with_id(2, D), {B, C}, "the name n2 belongs to another data directory", True),
        (member(4), {C}, None, False),
    ],
)
def test_t4_a_lost_member_that_is_up_again_keeps_its_place(
    newcomer: Member, up: set[NodeId], reason: str | None, again: bool
) -> None:
    paxos = start(with_c_lost())
    paxos._is_up = up.__contains__
    sent = say(paxos, newcomer.id, Join(newcomer))
    if reason is None:
        assert Prepare in map(type, sent)
    else:
        (refusal,) = sent
        assert isinstance(refusal, JoinRefused) and refusal.reason.startswith(reason)
        assert refusal.again == again
