"""Planted faults in the moves of slots (T4): histories in which members join, leave and die find each of them."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace

import pytest
from tests.sim.planted import Fault, Patch, expect_caught
from tests.sim.test_faults import NETWORK, WRITES

from ringwise.core.cluster import slot_moves
from ringwise.core.cluster.ring import SLOTS
from ringwise.core.peers.tally import Tally
from ringwise.core.rebalancing import scheduler
from ringwise.core.repair import hash_responder
from ringwise.core.repair.bootstrap import Bootstrap
from ringwise.sim.network import Quality
from ringwise.sim.scenario import Scenario

pytestmark = pytest.mark.long

READS_AND_WRITES = replace(WRITES, kinds=(("set", 1), ("inspect", 1)), levels=(("strong", 1),), keys=100, stampede=0.0)
MOVES = replace(NETWORK, spares=2, faults=("partition", "one way", "loss", "crash"), mix=READS_AND_WRITES)
# Copying takes some time.
FAR = replace(MOVES, network=Quality(50.0, 50.0))
# Writes and new documents often miss a node.
SLOW_MOVES = replace(MOVES, nodes=4, spares=1, network=Quality(5.0, 20.0), faults=("loss", "partition", "one way"))


def in_long_steps(patch: Patch) -> None:
    """This is no fault: all slots move at once, and each step takes some seconds."""
    patch.setattr(slot_moves, "SLOTS_AT_ONCE", SLOTS)
    patch.setattr(scheduler, "PAUSE_MS", 4_000.0)
    patch.setattr(hash_responder, "PAGE_KEYS", 4)


def _count_alone(patch: Patch, partner: str) -> None:
    in_long_steps(patch)

    real = Tally.add

    def add(self: Tally, node: bytes, positions: Sequence[int]) -> Sequence[int]:
        pair = self._replicas.extra, self._replicas.partner
        if self._reading or node not in pair:
            return real(self, node, positions)
        counted = pair if node == getattr(self._replicas, partner) else ()
        return [position for each in counted for position in real(self, each, positions)]

    patch.setattr(Tally, "add", add)


def new_owner_counts_alone(patch: Patch) -> None:
    """The acknowledgement of the new owner counts, whether or not the earlier one has the write."""
    _count_alone(patch, "arriving")


def earlier_owner_counts_alone(patch: Patch) -> None:
    """The acknowledgement of the earlier owner counts, whether or not the new one has the write."""
    _count_alone(patch, "leaving")


def read_before_it_is_copied(patch: Patch) -> None:
    """Reads go to the new owner before it has the data."""
    patch.setattr(hash_responder, "PAGE_KEYS", 4)
    patch.setattr(Bootstrap, "_has_enough", lambda self: self._begun is not None)


STRONG = {"votes", "moved", "stale", "lost", "backwards", "shadowed", "blind"}
FAULTS: list[Fault] = [
    (new_owner_counts_alone, SLOW_MOVES, STRONG, 16),
    (earlier_owner_counts_alone, SLOW_MOVES, STRONG, 16),
    (read_before_it_is_copied, FAR, STRONG, 16),
]


@pytest.mark.parametrize(("fault", "scenario", "checks", "seeds"), FAULTS, ids=[fault.__name__ for fault, *_ in FAULTS])
def test_a_deliberate_fault_is_caught(
    fault: Callable[[Patch], None], scenario: Scenario, checks: set[str], seeds: int, monkeypatch: Patch
) -> None:
    expect_caught(fault, scenario, checks, seeds, monkeypatch)
