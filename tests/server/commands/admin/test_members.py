"""RW.MEMBERS: who the members are, and how they change (T4)."""

from __future__ import annotations

from typing import Any

import hiredis
from tests.server.fake import Connection, FakeNode, formed_topology
from tests.server.member_plans import advance, plan_all

from ringwise.core.cluster.slot_moves import end_copying, start_copying


def run(node: FakeNode, *arguments: str) -> Any:
    connection = Connection(node)
    connection.run("HELLO", "3")
    reader = hiredis.Reader()
    reader.feed(connection.run("RW.MEMBERS", *arguments))
    return reader.gets()


def test_without_arguments_it_names_the_addresses() -> None:
    assert run(FakeNode()) == [b"127.0.0.1:7379", b"127.0.0.1:7380", b"127.0.0.1:7381"]


def test_status_follows_a_member_that_leaves() -> None:
    node = FakeNode(topology=formed_topology(4))
    quiet = run(node, "STATUS")
    assert not quiet[b"changing"] and not quiet[b"moves"] and not quiet[b"leaving"]
    assert {member[b"slots"] for member in quiet[b"members"]} == {12288}

    assert run(node, "LEAVE", "n1") == {b"epoch": node.topology.epoch}
    asked = run(node, "STATUS")
    assert asked[b"changing"] and asked[b"planning"] and asked[b"leaving"] == [b"n1"] and not asked[b"joining"]

    advance(node, plan_all)
    planned = run(node, "STATUS")
    assert not planned[b"planning"] and planned[b"moves"] == planned[b"moves_left"] == 12288
    slots = {member[b"node"]: (member[b"slots"], member[b"slots_planned"]) for member in planned[b"members"]}
    assert slots[b"n1"] == (12288, 0) and slots[b"n0"] == (12288, 16384)

    receiver = node.topology.document.members[0].id  # type: ignore[union-attr]
    advance(node, lambda document: start_copying(document, receiver), lambda document: end_copying(document, receiver))
    assert run(node, "STATUS")[b"moves_left"] == 12288, "the earlier owner still gets the writes"

    assert run(node, "ABORT") and not run(node, "STATUS")[b"leaving"]
    assert "no change of the members" in str(run(FakeNode(), "ABORT"))


def test_status_names_new_weights_and_removed_members() -> None:
    node = FakeNode(topology=formed_topology(4))
    run(node, "WEIGHT", "n2", "0.5")
    assert run(node, "STATUS")[b"weights"] == [{b"node": b"n2", b"before": 1.0, b"after": 0.5}]
    run(node, "REMOVE", "n3")
    status = run(node, "STATUS")
    assert status[b"removed"] == [b"n3"] and [member[b"node"] for member in status[b"members"]] == [b"n0", b"n1", b"n2"]


def test_the_pace_of_copying_is_part_of_the_topology() -> None:
    node = FakeNode()
    assert run(node, "STATUS")[b"copy_keys_per_s"] == 0
    run(node, "PACE", "5000")
    assert run(node, "STATUS")[b"copy_keys_per_s"] == 5_000
    run(node, "PACE", "0")
    assert run(node, "STATUS")[b"copy_keys_per_s"] == 0


def test_a_plan_changes_nothing() -> None:
    node = FakeNode()
    connection = Connection(node)
    for number in range(100):
        connection.run("SET", f"k{number}", "v")
    epoch = node.topology.epoch
    planned = run(node, "PLAN", "ADD", "1")
    assert planned[b"slots"] == 12288 and planned[b"keys"] == 75 and planned[b"bytes"] == 75 * 50
    moves = [(move[b"from"], move[b"to"], move[b"slots"]) for move in planned[b"moves"]]
    assert moves == [(b"n0", b"n3", 4096), (b"n1", b"n3", 4096), (b"n2", b"n3", 4096)]
    assert planned[b"worst_load"] == planned[b"worst_load_planned"] == 1.0
    assert node.topology.epoch == epoch

    assert not run(node, "PLAN")[b"slots"]
    exchanged = run(node, "PLAN", "ADD", "1", "LEAVE", "n2")
    assert [(move[b"from"], move[b"slots"]) for move in exchanged[b"moves"]] == [(b"n2", 16384)]
    assert "add a node first" in str(run(node, "PLAN", "LEAVE", "n2"))
    assert "there is no member n9" in str(run(node, "PLAN", "WEIGHT", "n9", "2"))


def test_what_makes_no_sense_is_refused() -> None:
    node = FakeNode()
    assert "add a node first" in str(run(node, "LEAVE", "n1"))
    assert "there is no member n9" in str(run(node, "LEAVE", "n9"))
    assert "RW.MEMBERS LEAVE" in str(run(node, "WEIGHT", "n1", "0"))
    assert "not a valid float" in str(run(node, "WEIGHT", "n1", "much"))
    assert "at most 100" in str(run(node, "WEIGHT", "n1", "1000"))
    for arguments in (("LEAVE",), ("STATUS", "x"), ("PLAN", "ADD"), ("PLAN", "x"), ("x",)):
        assert str(run(node, *arguments)) == "ERR syntax error", arguments
