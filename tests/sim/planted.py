"""For the tests that plant a fault: the simulator must find it within some seeds."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TypeAlias

import pytest
from sim.scenario import Scenario
from sim.simulator import Report, run
from sim.small_ring import small_ring
from tests.running.seeds import find_seed

from ringwise.core.operations.table import OPERATIONS
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.server.execute.key_step import KeyView

Patch: TypeAlias = pytest.MonkeyPatch
# The fault, its scenario, and the checks that may find it.
Fault: TypeAlias = tuple[Callable[[Patch], None], Scenario, set[str]]
# Any change of a protocol gives each seed another history. So a scenario is made for one seed in five to find its fault, or more.
SEEDS_MAX = 80


def replace_operation(patch: Patch, name: str, faulty: Callable[..., object]) -> None:
    """Wherever a command or a step applies this operation, the faulty one runs."""
    apply, right = WorkingCopy.apply, OPERATIONS[name]

    def applied(working_copy, operation, *arguments, **named):
        return apply(working_copy, faulty if operation is right else operation, *arguments, **named)

    patch.setitem(OPERATIONS, name, faulty)
    patch.setattr(WorkingCopy, "apply", applied)
    patch.setattr(KeyView, "apply", lambda view, _key, *given, **named: view.working_copy.apply(*given, **named))


def run_short(seed: int, scenario: Scenario) -> Report:
    """A history with as many faults as usual, at a third of the cost: it is half as long, and has fewer slots and ticks."""
    mix = replace(scenario.mix, operations=scenario.mix.operations // 2)
    with small_ring():
        return run(seed, replace(scenario, mix=mix, duration_ms=scenario.duration_ms / 2, timer_gap_ms=50.0))


def expect_caught(
    fault: Callable[[Patch], None],
    scenario: Scenario,
    checks: set[str],
    patch: Patch,
    seeds: Sequence[int] = range(1, SEEDS_MAX + 1),
) -> None:
    """Fail the test if none of the checks finds the fault."""
    fault(patch)
    failed: set[str] = set()

    def finds_it(seed: int) -> bool:
        found = {violation.partition(":")[0] for violation in run_short(seed, scenario).violations}
        failed.update(found)
        # A fault that no longer fits the code raises exceptions, and nodes that die of them break promises, too.
        return bool(found & checks) and "exception" not in found - checks

    if find_seed(finds_it, seeds) is None:
        pytest.fail(f"not found in {len(seeds)} seeds; violations: {sorted(failed) or 'none'}")


def violates(report: Report, check: str) -> bool:
    return any(violation.startswith(check) for violation in report.violations)


def planting_test(faults: list[Fault]) -> Callable[[Fault, Patch], None]:
    """A test that every fault fits the code. Renamed functions show up in it at once, and not after minutes of histories."""

    @pytest.mark.parametrize("fault", faults, ids=lambda fault: fault[0].__name__)
    def test(fault: Fault, monkeypatch: Patch) -> None:
        fault[0](monkeypatch)

    return test
