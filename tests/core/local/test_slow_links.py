"""R6: the others choose a member with a slow link last. Here such a link carries its frames five times a second."""

from itertools import count

import pytest
from msgspec import structs
from tests.core.local.slow_work import WORK
from tests.core.nodes import Heard
from tests.core.replacing import FAST
from tests.core.transcript import Scene

from ringwise.core.consistency import ALL, QUORUM

NUMBERS = count()


@pytest.fixture
def scene():
    return Scene(5, FAST)


def lag(scene, path, ms, writers="abcde"):
    """Clients write for so long, while the messages on the path are delayed. Returns whom each node has named meanwhile."""
    named = {}
    for _ in range(ms // 200):
        scene.command("hold", path)
        for name in writers:
            scene.command(f"{name}>", f"GET {{k}}{next(NUMBERS)}; SET {{k}}{next(NUMBERS)} v")
        scene.command("tick", 200)
        scene.command("deliver")
        named |= notes(scene)
    return named


def notes(scene):
    """Returns the members that each node names, if it names any."""
    texts = {name: scene.node(name).conditions.notes.get("slow_members", "") for name in scene.ids}
    words = {name: text.replace(",", "").split() for name, text in texts.items() if text}
    return {name: "".join(each for each in scene.ids if scene.node(each).name in said) for name, said in words.items()}


def chosen_last(scene):
    return {scene.names[each] for node in scene.nodes for each in node.topology.slow}


@pytest.mark.parametrize("slow", "abc")
def test_no_client_of_the_others_waits_for_it(scene, slow):
    for _ in range(6):
        scene.command("hold", slow)
        for name in "abcde":
            scene.command(f"{name}>", f"MSET {' '.join(f'key{next(NUMBERS)} v' for _ in range(5))}")
        scene.command("tick", 200)
        scene.command("deliver")
    scene.command("hold", slow)
    for name in "abcde".replace(slow, ""):
        for line, reply in {**WORK, "GET {k}plain#": "v"}.items():
            assert scene.command(f"{name}>", line.replace("#", name)) == [f"{name}< {reply}"], line


def test_the_others_name_it_until_it_has_recovered_and_it_names_nobody(scene):
    named = lag(scene, "a", 7_000)
    assert named == dict.fromkeys("bcde", "a") and chosen_last(scene) == {"a"}
    assert not any(node.conditions.all() for node in scene.nodes)
    scene.command("tick", 4_000)
    assert not notes(scene) and not chosen_last(scene)
    scene.command("trace", "Forward")
    assert scene.command("d>", "INCR k") == ["d>a Forward", "d< 1"]


def test_probes_end_when_all_is_well(scene):
    lag(scene, "a", 1_000)
    scene.command("tick", 10_000)
    scene.command("trace", "Read")
    assert scene.command("b>", "SET k v") + scene.command("tick", 1_000) == ["b< OK"]


def test_a_member_that_is_slow_for_a_moment_now_and_then_is_not_named(scene):
    for _ in range(4):
        assert not lag(scene, "a", 1_600)
        for _ in range(10):
            scene.command("tick", 1_000)
            assert not notes(scene)


def test_no_member_is_named_or_chosen_last_if_all_are_slow(scene):
    assert not lag(scene, "*>*", 7_000)
    assert not chosen_last(scene)


def test_a_member_whose_own_link_is_bad_names_nobody_although_one_connection_is_far_worse(scene):
    """TCP waits twice as long after each packet that it has lost again."""
    for step in range(350):
        scene.command("hold", "a")
        scene.command("a>", "SET k v")
        scene.command("tick", 200)
        for other in "cde" if step % 15 else "bcde":
            scene.command("deliver", f"a>{other}")
            scene.command("deliver", f"{other}>a")
        assert "a" not in notes(scene)


def busy_steps(scene, ms, stall_steps):
    """Yields whom the nodes name, while each answer takes 50 ms, and the link of a carries frames only at every so many."""
    for step in range(1, ms // 50):
        scene.command("hold", "*>*")
        if step % 10 == 1:
            scene.command("b>", "SET k v")
        scene.command("tick", 50)
        scene.command("deliver", "bcde>bcde" if step % stall_steps else "*>*")
        yield notes(scene)


def test_a_busy_node_names_the_member_whose_link_stalls(scene):
    assert next(filter(None, busy_steps(scene, 30_000, stall_steps=9)), None) == {"b": "a"}


def test_a_busy_node_names_no_member_that_is_only_somewhat_slower(scene):
    assert not any(busy_steps(scene, 30_000, stall_steps=3))


def test_a_member_is_soon_named_again_after_tcp_has_given_up_its_link(scene):
    assert any(busy_steps(scene, 30_000, stall_steps=9))
    scene.command("cut", "a>b")
    assert not list(busy_steps(scene, 1_500, stall_steps=9))[-1]
    scene.command("heal")
    assert any(busy_steps(scene, 12_000, stall_steps=9))


def test_a_member_whose_own_link_stalls_now_and_then_names_nobody(scene):
    """Its witnesses are as quick on average as those of a busy node."""
    for step in range(1, 700):
        if step % 23 == 0:
            scene.command("deliver")
            scene.command("hold", "a")
        elif step % 23 == 7:
            scene.command("deliver", "a>cde")
            scene.command("deliver", "cde>a")
        if step % 10 == 1:
            scene.command("a>", "SET k v")
        scene.command("tick", 50)
        assert "a" not in notes(scene)


def test_a_member_of_another_data_centre_is_not_slow():
    scene = Scene(6, FAST, ("east", "east", "west"))
    west = "".join(name for name in scene.ids if scene.node(name).member.dc == "west")
    assert not lag(scene, west, 7_000, writers=scene.ids)
    assert not chosen_last(scene)


class ThreeMachines(Scene):
    """Each machine has two members."""

    def _start(self, member, document, store):
        members = tuple(structs.replace(each, host=f"10.0.0.{at % 3}") for at, each in enumerate(document.members))
        member = next(each for each in members if each.id == member.id)
        return super()._start(member, structs.replace(document, members=members), store)


def test_the_members_of_a_machine_with_a_bad_link_are_named_and_name_nobody():
    scene = ThreeMachines(6, FAST)
    host = scene.node("a").member.host
    machine = "".join(name for name in scene.ids if scene.node(name).member.host == host)
    named = lag(scene, machine, 7_000, writers=scene.ids)
    assert named.keys() == scene.ids.keys() - set(machine)
    assert all("a" in names and set(names) <= set(machine) for names in named.values())


def test_no_write_overtakes_one_that_has_gone_to_it(scene):
    scene.command("hold", "d>a")
    scene.command("d>", "RPUSH k first")
    scene.command("tick", 900)
    assert scene.ids["a"] in scene.node("d").topology.slow
    assert scene.command("d>", "RPUSH k second") == []
    scene.command("deliver")
    assert scene.command("b>", "LRANGE k 0 -1") == ["b< [first, second]"]


@pytest.mark.parametrize(("level", "is_held_back"), [(QUORUM, False), (ALL, True)])
def test_large_writes_hold_clients_back_only_if_they_need_it(scene, level, is_held_back):
    lag(scene, "a", 1_000)
    scene.command("hold", "a")
    node = scene.node("b")
    for number in range(40):
        node.put(b"{k}%d" % number, bytes(100_000), level, Heard(), number)
        scene.run()
    assert node.peers.congested()
    assert node.peers.congested(node.topology.slow) == is_held_back
