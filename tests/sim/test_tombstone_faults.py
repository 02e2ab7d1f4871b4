"""Planted faults in tombstone collection (V8): each is a shortcut that some system takes, and the simulator shows the damage.

Reads, hints and frames that are under way for a long time have tests in tests/core/tombstones/test_collector.py.
"""

import random
from collections.abc import Callable, Sequence
from dataclasses import replace

import pytest
from sim.network import Quality
from sim.scenario import Scenario
from sim.simulator import Simulation, run
from sim.workload import DELETIONS, Mix
from tests.sim.planted import Fault, Patch, expect_caught, planting_test, run_short

from ringwise.core.cluster.ring import SLOTS, slot_of
from ringwise.core.data.keys import key_of
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.peers.messages import NodeId
from ringwise.core.tombstones.collector import TombstoneCollector
from ringwise.core.tombstones.local_tombstones import DeadRecord, LocalTombstones
from ringwise.core.tombstones.round import Round
from ringwise.core.tombstones.search import DeadRecordSearch

COLLECTION = Scenario(
    nodes=5,
    hints=True,
    collection=True,
    repairs=True,
    mix=DELETIONS,
    faults=("partition", "one way", "break", "loss", "crash", "pause"),
)
# An owner that missed a delete does not get it later, and few keys are written again, which would hide the damage.
# Rounds are short, and no frame is lost: a round that misses an answer waits for most of the history.
FORGETFUL = replace(
    COLLECTION,
    nodes=3,
    hints=False,
    repairs=False,
    power=True,
    faults=("crash",),
    mix=replace(DELETIONS, kinds=(("set", 1), ("delete", 1)), levels=(("quorum", 1),), keys=120, stampede=0.0),
)
# Many writes come between the last check of a tombstone and its drop.
REWRITTEN = replace(FORGETFUL, faults=("slow disk",), network=Quality(100.0, 50.0), mix=replace(FORGETFUL.mix, keys=40))
SLOW_NETWORK = replace(COLLECTION, network=Quality(50.0, 50.0))
EMPTY = Mix(
    kinds=(
        ("hset", 5), ("hdel", 7), ("fields", 2), ("zadd", 5), ("zrem", 7), ("scores", 2), ("add", 4), ("remove", 6),
        ("members", 2),
    ),
    hashes=14,
    sorted_sets=14,
    sets=8,
    keys=2,
)  # fmt: skip
RETURNED = {"siblings", "value", "lost", "stale", "blind", "shadowed"}


def dropped_after_a_grace_period(patch: Patch) -> None:
    """As the grace period of Cassandra (scylladb/scylladb#9219): every owner drops old tombstones without asking."""

    def begin(self: TombstoneCollector) -> None:
        self._local.drop(sorted(self._search.take().records, key=repr), 0, lambda: None)
        self._search.give_back()

    patch.setattr(TombstoneCollector, "_begin_round", begin)
    patch.setattr(DeadRecordSearch, "_own_slots", lambda _: bytes([1]) * SLOTS)


def dropped_when_a_majority_agrees(patch: Patch) -> None:
    """The owner that does not agree may have missed the delete."""
    checked = Round._note_agreement
    objectors: dict[DeadRecord, NodeId] = {}  # the first one of each record is outvoted

    def check(self: Round, owner: NodeId, asked: list[DeadRecord], positions: Sequence[int]) -> None:
        records = enumerate(asked)
        agreed = [at for at, record in records if at in positions or objectors.setdefault(record, owner) == owner]
        checked(self, owner, asked, agreed)

    patch.setattr(Round, "_note_agreement", check)


def any_record_counts_as_the_tombstone(patch: Patch) -> None:
    """An owner agrees, although it has another record."""

    def agree(self: LocalTombstones, records: Sequence[DeadRecord], then: Callable[[list[int]], None], floor=0) -> None:
        check(self, records, lambda _: then(list(range(len(records)))), floor)

    check = LocalTombstones.check
    patch.setattr(LocalTombstones, "check", agree)


def dropped_although_written_again(patch: Patch) -> None:
    """An owner does not compare the checksum again when it drops the record."""

    def drop(self: LocalTombstones, records: Sequence[DeadRecord], stamp: int, then: Callable[[], None]) -> None:
        def as_it_is_now(row_key, digest, member):
            record = self._store.find(slot_of(key_of(row_key)), row_key)
            return row_key, record[:8] if record and member is None else digest, member

        real(self, [as_it_is_now(*dead) for dead in records], stamp, then)

    real = LocalTombstones._drop
    patch.setattr(LocalTombstones, "_drop", drop)


def living_record_taken_for_dead(patch: Patch) -> None:
    """Values that expire later count as expired."""
    patch.setattr(LocalTombstones, "_dead_since_ms", property(lambda self: self._now.wall_ms + 10**12))


def actors_of_dropped_records_used_again(patch: Patch) -> None:
    """V2: the actor continues with a counter that it had before (basho/riak_kv#1094)."""
    patch.setattr(DotSource, "retire", lambda *_: None)


FAULTS: list[Fault] = [
    (dropped_after_a_grace_period, FORGETFUL, RETURNED),
    (dropped_when_a_majority_agrees, FORGETFUL, RETURNED),
    (any_record_counts_as_the_tombstone, FORGETFUL, RETURNED),
    (dropped_although_written_again, REWRITTEN, RETURNED),
    (living_record_taken_for_dead, REWRITTEN, RETURNED),
    (actors_of_dropped_records_used_again, COLLECTION, {"dots"}),
]


@pytest.mark.parametrize(("fault", "scenario", "checks"), FAULTS, ids=[fault.__name__ for fault, *_ in FAULTS])
@pytest.mark.long
def test_a_deliberate_fault_is_caught(
    fault: Callable[[Patch], None], scenario: Scenario, checks: set[str], monkeypatch: Patch
) -> None:
    expect_caught(fault, scenario, checks, monkeypatch)


@pytest.mark.parametrize("scenario", [FORGETFUL, REWRITTEN], ids=["forgetful", "rewritten"])
@pytest.mark.long
def test_the_scenarios_have_no_violation_without_the_faults(scenario: Scenario) -> None:
    for seed in (1, 2):
        assert run_short(seed, scenario).violations == []


@pytest.mark.parametrize("scenario", [COLLECTION, SLOW_NETWORK], ids=["usual", "slow"])
@pytest.mark.long
def test_no_deleted_value_comes_back(scenario: Scenario) -> None:
    for seed in (1, 2, 3):
        assert run(seed, scenario).violations == []


@pytest.mark.long
def test_empty_collections_are_removed_and_others_stay() -> None:
    """Most collections have one member or none, since there are many of them, and more removals than additions."""
    removed: set[bytes] = set()
    for seed in range(1, 11):
        if seed > 3 and len(removed) == 3:  # not every history leaves each type empty
            break
        scenario = Scenario(nodes=(3, 5)[seed % 2], mix=EMPTY, collection=True, hints=True, repairs=True)
        simulation = Simulation(seed, scenario, random.Random(seed))
        simulation.run()
        report = simulation.report()
        assert not report.violations and report.counts, str(report)
        removed |= {key[:1] for key, versions in simulation.cluster.witness.keys.items() if versions.collections}
    assert removed == {b"h", b"z", b"s"}


test_a_fault_can_be_planted = planting_test(FAULTS)
