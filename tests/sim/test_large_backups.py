"""Collections in pages through a backup and a restore (S8, S10)."""

import random
from functools import partial, reduce

import pytest
from sim import backups
from sim.scenario import Scenario
from sim.simulator import Simulation
from sim.small_ring import small_ring
from sim.small_trees import small_trees
from tests.sim.day import KEYS, Day

from ringwise.core.cluster.restoring import end_restore
from ringwise.core.data.collections.head import collection_in
from ringwise.core.data.collections.indexed_collection import IndexedCollection, indexed_if_large
from ringwise.core.data.collections.pages import hash_of
from ringwise.core.data.keys import key_of
from ringwise.core.data.merging.copies import copy_merge
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.record import encoded
from ringwise.core.data.types.or_map import SORTED
from ringwise.core.transfer.task_notes import decode_notes
from ringwise.storage.backups import joined_copies, tasks
from ringwise.storage.backups.backup import Backup
from ringwise.storage.backups.reader import records_in
from ringwise.storage.errors import DataLost

NAMES = range(150)
PAIRS = [word for name in NAMES for word in (name, name)]


@pytest.fixture
def day(monkeypatch):
    monkeypatch.setattr(tasks, "BATCH_BYTES", 3_000)
    monkeypatch.setattr(joined_copies, "MEMORY_BYTES_MAX", 1)
    with small_ring(), small_trees(500):
        day = Day()
        for words in (
            ("SADD", "set", *NAMES),
            ("HSET", "hash", *PAIRS),
            ("HINCRBY", "hash", 1, 1),
            ("HDEL", "hash", 1),
            ("HEXPIRE", "hash", 9000, "FIELDS", 2, 2, 3),
            ("ZADD", "zset", *PAIRS),
            ("RPUSH", "list", *NAMES),
            ("EXPIRE", "list", 9000),
            *[("XADD", "stream", "*", "f", "v")] * 20,
            ("XGROUP", "CREATE", "stream", "g", 0),
            ("XREADGROUP", "GROUP", "g", "c", "COUNT", 5, "STREAMS", "stream", ">"),
            ("RW.AT", "linearizable", "HSET", "register", *PAIRS),
            ("HSET", "register", 1, "again"),
        ):
            assert not isinstance(reply := day.call(day.machines[0], *words), Exception), reply
        day.wait(100)
        yield day


def snapshot_of(day, machine):
    node = machine.node
    make = partial(backups.MediumSnapshot, machine.medium, node.id, node.topology.document)
    return day.ask(machine, partial(node.store.checkpoint, make))


def diverge(day):
    day.cut_off(day.machines[0])
    for side, machine in enumerate(day.machines[:2]):
        for words in (
            ("SREM", "set", *NAMES[side::3]),
            ("HDEL", "hash", 10 + side),
            ("ZREM", "zset", *NAMES[side::3]),
            ("ZINCRBY", "zset", 500, 2),
            ("RPUSH", "list", *NAMES),
            ("XADD", "stream", "*", "side", side),
            (["HSET", "ZADD"][side], "two types", *PAIRS),
        ):
            assert not isinstance(reply := day.call(machine, "RW.AT", "one", *words), Exception), reply
    assert day.call(day.machines[1], "HSET", "register", "last", 1) == 1


def move_to_a_new_cluster(day, seed):
    new = Simulation(0, Scenario(nodes=4, witnessed=False), random.Random(seed))
    new.cluster.scheduler.run(day.scheduler.now_ms)
    new.form()
    day.cluster, day.scheduler = new.cluster, new.cluster.scheduler
    return new


def load_twice(backup, cluster):
    backups.load(backup, cluster)
    for node in cluster.nodes:
        cluster.ask(cluster.machine(node.name), partial(node.transfer.restore.forget_tasks, backups.NAME))
    backups.load(backup, cluster)


@pytest.mark.parametrize("load", [backups.load, load_twice])
def test_copies_that_differ_are_joined_and_restored_without_being_read_whole(day, monkeypatch, load):
    diverge(day)
    backup, copies = Backup([snapshot_of(day, machine) for machine in day.machines]), {}
    for snapshot in backup.snapshots.values():
        for key, _, _, record in snapshot.rows():
            copies.setdefault(key, []).append(encoded(record))
    new = move_to_a_new_cluster(day, 1)
    with monkeypatch.context() as patch:
        patch.setattr(IndexedCollection, "versions", lambda _: pytest.fail("a collection is read whole"))
        load(backup, new.cluster)
    day.wait(100)
    day.lose(*new.cluster.machines)
    for machine in new.cluster.machines:
        machine.start()
    found = []
    for machine in new.cluster.machines:
        for key, _, row_key, record in snapshot_of(day, machine).rows():
            if state := collection_in(record):
                assert encoded(record) == encoded(reduce(copy_merge, copies[key]))
                anew = collection_in(indexed_if_large(encoded(record)))
                if sorted_set := anew.by_type.get(SORTED.entry):
                    sorted_set.in_order()
                assert all(hash_of(a.root) == hash_of(b.root) for a, b in zip(state.trees, anew.trees, strict=True))
                assert state.totals.first_expiry_ms == anew.totals.first_expiry_ms
                assert state.totals.last_expiry_ms == anew.totals.last_expiry_ms
                found.append((key_of(row_key).decode(), is_linearizable(record), len(state.trees)))
    trees = {"set": 2, "hash": 3, "zset": 3, "list": 2, "stream": 3, "register": 2, "two types": 6}
    assert sorted(found) == sorted(3 * [(key, key == "register", count) for key, count in trees.items()])


@pytest.mark.parametrize("seed", range(3))
def test_power_cuts_at_any_stage_lose_nothing_and_each_run_goes_on(day, monkeypatch, seed):
    """A run ends at a random request, some time after which random owners are killed or lose their power."""
    assert day.call(day.machines[0], "SET", "session", 1, "EX", 9000) == b"OK"
    diverge(day)
    assert day.call(day.machines[1], "DEL", *KEYS[:9]) == 9  # The snapshot of the node that is cut off still has them.
    backup = Backup([snapshot_of(day, machine) for machine in day.machines])
    saved = [(slot, row_key, encoded(record)) for slot, row_key, record in records_in(backup)]
    monkeypatch.setattr(tasks, "TASK_RECORDS", 40)
    all_tasks = tasks.tasks_of(backup, 0, 0)
    cluster = move_to_a_new_cluster(day, seed).cluster
    rng = random.Random(seed)
    backups.load(backup, cluster, [])
    counts = []
    while requests := list(backups.requests_of(backup, cluster, all_tasks)):
        counts.append(len(requests))
        *answered, (machine, last) = requests[: rng.randint(1, len(requests))]
        for each in answered:
            cluster.ask(*each)
        machine.input(last, lambda _: None)
        day.wait(rng.expovariate(0.1))
        for each in (victims := rng.sample(cluster.machines, rng.randint(1, 4))):
            each.crash(power=rng.random() < 0.8)
        for each in victims:
            each.start()
        day.until(lambda: len(cluster.nodes) == 4)
    assert len(all_tasks) > 3 and len(set(counts)) > 1 and counts == sorted(counts, reverse=True)
    for machine in cluster.machines:
        node = machine.node
        stored = {row_key: encoded(record) for _, _, row_key, record in snapshot_of(day, machine).rows()}
        assert stored == {row_key: record for slot, row_key, record in saved if node.topology.stores(node.id, slot)}
    day.until(lambda: all(all(map(node.is_up, node.topology.members)) for node in cluster.nodes))
    cluster.change_buckets(partial(end_restore, backup=backups.NAME))
    assert day.values(cluster.machines[0]) == [None] * 9 + [b"old"] * (len(KEYS) - 9)
    assert day.call(cluster.machines[1], "TTL", "session") > 8000
    assert not any(decode_notes(node.transfer.restore.notes.encode()) for node in cluster.nodes)


def test_a_snapshot_with_a_damaged_page_is_refused(day):
    machine = day.machines[0]
    snapshot_of(day, machine)
    machine.medium.damage(max(page for key in machine.medium.opened() for page in machine.medium.pages(key)))
    with pytest.raises(DataLost, match="a page of key"):
        backups.MediumSnapshot(machine.medium, machine.node.id, machine.node.topology.document)
