"""V12: while a member is away, expired values give their space back, and no acknowledged extension is lost."""

import pytest
from sim.backups import Backups, restore
from sim.nemesis import Nemesis
from sim.scenario import Scenario
from sim.simulator import Simulation
from sim.small_ring import small_ring
from tests.sim.day import KEYS, Caller, Day

from ringwise.core.data.keys import storage_key
from ringwise.core.data.record import size_of
from ringwise.core.tombstones.last_contact import Outage
from ringwise.core.tombstones.reclaimer import Candidate
from ringwise.storage.summaries.due_records import DueRecords

VALUE, SMALL_BYTES, LIFE_MS = "v" * 3_000, 200, 1_500
CREATIONS = {
    "string": ["SET", VALUE],
    "patched": ["APPEND", VALUE],
    "linearizable": ["SET", VALUE, "NX"],
    "counter": ["INCRBY", 7],
    "hash": ["HSET", "f", VALUE],
    "fields": ["HSETEX", "PX", LIFE_MS, "FIELDS", 1, "f", VALUE * 4],
    "{tagged}set": ["SADD", VALUE],
    "board": ["ZINCRBY", 1, VALUE],
    "paged list": ["RPUSH", *[VALUE] * 15],
    "stream": ["XADD", "*", "f", VALUE],
    "estimate": ["PFADD", *range(300)],
}


@pytest.fixture(autouse=True)
def _small():
    with small_ring():
        yield


class Weekend(Day):
    def __init__(self, nodes=3, seed=1, **conditions):
        usual = {"hints": True, "repairs": True, "collection": True, "collect_interval_ms": 500}
        super().__init__(nodes, seed, **usual | {"memtable_bytes": 200_000, "cache_bytes": 20_000} | conditions)

    def create(self, machine, suffix="", life_ms=LIFE_MS, kinds=CREATIONS):
        for kind in kinds:
            name, *arguments = CREATIONS[kind]
            assert not isinstance(reply := self.call(machine, name, kind + suffix, *arguments), Exception), reply
            assert kind == "fields" or self.call(machine, "PEXPIRE", kind + suffix, life_ms) == 1
        return [kind + suffix for kind in kinds]

    def sizes(self, keys):
        """Yields those of all copies on the machines that run."""
        for machine in filter(lambda each: each.node, self.machines):
            for key in map(str.encode, keys):
                row = machine.node.bucket.slot_of(key), machine.node.bucket.row_key(key)
                [record] = machine.node.store.peek_many(*zip(row))
                yield size_of(machine.medium.record(storage_key(*row)) if record is None else record)

    def records(self, machine):
        store = machine.node.store
        store.settle(10_000)
        return store.counts(machine.node.bucket.prefix, b"").records

    def reunite(self):
        Nemesis(self.cluster, self.rng, False).mend()
        self.until(lambda: all(all(map(node.is_up, node.topology.members)) for node in self.cluster.nodes))
        self.until(lambda: not self.cluster.network.blocked)

    def existing(self, keys):
        """An owner that has to fetch a large collection first refuses a read at `all` meanwhile."""

        def exists(key):
            replies = (self.call(self.machines[0], "RW.AT", "all", "EXISTS", key) for _ in range(100))
            return next(reply for reply in replies if reply in (0, 1))

        return [key for key in keys if exists(key)]


@pytest.mark.parametrize(
    ("nodes", "processes", "hints_max"),
    [(3, 1, 3), *(pytest.param(*each, marks=pytest.mark.long) for each in [(5, 1, 1_000), (5, 1, 3), (6, 2, 3)])],
)
def test_every_type_leaves_a_remainder_that_goes_when_the_member_is_back(nodes, processes, hints_max):
    day = Weekend(nodes, processes=processes, hints_max=hints_max)
    first = day.machines[0]
    day.lose(*day.cluster.on_host(day.machines[-1].host))
    assert day.call(first, "DEL", KEYS[0]) == 1 and day.call(first, "SET", KEYS[1], "new", "PX", 100) == b"OK"
    for _ in range(2):  # The second time, the names have remainders that are parked.
        keys = day.create(first) + day.create(day.machines[1], "2")
        day.until(lambda keys=keys: max(day.sizes(keys)) <= SMALL_BYTES, 250)
        day.wait(5_000)
    assert sum(node.maintenance.tombstones.waiting for node in day.cluster.nodes) == len(keys) + 2
    assert sorted(day.call(first, "KEYS", "*")) == sorted(map(str.encode, KEYS[2:]))
    first.stop()
    day.until(lambda: not first.up)
    day.reunite()
    day.until(lambda: not any(day.sizes([*keys, *KEYS[:2]])), 500)
    assert day.existing([*keys, *KEYS]) == KEYS[2:]


def test_receipts_and_decisions_leave_nothing():
    day = Weekend(5)
    *survivors, dead = day.machines
    day.lose(dead)
    day.call(survivors[0], "RPUSH", "queue", *[VALUE] * 5)
    day.wait(100)
    before = sum(map(day.records, survivors))
    for machine in survivors:
        assert day.call(machine, "RPOP", "queue") == VALUE.encode()
        assert day.call(machine, "EVAL", "return redis.call('MSET', KEYS[1], 1, KEYS[2], 1)", 2, *KEYS[:2]) == b"OK"
    assert sum(map(day.records, survivors)) > before
    day.until(lambda: sum(map(day.records, survivors)) == before, 250)


def test_dead_records_are_not_read_again_and_again(monkeypatch):
    day, looks = Weekend(collect_interval_ms=100), []
    old = day.create(day.machines[0], "old")
    day.lose(day.machines[2])
    day.create(day.machines[0])
    day.wait(10_000)
    monkeypatch.setattr(
        DueRecords, "_judge", lambda *given, judge=DueRecords._judge: looks.append(given[3]) or judge(*given)
    )
    day.wait(10_000)
    assert len(looks) <= 2 * 2 * len(old) and all(row_key.endswith(b"old") for row_key in looks)
    assert sum(node.maintenance.tombstones.backlog.present.value_bytes for node in day.cluster.nodes) > len(old) * len(
        VALUE
    )


def test_values_go_while_a_member_hangs():
    day = Weekend()
    *survivors, hung = day.machines
    hung.pause()
    day.until(lambda: not any(hung.node.id in each.node.peers.links for each in survivors))
    keys = day.create(survivors[0], life_ms=100)
    day.until(lambda: max(day.sizes(keys)) <= SMALL_BYTES, 250)
    day.reunite()


@pytest.mark.long
def test_values_go_after_a_second_member_was_away_for_long():
    day = Weekend(5, collect_interval_ms=100)
    day.lose(day.machines[4])
    keys = day.create(day.machines[0])
    day.cut_off(day.machines[3])
    day.wait(10_000)
    assert max(day.sizes(keys)) > SMALL_BYTES
    day.cluster.network.heal()
    day.until(lambda: max(day.sizes(keys)) <= SMALL_BYTES, 250)


def test_a_parked_record_that_is_written_again_is_found_again():
    day = Weekend(collect_interval_ms=100)
    first = day.machines[0]
    day.call(first, "HSET", "h", "f", 1)
    day.lose(day.machines[2])
    for _ in range(2):
        for words in ("HINCRBY", "h", "n", 1), ("HSET", "h", "f", VALUE), ("HDEL", "h", "n"), ("PEXPIRE", "h", 300):
            day.call(first, *words)
        day.wait(3_000)
        assert sum(first.node.store.counts_by_slot(first.node.bucket.prefix)[1].values()) == 1
        day.wait(14_000)


def test_a_name_that_is_deleted_again_and_again_is_parked_once():
    day = Weekend(collect_interval_ms=100)
    first = day.machines[0]
    day.lose(day.machines[2])
    for _ in range(3):
        assert day.call(first, "SET", "lock", 1) == b"OK" and day.call(first, "DEL", "lock") == 1
        day.wait(2_000)
    assert first.node.store._summaries.parked.unflushed == 1


def test_neither_old_nor_new_expired_values_count_towards_a_quota():
    day = Weekend()
    first = day.machines[0]
    day.call(first, "RW.BUCKET", "SET", 0, "QUOTA_MB", 1)

    def used_bytes():
        node = first.node
        return day.ask(
            first, lambda then: node.keyspace.key_counts.count(node.bucket, node.bucket.default, then)
        ).size_bytes

    before = used_bytes()
    assert first.node.bucket.rules.quota_mb == 1
    for number in range(4):
        for key in range(10):
            assert day.call(first, "SET", f"{number}:{key}", "v" * 60_000, "PX", 800) == b"OK"
            day.wait(20)
        day.lose(*day.machines[2:] * (not number))
        day.wait(2_500)
        assert used_bytes() == before


MERGING = [kind for kind in CREATIONS if kind != "linearizable"]


def persists(day, machine, keys):
    for key in keys:
        line, reply = (["HPERSIST", key, "FIELDS", 1, "f"], [1]) if key == "fields" else (["PERSIST", key], 1)
        assert day.call(machine, "RW.AT", "one", *line) == reply, key
    return keys


def of_keys_from_before_the_outage(day, a, _b, c):
    keys = day.create(a, kinds=MERGING)
    day.wait(100)
    day.cut_off(c)
    day.wait(200)
    assert day.call(a, "INCR", "counter") == 8 and day.call(a, "HSET", "hash", "g", 1) == 1
    assert day.call(a, "APPEND", "patched", "!") == len(VALUE) + 1
    return persists(day, c, keys)


def of_keys_that_another_member_has_passed_on(day, a, b, c):
    day.cluster.network.block({(a.name, c.name), (c.name, a.name)})
    day.cluster.network.break_between(a.name, c.name)
    day.wait(500)
    keys = day.create(a, life_ms=3_000, kinds=["string", "counter", "hash", "board"])
    assert all(day.call(b, "RW.AT", "all", "EXISTS", key) == 1 for key in keys)
    day.cut_off(c)
    return persists(day, c, keys)


def that_only_one_survivor_has(day, a, b, c):
    day.lose(c)
    keys = day.create(a, life_ms=3_000, kinds=MERGING)
    day.cut_off(b)
    persists(day, b, keys)
    day.cluster.network.heal()
    return keys


def lost_extensions(story):
    day = Weekend(hints=False, repairs=False)
    keys = story(day, *day.machines)
    day.wait(7_000)
    day.reunite()
    return {*keys}.difference(day.existing(keys))


STORIES = {
    of_keys_from_before_the_outage: (Outage, "hides_key"),
    of_keys_that_another_member_has_passed_on: (Outage, "hides"),
    that_only_one_survivor_has: (Candidate, "covers"),
}


@pytest.mark.parametrize("story", STORIES)
def test_an_acknowledged_extension_keeps_its_value(story):
    assert not lost_extensions(story)


@pytest.mark.long
@pytest.mark.parametrize("story", STORIES)
def test_an_extension_is_lost_without_its_rule(story, monkeypatch):
    monkeypatch.setattr(*STORIES[story], lambda *_: True)
    assert lost_extensions(story)


def test_a_persist_wins_over_an_earlier_expire_that_has_passed_on_the_other_side():
    def story(day, a, _b, c):
        keys = day.create(a, life_ms=5_000, kinds=[kind for kind in MERGING if kind != "fields"])
        day.wait(100)
        day.cut_off(c)
        assert all(day.call(a, "PEXPIRE", key, 100) == 1 for key in keys)
        day.wait(2_000)
        return persists(day, c, keys)

    assert not lost_extensions(story)


def test_an_extension_keeps_its_value_through_a_backup():
    day = Weekend()
    keys = of_keys_from_before_the_outage(day, *day.machines)
    short = day.create(day.machines[0], "short")
    day.until(lambda: max(day.sizes(short)) <= SMALL_BYTES, 250)
    Nemesis(day.cluster, day.rng, False).begin((backups := Backups(day.cluster, day.rng)).back_up())
    day.until(lambda: backups.backup)
    new = Simulation(0, Scenario(witnessed=False), day.rng)
    new.cluster.scheduler.run(day.scheduler.now_ms)
    new.form()
    restore(backups.backup, new.cluster)
    day.cluster, day.machines, day.scheduler = new.cluster, new.cluster.machines, new.cluster.scheduler
    assert day.existing(keys + short) == keys
    reads = ("GET", "counter"), ("HLEN", "hash"), ("STRLEN", "patched")
    assert [day.call(day.machines[0], *words) for words in reads] == [b"8", 2, len(VALUE) + 1]


@pytest.mark.long
@pytest.mark.parametrize("seed", range(12))
def test_no_extension_is_lost_in_a_history(seed):
    day = Weekend(3 + seed % 3, seed, hints_max=(3, 1_000)[seed % 2], repairs=seed % 4 < 2)
    rng, now_ms, extensions = day.rng, day.scheduler.now_ms, {}
    Nemesis(day.cluster, rng, False, ("partition", "one way", "pause", "crash", "break")).plan(
        now_ms, now_ms + 18_000, 6
    )

    def send(*words):
        machine = rng.choice(day.machines)
        if machine.up:
            caller = Caller(machine, "RW.AT", rng.choice(("one", "quorum")), *words)
            extensions.update({words[1]: caller.replies} if words[0] == "PERSIST" else {})

    keys = [f"session:{number}" for number in range(300)]
    for key in keys:
        day.scheduler.after(at_ms := rng.uniform(0, 20_000), send, "SET", key, "v" * 300, "PX", 600)
        day.scheduler.after(at_ms + rng.uniform(0, 900), send, "PERSIST", key)
    day.wait(24_000)
    day.reunite()
    day.until(lambda: all(node.hints.is_quiescent for node in day.cluster.nodes))
    kept = set(day.existing(keys))
    assert {key for key in keys if extensions.get(key, [])[:1] == [1]} <= kept
    assert kept and not [key for key in kept if extensions.get(key, [0])[:1] == [0]]
