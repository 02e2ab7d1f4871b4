"""The summary of one bucket: for each slot, the leaves and the root of its Merkle tree, and its counts."""

from __future__ import annotations

from copy import copy
from typing import NamedTuple

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.keys import is_memory_row, key_of
from ringwise.core.repair.merkle_tree import NO_LEAVES, BucketTree, leaf_of

_NO_ROOTS = BucketTree().roots  # Void summaries share them, because a test suite may leave thousands before a flush.


class SlotSummary(NamedTuple):
    """Of some rows of one bucket in one slot, or the difference between two such summaries."""

    leaves: int = 0  # as in `BucketTree.packed_leaves`
    root: int = 0
    counts: int = 0  # packed (core/store/counts.py)

    @classmethod
    def of(cls, rkey: bytes, terms: int, counts: int) -> SlotSummary:
        """Of one row, or of its change."""
        terms = 0 if is_memory_row(rkey) else terms
        return cls(terms << 64 * leaf_of(0, key_of(rkey)), terms, counts)

    def plus(self, other: SlotSummary) -> SlotSummary:
        return SlotSummary(self.leaves ^ other.leaves, self.root ^ other.root, self.counts + other.counts)

    def minus(self, other: SlotSummary) -> SlotSummary:
        return SlotSummary(self.leaves ^ other.leaves, self.root ^ other.root, self.counts - other.counts)


class BucketSummary(BucketTree):
    """A flush takes its copy in a fraction of a millisecond, because the leaves of a slot are copied on write."""

    def __init__(self) -> None:
        super().__init__()
        self.counts: dict[int, int] = {}  # by slot
        self.total = 0  # their sum
        self.is_void = False
        self.changed: set[int] = set()  # slots, since the last flush began
        self.is_writable = bytearray(ALL_SLOTS)  # by slot: it is in `changed`, and nothing else has its leaves

    def make_writable(self, slot: int) -> None:
        self.leaves[slot] = self.leaves.get(slot, NO_LEAVES)[:]
        self.is_writable[slot] = 1
        self.changed.add(slot)

    def set_leaves(self, slot: int, packed: int) -> None:
        super().set_leaves(slot, packed)
        self.is_writable[slot] = 0

    def of(self, slot: int) -> SlotSummary:
        return SlotSummary(self.packed_leaves(slot), self.roots[slot], self.counts.get(slot, 0))

    def add(self, slot: int, change: SlotSummary) -> None:
        self.set_leaves(slot, self.packed_leaves(slot) ^ change.leaves)
        self.roots[slot] ^= change.root
        self.count(slot, change.counts)
        self.changed.add(slot)

    def count(self, slot: int, change: int) -> None:
        self.counts[slot] = self.counts.get(slot, 0) + change
        self.total += change

    def end(self) -> None:
        """Empties the summary of a void incarnation, which never changes again. The next flush removes its rows."""
        self.changed.update(self.counts, self.leaves)
        self.counts, self.total, self.is_void = {}, 0, True
        self.leaves, self.roots, self.is_writable = {}, _NO_ROOTS, bytearray()

    def freeze(self) -> BucketSummary:
        """A copy for a flush, which takes over the changed slots."""
        if self.is_void:
            frozen, self.changed = copy(self), set()
            return frozen
        frozen = BucketSummary()
        frozen.leaves, frozen.roots, frozen.counts = self.leaves.copy(), self.roots[:], self.counts.copy()
        frozen.changed, self.changed, self.is_writable = self.changed, set(), bytearray(ALL_SLOTS)
        return frozen
