"""Follows the remedies of conditions that real processes show only on a bad disk, or after a bug."""

import pytest
from tests.core.nodes import Heard
from tests.core.rebalancing.moves import KEY, NEW, SLOT, Moves
from tests.core.replacing import LIVE, lose

from ringwise.admin.cluster_status import ClusterStatus, MemberStatus
from ringwise.admin.next_step import next_step
from ringwise.core.cluster.document_changes import ChangeRefused, join
from ringwise.core.cluster.losses import needs_recovery
from ringwise.core.cluster.ring import slot_of
from ringwise.core.consistency import ALL
from ringwise.core.data.keys import HINTS
from ringwise.core.data.record import alarms
from ringwise.core.local.interface import RowsUnreadable
from ringwise.core.local.late_writes import LATE
from ringwise.core.operations.table import Step
from ringwise.core.status_conditions import SEE_STATUS
from ringwise.core.topology_requests import LostMember

pytestmark = pytest.mark.long


@pytest.fixture
def cluster():
    cluster = Moves()
    assert cluster.write(cluster.owners[0], NEW, ALL)
    return cluster


def seen_by(node):
    """Returns the state of the cluster with the links and conditions of this node."""
    members = []
    for member in node.topology.members.values():
        is_up = member.id == node.id or node.is_up(member.id)
        own = {each.name: each.text for each in node.conditions.all() if member.id == node.id}
        members.append(MemberStatus(member.id.hex(), "", "", 0, is_up, answers=is_up, name=member.name, conditions=own))
    down = [bytes.fromhex(each.id) for each in members if each.is_down]
    is_stuck = needs_recovery(node.topology.document, down)
    return ClusterStatus("c", node.topology.epoch, True, 3, 0, 0, members, [], needs_recovery=is_stuck)


def remedy(cluster, node, name):
    for _ in range(600):
        if found := [each.remedy for each in node.conditions.all() if each.name == name]:
            return next_step(seen_by(node)).text if found[0] == SEE_STATUS else found[0]
        cluster.pass_time(100)
    raise AssertionError(f"{node.name} has {node.conditions.all()}")


def replace(cluster, node):
    """Returns the empty node, which is being filled."""
    number = cluster.nodes.index(node)
    cluster.die(number)
    assert isinstance(lose(cluster, cluster.nodes[0], node.name), LostMember)
    new = cluster.start_empty(number, node.member)
    new.store.sync_mode = "off"
    cluster.ask_to_join(new, cluster.nodes[number - 1])
    return new


def restart(cluster, node):
    node = cluster.restart(node, node.member.peer_port)
    cluster.heal()
    return node


def expect_healthy(cluster):
    def is_healthy():
        return cluster.is_quiescent() and not any(
            each.conditions.all() or each.topology.bootstrapping for each in cluster.nodes
        )

    for _ in range(1_000):
        if is_healthy():
            break
        cluster.pass_time(100)
    assert is_healthy(), [each.conditions.all() for each in cluster.nodes]
    assert cluster.shows(NEW, cluster.nodes[0], ALL)


def damage_a_record(_cluster, node):
    node.store.damaged.add(LIVE.row_key(KEY))
    node.get(KEY, ALL, Heard(), 0)
    node.store.loaded()
    return node


def damage_the_hints(cluster, node):
    node.store.fail_walks = True
    return restart(cluster, node)


def damage_a_late_write(cluster, node):
    key = LATE + bytes(8) + LIVE.row_key(KEY)
    node.store.damaged.add(HINTS.row_key(key))
    node.shared.late_writes.add(key)
    cluster.pass_time(10)
    node.store.loaded()
    return node


def damage_surplus_copies(cluster, node):
    names = node.store.names
    node.store.names = lambda bucket, start, end, limit, then: (
        names(bucket, start, end, limit, then) if bucket else then(None, start) or True
    )
    return restart(cluster, node)


@pytest.mark.parametrize(
    ("damage", "condition"),
    [
        (damage_a_record, "records_damaged"),
        (damage_the_hints, "hints_unreadable"),
        (damage_a_late_write, "hints_unreadable"),
        (damage_surplus_copies, "copies_unreadable"),
    ],
)
def test_a_node_with_a_bad_disk_is_replaced(cluster, damage, condition):
    node = damage(cluster, cluster.owners[0])
    assert "if it is bad, stop that member" in remedy(cluster, node, condition)
    replace(cluster, node)
    expect_healthy(cluster)


def test_a_node_with_an_old_directory_is_replaced(cluster, monkeypatch):
    monkeypatch.setitem(alarms, "dot_collision", 1)
    told = remedy(cluster, cluster.nodes[0], "dot_collisions")
    assert "how to replace it" in told and "restart" in told
    monkeypatch.setitem(alarms, "dot_collision", 0)  # each process has its own
    replace(cluster, cluster.owners[0])
    for node in list(cluster.nodes):
        restart(cluster, node)
    expect_healthy(cluster)


def test_a_restart_ends_the_note_of_a_bug(cluster, monkeypatch):
    node = cluster.owners[0]
    with monkeypatch.context() as patch:
        patch.setattr(Step, "run", lambda *_: 1 / 0)
        node.update(KEY, "increment", (b"1", 0), ALL, Heard(), 0)
        assert "restart" in remedy(cluster, node, "step_failed")
    restart(cluster, node)
    expect_healthy(cluster)


def test_a_donor_with_a_bad_disk_is_replaced_next(cluster):
    lost, donor, _ = cluster.owners
    donor.store.tree.ready[slot_of(KEY)] = False  # Otherwise an equal Merkle root could save the read.
    read_rows, damaged = donor.store.read_rows, slot_of(KEY)

    def unreadable():
        raise RowsUnreadable
        yield

    donor.store.read_rows = lambda slots, start: unreadable() if damaged in slots else read_rows(slots, start)
    new = replace(cluster, lost)
    assert (
        "check the disks of the other owners" in (told := remedy(cluster, new, "fill_unreadable")) and "restart" in told
    )
    for _ in range(1_000):
        if not any(each.topology.bootstrapping for each in cluster.nodes):
            break
        cluster.pass_time(100)
    replace(cluster, donor)
    restart(cluster, new)
    expect_healthy(cluster)


@pytest.mark.parametrize("is_back", [True, False])
def test_a_filling_node_gets_its_donor_back_or_goes_on_without(cluster, is_back):
    lost, donor, other = cluster.owners
    new = replace(cluster, lost)
    cluster.split(donor)
    told = remedy(cluster, new, "fill_waits")
    assert told.startswith(f"start {donor.name} on its own directory") and "run 'ringwise recover'" in told
    if is_back:
        cluster.heal()
    else:
        cluster.die(cluster.nodes.index(donor))
        other.topology_requests.recover([donor.name], lambda _: None)
        cluster.until(lambda: donor.id in other.topology.former)
    expect_healthy(cluster)


@pytest.mark.parametrize("way", ["start", "abort", "bad disk"])
def test_an_owner_that_cannot_give_up_its_slot(cluster, way):
    first, second, leaving = cluster.owners
    cluster.until(lambda: leaving.hints.ready)
    leaving.store.fail_walks = way == "bad disk"
    if way != "bad disk":
        cluster.split(second)
    cluster.move(first, second)
    told = remedy(cluster, leaving, "slots_wait")
    assert told.startswith("run 'ringwise abort', and then check" if way == "bad disk" else f"start {second.name} on")
    if way != "start":
        first.topology_requests.abort(lambda _: None)
        cluster.until(lambda: leaving.id in leaving.topology.owners[SLOT])
        cluster.pass_time(100)
        assert "slots_wait" not in [each.name for each in leaving.conditions.all()]
    cluster.heal()
    if way == "bad disk":
        replace(cluster, leaving)
    expect_healthy(cluster)


def wait_to_join(cluster, new, refusal):
    """Asks again and again, as `ringwise serve` does. Meanwhile the other disks become fast again."""
    cluster.ask_to_join(new, cluster.others[-1])
    assert refusal in new.paxos.refused.reason and new.paxos.refused.again
    for node in cluster.nodes:
        node.store.sync_mode = "off"
    for _ in range(200):
        if not new.topology.epoch:
            cluster.pass_time(500)
            cluster.ask_to_join(new, cluster.others[-1])
    assert new.id in new.topology.members
    expect_healthy(cluster)


def test_the_name_of_a_removed_member_is_free_after_the_moves(cluster):
    old, asked = cluster.die(cluster.nodes.index(cluster.owners[0])), cluster.others[-1]
    for node in cluster.nodes:
        node.store.sync_mode = "periodic"  # so no copying ends
    asked.topology_requests.remove(old.name, lambda _: None)
    cluster.until(lambda: old.id in asked.topology.former)
    with pytest.raises(ChangeRefused, match="start it on an empty directory"):
        join(asked.topology.document, old.member)
    wait_to_join(cluster, cluster.start_empty(0, old.member), "its slots still move: wait for them")


def test_an_empty_node_waits_until_no_slot_moves(cluster):
    first, _, third = cluster.owners
    arriving, asked = cluster.others
    cluster.die(cluster.nodes.index(third))
    arriving.store.sync_mode = "periodic"
    assert isinstance(lose(cluster, asked, third.name), LostMember)
    cluster.move(first, third, arriving)
    cluster.until(lambda: arriving.maintenance.bootstrap.active)
    wait_to_join(cluster, cluster.start_empty(0, third.member), "slots are moving to other members: wait for them")


def test_an_empty_node_waits_for_the_one_before(cluster):
    old, asked = cluster.die(cluster.nodes.index(cluster.owners[0])), cluster.others[-1]
    assert isinstance(lose(cluster, asked, old.name), LostMember)
    new = cluster.start_empty(0, old.member)
    cluster.ask_to_join(new, asked)
    second = cluster.owners[1]
    cluster.split(second)
    assert "of the owners of a slot, one is replaced at a time: wait for it" in str(lose(cluster, asked, second.name))
    cluster.heal()
    new.store.sync_mode = "off"
    expect_healthy(cluster)
    replace(cluster, second)
    expect_healthy(cluster)
