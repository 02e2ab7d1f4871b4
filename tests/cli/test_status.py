"""How `ringwise status` tells what a node says needs a person."""

from __future__ import annotations

import json
import re
from importlib import import_module
from threading import Lock

import hiredis
import pytest
from click.testing import CliRunner
from msgspec import structs
from tests.core.cluster import documents
from tests.server.fake import MEMBERS, Connection, FakeNode
from tests.server.member_plans import advance
from tests.server.racing import Racing

from ringwise import __version__
from ringwise.admin.cluster_status import ChangeStatus, ClusterStatus, MemberStatus, _add_slots
from ringwise.admin.node_client import NodeClient, NodeError, Reply
from ringwise.cli import cli
from ringwise.cli.status import ATTENTION, _background, status
from ringwise.core.cluster.document_changes import make_table
from ringwise.core.cluster.placement import plan
from ringwise.core.cluster.regrouping import regroup
from ringwise.core.cluster.ring import ALL_SLOTS, SLOTS
from ringwise.core.local.interface import Backlog

ONE_AT_A_TIME = Lock()  # `status` asks the members in threads


def answer(connection: Connection, arguments: tuple[str, ...]) -> Reply:
    reader = hiredis.Reader()
    with ONE_AT_A_TIME:
        reader.feed(connection.run(*arguments))
    reply: Reply = reader.gets()
    return reply


def connections():
    """To each member, by its ports."""
    by_port = {}
    for number, member in enumerate(MEMBERS):
        by_port[member.port] = by_port[member.cluster_port] = Connection(FakeNode(me=number))
        by_port[member.port].run("HELLO", "3")
    return by_port


def test_a_condition_of_a_node_needs_attention(monkeypatch: pytest.MonkeyPatch) -> None:
    by_port = connections()
    node = by_port[7379].node

    def call(asked: NodeClient, *arguments: str, **_: object) -> Reply:
        return answer(by_port[asked.port], arguments)

    monkeypatch.setattr(NodeClient, "call", call)
    assert CliRunner().invoke(status).exit_code == 0
    node.conditions.set("log_failed", "the disk is full", "free some space", severe=True)
    told = CliRunner().invoke(status)
    assert told.exit_code == ATTENTION
    assert "attention: n0: the disk is full / free some space" in told.output
    members = json.loads(CliRunner().invoke(status, ["--json"]).output)["members"]
    assert members[0]["conditions"] == {"log_failed": "the disk is full / free some space"}
    node.conditions.clear("log_failed")
    assert CliRunner().invoke(status).exit_code == 0


def test_a_note_of_the_members_is_shown_once_and_leaves_the_exit_code_alone(monkeypatch):
    by_port = connections()
    monkeypatch.setattr(NodeClient, "call", lambda asked, *words, **_: answer(by_port[asked.port], words))
    noting = [by_port[member.port].node.conditions for member in MEMBERS[:2]]
    for conditions in noting:
        conditions.set_note("tide", "the tide\r\nis high")
    told = CliRunner().invoke(status)
    assert told.exit_code == 0 and "note: n0, n1: the tide is high\n" in told.output
    found = json.loads(CliRunner().invoke(status, ["--json"]).output)
    assert found["notes"] == ["n0, n1: the tide is high"] and not found["attention"]
    assert found["members"][0]["notes"] == {"tide": "the tide is high"}
    for conditions in noting:
        conditions.clear_note("tide")
    assert "tide" not in CliRunner().invoke(status).output


def test_status_advises_a_grown_cluster_to_regroup_and_the_plan_tells_what_that_moves(monkeypatch):
    by_port = connections()
    monkeypatch.setattr(NodeClient, "call", lambda _asked, *words, **_: answer(by_port[7379], words))
    assert "regroup" not in CliRunner().invoke(status).output
    assert "few sets of owners already" in str(answer(by_port[7379], ("RW.MEMBERS", "PLAN", "regroup")))
    assert "a change of its own" in CliRunner().invoke(cli, ["plan", "--regroup", "--add", "1"]).output

    node = by_port[7379].node
    members = [*MEMBERS, *(structs.replace(documents.member(number), host=MEMBERS[0].host) for number in range(4, 17))]
    table = make_table(members, plan(members, 3, plan(members[:15], 3, None)), [1] * SLOTS)
    advance(node, lambda document: document.successor(members=members, table=table))
    assert re.search(r"\d{3} sets of owners: .* 'ringwise plan --regroup'", CliRunner().invoke(status).output)
    told = CliRunner().invoke(cli, ["plan", "--regroup"]).output
    assert re.search(r"^1\d,\d{3} copies of slots would move.*\nn\d+ would get the most", told)
    assert re.search(r"sets of owners: \d{3} now, and 3\d then\nchance .*: \d\d\.?\d?% now, and \d\.?\d*% then", told)
    advance(node, regroup)
    assert "regroup" not in CliRunner().invoke(status).output


def test_a_member_that_refuses_clients_is_not_called_down(monkeypatch: pytest.MonkeyPatch) -> None:
    """It needs no start, but fewer clients."""
    connection, infos = Connection(FakeNode()), 0
    connection.run("HELLO", "3")

    def call(_node: NodeClient, *arguments: str, **_: object) -> Reply:
        nonlocal infos
        infos += arguments[0] == "INFO"
        if infos == 2:  # the first was put to the node asked, this one to each member
            raise NodeError("ERR max number of clients reached")
        return answer(connection, arguments)

    monkeypatch.setattr(NodeClient, "call", call)
    told = CliRunner().invoke(status)
    assert told.exit_code == ATTENTION
    assert "refuses more clients: let some close idle connections" in told.output
    assert "does not answer" not in told.output


def test_a_user_who_may_not_ask_for_the_slots_gets_the_rest_of_the_status(monkeypatch: pytest.MonkeyPatch) -> None:
    by_port = connections()

    def call(asked: NodeClient, *arguments: str, **_: object) -> Reply:
        if arguments == ("RW.MEMBERS", "STATUS"):
            raise NodeError("NOPERM User reader has no permissions to run the 'rw.members' command")
        return answer(by_port[asked.port], arguments)

    monkeypatch.setattr(NodeClient, "call", call)
    assert CliRunner().invoke(status).exit_code == 0


@pytest.mark.parametrize(
    ("hosts", "expected"),
    [
        (["a", "b", "a"], [["machine", "member"], ["a", "n1"], ["n3", "up"], ["b", "n2"]]),
        (["a", "b", "c"], [["member", "state"], ["n1", "up"], ["n2", "up"], ["n3", "up"]]),
        (["a", "a", "a"], [["member", "state"], ["n1", "up"], ["n2", "up"], ["n3", "up"]]),
    ],
)
def test_members_of_one_machine_stand_together(
    hosts: list[str], expected: list[list[str]], monkeypatch: pytest.MonkeyPatch
) -> None:
    members = [
        MemberStatus(name, f"{host}:7379", f"{host}:10379", 9379, True, answers=True, name=name, machine=host)
        for name, host in zip(("n1", "n2", "n3"), hosts, strict=True)
    ]
    cluster = ClusterStatus("c", 1, True, 3, 0, 0, members, [])
    monkeypatch.setattr(import_module("ringwise.cli.status"), "cluster_status", lambda _node: cluster)
    lines = CliRunner().invoke(status).output.splitlines()[1:]
    assert [line.split()[:2] for line in lines[:-1]] == expected and lines[-1] == "last good backup: none is known"


def test_a_change_tells_its_bytes() -> None:
    change = ChangeStatus(["n4"], [], [], [], planning=False, moves=4_000, moves_left=3_000, slot_bytes=2_000.0)
    assert str(change) == "n4 joins: 1,000 of 4,000 copies of slots moved (25%), about 2 MB of 8 MB"


def test_the_version_is_shown(monkeypatch):
    connection = Connection(FakeNode())
    connection.run("HELLO", "3")
    monkeypatch.setattr(NodeClient, "call", lambda _node, *arguments, **_: answer(connection, arguments))
    assert CliRunner().invoke(cli, ["--version"]).output == f"ringwise {__version__}\n"
    assert f"version {__version__}," in CliRunner().invoke(status).output


def test_slots_that_are_being_copied_count_as_far_as_they_are():
    member = MemberStatus("4", "", "", 0, True, name="n4", filling=True, fill_percent=65)
    cluster = ClusterStatus("c", 1, True, 3, 0, 0, [member], [])
    reply = {
        "changing": 1,
        "joining": ["n4"],
        "leaving": [],
        "removed": [],
        "weights": [],
        "planning": 0,
        "members": [],
        "critical_racks": [],
        **dict.fromkeys(("slot_bytes", "heal_after_s", "needs_recovery", "lacks_voters", "healing_can_refill"), 0),
        **dict.fromkeys(("slots_without_copy", "slots_without_majority"), 0),
    }
    _add_slots(cluster, {**reply, "moves": 4_000, "moves_left": 4_000, "arriving": {"n4": 2_000}, "switched": 700})
    assert str(cluster.change) == "n4 joins: 2,000 of 4,000 copies of slots moved (50%)"


def test_no_address_is_cut_off_in_a_pipe(monkeypatch):
    address = "ringwise-0.ringwise.a-long-namespace.svc.cluster.local:7379"
    members = [MemberStatus("1", address, address, 9379, True, answers=True, name="ringwise-0")]
    cluster = ClusterStatus("c", 1, True, 3, 0, 0, members, [])
    monkeypatch.setattr(import_module("ringwise.cli.status"), "cluster_status", lambda _node: cluster)
    assert address in CliRunner().invoke(status).output


@pytest.mark.parametrize(
    ("good_s", "complete_s", "text"),
    [
        (7 * 86_400, 7 * 86_400, "7 d ago"),
        (600, 200_000, "10 min ago, without some members; last complete one: 2 d ago"),
        (5, None, "5 s ago, without some members; last complete one: none is known"),
    ],
)
def test_the_age_of_the_last_good_backup_is_shown(good_s, complete_s, text, monkeypatch):
    members = [MemberStatus("1", "", "", 0, True, answers=True, name="n1")]
    cluster = ClusterStatus(
        "c", 1, True, 3, 0, 0, members, [], good_backup_s_ago=good_s, complete_backup_s_ago=complete_s
    )
    monkeypatch.setattr(import_module("ringwise.cli.status"), "cluster_status", lambda _node: cluster)
    assert f"last good backup: {text}\n" in CliRunner().invoke(status).output


def test_background_work_that_is_behind_says_so():
    def member(name, **fields):
        return MemberStatus(name, "", "", 0, True, name=name, **fields)

    members = [
        member("n1", scrubbed_s_ago=9_000, scrub_percent=0, compaction_bytes=5_000_000, reap_behind_s=3),
        member("n2", scrub_percent=41, compaction_bytes=2_500_000_000, reap_behind_s=600, slots_without_summary=7),
        member("silent"),
    ]
    assert list(_background(ClusterStatus("c", 1, True, 3, 0, 0, members, []))) == [
        "last scrub: n1 2 h ago, n2 never (now at 41%)",
        "n2 has 2.5 GB to compact",
        "n2 is 10 min behind with deleted and expired keys",
        "n2 reads 7 slots to make their trees and counts",
    ]


def test_only_slots_that_the_cluster_has_lack_a_summary(monkeypatch):
    cluster = Racing(3)
    monkeypatch.setattr(cluster.stores[0], "backlog", Backlog(unknown=bytes(814) + b"\1" * (ALL_SLOTS - 814)))
    assert "slots_without_summary:15570" in str(cluster.client(cluster.nodes[0])("INFO ringwise"))
