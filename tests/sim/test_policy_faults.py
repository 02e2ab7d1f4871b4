"""Planted faults in buckets with rules of their own (checks/bucket_rules.py): the simulator finds each within a few seeds."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import pytest
from msgspec import structs
from sim import machine
from sim.checks.bucket_rules import union
from sim.history import EXPIRING
from sim.scenario import Scenario
from sim.workload import POLICIES
from tests.sim.planted import Fault, Patch, expect_caught, planting_test, run_short
from tests.sim.scenarios import KILLS, NETWORK

from ringwise.core.bucket_view import BucketView
from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.data.merging import reading
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import Sibling
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.peers import clock_skew
from ringwise.core.replication.merge_functions import MergeFunctions
from ringwise.core.replication.writes.write import WriteCoordinator

PARTITIONS = replace(NETWORK, mix=POLICIES)
CRASHES = replace(KILLS, mix=POLICIES)
CLOCKS = replace(PARTITIONS, nodes=5, faults=("skew", "break", "break"))


def siblings_shown_although_the_last_write_wins(patch: Patch) -> None:
    patch.setattr(Bucket, "visible_siblings", lambda _self, record, wall_ms: reading.siblings(record, wall_ms))


def oldest_version_wins(patch: Patch) -> None:
    def oldest(record: bytes, wall_ms: int) -> list[Sibling]:
        return reading.siblings(record, wall_ms)[-1:]

    patch.setattr(reading, "latest", oldest)


def no_expiry_for_updates(patch: Patch) -> None:
    """`SET … GET` ignores the time to live of the bucket."""
    patch.setattr(WorkingCopy, "default_expiry_ms", 0)


def no_expiry_for_writes_with_a_context(patch: Patch) -> None:
    """`RW.PUT` with a context ignores the time to live of the bucket."""
    write = BucketView.write

    def forgetful(self: BucketView, key: bytes, spec: Write, *rest: Any, **named: Any) -> None:
        if spec.context is not None and self.bucket.number == EXPIRING:
            spec = structs.replace(spec, expiry_ms=1 << 60)
        write(self, key, spec, *rest, **named)

    patch.setattr(BucketView, "write", forgetful)


def merged_value_replaces_later_versions(patch: Patch) -> None:
    """The merged value is written like a plain SET, which replaces everything that its coordinator has by then."""
    write = WriteCoordinator.write

    def blind(self: WriteCoordinator, key: bytes, spec: Write, *rest: Any, **named: Any) -> None:
        write(self, key, structs.replace(spec, context=None) if spec.derived else spec, *rest, **named)

    patch.setattr(WriteCoordinator, "write", blind)


def nothing_is_merged(patch: Patch) -> None:
    patch.setattr(MergeFunctions, "merge", lambda _self, read, record: read.show(record))


def one_sibling_not_merged(patch: Patch) -> None:
    def without_the_first(values: Sequence[bytes]) -> bytes:
        return union(values[1:])

    patch.setattr(machine, "union", without_the_first)


def a_skew_of_seconds_is_not_corrected(patch: Patch) -> None:
    patch.setattr(clock_skew, "SKEW_MS", 30_000.0)


FAULTS: list[Fault] = [
    (a_skew_of_seconds_is_not_corrected, CLOCKS, {"expired"}),
    (siblings_shown_although_the_last_write_wins, PARTITIONS, {"policy"}),
    (oldest_version_wins, PARTITIONS, {"siblings", "value"}),
    (no_expiry_for_updates, CRASHES, {"expired"}),
    (no_expiry_for_writes_with_a_context, CRASHES, {"expired"}),
    (merged_value_replaces_later_versions, PARTITIONS, {"policy"}),
    (nothing_is_merged, PARTITIONS, {"siblings"}),
    (one_sibling_not_merged, PARTITIONS, {"policy"}),
]


@pytest.mark.parametrize(("fault", "scenario", "checks"), FAULTS, ids=[each[0].__name__ for each in FAULTS])
@pytest.mark.long
def test_a_deliberate_fault_is_caught(
    fault: Callable[[Patch], None], scenario: Scenario, checks: set[str], monkeypatch: Patch
) -> None:
    expect_caught(fault, scenario, checks, monkeypatch)


@pytest.mark.parametrize("scenario", [PARTITIONS, CRASHES, CLOCKS], ids=["partitions", "crashes", "clocks"])
@pytest.mark.long
def test_the_scenarios_have_no_violation_without_the_faults(scenario: Scenario) -> None:
    for seed in range(3):
        assert run_short(seed, scenario).violations == []


test_a_fault_can_be_planted = planting_test(FAULTS)
