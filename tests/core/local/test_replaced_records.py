"""A linearizable record takes the place of an ordinary one (V10). In whichever way the two meet, the ordinary write is kept."""

from dataclasses import replace

import pytest
from tests.core.consensus.registers import ballot_at, turn_into_registers
from tests.core.rebalancing.moves import FORGETFUL, KEY, SLOT
from tests.core.replacing import LIVE
from tests.core.transcript import Scene

from ringwise.core.data.ballots import NO_BALLOT
from ringwise.core.data.keys import HINTS, key_of
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.merging.register import Register

ROW = LIVE.row_key(KEY)
MANY = " ".join(f"{number:0200}" for number in range(200))  # so many members that a stub travels in their place


def new_scene():
    scene = Scene(3, replace(FORGETFUL, repair_confirm_ms=10))
    scene.command("settle")  # A node that still lists its hints would find each late write by that.
    return scene


def with_late_write(members="agreed"):
    """The set k is linearizable at a and b. Only c has the member "late", in an ordinary record."""
    scene = new_scene()
    scene.command("cut", "c")
    scene.command("a>", f"RW.AT linearizable SADD k {members}")
    assert scene.command("c>", "RW.AT one SADD k late") == ["c< 1"]
    scene.command("heal")
    return scene


def record_at(scene, name):
    return scene.node(name).store.records.get(ROW, b"")


def kept_at(scene, name):
    """Returns the late writes that a node stores. They are hints with six zeros in the place of an owner."""
    hints = [
        (key_of(row), state) for row, state in scene.node(name).store.records.items() if row.startswith(HINTS.prefix)
    ]
    return [state for key, state in hints if key.startswith(bytes(6)) and state]


def repair(scene, name):
    assert scene.command(f"{name}>", f"RW.REPAIR SLOT {SLOT}") == [f"{name}< OK"]
    scene.until(lambda: not scene.node(name).maintenance.repair.running)


def assert_takes_effect(scene):
    scene.until(lambda: not any(kept_at(scene, scene.names[node.id]) for node in scene.nodes))
    assert scene.command("b>", "SISMEMBER k late") == ["b< 1"]


def test_a_write_of_another_owner_keeps_it():
    scene = with_late_write()
    assert scene.command("a>", "SADD k next") == ["a< 1"]
    assert is_linearizable(record_at(scene, "c"))
    assert_takes_effect(scene)


def test_a_read_that_repairs_its_own_node_keeps_it():
    scene = with_late_write()
    scene.command("drop", "*>c", "Write")
    assert scene.command("c>", "RW.AT linearizable SISMEMBER k agreed") == ["c< 1"]
    assert is_linearizable(record_at(scene, "c"))
    assert_takes_effect(scene)


@pytest.mark.parametrize("members", ["agreed", MANY], ids=["whole", "by_catching_up"])
def test_a_repair_that_brings_the_linearizable_record_keeps_it(members):
    scene = with_late_write(members)
    scene.command("drop", "*>c", "Write")
    repair(scene, "c")
    assert is_linearizable(record_at(scene, "c"))
    assert_takes_effect(scene)


def test_a_repair_that_brings_the_ordinary_record_keeps_it():
    scene = with_late_write()
    scene.command("drop", "*>c", "Write")
    scene.command("a>", f"RW.REPAIR SLOT {SLOT}")
    scene.command("tick", 100)
    assert not is_linearizable(record_at(scene, "c"))
    scene.command("crash", "c")
    assert_takes_effect(scene)


def test_it_is_on_the_disk_of_its_owner_until_the_key_has_it():
    scene = with_late_write()
    late = record_at(scene, "c")
    scene.command("drop", "c>*")
    scene.command("a>", "SADD k next")
    assert kept_at(scene, "c") == [late]
    scene.command("crash", "c")
    scene.command("start", "c")
    scene.command("heal")
    assert_takes_effect(scene)


def test_an_ordinary_record_that_a_later_one_replaces_is_not_kept():
    scene = new_scene()
    scene.command("drop", "a>c", "Write")
    scene.command("drop", "c>*")
    scene.command("c>", "RW.AT one SET k old")
    scene.command("heal", "a>c")
    scene.command("a>", "SET k new")
    assert b"new" in record_at(scene, "c") and not kept_at(scene, "c")


def test_a_linearizable_record_that_a_later_one_replaces_is_not_kept():
    scene = new_scene()
    scene.command("a>", "RW.AT linearizable SET k old")
    scene.command("drop", "c>*")
    scene.command("a>", "SET k new")
    assert b"new" in record_at(scene, "c") and not kept_at(scene, "c")


def test_a_register_of_an_old_release_keeps_it():
    scene = new_scene()
    scene.command("cut", "c")
    scene.command("a>", "SADD k agreed")
    turn_into_registers(scene.owners[:2], KEY, ballot_at(scene.owners[0]))
    scene.command("c>", "RW.AT one SADD k late")
    scene.command("heal")
    scene.command("drop", "*>c", "Write")
    repair(scene, "c")
    assert is_linearizable(record_at(scene, "c"))
    assert_takes_effect(scene)


@pytest.mark.parametrize("is_fast", [False, True])
def test_the_ordinary_state_within_a_register_is_kept(is_fast):
    """c has only promised a ballot, or has accepted a state that need not last."""
    scene = with_late_write()
    ballot, late = ballot_at(scene.node("a"), fast=is_fast), record_at(scene, "c")
    register = Register(ballot, ballot, late, late) if is_fast else Register(ballot, NO_BALLOT, late)
    scene.node("c").store.put(SLOT, ROW, None, register.encode())
    assert scene.command("a>", "SADD k next") == ["a< 1"]
    assert_takes_effect(scene)


@pytest.mark.parametrize("in_pages", [False, True])
def test_no_read_shows_a_repaired_linearizable_record_before_the_disk_has_it(in_pages):
    """R7: c must not count for a majority with a record that a crash would take from it."""
    scene = new_scene()
    scene.command("cut", "c")
    scene.command("a>", f"RW.AT linearizable SADD k {MANY}")
    scene.command("heal")
    scene.command("drop", "*>c", "Write")
    store = scene.node("c").store
    store.writes_pages, store.sync_mode, store.sync_soon = in_pages, "periodic", lambda: None
    repair(scene, "c")
    scene.command("crash", "b")
    assert not scene.command("a>", "RW.AT linearizable SCARD k")
    store.sync()
    assert scene.command("tick", 10) == ["a< 200"]
