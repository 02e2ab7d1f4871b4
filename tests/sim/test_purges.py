"""S10: one side of a partition ends a collection, while the other adds many members, both before and afterwards."""

from functools import partial
from itertools import permutations

import pytest
from sim.nemesis import Nemesis
from sim.small_ring import small_ring
from sim.small_trees import small_trees
from tests.sim.day import KEYS, Day

from ringwise.core.data.collections import collection_sync, differences, ended_members, sifting
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.collections.page_faults import PageCold, may_wait
from ringwise.core.data.merging import lifetime, long_join
from ringwise.core.data.merging.reading import is_dead

FEW, MANY = 30, 60
# How to add a member, and how to read all.
TYPES = {
    "set": ("SADD k {}", "SMEMBERS k"),
    "hash": ("HSET k {} 1", "HKEYS k"),
    "leaderboard": ("ZINCRBY k 1 {}", "ZRANGE k 0 -1"),
    "list": ("RPUSH k {}", "LRANGE k 0 -1"),
    "stream": ("XADD k * f {}", "XRANGE k - +"),
}


@pytest.fixture(autouse=True)
def no_side_in_memory(monkeypatch):
    def side(*arguments, side=sifting._side):
        found = side(*arguments)
        assert len(found) < FEW // 2
        return found

    with small_ring(), small_trees(20), monkeypatch.context() as patch:
        patch.setattr(sifting, "_side", side)
        patch.setattr(sifting, "FEW_BYTES", 2_000)
        patch.setattr(sifting, "PURGED_FROM_BYTES", 0)
        patch.setattr(lifetime, "ROWS_AT_ONCE", 0)
        patch.setattr(long_join, "CHUNK_MEMBERS", 7)
        patch.setattr(collection_sync, "SENT_WHOLE_MAX", 1_000)
        patch.setattr("ringwise.core.slices.PACED_AT_ONCE", 10)
        patch.setattr("ringwise.core.data.collections.deltas.RECENT_BYTES", 0)
        yield


class Race(Day):
    def __init__(self, seed, kind, end, before, after, level="quorum"):
        super().__init__(seed=seed, memtable_bytes=10_000, cache_bytes=5_000, repairs=True, hints=bool(seed % 2))
        self.adding, self.reading = TYPES[kind]
        self.added = set()
        first, second, _ = self.machines
        self.add(first, "first", 1, "all")
        self.cut_off(second)
        self.add(second, "before", before, "one")
        self.wait(3_000)
        assert self.call(first, "RW.AT", level, *end.split()) == 1
        self.after_the_end()
        self.wait(3_000)
        self.left = self.add(second, "after", after, "one")
        self.heal()

    def after_the_end(self):
        """For further faults."""

    def heal(self):
        Nemesis(self.cluster, self.rng, False, ()).mend()

    def add(self, machine, prefix, count, level):
        names = [f"{prefix}{number}" for number in range(count)]
        for name in names:
            reply = self.call(machine, "RW.AT", level, *self.adding.format(name).split())
            assert isinstance(reply, int | bytes), reply
            self.added.add(name.encode())
            self.wait(30)
        return {name.encode() for name in names}

    def read(self, machine, level):
        for _ in range(200):
            if isinstance(reply := self.call(machine, "RW.AT", level, *self.reading.split()), list):
                return {each[1][1] if isinstance(each, list) else each for each in reply}
            assert "DAMAGED" not in str(reply)
            self.wait(50)
        pytest.fail(f"the key is never served: {reply}")

    def check(self):
        for machine in self.machines:
            assert self.read(machine, "all") == self.left
        self.settle()
        self.wait(2_000)
        self.left |= self.add(self.machines[0], "last", 1, "all")
        for machine in self.machines:
            assert self.read(machine, "one") == self.left
            assert (self.call(machine, "TTL", "k"), self.call(machine, "DBSIZE")) == (-1, len(KEYS) + 1)


@pytest.mark.parametrize(("seed", "before", "after"), [(1, FEW, MANY), (2, MANY, FEW)])
@pytest.mark.parametrize("end", ["DEL k", "PEXPIRE k 100"])
@pytest.mark.parametrize("kind", TYPES)
def test_only_the_later_members_stay(seed, kind, end, before, after):
    Race(seed, kind, end, before, after).check()


@pytest.mark.parametrize("kind", ["set", "leaderboard"])
def test_the_same_holds_if_the_end_has_made_the_key_linearizable(kind):
    race = Race(1, kind, "DEL k", FEW, MANY, "linearizable")
    race.wait(10_000)  # V10: reads show late writes only when they have been handed over
    race.check()


@pytest.mark.parametrize("seed", range(4))
def test_a_purge_that_a_power_cut_interrupts_begins_again(seed, monkeypatch):
    race = Race(seed, "leaderboard", "PEXPIRE k 100", MANY, FEW + 20 * seed)
    begun, tombstone_of = [], long_join.tombstone_of
    monkeypatch.setattr(long_join, "tombstone_of", lambda *stamps: begun.append(1) or tombstone_of(*stamps))
    race.until(lambda: begun)
    for machine in race.machines:
        machine.crash(power=machine is not race.machines[1])
        machine.start()
    race.check()


@pytest.mark.parametrize("kind", ["set", "leaderboard"])
def test_a_del_is_purged_while_an_owner_is_away(kind):
    race = Race(1, kind, "DEL k", FEW, MANY)
    first, _, away = race.machines
    race.cut_off(away)
    assert race.read(first, "quorum") == race.left


@pytest.mark.parametrize("seed", [1, 2])
@pytest.mark.parametrize("kind", ["set", "leaderboard"])
def test_an_expiry_is_not_purged_while_an_owner_that_is_away_has_removed_it(seed, kind):
    class Persisted(Race):
        def after_the_end(self):
            self.wait(500)
            self.cut_off(self.machines[2])
            assert self.call(self.machines[2], "RW.AT", "one", "PERSIST", "k") == 1

    race = Persisted(seed, kind, "PEXPIRE k 2000", FEW, MANY)
    first, _, away = race.machines
    race.cut_off(away)
    replies = []
    for _ in range(20):
        race.wait(500)
        replies.append(race.call(first, *race.reading.split()))
    race.heal()
    race.left = race.added
    race.check()
    assert "TRYAGAIN" in str(replies[-1])


class TwoTypes(Race):
    """Each side of a partition gives the key another type."""

    def __init__(self, seed, hidden, shown):
        small = {"memtable_bytes": 10_000, "cache_bytes": 5_000}
        Day.__init__(self, seed=seed, repairs=True, hints=bool(seed % 2), collection=True, **small)
        self.added = set()
        self.cut_off(self.machines[1])
        for machine, kind, count in zip(self.machines, (hidden, shown), self.rng.sample([FEW, MANY], 2), strict=False):
            self.adding, self.reading = TYPES[kind]
            self.left = self.add(machine, kind, count, "one")
            self.wait(3_000)
        self.heal()

    def types(self):
        bucket = self.machines[0].node.bucket
        found = [each.node.store.find(bucket.slot_of(b"k"), bucket.row_key(b"k")) for each in self.machines]
        return {len(each.by_type) for each in found if each}


@pytest.mark.parametrize(("seed", "kinds"), list(enumerate(permutations(TYPES, 2))))
def test_two_types_stay_in_pages_until_a_write_ends_the_hidden_one(seed, kinds, monkeypatch):
    monkeypatch.setattr("ringwise.core.data.collections.indexed_collection.OTHERS_MAX", 5)
    race = TwoTypes(seed, *kinds)

    def versions(state, versions=IndexedCollection.versions):
        assert state.rows.size < FEW, "a collection is read whole"
        return versions(state)

    monkeypatch.setattr(IndexedCollection, "versions", versions)
    monkeypatch.setattr(differences, "difference", lambda *_: pytest.fail("a delta names all hidden members"))
    race.wait(5_000)
    race.settle()
    for machine in race.machines:
        assert race.read(machine, "all") == race.left
        assert "WRONGTYPE" in str(race.call(machine, *TYPES[kinds[0]][1].split()))
        assert race.types() == {2}
        machine.crash(power=False)
        machine.start()
        race.wait(1_000)
    race.left |= race.add(race.machines[2], "next", 1, "quorum")
    race.until(lambda: race.types() == {1})
    race.check()


def merged(seed, hidden, shown):
    race = TwoTypes(seed, hidden, shown)
    race.wait(5_000)
    assert race.read(race.machines[0], "all") == race.left
    race.wait(1_000)
    return race


@pytest.mark.parametrize(("seed", "shown"), list(enumerate(TYPES)))
def test_the_shown_type_serves_while_an_owner_is_away_and_the_hidden_one_goes_when_it_is_back(seed, shown):
    race = merged(seed, "set" if shown == "hash" else "hash", shown)
    away = race.machines[seed % 3]
    others = [each for each in race.machines if each is not away]
    race.cut_off(away)
    race.wait(2_000)
    for machine in others:
        race.left |= race.add(machine, machine.name, 3, "quorum")
    if shown == "set":  # a removal replaces the other marks
        assert race.call(others[0], "SREM", "k", "set0") == 1
        race.left.remove(b"set0")
    race.wait(3_000)
    assert race.read(others[0], "quorum") == race.left and race.types() == {2}
    for machine in others:
        machine.crash(power=False)
        machine.start()
    race.heal()
    race.until(lambda: race.types() == {1})
    race.check()


@pytest.mark.parametrize("level", ["quorum", "strong", "linearizable"])
def test_writes_go_on_during_the_purge_of_a_hidden_type(level, monkeypatch):
    # A tenth of a simulated memtable holds one revision, and the purge has to find all that came during its last join.
    monkeypatch.setattr("ringwise.storage.store.REVISIONS_SHARE", 2)
    race = merged(1, "hash", "set")
    for number in range(300):
        race.left |= race.add(race.machines[number % 3], f"m{number}-", 1, level)
        assert race.call(race.machines[number % 3], "RW.AT", level, "SCARD", "k") == len(race.left)
        if race.types() == {1}:
            break
    assert race.types() == {1}
    race.check()


def test_a_refused_write_leaves_the_hidden_type(monkeypatch):
    race = merged(1, "hash", "set")
    first = race.machines[0]
    monkeypatch.setattr("ringwise.server.execute.view.View.collection_bytes_max", 500)
    assert "500" in str(race.call(first, "SADD", "k", "x"))
    race.wait(5_000)
    assert race.read(first, "all") == race.left and race.types() == {2}


def test_a_type_stays_that_an_owner_has_written_while_it_was_away():
    race = merged(1, "hash", "set")
    first, _, away = race.machines
    race.cut_off(away)
    race.wait(2_000)
    race.add(first, "next", 1, "quorum")
    race.wait(3_000)
    assert race.call(away, "RW.AT", "one", "SPOP", "k", MANY)
    assert race.call(away, "RW.AT", "one", "HSET", "k", "later", 1) == 1
    fields = race.call(away, "RW.AT", "one", "HLEN", "k")
    race.heal()
    race.wait(5_000)
    assert race.call(first, "RW.AT", "all", "HLEN", "k") == fields > FEW


def test_the_counts_of_a_slot_wait_for_no_pass_over_two_types(monkeypatch):
    race, one_pass = TwoTypes(1, "list", "leaderboard"), sifting.in_one_pass
    race.wait(5_000)
    race.ask(machine := race.machines[0], partial(machine.node.store.checkpoint, lambda *_: None))
    assert race.read(machine, "all") == race.left
    bucket = machine.node.bucket
    state = machine.node.store.find(bucket.slot_of(b"k"), bucket.row_key(b"k"))
    for each in state, *state.bodies:
        each.totals = each.totals.after((), ())  # without the results of earlier passes

    def cold_load(snapshot, reference, load=type(state.rows.snapshot).load):  # noqa: B008
        if not may_wait.get():
            raise PageCold(lambda: None)
        return load(snapshot, reference)

    monkeypatch.setattr(type(state.rows.snapshot), "load", cold_load)
    for module in sifting, ended_members:
        monkeypatch.setattr(module, "in_one_pass", lambda *rows: one_pass(*rows) and pytest.fail("it reads all pages"))
    assert lifetime.quick_lifetime(state) == lifetime.FOR_EVER
    assert not is_dead(state, 0)


@pytest.mark.parametrize("is_answered", [True, False])
def test_an_owner_that_has_missed_a_persist_purges_nothing(is_answered, monkeypatch):
    day = Day(seed=1, memtable_bytes=10_000, cache_bytes=5_000, repairs=False, hints=False)
    first, second, stale = day.machines
    heal = Nemesis(day.cluster, day.rng, False, ()).mend

    def add(machine, level, numbers):
        for number in numbers:
            assert day.call(machine, "RW.AT", level, "SADD", "k", number) == 1
            day.wait(30)

    add(first, "all", range(MANY))
    assert day.call(first, "RW.AT", "all", "PEXPIRE", "k", 3_000) == 1
    day.cut_off(stale)
    day.wait(500)
    assert day.call(first, "PERSIST", "k") == 1
    day.wait(5_000)
    # The later members reach it as deltas. They are too few to make it ask for the change that it lacks.
    heal()
    day.until(lambda: first.node.is_up(stale.node.id) and stale.node.is_up(first.node.id))
    add(first, "quorum", range(MANY, 2 * MANY))
    if not is_answered:
        day.cut_off(stale)
    bucket = stale.node.bucket
    wanted = [[(bucket.slot_of(b"k"), bucket.row_key(b"k"))]]
    monkeypatch.setattr(stale.node.store, "take_unpurged", lambda: wanted.pop() if wanted else [])
    monkeypatch.setattr(sifting, "may_have_two_large_sides", lambda *_: True)  # as if it had not sifted each delta
    day.wait(3_000)
    assert not wanted
    heal()
    day.wait(3_000)
    assert [day.call(each, "RW.AT", "all", "SCARD", "k") for each in (stale, second)] == [2 * MANY] * 2
