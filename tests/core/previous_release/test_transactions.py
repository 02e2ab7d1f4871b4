"""Transactions while a member runs the release before, and across the moment at which the last one has been upgraded."""

import pytest
from tests.core.transactions.bank import FAULTS, problems
from tests.server.racing import Racing, says, script

pytestmark = pytest.mark.usefixtures("during_upgrade")
COUNT_ALL = "for _, key in ipairs(KEYS) do redis.call('INCR', key) end return redis.call('MGET', unpack(KEYS))"


@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("victim", ["the coordinator", "a holder"])
def test_a_transfer_is_whole_or_absent(victim, fault):
    assert [*problems(victim, fault)] == []


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("nodes", [3, 5])
def test_both_protocols_exclude_each_other(nodes, seed, monkeypatch):
    cluster, lines = Racing(nodes, seed), [script(COUNT_ALL, *"xyz"), "MULTI; INCR z; INCR y; INCR x; EXEC"]
    clients = cluster.start(says(*lines * 3) for _ in range(nodes))
    cluster.until(lambda: len(clients[0].history) > 2 and any(node.group_parts.steps for node in cluster.nodes))
    monkeypatch.undo()
    counts = sorted([*map(int, each.reply)] for each in cluster.finish(clients))
    assert counts == [[at + 1] * 3 for at in range(6 * nodes)]
