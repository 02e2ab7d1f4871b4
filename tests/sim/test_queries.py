"""Mixed histories pass if nearly all collections are too large to send whole (V4)."""

import pytest

from ringwise.core.coordinator.reads.at_owner import ReadsAtOwner
from ringwise.core.data.collections import collection_sync
from ringwise.sim.mixed import MixedSimulation


@pytest.mark.parametrize("seed", [21, *(pytest.param(each, marks=pytest.mark.long) for each in (6, 26, 36, 41))])
def test_a_history_with_queries_passes(seed, monkeypatch):
    ask, asked = ReadsAtOwner.ask, []
    monkeypatch.setattr(ReadsAtOwner, "ask", lambda *given, **named: asked.append(ask(*given, **named)))
    monkeypatch.setattr(collection_sync, "SENT_WHOLE_MAX", 100)
    report = MixedSimulation(seed, None).run_and_report()
    assert not report.violations and asked
