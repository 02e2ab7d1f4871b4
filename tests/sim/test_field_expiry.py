"""V7, V8: the fields of a hash in pages expire amid crashes, pauses and partitions."""

import pytest
from sim.nemesis import Nemesis
from sim.small_ring import small_ring
from sim.small_trees import small_trees
from tests.sim.day import Day

from ringwise.core.data.collections.head import collection_in

FIELDS = [f"f{number}" for number in range(60)]
GONE, STAYS, EXPIRES = -2, -1, 4_000_000_000  # as HEXPIRETIME tells them
SOON_MS = 4_000
# What a field gets, one after another, with the reply to each and what it leaves in the end.
PLANS = [
    [(f"HPEXPIRE h {SOON_MS} FIELDS 1 $", [1], GONE)],
    [(f"HEXPIREAT h {EXPIRES} FIELDS 1 $", [1], EXPIRES)],
    [(f"HSETEX h PX {SOON_MS} FIELDS 1 $ new", 1, GONE)],
    [(f"HPEXPIRE h {SOON_MS} FIELDS 1 $", [1], GONE), ("HPERSIST h FIELDS 1 $", [1], STAYS)],
    [(f"HPEXPIRE h {SOON_MS} FIELDS 1 $", [1], GONE), ("HSET h $ new", 0, STAYS)],
    [(f"HPEXPIRE h {SOON_MS} FIELDS 1 $", [1], GONE), (f"HEXPIREAT h {EXPIRES} FIELDS 1 $", [1], EXPIRES)],
]


def reply_to(day, line):
    """A command that is refused has changed nothing, and is sent again."""
    while True:
        if running := [each for each in day.cluster.members if each.node and not each.paused]:
            reply = day.call(day.rng.choice(running), "RW.AT", "strong", *line.split())
            if not str(reply).startswith(("NOQUORUM", "TRYAGAIN")):
                return reply
        day.wait(100)


def possible_ends(day, field):
    """After a command with an unknown outcome, the field gets no further one."""
    end = STAYS
    for line, done, after in day.rng.choice(PLANS):
        reply = reply_to(day, line.replace("$", field))
        if reply != done:
            return {end, after}
        end = after
    return {end}


@pytest.mark.parametrize("seed", [1, *(pytest.param(each, marks=pytest.mark.long) for each in range(2, 9))])
def test_each_owner_ends_with_the_last_expiry_of_each_field(seed):
    with small_ring(), small_trees(20):
        day = Day(seed=seed, memtable_bytes=10_000, cache_bytes=5_000, repairs=True, hints=seed % 2, collection=True)
        day.call(day.machines[0], "RW.AT", "all", "HSET", "h", *[word for name in FIELDS for word in (name, "old")])
        nemesis = Nemesis(day.cluster, day.rng, False, ("crash", "pause", "partition"))
        nemesis.plan(day.scheduler.now_ms, day.scheduler.now_ms + 5_000, faults_max=5, faults_min=5)
        ends = {}
        for field in FIELDS:
            day.wait(80)
            ends[field] = possible_ends(day, field)
        nemesis.mend()
        day.wait(SOON_MS)
        day.settle()
        assert sum(len(each) == 1 for each in ends.values()) > len(FIELDS) // 2

        def states():
            nodes = day.cluster.nodes
            return [each.store.find(each.bucket.slot_of(b"h"), each.bucket.row_key(b"h")) for each in nodes]

        day.until(lambda: all(states()) and len(set(states())) == 1)
        for machine in day.machines:
            found = day.call(machine, "RW.AT", "one", "HEXPIRETIME", "h", "FIELDS", len(FIELDS), *FIELDS)
            assert [name for name, end in zip(FIELDS, found, strict=True) if end not in ends[name]] == []
            living = len(FIELDS) - found.count(GONE)
            assert day.call(machine, "RW.AT", "one", "HLEN", "h") == living < len(FIELDS)
        day.until(lambda: all(each and len(collection_in(each).rows) == living for each in states()))
