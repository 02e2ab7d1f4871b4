"""Tombstone collection (V8): all owners drop deleted and expired records, and no old value comes back."""

from __future__ import annotations

from functools import partial
from itertools import pairwise

import pytest
from sim.witness import removed_members
from tests.core.nodes import Cluster, Heard
from tests.core.outages import isolate, rejoin, settle
from tests.core.tombstones.deletions import (
    AFTER_MS,
    LIVE,
    ROW,
    TICK_MS,
    cluster_of,
    first_of,
    gone,
    held,
    idle,
    set_and_delete,
    until,
)

from ringwise.core.cluster.ring import slot_of
from ringwise.core.consistency import ALL, LINEARIZABLE, ONE, QUORUM
from ringwise.core.data.causal_context import Context
from ringwise.core.data.keys import BucketIncarnation, key_of
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.lifetime import NEVER
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import size_of
from ringwise.core.data.types.or_map import score_bytes
from ringwise.core.errors import Failure
from ringwise.core.node import Node
from ringwise.core.peers import messages
from ringwise.core.peers.messages import encode
from ringwise.core.replication.reads.read_repair import Repair
from ringwise.core.tombstones.pace import PAGE_NAMES_MIN
from ringwise.core.topology_requests import LostMember

MEGABYTE = 1 << 20


def test_a_tombstone_is_dropped_by_all_owners() -> None:
    cluster = cluster_of()
    set_and_delete(cluster)
    assert all(held(cluster))
    until(cluster, partial(gone, cluster))
    assert first_of(cluster).maintenance.tombstones.collected == 1
    assert not any(any(store.tree.roots) for store in cluster.stores)  # and from the Merkle trees


def test_a_tombstone_stays_if_an_owner_without_it_gets_the_old_value_after_the_check():
    cluster = cluster_of()
    old, first = set_and_delete(cluster), first_of(cluster)
    store = next(node.store for node in cluster.nodes if node is not first)
    store.put(slot_of(b"k"), ROW, store.records[ROW][:8], b"")
    until(cluster, lambda: cluster.of_type(messages.Quiesce))
    store.put(slot_of(b"k"), ROW, b"", old)
    until(cluster, lambda: first.maintenance.tombstones.rounds)
    assert old in held(cluster) and all(held(cluster))


def test_an_expired_value_is_dropped_too() -> None:
    cluster, heard = cluster_of(), Heard()
    expiry_ms = cluster.wall_ms + 1_000
    cluster.nodes[0].write(b"k", Write(b"v", expiry_ms=expiry_ms), QUORUM, heard, 0)
    cluster.run()
    idle(cluster, 50)
    assert all(held(cluster)) and cluster.wall_ms < expiry_ms + AFTER_MS
    until(cluster, partial(gone, cluster))
    assert cluster.wall_ms >= expiry_ms + AFTER_MS


def test_an_expired_value_stays_while_another_owner_has_its_persist() -> None:
    """This is why an expired value is kept until all its owners call it dead (V7)."""
    cluster, heard = cluster_of(), Heard()
    cluster.nodes[0].write(b"k", Write(b"v", expiry_ms=cluster.wall_ms + 1_000), ALL, heard, 0)
    cluster.run()
    away = cluster.nodes[2]
    isolate(cluster, away)
    away.update(b"k", "expire", (0, 0), ONE, heard, 1)  # PERSIST
    cluster.run()
    assert heard.outcomes[1][0] == "updated"
    idle(cluster)
    assert [reading.value_of(record, cluster.wall_ms) for record in held(cluster)] == [None, None, b"v"]
    rejoin(cluster, away)
    settle(cluster)
    assert [reading.value_of(record, cluster.wall_ms) for record in held(cluster)] == [b"v"] * 3


def test_an_empty_set_is_dropped_too() -> None:
    cluster, heard = cluster_of(), Heard()
    cluster.nodes[0].update(b"k", "set_add", (1000, b"a", b"b"), ALL, heard, 0)
    cluster.run()
    idle(cluster)
    assert all(held(cluster))
    cluster.nodes[1].update(b"k", "set_remove", (b"a", b"b"), ALL, heard, 1)
    cluster.run()
    until(cluster, partial(gone, cluster))


def test_a_visible_value_stays() -> None:
    cluster, heard = cluster_of(), Heard()
    cluster.nodes[0].put(b"plain", b"v", QUORUM, heard, 0)
    cluster.nodes[0].write(b"typed", Write(b"v", content_type="text/plain"), QUORUM, heard, 1)
    cluster.nodes[0].write(b"later", Write(b"v", expiry_ms=cluster.wall_ms + 3_600_000), QUORUM, heard, 2)
    cluster.nodes[0].update(b"number", "increment", (b"1", 0), QUORUM, heard, 3)
    cluster.run()
    idle(cluster)
    assert all(all(held(cluster, key)) for key in (b"plain", b"typed", b"later", b"number"))


def test_the_record_of_a_session_stays() -> None:
    """V9: otherwise, an RW.INCR that is sent again would count again."""
    cluster, heard = cluster_of(), Heard()
    cluster.nodes[0].update(b"k", "increment_once", (1, b"me", 1), ALL, heard, 0)
    cluster.run()
    cluster.nodes[0].update(b"k", "delete", (), ALL, heard, 1)
    cluster.run()
    idle(cluster)
    assert all(held(cluster))


def test_a_member_that_is_away_is_waited_for_and_named() -> None:
    cluster = cluster_of(4)
    set_and_delete(cluster)
    owners = cluster.nodes[0].topology.owners[slot_of(b"k")]
    other = next(node for node in cluster.nodes if node.id not in owners)
    isolate(cluster, other)
    idle(cluster)
    first = first_of(cluster)
    assert sum(map(bool, held(cluster))) == 3
    assert first.maintenance.tombstones.waits_for == [other.id] and first.maintenance.tombstones.waiting == 1
    rejoin(cluster, other)
    until(cluster, partial(gone, cluster))
    assert first.maintenance.tombstones.waits_for == []
    until(cluster, lambda: not first.maintenance.tombstones.waiting)


def test_a_lost_member_that_came_back_does_not_delay_collection() -> None:
    cluster = cluster_of(4)
    other = cluster.nodes[3]
    isolate(cluster, other)
    idle(cluster)
    answers: list[LostMember | Failure] = []
    cluster.nodes[0].topology_requests.replace("n4", answers.append)
    until(cluster, lambda: bool(answers))
    assert isinstance(answers[0], LostMember)
    rejoin(cluster, other)
    idle(cluster)
    set_and_delete(cluster)
    until(cluster, partial(gone, cluster))


def test_an_owner_that_missed_the_delete_keeps_the_tombstone_everywhere() -> None:
    cluster, heard = cluster_of(), Heard()
    cluster.nodes[0].put(b"k", b"v", ALL, heard, 0)
    cluster.run()
    third = cluster.nodes[2]
    isolate(cluster, third)
    cluster.nodes[0].update(b"k", "delete", (), QUORUM, heard, 1)
    cluster.run()
    cluster.nodes[0].hints._owners.clear()  # the hint is lost: nobody knows of it any more
    cluster.nodes[0].hints.waiting = 0
    cluster.nodes[1].hints._owners.clear()
    cluster.nodes[1].hints.waiting = 0
    rejoin(cluster, third)
    idle(cluster)
    assert all(held(cluster)), "one owner holds the value: the tombstone must outlive it"
    for node in cluster.nodes:
        node.maintenance.repair.begin()
    until(cluster, partial(gone, cluster))


def test_a_tombstone_that_one_disk_has_not_got_yet_stays() -> None:
    cluster = cluster_of()
    set_and_delete(cluster)
    for _ in range(200):
        for store in cluster.stores[:2]:
            store.sync()
        cluster.pass_time(TICK_MS)
    assert all(held(cluster)), "the third could wake up without it"
    until(cluster, partial(gone, cluster))


def test_a_read_that_saw_the_value_is_waited_for() -> None:
    """Its read repair would bring the value back."""
    cluster, heard = cluster_of(4), Heard()
    owners = cluster.nodes[0].topology.owners[slot_of(b"k")]
    reader = next(node for node in cluster.nodes if node.id not in owners)
    before = set_and_delete(cluster)
    reader.writes.repairs.send(
        Repair(slot_of(b"k"), ROW, before, 1, heard, 5)
    )  # as a read that has just come to its end
    reader.end_turn()
    wires = {owner: list(cluster.links[reader.id, owner].wire) for owner in owners}
    for owner in owners:
        cluster.links[reader.id, owner].wire.clear()  # long on its way
    assert all(wires.values())
    for _ in range(90):  # 1.8 s: a request is not given up before two
        for store in cluster.stores:
            store.sync()
        cluster.pass_time(TICK_MS)
    assert sum(map(bool, held(cluster))) == 3
    until(cluster, partial(gone, cluster))
    for owner in owners:  # and when it comes after all, it is refused: nobody waits for it
        cluster.links[reader.id, owner].wire.extend(wires[owner])
    idle(cluster, 5)
    assert gone(cluster)


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_forward_that_was_given_up_is_refused(is_lost: bool) -> None:
    cluster, heard = cluster_of(4), Heard()
    owners = cluster.nodes[0].topology.owners[slot_of(b"k")]
    taker = next(node for node in cluster.nodes if node.id not in owners)
    taker.put(b"k", b"old", QUORUM, heard, 0)
    taker.end_turn()
    target = next(owner for owner in owners if cluster.links[taker.id, owner].wire)
    frames = list(cluster.links[taker.id, target].wire)
    if is_lost:
        cluster.links[taker.id, target].wire.clear()
    taker.begin(cluster.wall_ms, cluster.now_ms)
    until(cluster, lambda: bool(heard.outcomes))
    assert heard.outcomes[0][0] == ("failed" if is_lost else "stored")
    cluster.nodes[0].update(b"k", "delete", (), ALL, heard, 1)
    cluster.run()
    until(cluster, partial(gone, cluster))
    owner = cluster.by_id[target]
    link = cluster.back[taker.id, target]
    for message in cluster.links[taker.id, target].read(b"".join(frames)):
        if isinstance(message, messages.Forward):
            owner.routing.forward_receiver._senders.clear()
            owner.receive(link, message)
    idle(cluster, 5)
    assert gone(cluster)


def test_a_member_that_comes_back_with_a_slower_clock_gets_the_time() -> None:
    """Otherwise, its frames would be refused as frames from before the collection."""
    cluster, heard = cluster_of(), Heard()
    set_and_delete(cluster)
    until(cluster, partial(gone, cluster))
    first = first_of(cluster)
    back = next(node for node in cluster.nodes if node is not first)
    cluster.wall_ms -= 5_000  # of all, but only the others remember the time before
    for _ in range(3):  # They find out that all clocks were set.
        cluster.pass_time(10)
    back.clock.last = 0
    for node in cluster.nodes:
        node.begin(cluster.wall_ms, cluster.now_ms)
    assert back.clock.last < first.clock.floor
    back.put(b"k", b"refused", ALL, heard, 0)
    cluster.run()
    assert heard.outcomes[0][0] == "failed"
    assert back.membership.handshake.check_hello(first.membership.handshake.hello()) is None
    back.put(b"k", b"again", ALL, heard, 1)
    cluster.run()
    assert heard.outcomes[1][0] == "stored"


def test_a_key_that_is_written_again_meanwhile_stays() -> None:
    cluster, heard = cluster_of(), Heard()
    set_and_delete(cluster)
    first = first_of(cluster)
    until(cluster, lambda: first.maintenance.tombstones.running)
    first.put(b"k", b"again", QUORUM, heard, 0)
    cluster.run()
    idle(cluster)
    assert {reading.value_of(record, cluster.wall_ms) for record in held(cluster)} == {b"again"}


def test_a_key_is_deleted_written_and_deleted_again() -> None:
    cluster, heard = cluster_of(), Heard()
    for turn in range(5):
        set_and_delete(cluster)
        until(cluster, partial(gone, cluster))
        cluster.nodes[turn % 3].get(b"k", QUORUM, heard, turn)
        cluster.run()
        assert heard.outcomes[turn] == ("found", b"")


def test_an_old_context_does_no_harm() -> None:
    """V2: the context has counters of the node, which does not use them again."""
    cluster, heard = cluster_of(), Heard()
    before = set_and_delete(cluster)
    context = versions.context_of(before)
    until(cluster, partial(gone, cluster))
    first_of(cluster).write(b"k", Write(b"new", context=context), QUORUM, heard, 0)
    cluster.run()
    assert reading.value_of(versions.merge(held(cluster)[0], before), cluster.wall_ms) == b"new"


def test_a_dot_is_not_issued_again_though_a_client_names_a_smaller_one() -> None:
    """V2: the record with the last counter of an actor was dropped, and an old context names a smaller one. Found by seed 7."""
    cluster, heard = cluster_of(), Heard()
    first, second = cluster.nodes[:2]
    first.put(b"k", b"1", ALL, heard, 0)
    cluster.run()
    early = versions.context_of(held(cluster)[0])
    first.put(b"k", b"2", ALL, heard, 1)
    cluster.run()
    first.update(b"k", "delete", (), ALL, heard, 2)
    cluster.run()
    issued = versions.context_of(held(cluster)[0]).vector
    until(cluster, partial(gone, cluster))
    second.write(b"k", Write(b"3", context=early), ALL, heard, 3)
    cluster.run()
    for index, value in ((4, b"4"), (5, b"5")):
        first.put(b"k", value, ALL, heard, index)
        cluster.run()
        version = versions.newest(held(cluster)[0])
        assert version is not None and version.value == value
        assert (version.actor, version.counter) not in [
            (actor, n) for actor, last in issued for n in range(1, last + 1)
        ]


def test_a_fallback_node_issues_no_dot_twice() -> None:
    """The same for a copy that was dropped together with its hint."""
    cluster, heard = cluster_of(4), Heard()
    owners = cluster.nodes[0].topology.owners[slot_of(b"k")]
    stand_in = next(node for node in cluster.nodes if node.id not in owners)
    for owner in owners:
        cluster.cut(stand_in, cluster.by_id[owner])
    stand_in.write(b"k", Write(b"1"), ONE, heard, 0)
    stand_in.write(b"k", Write(b"2"), ONE, heard, 1)
    cluster.run()
    copy = cluster.stores[cluster.nodes.index(stand_in)].records[ROW]
    (actor, counter) = versions.context_of(copy).vector[0]
    assert counter == 2
    rejoin(cluster, stand_in)
    settle(cluster)
    assert not cluster.stores[cluster.nodes.index(stand_in)].records[ROW]
    assert versions.context_of(stand_in.shared.dots.write(b"", Write(b"3"), 1)).vector[0][0] != actor
    less = Context([(actor, 1)], [])
    other = cluster.by_id[owners[0]].shared.dots.write(b"", Write(b"3", context=less), 1)
    fresh = versions.newest(stand_in.shared.dots.put(other, b"4", 2))
    assert fresh is not None and fresh.actor != actor


def test_a_record_that_one_owner_has_not_dropped_is_collected_again() -> None:
    cluster = cluster_of()
    set_and_delete(cluster)
    first = first_of(cluster)
    other = next(node for node in cluster.nodes if node is not first)
    cluster.taps[messages.DropTombstones] = lambda to, message: None if to is other else message
    until(cluster, lambda: cluster.of_type(messages.DropTombstones))
    cluster.taps.clear()
    until(cluster, partial(gone, cluster), 1500)


def test_a_question_of_another_epoch_is_refused() -> None:
    cluster = cluster_of()
    set_and_delete(cluster)
    first, second, _ = cluster.nodes
    link = cluster.links[first.id, second.id]
    digest = held(cluster)[0][:8]
    for message in (
        messages.CheckTombstones(1, first.topology.epoch - 1, [ROW], digest),
        messages.Quiesce(2, first.topology.epoch - 1, 1),
        messages.DropTombstones(3, first.topology.epoch - 1, 1, [ROW], digest),
    ):
        first.peers.post(link, encode(message))
    cluster.run()
    assert all(held(cluster))
    assert not second.clock.floor


def test_a_damaged_question_is_refused() -> None:
    cluster = cluster_of()
    first, second, _ = cluster.nodes
    link = cluster.links[first.id, second.id]
    for row_keys, digests in (([], b""), ([ROW], b"short"), ([ROW, ROW], b"12345678")):
        first.peers.post(link, encode(messages.DropTombstones(3, first.topology.epoch, 1, row_keys, digests)))
        first.peers.post(link, encode(messages.CheckTombstones(4, first.topology.epoch, row_keys, digests)))
    cluster.run()
    assert not second.clock.floor and key_of(ROW) == b"k"


def test_a_tombstone_on_disk_is_dropped() -> None:
    cluster = cluster_of()
    set_and_delete(cluster)
    first = first_of(cluster)
    for node, store in zip(cluster.nodes, cluster.stores, strict=True):
        if node is not first:
            store.cold.add(ROW)
    for _ in range(500):
        for store in cluster.stores:
            store.sync()
            store.loaded()
        cluster.pass_time(TICK_MS)
        if gone(cluster):
            break
    assert gone(cluster)


@pytest.mark.found_a_bug  # seed 12100079 of --mixed
def test_each_phase_loads_a_tombstone_once_however_small_the_cache_is() -> None:
    cluster, keys, loads = cluster_of(), [b"{k}%d" % number for number in range(20)], []
    for key in keys:
        set_and_delete(cluster, key)
    rows = {*map(LIVE.row_key, keys)}
    store = next(each.store for each in cluster.nodes if each is not first_of(cluster))
    store.cold |= rows

    def load_into_room_for_one() -> bool:
        if store.waiting:
            row_key, then = store.waiting.pop(0)
            loads.append(row_key)
            store.cold = rows - {row_key}
            then()
        return all(gone(cluster, key) for key in keys)

    until(cluster, load_into_room_for_one)
    assert len(loads) <= 3 * len(keys)


def test_a_flush_ends_the_collection_of_old_records() -> None:
    cluster = cluster_of()
    set_and_delete(cluster)
    first = first_of(cluster)
    until(cluster, lambda: cluster.of_type(messages.Quiesce))
    assert first.maintenance.tombstones.running
    told: list[object] = []
    cluster.nodes[0].flush(told.append)
    until(cluster, lambda: bool(told))
    idle(cluster)
    assert not first.maintenance.tombstones.running
    set_and_delete(cluster)
    fresh = BucketIncarnation(0, 2).row_key(b"k")
    until(cluster, lambda: not any(store.records.get(fresh) for store in cluster.stores))


@pytest.mark.parametrize(
    ("is_behind", "is_away", "pause_ms"), [(False, False, 100), (True, False, 0), (True, True, 0), (False, True, 100)]
)
def test_the_index_is_read_at_once_only_while_records_are_due(is_behind, is_away, pause_ms):
    cluster = cluster_of()
    node, asked = cluster.nodes[0], []
    if is_away:
        cluster.cut(node, cluster.nodes[1])

    def due(question, then):
        asked.append(cluster.now_ms)
        then([], 1, question.until_ms - 7_000 if is_behind else NEVER)

    node.store.due = due
    while len(asked) < 4:
        cluster.pass_time(2.0)
    assert all(pause_ms <= later - earlier <= pause_ms + 2 for earlier, later in pairwise(asked))
    assert node.maintenance.tombstones.behind_ms == 7_000 * is_behind


def test_a_node_with_long_turns_collects_as_fast_as_it_writes():
    """It stores 1,500 writes between two ticks, and is the first owner of a third of them."""
    cluster = cluster_of()
    collector = expired(cluster, 20_000)
    for _ in range(20_000 // 500 + 35):  # the last round takes some ticks more
        cluster.stores[0].written += 1_500
        for store in cluster.stores:
            store.sync()
        cluster.pass_time(100)
    assert collector.collected == 20_000


@pytest.mark.parametrize("sync_ms", [100, 1_500])
@pytest.mark.parametrize("owners", [1, 2, 3])
def test_a_backlog_is_collected_as_fast_as_keys_are_written_in_rounds_that_do_not_grow(monkeypatch, owners, sync_ms):
    """The owners have to read a round again in each phase if it does not fit into their memory."""
    monkeypatch.setattr("ringwise.core.tombstones.search.ROUND_KEYS_MIN", 100)
    monkeypatch.setattr("ringwise.core.tombstones.round.PHASE_KEYS", 50)
    monkeypatch.setattr("ringwise.core.tombstones.pace.PAGE_NAMES_MIN", 1)
    cluster = cluster_of(owners)
    collector, ends = expired(cluster, 15_000), []
    for ms in range(0, 60_000, 100):
        cluster.stores[0].written += 10 * owners  # so it is the first owner of 100 keys a second
        cluster.nodes[0].write(b"living", Write(b"v"), ONE, Heard(), 0)  # so the checks have to wait for a sync
        for store in cluster.stores if ms % sync_ms == 0 else ():
            store.sync()
        cluster.pass_time(100)
        if collector.rounds > len(ends):
            ends.append((ms, collector.collected))
    assert 1_000 * (ends[-1][1] - ends[2][1]) / (ends[-1][0] - ends[2][0]) >= 100
    assert max(after - before for (_, before), (_, after) in pairwise(ends)) < 1_000 + sync_ms


def test_many_tombstones_are_collected_in_few_rounds() -> None:
    cluster, heard = cluster_of(), Heard()
    keys = [b"key:%d" % i for i in range(2000)]
    for i, key in enumerate(keys):
        cluster.nodes[i % 3].write(key, Write(b"v", expiry_ms=cluster.wall_ms + 1), ONE, heard, i)
    cluster.run()
    until(cluster, lambda: not any(any(store.records.values()) for store in cluster.stores))
    assert sum(node.maintenance.tombstones.collected for node in cluster.nodes) == len(keys)
    assert all(node.maintenance.tombstones.rounds <= 20 for node in cluster.nodes)


def expired(cluster, count):
    """Puts so many dead records on all nodes, in slots of the first one. Returns its collector."""
    node, heard = cluster.nodes[0], Heard()
    tag = next(tag for tag in (b"%d" % i for i in range(99)) if first_of(cluster, tag) is node)
    node.write(tag, Write(b"v", expiry_ms=cluster.wall_ms + 1), ALL, heard, 0)
    cluster.run()
    row_keys = [LIVE.row_key(b"{%b}%d" % (tag, i)) for i in range(count)]
    for store, record in zip(cluster.stores, held(cluster, tag), strict=True):
        store.records = dict.fromkeys(row_keys, record)

    left = row_keys.copy()

    def due(question, then):
        rows = [(row_key, node.store.records[row_key]) for row_key in left[: question.limit]]
        page = [(row_key, record[:8]) for row_key, record in rows if question.accepts(record)]
        del left[: len(page)]
        then(page, len(page), question.until_ms if page else NEVER)

    node.store.due = due
    for store in cluster.stores[1:]:
        store.due = lambda *_: None
    return node.maintenance.tombstones


@pytest.mark.parametrize(("writes_per_s", "least", "most"), [(20, 100, 1_100), (4_000, 3_000, 3_000)])
def test_writes_pay_for_the_collection(writes_per_s, least, most):
    cluster = cluster_of()
    collector = expired(cluster, 3_000)
    for _ in range(120):
        cluster.stores[0].written += writes_per_s // 20
        for store in cluster.stores:
            store.sync()
        cluster.pass_time(50)
    assert least <= collector.collected <= most


@pytest.mark.parametrize(("load", "least", "most"), [(0.1, 3_000, 3_000), (0.9, 100, 1_100)])
def test_a_node_that_serves_reads_collects_in_the_time_that_they_leave(load, least, most):
    cluster = cluster_of()
    collector = expired(cluster, 3_000)
    for _ in range(600):
        cluster.nodes[0].shared.requests += 1
        cluster.stores[0].budget.note_load(10 * load, 10)
        for store in cluster.stores:
            store.sync()
        cluster.pass_time(10)
    assert least <= collector.collected <= most


def test_removals_do_not_count_as_writes():
    cluster = cluster_of()
    for change in 5_000, -1_000, 1_000:
        cluster.stores[0].written += change
        cluster.nodes[0].timers.wake_all()
        cluster.pass_time(10)
    assert cluster.nodes[0].maintenance.tombstones._pace.portion == PAGE_NAMES_MIN


def test_records_that_were_found_under_another_epoch_are_not_collected():
    """Their slot may have other owners by now."""
    cluster = cluster_of()
    collector = expired(cluster, 1)
    until(cluster, lambda: collector._search.found.records)
    cluster.stores[0].due = lambda *_: None
    told = []
    cluster.nodes[0].select("1").flush(told.append)
    idle(cluster)
    assert told == [None] and not collector.collected


def test_retired_key_epochs_do_not_pile_up(monkeypatch):
    monkeypatch.setattr("ringwise.core.local.eviction.RETIRED_BYTES_MAX", 0)
    cluster = cluster_of()
    dots = cluster.nodes[0].shared.dots
    prefix = dots.prefix
    set_and_delete(cluster)
    until(cluster, lambda: dots.prefix != prefix)
    assert not dots.retired


def change_scores(cluster: Cluster, node: Node, operation: str, *arguments: bytes | int) -> None:
    heard = Heard()
    node.update(b"k", operation, arguments, QUORUM, heard, 0)
    cluster.run()
    assert heard.outcomes[0][0] == "updated"


def increment(cluster: Cluster, node: Node, member: bytes) -> None:
    change_scores(cluster, node, "score_increment", MEGABYTE, 0, member, score_bytes(1.0))


@pytest.mark.parametrize("count", [3, 200], ids=["small", "large"])
def test_the_rest_of_removed_members_is_dropped(count: int) -> None:
    """A leaderboard that loses as many members as it gains keeps its size."""
    cluster = cluster_of()
    a, b, _ = cluster.nodes
    for number in range(count):
        increment(cluster, a, b"stays %d" % number)
    idle(cluster, 10)
    before = size_of(held(cluster)[0])
    for number in range(20):
        increment(cluster, a, b"m%d" % number)
        increment(cluster, b, b"m%d" % number)
        change_scores(cluster, b, "score_remove", b"m%d" % number)
    assert size_of(held(cluster)[0]) > before + 800
    until(cluster, lambda: all(size_of(record) < before + 200 for record in held(cluster)))
    assert all(len(reading.scores(record, cluster.wall_ms) or ()) == count for record in held(cluster))
    assert len({record[:8] for record in held(cluster)}) == 1
    increment(cluster, b, b"m1")
    assert (reading.scores(held(cluster)[0], cluster.wall_ms) or {})[b"m1"] == 1.0


def test_the_rest_of_a_removed_member_waits_for_an_owner_that_is_away() -> None:
    """It may have an increment from before the removal, which must not count again."""
    cluster = cluster_of()
    a, _, c = cluster.nodes
    increment(cluster, a, b"m")
    increment(cluster, a, b"n")
    isolate(cluster, c)
    increment(cluster, a, b"m")
    change_scores(cluster, a, "score_remove", b"m")
    idle(cluster)
    assert removed_members(held(cluster)[0], cluster.wall_ms) == [b"m"]
    rejoin(cluster, c)
    until(cluster, lambda: not any(removed_members(record, cluster.wall_ms) for record in held(cluster)))
    assert [set(reading.scores(record, cluster.wall_ms) or ()) for record in held(cluster)] == [{b"n"}] * 3


def test_a_node_is_quiescent_when_its_deletions_are_on_the_disk() -> None:
    """Otherwise a power failure would bring back a copy that it has handed over."""
    cluster, heard = cluster_of(), Heard()
    node, store = cluster.nodes[0], cluster.stores[0]
    until(cluster, lambda: node.maintenance.surplus_copies.is_quiescent)
    node.put(b"k", b"v", ALL, heard, 0)
    cluster.run()
    answers: list[bool] = []
    store.sync_soon = lambda: None  # type: ignore[method-assign]  # the disk is slow
    node.maintenance.rebalancing._when_quiescent(lambda: answers.append(True))
    for _ in range(10):
        cluster.pass_time(TICK_MS)
    assert store.synced < store.log_offset and not answers
    until(cluster, lambda: bool(answers))


def test_a_node_that_is_long_in_becoming_quiescent_keeps_one_question_of_each_member():
    """Members give their rounds up and ask again, and each question that is kept costs time in every turn."""
    cluster, answers = cluster_of(), []
    for number in range(3):
        cluster.nodes[0].maintenance.barrier.ask(partial(answers.append, number), cluster.nodes[1].id)
        cluster.pass_time(0)
    until(cluster, lambda: bool(answers))
    assert answers == [2]


@pytest.mark.parametrize("fields", [1, 200])
def test_nothing_is_left_of_the_removed_fields_of_a_linearizable_key(fields):
    """A queue may live for years."""
    cluster = cluster_of()

    def update(operation, *arguments):
        cluster.nodes[0].update(b"k", operation, arguments, LINEARIZABLE, heard := Heard(), 0)
        until(cluster, lambda: heard.outcomes)

    def versions_held():
        return max(len(versions.living_versions(record)) for record in held(cluster))

    update("hash_set", 1 << 20, *(b"%d" % (number // 2) for number in range(2 * fields)))
    for number in range(20):
        update("hash_increment", 1 << 20, b"job-%d" % number, b"1", 0)
        update("hash_remove", b"job-%d" % number)
    until(cluster, lambda: versions_held() <= fields + 1, ticks=3000)
    assert {len(reading.fields(record, cluster.wall_ms)) for record in held(cluster)} == {fields}


@pytest.mark.parametrize("level", [ONE, QUORUM])
def test_a_write_stays_while_the_register_of_its_key_is_collected(level):
    """One owner has dropped the deleted register and takes an ordinary write; the others still have it."""
    cluster = cluster_of()
    first = first_of(cluster)
    for operation, arguments in (("put", (b"old", b"", 0, 0)), ("delete", ())):
        first.update(b"k", operation, arguments, LINEARIZABLE, Heard(), 0)
        cluster.run()
    deliver, heard, writers = cluster.deliver, Heard(), []

    def write_at_the_first_drop():
        records = held(cluster)
        if not writers and any(records) and not all(records):
            writers.append(node := cluster.nodes[records.index(b"")])
            node.put(b"k", b"new", level, heard, 0)
            node.end_turn()
        return deliver()

    cluster.deliver = write_at_the_first_drop
    until(cluster, lambda: heard.outcomes, ticks=3000)
    idle(cluster)
    first.get(b"k", LINEARIZABLE, heard, 1)
    until(cluster, lambda: 1 in heard.outcomes)
    assert heard.outcomes[0][0] == "stored" and reading.value_of(heard.outcomes[1][1], cluster.wall_ms) == b"new"


def test_owners_refuse_given_up_frames_from_the_second_check_on():
    cluster = cluster_of()
    set_and_delete(cluster)
    cluster.taps[messages.CheckReply] = lambda _to, reply: None if cluster.of_type(messages.Quiesce) else reply
    until(cluster, lambda: len(cluster.of_type(messages.CheckReply)) == 4)
    assert {node.clock.floor for node in cluster.nodes} == {cluster.of_type(messages.Quiesce)[0].message.stamp}


def test_a_key_that_is_written_after_the_last_check_stays():
    cluster = cluster_of()
    set_and_delete(cluster)
    first = first_of(cluster)
    until(cluster, lambda: len(cluster.of_type(messages.CheckReply)) == 4)
    first.put(b"k", b"again", ALL, Heard(), 0)
    cluster.run()
    assert not cluster.of_type(messages.DropTombstones)
    until(cluster, lambda: first.maintenance.tombstones.rounds)
    assert cluster.of_type(messages.DropTombstones)
    assert {reading.value_of(record, cluster.wall_ms) for record in held(cluster)} == {b"again"}
