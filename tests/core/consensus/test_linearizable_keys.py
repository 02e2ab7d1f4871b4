"""Linearizable keys (R7, V10) on three nodes in one process."""

from __future__ import annotations

import random

import pytest
from tests.core.consensus.histories import state
from tests.core.nodes import Cluster, Heard

from ringwise.core.cluster.ring import slot_of
from ringwise.core.consistency import LINEARIZABLE, ONE, QUORUM
from ringwise.core.data.merging import reading
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.merging.versions import Write
from ringwise.core.errors import QuorumNotReached
from ringwise.core.node import Node
from ringwise.core.operations.working_copy import NX


def first_owner(cluster: Cluster, key: bytes) -> Node:
    return cluster.by_id[cluster.nodes[0].topology.owners[slot_of(key)][0]]


def test_operations_of_all_nodes_take_effect_one_after_another() -> None:
    cluster, heard = Cluster(), Heard()
    for index in range(30):
        cluster.nodes[index % 3].update(b"k", "increment", (b"1", 0), LINEARIZABLE, heard, index)
        if index % 4 == 0:
            cluster.run()
    cluster.run()
    assert sorted(int(state(heard, index) or b"0") for index in range(30)) == list(range(1, 31))
    records = [store.records[cluster.nodes[0].bucket.row_key(b"k")] for store in cluster.stores]
    assert all(map(is_linearizable, records)) and len({record[:8] for record in records}) == 1


def test_ordinary_commands_see_a_linearizable_key() -> None:
    cluster, heard = Cluster(), Heard()
    cluster.nodes[0].put(b"k", b"old", QUORUM, heard, 0)
    cluster.run()
    cluster.nodes[1].put(b"k", b"new", LINEARIZABLE, heard, 1)
    cluster.run()
    for index, node in enumerate(cluster.nodes):
        node.get(b"k", ONE, heard, 10 + index)
        cluster.run()
        assert state(heard, 10 + index) == b"new"
    cluster.nodes[2].put(b"k", b"plain", ONE, heard, 2)
    cluster.run()
    cluster.nodes[0].get(b"k", LINEARIZABLE, heard, 3)
    cluster.run()
    assert state(heard, 3) == b"plain"
    cluster.nodes[1].update(b"k", "delete", (), QUORUM, heard, 4)
    cluster.run()
    cluster.nodes[2].get(b"k", ONE, heard, 5)
    cluster.run()
    assert state(heard, 5) is None


def test_a_value_is_shown_until_its_expiry_is_agreed() -> None:
    """Also by a node whose clock is ahead. Otherwise GET would show nothing while SET NX is refused."""

    class Skewed(Cluster):
        ahead_ms = 0

        def begin(self, node: Node) -> None:
            node.begin(self.wall_ms + self.ahead_ms * (node.name == "n3"), self.now_ms)

    cluster, heard = Skewed(), Heard()
    expiry_ms = cluster.wall_ms + 1000
    cluster.nodes[1].write(b"k", Write(b"mine", expiry_ms=expiry_ms), LINEARIZABLE, heard, 0)
    cluster.run()
    cluster.ahead_ms = cluster.nodes[2].now.uncertainty_ms = 3000  # gossip measures it
    for index, node in enumerate(cluster.nodes):
        node.get(b"k", ONE, heard, index + 1)
        cluster.run()
        record = heard.outcomes[index + 1][1]
        assert isinstance(record, bytes) and reading.value_of(record, node.now.wall_ms) == b"mine"
    cluster.ahead_ms = cluster.nodes[2].now.uncertainty_ms = 0
    for _ in range(110):
        cluster.pass_time(10)
    for index, node in enumerate(cluster.nodes):
        node.get(b"k", ONE, heard, index + 10)
        cluster.run()
        assert state(heard, index + 10) is None


def test_an_expired_ordinary_key_can_be_taken_at_once() -> None:
    """GET shows nothing any more, so SET NX must not find the value. From then on, the expiry of the key is agreed upon."""
    cluster, heard = Cluster(), Heard()
    cluster.nodes[0].write(b"k", Write(b"old", expiry_ms=cluster.wall_ms + 10), QUORUM, heard, 0)
    cluster.run()
    cluster.pass_time(11)
    for node in cluster.nodes:
        node.now.uncertainty_ms = 3000
    cluster.nodes[1].update(b"k", "set_if", (NX, b"", b"new", 0, 0, 0), LINEARIZABLE, heard, 1)
    cluster.run()
    assert state(heard, 1) == b"new"


def test_a_minority_refuses_at_once() -> None:
    cluster, heard = Cluster(), Heard()
    alone, *others = cluster.nodes
    alone.put(b"k", b"v", LINEARIZABLE, heard, 0)
    cluster.run()
    for other in others:
        cluster.cut(alone, other)
    alone.put(b"k", b"w", LINEARIZABLE, heard, 1)
    alone.get(b"k", ONE, heard, 2)
    cluster.run()
    for index in (1, 2):
        kind, error = heard.outcomes[index]
        assert kind == "failed" and isinstance(error, QuorumNotReached), heard.outcomes[index]
    others[0].get(b"k", LINEARIZABLE, heard, 3)
    cluster.run()
    assert state(heard, 3) == b"v"


def test_an_owner_that_missed_a_change_gets_the_next_one() -> None:
    """The other one accepts it at once. This one refuses, because it was made from a record that it has not got."""
    cluster, heard = Cluster(), Heard()
    proposer = first_owner(cluster, b"k")
    late = next(node for node in cluster.nodes if node is not proposer)
    for index, value in enumerate((b"1", b"2", b"3", b"4")):
        if index == 2:
            cluster.cut(proposer, late)
        elif index == 3:
            cluster.connect(proposer, late)
            cluster.connect(late, proposer)
        proposer.put(b"k", value, LINEARIZABLE, heard, index)
        cluster.run()
    assert [kind for kind, _ in heard.outcomes.values()] == ["stored"] * 4
    (record,) = {store.records[proposer.bucket.row_key(b"k")] for store in cluster.stores}
    assert reading.value_of(record, 0) == b"4"


@pytest.mark.parametrize("rounds", [1, 2])
def test_a_write_survives_the_collection_of_a_deleted_linearizable_key(rounds: int) -> None:
    """Two owners drop the key, and then acknowledge an ordinary write. The third one still has the deleted register."""
    cluster, heard = Cluster(), Heard()
    first, second, third = cluster.nodes
    first.put(b"k", b"old", LINEARIZABLE, heard, 0)
    cluster.run()
    first.update(b"k", "delete", (), LINEARIZABLE, heard, 1)
    cluster.run()
    row_key = first.bucket.row_key(b"k")
    for number in range(rounds):
        owners = (second, third) if number == rounds - 1 else cluster.nodes
        digest = cluster.stores[0].records[row_key][:8]
        stamp = max(node.clock.last for node in cluster.nodes) + 1_000
        for node in cluster.nodes:
            node.clock.last = stamp  # they are quiescent
        for node in owners:
            node.maintenance.tombstones._local.drop([(row_key, digest, None)], stamp, lambda: None)
            cluster.step(node)
    second.put(b"k", b"new", QUORUM, heard, 2)
    for _ in range(200):
        cluster.pass_time(10)
    assert heard.outcomes[2][0] == "stored", heard.outcomes[2]
    for index, node in enumerate(cluster.nodes, 3):
        node.get(b"k", QUORUM, heard, index)
        cluster.run()
        assert state(heard, index) == b"new"


@pytest.mark.parametrize("step_ms", [-4_000, 4_000])
@pytest.mark.parametrize("number", range(3))
def test_a_lock_does_not_expire_when_a_clock_is_set(step_ms: int, number: int) -> None:
    """A node takes a lock just after its clock was set back, or just before it is set forward."""
    cluster, heard = Cluster(), Heard()
    cluster.pass_time(10)
    moved, wrong_ms = cluster.nodes[number], min(step_ms, 0)

    def begin(node: Node) -> None:
        node.begin(cluster.wall_ms + (wrong_ms if node is moved else 0), cluster.now_ms)

    cluster.begin = begin  # type: ignore[method-assign]
    for index, node in enumerate((moved, *cluster.nodes)):
        begin(node)
        until_ms = node.now.wall_ms + 1_000
        node.update(b"lock", "set_if", (NX, b"", b"%d" % index, until_ms, 0, 0), LINEARIZABLE, heard, index)
        cluster.run()
        assert state(heard, index) == b"0"
        wrong_ms = step_ms


@pytest.mark.parametrize("number", range(3))
def test_a_lock_does_not_expire_when_a_slow_clock_is_set_right(number: int) -> None:
    """Seed 518 with --linearizable: the end of the lock was computed by the slow clock, and no clock is that slow any more."""
    cluster, heard = Cluster(), Heard()
    slow, wrong_ms = cluster.nodes[number], 800  # too little for the node to use the time of the others

    def begin(node: Node) -> None:
        node.begin(cluster.wall_ms - (wrong_ms if node is slow else 0), cluster.now_ms)

    cluster.begin = begin  # type: ignore[method-assign]
    for index, (pause_ms, leaseholder) in enumerate(((10, b"0"), (400, b"0"), (400, b"0"), (400, b"3"))):
        cluster.pass_time(pause_ms)
        slow.update(b"lock", "set_if", (NX, b"", b"%d" % index, slow.wall_ms + 1_000, 0, 0), LINEARIZABLE, heard, index)
        cluster.run()
        assert state(heard, index) == leaseholder
        wrong_ms = 0
    cluster.pass_time(61_000)
    assert [node.now.uncertainty_ms for node in cluster.nodes] == [0, 0, 0]


def deliver_one(cluster: Cluster, rng: random.Random) -> None:
    """Carries what is on one of the wires."""
    (a, b), is_back = rng.choice(list(cluster.links)), rng.random() < 0.5
    cluster.carry((cluster.back if is_back else cluster.links)[a, b])


@pytest.mark.parametrize("seed", range(60))
def test_a_set_that_meets_the_first_linearizable_operation_takes_effect_once(seed: int) -> None:
    """The other operation may have seen and replaced its value already."""
    cluster, heard, rng = Cluster(), Heard(), random.Random(seed)
    first, other = rng.choices(cluster.nodes, k=2)
    operations = [
        lambda: first.put(b"k", b"a", QUORUM, heard, 0),
        lambda: other.update(b"k", "put", (b"b", b"", 0, 0), LINEARIZABLE, heard, 1),
    ]
    rng.shuffle(operations)
    begins = {0: operations[0], rng.randrange(1, 12): operations[1]}
    for step in range(40):
        begins.get(step, lambda: None)()
        if rng.random() < 0.5:
            cluster.step(rng.choice(cluster.nodes))
        else:
            deliver_one(cluster, rng)
    for _ in range(40):
        cluster.pass_time(10)
    cluster.nodes[0].get(b"k", LINEARIZABLE, heard, 2)
    cluster.run()
    (written, _), (kind, states) = heard.outcomes[0], heard.outcomes[1]
    if written == "stored" and kind == "updated":
        assert isinstance(states, tuple)
        assert state(heard, 2) == (b"b" if reading.value_of(states[0], 0) == b"a" else b"a")
