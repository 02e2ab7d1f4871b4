"""Ordinary writes that reach a linearizable key late (V10), on five nodes."""

import random

import pytest
from tests.core.nodes import Heard
from tests.core.rebalancing.moves import KEY, SLOT, Moves

from ringwise.core.config import NodeConfig
from ringwise.core.consistency import LINEARIZABLE, ONE, QUORUM
from ringwise.core.data import record as records
from ringwise.core.data.merging import reading
from ringwise.core.operations.working_copy import NX

SIZE = 1 << 25


class Scene(Moves):
    def run_at(self, node, level, operation, *arguments):
        self.pass_time(10)
        node.update(KEY, operation, arguments, level, heard := Heard(), 0)
        assert self.is_acknowledged(heard), heard.outcomes

    def create(self, node, value, expiry_ms=0):
        self.run_at(node, LINEARIZABLE, "set_if", NX, b"", value, expiry_ms, 0, 0)

    def set(self, node, value):
        self.pass_time(10)
        assert self.write(node, value, QUORUM)

    def healed(self):
        """The state of the key when nothing is left to hand over."""
        self.heal()
        self.until(lambda: all(node.hints.is_quiescent for node in self.nodes))
        self.owners[0].get(KEY, LINEARIZABLE, heard := Heard(), 0)
        self.until(lambda: heard.outcomes)
        return heard.outcomes[0][1]

    def value(self):
        return reading.value_of(self.healed(), self.wall_ms)

    def cut_off_owner(self):
        """Returns an owner of the majority, and the one that is alone with a fallback node."""
        self.split(self.owners[2], self.others[0])
        return self.owners[0], self.owners[2]


@pytest.mark.parametrize("expires", [False, True])
def test_a_set_that_only_fallback_nodes_have_takes_effect(expires):
    scene = Scene()
    scene.create(scene.owners[0], b"a", (scene.wall_ms + 100) * expires)
    scene.split(*scene.others)
    scene.set(scene.others[0], b"b")
    scene.pass_time(200)
    assert scene.shows(b"", scene.owners[0])  # the owners agree on the expiry
    assert scene.value() == b"b"


def test_a_logout_on_a_cut_off_owner_stays():
    scene = Scene()
    near, far = scene.cut_off_owner()
    scene.create(near, b"a")
    scene.set(far, b"b")
    scene.run_at(far, QUORUM, "delete")
    assert scene.value() is None


@pytest.mark.parametrize("last", ["set", "delete", "expire"])
def test_an_older_write_does_not_free_a_lock(last):
    scene = Scene()
    near, far = scene.cut_off_owner()
    scene.set(far, b"old")
    if last == "delete":
        scene.run_at(far, QUORUM, "delete")
    scene.create(near, b"mine")
    if last == "expire":
        scene.run_at(far, QUORUM, "expire", scene.wall_ms + 50, 0)
        scene.pass_time(100)
    assert [each.value for each in records.unpack(scene.healed()).siblings] == [b"mine"]


def test_a_later_expire_of_the_register_applies_to_the_late_value():
    scene = Scene()
    near, far = scene.cut_off_owner()
    scene.create(near, b"a")
    scene.set(far, b"b")
    scene.run_at(near, QUORUM, "expire", expiry_ms := scene.wall_ms + 60_000, 0)
    shown = reading.visible_version(scene.healed(), scene.wall_ms)
    assert (shown.value, shown.expiry_ms) == (b"b", expiry_ms)


@pytest.mark.parametrize("written", [b"4", b"text", None])
def test_agreed_increments_count_as_earlier_than_a_late_set_or_del(written):
    scene = Scene()
    scene.run_at(scene.owners[0], QUORUM, "increment", b"1")
    near, far = scene.cut_off_owner()
    scene.set(far, written) if written else scene.run_at(far, ONE, "delete")
    scene.run_at(near, LINEARIZABLE, "increment", b"16")
    assert scene.value() == written


@pytest.mark.parametrize("restarts", [False, True])
def test_the_only_copy_survives_an_accept(restarts):
    scene = Scene(3, NodeConfig(hints_max=0, repair_interval_ms=0))
    near, _, far = scene.owners
    scene.run_at(far, QUORUM, "set_add", SIZE, b"first")
    scene.split(far)
    scene.run_at(near, LINEARIZABLE, "set_add", SIZE, b"agreed")
    scene.run_at(far, ONE, "set_add", SIZE, b"late")
    scene.heal()
    scene.cut(far, scene.owners[1])
    far.update(KEY, "set_add", (SIZE, b"next"), LINEARIZABLE, Heard(), 0)  # with no dot of the late write
    scene.run()
    assert b"late" not in far.store.find(SLOT, far.bucket.row_key(KEY))
    if restarts:
        scene.restart(far, far.member.peer_port)
    assert set(reading.members(scene.healed(), scene.wall_ms)) == {b"first", b"agreed", b"late", b"next"}


@pytest.mark.parametrize("fields", [1, 1000])
def test_a_late_increment_does_not_bring_back_a_removed_total(fields):
    scene = Scene()
    near, _, far = scene.owners
    scene.run_at(far, QUORUM, "hash_set", SIZE, *(b"%d" % (number // 2) for number in range(2 * fields)))
    scene.run_at(far, QUORUM, "hash_increment", SIZE, b"removed", b"100", 0)
    scene.cut_off_owner()
    scene.run_at(near, LINEARIZABLE, "hash_remove", b"removed")
    for field in (b"removed", b"new"):
        scene.run_at(far, ONE, "hash_increment", SIZE, field, b"1", 0)
    shown = reading.fields(scene.healed(), scene.wall_ms)
    assert (len(shown), shown.get(b"removed"), shown.get(b"new")) == (fields + 1, None, b"1")


@pytest.mark.parametrize("seed", range(12))
def test_the_last_write_of_either_side_wins(seed):
    scene, rng = Scene(), random.Random(seed)
    near, far = scene.cut_off_owner()
    scene.create(near, last := b"created")
    for number in range(rng.randint(1, 5)):
        node = rng.choice([near, far, scene.others[0]])
        if rng.random() < 0.4:
            scene.run_at(node, ONE, "delete")
            last = None
        else:
            scene.set(node, last := b"%d" % number)
    assert scene.value() == last
    assert len(records.unpack(scene.healed()).siblings) == 1
