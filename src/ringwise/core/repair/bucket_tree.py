"""The hashes that the keys of one bucket add to the Merkle trees (merkle_tree.py), in little memory.

Each bucket has leaves of its own, and a leaf of the tree is the XOR of them. So a flushed bucket leaves the tree at once. A
bucket takes memory only for the slots and leaves that it uses.

*Packed leaves* are the 64 hashes of a slot as one number, with the first leaf in the lowest 64 bits.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator, Mapping, Sequence, ValuesView
from itertools import compress
from sys import byteorder

from ringwise.core.cluster.ring import ALL_SLOTS

LEAF_BITS = 6
LEAVES = 1 << LEAF_BITS  # A slot has so many leaves.
SPARSE_LEAVES = 8  # A slot that uses more leaves gets all of them.
ARRAY_BYTES = 100  # An array takes about so much memory beside its items.

ALL_LEAVES = bytes(range(LEAVES))
_NO_LEAVES = array("Q", [0]) * LEAVES
_LOWEST_FIRST = slice(None, None, 1 if byteorder == "little" else -1)
_INTEGERS = tuple(range(ALL_SLOTS))  # All buckets share these objects, each of which takes 32 bytes.


def unpack_leaves(number: int) -> array[int]:
    return array("Q", number.to_bytes(8 * LEAVES, byteorder))[_LOWEST_FIRST]


def encode_leaves(numbers: bytes, hashes: array[int] | None, root: int) -> bytes:
    """Returns one slot's packed leaves as big-endian bytes, without leading zeros. The arguments are its `BucketTree` entry."""
    # hot path
    if hashes is None:
        return (root.to_bytes(8) + bytes(8 * sum(numbers))).lstrip(b"\0")
    if numbers is ALL_LEAVES:
        leaves = hashes[::-1]
    else:
        leaves = _spread(numbers, hashes)
        leaves.reverse()
    if byteorder == "little":
        leaves.byteswap()
    return leaves.tobytes().lstrip(b"\0")


def _spread(numbers: bytes, hashes: array[int]) -> array[int]:
    """Returns all 64 leaves of a slot. Those with these `numbers` have these `hashes`, and the others are 0."""
    leaves = _NO_LEAVES[:]
    for at, leaf in enumerate(numbers):
        leaves[leaf] = hashes[at]
    return leaves


class BySlot(Mapping[int, int]):
    """A read-only mapping from each slot to its value in one column of a `BucketTree`. It does not copy the column."""

    def __init__(self, entries: dict[int, int], column: Sequence[int]) -> None:
        self.entries = entries
        self.column = column

    def __len__(self) -> int:
        return len(self.entries)

    def __iter__(self) -> Iterator[int]:
        return iter(self.entries)

    def __getitem__(self, slot: int) -> int:
        return self.column[self.entries[slot]]

    def values(self) -> ValuesView[int]:
        return _ColumnValues(self)


class _ColumnValues(ValuesView[int]):
    """The values of a `BySlot`. It iterates over them without running Python code for each slot."""

    _mapping: BySlot

    def __iter__(self) -> Iterator[int]:
        return map(self._mapping.column.__getitem__, self._mapping.entries.values())


class BucketTree:
    """A table of parallel lists (*columns*), with one *entry* for each slot in use.

    An entry has the root, the numbers of the leaves in use, and their hashes in the same order. An entry with a single leaf
    has no array of hashes, because that leaf equals the root.
    """

    def __init__(self) -> None:
        self.entries: dict[int, int] = {}  # Each slot has this index in the columns.
        self.root_hashes = array("Q")
        self.leaf_numbers: list[bytes] = []
        self.leaf_hashes: list[array[int] | None] = []
        self.free_entries: list[int] = []  # These belong to no slot, and all their hashes are 0.
        self.leaves_bytes = 0  # The arrays take so much memory.

    @property
    def roots(self) -> Mapping[int, int]:
        return BySlot(self.entries, self.root_hashes)

    def entry_of(self, slot: int) -> int:
        """Returns the index of a slot in the columns. A new slot gets an empty entry."""
        entry = self.entries.get(slot)
        if entry is None:
            slot = _INTEGERS[slot]
            entry = self.entries[slot] = self.free_entries.pop() if self.free_entries else self._append_entry()
        return entry

    def _append_entry(self) -> int:
        self.root_hashes.append(0)
        self.leaf_numbers.append(b"")
        self.leaf_hashes.append(None)
        return _INTEGERS[len(self.entries)]

    def add_terms(self, entry: int, leaf: int, terms: int) -> None:
        """XORs `terms` into one leaf of an entry, and into the entry's root."""
        numbers = self.leaf_numbers[entry]
        if leaf not in numbers:
            numbers = self.add_leaf(entry, leaf)
        if (hashes := self.leaf_hashes[entry]) is not None:
            hashes[numbers.index(leaf)] ^= terms
        self.root_hashes[entry] ^= terms

    def add_leaf(self, entry: int, leaf: int) -> bytes:
        """Adds a leaf with the hash 0 to an entry, if possible in the place of an empty one. Returns the entry's leaf numbers."""
        numbers = self.leaf_numbers[entry]
        hashes = self.leaf_hashes[entry]
        number = ALL_LEAVES[leaf : leaf + 1]
        if hashes is None:
            if root := self.root_hashes[entry]:
                self._set_leaves(entry, numbers + number, array("Q", (root, 0)))
            else:
                self.leaf_numbers[entry] = number
        elif 0 in hashes:
            at = hashes.index(0)
            self.leaf_numbers[entry] = numbers[:at] + number + numbers[at + 1 :]
        elif len(numbers) < SPARSE_LEAVES:
            self.leaf_numbers[entry] += number
            hashes.append(0)
            self.leaves_bytes += 8
        else:
            self._set_leaves(entry, ALL_LEAVES, _spread(numbers, hashes))
        return self.leaf_numbers[entry]

    def _set_leaves(self, entry: int, numbers: bytes, hashes: array[int] | None) -> None:
        if before := self.leaf_hashes[entry]:
            self.leaves_bytes -= ARRAY_BYTES + 8 * len(before)
        if hashes:
            self.leaves_bytes += ARRAY_BYTES + 8 * len(hashes)
        self.leaf_numbers[entry] = numbers
        self.leaf_hashes[entry] = hashes

    def set_hashes(self, entry: int, packed_leaves: int, root: int) -> None:
        self.root_hashes[entry] = root
        last = max(0, packed_leaves.bit_length() - 1) // 64
        if packed_leaves == root << 64 * last:
            self._set_leaves(entry, ALL_LEAVES[last : last + 1], None)
            return
        leaves = unpack_leaves(packed_leaves)
        if 0 < len(numbers := bytes(compress(ALL_LEAVES, leaves))) <= SPARSE_LEAVES:
            self._set_leaves(entry, numbers, array("Q", [leaves[leaf] for leaf in numbers]))
        else:
            self._set_leaves(entry, ALL_LEAVES, leaves)

    def packed_leaves(self, slot: int) -> int:
        if (entry := self.entries.get(slot)) is None:
            return 0
        return int.from_bytes(encode_leaves(self.leaf_numbers[entry], self.leaf_hashes[entry], self.root_hashes[entry]))

    def leaves_of(self, slot: int) -> dict[int, int]:
        """Returns the hashes of a slot's leaves that are not 0, by the number of the leaf within the slot."""
        if (entry := self.entries.get(slot)) is None:
            return {}
        hashes = self.leaf_hashes[entry] or (self.root_hashes[entry],)
        return dict(compress(zip(self.leaf_numbers[entry], hashes, strict=False), hashes))
