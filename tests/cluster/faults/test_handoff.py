"""A node that was away gets what it missed by hint, and a full hint store refuses what it would have to promise (R2, R4)."""

from tests.cluster.conftest import run_program


def test_hints_bring_everything_and_a_full_store_of_them_loses_nothing(tmp_path):
    figures, _ = run_program("checks.faults.handoff", tmp_path / "figures.json", "--keys", "6000")
    assert figures["away"]["handed over"] and figures["full"]["refused"]
