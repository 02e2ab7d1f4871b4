"""T7: the nodes of a further data centre wait outside the cluster until that data centre counts."""

import pytest
from msgspec import structs
from tests.core.cluster.founding import World, skip_placement

from ringwise.core.cluster.applicants import REMEMBER_MS
from ringwise.core.cluster.document import BucketRules
from ringwise.core.cluster.formats import FORMAT_BEFORE
from ringwise.core.cluster.paxos_messages import Applicant

EU = (0, 1, 2)
WAIT_MS = 15_000  # Each node has asked each of its seeds by then.


@pytest.fixture(autouse=True)
def without_placement(monkeypatch):
    skip_placement(monkeypatch)


class Sites(World):
    """Three machines in `eu`, and further nodes, each given by its data centre and its host."""

    def __init__(self, *further, eu_hosts="abc"):
        places = [*(("eu", host) for host in eu_hosts), *further]
        super().__init__(len(places), EU)
        for machine, (datacenter, host) in enumerate(places):
            self.place(machine, dc=datacenter, host=host, peer_port=9379 + machine)
            self.paxos(machine)._is_up = lambda _: True
        self.has_callers = False

    def place(self, machine, **changes):
        member, paxos = self.disks[machine]
        self.disks[machine] = structs.replace(member, **changes), paxos

    def paxos(self, machine):
        return self.disks[machine][1]

    def start(self, *machines):
        """Starts these machines, and returns the data centres of the members once everything has had its time."""
        self.up.update(machines)
        self.run(WAIT_MS, self.is_whole)
        return sorted(member.dc for member in self.document(0).members)

    def change(self, **changes):
        """Lets the members agree on a document with these changes."""
        epoch = self.document(0).epoch
        self.paxos(0).propose(lambda document: document.successor(**changes), lambda _: None, self.now_ms)
        assert self.run(WAIT_MS, lambda: all(self.document(each).epoch > epoch for each in EU))

    def reasons(self, machine):
        return self.paxos(machine).applicants.reasons(self.document(machine), self.now_ms)


def us_on(hosts):
    return [("us", host) for host in hosts]


@pytest.mark.parametrize("is_formed", [False, True])
def test_a_data_centre_waits_for_as_many_machines_as_copies(is_formed):
    world = Sites(*us_on("xyz"))
    world.start(*EU)
    world.change(formed=is_formed)
    assert world.start(3, 4) == ["eu"] * 3
    assert world.document(3) is None and world.paxos(3).refused.again
    for machine in EU:
        assert "us has 2 of 3 machines, so its nodes wait (x:9382, y:9383)" in world.reasons(machine)["us"]
    assert world.start(5) == ["eu"] * 3 + ["us"] * 3
    assert not world.reasons(0)


@pytest.mark.parametrize(
    "seeds",
    [[(0,), (1,), (2,)], [(0,), (3,), (3,)], [(0, 3, 4, 5)] * 3],
    ids=["different members", "one of them", "each other and a member"],
)
def test_its_machines_are_counted_whichever_seeds_they_ask(seeds):
    world = Sites(*us_on("xyz"))
    world.seeds.update(enumerate(seeds, 3))
    world.start(*EU)
    assert world.start(3, 4).count("us") == 0
    assert world.start(5).count("us") == 3


@pytest.mark.parametrize(
    ("eu_hosts", "us_hosts", "processes", "admitted"),
    [
        ("abc", "xxx", 1, 0),
        ("abc", "x", 4, 0),
        ("aaa", "xxx", 1, 0),
        ("abc", "xxyz", 1, 4),
        ("aaa", "aa", 1, 0),
        ("aaa", "aaa", 1, 3),
        ("aaa", "a", 3, 1),
    ],
)
def test_nodes_count_as_machines_only_if_all_are_on_one_host(eu_hosts, us_hosts, processes, admitted):
    world = Sites(*us_on(us_hosts), eu_hosts=eu_hosts)
    world.start(*EU)
    world.nodes = processes
    assert world.start(*world.disks).count("us") == admitted


def test_different_new_names_do_not_add_up():
    world = Sites(("us", "x"), ("us", "y"), ("us1", "z"))
    assert world.start(*world.disks) == ["eu"] * 3
    assert list(world.reasons(0)) == ["us", "us1"]


def test_a_node_that_has_stopped_is_forgotten():
    world = Sites(*us_on("xyz"))
    world.start(*EU, 3, 4)
    world.up -= {3, 4}
    world.run(int(REMEMBER_MS) + 500)
    assert not world.reasons(0)
    assert world.start(5) == ["eu"] * 3


def test_a_waiting_node_starts_again_with_the_right_name():
    world = Sites(("eu1", "d"))
    assert world.start(*world.disks) == ["eu"] * 3
    world.restart(3)
    world.place(3, dc="eu")
    assert world.start() == ["eu"] * 4
    assert not world.reasons(0)


def test_two_data_centres_form_one_cluster_from_the_start():
    world = Sites(*us_on("xyz"))
    world.seeds, world.expected = dict.fromkeys(world.disks, (0, 3)), 6
    assert world.start(*world.disks) == ["eu"] * 3 + ["us"] * 3


def test_a_small_data_centre_is_not_among_the_founders():
    world = Sites(("us", "x"))
    world.seeds, world.expected = dict.fromkeys(world.disks, (0,)), 2
    assert world.start(0, 3) == ["eu"]


def test_a_data_centre_that_a_bucket_names_counts():
    world = Sites(("us", "x"))
    world.start(*EU)
    world.change(buckets=[BucketRules(n={"eu": 3})])
    assert world.start(3) == ["eu"] * 3
    world.change(buckets=[BucketRules(n={"eu": 3, "us": 1})])
    assert world.start() == ["eu"] * 3 + ["us"]


def test_a_data_centre_with_a_member_counts_however_small_it_is():
    """An earlier release may have admitted that member, or the other machines may have left."""
    world = Sites(*us_on("xy"))
    world.start(*EU)
    world.change(members=[*world.document(0).members, structs.replace(world.disks[3][0], name="old")])
    assert world.start(4).count("us") == 2


def test_the_rule_holds_during_an_upgrade_without_a_new_message(monkeypatch):
    monkeypatch.setattr("ringwise.core.cluster.paxos.raise_format", lambda _: None)
    world = Sites(*us_on("xyz"))
    world.seeds.update(dict.fromkeys((3, 4, 5), (0,)))
    world.start(*EU)
    world.change(format=FORMAT_BEFORE)
    world.holds = lambda message: isinstance(message, Applicant)
    assert world.start(3, 4).count("us") == 0
    assert world.start(5).count("us") == 3
    assert not world.held
