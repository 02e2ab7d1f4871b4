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
million keys on a node, a leaf has one; with a hundred million, it has a hundred, which take some kilobytes to list. The leaves
are kept apart by bucket (bucket_tree.py).

Invariants
* In a slot that is `ready`, leaves and root are those of its records, without the writes that the store has still to fold in
  (storage/summaries/). Other slots are not compared.
* The root of a slot is the XOR of its leaves.
"""

from __future__ import annotations

from array import array
from functools import reduce
from itertools import compress
from operator import xor

from xxhash import xxh3_64_intdigest

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.keys import BUCKET_BYTES, POSITION_BITS, key_of
from ringwise.core.repair.bucket_tree import LEAF_BITS, LEAVES, BucketTree, unpack_leaves

LEAF_SHIFT = POSITION_BITS - LEAF_BITS  # a position without these bits is the number of its leaf
HASH_SHIFT = 64 - LEAF_BITS  # of the 64 bits that begin with hash48
GROUP_SLOTS = 128  # near the square root of all slots: an answer has one or two kilobytes at either level


def leaf_of(slot: int, key: bytes) -> int:
    return slot << LEAF_BITS | xxh3_64_intdigest(key) >> HASH_SHIFT


def term(row_key: bytes, digest: bytes) -> int:
    """Returns the hash that a key adds to its leaf. `digest` is the checksum of its record, or b"" if it has none."""
    return xxh3_64_intdigest(row_key + digest) if digest else 0


class MerkleTree:
    """The Merkle trees of all slots of one node."""

    def __init__(self) -> None:
        self.buckets: dict[bytes, BucketTree] = {}  # by prefix
        self.roots = _no_roots()  # by slot, the XOR of the roots of all buckets; changed in place
        self.ready = bytearray(ALL_SLOTS)  # It has a 1 for each slot whose tree is complete.

    # -- a write

    def apply(self, slot: int, row_key: bytes, old: bytes, new: bytes) -> None:
        """Notes that the checksum of a key's record has changed from `old` to `new`. Either may be b"", for no record."""
        self.add(row_key[:BUCKET_BYTES], leaf_of(slot, key_of(row_key)), term(row_key, old) ^ term(row_key, new))

    def add(self, prefix: bytes, leaf: int, terms: int) -> None:
        """XORs `terms` into a leaf and its root. That adds their keys to the tree, or removes them if they were in it."""
        bucket = self.buckets.get(prefix) or self.buckets.setdefault(prefix, BucketTree())
        slot = leaf >> LEAF_BITS
        bucket.add_terms(bucket.entry_of(slot), leaf % LEAVES, terms)
        self.roots[slot] ^= terms

    # -- a comparison, from the root down. `shared` has a 1 for each slot that both replicas own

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
        """Returns the root of each slot in a group, or None for a slot that is not shared or not ready."""
        first = group * GROUP_SLOTS
        slots = range(first, first + GROUP_SLOTS)
        return [self.roots[slot] if shared[slot] and self.ready[slot] else None for slot in slots]

    def leaves_of(self, slot: int) -> list[int]:
        parts = [bucket.packed_leaves(slot) for bucket in self.buckets.values() if slot in bucket.entries]
        return list(unpack_leaves(reduce(xor, parts, 0)))

    # -- starts, flushes and damage

    def all_ready(self, shared: bytes) -> bool:
        return 0 not in self.ready or all(compress(self.ready, shared))

    def include(self, prefix: bytes, bucket: BucketTree | None) -> None:
        """Replaces the hashes of the bucket with this prefix, or removes them if `bucket` is None."""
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


def _no_roots() -> array[int]:
    return array("Q", bytes(8 * ALL_SLOTS))
