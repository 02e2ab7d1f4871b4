"""R7, V10: no node encodes or lists the collection of a linearizable key, whichever owner lags, proposes or joins."""

import pytest
from tests.server.in_pages import COUNT, never_whole  # noqa: F401
from tests.server.racing import Racing, says

from ringwise.core.data.merging import reading
from ringwise.core.data.merging.linearizable import has_linearizable_flag


class Scene(Racing):
    def __init__(self, count=5, seed=0):
        super().__init__(count, seed)
        for at in range(0, COUNT, 10):
            assert self.ask(0, "RW.AT all HSET k " + " ".join(f"f{each} 1" for each in range(at, at + 10))) == 10

    def ask(self, owner, line):
        return self.client(self.owners[owner])(line)

    def at(self, node):
        return node.store.find(node.bucket.slot_of(b"k"), node.bucket.row_key(b"k"))

    def until_agreed(self, nodes=None):
        nodes = nodes or self.owners
        self.until(
            lambda: (
                len({self.at(node)[:8] for node in nodes}) == 1
                and not any(node.shared.late_writes.keys for node in nodes)
            )
        )
        record = self.at(nodes[0])
        assert has_linearizable_flag(record)
        return reading.fields(record, self.wall_ms)

    def change_without(self, owner, count):
        self.split(self.owners[owner])
        for number in range(count):
            assert self.ask(owner - 1, f"HSET k f{number} {'x' * 1000}") == 0
        self.heal()


@pytest.mark.parametrize("seed", range(3))
def test_one_of_many_clients_wins_the_first_operation(seed):
    scene = Scene(seed=seed)
    history = scene.race([says(f"HSETNX k lock {number}") for number in range(5)])
    assert sorted(each.reply for each in history) == [0, 0, 0, 0, 1]
    assert [scene.client(node)("HINCRBY k f0 1") for node in scene.nodes] == [2, 3, 4, 5, 6]
    assert [scene.client(node)("HLEN k") for node in scene.nodes] == [COUNT + 1] * 5
    assert len(scene.until_agreed()) == COUNT + 1


@pytest.mark.parametrize("missed", [1, 5])
@pytest.mark.parametrize(("lagging", "lost"), [(0, 1), (2, 1), (1, 0)])
def test_an_owner_that_lags_votes_and_proposes(lagging, lost, missed):
    scene = Scene(3)
    assert scene.ask(0, "HSETNX k lock 1") == 1
    scene.change_without(lagging, missed)
    scene.split(scene.owners[lost])
    assert scene.ask(min({0, 1} - {lost}), "HLEN k") == COUNT + 1
    assert scene.ask(lagging, "HINCRBY k lock 1") == 2
    assert scene.ask(lagging, f"HSTRLEN k f{missed - 1}") == 1000


@pytest.mark.parametrize("alone", [0, 2])
@pytest.mark.parametrize("votes", [True, False])
def test_what_one_owner_has_acknowledged_takes_effect(alone, votes):
    scene = Scene(3)
    scene.split(scene.owners[alone])
    for line in ["HSET k late 1", "HDEL k f1", "HINCRBY k f2 0", "EXPIRE k 5000"]:
        assert scene.ask(alone, "RW.AT one " + line) == 1
    assert scene.ask(1, "HINCRBY k f2 5") == 6
    if votes:
        scene.heal()
        scene.split(scene.owners[2 - alone])
    assert scene.ask(1, "HSETNX k lock 1") == 1
    scene.heal()
    assert scene.ask(1, "HINCRBY k lock 1") == 2
    fields = scene.until_agreed()
    assert [fields.get(name) for name in (b"late", b"f1", b"f2", b"lock")] == [b"1", None, b"6", b"2"]
    assert scene.ask(0, "TTL k") > 4000


@pytest.mark.parametrize("asked", [0, 2])
def test_repair_brings_the_key(asked):
    scene = Scene(3)
    assert scene.ask(0, "HSETNX k lock 1") == 1
    scene.change_without(2, 3)
    scene.ask(asked, "RW.REPAIR")
    assert len(scene.until_agreed()[b"f2"]) == 1000


def test_a_new_owner_copies_the_key():
    scene = Scene()
    assert scene.ask(0, "HSETNX k lock 1") == 1
    planned = [next(node for node in scene.nodes if node not in scene.owners), *scene.owners[1:]]
    scene.move(*planned)
    assert len(scene.until_agreed(planned)) == COUNT + 1


def test_a_damaged_record_is_fetched_again():
    scene = Scene(3)
    assert scene.ask(0, "HSETNX k lock 1") == 1
    scene.until_agreed()
    node = scene.owners[0]
    node.store.damaged.add(node.bucket.row_key(b"k"))
    clients = scene.start([says("HINCRBY k lock 1")], [node])
    scene.until(lambda: node.store.loaded() or not scene.busy)
    assert scene.finish(clients)[0].reply == 2 and node.shared.loader.damaged == 1


def test_it_expires():
    scene = Scene()
    assert (scene.ask(0, "HSETNX k lock 1"), scene.ask(1, "PEXPIRE k 40")) == (1, 1)
    assert scene.ask(0, "HLEN k") == COUNT + 1
    scene.pass_time(500)
    assert (scene.ask(2, "HSETNX k lock 2"), scene.ask(1, "HLEN k")) == (1, 1)
