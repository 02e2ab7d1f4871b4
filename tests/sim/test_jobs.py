"""Histories of workers pass, and find a job that is given twice or lost when a rule of R2, R19 or R23 is taken out."""

import pytest
from sim.jobs import run_jobs
from tests.running.seeds import find_seed
from tests.sim.planted import violates

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.leased_keys import LeasedKeys
from ringwise.core.handoff.fallbacks import Fallbacks
from ringwise.core.replication.receipts import Receipts


def a_stale_owner_goes_on_with_a_fallback_node(patch):
    patch.setattr(Fallbacks, "stands_in", lambda *_: True)
    patch.setattr(LeasedKeys, "has_regained_majority", lambda *_: False)


def a_pop_needs_no_majority(patch):
    patch.setattr(Bucket, "agreed", lambda _self, level: level)


def no_step_has_a_receipt(patch):
    patch.setattr(Receipts, "send", lambda *_: False)


@pytest.mark.long
@pytest.mark.parametrize(
    ("fault", "check"),
    [
        (a_stale_owner_goes_on_with_a_fallback_node, "given"),
        (a_pop_needs_no_majority, "given"),
        (no_step_has_a_receipt, "taken"),
    ],
)
def test_random_seeds_find_a_planted_fault(fault, check, monkeypatch):
    with monkeypatch.context() as patch:
        fault(patch)
        seed = find_seed(lambda seed: violates(run_jobs(seed), check), range(1, 40))
    assert seed, "no seed finds it"
    assert not run_jobs(seed).violations, "the seed fails without the fault, too"


@pytest.mark.parametrize("seed", [2, *(pytest.param(each, marks=pytest.mark.long) for each in (3, 4, 5))])
def test_a_history_of_workers_passes(seed):
    report = run_jobs(seed)
    assert not report.violations and report.counts, str(report)
