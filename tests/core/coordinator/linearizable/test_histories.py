"""R7: random histories of one linearizable key have an order that explains all replies, through crashes that lose all that is
not synced."""

import pytest
from tests.core.coordinator.linearizable.histories import History

from ringwise.core.cluster.formats import FORMAT_BEFORE
from ringwise.core.cluster.paxos_messages import Learn
from ringwise.core.cluster.topology import Topology
from ringwise.core.coordinator.updates.inquiry import Inquiry
from ringwise.core.replica.guarded_keys import GuardedKeys
from ringwise.core.replica.synced_log import SyncedLog
from ringwise.sim.checks.linearizability import Register, check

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


class Upgrade(History):
    """The nodes begin with registers. Each gets the document that ends them at another moment."""

    def __init__(self, seed, monkeypatch):
        super().__init__(seed, plain=seed % 2 * 0.3, count=1_500)
        older = self.node(0).topology.document
        monkeypatch.setattr(
            Topology, "allows", lambda own, feature: own.epoch > older.epoch or feature <= FORMAT_BEFORE
        )
        self._newer, self._from_ms = Learn(older.successor().encode()), self.rng.randrange(20, 700)
        for node in self.cluster.nodes:
            node.registers.has_work = True
        self._steps[0].append(self._upgrade)
        self._steps[1].append(5)

    def _upgrade(self):
        node, other = self.rng.sample(self.cluster.nodes, 2)
        if self.now_ms >= self._from_ms:
            node.receive(self.cluster.links[node.id, other.id], self._newer)
            self.cluster.step(node)


@pytest.mark.parametrize("seed", range(40))
def test_so_they_have_while_the_format_rises(seed, monkeypatch):
    history = Upgrade(seed, monkeypatch)
    assert violation(history) is None
    assert not any(node.registers.is_in_force for node in history.cluster.nodes)


FAULTS = {
    "nothing waits for the disk": (0.0, SyncedLog, "note", lambda _self: None),
    "a plain SET passes an open step": (0.7, GuardedKeys, "__contains__", lambda _self, _rkey: False),
    "a step whose outcome is unknown runs again": (0.0, Inquiry, "begin", lambda self: self.replied(0, b"-")),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_a_planted_fault_is_found(fault, monkeypatch):
    plain, *patch = FAULTS[fault]
    monkeypatch.setattr(*patch)
    assert any(violation(History(seed, plain=plain, count=400 if plain else 2_000)) for seed in range(100))
