"""A flush discards no write that begins after its OK, unless somebody has chosen availability (T3)."""

import pytest
from msgspec import structs
from sim.lockstep import LockstepCluster
from sim.nodes import document_of, member_of
from tests.core import nodes
from tests.core.cluster.hosts import on_hosts
from tests.core.nodes import Heard
from tests.core.rebalancing.moves import Moves
from tests.server.racing import Racing, says

from ringwise.core.cluster.document import BucketRules
from ringwise.core.cluster.document_changes import first_document, form, join
from ringwise.core.consistency import QUORUM

REFUSAL = "-NOQUORUM no answer from n4, n5, nothing was changed"


class Given(Moves):
    """A cluster with a given topology."""

    def __init__(self, document):
        LockstepCluster.__init__(self, document)

    def flush(self):
        answers = []
        self.nodes[0].flush(answers.append, level=self.nodes[0].bucket.default)
        self.until(lambda: answers)
        return "OK" if answers == [None] else answers[0].reply()


def in_racks(racks):
    first, second, *rest = (
        structs.replace(member_of(number), host=f"h{number}", rack=rack) for number, rack in enumerate(racks)
    )
    return form(join(first_document(b"c" * 16, first), second, rest))


def with_copies(count, n):
    return document_of(count, buckets=(BucketRules(n=n),))


def is_refused(reply):
    return reply.startswith("NOQUORUM no answer from")


@pytest.mark.parametrize("line", ["FLUSHDB", "FLUSHALL", "RW.BUCKET DROP shop"])
def test_writes_on_the_smaller_side_outlast_a_flush_on_the_larger_side(line):
    cluster = Racing(5)
    larger, smaller = cluster.client(cluster.nodes[0]), cluster.client(cluster.nodes[4])
    larger("RW.BUCKET CREATE shop")
    assert larger("SELECT shop") == smaller("SELECT shop") == "OK"
    cluster.split(*cluster.nodes[3:])
    reply = larger(line)
    assert [smaller(f"SET k{number} v") for number in range(10)] == ["OK"] * 10
    cluster.heal()
    cluster.until(lambda: len({node.topology.epoch for node in cluster.nodes}) == 1)
    cluster.until(lambda: all(node.hints.is_quiescent for node in cluster.nodes))
    assert [larger(f"GET k{number}") for number in range(10)] == ["v"] * 10
    assert reply.startswith(REFUSAL) and "RW.CONSISTENCY local_one" in reply
    assert larger(line) == "OK"


def test_a_link_that_looks_up_is_no_answer_and_the_refusal_takes_one_request_timeout():
    cluster = Racing(5)
    first = cluster.nodes[0]
    cluster.frozen |= {node.id for node in cluster.nodes[3:]}
    assert all(map(first.is_up, cluster.frozen))
    epoch, began_ms = first.topology.epoch, cluster.now_ms
    assert cluster.client(first)("FLUSHDB").startswith(REFUSAL)
    assert cluster.now_ms - began_ms < 1.1 * cluster.config.request_timeout_ms
    assert first.topology.epoch == epoch


@pytest.mark.parametrize("count", [3, 5])
def test_a_flush_does_not_wait_for_one_paused_node(count):
    cluster = Racing(count)
    cluster.frozen.add(cluster.nodes[-1].id)
    began_ms = cluster.now_ms
    assert cluster.client(cluster.nodes[0])("FLUSHDB") == "OK"
    assert cluster.now_ms - began_ms < 100


def test_a_member_whose_link_comes_back_in_time_is_asked():
    cluster, answers = Moves(), []
    cluster.split(*cluster.nodes[3:])
    cluster.nodes[0].flush(answers.append)
    cluster.pass_time(100)
    cluster.heal()
    cluster.until(lambda: answers)
    assert answers == [None]


@pytest.mark.parametrize("line", ["FLUSHDB", "RW.BUCKET DROP shop", "RW.BUCKET SET shop ENGINE btree"])
def test_a_partition_that_begins_after_the_question_gives_no_ok(line, monkeypatch):
    """The two members of one rack own no slot together, so a majority of the owners of every slot gets the change."""
    monkeypatch.setattr(nodes, "document_of", lambda *_: in_racks("abbcc"))
    cluster = Racing(5)
    node, others = cluster.nodes[0], cluster.nodes[3:]
    client = cluster.client(node)
    client("RW.BUCKET CREATE shop")
    client.start(says(line))
    cluster.until(lambda: node.paxos.has_undecided)
    cluster.split(*others)
    reply = cluster.finish([client])[-1].reply
    assert str(reply).startswith("-UNKNOWN") and "no confirmation from n4, n5;" in reply


@pytest.mark.parametrize(
    ("choice", "line", "is_guarded"),
    [
        ("RW.CONSISTENCY local_one", "FLUSHDB", False),
        ("RW.CONSISTENCY one", "FLUSHALL", False),
        ("RW.CONSISTENCY strong", "FLUSHDB", True),
        ("RW.BUCKET SET 0 CONDITIONS ordered", "FLUSHDB", False),
        ("RW.BUCKET SET 0 LEVEL one", "FLUSHDB", False),
        ("RW.BUCKET SET 0 LEVEL one", "FLUSHALL", True),  # The other buckets have made no such choice.
    ],
)
def test_whoever_has_chosen_availability_is_not_refused(choice, line, is_guarded):
    cluster = Racing(5)
    first = cluster.nodes[0]
    client = cluster.client(first)
    client(choice)
    cluster.split(*cluster.nodes[3:])
    epoch = first.topology.epoch
    client.start(says(line))
    cluster.until(lambda: first.topology.epoch > epoch or client not in cluster.busy)
    assert str(client.history[-1].reply).startswith(REFUSAL) == (first.topology.epoch == epoch) == is_guarded


def test_a_machine_counts_once_however_many_processes_it_has():
    cluster = Given(on_hosts("abcabc"))
    cluster.split(*(node for node in cluster.nodes if node.member.host == "c"))
    assert cluster.flush() == "OK"


def test_a_silent_data_centre_could_acknowledge_at_its_local_quorum():
    cluster = Given(document_of(6, datacenters=("eu", "us")))
    cluster.split(cluster.nodes[1], cluster.nodes[2])
    assert cluster.flush() == "OK", "one member of each data centre"
    cluster.heal()
    cluster.split(cluster.nodes[1], cluster.nodes[3])
    assert cluster.flush().startswith("NOQUORUM no answer from n2, n4,")


@pytest.mark.parametrize(
    "document",
    [
        lambda: on_hosts("aaaa"),
        lambda: on_hosts("abcc"),
        lambda: on_hosts("aabb"),
        lambda: with_copies(3, 1),
        lambda: with_copies(3, 2),
        lambda: with_copies(5, 5),
    ],
    ids=["one host", "three hosts", "two hosts", "one copy", "two copies", "five copies"],
)
def test_a_flush_is_refused_exactly_if_the_silent_members_acknowledge_a_write(document):
    document = document()
    count = len(document.members)
    for size in range(1, min(count, 4)):
        cluster, heard, answers = Given(document), Heard(), []
        silent = cluster.nodes[-size:]
        cluster.split(*silent)
        cluster.nodes[0].flush(answers.append)
        for number in range(20):
            silent[0].put(b"k%d" % number, b"v", QUORUM, heard, number)
        for _ in range(5):
            cluster.pass_time(cluster.config.request_timeout_ms / 4)
        is_acknowledged = any(outcome == "stored" for outcome, _ in heard.outcomes.values())
        assert any(each and is_refused(each.reply()) for each in answers) == is_acknowledged, size
