"""Checks the rows of a batch, and computes what they add to the summaries (S9). It works on columns wherever it can."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from functools import reduce
from operator import add, itemgetter, lt, xor
from struct import Struct
from typing import NamedTuple

from xxhash import xxh3_64_digest, xxh3_64_intdigest

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.collections.indexed_collection import as_indexed, indexed_if_large, may_be_large_collection
from ringwise.core.data.keys import BUCKET_BYTES, HASH_BYTES
from ringwise.core.data.merging.lifetime import FOR_EVER, Lifetime, lifetime
from ringwise.core.data.merging.versions import max_stamp
from ringwise.core.data.plain_records import are_plain, greatest_stamp
from ringwise.core.data.record import CHECKSUM, is_ordinary_state
from ringwise.core.errors import RecordDamaged
from ringwise.core.local import counts
from ringwise.core.repair.bucket_tree import LEAF_BITS, LEAVES
from ringwise.storage.key_ranges import behind
from ringwise.storage.summaries.bucket import SlotSummary

_HASH_AT = 2 + BUCKET_BYTES
_LENGTH_AT = _HASH_AT + HASH_BYTES
_NAME_AT = _LENGTH_AT + 2
_NAME_BYTES_MAX = 0xFFFF
_LEAF_SHIFT = 8 - LEAF_BITS  # The first byte of a hash, without these bits, is the number of its leaf.
_pack_leaves = Struct(f"<{LEAVES}Q").pack
_pack_check = Struct(f">{HASH_BYTES}sH").pack  # It cuts a longer hash.
_checksum_in = itemgetter(CHECKSUM)
_name_in = itemgetter(slice(_NAME_AT, None))
_check_in = itemgetter(slice(_HASH_AT, _NAME_AT))
_rest_in = itemgetter(slice(_LENGTH_AT, None))


class Group(NamedTuple):
    """The rows of one bucket in one slot, as columns."""

    slot: int
    prefix: bytes
    keys: Sequence[bytes]
    row_keys: Sequence[bytes]
    records: Sequence[bytes]

    def at(self, positions: Sequence[int]) -> Group:
        """Returns a group with only the rows at these indexes."""
        keys, row_keys, records = ([column[at] for at in positions] for column in self[2:])
        return Group(self.slot, self.prefix, keys, row_keys, records)


class Sum(NamedTuple):
    """What the rows of a group add to a store: their hashes and counts, their times of expiry, and their greatest stamp."""

    summary: SlotSummary
    lifetimes: dict[bytes, Lifetime]  # These rows, by row key, do not live for ever.
    stamp: int  # No row has a greater one.


def groups_of(keys: list[bytes], records: list[bytes]) -> Iterator[Group]:
    """Yields the rows in groups. Raises RecordDamaged unless `keys` are valid, ascending storage keys, one for each record."""
    check_keys(keys)
    if len(keys) != len(records) or not all(map(lt, keys, keys[1:])):
        raise RecordDamaged("the rows of a batch are out of order")
    first = 0
    while first < len(keys):
        group = keys[first][:_HASH_AT]
        end = bisect_left(keys, behind(group), first)
        prefix = group[2:]
        own_keys = keys[first:end]
        row_keys = list(map(prefix.__add__, map(_rest_in, own_keys)))
        yield Group(int.from_bytes(group[:2]), prefix, own_keys, row_keys, records[first:end])
        first = end


def check_keys(keys: Sequence[bytes]) -> None:
    """Raises RecordDamaged unless each storage key has a valid slot, and a hash and a length that match the key inside it."""
    names = list(map(_name_in, keys))
    lengths = list(map(len, names))
    is_in_range = max(lengths, default=0) <= _NAME_BYTES_MAX and max(keys, default=b"") < ALL_SLOTS.to_bytes(2)
    if not is_in_range or list(map(_pack_check, map(xxh3_64_digest, names), lengths)) != list(map(_check_in, keys)):
        raise RecordDamaged("a storage key does not match its hash")


def may_pass_the_log(record: bytes) -> bool:
    """Returns whether an intact record may be stored without being written to the commit log.

    A large collection or a paged string may not, because a replay needs it for its later, logged changes. Neither may an
    acceptor's state, which a crash must not lose (R7), nor a mere change or part of a value.
    """
    if not is_ordinary_state(record) or may_be_large_collection(record):
        return False
    return as_indexed(record) is None and indexed_if_large(record) is record


def sum_up(group: Group) -> Sum:
    """Computes the Merkle hashes, counts, times of expiry and greatest stamp of a group's rows, which all count as new keys."""
    _, _, keys, row_keys, records = group
    leaves = [0] * LEAVES
    terms = map(xxh3_64_intdigest, map(add, row_keys, map(_checksum_in, records)))
    for key, term in zip(keys, terms, strict=True):  # hot path
        leaves[key[_HASH_AT] >> _LEAF_SHIFT] ^= term
    lifetimes = {}
    if are_plain(records):
        size_bytes = sum(map(len, row_keys)) + sum(map(len, records))
        counted = counts.PLAIN_KEY * len(records) + (size_bytes << counts.SIZE_AT)
        stamp = greatest_stamp(records)
    else:
        lives = list(map(lifetime, records))
        counted = sum(map(counts.pack, row_keys, records, lives))
        stamp = max(map(max_stamp, records))
        lifetimes = {row_key: life for row_key, life in zip(row_keys, lives, strict=True) if life != FOR_EVER}
    packed_leaves = int.from_bytes(_pack_leaves(*leaves), "little")
    return Sum(SlotSummary(packed_leaves, reduce(xor, leaves), counted), lifetimes, stamp)
