"""T3: nodes with the same seeds found exactly one cluster, whatever the order of their starts and the fate of messages."""

from itertools import permutations

import pytest
from tests.core.cluster.founding import World, skip_placement

from ringwise.core.cluster.joining import LISTEN_MS, Joining
from ringwise.core.cluster.paxos_messages import Learn


@pytest.fixture(autouse=True)
def without_placement(monkeypatch):
    skip_placement(monkeypatch)


def whole(**options):
    world = World(**options)
    world.up = set(world.disks)
    assert world.run(60_000, world.is_whole)
    return world


@pytest.mark.parametrize("seeds", [(0,), (0, 1), (0, 1, 2)])
@pytest.mark.parametrize("loss", [0.0, 0.4])
def test_any_order_of_starts_makes_one_cluster(seeds, loss):
    for number, order in enumerate(permutations(range(3))):
        world = World(seeds=seeds, seed=number, loss=loss, delay_ms=2_000 * loss)
        for machine in order:
            assert not world.clusters(), "not before all three are there"
            world.up.add(machine)
            world.run(4_000, world.is_whole)
        assert world.run(120_000, world.is_whole) and world.founded == 1
        assert sorted(each.name for each in world.document(0).members) == ["n1", "n2", "n3"]


def test_more_nodes_than_expected_all_join_it():
    assert whole(machines=7, loss=0.2).founded == 1


def test_the_order_of_the_seeds_does_not_matter():
    world = World()
    world.seeds, world.up = {0: (0, 1, 2), 1: (1, 2, 0), 2: (2, 1, 0, 2)}, {0, 1, 2}
    assert world.run(10_000, world.is_whole)


def test_nodes_with_different_seeds_found_nothing():
    world = World(expected=2)
    world.seeds, world.up = {0: (0, 1), 1: (1, 2), 2: (2, 0)}, {0, 1, 2}
    assert not world.run(20_000, world.clusters)


def test_a_node_that_is_no_seed_founds_nothing():
    world = World(seeds=(0,), expected=1)
    world.up = {1, 2}
    assert not world.run(20_000, world.clusters)


def test_a_host_votes_for_all_its_processes():
    world = World(expected=6)
    world.up = {0, 1, 2}
    assert not world.run(5_000, world.clusters)
    world.nodes = 2
    assert world.run(5_000, world.is_whole)


@pytest.mark.parametrize("seeds", [(0,), (0, 1, 2)])
@pytest.mark.parametrize("others_are_up", [False, True])
def test_a_founder_with_an_empty_disk_joins_its_cluster_again(seeds, others_are_up):
    world = whole(seeds=seeds)
    founder, cluster = world.founder(), world.clusters()
    world.wipe(founder)
    if not others_are_up:
        world.up = {founder}
        assert not world.run(20_000, lambda: world.document(founder))
        world.up = {0, 1, 2}
    assert world.run(30_000, world.is_whole)
    assert world.founded == 1 and world.clusters() == cluster


@pytest.mark.parametrize("seeds", [(0,), (0, 1, 2)])
def test_two_empty_disks_found_nothing_while_the_third_is_away(seeds):
    world = whole(seeds=seeds, callers=False)
    world.up = {0, 1}
    world.wipe(0)
    for _ in range(5):  # each time, it is another node
        world.wipe(1)
        world.run(1_500)
    assert world.founded == 1


def test_empty_seeds_found_nothing_while_other_members_dial_them():
    world = whole(machines=5)
    for machine in range(3):
        world.wipe(machine)
    world.run(20_000)
    assert world.founded == 1


@pytest.mark.parametrize("is_wary", [True, False])
def test_a_late_document_of_a_founder_that_was_emptied_is_ignored(is_wary, monkeypatch):
    if not is_wary:
        monkeypatch.setattr(Joining, "trusts", lambda *_: True)
    world = World(callers=False)
    world.up, world.holds = {0, 1, 2}, lambda message: isinstance(message, Learn)
    assert world.run(10_000, lambda: len(world.held) >= 2)
    late = world.held.copy()
    world.wipe(world.founder())
    assert world.run(10_000, lambda: world.founded == 2)
    for message in late:
        world.deliver(*message)
    assert len(world.clusters()) == (1 if is_wary else 2)


def check_crashes_and_empty_disks(seed):
    """No member dials an empty node here, and messages take longer than all waits. So only the votes keep it safe."""
    world = World(seed=seed, loss=0.2, delay_ms=15_000, callers=False)
    for _ in range(40):
        machine, fate = world.rng.randrange(3), world.rng.random()
        if fate < 0.1:
            world.up.discard(machine)
        elif fate < 0.2:
            world.restart(machine)
        elif fate < 0.45:
            for each in [each for each in world.disks if world.document(each)] or [machine]:
                if world.rng.random() < 0.8:
                    world.wipe(each)
        else:
            world.up = {0, 1, 2}
        world.run(int(world.rng.uniform(0, 2 * LISTEN_MS)), lambda before=world.founded: world.founded > before)
    return world.founded


def test_never_two_clusters_through_crashes_and_empty_disks():
    assert sum(map(check_crashes_and_empty_disks, range(8))) > 16


@pytest.mark.long
def test_never_two_clusters_in_many_more_histories():
    assert sum(map(check_crashes_and_empty_disks, range(8, 300))) > 600
