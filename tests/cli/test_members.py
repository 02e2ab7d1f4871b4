"""`ringwise plan`, `leave` and others, and how `ringwise status` shows a change, against a node without sockets."""

from __future__ import annotations

import json
from threading import Lock

import hiredis
import pytest
from click.testing import CliRunner
from tests.server.fake import FOURTH, MEMBERS, Connection, FakeNode, formed_topology
from tests.server.member_plans import advance, plan_all

from ringwise.admin.node_client import NodeClient, NodeError, Reply
from ringwise.cli import cli


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> FakeNode:
    """A member of a cluster of four, which all commands ask."""
    node = FakeNode(topology=formed_topology(4))
    connection = Connection(node)
    connection.run("HELLO", "3")
    one_at_a_time = Lock()  # `status` asks the members in threads

    def call(asked: NodeClient, *arguments: str, **_: object) -> Reply:
        reader = hiredis.Reader()
        with one_at_a_time:
            reader.feed(connection.run(*arguments))
        reply: Reply = reader.gets()
        if isinstance(reply, hiredis.ReplyError):
            raise NodeError(str(reply))
        if arguments[0] == "INFO":  # it stands in for each member
            ids = {member.cluster_port: member.id for member in (*MEMBERS, FOURTH)}
            return reply.replace(
                f"node_id:{node.id.hex()}".encode(), f"node_id:{ids.get(asked.port, node.id).hex()}".encode()
            )
        return reply

    monkeypatch.setattr(NodeClient, "call", call)
    return node


def run(*arguments: str) -> str:
    result = CliRunner().invoke(cli, arguments, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result.output


@pytest.mark.usefixtures("node")
def test_plan_shows_the_moves_and_the_balance() -> None:
    shown = run("plan", "--leave", "n1")
    assert "12,288 copies of slots would move" in shown and "1.000 times its fair share now" in shown
    assert json.loads(run("plan", "--leave", "n1", "--json"))["slots"] == 12288
    assert "no slot would move" in run("plan")
    with pytest.raises(NodeError, match="only 2 members would be left"):
        run("plan", "--leave", "n1", "--leave", "n2")


def test_status_shows_a_change_until_it_is_over(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "change under way" not in run("status")
    assert "n1 hands its data over" in run("leave", "n1")
    assert "change under way: n1 leaves: the moves of slots are not planned yet" in run("status")
    advance(node, plan_all)
    assert "change under way: n1 leaves: 0 of 12,288 copies of slots moved (0%)" in run("status")
    status = json.loads(run("status", "--json"))
    assert status["change"]["leaving"] == ["n1"] and status["change"]["moves_left"] == 12288
    member = next(each for each in status["members"] if each["name"] == "n0")
    assert (member["slots"], member["slots_planned"]) == (12288, 16384)

    pauses: list[float] = []

    def sleep(seconds: float) -> None:
        pauses.append(seconds)
        if len(pauses) == 1:
            assert "taken back" in run("abort")
        else:
            advance(node, plan_all)  # nothing has moved, so nothing has to move back

    monkeypatch.setattr("time.sleep", sleep)
    assert "change under way" not in run("status", "--watch")
    assert len(pauses) == 2


def test_weights_and_removals(node: FakeNode) -> None:
    assert "n2 gets weight 2" in run("weight", "n2", "2")
    assert "n2 gets weight 2 instead of 1" in run("status")
    assert "n3 is no member any more" in run("remove", "n3")
    assert json.loads(run("abort", "--json")) == {"epoch": node.topology.epoch}
