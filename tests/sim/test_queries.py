"""Mixed histories pass if nearly all collections are too large to send whole (V4)."""

import pytest
from sim.mixed import MixedSimulation
from sim.small_ring import small_ring
from tests.sim.day import Day

from ringwise.core.data.collections import collection_sync
from ringwise.core.replication.reads.at_owner import ReadsAtOwner


@pytest.mark.parametrize("seed", [21, *(pytest.param(each, marks=pytest.mark.long) for each in (6, 26, 36, 41))])
def test_a_history_with_queries_passes(seed, monkeypatch):
    ask, asked = ReadsAtOwner.ask, []
    monkeypatch.setattr(ReadsAtOwner, "ask", lambda *given, **named: asked.append(ask(*given, **named)))
    monkeypatch.setattr(collection_sync, "SENT_WHOLE_MAX", 100)
    report = MixedSimulation(seed, None).run_and_report()
    assert not report.violations and asked


@pytest.mark.parametrize("ending", [("HPEXPIRE", "h", 50, "FIELDS", 600), ("HDEL", "h")])
def test_each_node_knows_the_type_of_a_hash_of_which_one_field_is_left(ending):
    with small_ring():
        day = Day(nodes=4)
        day.call(day.machines[0], "EVAL", "for n = 0, 600 do redis.call('HINCRBY', KEYS[1], n, 1) end", 1, "h")
        day.call(day.machines[0], *ending, *range(600))
        day.wait(200)
        for machine in day.machines:
            assert day.call(machine, "HMGET", "h", 0, 600) == [None, b"1"]
            assert "WRONGTYPE" in str(day.call(machine, "SISMEMBER", "h", "x"))
