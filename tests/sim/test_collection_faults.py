"""Planted faults in indexed collections (collections/indexed_collection.py): the simulator finds each within a few seeds."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace

import pytest
from msgspec import structs
from sim.scenario import LONG_TURN_MS, Scenario
from sim.simulator import is_indexed
from tests.sim.planted import SEEDS_MAX, Fault, Patch, expect_caught, planting_test, replace_operation, run_short
from tests.sim.scenarios import ADDING, ADDING_MEMBERS, FIELDS, KILLS, NETWORK, SCORED

from ringwise.core.data.causal_context import DotSet
from ringwise.core.data.collections import collection_changes, collection_merge, collection_sync, deltas
from ringwise.core.data.collections.deltas import Revisions
from ringwise.core.data.record import Dot
from ringwise.core.operations.sets import set_add
from ringwise.storage.log.replay import Replay

INDEXED = [seed for seed in range(SEEDS_MAX) if is_indexed(seed)]

MEMBERS = replace(ADDING, mix=ADDING_MEMBERS)
CROWDED = replace(MEMBERS, turn_ms=LONG_TURN_MS)  # several writers in one turn
PARTITIONS = replace(NETWORK, mix=ADDING_MEMBERS)
LOST_CHANGES = replace(
    NETWORK, faults=("loss",), mix=replace(ADDING_MEMBERS, sets=4, kinds=(("add", 5), ("remove", 5), ("members", 2)))
)
OUTAGES = replace(LOST_CHANGES, faults=("crash", "loss"))
RESTARTS = replace(KILLS, mix=ADDING_MEMBERS, memtable_bytes=4_000, segment_bytes=4_000)


def many_steps(patch: Patch) -> None:
    """This is no fault: small collections remember their last changes as large ones do, and send those instead of everything."""
    patch.setattr(deltas, "REVISIONS_SHARE", 0.01)


def gap_taken_for_seen(patch: Patch) -> None:
    """V3: the vector covers a change that has not arrived."""

    def advanced(self: DotSet, dots: Iterable[Dot]) -> None:
        for actor, counter in dots:
            self.vector[actor] = max(counter, self.vector.get(actor, 0))

    patch.setattr(DotSet, "add", advanced)


def missing_change_taken_for_applied(patch: Patch) -> None:
    """V3: a node does not ask for a change of which it only knows the dot, and nobody notices that the states differ."""
    many_steps(patch)
    patch.setattr(collection_sync, "_contradicts", lambda *_: False)
    patch.setattr(collection_changes, "_missing_changes", lambda *_: frozenset())


def removal_without_names(patch: Patch) -> None:
    """The delta of a removal does not name the members, so other owners do not find them."""
    delta_of = collection_changes.delta_of
    patch.setattr(collection_changes, "delta_of", lambda *given: structs.replace(delta_of(*given), names=[]))


def new_changes_not_sent(patch: Patch) -> None:
    """A reader with another state is told that there is nothing new."""
    patch.setattr(collection_sync, "answer", lambda record, digest: record if len(digest) == 8 else None)


def only_the_last_change_sent(patch: Patch) -> None:
    """A reader that lacks several changes gets one."""
    many_steps(patch)
    missed_by = Revisions.missed_by
    patch.setattr(Revisions, "missed_by", lambda self, reader: (missed_by(self, reader) or ())[-1:] or None)


def replay_without_the_base(patch: Patch) -> None:
    """A restart takes a delta in the log for the whole record."""
    patch.setattr(Replay, "_read_now", lambda _self, _slot, _row_key: b"")


def changes_of_the_other_side_lost_in_a_merge(patch: Patch) -> None:
    """A merge of two states ignores the changes of one."""
    patch.setattr(collection_merge, "_merge_by_steps", lambda mine, _theirs: mine)


def second_writer_of_a_turn_lost(patch: Patch) -> None:
    """B5: if several clients add members in one turn, only those of the first are written."""
    working_copies = set()

    def add(working_copy, *arguments):
        if working_copy in working_copies:
            return 1
        working_copies.add(working_copy)
        return set_add(working_copy, *arguments)

    replace_operation(patch, "set_add", add)


FAULTS: list[Fault] = [
    (gap_taken_for_seen, PARTITIONS, {"member", "siblings", "converged", "stale"}),
    (missing_change_taken_for_applied, LOST_CHANGES, {"member", "siblings", "converged", "stale"}),
    (removal_without_names, MEMBERS, {"member", "siblings", "converged"}),
    (removal_without_names, replace(ADDING, mix=FIELDS), {"member", "siblings", "converged"}),
    (new_changes_not_sent, MEMBERS, {"member", "stale"}),
    (only_the_last_change_sent, OUTAGES, {"member", "stale"}),
    (replay_without_the_base, RESTARTS, {"member", "stale", "lost", "dots", "converged"}),
    (changes_of_the_other_side_lost_in_a_merge, MEMBERS, {"member", "stale"}),
    (second_writer_of_a_turn_lost, CROWDED, {"member"}),
]
NAMES = [f"{fault.__name__}-{number}" for number, (fault, *_) in enumerate(FAULTS)]


@pytest.mark.parametrize(("fault", "scenario", "checks"), FAULTS, ids=NAMES)
@pytest.mark.long
def test_a_deliberate_fault_is_caught(
    fault: Callable[[Patch], None], scenario: Scenario, checks: set[str], monkeypatch: Patch
) -> None:
    expect_caught(fault, scenario, checks, monkeypatch, INDEXED)


@pytest.mark.parametrize(
    "scenario",
    [
        MEMBERS,
        CROWDED,
        PARTITIONS,
        LOST_CHANGES,
        OUTAGES,
        RESTARTS,
        *(replace(ADDING, mix=mix) for mix in (FIELDS, SCORED)),
    ],
)
@pytest.mark.long
def test_the_scenarios_have_no_violation_without_the_faults(scenario: Scenario, monkeypatch: Patch) -> None:
    if scenario in (LOST_CHANGES, OUTAGES):
        many_steps(monkeypatch)
    for seed in INDEXED[:2]:
        assert run_short(seed, scenario).violations == []


test_a_fault_can_be_planted = planting_test(FAULTS)
