"""Jobs wait for times, conditions and peers, leave nothing behind, and hold up the collection of tombstones."""

from functools import partial
from math import inf

import pytest
from tests.core.nodes import Cluster
from tests.core.tombstones.deletions import ROW, cluster_of, gone, held, idle, set_and_delete, until

from ringwise.core.cluster.paxos_messages import EpochReport, Learn
from ringwise.core.cluster.ring import slot_of
from ringwise.core.errors import Busy
from ringwise.core.jobs.job import never
from ringwise.core.jobs.remote import NoAnswer, PeerDown, Remote, RemoteFailed
from ringwise.core.peers.chunks import encode_rows
from ringwise.core.peers.messages import DropReply, Read, ReadReply, Write, WriteReply
from ringwise.core.peers.refusals import BEHIND, OVERLOADED, STALE


def read_of(node):
    return Read(node.peers.next_id(), node.topology.epoch, False, [slot_of(b"k")], [ROW], [b""])


def ask_and_wait(node, peer, patience_ms=inf, **options):
    """Starts a job that asks a peer. Returns the question, and a list that gets its reply when the job ends."""
    questions, ended = [], []

    def work(job):
        questions.append(question := job.ask(peer.id, read_of(node), ReadReply, **options))
        job.wait_until(lambda: not question.is_open, node.now.now_ms + patience_ms)
        ended.append(question.reply)

    node.shared.jobs.start(work)
    node.end_turn()
    return questions[0], ended


def lose_frames(cluster, node, peer, ms):
    for _ in range(20):
        node.end_turn()
        cluster.links[node.id, peer.id].wire.clear()
        cluster.now_ms += ms / 20
        cluster.wall_ms += int(ms / 20)
        cluster.begin(node)
        node.run_timers()


@pytest.mark.parametrize("is_planned", [False, True])
def test_a_tombstone_stays_while_any_job_waits_with_the_old_record(is_planned):
    cluster = cluster_of()
    node, peer = cluster.nodes[:2]
    old, go_on = set_and_delete(cluster), []
    tombstone = held(cluster)[0]

    def write_back(job):
        job.wait(go_on.append)
        rows = encode_rows([(slot_of(b"k"), ROW, b"", old)])
        Remote(job, peer.id, 1000).ask(Write, WriteReply, node.clock.issue(), rows)()

    def plan():
        planned.run("once", partial(write_back, planned))
        return inf

    if is_planned:
        planned = node.shared.jobs.plan(plan)
    else:
        node.shared.jobs.start(write_back)
    idle(cluster)
    go_on[0]()
    cluster.run()
    assert held(cluster) == [tombstone] * 3
    until(cluster, lambda: gone(cluster))


def test_a_job_without_records_does_not_hold_up_the_collection():
    cluster = cluster_of()
    for node in cluster.nodes:
        node.shared.jobs.start(lambda job: job.sleep(inf), holds_records=never)
        node.shared.jobs.plan(lambda: inf)
    set_and_delete(cluster)
    until(cluster, lambda: gone(cluster))
    assert all(len(node.fibers.waiting) == 1 for node in cluster.nodes)


def test_short_jobs_wake_at_their_own_times_and_leave_nothing():
    cluster, woken = Cluster(1), []
    node = cluster.nodes[0]

    def sleep(delay_ms, job):
        job.sleep(delay_ms)
        woken.append((delay_ms, cluster.now_ms - began_ms))

    began_ms = cluster.now_ms
    for delay_ms in (30, 10, 20):
        node.shared.jobs.start(partial(sleep, delay_ms))
    assert not node.shared.jobs.is_quiescent
    for _ in range(8):
        node.timers.wake_all()
        cluster.pass_time(5)
    assert woken == [(10, 10), (20, 20), (30, 30)]
    assert node.shared.jobs.is_quiescent and not node.fibers.waiting


def test_a_job_that_pauses_takes_one_step_in_each_run_of_the_timers():
    cluster, steps = Cluster(1), []

    def work(job):
        for _ in range(3):
            job.pause()
            steps.append(cluster.now_ms)

    cluster.nodes[0].shared.jobs.start(work)
    for _ in range(3):
        cluster.nodes[0].timers.wake_all()
        cluster.pass_time(10)
    assert len(set(steps)) == 3


def test_a_wait_returns_the_outcome_or_raises_it():
    node, outcomes, later = Cluster(1).nodes[0], [], []

    def work(job):
        outcomes.append(job.wait(lambda then: then(7)))
        with pytest.raises(Busy):
            job.wait(later.append)
        own = job.expect(node.id)
        later.append(own.take)
        job.wait_until(lambda: own.reply, inf)
        own.take("again")
        outcomes.append(own.replies)

    node.shared.jobs.start(work)
    later.pop()(Busy("no"))
    later.pop()("reply")
    assert outcomes == [7, ["reply"]]


def test_the_first_answer_wins_and_a_later_one_still_settles_the_debt_of_its_peer():
    cluster, winners = Cluster(), []
    a, b, c = cluster.nodes

    def work(job):
        questions = job.ask_each([b.id, c.id], read_of(a), ReadReply)
        job.wait_until(lambda: any(each.reply for each in questions), inf)
        winners.extend(each.peer for each in questions if each.reply)

    a.shared.jobs.start(work)
    a.end_turn()
    cluster.carry(cluster.links[a.id, c.id])
    c.end_turn()
    cluster.carry(cluster.back[a.id, c.id])
    assert winners == [c.id] and a.peers.owes_answer(b.id)
    cluster.run()
    assert not a.peers.awaits_answers


@pytest.mark.parametrize("background", [False, True])
def test_only_a_question_in_the_foreground_makes_a_silent_peer_late(background):
    cluster = Cluster()
    a, b, _ = cluster.nodes
    timeout_ms = cluster.config.request_timeout_ms
    _, ended = ask_and_wait(a, b, 3 * timeout_ms, background=background)
    lose_frames(cluster, a, b, 1.2 * timeout_ms)
    assert a.peers.is_up(b.id) == background and not ended
    lose_frames(cluster, a, b, timeout_ms)
    assert ended == ([] if background else [None])
    lose_frames(cluster, a, b, timeout_ms)
    assert ended == [None]


@pytest.mark.parametrize("background", [False, True])
def test_a_question_is_lost_with_its_link_and_can_be_sent_again(background):
    cluster = Cluster()
    a, b, _ = cluster.nodes
    _, ended = ask_and_wait(a, b, background=background)
    cluster.cut(a, b)
    cluster.pass_time(10)
    assert ended == [None]
    question, ended = ask_and_wait(a, b, background=background)
    assert ended == [None]
    cluster.connect(a, b)
    question.send()
    cluster.run()
    assert isinstance(question.reply, ReadReply)


def test_a_question_in_the_background_needs_room_on_the_link():
    cluster = Cluster()
    a, b, _ = cluster.nodes
    question, ended = ask_and_wait(a, b, background=True)
    cluster.links[a.id, b.id].full = True
    assert ask_and_wait(a, b, background=True)[1] == [None]
    question.send()
    cluster.run()
    assert isinstance(ended[0], ReadReply)


@pytest.mark.parametrize(("code", "sent"), [(BEHIND, [Learn]), (STALE, [EpochReport]), (OVERLOADED, [])])
def test_a_refusal_for_the_topology_syncs_it(code, sent):
    cluster = Cluster()
    a, b, _ = cluster.nodes
    link = cluster.links[a.id, b.id]
    question, ended = ask_and_wait(a, b)
    link.take()
    a.receive(link, DropReply(question.id, code))  # of another kind
    a.receive(link, refusal := ReadReply(question.id, [], [], [(0, code)]))
    a.end_turn()
    assert ended == [refusal] and [type(message) for message in link.take()] == sent


@pytest.mark.parametrize("error", [NoAnswer, PeerDown, RemoteFailed])
def test_a_remote_raises_when_the_dialogue_cannot_go_on(error):
    cluster, raised = Cluster(), []
    a, b, _ = cluster.nodes

    def work(job):
        try:
            list(Remote(job, b.id, 100).read([ROW], [b""]))
        except RemoteFailed as failure:
            raised.append((type(failure), failure.refusal))

    a.shared.jobs.start(work)
    if error is PeerDown:
        cluster.cut(a, b)
    elif error is RemoteFailed:
        a.receive(cluster.links[a.id, b.id], ReadReply(a.peers.last_id, [], [], [(0, STALE)]))
    lose_frames(cluster, a, b, 200)
    assert raised == [(error, STALE if error is RemoteFailed else 0)]


def test_questions_end_in_the_order_of_their_replies_and_a_pause_without_one_gives_none():
    cluster, ended = Cluster(), []
    a, b, c = cluster.nodes

    def work(job):
        questions = {each.peer: each for each in job.ask_each([b.id, c.id], read_of(a), ReadReply)}
        while questions:
            question = job.next_ended(questions, 0)
            ended.append(question and (question.peer, bool(question.reply)))

    a.shared.jobs.start(work)
    a.end_turn()
    assert ended == [], "although the time has passed"
    a.run_timers()
    cluster.carry(cluster.links[a.id, c.id])
    c.end_turn()
    cluster.carry(cluster.back[a.id, c.id])
    cluster.cut(a, b)
    assert ended == [None, (c.id, True), (b.id, False)]


@pytest.mark.parametrize(("code", "sent"), [(BEHIND, [Learn, Read]), (STALE, [EpochReport])])
def test_a_question_on_the_same_topology_outlasts_a_refusal(code, sent):
    cluster, questions = Cluster(), []
    a, b, _ = cluster.nodes

    def work(job):
        questions.append(job.ask_on_same_topology(b.id, read_of(a), ReadReply))
        job.wait_until(lambda: not questions[0].is_open, inf)

    a.shared.jobs.start(work)
    a.end_turn()
    link = cluster.links[a.id, b.id]
    link.wire.clear()
    a.receive(link, ReadReply(questions[0].id, [], [], [(0, code)]))
    a.end_turn()
    assert [type(each) for each in link.take()] == sent
    assert questions[0].is_open and a.peers.owes_answer(b.id) == (code == BEHIND)


def test_a_posted_question_takes_only_the_first_reply_of_its_peer():
    cluster, questions = Cluster(), []
    a, b, c = cluster.nodes

    def work(job):
        questions.extend(job.post(peer.id, 7, EpochReport(1, False)) for peer in (b, c))
        job.wait_until(lambda: questions[0].reply, inf)

    a.shared.jobs.start(work)
    for peer, request_id, reply in ((b, 8, "other"), (b, 7, "first"), (b, 7, "second"), (c, 7, "late")):
        a.shared.jobs.receive(peer.id, request_id, reply)
    assert [each.replies for each in questions] == [["first"], []] and not a.shared.jobs.posted
