"""Registers of release 0.4.0 on three nodes in one process."""

from __future__ import annotations

import pytest
from tests.core.coordinator.linearizable.histories import state
from tests.core.nodes import Cluster, Heard
from tests.core.rebalancing.moves import FORGETFUL, KEY, NEW, OLD, SLOT, Moves

from ringwise.core.cluster.paxos_messages import Learn
from ringwise.core.consistency import LINEARIZABLE
from ringwise.core.coordinator.release_0_4 import batch as linearizable_batch
from ringwise.core.coordinator.release_0_4 import handover as linearizable_handover
from ringwise.core.coordinator.release_0_4 import proposer as linearizable_proposer
from ringwise.core.coordinator.release_0_4 import rounds as linearizable_rounds
from ringwise.core.coordinator.release_0_4.rounds import PendingKey
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.register import Register, ballot_of
from ringwise.core.node import Node
from ringwise.core.operations.draft import NX
from ringwise.core.operations.table import READ_LATEST, Step
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import AcceptStates, Answer, Forward, Message, Question


class HandedOver:
    """A cluster in which the first owner of a key gives it to another one, whose clients use it."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(linearizable_handover, "OPERATIONS_COUNTED", 1)
        self.cluster, self.heard = Cluster(), Heard()
        self._sent: list[type] = []
        deliver = Node.receive

        def receive(node: Node, link: Link, message: Message) -> None:
            self._sent.append(type(message))
            deliver(node, link, message)

        monkeypatch.setattr(Node, "receive", receive)
        owners = self.cluster.nodes[0].topology.owners[self.cluster.nodes[0].bucket.slot_of(KEY)]
        self.first, self.user, self.other = map(self.cluster.by_id.__getitem__, owners)
        self.begin(self.user)
        self.cluster.run()
        self.cluster.pass_time(10)
        assert self.increment(self.user) == [Forward, *[AcceptStates] * 2]

    def begin(self, node: Node) -> None:
        node.update(KEY, "increment", (b"1", 0), LINEARIZABLE, self.heard, len(self.heard.outcomes))

    def increment(self, node: Node) -> list[type]:
        """Returns the messages that this takes, but for their answers."""
        self._sent.clear()
        self.begin(node)
        self.cluster.run()
        return [each for each in self._sent if not issubclass(each, Answer)]

    def value(self) -> bytes | None:
        assert [kind for kind, _ in self.heard.outcomes.values()] == ["updated"] * len(self.heard.outcomes)
        self.user.get(KEY, LINEARIZABLE, self.heard, 1000)
        self.cluster.run()
        return versions.value_of(self.heard.outcomes.pop(1000)[1], 0)  # type: ignore[arg-type]


def test_a_key_moves_to_the_owner_whose_clients_use_it(monkeypatch: pytest.MonkeyPatch) -> None:
    key = HandedOver(monkeypatch)
    for _ in range(3):
        assert key.increment(key.user) == [AcceptStates] * 2  # one round trip
    assert Forward in key.increment(key.other)  # the first owner takes it back
    assert Forward in key.increment(key.user)
    assert key.value() == b"7"


def increments_at_once(key: HandedOver) -> bytes | None:
    """Two nodes change the key at the same moment, the one that has given it away and the one that has it."""
    key.begin(key.first)
    key.user.registers.run(KEY, Step("increment", (b"1", 0)), key.heard, 100, key.user.bucket)
    for _ in range(100):
        key.cluster.pass_time(10)
    return key.value()


def test_only_one_node_uses_a_ballot(monkeypatch: pytest.MonkeyPatch) -> None:
    assert increments_at_once(HandedOver(monkeypatch)) == b"4"
    end = linearizable_proposer.RegisterProposer.end

    def keep(
        self: linearizable_proposer.RegisterProposer,
        key: PendingKey,
        ballot: bytes,
        next_ballot: bytes,
        accepted: bytes = b"",
    ) -> None:
        end(self, key, ballot, next_ballot, accepted)
        if next_ballot:
            self._remember(key.rkey, next_ballot + (accepted or ballot))

    monkeypatch.setattr(linearizable_proposer.RegisterProposer, "end", keep)
    assert increments_at_once(HandedOver(monkeypatch)) == b"3"


def winners_of_a_race() -> int:
    """Two owners create a key at the same moment, each with a fast ballot, and one of them is cut off. How many succeed?"""
    cluster, heard = Cluster(), Heard()
    first, other, last = cluster.nodes
    for number, node in enumerate((first, last)):
        arguments = (NX, b"", b"value %d" % number, 0, 0, 0)
        node.registers.run(b"k", Step("set_if", arguments), heard, number, node.bucket)
        cluster.step(node)
    link, twin = cluster.links[first.id, other.id], cluster.back[first.id, other.id]
    for wire, receiver, answers in ((link, other, twin), (twin, first, link)):
        frames, wire.wire = wire.wire, []
        for message in cluster.readers[id(wire)].feed(b"".join(frames)):
            receiver.receive(answers, message)
        cluster.step(receiver)
    cluster.cut(first, other)
    cluster.cut(first, last)
    for _ in range(200):
        cluster.pass_time(10)
    winners = 0
    for kind, outcome in heard.outcomes.values():
        if kind == "updated":
            assert isinstance(outcome, tuple)
            winners += outcome[0] != outcome[1]
    return winners


def test_a_fast_ballot_needs_all_three_owners(monkeypatch: pytest.MonkeyPatch) -> None:
    assert winners_of_a_race() <= 1
    for module in (linearizable_batch, linearizable_proposer, linearizable_rounds):
        monkeypatch.setattr(module, "votes_needed", lambda _ballot, owners: owners // 2 + 1)
    assert winners_of_a_race() == 2


def test_a_new_owner_without_the_state_is_no_proof_against_it() -> None:
    """All three owners accept a first write at once, with a fast ballot. Then the slot moves, and the new owner, still
    empty, votes before one of them."""
    moves = Moves(5)
    first, second, _ = moves.owners
    heard = Heard()
    first.registers.run(KEY, Step("put", (OLD, b"", 0, 0)), heard, 0, first.bucket)
    moves.until(lambda: 0 in heard.outcomes)
    new = moves.others[0]
    new.bootstrap.tick = lambda: None  # type: ignore[method-assign]  # it copies nothing
    moves.move(first, second, new)
    moves.until(lambda: all(node.topology.sets[node.topology.owner_set[SLOT]].filling for node in moves.owners))
    moves.cut(first, second)
    first.registers.run(KEY, Step(READ_LATEST), heard, 1, first.bucket)
    moves.until(lambda: 1 in heard.outcomes)
    assert state(heard, 1) == OLD


def test_a_new_owner_takes_over_a_state_below_its_promise() -> None:
    """Of the owners A, B and C, only B and C have the last state, and C is lost. D has promised a greater ballot before it copies
    from A and B."""
    moves = Moves(5, FORGETFUL)
    first, second, third = moves.owners
    new = moves.others[0]
    for value in (OLD, NEW):
        heard = Heard()
        second.registers.run(KEY, Step("put", (value, b"", 0, 0)), heard, 0, second.bucket)
        moves.until(lambda heard=heard: 0 in heard.outcomes)  # type: ignore[misc]
        moves.split(first)
    moves.heal()
    moves.split(third)
    copy, new.bootstrap.tick = new.bootstrap.tick, lambda: None  # type: ignore[method-assign]
    moves.move(first, second, new)
    moves.until(lambda: bool(new.topology.sets[new.topology.owner_set[SLOT]].filling))
    new.registers.acceptor.vote(
        Question(SLOT, new.bucket.row_key(KEY), ballot_of(new.clock.last + 1000, b"node-died!")), lambda _: None
    )
    new.bootstrap.tick = copy  # type: ignore[method-assign]
    moves.until(lambda: not any(map(moves.is_moving, (first, new))))
    moves.split(first, new)
    heard = Heard()
    first.registers.run(KEY, Step(READ_LATEST), heard, 0, first.bucket)
    moves.until(lambda: 0 in heard.outcomes)
    assert state(heard, 0) == NEW


def test_a_fast_state_of_one_owner_does_not_replace_an_acknowledged_write() -> None:
    """A accepts a first linearizable write alone, B and C acknowledge an ordinary one, and then A's record comes to B."""
    dots = DotSource(b"node-b", b"inca")
    ordinary = dots.put(b"", b"acknowledged", 10)
    fast = Register(
        ballot_of(12, b"a" * 10, fast=True), ballot_of(11, b"a" * 10, fast=True), dots.put(b"", b"alone", 9)
    )
    assert versions.merge(ordinary, fast.encode()) == ordinary


@pytest.mark.parametrize("forgets_floor", [False, True])
def test_a_late_accept_brings_a_dropped_key_back_only_without_the_floor(forgets_floor: bool) -> None:
    """A planted fault: the owners drop the record of a deleted key, and forget which messages are obsolete (V8)."""
    cluster, heard = Cluster(), Heard()
    owners = cluster.nodes[0].topology.owners[SLOT]
    first, *others = map(cluster.by_id.__getitem__, owners)
    first.put(KEY, OLD, LINEARIZABLE, heard, 0)
    cluster.step(first)
    doubled = {node.id: cluster.links[first.id, node.id].wire[:] for node in others}
    cluster.run()
    first.update(KEY, "delete", (), LINEARIZABLE, heard, 1)
    cluster.run()
    rkey = first.bucket.row_key(KEY)
    for _ in range(2):  # the state, and then the record
        cluster.pass_time(10)
        dead = rkey, cluster.stores[0].records[rkey][:8], None
        for node in cluster.nodes:
            node.tombstones._local.drop([dead], node.clock.last, lambda: None)
            cluster.step(node)
    assert not any(store.records[rkey] for store in cluster.stores)
    for node in others:
        node.clock.floor *= not forgets_floor
        cluster.links[first.id, node.id].wire += doubled[node.id]
    cluster.run()
    for node in others:
        cluster.cut(first, node)
    others[0].get(KEY, LINEARIZABLE, heard, 2)
    for _ in range(20):
        cluster.pass_time(10)
    assert state(heard, 2) == (OLD if forgets_floor else None)


def test_an_accept_does_not_take_back_a_promise_of_the_same_turn() -> None:
    """The last vote for a proposal arrives, and then another proposer asks this owner for a greater ballot."""
    cluster, heard = Cluster(), Heard()
    owners = cluster.nodes[0].topology.owners[cluster.nodes[0].bucket.slot_of(KEY)]
    first, second, third = map(cluster.by_id.__getitem__, owners)

    def increment(node: Node, index: int) -> None:
        node.registers.run(KEY, Step("increment", (b"1", 0)), heard, index, node.bucket)

    def carry(sender: Node, receiver: Node) -> None:
        """What one node has sent to the other over both connections."""
        ways = (
            (cluster.links[sender.id, receiver.id], cluster.back[sender.id, receiver.id]),
            (cluster.back[receiver.id, sender.id], cluster.links[receiver.id, sender.id]),
        )
        for link, answers in ways:
            frames, link.wire = link.wire, []
            for message in cluster.readers[id(link)].feed(b"".join(frames)):
                receiver.receive(answers, message)

    for index, node in enumerate((first, third)):
        increment(node, index)
        cluster.run()
    increment(first, 2)
    cluster.step(first)
    carry(first, third)
    cluster.step(third)
    second.clock.last += 1_000  # so its ballot is greater
    increment(second, 3)
    cluster.step(second)
    carry(third, first)
    carry(second, first)
    cluster.step(first)
    carry(first, third)
    cluster.step(third)
    for _ in range(100):
        cluster.pass_time(10)
    numbers = [state(heard, index) for index, (kind, _) in heard.outcomes.items() if kind == "updated"]
    assert len(numbers) == len(set(numbers)) >= 3


def test_a_read_asks_by_the_document_that_named_the_owners() -> None:
    """A node stands still while a slot moves, and another owner comes. Then it reads a GET, and after that the new document."""
    moves, heard = Moves(5, FORGETFUL), Heard()
    away, first, former = moves.owners
    new = moves.others[0]
    for index, value in enumerate((b"older", OLD)):
        first.registers.run(KEY, Step("put", (value, b"", 0, 0)), heard, index, first.bucket)
        moves.until(lambda index=index: index in heard.outcomes)  # type: ignore[misc]
    former.surplus_copies.tick = lambda: None  # type: ignore[method-assign]  # it deletes its copy later
    wires = {pair: (moves.links.pop(pair), moves.back.pop(pair)) for pair in [*moves.links] if away.id in pair}
    moves.nodes.remove(away)
    moves.move(first, away, new)
    moves.until(lambda: not moves.is_moving(first) and new.id in first.topology.owners[SLOT])
    first.update(KEY, "put", (NEW, b"", 0, 0), LINEARIZABLE, heard, 5)
    moves.until(lambda: 5 in heard.outcomes)
    moves.nodes.append(away)
    for pair, (link, twin) in wires.items():
        moves.links[pair], moves.back[pair] = link, twin
    moves.begin(away)
    away.get(KEY, LINEARIZABLE, heard, 6)
    assert first.topology.document is not None
    away.receive(moves.links[away.id, first.id], Learn(first.topology.document.encode()))
    for link, twin in wires.values():
        link.wire.clear()
        twin.wire.clear()
    for _ in range(50):
        moves.pass_time(10)
    assert state(heard, 6) == NEW


def value_after_a_restart() -> bytes | None:
    """A power failure takes from a proposer what it has just asked for, while another owner has accepted it. After a restart it
    writes again, with the help of the third owner. What do the first two show then?"""
    cluster, heard = Cluster(), Heard()
    first, other, last = cluster.nodes

    def write(node: Node, value: bytes, index: int) -> None:
        node.registers.run(b"k", Step("put", (value, b"", 0, 0)), heard, index, node.bucket)

    write(first, b"old", 0)
    cluster.run()
    synced = dict(cluster.stores[0].records)
    write(first, b"lost", 1)
    cluster.step(first)
    link = cluster.links[first.id, other.id]
    for message in cluster.readers[id(link)].feed(b"".join(link.wire)):
        other.receive(cluster.back[first.id, other.id], message)
    cluster.step(other)
    cluster.stores[0].records = synced
    first = cluster.restart(first, first.member.peer_port)
    cluster.connect(first, last)
    cluster.connect(last, first)
    write(first, b"new", 2)
    for _ in range(100):
        cluster.pass_time(10)
    assert state(heard, 2) == b"new"
    cluster.cut(first, last)
    cluster.connect(first, other)
    cluster.connect(other, first)
    other.registers.run(b"k", Step(READ_LATEST), heard, 3, other.bucket)
    for _ in range(100):
        cluster.pass_time(10)
    return state(heard, 3)


def test_a_ballot_is_not_used_again_after_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    assert value_after_a_restart() == b"new"
    numbers: dict[int, int] = {}  # by run of a node

    def next_ballot(self: linearizable_proposer.RegisterProposer, _above: bytes) -> bytes:
        number = numbers[id(self)] = numbers.get(id(self), 0) + 1
        return ballot_of(number, self._peers.me + b"runs")

    monkeypatch.setattr(linearizable_proposer.RegisterProposer, "_next_ballot", next_ballot)
    monkeypatch.setattr(linearizable_proposer.RegisterProposer, "_has_all_owners", lambda *_: False)
    assert value_after_a_restart() == b"lost"
