"""The objects of the coordinator refuse an event that their state does not allow."""

import pytest
from tests.core.nodes import Cluster, Heard
from tests.core.replacing import FAST
from tests.core.transcript import Scene

from ringwise.core.consensus.agreement import Agreement
from ringwise.core.consistency import QUORUM
from ringwise.core.peers.batch import OPEN, SENT


def test_a_write_batch_is_sent_once_and_counts_its_own_log_once():
    cluster = Cluster()
    node = cluster.nodes[0]
    node.put(b"k", b"v", QUORUM, Heard(), 0)
    (batch,) = node.writes.batches.open.values()
    assert batch.state is OPEN
    cluster.run()
    assert batch.state is SENT
    with pytest.raises(AssertionError, match="sent once"):
        node.writes.quorum.send(batch)
    with pytest.raises(AssertionError, match="answers once"):
        node.writes.quorum.count_logged([batch])


def test_a_proposer_goes_through_its_phases_once(monkeypatch):
    scene, seen, agreements = Scene(3, FAST), [], []

    def note(self, name, value):
        object.__setattr__(self, name, value)
        if name == "phase" and value.name not in seen[-1:]:
            seen.append(value.name)
            agreements.append(self)

    monkeypatch.setattr(Agreement, "__setattr__", note)
    assert scene.command("a>", "MSET {k}a 1 {k}b 2") == ["a< OK"]
    assert seen == ["NEW", "PREPARING", "PROMISED", "ACCEPTING", "CHOSEN", "ENDED"]
    with pytest.raises(AssertionError, match="majority of promises"):
        agreements[0].accept(b"")
    with pytest.raises(AssertionError, match="reads nothing"):
        agreements[0].prepare([], [], only_reads=True)


def test_an_acceptor_promises_accepts_and_settles():
    scene, seen = Scene(3, FAST), []
    scene.send("a", "MSET {k}a 1 {k}b 2")
    for _ in range(12):
        scene.hop()
        seen += [each.standing.name for each in scene.node("b").steps.acceptor.groups.values()]
    assert [*dict.fromkeys(seen)] == ["PROMISED", "ACCEPTED", "SETTLED"]
