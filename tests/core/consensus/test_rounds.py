"""A round of Paxos ends early if no owner will answer it."""

import pytest
from tests.core.rebalancing.moves import SLOT
from tests.core.replacing import FAST, LIVE
from tests.core.transcript import Scene

from ringwise.core.consensus.rounds import Round
from ringwise.core.consistency import STRONG


@pytest.mark.parametrize("is_flushed", [False, True])
def test_a_round_that_begins_after_a_flush_of_its_bucket_does_not_wait_for_its_deadline(is_flushed):
    scene, ended = Scene(3, FAST), []
    node = scene.node("a")
    if is_flushed:
        assert scene.command("a>", "FLUSHDB") == ["a< OK"]
    rounds = node.steps.updates.leaseholder._keys.rounds
    Round(rounds, LIVE.row_key(b"k"), [SLOT], node.topology.epoch, STRONG, ended.append)
    scene.command("tick", "100")
    assert [each.has_moved for each in ended] == [True] * is_flushed
