"""`status`, `replace`, `remove` and `leave` on machines with several members, against real nodes in this process."""

import json

import pytest
from msgspec import structs
from sim.nodes import member_of
from tests.cli.in_process import Site
from tests.core.cluster.hosts import on_hosts
from tests.core.outages import isolate, rejoin
from tests.core.replacing import FAST, LIVE, write

from ringwise.core.cluster.ring import slot_of

KEYS = 60


def site_on(hosts, monkeypatch):
    monkeypatch.setattr("tests.core.nodes.document_of", lambda *_: on_hosts(hosts))
    site = Site(monkeypatch, len(hosts), FAST)
    write(site, site.nodes[0], KEYS)
    return site


def nodes_on(site, host):
    return [node for node in site.nodes if node.member.host == host]


def kill(site, host):
    return [site.kill(site.nodes.index(node)) for node in nodes_on(site, host)]


def start_empty(site, dead):
    new = site.start_empty(len(site.nodes), structs.replace(dead.member, name=""))
    site.listening |= dict.fromkeys(site.ports_of(dead), new)
    return new


def warnings(site):
    lines = json.loads(site.ringwise("status", "--json").stdout)["attention"]
    return [line for line in lines if "under-replicated" not in line]


def advised(site):
    return json.loads(site.ringwise("status", "--json").stdout)["next_step"]["command"]


def settle(site):
    for _ in range(2_000):
        site.pass_time(50)
        for store in site.stores:
            store.sync()
            store.end_turn()
        document = site.nodes[0].topology.document
        if not (document.settled or document.bootstrapping):
            return document
    raise AssertionError("the change does not end")


def expect_all_copies(site):
    owners = settle(site).owners()
    for key in (b"key-%d" % number for number in range(KEYS)):
        nodes = [site.by_id[owner] for owner in owners[slot_of(key)]]
        assert all(node.store.records.get(LIVE.row_key(key)) for node in nodes)
        assert len({node.member.host for node in nodes}) == 3


def test_one_warning_and_one_command_replace_a_machine(monkeypatch):
    site = site_on("abcabc", monkeypatch)
    assert not warnings(site) and "stop it first" in str(site.ringwise("replace", "--machine", "c").exception)
    dead = kill(site, "c")
    (line,) = warnings(site)
    assert line.startswith("machine c (n3, n6) does not answer") and advised(site) == "ringwise replace --machine c"
    new = [start_empty(site, dead[0])]
    site.nodes[0].conditions.set("member_refused", f"the node at c:{dead[0].member.peer_port}, x, is refused", "see")
    (line,) = warnings(site)
    assert "back with an empty directory" in line and advised(site) == "ringwise replace --machine c"
    assert json.loads(site.ringwise("replace", "--machine", "c", "--json").stdout)["nodes"] == ["n3", "n6"]

    new.append(start_empty(site, dead[1]))
    for node in new:
        site.ask_to_join(node, site.nodes[0])
        assert site.ringwise("replace", "--machine", "c").exit_code == 0
    assert site.nodes[0].topology.bootstrapping == {node.id for node in new}

    # The empty nodes make up no majority of owners. But they vote on the topology, as new voters.
    away = nodes_on(site, "b")
    for node in away:
        isolate(site, node)
    assert "NOQUORUM" in str(site.ask("RW.AT strong GET key-0"))
    assert site.ringwise("pace", "100000").exit_code == 0
    assert "ringwise status" in str(site.ringwise("replace", "--machine", "b").exception)
    for node in away:
        rejoin(site, node)
    expect_all_copies(site)


def test_a_single_member_that_is_down_has_its_own_warning(monkeypatch):
    site = site_on("abcabc", monkeypatch)
    site.kill(5)
    (line,) = warnings(site)
    assert line.startswith("n6 does not answer") and advised(site) == "ringwise replace n6"
    isolate(site, site.nodes[1])
    isolate(site, site.nodes[4])
    assert sum(line.startswith("machine b (n2, n5) answers clients, but") for line in warnings(site)) == 1


@pytest.mark.parametrize("command", ["remove", "leave"])
def test_one_command_takes_a_machine_away(monkeypatch, command):
    site = site_on("abcdd", monkeypatch)
    if command == "remove":
        kill(site, "d")
    for _ in range(2):
        assert site.ringwise(command, "--machine", "d").stdout.startswith("machine d (n4, n5) ")
    expect_all_copies(site)
    document = site.nodes[0].topology.document
    assert len(document.members) == len(document.voters) == 3


@pytest.mark.parametrize("command", ["replace", "remove", "leave"])
def test_a_command_takes_either_a_member_or_a_machine(monkeypatch, command):
    site = Site(monkeypatch, 1)
    assert site.ringwise(command).exit_code == site.ringwise(command, "n1", "--machine", "a").exit_code == 2
    assert "the machines are 127.0.0.1" in str(site.ringwise(command, "--machine", "a").exception)


def join_slowly(site):
    """Returns a node that joins, and whose disk never confirms its first slots."""
    new = site.start_empty(3, structs.replace(member_of(3), host="d"))
    site.listening |= dict.fromkeys(site.ports_of(new), new)
    new.store.flush_taken = lambda: False
    site.ask_to_join(new, site.nodes[0])
    while not new.maintenance.bootstrap.active:
        site.pass_time(50)
    return new


def test_an_abort_ends_the_join_of_a_dead_node(monkeypatch):
    site = site_on("abc", monkeypatch)
    join_slowly(site)
    site.kill(3)
    assert "n4 was down before it got any slot, and is removed" in site.ringwise("abort").stdout
    assert [member.name for member in settle(site).members] == ["n1", "n2", "n3"]
    assert site.ringwise("status").exit_code == 0
    expect_all_copies(site)


def test_a_node_that_an_abort_could_remove_acknowledges_no_write(monkeypatch):
    site = site_on("abc", monkeypatch)
    isolate(site, join_slowly(site))
    assert site.ask("RW.AT one SET k v", 3).startswith("-NOQUORUM")


def test_an_abort_keeps_a_dead_node_that_may_have_writes_and_advises_its_removal(monkeypatch):
    site = site_on("abc", monkeypatch)
    new = join_slowly(site)
    new.store.flush_taken = lambda: not any(new.id in each.serving for each in new.topology.sets)
    while not any(new.id in each.serving for each in site.nodes[0].topology.sets):
        site.pass_time(50)
        new.store.sync()
    site.kill(3)
    assert "if it is lost for good: ringwise remove n4" in site.ringwise("abort").stdout
    for _ in range(20):
        site.pass_time(50)
    told = site.ringwise("status").stdout
    assert "ringwise remove n4" in told and "replace" not in told and "0 of 0" not in told
    assert site.ringwise("remove", "n4").exit_code == 0
    expect_all_copies(site)
    assert site.ringwise("status").exit_code == 0
