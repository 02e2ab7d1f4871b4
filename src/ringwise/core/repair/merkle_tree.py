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
has leaves of its own, which take up to 10 MiB, and a leaf of the tree is the XOR of them. So a flushed bucket leaves the tree
at once.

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
from sys import byteorder

from xxhash import xxh3_64_intdigest

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.keys import BUCKET_BYTES, POSITION_BITS, key_of

LEAF_BITS = 6
LEAVES = 1 << LEAF_BITS  # of a slot
LEAF_SHIFT = POSITION_BITS - LEAF_BITS  # a position without these bits is the number of its leaf
GROUP_SLOTS = 128  # near the square root of all slots: an answer has one or two kilobytes at either level
GROUPS = ALL_SLOTS // GROUP_SLOTS

HASH_SHIFT = 64 - LEAF_BITS  # of the 64 bits that begin with hash48


def term(rkey: bytes, digest: bytes) -> int:
    """The part of a leaf's hash that comes from one key: 0 without a record, whose digest is b""."""
    return xxh3_64_intdigest(rkey + digest) if digest else 0


def leaf_of(slot: int, key: bytes) -> int:
    """The number of a key's leaf, over all slots."""
    return slot << LEAF_BITS | xxh3_64_intdigest(key) >> HASH_SHIFT


NO_LEAVES = array("Q", [0]) * LEAVES
_LOWEST_FIRST = slice(None, None, 1 if byteorder == "little" else -1)


def _unpack_leaves(number: int) -> array[int]:
    return array("Q", number.to_bytes(8 * LEAVES, byteorder))[_LOWEST_FIRST] if number else NO_LEAVES


def _no_roots() -> array[int]:
    return array("Q", bytes(8 * ALL_SLOTS))


class BucketTree:
    """The part of the trees that comes from one bucket."""

    def __init__(self) -> None:
        self.leaves: dict[int, array[int]] = {}  # by slot. Trees may share an array
        self.roots = _no_roots()

    def leaves_of(self, slot: int) -> tuple[int, ...]:
        return tuple(self.leaves.get(slot, NO_LEAVES))

    def packed_leaves(self, slot: int) -> int:
        """Those of a slot as one number, the first one in the lowest 64 bits."""
        return int.from_bytes(self.leaves[slot][_LOWEST_FIRST], byteorder) if slot in self.leaves else 0

    def encoded_leaves(self, slot: int) -> bytes:
        """That number, big-endian and without zeros in front. HOT: a flush of small records has about one slot for each."""
        leaves = self.leaves.get(slot, NO_LEAVES)[::-1]
        if byteorder == "little":
            leaves.byteswap()
        return leaves.tobytes().lstrip(b"\0")

    def set_leaves(self, slot: int, packed: int) -> None:
        self.leaves[slot] = _unpack_leaves(packed)


class MerkleTree:
    """The trees of all slots of one node."""

    def __init__(self) -> None:
        self.buckets: dict[bytes, BucketTree] = {}  # by prefix
        self.roots = _no_roots()  # of all of them; changed in place
        self.ready = bytearray(ALL_SLOTS)  # by slot

    def apply(self, slot: int, rkey: bytes, old: bytes, new: bytes) -> None:
        """A record with digest `new` has replaced one with digest `old`. The digest of no record is b""."""
        self.add(rkey[:BUCKET_BYTES], leaf_of(slot, key_of(rkey)), term(rkey, old) ^ term(rkey, new))

    def add(self, prefix: bytes, leaf: int, terms: int) -> None:
        """Adds terms to a leaf of a bucket, or removes them."""
        bucket, slot = self.buckets.get(prefix) or self.buckets.setdefault(prefix, BucketTree()), leaf >> LEAF_BITS
        bucket.set_leaves(slot, bucket.packed_leaves(slot) ^ terms << 64 * (leaf % LEAVES))
        bucket.roots[slot] ^= terms
        self.roots[slot] ^= terms

    def include(self, prefix: bytes, bucket: BucketTree | None) -> None:
        """From now on, the tree has this part for the prefix, or none."""
        before = self.buckets.pop(prefix, None)
        if bucket is not None:
            self.buckets[prefix] = bucket
        for each in (before, bucket) if before is not bucket else ():
            if each is not None and len(each.leaves) <= GROUP_SLOTS:
                for slot in each.leaves:
                    self.roots[slot] ^= each.roots[slot]
            elif each is not None:
                changed = int.from_bytes(self.roots) ^ int.from_bytes(each.roots)
                self.roots[:] = array("Q", changed.to_bytes(8 * len(self.roots)))

    def forget(self, slot: int) -> None:
        """The tree of a slot may be wrong, and is not compared."""
        self.ready[slot] = 0

    def clear(self) -> None:
        """There are no records, so all trees are empty and complete."""
        self.buckets.clear()
        self.roots[:] = _no_roots()
        self.ready[:] = b"\x01" * ALL_SLOTS

    # -- hashes over the slots for which `shared` has a 1

    def all_ready(self, shared: bytes) -> bool:
        return 0 not in self.ready or all(compress(self.ready, shared))

    def root(self, shared: bytes) -> int:
        return reduce(xor, self.groups(shared), 0)

    def groups(self, shared: bytes) -> list[int]:
        roots, end = self.roots, len(shared)
        if 0 not in shared:  # the same slot of all groups as one number: a quarter of the time
            together = reduce(xor, [int.from_bytes(roots[first:end:GROUP_SLOTS]) for first in range(GROUP_SLOTS)])
            return array("Q", together.to_bytes(8 * end // GROUP_SLOTS)).tolist()
        starts = range(0, end, GROUP_SLOTS)
        return [reduce(xor, compress(roots[i : i + GROUP_SLOTS], shared[i : i + GROUP_SLOTS]), 0) for i in starts]

    def slots(self, group: int, shared: bytes) -> list[int | None]:
        """The roots of a group's slots: None for a slot that is not shared, or not ready."""
        first = group * GROUP_SLOTS
        slots = range(first, first + GROUP_SLOTS)
        return [self.roots[slot] if shared[slot] and self.ready[slot] else None for slot in slots]

    def leaves_of(self, slot: int) -> list[int]:
        parts = [bucket.packed_leaves(slot) for bucket in self.buckets.values() if slot in bucket.leaves]
        return list(_unpack_leaves(reduce(xor, parts, 0)))
