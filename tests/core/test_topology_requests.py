"""Flushes and other changes of the topology (T3), and their effect on operations under way (T5)."""

from __future__ import annotations

import msgspec
import pytest
from tests.core.nodes import Cluster, Heard
from tests.core.outcomes import error, value

from ringwise.core.cluster import document_changes
from ringwise.core.cluster.document import BucketRules, Document
from ringwise.core.cluster.document_changes import INCARNATION_MAX, ChangeRefused
from ringwise.core.cluster.paxos import RETRY_MS, ProposalFailed
from ringwise.core.cluster.paxos_messages import Learn
from ringwise.core.cluster.ring import slot_of
from ringwise.core.config import NodeConfig
from ringwise.core.consistency import ALL, ONE, QUORUM, STRONG
from ringwise.core.data.keys import BucketIncarnation
from ringwise.core.data.merging.versions import Write
from ringwise.core.errors import (
    Failure,
    Flushed,
    FlushNotAgreed,
    NotReady,
    Overloaded,
    QuorumNotReached,
    Refused,
    UnknownOutcome,
    VotersDown,
)
from ringwise.core.keyspace.scan import Page
from ringwise.core.node import Node
from ringwise.core.peers import messages, refusals
from ringwise.core.peers.chunks import encode_chunk
from ringwise.core.peers.messages import ScanReply, WriteReply
from ringwise.core.replication.reads.read_repair import Repair
from ringwise.core.topology_requests import BUCKET_WAIT_MS, FLUSHES_MAX

OLD, NEW = BucketIncarnation(0, 1), BucketIncarnation(0, 2)


class Answers(list[Failure | None]):
    """The answers to flushes."""


def flushed(cluster: Cluster, node: Node) -> Answers:
    answers = Answers()
    node.flush(answers.append)
    cluster.run()
    for _ in range(20):
        if not answers:
            cluster.pass_time(50)
    return answers


def document(node: Node) -> Document:
    assert node.topology.document is not None
    return node.topology.document


def next_document(node: Node) -> bytes:
    return document_changes.flush(document(node), 0).encode()


def teach(cluster: Cluster, *nodes: Node) -> None:
    """These nodes get the document of a flush, and the others do not."""
    learn = Learn(next_document(cluster.nodes[0]))
    for node in nodes:
        node.receive(cluster.links[node.id, cluster.nodes[node is cluster.nodes[0]].id], learn)


def test_t3_a_flush_is_a_new_incarnation_that_changes_no_slot() -> None:
    before = document(Cluster().nodes[0])
    after = document_changes.flush(before, 0)
    assert (after.epoch, after.bucket(0), before.bucket(0)) == (before.epoch + 1, NEW, OLD)
    assert after.changed() == before.changed() and after.owners() == before.owners()
    assert Document.decode(after.encode()) == after


def test_t3_the_last_incarnation_refuses_another() -> None:
    before = document(Cluster().nodes[0])
    rules = [BucketRules(incarnation=INCARNATION_MAX - 1)]
    last = document_changes.flush(msgspec.structs.replace(before, buckets=rules), 0)
    assert last.bucket(0).prefix == b"\0\0\x3f\xff\xff\xff", "the upper two bits name the engine"
    with pytest.raises(ChangeRefused, match="1,073,741,823 times"):
        document_changes.flush(last, 0)


@pytest.mark.parametrize("count", [1, 3, 5])
def test_nothing_from_before_a_flush_is_there_after_it(count: int) -> None:
    cluster, heard = Cluster(count), Heard()
    keys = [b"k%d" % number for number in range(40)]
    for i, key in enumerate(keys):
        cluster.nodes[i % count].put(key, b"old", QUORUM, heard, i)
    cluster.run()
    assert flushed(cluster, cluster.nodes[-1]) == [None]
    for i, key in enumerate(keys):
        cluster.nodes[i % count].get(key, ONE if i % 2 else QUORUM, heard, 100 + i)
    cluster.run()
    assert [value(heard, 100 + i) for i in range(40)] == [None] * 40
    for i, key in enumerate(keys):
        cluster.nodes[-1 - i % count].put(key, b"new", QUORUM, heard, 200 + i)
    cluster.run()
    for i, key in enumerate(keys):
        cluster.nodes[i % count].get(key, STRONG, heard, 300 + i)
    cluster.run()
    assert [value(heard, 300 + i) for i in range(40)] == [b"new"] * 40
    assert all(NEW.prefix in store.live and OLD.prefix not in store.live for store in cluster.stores)


def test_flushes_of_all_nodes_at_once_are_a_few_incarnations() -> None:
    cluster, answers = Cluster(), Answers()
    for node in cluster.nodes:
        node.flush(answers.append)
    for _ in range(100):
        cluster.run()
        cluster.pass_time(40)
    assert answers == [None] * 3
    assert document(cluster.nodes[0]).bucket(0).incarnation in (2, 3, 4)


def test_many_flushes_in_a_row_and_too_many_at_once() -> None:
    cluster, heard = Cluster(1), Heard()
    node = cluster.nodes[0]
    for number in range(50):
        node.put(b"k", b"%d" % number, QUORUM, heard, number)
        cluster.run()
        assert flushed(cluster, node) == [None]
    assert document(node).bucket(0).incarnation == 51
    node.get(b"k", QUORUM, heard, 99)
    cluster.run()
    assert value(heard, 99) is None
    answers = Answers()
    for _ in range(FLUSHES_MAX + 1):
        node.flush(answers.append)
    assert [type(answer) for answer in answers] == [Overloaded]
    for _ in range(FLUSHES_MAX * 3):
        cluster.pass_time(20)
    assert answers[1:] == [None] * FLUSHES_MAX


def decide(node: Node, result: Document | ProposalFailed) -> None:
    """From now on, Paxos has this result for every change, and sends nothing."""
    node.paxos.propose = lambda _, done, *__: done(result)  # type: ignore[method-assign]


def test_a_flush_is_answered_only_once_a_majority_of_owners_holds_the_epoch() -> None:
    cluster, answers = Cluster(), Answers()
    first, second, third = cluster.nodes
    saved: list[bytes] = []
    first._votes.save = saved.append
    learn = Learn(next_document(first))
    decide(first, Document.decode(learn.document))
    first.flush(answers.append, level=ONE)
    first.receive(cluster.links[first.id, second.id], learn)
    first.paxos._epochs[second.id] = 0  # as if nobody had been heard
    first.topology_requests._answer()
    assert not answers, "one of three, and it is not on disk"
    cluster.cut(first, second)
    cluster.cut(first, third)
    cluster.run()
    assert saved and not answers, "one of three"
    first.paxos.observe_epoch(second.id, first.topology.epoch - 1, cluster.now_ms)
    cluster.run()
    assert not answers
    first.paxos.observe_epoch(second.id, first.topology.epoch, cluster.now_ms)
    cluster.run()
    assert answers == [None]


def test_a_flush_without_a_majority_of_voters_is_refused_or_unknown() -> None:
    cluster, answers, heard = Cluster(), Answers(), Heard()
    first, second, third = cluster.nodes
    first.put(b"k", b"v", QUORUM, heard, 0)
    cluster.run()
    cluster.cut(first, second)
    cluster.cut(first, third)
    first.flush(answers.append, level=ONE)
    for _ in range(12):
        cluster.pass_time(500)
    assert [type(answer) for answer in answers] == [FlushNotAgreed]
    cluster.connect(first, second)
    cluster.connect(second, first)
    cluster.run()
    first.get(b"k", QUORUM, heard, 1)
    cluster.run()
    assert value(heard, 1) == b"v"


def test_a_flush_that_too_few_owners_learn_of_has_an_unknown_outcome() -> None:
    cluster, answers = Cluster(config=NodeConfig(flush_timeout_ms=100)), Answers()
    first = cluster.nodes[0]
    decide(first, document_changes.flush(document(first), 0))
    first.flush(answers.append, level=ONE)
    cluster.pass_time(50)
    assert not answers
    cluster.pass_time(60)
    assert isinstance(answers[0], UnknownOutcome) and "0 of 2" in str(answers[0])


def test_a_changed_bucket_is_answered_though_a_member_does_not_learn_of_it() -> None:
    cluster, answers = Cluster(), list[object]()
    first = cluster.nodes[0]
    changed = document_changes.flush(document(first), 0)
    decide(first, changed)
    first.topology_requests.change_buckets(lambda _: changed, answers.append)
    cluster.pass_time(BUCKET_WAIT_MS - 50)
    assert not answers
    cluster.pass_time(60)
    assert answers == [changed]


@pytest.mark.parametrize(
    ("result", "failure", "text"),
    [
        (ProposalFailed("why", unknown=True), UnknownOutcome, "why"),
        (ProposalFailed("why", refused=True), Refused, "why"),
        (ProposalFailed("why", answered=1), VotersDown, "1 of the voters up, 2 needed"),
    ],
)
def test_every_request_reports_a_failure_of_paxos(result: ProposalFailed, failure: type[Failure], text: str) -> None:
    cluster, answers = Cluster(), list[object]()
    cluster.die(2)
    first = cluster.nodes[0]
    decide(first, result)
    first.topology_requests.change_buckets(lambda _: None, answers.append)
    first.topology_requests.replace("n3", answers.append)
    assert [type(answer) for answer in answers] == [failure] * 2
    assert all(text in str(answer) for answer in answers)
    first.flush(answers.append)
    cluster.run()
    assert type(answers[2]) is (FlushNotAgreed if failure is VotersDown else failure)


def test_a_node_in_no_cluster_changes_nothing() -> None:
    cluster, answers = Cluster(), list[object]()
    new = cluster.start_empty(2, cluster.die(2).member)
    new.flush(answers.append)
    new.topology_requests.change_buckets(lambda _: None, answers.append)
    new.topology_requests.replace("n1", answers.append)
    assert [type(answer) for answer in answers] == [NotReady] * 3


# T5: what is under way.


def test_t5_a_write_in_flight_is_void_and_its_outcome_unknown() -> None:
    cluster, heard = Cluster(), Heard()
    first, second, third = cluster.nodes
    first.put(b"k", b"old", QUORUM, heard, 0)
    cluster.step(first)
    teach(cluster, first)
    assert isinstance(error(heard, 0), UnknownOutcome) and "flushed" in str(error(heard, 0))
    cluster.run()
    for i, node in enumerate((first, second, third)):
        node.get(b"k", ALL, heard, 1 + i)
    cluster.run()
    cluster.pass_time(50)
    assert [value(heard, i) for i in (1, 2, 3)] == [None] * 3


def test_t5_a_write_that_was_neither_logged_nor_sent_is_refused() -> None:
    cluster, heard = Cluster(), Heard()
    first = cluster.nodes[0]
    first.put(b"k", b"old", QUORUM, heard, 0)
    teach(cluster, first)
    assert isinstance(error(heard, 0), Flushed)
    cluster.run()
    assert not cluster.stores[0].log and not cluster.stores[1].log


def test_t5_owners_that_know_refuse_the_old_incarnation_and_their_majority_decides() -> None:
    """The coordinator has not heard of the flush. At quorum, it can neither write nor show old values."""
    cluster, heard = Cluster(), Heard()
    first, second, third = cluster.nodes
    first.put(b"k", b"old", ALL, heard, 0)
    cluster.run()
    teach(cluster, second, third)
    for node in (second, third):  # and cannot tell it yet
        node.paxos.outbox.clear()
    first.put(b"j", b"late", QUORUM, heard, 1)
    first.get(b"k", QUORUM, heard, 2)
    first.get(b"k", ONE, heard, 3)
    assert value(heard, 3) == b"old", "below a majority it answers alone"
    cluster.run()
    assert isinstance(error(heard, 1), UnknownOutcome)
    cluster.pass_time(50)
    assert value(heard, 2) is None, "it has learned, and asked again"
    assert first.topology.epoch == second.topology.epoch
    for i, node in enumerate(cluster.nodes):
        node.get(b"j", QUORUM, heard, 10 + i)
    cluster.run()
    assert [value(heard, 10 + i) for i in range(3)] == [None] * 3


def test_t5_frames_of_a_dead_incarnation_are_refused_whatever_their_epoch() -> None:
    cluster = Cluster()
    first, second, _ = cluster.nodes
    teach(cluster, second)
    rows = [OLD.row_key(b"k")]
    chunk = encode_chunk([slot_of(b"k")], rows, [b""], [b"record"])
    link = cluster.back[first.id, second.id]
    second.receive(link, messages.Write(1, second.topology.epoch, 0, chunk))
    second.receive(link, messages.Read(2, second.topology.epoch, False, [slot_of(b"k")], rows, [b""]))
    assert [reply for _, reply in second.replication.replica.replies.after_log] == [
        WriteReply(1, [], [], [(0, refusals.STALE)])
    ]
    assert link.outbox == [messages.encode(messages.ReadReply(2, [], [], [(0, refusals.STALE)]))]
    cluster.run()
    assert not cluster.stores[1].log and not cluster.stores[1].records


def test_t5_operations_that_wait_for_the_disk_during_a_flush() -> None:
    cluster, heard = Cluster(), Heard()
    first, second, third = cluster.nodes
    for store in cluster.stores:
        store.cold |= {OLD.row_key(key) for key in (b"set", b"put", b"get", b"theirs")}
    first.put(b"set", b"v", QUORUM, heard, 0)
    first.get(b"get", QUORUM, heard, 1)
    first.write(b"put", Write(value=b"v", tombstone=False, context=None, expiry_ms=0), QUORUM, heard, 2)
    second.put(b"theirs", b"v", QUORUM, heard, 3)
    cluster.stores[1].loaded()
    cluster.run()
    assert cluster.stores[0].waiting, "a write and a read of others wait here, too"
    teach(cluster, first, second, third)
    for store in cluster.stores:
        store.loaded()
    cluster.run()
    cluster.pass_time(50)
    assert heard.outcomes[0][0] == "stored", "a plain SET begins anew"
    assert value(heard, 1) is None
    assert isinstance(error(heard, 2), Flushed)
    assert isinstance(error(heard, 3), UnknownOutcome)
    alive = {row_key for store in cluster.stores for row_key in store.records if row_key.startswith(NEW.prefix)}
    assert alive == {NEW.row_key(b"set")}


def test_t5_an_update_never_carries_an_old_value_over() -> None:
    cluster, heard = Cluster(), Heard()
    first = cluster.nodes[0]
    first.put(b"k", b"old", ALL, heard, 0)
    cluster.run()
    first.update(b"k", "delete", (), QUORUM, heard, 1)
    cluster.step(first)
    teach(cluster, first)
    cluster.run()
    cluster.pass_time(50)
    kind, states = heard.outcomes[1]
    assert kind == "updated" and states[0] == b"", "there was nothing to delete"


def test_t5_a_repair_of_the_old_incarnation_is_void() -> None:
    cluster, heard = Cluster(), Heard()
    first = cluster.nodes[0]
    teach(cluster, first)
    first.writes.repairs.send(Repair(slot_of(b"k"), OLD.row_key(b"k"), b"state", 1, heard, 0))
    assert isinstance(error(heard, 0), Flushed)


def test_t5_a_forward_with_a_newer_epoch_is_processed_after_the_topology_sync() -> None:
    cluster, heard = Cluster(5), Heard()
    taker = cluster.nodes[0]
    key = next(key for key in (b"k%d" % n for n in range(99)) if taker.id not in taker.topology.owners[slot_of(key)])
    teach(cluster, taker)
    taker.paxos.outbox.clear()
    taker.put(key, b"v", QUORUM, heard, 0)
    cluster.run()
    cluster.pass_time(50)
    assert heard.outcomes[0][0] == "stored"
    taker.get(key, QUORUM, heard, 1)
    cluster.run()
    assert value(heard, 1) == b"v"


def test_an_owner_that_refuses_a_stale_read_is_not_taken_for_late() -> None:
    """The read begins again with the new document, and the owner stays up."""
    cluster, heard = Cluster(), Heard()
    first, second, third = cluster.nodes
    first.put(b"k", b"v", ALL, heard, 0)
    cluster.run()
    cluster.cut(first, third)
    cluster.cut(first, second)
    second.flush(lambda _: None)
    cluster.run()
    cluster.pass_time(2 * RETRY_MS)  # or the owner would not yet teach again what it has just told in vain
    cluster.connect(first, second)
    cluster.connect(second, first)
    first.get(b"k", QUORUM, heard, 1)
    cluster.run()
    assert first.topology.changed_max == second.topology.changed_max, "it has learned of the flush by being refused"
    assert heard.outcomes[1] == ("found", b"")
    cluster.pass_time(NodeConfig().request_timeout_ms + 1)
    assert first.is_up(second.id)


def test_a_scan_that_an_owner_refuses_as_stale_begins_again_with_its_document() -> None:
    cluster, heard = Cluster(), Heard()
    first, second, third = cluster.nodes
    for i in range(5):
        first.put(b"old%d" % i, b"v", ALL, heard, i)
    cluster.run()
    cluster.cut(first, third)
    cluster.cut(first, second)
    second.flush(lambda _: None)
    cluster.run()
    second.put(b"new", b"v", QUORUM, heard, 9)
    cluster.run()
    cluster.pass_time(2 * RETRY_MS)
    cluster.connect(first, second)
    cluster.connect(second, first)
    pages: list[Page | Failure] = []
    first.scan(0, 100, QUORUM, pages.append)
    cluster.run()
    (page,) = pages
    assert isinstance(page, Page) and [key for key, _ in page.found] == [b"new"] and not page.cursor
    cluster.pass_time(NodeConfig().request_timeout_ms + 1)
    assert first.is_up(second.id) and not first.fibers.waiting


def test_a_scan_whose_owner_never_sends_its_document_ends_at_its_deadline() -> None:
    cluster = Cluster()
    first, second, third = cluster.nodes
    cluster.cut(first, third)
    pages: list[Page | Failure] = []
    first.scan(0, 100, QUORUM, pages.append)
    cluster.step(first)
    (asked,) = first.peers.unanswered(second.id)
    first.receive(cluster.links[first.id, second.id], ScanReply(asked.id, 0, [], refusals.STALE))
    cluster.pass_time(50)
    assert not pages
    cluster.pass_time(NodeConfig().request_timeout_ms)
    assert isinstance(pages[0], QuorumNotReached) and not first.fibers.waiting
