"""Of two writes that a partition hides from each other, the later one shows (V5); and what a partition must not break."""

import pytest
from tests.core.nodes import Heard
from tests.core.rebalancing.moves import KEY, Moves

from ringwise.core.consistency import ALL, LINEARIZABLE, LOCAL_QUORUM, ONE, QUORUM
from ringwise.core.data.merging import reading
from ringwise.server.commands.keys.explain import explanation_reply

SIZE = 1 << 25
PUT = "put", b"b", b"", 0, 0
INCREMENTS = [("increment", b"1", 0), ("hash_increment", SIZE, b"f", b"1", 0)]


def run(scene, node, operation, *arguments, level=ONE):
    node.update(KEY, operation, arguments, level, heard := Heard(), 0)
    assert scene.is_acknowledged(heard), heard.outcomes


def healed(scene):
    scene.heal()
    scene.until(lambda: all(node.hints.is_quiescent for node in scene.nodes))
    scene.owners[0].get(KEY, ALL, heard := Heard(), 0)
    scene.until(lambda: heard.outcomes)
    return reading.visible_version(heard.outcomes[0][1], scene.wall_ms)


@pytest.mark.parametrize("before", [None, QUORUM, LINEARIZABLE])
@pytest.mark.parametrize("deletion", [("delete",), ("set_store", SIZE)])
def test_a_del_that_finds_nothing_beats_a_set_on_fallback_nodes(before, deletion):
    scene = Moves()
    if before:
        scene.write(scene.owners[0], b"a", before)
        run(scene, scene.owners[0], "delete")
    scene.split(*scene.others)
    assert scene.write(scene.others[0], b"b", QUORUM)
    run(scene, scene.owners[0], *deletion, level=QUORUM)
    assert healed(scene) is None


@pytest.mark.parametrize("write", [PUT, ("set_add", SIZE, b"m"), ("hash_set", SIZE, b"f", b"v"), *INCREMENTS])
@pytest.mark.parametrize("is_deleted_last", [False, True])
def test_the_later_of_a_write_and_a_del_shows(write, is_deleted_last):
    scene = Moves(3)
    near, _, far = scene.owners
    scene.split(far)
    steps = [(far, *write), (near, "delete")]
    for step in steps if is_deleted_last else reversed(steps):
        run(scene, *step)
    assert (healed(scene) is None) == is_deleted_last


@pytest.mark.parametrize("size", [1, 5000])
@pytest.mark.parametrize(("add", "read"), [("set_add", reading.members), ("hash_set", reading.fields)])
def test_an_unseen_member_stays_deleted_when_the_key_begins_anew(add, read, size):
    scene = Moves(3)
    near, _, far = scene.owners
    scene.split(far)
    run(scene, far, add, SIZE, b"old", b"old")
    run(scene, near, "delete")
    run(scene, near, add, SIZE, b"n" * size, b"n" * size)
    healed(scene)
    near.get(KEY, ALL, heard := Heard(), 0)
    scene.until(lambda: heard.outcomes)
    assert list(read(heard.outcomes[0][1], scene.wall_ms)) == [b"n" * size]


@pytest.mark.parametrize("order", [1, -1])
def test_the_later_of_two_sets_in_one_millisecond_wins(order):
    scene = Moves()
    scene.split(*scene.others)
    for past_ms, node in zip((0.2, 0.4), [scene.owners[0], scene.others[0]][::order], strict=True):
        node.advance(past_ms)
        node.put(KEY, b"%a" % past_ms, QUORUM, Heard(), 0)
        scene.run()
    assert healed(scene).value == b"0.4"


def test_a_node_that_starts_uses_no_fallback_before_it_has_tried_its_links():
    scene, heard = Moves(), Heard()
    starting = scene.others[0]
    scene.split(*scene.others)
    starting.membership.copy_guard.set_dialing(True)
    starting.put(KEY, b"b", QUORUM, heard, 0)
    scene.run()
    scene.heal()
    starting.membership.copy_guard.set_dialing(False)
    assert scene.is_acknowledged(heard) and not heard.sloppy


def test_a_full_queue_on_the_second_attempt_is_no_refusal():
    scene, heard = Moves(), Heard()
    sender = scene.others[0]
    sender.put(KEY, b"b", QUORUM, heard, 0)
    scene.step(sender)
    scene.deliver()
    sender.peers.full = lambda _peer: True
    scene.cut(sender, scene.owners[0])
    assert healed(scene).value == b"b" and heard.outcomes[0][1].code == "UNKNOWN"


def test_a_scan_shows_a_linearizable_key_while_a_data_centre_is_down():
    scene, pages = Moves(6, datacenters=("eu", "us")), []
    scene.write(scene.nodes[0], b"mine", LINEARIZABLE)
    scene.split(*scene.nodes[1::2])
    for node in scene.nodes:
        node.scan(0, 10, LOCAL_QUORUM, pages.append)
    scene.until(lambda: len(pages) == 6)
    assert [[key for key, _ in page.found] for page in pages] == [[KEY]] * 6


def test_explain_shows_a_copy_whose_actors_the_register_lacks():
    scene, explanations = Moves(3), []
    near, _, far = scene.owners
    scene.split(far)
    scene.write(near, b"mine", LINEARIZABLE)
    scene.write(far, b"other", ONE)
    scene.heal()
    near.explain(KEY, explanations.append)
    scene.run()
    reply = explanation_reply(explanations[0], near.topology, scene.wall_ms)
    assert [copy["versions"][0]["value"] for copy in reply["owners"]] == [b"mine", b"mine", b"other"]


@pytest.mark.parametrize("increment", INCREMENTS)
@pytest.mark.parametrize("expires", [False, True])
@pytest.mark.parametrize("is_later", [False, True])
def test_a_counter_that_begins_after_an_unseen_end_counts(increment, expires, is_later):
    scene = Moves()
    near, _, far = scene.owners
    scene.split(far)
    run(scene, near, *increment)
    if not is_later:
        run(scene, far, *increment)
        scene.pass_time(10)
    run(scene, near, *(("expire", scene.wall_ms + 50, 0) if expires else ("delete",)))
    scene.pass_time(100)
    if is_later:
        run(scene, far, *increment)
    assert (healed(scene) is not None) == is_later
    for node in (far, near):
        node.update(KEY, increment[0], increment[1:], ALL, heard := Heard(), 0)
        assert scene.is_acknowledged(heard)
    after = heard.outcomes[0][1][1]
    fields = reading.fields(after, scene.wall_ms)
    assert int(fields[b"f"] if fields else reading.value_of(after, scene.wall_ms)) == 2 + is_later
