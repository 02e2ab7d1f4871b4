"""Most members are lost for good, and the others go on (T8)."""

from dataclasses import replace
from functools import partial

import hiredis
import pytest
from sim.checks.linearizability import check_register
from sim.checks.members import unsettled
from sim.small_ring import SMALL, small_ring
from sim.workload import REGISTERS, Workload
from tests.sim.day import KEYS, Caller, Day

from ringwise.core.cluster.losses import Loss, losses, needs_recovery
from ringwise.core.cluster.ring import slot_of
from ringwise.core.errors import Refused


@pytest.fixture(autouse=True)
def _small_ring():
    with small_ring():
        yield


@pytest.mark.parametrize("survivor", [0, 2])
def test_one_of_three_goes_on_and_grows_again(survivor):
    day = Day()
    left = day.machines[survivor]
    lost = [each for each in day.machines if each is not left]
    day.lose(*lost)
    ids = [node for node in left.node.topology.members if node != left.node.id]
    assert losses(left.node.topology.document, ids) == [Loss("0", SMALL, 0, SMALL)]
    day.recover(left, *lost)
    assert set(day.values(left, "all")) == {b"old"}
    day.write(left, "new")
    day.grow(left, *lost)
    day.lose(left)
    assert set(day.values(lost[0])) == {b"new"}
    assert day.call(lost[0], "FLUSHALL") == b"OK"  # the new members are voters


def test_every_change_of_members_leads_to_recovery():
    day = Day()
    left, *lost = day.machines
    day.lose(*lost)
    assert day.call(left, "RW.MEMBERS", "STATUS")[2:6] == [b"down", [b"n2", b"n3"], b"needs_recovery", 1]
    for words in (["RW.REPLACE", "n2"], ["RW.MEMBERS", "REMOVE", "n2"], ["RW.MEMBERS", "LEAVE", "n2"]):
        assert "ringwise status" in str(day.call(left, *words))
    assert "ringwise status" in str(day.call(left, "RW.BUCKET", "CREATE", "carts"))
    lost[0].join("n1")
    day.until(lambda: lost[0].node.paxos.refused)
    assert "ringwise status" in lost[0].node.paxos.refused.reason
    for names in (["n2"], ["n1", "n2", "n3"]):
        assert isinstance(day.ask(left, partial(left.node.topology_requests.recover, names)), Refused)
    day.recover(left, *lost)
    day.settle(lost[1])  # the node that was refused has gone on asking


@pytest.mark.parametrize("seed", range(2))
def test_lost_members_that_come_back_together_acknowledge_nothing(seed):
    day = Day(seed=seed)
    left, *lost = day.machines
    day.cut_off(left)
    for _ in range(3):  # their topology is ahead of the survivor's
        assert day.call(lost[0], "RW.MEMBERS", "PACE", day.rng.randrange(10**6))[0] == b"epoch"
    day.write(lost[0], "given up")
    day.lose(*lost)
    day.recover(left, *lost)
    day.cluster.network.heal()
    day.until(lambda: not day.cluster.network.blocked)
    callers = []
    for machine in lost:
        machine.start()
    while running := [machine for machine in lost if not machine.spare]:
        callers += [
            Caller(machine, "SET", key, "zombie", "NX") for machine in running for key in ("lock", len(callers))
        ]
        day.wait(5)
        assert len(callers) < 4_000
    day.wait(6_000)
    assert all(isinstance(caller.replies[0], hiredis.ReplyError) for caller in callers)
    assert set(day.values(left)) == {b"old"} and day.call(left, "GET", "lock") is None
    assert not any(machine.up for machine in lost)


def test_a_lock_stays_with_its_holder():
    day = Day()
    holder, other, left = day.machines
    assert day.call(holder, "SET", "lock", "a", "NX", "PX", 600_000) == b"OK"
    day.wait(100)
    day.lose(holder, other)
    day.recover(left, holder, other)
    assert day.call(left, "SET", "lock", "b", "NX") is None
    day.grow(left, holder, other)
    day.lose(left)
    assert day.call(other, "SET", "lock", "b", "NX") is None
    assert day.call(other, "DELEX", "lock", "IFEQ", "a") == 1
    assert day.call(holder, "SET", "lock", "b", "NX") == b"OK"


@pytest.mark.parametrize("level", ["strong", "linearizable"])
@pytest.mark.parametrize(
    ("nodes", "losing"), [(5, 3), *(pytest.param(*each, marks=pytest.mark.long) for each in ((5, 2), (8, 4)))]
)
def test_what_any_survivor_has_is_kept(nodes, losing, level):
    """One survivor has missed the last writes. Slots without a surviving owner begin empty."""
    day = Day(nodes)
    lost, (behind, *others) = day.machines[:losing], day.machines[losing:]
    day.cut_off(behind)
    day.wait(100)
    day.write(lost[0], "new", level)
    day.wait(100)
    document, ids = behind.node.topology.document, {machine.node.id for machine in lost}
    owners = [set(behind.node.topology.owners[slot_of(key.encode())]) - ids for key in KEYS]
    expected = [b"new" if left - {behind.node.id} else b"old" if left else None for left in owners]
    assert needs_recovery(document, ids)
    assert losses(document, ids)[0].without_copy == sum(map(ids.issuperset, document.owners()))
    day.lose(*lost)
    day.cluster.network.heal()
    day.until(lambda: all(behind.node.is_up(each.node.id) and each.node.is_up(behind.node.id) for each in others))
    day.recover(behind, *lost)
    assert day.values(behind, level) == expected
    day.grow(behind, *lost)
    assert day.values(lost[0], "all") == expected


@pytest.mark.parametrize("change", ["leaves", "joins", "is filled"])
def test_a_change_that_is_under_way_does_not_hinder(change):
    day = Day(4 if change == "leaves" else 3, spares=1)
    first, second, third, *_ = day.machines
    assert day.call(first, "RW.MEMBERS", "PACE", 10)[0] == b"epoch"
    if change == "leaves":
        left, lost = first, day.machines[1:4]
        day.ask(first, partial(first.node.topology_requests.set_weight, "n1", 0.0))
    elif change == "joins":
        left, lost = first, [second, third]
        day.machines[3].join("n1")
        day.until(lambda: day.machines[3].node.maintenance.bootstrap.active, 1)
    else:
        left, lost = first, [second]
        day.lose(third)
        day.ask(first, partial(first.node.topology_requests.replace, "n3"))
        third.join("n1")
        day.until(lambda: third.node.maintenance.bootstrap.active and first.node.is_up(third.node.id), 1)
    expected = [b"old" if left.node.id in left.node.topology.owners[slot_of(key.encode())] else None for key in KEYS]
    day.lose(*lost)
    day.recover(left, *lost)
    assert day.values(left, "all") == expected


@pytest.mark.long
def test_a_bucket_of_a_lost_data_centre_goes_on_elsewhere():
    day = Day(6, datacenters=2)
    left = day.machines[1]
    day.call(left, "RW.BUCKET", "SET", "0", "N", "dc1=3")
    day.until(lambda: left.node.topology.document.replicas == {"dc1": 3} and not unsettled(day.cluster))
    lost = [each for each in day.machines if each.datacenter == "dc1"]
    day.lose(*lost)
    day.recover(left, *lost)
    assert set(day.values(left)) == {None}
    day.write(left, "new", "all")


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 6))])
def test_linearizable_keys_stay_so_through_recovery_return_and_growth(seed):
    day = Day(3 + seed % 2, seed, hints=True, repairs=seed % 3 == 0)
    cluster, scheduler = day.cluster, day.scheduler

    def work(duration_ms):
        until_ms = scheduler.now_ms + duration_ms
        mix = replace(REGISTERS, operations=duration_ms // 25)
        workload = Workload(scheduler, day.rng, mix, day.machines, "quorum", 3, until_ms, cluster.history)
        workload.start()
        return workload

    work(2_000)
    day.wait(3_000)  # no acknowledged write is on its way to a survivor: that one could be lost
    lost = day.rng.sample(day.machines, 2)
    left = next(machine for machine in day.machines if machine not in lost)
    day.lose(*lost)
    workload = work(10_000)
    day.wait(1_000)
    day.recover(left, *lost)
    recovered_ms = scheduler.now_ms
    for machine in lost:
        machine.start()
    day.until(lambda: not any(machine.up for machine in lost))
    day.grow(left, *lost)
    day.wait(10_000)
    assert sum(each.outcome == "ok" and each.began_ms > recovered_ms for each in cluster.history.operations) > 100
    assert not [each for key in workload.typed_keys["call"] for each in check_register(key, cluster.history)]
