"""V4, S10: after a race in which both sides have changed many members, no node has many of them in memory at once."""

from dataclasses import replace
from functools import partialmethod

import pytest
from tests.core.rebalancing.moves import FAST, Moves
from tests.server.in_pages import COUNT, never_whole  # noqa: F401
from tests.server.racing import Grouped

from ringwise.core import slices
from ringwise.core.data.collections import deltas, indexed_collection, sifting
from ringwise.core.data.collections.totals import Totals
from ringwise.core.data.merging import long_join, versions
from ringwise.core.data.merging.validation import is_state
from ringwise.core.transfer.catch_up import CatchUp

FEW = 10
MEMBERS = {"HSET": "{} 1", "SADD": "{}", "ZADD": "1 {}"}
LENGTHS = {"HSET": "HLEN", "SADD": "SCARD", "ZADD": "ZCARD"}
# What brings the two sides together. The others are switched off.
WAYS = {
    "hints": replace(FAST, repair_interval_ms=0),
    "anti-entropy": replace(FAST, hints_max=0, repair_interval_ms=100),
    "read here": replace(FAST, hints_max=0, repair_interval_ms=0),
    "read there": replace(FAST, hints_max=0, repair_interval_ms=0),
    "read elsewhere": replace(FAST, hints_max=0, repair_interval_ms=0),
}


@pytest.fixture(autouse=True)
def few_at_once(monkeypatch):
    """A test fails if one join, one change or the result of one sift has many versions."""
    counts = []

    def watch(owner, name, count):
        def watched(*arguments, function=getattr(owner, name)):  # noqa: B008
            result = function(*arguments)
            counts.append(count(*arguments, result))
            return result

        monkeypatch.setattr(owner, name, watched)

    watch(versions, "merge_states", lambda one, other, _: len(one.siblings) + len(other.siblings))
    watch(Totals, "after", lambda _totals, added, removed, _: len(added) + len(removed))
    watch(sifting, "_side", lambda *arguments: len(arguments[-1]))
    monkeypatch.setattr(slices, "PACED_AT_ONCE", FEW)
    monkeypatch.setattr(long_join, "CHUNK_MEMBERS", FEW)
    monkeypatch.setattr(indexed_collection, "OTHERS_MAX", FEW)
    monkeypatch.setattr(deltas, "RECENT_BYTES", 0)
    yield
    assert max(counts) < COUNT // 3


class Race(Grouped):
    """All owners have a large hash, and then the last one is cut off."""

    def __init__(self, way, monkeypatch):
        monkeypatch.setattr(Moves, "__init__", partialmethod(Moves.__init__, config=WAYS[way]))
        super().__init__("tag", 4 if way == "read elsewhere" else 3)
        self.first, _, self.last = self.owners
        self.reader = {
            "read here": self.first,
            "read there": self.last,
            "read elsewhere": (self.others or [None])[0],
        }.get(way)
        self.add("HSET", "old", COUNT, self.first, "all")
        self.until(lambda: all(node.shared.jobs.is_quiescent for node in self.nodes))
        self.split(self.last)

    def add(self, command, prefix, count, node, level="one"):
        for at in range(0, count, 5):
            members = " ".join(MEMBERS[command].format(f"{prefix}{each}") for each in range(at, at + 5))
            assert self.ask(f"RW.AT {level} {command} k {members}", node) == 5

    def merge(self, line):
        """Returns the replies of all owners, each from its own copy."""
        self.heal()
        if self.reader is not None:
            self.until(lambda: not str(self.ask(f"RW.AT all {line}", self.reader)).startswith("-"))
        row_key = self.first.bucket.row_key(b"k")
        self.until(lambda: len({node.store.records[row_key][:8] for node in self.owners}) == 1)
        return [self.ask(f"RW.AT one {line}", node) for node in self.owners]


@pytest.fixture(params=WAYS)
def race(request, monkeypatch):
    return Race(request.param, monkeypatch)


def test_both_sides_add_many(race):
    race.add("HSET", "here", COUNT, race.first)
    race.add("HSET", "there", COUNT, race.last)
    assert race.merge("HLEN k") == [3 * COUNT] * 3


@pytest.mark.parametrize("line", ["DEL k", "SET k value"])
def test_one_side_ends_many_members_and_the_other_adds_many(race, line):
    race.ask(line, race.first)
    race.pass_time(20)
    race.add("HSET", "there", COUNT, race.last)
    assert race.merge("HLEN k") == [COUNT] * 3


@pytest.mark.parametrize(
    ("command", "here", "there"),
    [("HSET", 5, COUNT), ("SADD", 15, COUNT), ("SADD", 2 * COUNT, 15), ("ZADD", COUNT // 2, 15)],
)
def test_one_side_begins_anew_and_the_other_adds_to_the_old_collection(race, command, here, there):
    race.ask("DEL k", race.first)
    race.pass_time(20)
    sides = [(here, command, "here", race.first), (there, "HSET", "there", race.last)]
    for count, each, prefix, node in sorted(sides):
        race.add(each, prefix, count, node)
        race.pass_time(20)
    count, shown = max(sides)[:2]
    assert race.merge(f"{LENGTHS[shown]} k") == [here + there if command == "HSET" else count] * 3


@pytest.mark.found_a_bug  # seed 1461006 of --datacenters
def test_a_hint_is_acknowledged_after_one_join_although_it_still_looks_long(monkeypatch):
    """A hint that only fills a missing change keeps looking long: the checksum stays, so its join is not stored."""
    race, joins, join = Race("hints", monkeypatch), [], CatchUp.join
    race.add("HSET", "new", COUNT, race.first)
    assert race.ask("RW.AT one DEL k", race.last) == 1

    def counted(*arguments):
        joins.append(1)
        assert len(joins) < 10
        join(*arguments)

    monkeypatch.setattr(CatchUp, "join", counted)
    monkeypatch.setattr(long_join, "may_be_long", lambda local, record: type(local) is not bytes and is_state(record))
    race.heal()
    race.until(lambda: race.last.hints.is_quiescent)
    assert joins and race.ask("RW.AT one HLEN k", race.first) == COUNT
