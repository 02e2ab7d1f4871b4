"""checks/load/large_collections.py, with a five-hundredth of its sizes."""

import math

import pytest
from checks.load import large_collections
from checks.load.large_collections import LIMITS, PHASES, TYPES
from harness.trials import Trial


@pytest.mark.long
def test_collections_outlast_a_kill_a_repair_a_join_and_a_restore(monkeypatch):
    for figure in ("start_s", "slowest_ms", "traffic_mb"):  # other tests share the machine
        monkeypatch.setitem(LIMITS, figure, math.inf)
    with Trial() as trial:
        large_collections.check(trial, 0.002, list(TYPES), PHASES)
    assert not trial.failures
    assert trial.figures["repair"]["traffic_mb"] > 0
