"""A change of the members survives a power failure at any durable step of any machine (T4)."""

import pytest
from sim.crash_points import CHANGES, CrashPoint, crash_points, run_point
from sim.small_ring import small_ring
from tests.sim.planted import Patch

from ringwise.storage.store import Store

EVERY = 61  # `python -m sim --crash-points` runs all
EVERY_OF_REGROUP = 499  # eight machines have many steps


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.long
def test_a_change_ends_and_loses_nothing(change: str) -> None:
    points = crash_points(change, EVERY_OF_REGROUP if change == "regroup" else EVERY)
    assert points
    for point in points:
        report = run_point(point)
        assert not report.violations, str(report)


@pytest.mark.long
def test_a_new_owner_that_does_not_flush_its_copies_is_found(monkeypatch: Patch) -> None:
    """Copies go past the log, so only a flush brings them to the disk. This owner does not wait for one."""
    monkeypatch.setattr(Store, "flush_taken", lambda _: True)
    with small_ring():
        last = crash_points("join")[-6:]  # After some of these, the final reads repair all lost copies.
        assert {point.machine for point in last} == {"n4"}
        assert any(each.startswith("moved:") for point in last for each in run_point(point).violations)


def test_a_crash_point_has_a_name() -> None:
    for point in (CrashPoint("join", "n2", 17), CrashPoint("leave")):
        assert CrashPoint.parse(str(point)) == point
