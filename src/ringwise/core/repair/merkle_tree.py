"""Merkle trees: two replicas find their differences by comparing a few hashes (R5).

R. Merkle, "A Digital Signature Based on a Conventional Encryption Function", 1987; Dynamo, section 4.7.

                              root towards a peer                     1 number: equal replicas compare no more
                     ┌────────────────┼────────────────┐
                  group 0          group 1    …    group 159          of 128 slots each
              ┌──────┼──────┐
           slot 0  slot 1 … slot 127                                  a tree belongs to a slot, not to a node
        ┌─────┼─────┐
     leaf 0 leaf 1 … leaf 63                                          a leaf is a range of hash48: its upper 6 bits
        │
     (row key, digest) (row key, digest) …                            read from the data when a leaf differs

Each hash is the XOR of one term for each key below it. The term is a hash of the row key and of the record's checksum. XOR
removes a term in the same way as it adds one. So a write changes one leaf and one root, and the order of writes does not
matter.

The hashes above the slots are computed on demand, over the slots that *both* replicas own. So a change of owners changes which
slots are compared, but never the tree of a slot.

Two different replicas have the same hash once in 2^64 comparisons. XOR does not protect against crafted keys. It need not: who
can write such records can change any record.

Leaves are numbered over all slots, so the number of a leaf is the front of the positions in it (core/data/keys.py). With a
million keys on a node, a leaf has one; with a hundred million, it has a hundred, which take some kilobytes to list. Each bucket
has leaves of its own, and a leaf of the tree is the XOR of them. So a flushed bucket leaves the tree at once. A bucket takes
memory only for the slots and leaves that it uses.

Invariants
* In a slot that is `ready`, leaves and root are those of its records, without the writes that the store has still to fold in
  (storage/summaries/). Other slots are not compared.
* The root of a slot is the XOR of its leaves.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator, Mapping, Sequence, ValuesView
from functools import reduce
from itertools import compress
from operator import xor
from sys import byteorder

from xxhash import xxh3_64_intdigest

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.keys import BUCKET_BYTES, POSITION_BITS, key_of

LEAF_BITS = 6
LEAVES = 1 << LEAF_BITS  # A slot has so many leaves.
LEAF_SHIFT = POSITION_BITS - LEAF_BITS  # a position without these bits is the number of its leaf
GROUP_SLOTS = 128  # near the square root of all slots: an answer has one or two kilobytes at either level
GROUPS = ALL_SLOTS // GROUP_SLOTS

HASH_SHIFT = 64 - LEAF_BITS  # of the 64 bits that begin with hash48


def term(row_key: bytes, digest: bytes) -> int:
    """Returns the hash that one key adds by XOR to its Merkle leaf. `digest` is the checksum of the key's record; it is b""
    if there is no record, and the result is then 0.
    """
    return xxh3_64_intdigest(row_key + digest) if digest else 0


def leaf_of(slot: int, key: bytes) -> int:
    """Returns the number of the Merkle leaf to which a key belongs. Leaves are numbered across all slots."""
    return slot << LEAF_BITS | xxh3_64_intdigest(key) >> HASH_SHIFT


SPARSE_LEAVES = 8  # A slot that uses more leaves gets all of them.
ARRAY_BYTES = 100  # An array takes about so much memory beside its items.

ALL_LEAVES = bytes(range(LEAVES))
_NO_LEAVES = array("Q", [0]) * LEAVES
_LOWEST_FIRST = slice(None, None, 1 if byteorder == "little" else -1)
_INTEGERS = tuple(range(ALL_SLOTS))  # All buckets share these objects, each of which takes 32 bytes.


def _unpack_leaves(number: int) -> array[int]:
    return array("Q", number.to_bytes(8 * LEAVES, byteorder))[_LOWEST_FIRST]


def encode_leaves(numbers: bytes, hashes: array[int] | None, root: int) -> bytes:
    """Encodes the 64 Merkle leaf hashes of one slot as one big-endian number without leading zero bytes. The first leaf is in
    the lowest 64 bits.

    `numbers` lists the leaves in use, and `hashes` has their hashes in the same order. All other leaves are 0. `hashes` is
    None if at most one leaf is in use. That leaf's hash is then `root`, the Merkle root of the slot.
    """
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
    """Returns an array of all 64 leaves of a slot, in which the leaves with these `numbers` have these `hashes`, and all
    others are 0.
    """
    leaves = _NO_LEAVES[:]
    for at, leaf in enumerate(numbers):
        leaves[leaf] = hashes[at]
    return leaves


def _no_roots() -> array[int]:
    return array("Q", bytes(8 * ALL_SLOTS))


class BySlot(Mapping[int, int]):
    """Shows a column of a `BucketTree` by slot, without a copy."""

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
    """Iterates without a call of Python code for each slot."""

    _mapping: BySlot

    def __iter__(self) -> Iterator[int]:
        return map(self._mapping.column.__getitem__, self._mapping.entries.values())


class BucketTree:
    """Has the Merkle hashes that come from the keys of one bucket.

    Each slot has 64 leaves. A leaf's hash is the XOR of its keys' hashes, and the slot's root is the XOR of its leaves.

    The hashes are kept in a table of parallel lists (*columns*), with one *entry* for each slot in use. An entry has the
    root, the numbers of the leaves in use, and those leaves' hashes in the same order. An entry with a single leaf needs no
    array of hashes, because the leaf equals the root.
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
        """XORs `terms` into one leaf of an entry, and into the entry's root. `terms` is the XOR of the hashes of some keys.
        The call adds these keys to the tree, or removes them if they were in it.
        """
        numbers = self.leaf_numbers[entry]
        if leaf not in numbers:
            numbers = self.add_leaf(entry, leaf)
        if (hashes := self.leaf_hashes[entry]) is not None:
            hashes[numbers.index(leaf)] ^= terms
        self.root_hashes[entry] ^= terms

    def add_leaf(self, entry: int, leaf: int) -> bytes:
        """Adds leaf number `leaf` to an entry, with the hash 0. Returns the numbers of all the entry's leaves.

        If the hash of another leaf has become 0, the new leaf takes that leaf's place in the entry.
        """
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
        """Replaces the leaves and the root of an entry. `packed_leaves` has all 64 leaf hashes as one number, with the first
        leaf in the lowest 64 bits.
        """
        self.root_hashes[entry] = root
        last = max(0, packed_leaves.bit_length() - 1) // 64
        if packed_leaves == root << 64 * last:
            self._set_leaves(entry, ALL_LEAVES[last : last + 1], None)
            return
        leaves = _unpack_leaves(packed_leaves)
        if 0 < len(numbers := bytes(compress(ALL_LEAVES, leaves))) <= SPARSE_LEAVES:
            self._set_leaves(entry, numbers, array("Q", [leaves[leaf] for leaf in numbers]))
        else:
            self._set_leaves(entry, ALL_LEAVES, leaves)

    def packed_leaves(self, slot: int) -> int:
        """Returns the leaves of a slot as one number, the first one in the lowest 64 bits."""
        if (entry := self.entries.get(slot)) is None:
            return 0
        return int.from_bytes(encode_leaves(self.leaf_numbers[entry], self.leaf_hashes[entry], self.root_hashes[entry]))

    def leaves_of(self, slot: int) -> dict[int, int]:
        """Returns the hashes of a slot's leaves that are not 0, by the number of the leaf within the slot."""
        if (entry := self.entries.get(slot)) is None:
            return {}
        hashes = self.leaf_hashes[entry] or (self.root_hashes[entry],)
        return dict(compress(zip(self.leaf_numbers[entry], hashes, strict=False), hashes))


class MerkleTree:
    """Has the Merkle trees of all slots of one node.

    Each slot has 64 leaves, and 128 consecutive slots form a *group*. The hashes are kept apart by bucket, under the *prefix*
    with which the bucket's row keys begin. A slot is *ready* if its tree is complete, so that it can be compared with a
    peer's.
    """

    def __init__(self) -> None:
        self.buckets: dict[bytes, BucketTree] = {}  # by prefix
        self.roots = _no_roots()  # by slot, the XOR of the roots of all buckets; changed in place
        self.ready = bytearray(ALL_SLOTS)  # It has a 1 for each slot whose tree is complete.

    def apply(self, slot: int, row_key: bytes, old: bytes, new: bytes) -> None:
        """Updates the tree after a key's record has changed. `old` is the record's checksum before the change, and `new` is
        its checksum afterwards. Either is b"" if the key has no record at that time.
        """
        self.add(row_key[:BUCKET_BYTES], leaf_of(slot, key_of(row_key)), term(row_key, old) ^ term(row_key, new))

    def add(self, prefix: bytes, leaf: int, terms: int) -> None:
        """XORs `terms` into a leaf of the bucket with this prefix, and into the root of the leaf's slot. `terms` is the XOR
        of the hashes of some keys. The call adds these keys to the tree, or removes them if they were in it.
        """
        bucket = self.buckets.get(prefix) or self.buckets.setdefault(prefix, BucketTree())
        slot = leaf >> LEAF_BITS
        bucket.add_terms(bucket.entry_of(slot), leaf % LEAVES, terms)
        self.roots[slot] ^= terms

    def include(self, prefix: bytes, bucket: BucketTree | None) -> None:
        """Makes `bucket` the new set of hashes for this prefix, and updates the roots of the slots. If `bucket` is None, the
        prefix's hashes are removed.
        """
        before = self.buckets.pop(prefix, None)
        if bucket is not None:
            self.buckets[prefix] = bucket
        for each in filter(None, (before, bucket)) if before is not bucket else ():
            roots = self.roots
            of_bucket = each.root_hashes
            for slot, entry in each.entries.items():
                roots[slot] ^= of_bucket[entry]

    def forget(self, slot: int) -> None:
        """Marks the tree of a slot as not ready, because it may be wrong. The slot is then not compared."""
        self.ready[slot] = 0

    def clear(self) -> None:
        """Empties all trees and marks them as ready, for a node that has no records."""
        self.buckets.clear()
        self.roots[:] = _no_roots()
        self.ready[:] = b"\x01" * ALL_SLOTS

    # -- hashes over the slots for which `shared` has a 1

    def all_ready(self, shared: bytes) -> bool:
        return 0 not in self.ready or all(compress(self.ready, shared))

    def root(self, shared: bytes) -> int:
        return reduce(xor, self.groups(shared), 0)

    def groups(self, shared: bytes) -> list[int]:
        roots = self.roots
        end = len(shared)
        if 0 not in shared:  # the same slot of all groups as one number: a quarter of the time
            together = reduce(xor, [int.from_bytes(roots[first:end:GROUP_SLOTS]) for first in range(GROUP_SLOTS)])
            return array("Q", together.to_bytes(8 * end // GROUP_SLOTS)).tolist()
        starts = range(0, end, GROUP_SLOTS)
        return [reduce(xor, compress(roots[i : i + GROUP_SLOTS], shared[i : i + GROUP_SLOTS]), 0) for i in starts]

    def slots(self, group: int, shared: bytes) -> list[int | None]:
        """Returns the root of each slot in a group, for a comparison with a peer.

        `shared` has a byte for each slot, which is 1 if both nodes own the slot. The result has None for a slot that is not
        shared or not ready.
        """
        first = group * GROUP_SLOTS
        slots = range(first, first + GROUP_SLOTS)
        return [self.roots[slot] if shared[slot] and self.ready[slot] else None for slot in slots]

    def leaves_of(self, slot: int) -> list[int]:
        parts = [bucket.packed_leaves(slot) for bucket in self.buckets.values() if slot in bucket.entries]
        return list(_unpack_leaves(reduce(xor, parts, 0)))
