"""T4: a join or a refill loses nothing, and brings no deleted key back, at whichever stage a machine loses its power."""

from itertools import count

import pytest
from sim.checks.anti_entropy import ROUNDS_MAX, live_records, run_round
from sim.small_ring import small_ring
from sim.small_trees import small_trees
from tests.sim.day import Caller, Day

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.keys import is_memory_row, key_of
from ringwise.core.repair.bootstrap import FLUSHED_FROM, Bootstrap
from ringwise.storage.store import Store

NUMBERS = " ".join(map(str, range(60)))
WRITES = [
    "SET old:string:# " + "v" * 600,
    "SET old:expiring:# v EX 100000",
    "SET old:lock:# v NX",
    "INCRBY old:counter:# 5",
    "PFADD old:visitors:# a b",
    "XADD old:stream:# 1-1 a b",
    "HSET old:small:# a b",
    *(f"{command} old:{command}:# {NUMBERS}" for command in ("HSET", "SADD", "ZADD", "RPUSH")),
    "SET old:deleted:# v",
    "DEL old:deleted:#",
]
KEYS_OF_KIND = 6

STAGES = {
    "rows are in memory": lambda new, _donor: new.store.ingested_share > 0,
    "pages wait for their head": lambda new, _donor: any(
        each.ingestion.has_collections for each in new.maintenance.bootstrap.donors.values()
    ),
    "rows are being flushed": lambda new, _donor: new.maintenance.bootstrap.received and new.store.is_flushing,
    "the new owner answers reads": lambda new, _donor: any(
        new.id in each.serving and each.filling != new.id for each in new.topology.sets
    ),
    "the donor drops its slots": lambda _new, donor: donor.store.is_dropping,
}


@pytest.fixture(autouse=True)
def small():
    with small_ring(), small_trees(20):
        yield


class Writer:
    """Writes and deletes new keys through one node, and remembers what was acknowledged."""

    def __init__(self, machine):
        self.expected = {}
        self._machine = machine
        self._numbers = count()
        self._send_next()

    def _send_next(self):
        number = next(self._numbers)
        self._key = f"new:{number - (number % 3 == 2)}"
        self._value = None if number % 3 == 2 else b"%d" % number
        self.expected.pop(self._key, None)
        words = ("DEL", self._key) if self._value is None else ("SET", self._key, number)
        self._caller = Caller(self._machine, *words)

    def go_on(self):
        if self._caller.replies:
            if not isinstance(self._caller.replies[0], Exception):
                self.expected[self._key] = self._value
            self._send_next()


def old_records(machine):
    return {row_key: record[:8] for row_key, record in live_records(machine).items() if b"old:" in key_of(row_key)}


def served_by(node, records):
    """Returns those of the records for which the node answers reads."""
    sets = {row_key: node.topology.sets[node.topology.owner_set[slot_of_row(row_key)]] for row_key in records}
    return {key: records[key] for key, each in sets.items() if node.id in each.serving and each.filling != node.id}


def interrupted_join(stage, victim, is_refill, writes=WRITES):
    """Returns the old keys that an owner lacks or has in another state, right after its restart or in the end."""
    day = Day(spares=not is_refill, power=True, hints=True, memtable_bytes=20_000, cache_bytes=5_000)
    first, donor, *_, new = day.machines
    for line in (each.replace("#", str(number)) for number in range(KEYS_OF_KIND) for each in writes):
        day.until(lambda: all(node.store.pressure < 1 for node in day.cluster.nodes))
        assert not isinstance(day.call(first, "RW.AT", "all", *line.split()), Exception)
    day.until(lambda: old_records(first) == old_records(donor) == old_records(day.machines[2]))
    before = old_records(first)
    if is_refill:
        day.lose(new)
        day.until(lambda: not isinstance(day.call(first, "RW.REPLACE", new.name), Exception))
    new.join(first.name)

    writer = Writer(first)
    day.until(lambda: writer.go_on() or new.node.maintenance.bootstrap.active, 10)
    while not STAGES[stage](new.node, donor.node):
        day.wait(20 if stage == "the donor drops its slots" and not donor.node.store.is_flushing else 0.2)
        writer.go_on()
        assert day.scheduler.now_ms < 120_000, "the stage has not come"
    machine = new if victim == "new owner" else donor
    served = served_by(machine.node, before)
    machine.crash(power=True)
    day.wait(200)
    machine.start()
    wrong = [(machine.name, row_key) for row_key, _ in served.items() - old_records(machine).items()]
    day.until(lambda: writer.go_on() or all(each.complete for each in day.machines))
    day.until(lambda: all(node.maintenance.surplus_copies.is_quiescent for node in day.cluster.nodes))

    assert writer.expected and {key: day.call(new, "GET", key) for key in writer.expected} == writer.expected
    for each in day.machines:
        wrong += [(each.name, key) for key, _ in served_by(each.node, before).items() ^ old_records(each).items()]
    return wrong


@pytest.mark.parametrize("victim", ["new owner", "donor"])
@pytest.mark.parametrize("stage", STAGES)
def test_a_join_survives_a_power_cut(stage, victim):
    assert not interrupted_join(stage, victim, is_refill=False)


@pytest.mark.parametrize("victim", ["new owner", "donor"])
@pytest.mark.parametrize("stage", list(STAGES)[:4])
def test_a_refill_survives_a_power_cut(stage, victim):
    assert not interrupted_join(stage, victim, is_refill=True)


def test_an_owner_that_answers_before_its_flush_is_found(monkeypatch):
    flush_taken = Store.flush_taken
    monkeypatch.setattr(Store, "flush_taken", lambda store: store.ingested_share < FLUSHED_FROM or flush_taken(store))
    assert interrupted_join("the new owner answers reads", "new owner", is_refill=True, writes=WRITES[:4])


def test_an_owner_that_answers_before_it_has_stored_its_collections_is_found(monkeypatch):
    monkeypatch.setattr(Bootstrap, "_has_enough", lambda copy: all(map(copy._is_copied, copy.slots)))
    assert interrupted_join("rows are in memory", "new owner", is_refill=False)


@pytest.mark.parametrize("holders", [1, 2])
def test_a_new_owner_keeps_a_cached_key_only_if_a_majority_has_it(holders):
    """The owner that leaves is dead, so the new one copies from both others. These may have evicted different keys."""
    day = Day(nodes=4)
    first, *_, dead = day.machines
    assert day.call(first, "FLUSHDB") == b"OK"
    assert not isinstance(day.call(first, "RW.BUCKET", "SET", "0", "ENGINE", "memory"), Exception)
    day.settle()
    keys = [f"cached:{number}" for number in range(20)]
    assert {day.call(first, "RW.AT", "all", "SET", key, "v") for key in keys} == {b"OK"}
    moving = cached_records(dead)
    for row_key in moving if holders == 1 else ():
        node = next(each.node for each in day.machines if row_key in cached_records(each))
        node.eviction.evict(slot_of_row(row_key), row_key, node.store.find(slot_of_row(row_key), row_key))
    leaving = dead.node.id
    day.ask(first, lambda then: first.node.topology_requests.set_weight(dead.name, 0.0, then))
    day.lose(dead)
    day.until(lambda: not any(leaving in first.node.topology.serving[slot_of_row(each)] for each in moving))
    copies = {sum(row_key in cached_records(each) for each in day.machines[:3]) for row_key in moving}
    assert copies == {1 if holders == 1 else 3}


@pytest.mark.long
def test_a_nearly_empty_cache_loses_nothing_if_a_node_is_killed_during_a_join():
    """The links of the newcomer break now and then, so two owners of some keys get them only as hints."""
    day = Day(nodes=4, spares=1, hints=True, repairs=True)
    *living, killed, new = day.machines
    first = living[0]
    assert day.call(first, "FLUSHDB") == b"OK"
    assert not isinstance(day.call(first, "RW.BUCKET", "SET", "0", "ENGINE", "memory"), Exception)
    day.settle()
    new.join(first.name)
    day.until(lambda: new.node.topology.formed, 1)
    killed.crash(power=False)
    callers = []
    for number in range(600):
        if number % 30 == 0:
            day.cluster.network.break_between(day.rng.choice(living).name, new.name)
        callers.append(Caller(day.rng.choice(living), "SET", f"cached:{number}", "v"))
        day.wait(1)
    day.wait(5_000)
    killed.start()
    day.settle()
    assert not all(run_round(day.cluster) for _ in range(ROUNDS_MAX))
    written = [f"cached:{number}" for number, each in enumerate(callers) if each.replies == [b"OK"]]
    assert len(written) > 500 and None not in day.call(first, "MGET", *written)
    assert not any(node.eviction.evicted for node in day.cluster.nodes)


def cached_records(machine):
    return [row_key for row_key in live_records(machine) if is_memory_row(row_key)]
