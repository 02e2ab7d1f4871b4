"""What `status` says about racks, against real nodes in this process."""

import json
from dataclasses import replace

import pytest
from msgspec import structs
from sim.small_ring import small_ring
from tests.cli.racks import in_racks, member_in, site_in
from tests.core.growing import settle
from tests.core.outages import rejoin
from tests.core.replacing import FAST

from ringwise.cli import cli
from ringwise.core.cluster.racks import critical_racks


@pytest.fixture(autouse=True)
def few_slots():
    for command in ("status", "replace", "rack"):
        cli.get_command(None, command)  # A module that is first imported with the small ring would keep its constants.
    with small_ring():
        yield


def warnings(site):
    return json.loads(site.ringwise("status", "--json").stdout)["attention"]


def add(site, member):
    new = site.start_empty(len(site.nodes), member)
    site.listening |= dict.fromkeys(site.ports_of(new), new)
    site.ask_to_join(new, site.nodes[0])
    return new


@pytest.mark.parametrize(
    ("places", "critical"),
    [
        ("- - -", ""),
        ("a b c a", ""),
        ("a b a", "a"),
        ("a b a b", "a b"),
        ("a a a", "a"),
        ("a - -", "-"),
        ("east/a east/a east/a west/b west/c west/d north/e north/e north/e", ""),
        ("east/a east/a east/b west/c west/d west/e", "a"),
    ],
)
def test_a_rack_is_critical_if_the_others_lack_a_majority(places, critical):
    assert sorted(rack.name or "-" for rack in critical_racks(in_racks(places))) == critical.split()


def test_two_racks_get_a_note_that_leaves_the_exit_code_alone(monkeypatch):
    site = site_in("a b a", monkeypatch)
    told = site.ringwise("status")
    assert told.exit_code == 0 and "note: the loss of rack a would leave" in told.stdout
    (line,) = json.loads(site.ringwise("status", "--json").stdout)["notes"]
    assert "add nodes in further racks" in line
    add(site, member_in(3, "c"))
    settle(site)
    assert "rack" not in site.ringwise("status").stdout


def come_back_in(site, number, rack, *, is_empty=False):
    old = site.nodes[number]
    if is_empty:
        site.kill(number)
        assert site.ringwise("replace", old.name).exit_code == 0
        return add(site, structs.replace(old.member, rack=rack))
    old.member = structs.replace(old.member, rack=rack)
    new = site.restart(old, old.member.peer_port)
    site.listening |= dict.fromkeys(site.ports_of(new), new)
    rejoin(site, new)
    return new


@pytest.mark.parametrize("is_empty", [False, True], ids=["restarted", "replaced"])
def test_a_member_in_another_rack_says_so_until_the_cluster_has_planned_for_it(monkeypatch, is_empty):
    site = site_in("a b c a", monkeypatch)
    moved = come_back_in(site, 3, "b", is_empty=is_empty)
    settle(site)
    (line,) = (each for each in warnings(site) if "rack" in each)
    assert "was started in rack b, but its slots are planned for rack a" in line and "'ringwise rack b n4'" in line
    assert "there is no member n9" in str(site.ringwise("rack", "b", "n4", "n9").exception)
    assert site.ringwise("rack", "b", "n4").exit_code == 0
    settle(site)
    assert not warnings(site)
    assert not any({moved.id, site.nodes[1].id} <= {*owners} for owners in moved.topology.document.owners())


def test_a_start_without_a_rack_keeps_the_recorded_one_in_silence(monkeypatch):
    site = site_in("a b c", monkeypatch)
    assert not come_back_in(site, 2, "").conditions.all()


def test_members_whose_rack_option_is_empty_say_so_until_they_have_racks(monkeypatch):
    site = site_in("- - -", monkeypatch, replace(FAST, expects_rack=True))
    lines = warnings(site)
    assert len(lines) == 3 and "--rack is empty" in lines[1] and "'ringwise rack RACK n2'" in lines[1]
    for node, rack in zip(site.nodes, "abc", strict=True):
        assert site.ringwise("rack", rack, node.name).exit_code == 0
    settle(site)
    assert not warnings(site)
