"""Planted faults in the work of several data centres (R10): simulated histories find each of them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import pytest
from sim.scenario import Scenario
from sim.simulator import run
from sim.workload import Mix
from tests.sim.planted import Fault, Patch, expect_caught, planting_test

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import RelayReply, RelayWrite, WriteReply, encode
from ringwise.core.replication.forwarding import Forwarding
from ringwise.core.replication.writes.relay import Relay, RelaySender

pytestmark = pytest.mark.long

MIX = Mix(kinds=(("set", 1), ("inspect", 1)), levels=(("local_quorum", 1), ("each_quorum", 1)), keys=30)
TWO = Scenario(nodes=6, datacenters=2, mix=MIX, faults=("partition", "loss"))
WITH_NON_OWNERS = replace(TWO, nodes=8)
ONLY_WRITES = replace(TWO, hints=True, faults=("cut data centre",), mix=replace(MIX, kinds=(("set", 1),), keys=300))


def local_quorum_counts_distant_owners(patch: Patch) -> None:
    votes = Replicas.votes
    patch.setattr(
        Replicas,
        "votes",
        lambda self, nodes, reading=False: len(nodes) if self.distant else votes(self, nodes, reading),
    )


def each_quorum_counts_all_votes_together(patch: Patch) -> None:
    votes = Replicas.votes
    patch.setattr(
        Replicas, "votes", lambda self, nodes, reading=False: len(nodes) if self.parts else votes(self, nodes, reading)
    )


def relay_acknowledges_for_the_others(patch: Patch) -> None:
    receive = Relay.receive

    def hasty(self: Relay, link: Link, message: RelayWrite) -> None:
        for owner in message.others:
            self._peers.post(link, encode(RelayReply(message.id, owner, WriteReply(0, [], [], []))))
        receive(self, link, message)

    patch.setattr(Relay, "receive", hasty)


def local_write_is_forwarded_to_any_data_centre(patch: Patch) -> None:
    patch.setattr(
        Forwarding,
        "owners_up",
        lambda self, _, slot, tried: [
            each for each in self._peers.up(self._topology.serving[slot]) if each not in tried
        ],
    )


def no_hint_if_the_relay_fails(patch: Patch) -> None:
    patch.setattr(RelaySender, "send_directly", lambda _self, _request: None)


FAULTS: list[Fault] = [
    (local_quorum_counts_distant_owners, TWO, {"placed"}),
    (each_quorum_counts_all_votes_together, TWO, {"placed"}),
    (relay_acknowledges_for_the_others, TWO, {"placed"}),
    (local_write_is_forwarded_to_any_data_centre, WITH_NON_OWNERS, {"placed"}),
    (no_hint_if_the_relay_fails, ONLY_WRITES, {"handed"}),
]


@pytest.mark.parametrize(("fault", "scenario", "checks"), FAULTS, ids=[fault.__name__ for fault, *_ in FAULTS])
def test_a_deliberate_fault_is_caught(
    fault: Callable[[Patch], None], scenario: Scenario, checks: set[str], monkeypatch: Patch
) -> None:
    expect_caught(fault, scenario, checks, monkeypatch)


@pytest.mark.parametrize("scenario", [WITH_NON_OWNERS, ONLY_WRITES, None])
def test_without_a_fault_nothing_is_found(scenario: Scenario | None) -> None:
    report = run(1, scenario, datacenters=True)
    assert not report.violations, report


test_a_fault_can_be_planted = planting_test(FAULTS)
