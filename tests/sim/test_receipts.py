"""R19: races keep a serial order if their steps are forwarded with receipts to an owner that fails."""

import pytest
from sim import races
from sim.mixed import run_races
from tests.running.seeds import find_seed

from ringwise.core.replication import receipts
from ringwise.core.replication.forwarding import Forwarding
from ringwise.server.execute.call import Call


def forward_with_receipts(monkeypatch):
    """The steps that a fault hits come through a node that does not own their key. Returns the steps that were repeated."""
    send_step, plan, failed, repeated = Forwarding.send_step, races.Races._plan, receipts._Forwarded.failed, set()

    def send_as_consumer(self, key, step, level, sink, index, bucket, *rest):
        self.receipts.queues.add(bucket.number)
        send_step(self, key, step, level, sink, index, bucket, *rest)

    def plan_elsewhere(self, key, game, level, datacenter, times_ms, victim=None):
        others = (each for each in self._staying(datacenter) if not races._owns(each, key))
        plan(self, key, game, level, datacenter, times_ms, victim and next(others, victim))

    def note_failure(self, index, error):
        failed(self, index, error)
        repeated.update([self] if self._repeats else ())

    monkeypatch.setattr(Forwarding, "send_step", send_as_consumer)
    monkeypatch.setattr(Call, "wants_receipt", lambda _: True)
    monkeypatch.setattr(races.Races, "_plan", plan_elsewhere)
    monkeypatch.setattr(receipts._Forwarded, "failed", note_failure)
    return repeated


@pytest.mark.long
def test_repeated_steps_have_a_serial_order(monkeypatch):
    repeated = forward_with_receipts(monkeypatch)
    for seed in range(1, 30):
        assert run_races(seed).violations == []
        if len(repeated) >= 30:
            return
    pytest.fail(f"only {len(repeated)} steps were repeated")


@pytest.mark.long
def test_a_repetition_that_misses_its_receipt_is_found(monkeypatch):
    forward_with_receipts(monkeypatch)
    failed = receipts._Forwarded.failed

    def with_another_key(self, index, error):
        self._step.receipt_key += b"0"
        failed(self, index, error)

    monkeypatch.setattr(receipts._Forwarded, "failed", with_another_key)
    assert find_seed(lambda seed: run_races(seed).violations, range(1, 40))
