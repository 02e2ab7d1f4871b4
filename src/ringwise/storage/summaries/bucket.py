"""The summary of one bucket: for each slot, the leaves and the root of its Merkle tree, and its counts.

In memory, a bucket has entries only for the slots that it uses, and has all 64 leaves only in slots where it uses more than
eight. A flush reads the entries in place, and frees the empty entries for other slots. A write during the flush copies only the
entry that it changes (S9).
"""

from __future__ import annotations

from array import array
from collections.abc import Collection, Iterator, Mapping
from itertools import chain
from typing import NamedTuple, TypeAlias

from ringwise.core.data.keys import is_memory_row, key_of
from ringwise.core.repair.bucket_tree import BucketTree, BySlot, encode_leaves
from ringwise.core.repair.merkle_tree import leaf_of

EMPTY_BYTES = 1_000  # An empty summary takes so much memory.
ENTRY_BYTES = 150  # Each slot in use takes so much more, beside its array of leaves.

_Entry: TypeAlias = "tuple[bytes, array[int] | None, int, int]"  # It has the leaves, the root and the counts.


class SlotSummary(NamedTuple):
    """The Merkle hashes and the counts of some rows of one bucket in one slot, or the difference between two such summaries."""

    leaves: int = 0  # as in `BucketTree.packed_leaves`
    root: int = 0
    counts: int = 0  # packed (core/local/counts.py)

    @classmethod
    def of(cls, row_key: bytes, terms: int, counts: int) -> SlotSummary:
        """Returns the summary of one row, or of one change. `terms` is the row's hash, or the XOR of the old and the new hash."""
        terms = 0 if is_memory_row(row_key) else terms
        return cls(terms << 64 * leaf_of(0, key_of(row_key)), terms, counts)

    def plus(self, other: SlotSummary) -> SlotSummary:
        return SlotSummary(self.leaves ^ other.leaves, self.root ^ other.root, self.counts + other.counts)

    def minus(self, other: SlotSummary) -> SlotSummary:
        return SlotSummary(self.leaves ^ other.leaves, self.root ^ other.root, self.counts - other.counts)


class BucketSummary(BucketTree):
    """The Merkle tree and the counts of one bucket. Each change begins with `open`, because a flush reads entries in place."""

    def __init__(self) -> None:
        super().__init__()
        self.packed_counts: list[int] = []
        self.total = 0  # their sum
        self.is_void = False
        self.changed: dict[int, int] = {}  # These of the `entries` were opened since the last flush began.
        self._stale: set[int] = set()  # The next flush stores these slots, too.
        self._frozen: FrozenBucket | None = None

    @property
    def counts(self) -> Mapping[int, int]:
        return BySlot(self.entries, self.packed_counts)

    @property
    def memory_bytes(self) -> int:
        return EMPTY_BYTES + ENTRY_BYTES * len(self.packed_counts) + self.leaves_bytes

    @property
    def needs_flush(self) -> bool:
        return bool(self.changed or self._stale)

    def stored_slots(self) -> Iterator[int]:
        """Returns the slots in which the bucket may have records, in memory or in the engine. A slot may come twice."""
        return chain(self.entries, self._frozen.slots if self._frozen else ())

    def _append_entry(self) -> int:
        self.packed_counts.append(0)
        return super()._append_entry()

    def open(self, slot: int) -> int:
        """Prepares the slot's entry for a change, and returns its index. Call it again after a flush has begun.

        A running flush keeps a copy of the old entry.
        """
        entry = self.changed.get(slot)
        if entry is None:
            entry = self.changed[slot] = self.entry_of(slot)
            if self._frozen is not None:
                self._frozen.keep(slot, entry)
        return entry

    def of(self, slot: int) -> SlotSummary:
        if (entry := self.entries.get(slot)) is None:
            return SlotSummary()
        return SlotSummary(self.packed_leaves(slot), self.root_hashes[entry], self.packed_counts[entry])

    def load(self, slot: int, summary: SlotSummary) -> None:
        """Sets the summary of a slot, but does not mark the slot as changed, so the next flush need not store it."""
        self.set_hashes(entry := self.entry_of(slot), summary.leaves, summary.root)
        self.count(entry, summary.counts - self.packed_counts[entry])

    def add(self, slot: int, change: SlotSummary) -> None:
        summary = self.of(slot).plus(change) if slot in self.entries else change
        self.open(slot)
        self.load(slot, summary)

    def count(self, entry: int, change: int) -> None:
        self.packed_counts[entry] += change
        self.total += change

    def rewrite(self) -> None:
        """Makes the next flush store the summaries of all slots, even the unchanged ones."""
        self._stale.update(self.entries)

    def end(self) -> None:
        """Discards all entries, because the bucket was emptied or dropped.

        The next flush deletes their rows from the engine. A running flush still sees the entries.
        """
        self.rewrite()
        super().__init__()
        self.packed_counts = []
        self.total = 0
        self.changed = {}
        self.is_void = True

    def freeze(self) -> FrozenBucket:
        """Returns a view of the changed slots for a flush. It shows their present summaries until `flushed` is called."""
        if self._stale:
            self._stale.update(self.changed)
        self._frozen = FrozenBucket(self, self._stale or self.changed)
        self.changed = {}
        self._stale = set()
        return self._frozen

    def flushed(self) -> None:
        self._frozen = None


class FrozenBucket:
    """Some slots of a bucket as they were when a flush began. Their entries are shared with the bucket, and copied on write."""

    def __init__(self, bucket: BucketSummary, slots: Collection[int]) -> None:
        self.slots = slots
        self._entries = bucket.entries
        self._free_entries = bucket.free_entries
        self._numbers = bucket.leaf_numbers
        self._hashes = bucket.leaf_hashes
        self._roots = bucket.root_hashes
        self._counts = bucket.packed_counts
        self._kept: dict[int, _Entry] = {}

    def keep(self, slot: int, entry: int) -> None:
        """Saves a copy of the slot's entry before its first change, if the flush has to store that slot."""
        if slot in self.slots:
            hashes = self._hashes[entry]
            self._kept[slot] = self._numbers[entry], hashes and hashes[:], self._roots[entry], self._counts[entry]

    def to_flush(self, slot: int) -> tuple[bytes, int, int]:
        """Returns what the flush stores for a slot: its encoded Merkle leaves, its root and its packed counts.

        If the slot was empty when the flush began and has not changed since, its entry is freed.
        """
        # hot path
        if slot in self._kept:
            numbers, hashes, root, counts = self._kept[slot]
            return encode_leaves(numbers, hashes, root), root, counts
        if (entry := self._entries.get(slot)) is None:
            return b"", 0, 0
        root = self._roots[entry]
        counts = self._counts[entry]
        leaves = encode_leaves(self._numbers[entry], self._hashes[entry], root)
        if not (leaves or root or counts):
            self._free_entries.append(self._entries.pop(slot))
        return leaves, root, counts
