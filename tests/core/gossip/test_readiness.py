"""R16 in the simulator: which nodes are ready, which let a rollout go on, and which serve quorums."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
from sim.small_ring import small_ring
from tests.core.cluster.hosts import on_hosts
from tests.core.growing import add
from tests.core.nodes import Cluster
from tests.core.pubsub.listeners import World
from tests.core.replacing import FAST, lose, write

from ringwise.core.config import NodeConfig
from ringwise.core.gossip.readiness import SETTLED


def start(machine, stopped=()):
    """As the runtime does."""
    machine.start()
    machine.node.services.ready_probes.start(SimpleNamespace(stopped=lambda: set(stopped)))


@pytest.fixture
def world(request):
    with small_ring():
        world = World(**getattr(request, "param", {"nodes": 5}))
        for machine in world.machines:
            start(machine)
        world.until(lambda: all(node.services.readiness.why_not() is None for node in world.cluster.nodes))
        world.run(1_000)
        yield world


def ready(machines, *stage):
    return [machine.node.services.readiness.why_not(*stage) is None for machine in machines]


def stays(world, holds, duration_ms):
    assert not world.scheduler.run_until(lambda: not holds(), duration_ms, step_ms=5)


def split(world, some, others):
    pairs = {(one.name, other.name) for one in some for other in others}
    world.network.block(pairs | {pair[::-1] for pair in pairs})
    for pair in sorted(pairs):
        world.network.break_between(*pair)


def refuse_dials(world, dialler, acceptor):
    """As an old answer of DNS does. Returns the function that ends it."""
    dial = world.network.dial

    def dial_others(one, other):
        if (one, other) == (dialler, acceptor):
            world.scheduler.after(10, one.dial_failed, other.name)
        else:
            dial(one, other)

    world.network.dial = dial_others
    return lambda: setattr(world.network, "dial", dial)


def fail_disk(machine):
    machine.node.conditions.set("disk", "its disk has failed", "replace it", severe=True)


@pytest.mark.parametrize("lost", [2, 3])
def test_the_survivors_stay_ready_and_say_that_slots_lack_a_majority(world, lost):
    survivors = world.machines[lost:]
    for machine in world.machines[:lost]:
        machine.crash(False)
    stays(world, lambda: any(ready(survivors)), 500)
    stays(world, lambda: all(ready(survivors)), 3_000)
    for machine in survivors:
        assert "no majority of the owners of" in machine.node.services.readiness.why_no_quorum()
        named = []
        machine.node.services.sentinel.ask(named.append)
        world.until(lambda named=named: named)
        assert named[0].name in {each.name for each in survivors}


@pytest.mark.parametrize("world", [{"nodes": 6, "processes": 2}], indirect=True)
def test_a_rollout_waits_for_all_processes_of_a_machine(world):
    first, second = world.machines[:2]
    for each in (first, second):
        each.crash(False)
    start(first)
    readiness = first.node.services.readiness
    readiness._config = NodeConfig(shares_ports=True)
    world.until(lambda: readiness.why_no_quorum() is None)
    world.run(1_000)
    assert f"{second.name} on the same machine is not up" in readiness.why_not(SETTLED)
    start(second)
    world.until(lambda: all(ready(world.machines, SETTLED)))


def wait_until(cluster, holds):
    for _ in range(200):
        if holds():
            return
        cluster.pass_time(50)
        for store in cluster.stores:
            store.sync()
    raise AssertionError([node.services.readiness.why_not(SETTLED) for node in cluster.nodes])


def refill_slowly(cluster, old):
    """Returns an empty node in the place of this one. Its copying does not end while `flush_taken` is replaced."""
    cluster.die(cluster.nodes.index(old))
    lose(cluster, cluster.nodes[0], old.name)
    new = cluster.start_empty(len(cluster.nodes), old.member)
    new.store.flush_taken = lambda: False
    new.services.ready_probes.start(SimpleNamespace(stopped=set))
    cluster.ask_to_join(new, cluster.nodes[0])
    wait_until(cluster, lambda: new.services.readiness.why_no_quorum() is None)
    return new


@pytest.mark.parametrize("are_others_up", [True, False])
def test_a_rollout_waits_until_a_node_with_an_empty_disk_has_its_data(are_others_up):
    cluster = Cluster(3, FAST)
    write(cluster, cluster.nodes[0], 10)
    new = refill_slowly(cluster, cluster.nodes[2])
    others = cluster.nodes[:2]
    for other in () if are_others_up else others:
        cluster.cut(new, other)
    cluster.pass_time(500)
    assert new.services.readiness.why_not(SETTLED) == "n3 is still copying its data from other owners"
    assert [other.services.readiness.why_not(SETTLED) for other in others] == [None, None]
    for other in () if are_others_up else others:
        cluster.connect(new, other)
        cluster.connect(other, new)
    del new.store.flush_taken
    wait_until(cluster, lambda: new.services.readiness.why_not(SETTLED) is None)
    assert not new.topology.bootstrapping


def test_a_rollout_waits_for_the_data_of_all_processes_of_a_machine(monkeypatch):
    monkeypatch.setattr("tests.core.nodes.document_of", lambda *_: on_hosts("abcc"))
    cluster = Cluster(4, replace(FAST, shares_ports=True))
    elsewhere, _, beside, old = cluster.nodes
    new = refill_slowly(cluster, old)
    for node in (elsewhere, beside):
        node.services.ready_probes.start(SimpleNamespace(stopped=set))
    wait_until(cluster, lambda: elsewhere.services.readiness.why_not(SETTLED) is None)
    assert "n4 is still copying" in beside.services.readiness.why_not(SETTLED)
    del new.store.flush_taken
    wait_until(cluster, lambda: beside.services.readiness.why_not(SETTLED) is None)


def test_a_rollout_does_not_wait_for_the_slots_of_a_new_member():
    cluster = Cluster(3, FAST)
    new = add(cluster)
    new.store.flush_taken = lambda: False
    new.services.ready_probes.start(SimpleNamespace(stopped=set))
    wait_until(cluster, lambda: new.maintenance.bootstrap.active and new.services.readiness.why_not(SETTLED) is None)


def test_a_node_that_reaches_fewer_members_than_another_is_not_ready(world):
    split(world, world.machines[:1], world.machines[3:])
    world.run(1_000)
    assert ready(world.machines) == [False, True, True, True, True]
    world.network.heal()
    world.until(lambda: all(ready(world.machines)))


def test_a_node_that_is_alone_is_ready_only_if_it_knows_that_the_others_have_stopped(world):
    first, *others = world.machines
    split(world, [first], others)
    world.run(500)
    assert "cut off" in first.node.services.readiness.why_not()
    start(first, stopped=[each.node.id for each in others])
    world.until(lambda: ready([first]) == [True])


def test_a_fault_counts_only_while_another_node_lacks_it(world):
    *first, last = world.machines
    for machine in first:
        fail_disk(machine)
    stays(world, lambda: ready(world.machines) == [False] * 4 + [True], 500)
    fail_disk(last)
    world.until(lambda: all(ready(world.machines)), 1_000)
    assert "its disk has failed" in last.node.services.readiness.why_no_quorum()


@pytest.mark.parametrize("direction", [1, -1])
@pytest.mark.parametrize("world", [{"nodes": 3}], indirect=True)
def test_a_node_that_starts_is_ready_when_it_has_all_links_in_both_directions(world, direction):
    n1, n2, _ = world.machines
    n1.stop()
    world.until(lambda: not n1.up)
    end = refuse_dials(world, *(n1, n2)[::direction])
    start(n1)
    stays(world, lambda: ready(world.machines) == [False, True, True], 3_000)
    end()
    world.until(lambda: all(ready(world.machines, SETTLED)))


def test_a_rollout_waits_while_slots_lack_a_majority_but_not_on_all_nodes(world):
    n1, n2, *survivors = world.machines
    for machine in (n1, n2, survivors[0]):
        machine.crash(False)
    start(survivors[0])
    world.until(lambda: all(ready(survivors)))
    world.run(500)
    stays(world, lambda: ready(survivors, SETTLED) == [False, True, True], 2_000)
    for machine in survivors[1:]:
        machine.crash(False)
        start(machine)
    world.until(lambda: all(ready(survivors, SETTLED)))


@pytest.mark.parametrize("world", [{"nodes": 6, "datacenters": 2}], indirect=True)
def test_a_node_compares_itself_with_its_own_data_centre(world):
    first, *neighbours = world.machines[::2]
    split(world, [first], neighbours)
    world.until(lambda: ready([first]) == [False])
    world.run(500)
    assert "cut off" in first.node.services.readiness.why_not()
    for machine in neighbours:
        machine.crash(False)
    world.until(lambda: ready([first]) == [True])


def test_a_healthy_cluster_sends_no_probes(world):
    sent = []
    for node in world.cluster.nodes:
        node.services.ready_probes.receive = lambda _, probe: sent.append(probe)
    world.run(1_000)
    assert not sent


@pytest.mark.parametrize(("expected", "reports"), [(3, 2), (4, 0)])
def test_nobody_is_probed_until_all_expected_members_have_joined(expected, reports):
    cluster = Cluster(3, NodeConfig(members_expected=expected), formed=False)
    node = cluster.nodes[0]
    node.services.ready_probes.start(SimpleNamespace(stopped=set))
    cluster.pass_time(100)
    assert len(node.services.readiness.reports) == reports


def test_a_node_keeps_of_a_report_only_what_it_does_not_reach_itself():
    cluster = Cluster(5)
    node, unreached, *_ = cluster.nodes
    cluster.cut(node, unreached)
    node.services.ready_probes.start(SimpleNamespace(stopped=set))
    cluster.pass_time(100)
    assert [each.reaches for _, each in node.services.readiness.reports.values()] == [[node.id, unreached.id]] * 3
    assert "does not reach n2 yet" in node.services.readiness.why_not()


def test_members_that_come_and_go_cause_no_flood_of_probes_in_a_large_cluster(monkeypatch):
    monkeypatch.setattr("ringwise.core.gossip.ready_probes.PEERS_PER_INTERVAL", 1)
    cluster, probes = Cluster(6), []
    node, flapping, silent, *_ = cluster.nodes
    silent.services.ready_probes.receive = lambda _, probe: probes.append(probe)
    node.services.ready_probes.start(SimpleNamespace(stopped=set))
    for step in range(20):
        node.peers.set_dead([flapping.id] if step % 2 else [])
        cluster.pass_time(100)
    assert 2 <= len(probes) <= 3
