"""A cluster that holds data takes in members, and lets them go (T4)."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest
from tests.core.buckets import put, view
from tests.core.growing import add, settle
from tests.core.nodes import Cluster, Heard
from tests.core.rebalancing.moves import FORGETFUL, KEY, NEW, SLOT, Moves
from tests.core.replacing import FAST, LIVE, write

from ringwise.core.cluster.ring import slot_of
from ringwise.core.consistency import ALL, QUORUM, STRONG
from ringwise.core.data.keys import POSITION_BITS
from ringwise.core.errors import Refused
from ringwise.core.local.interface import NamesCallback
from ringwise.core.rebalancing import copy_search, scheduler, surplus_copies


def check(cluster: Cluster, count: int, value: bytes = b"v") -> None:
    for node in cluster.nodes:
        if node.replaced:
            continue
        heard = Heard()
        for i in range(count):
            node.get(b"key-%d" % i, QUORUM, heard, i)
        cluster.run()
        assert all(isinstance(record, bytes) and value in record for _, record in heard.outcomes.values())
    stores = {node.id: store for node, store in zip(cluster.nodes, cluster.stores, strict=True)}
    topology = next(node for node in cluster.nodes if not node.replaced).topology
    for i in range(count):
        key = b"key-%d" % i
        holders = {node for node, store in stores.items() if store.records.get(LIVE.row_key(key))}
        assert holders == set(topology.owners[slot_of(key)]), key


def test_a_new_member_takes_its_share_with_the_data() -> None:
    cluster = Cluster(config=FAST)
    write(cluster, cluster.nodes[0], 300)
    new = add(cluster)
    settle(cluster)
    assert new.name == "n4"
    owners = new.topology.owners
    assert sum(new.id in each for each in owners) == 12288
    check(cluster, 300)


def test_a_new_member_takes_a_page_at_once_however_many_buckets_it_has() -> None:
    cluster, batches = Cluster(config=FAST), []
    for number in range(1, 16):
        for key in (b"a", b"b", b"c", b"d", b"e"):
            put(cluster, view(cluster.nodes[0], str(number)), key, b"v")
    new = add(cluster)
    new.store.on_batch = lambda batch, _: batches.append(len(batch.keys))
    settle(cluster)
    assert min(batches) >= 15 and sum(batches) == len(new.store.records)


def test_new_owners_share_their_documents() -> None:
    cluster = Cluster(7, config=replace(FAST, step_pause_ms=300))
    write(cluster, first := cluster.nodes[0], 100)
    before = first.topology.epoch
    first.topology_requests.set_weight(cluster.nodes[-1].name, 0.1, lambda _document: None)
    settle(cluster)
    assert 5 <= first.topology.epoch - before < 2 + 6 * 3 // 2, "alone, each of six nodes needs three"
    check(cluster, 100)


def test_surplus_copies_wait_for_slots_that_are_copied_but_not_for_ever(monkeypatch):
    monkeypatch.setattr(surplus_copies, "SETTLE_MS", 0.0)
    monkeypatch.setattr(surplus_copies, "SETTLE_SPREAD_MS", 0.0)
    monkeypatch.setattr(copy_search, "PAGE_KEYS", 2)
    monkeypatch.setattr(surplus_copies, "POSTPONE_MS", 0.0)  # All slots go key by key.
    cluster = Cluster(config=FAST)
    write(cluster, cluster.nodes[0], 100)
    new = add(cluster)
    new.store.flush_taken = lambda: not any(new.id in each.serving for each in new.topology.sets)

    def deleted_after(ticks):
        for _ in range(ticks):
            cluster.pass_time(10)
            new.store.sync()
        return sum(not record for store in cluster.stores for record in store.records.values())

    while not deleted_after(1):
        assert cluster.now_ms < 10_000
    first = deleted_after(10)
    assert new.maintenance.bootstrap.active and first == deleted_after(10)
    monkeypatch.setattr(surplus_copies, "YIELD_MS", 0.0)
    for node in cluster.nodes:
        node.timers.wake_all()
    assert deleted_after(10) > first


def test_a_member_leaves_with_its_data() -> None:
    cluster = Cluster(4, config=FAST)
    write(cluster, cluster.nodes[0], 300)
    told: list[object] = []
    cluster.nodes[0].topology_requests.set_weight("n2", 0.0, told.append)
    settle(cluster)
    assert cluster.nodes[1].replaced is not None
    assert len(cluster.nodes[0].topology.members) == 3
    check_owned = cluster.nodes[0].topology.owners
    assert not any(cluster.nodes[1].id in each for each in check_owned)
    cluster.die(1)
    check(cluster, 300)


def test_a_member_that_waits_for_a_change_reads_the_routes_of_a_document_once(monkeypatch) -> None:
    cluster = Cluster(config=FAST)
    write(cluster, cluster.nodes[0], 1)
    looks = Counter()
    can_start = scheduler.can_start
    monkeypatch.setattr(
        scheduler, "can_start", lambda document, me: looks.update([(document.epoch, me)]) or can_start(document, me)
    )
    add(cluster)
    cluster.die(3)
    for _ in range(20):
        cluster.pass_time(100)
    assert len(looks) >= 3 and set(looks.values()) == {1}


@pytest.mark.long
def test_a_cluster_regroups_with_its_data() -> None:
    cluster = Cluster(8, config=FAST)
    node, told = cluster.nodes[3], []
    write(cluster, node, 300)
    node.topology_requests.regroup(told.append)
    node.topology_requests.set_pace(100_000, told.append)  # decided while a worker plans
    cluster.pass_time(100)
    assert any("try again" in str(each) for each in told if isinstance(each, Refused))
    node.topology_requests.regroup(told.append)
    cluster.pass_time(100)
    settle(cluster)
    assert len(set(map(frozenset, node.topology.document.owners()))) <= 24
    check(cluster, 300)
    node.topology_requests.regroup(told.append)
    cluster.pass_time(100)
    assert "already" in str(told[-1])
    cluster.die(1)
    node.topology_requests.regroup(told.append)
    assert "start or remove n2 first" in str(told[-1])


@pytest.mark.parametrize("damaged", ["new", "earlier"])
def test_a_new_owner_has_all_data_although_its_disk_or_that_of_the_earlier_owner_is_damaged(damaged: str) -> None:
    cluster = Moves(config=FORGETFUL)
    (a, b, c), (d, _) = cluster.owners, cluster.others
    cluster.split(a)
    assert cluster.write(b, NEW, STRONG)
    cluster.heal()
    cluster.stores[cluster.nodes.index(d if damaged == "new" else c)].fail_walks = True
    cluster.move(a, b, d)
    cluster.until(lambda: d.id in a.topology.serving[SLOT])
    cluster.split(a, d)
    assert cluster.shows(NEW, a)


def test_copies_in_a_damaged_place_are_left_out_and_reported() -> None:
    """The present owners have the data, and a member that cannot read its copies can still leave."""
    cluster = Moves()
    d = cluster.others[0]
    store = cluster.stores[cluster.nodes.index(d)]
    keys = [key for key in (b"key-%d" % i for i in range(50)) if not d.topology.stores(d.id, slot_of(key))]
    write(cluster, d, 50)
    for key in keys:
        row_key = LIVE.row_key(key)
        store.records[row_key] = next(other.records[row_key] for other in cluster.stores if row_key in other.records)
    names, damaged = store.names, slot_of(keys[0]) << POSITION_BITS

    def fail(bucket: bytes, start: int, end: int, limit: int, then: NamesCallback) -> bool:
        if bucket or not start <= damaged < end:
            return names(bucket, start, end, limit, then)
        then(None, start)
        return True

    store.names = fail  # type: ignore[method-assign]
    cluster.until(cluster.is_quiescent)
    assert [key for key in keys if store.records[LIVE.row_key(key)]] == keys[:1]
    assert "copies_unreadable" in {each.name for each in d.conditions.all()}


def test_two_lost_members_can_be_removed_at_once() -> None:
    """Of some slots, only one owner is left to copy from."""
    cluster = Moves()
    a, b, c = cluster.owners
    assert cluster.write(a, NEW, ALL)
    cluster.split(b, c)
    for lost in (b, c):
        a.topology_requests.remove(lost.name, lambda _: None)
    cluster.until(lambda: not {b.id, c.id} & a.topology.members.keys())
    cluster.until(lambda: not cluster.is_moving(a))
    assert {a.id, *(node.id for node in cluster.others)} == set(a.topology.owners[SLOT])
    assert cluster.shows(NEW, a, ALL)


def test_a_strong_read_through_the_one_that_leaves_of_two_owners_counts_its_vote():
    moves = Moves(4)
    stays, leaves, _ = moves.owners
    new = moves.others[0]
    moves.move(stays, leaves)
    moves.until(moves.is_quiescent)
    stays.put(KEY, NEW, ALL, heard := Heard(), 0)
    assert moves.is_acknowledged(heard)
    moves.copy(stays, new)
    moves.switch(new, leaves)
    assert leaves.topology.stores(leaves.id, SLOT) and moves.shows(NEW, leaves, STRONG)
