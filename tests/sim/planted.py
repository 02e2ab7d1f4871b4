"""For the tests that plant a fault: the simulator must find it within some seeds."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

import pytest

from ringwise.core.operations.draft import Draft
from ringwise.core.operations.table import OPERATIONS
from ringwise.sim.scenario import Scenario
from ringwise.sim.simulator import run

Patch: TypeAlias = pytest.MonkeyPatch
# The fault, its scenario, the checks that may find it, and how many seeds they may need.
Fault: TypeAlias = tuple[Callable[[Patch], None], Scenario, set[str], int]


def replace_operation(patch: Patch, name: str, faulty: Callable[..., object]) -> None:
    """Wherever a command or a step applies this operation, the faulty one runs."""
    apply, right = Draft.apply, OPERATIONS[name]

    def applied(draft, operation, *arguments, **named):
        return apply(draft, faulty if operation is right else operation, *arguments, **named)

    patch.setattr(Draft, "apply", applied)


def expect_caught(
    fault: Callable[[Patch], None], scenario: Scenario, checks: set[str], seeds: int, patch: Patch, first: int = 1
) -> None:
    """Fail the test if none of the checks finds the fault."""
    fault(patch)
    failed: set[str] = set()
    for seed in range(first, first + seeds):
        failed |= {violation.partition(":")[0] for violation in run(seed, scenario).violations}
        if failed & checks:
            return
    pytest.fail(f"not found in {seeds} seeds; other violations: {sorted(failed) or 'none'}")


def planting_test(faults: list[Fault]) -> Callable[[Fault, Patch], None]:
    """A test that every fault fits the code. Renamed functions show up in it at once, and not after minutes of histories."""

    @pytest.mark.parametrize("fault", faults, ids=lambda fault: fault[0].__name__)
    def test(fault: Fault, monkeypatch: Patch) -> None:
        fault[0](monkeypatch)

    return test
