"""Whom a directory at a new address may join (T9). tests/cluster/disks/test_copies.py has the same with real nodes."""

import msgspec
import pytest
from sim.nodes import member_of

from ringwise.core.cluster.document_changes import first_document, join
from ringwise.core.cluster.lineage import Lineage
from ringwise.core.cluster.topology import Topology
from ringwise.core.peers.introduction import Introduction
from ringwise.core.peers.messages import Hello, Origin

CLUSTER = bytes(16)
N1, N2, N3 = map(member_of, range(3))
DOCUMENT = join(join(first_document(CLUSTER, N1), N2), N3)


def elsewhere(member):
    return msgspec.structs.replace(member, host="elsewhere")


def hello_of(member, *linked, process=None):
    origin = Origin(process or member.name.encode(), Lineage(), {each.id: each.name.encode() for each in linked}, [])
    return Hello(1, CLUSTER, member.id, member.name, 0, 1, *member.address, origin=origin)


def introduction_of(member, topology=None):
    topology = topology or Topology()
    topology.install(DOCUMENT)
    introduction = Introduction(member, topology)
    introduction.require()
    return introduction


def test_a_node_at_its_recorded_address_needs_no_introduction():
    assert introduction_of(N3).admits(hello_of(N1))


def test_seeds_that_are_copies_introduce_nobody():
    introduction = introduction_of(elsewhere(N3))
    introduction.note_seed(hello_of(elsewhere(N3)))
    introduction.note_seed(hello_of(elsewhere(N1), process=b"copy"))
    introduction.note_caller(hello_of(elsewhere(N1), process=b"copy"))
    introduction.note_seed(hello_of(elsewhere(N2)))
    assert not introduction.admits(hello_of(N1, N2)), "the word of a member on its links does not count"
    assert introduction.admits(hello_of(elsewhere(N2)))


@pytest.mark.parametrize(
    ("note", "hello"),
    [
        (Introduction.note_seed, hello_of(N2)),
        (Introduction.note_seed, hello_of(elsewhere(N2), N1)),
        (Introduction.note_caller, hello_of(N2)),
    ],
    ids=["a member is a seed", "a seed has a link", "a member calls"],
)
def test_one_introduction_holds_for_all_members(note, hello):
    introduction = introduction_of(elsewhere(N3))
    note(introduction, hello)
    assert introduction.admits(hello_of(N1))
    assert introduction.admits(hello_of(N1, process=b"restarted"))


def test_a_member_at_the_address_of_another_bars_only_once_it_has_links():
    introduction = introduction_of(elsewhere(N3))
    swapped = msgspec.structs.replace(N1, host=N2.host, peer_port=N2.peer_port)
    assert introduction.admits(hello_of(swapped))
    assert not introduction.admits(hello_of(swapped, N2))


def test_a_move_is_over_when_the_document_has_the_new_address():
    topology = Topology()
    introduction = introduction_of(elsewhere(N3), topology)
    topology.install(join(DOCUMENT, elsewhere(N3)))
    assert introduction.admits(hello_of(N1))
