"""Faults to plant in the moves of slots (T4)."""

from __future__ import annotations

from collections.abc import Sequence

from tests.sim.planted import Patch

from ringwise.core.cluster import slot_moves
from ringwise.core.cluster.ring import SLOTS
from ringwise.core.peers.tally import Tally
from ringwise.core.rebalancing import scheduler
from ringwise.core.rebalancing.slot_proofs import SlotProofs
from ringwise.core.repair import hash_responder
from ringwise.core.repair.bootstrap import Bootstrap


def in_long_steps(patch: Patch) -> None:
    """This is no fault: all slots move at once, and each step takes some seconds."""
    patch.setattr(slot_moves, "SLOTS_AT_ONCE", SLOTS)
    patch.setattr(scheduler, "PAUSE_MS", 4_000.0)
    patch.setattr(hash_responder, "BULK_KEYS", 4)


def _count_alone(patch: Patch, partner: str) -> None:
    in_long_steps(patch)

    real = Tally.add

    def add(self: Tally, node: bytes, positions: Sequence[int]) -> Sequence[int]:
        pair = self._sets[0].extra, self._sets[0].partner
        if self._reading or node not in pair:
            return real(self, node, positions)
        counted = pair if node == getattr(self._sets[0], partner) else ()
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
    patch.setattr(hash_responder, "BULK_KEYS", 4)
    patch.setattr(Bootstrap, "_has_enough", lambda _: True)


def slot_is_dropped_without_a_proof(patch: Patch) -> None:
    """An earlier owner takes each slot for proved."""
    patch.setattr(SlotProofs, "prove", lambda _self, _job, roots, proved: proved.update(roots))
