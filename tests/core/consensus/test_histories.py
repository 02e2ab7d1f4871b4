"""R7: random histories of one linearizable key have an order that explains all replies, through crashes that lose all that is
not synced."""

import pytest
from sim.checks.linearizability import Register, check
from tests.core.consensus.histories import History
from tests.running.seeds import find_seed

from ringwise.core.consensus.inquiry import Inquiry
from ringwise.core.local.guarded_keys import GuardedKeys
from ringwise.core.local.synced_log import SyncedLog

SEEDS = range(20)


def violation(history):
    return check(history.run(), Register())


@pytest.mark.parametrize("seed", SEEDS)
def test_all_replies_have_one_order(seed):
    history = History(seed, count=2_000)
    assert violation(history) is None
    assert sum(call.outcome == "ok" for call in history.calls) > 3


@pytest.mark.parametrize("seed", range(40))
def test_a_key_that_becomes_linearizable_keeps_the_order_of_plain_writes(seed):
    assert violation(History(seed, plain=0.7, count=400)) is None


FAULTS = {
    "nothing waits for the disk": (0.0, SyncedLog, "note", lambda _self: None),
    "a plain SET passes an open step": (0.7, GuardedKeys, "__contains__", lambda _self, _row_key: False),
    "a step whose outcome is unknown runs again": (0.0, Inquiry, "_find_out", lambda _self, _job: b"-"),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_a_planted_fault_is_found(fault, monkeypatch):
    plain, *patch = FAULTS[fault]
    monkeypatch.setattr(*patch)
    seed = find_seed(lambda seed: violation(History(seed, plain=plain, count=400 if plain else 2_000)), range(100))
    assert seed is not None
