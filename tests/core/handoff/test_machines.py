"""R2: the processes of one machine count once for a request, if the owners are on different machines."""

import itertools
import random
from functools import cache, reduce

import pytest
from msgspec import structs
from sim.nodes import member_of
from tests.core import nodes
from tests.core.nodes import Heard
from tests.core.outages import ROW
from tests.core.rebalancing.moves import KEY, Moves
from tests.server.racing import Racing

from ringwise.core.cluster.document_changes import first_document, form, join
from ringwise.core.consistency import QUORUM


@cache
def on_racks(racks, count):
    first, *others = (structs.replace(member_of(at), rack=f"r{at % racks}") for at in range(count))
    return form(reduce(join, others, first_document(b"c" * 16, first, nodes.Cluster.first_buckets)))


@pytest.fixture
def machines(monkeypatch):
    def build(count, processes, kind=Racing):
        monkeypatch.setattr(nodes, "document_of", lambda members, *_: on_racks(count, members))
        return kind(count * processes)

    return build


def beside(cluster, node):
    return [each for each in cluster.nodes if each.member.rack == node.member.rack]


def test_a_machine_that_is_cut_off_is_no_quorum(machines):
    cluster = machines(3, 3)
    a, b, _ = cluster.owners
    assert cluster.client(a)("RPUSH k job") == 1
    cluster.split(*beside(cluster, a))
    for node, line in itertools.product(beside(cluster, a), ("SET {k}s v", "GET {k}s", "INCR {k}n", "RPOP k")):
        assert str(cluster.client(node)(line)).startswith("-NOQUORUM"), (node.name, line)
    assert cluster.client(a)("RW.AT one SET {k}s v") == "OK"
    assert cluster.client(b)("RPOP k") == "job"
    assert all(cluster.client(node)("SET {k}s w") == "OK" for node in beside(cluster, b))
    assert not any(node.replication.fallbacks.writes for node in cluster.nodes)


def test_another_process_takes_the_place_of_an_owner_that_restarts(machines):
    cluster = machines(3, 3)
    a, b, c = cluster.owners
    cluster.split(*beside(cluster, c))
    cluster.split(b)
    assert cluster.client(a)("SET k 1; INCR k") == 2
    [keeper] = [node for node in cluster.others if node.store.records.get(ROW)]
    assert keeper in beside(cluster, b) and keeper.hints.waiting_for() == {b.id: 1}


@pytest.mark.parametrize(("count", "processes"), [(1, 5), (2, 3)])
def test_with_fewer_machines_than_copies_each_process_counts(machines, count, processes):
    cluster = machines(count, processes)
    owner, other = next((a, b) for a in cluster.owners for b in cluster.others if b in beside(cluster, a))
    cluster.split(owner, other)
    assert cluster.client(owner)("SET k 1; INCR k") == 2


@pytest.mark.parametrize("seed", range(12))
def test_a_side_is_a_quorum_exactly_if_it_has_two_machines(machines, seed):
    rng = random.Random(seed)
    cluster = machines(4, 2, Moves)
    side = beside(cluster, cluster.nodes[seed % 4]) if seed < 4 else rng.sample(cluster.nodes, rng.randint(2, 3))
    cluster.split(*side)
    is_quorum = len({node.member.rack for node in side}) > 1
    for node in side:
        value = b"by " + node.name.encode()
        assert cluster.write(node, value, QUORUM) == is_quorum
        racks = {each.member.rack for each in side if value in each.store.records.get(ROW, b"")}
        assert len(racks) >= 2 if is_quorum else not racks
        node.get(KEY, QUORUM, heard := Heard(), 0)
        cluster.until(lambda: heard.outcomes)
        assert heard.outcomes[0][0] == ("found" if is_quorum else "failed")


def test_a_read_does_not_count_two_copies_on_one_machine(machines):
    cluster = machines(4, 2, Moves)
    reader, twin = next(some for node in cluster.others if {*(some := beside(cluster, node))} <= {*cluster.others})
    assert cluster.write(reader, b"old", QUORUM)
    for node in reader, twin:
        node.store.records[ROW] = cluster.owners[0].store.records[ROW]
    cluster.split(reader, twin, next(node for node in cluster.others if node not in (reader, twin)))
    reader.get(KEY, QUORUM, heard := Heard(), 0)
    cluster.until(lambda: heard.outcomes)
    assert heard.outcomes[0][0] == "failed"
