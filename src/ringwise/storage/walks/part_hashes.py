"""Hashes the equal parts of a range within one slot, for the levels below the leaves of the Merkle tree (R5).

A part's hash is the XOR of its rows' hashes, as that of a leaf is. So the parts of a leaf add up to the leaf. No record is
decoded or checked: a damaged one gives another hash, and the listing of that part then reports it. A worker does the hashing.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection
from functools import reduce
from itertools import pairwise
from operator import xor

from xxhash import xxh3_64_intdigest

from ringwise.core.data.keys import BUCKET_BYTES, HASH_BYTES, KEY_AT, POSITION_BITS, first_storage_key
from ringwise.core.data.record import CHECKSUM
from ringwise.core.local.interface import HashesCallback
from ringwise.storage.key_ranges import behind
from ringwise.storage.walks.record_page import RecordPage

BYTES_MAX = 4 * 1024 * 1024  # that one page reads from the disk

_PREFIX, _KEY = slice(BUCKET_BYTES), slice(KEY_AT, None)  # of a row key
_GROUP, _REST = slice(2 + BUCKET_BYTES), slice(2 + BUCKET_BYTES + HASH_BYTES, None)  # of a storage key


class PartHashes(RecordPage):
    """Collects the hashes of the parts of the range from `start` to `end`. Each part has 2 ** `part_bits` positions."""

    def __init__(self, start: int, end: int, part_bits: int) -> None:
        super().__init__(BYTES_MAX)
        self._start = start
        self._part_bits = part_bits
        self._hashes = [0] * (end - start >> part_bits)

    def add_memory(self, live: Collection[bytes]) -> None:
        """XORs each record of `in_memory` into its part's hash, if the record is in the range and in a `live` bucket."""
        hashes = self._hashes
        hashed = xxh3_64_intdigest
        part_bits = self._part_bits
        start = self._start % (1 << POSITION_BITS)
        count = len(hashes)
        for row_key, record in self.in_memory.items():  # hot path: `position_of` and `term` are written out
            part = (hashed(row_key[_KEY]) >> 64 - POSITION_BITS) - start >> part_bits
            if 0 <= part < count and record and row_key[_PREFIX] in live:
                hashes[part] ^= hashed(row_key + record[CHECKSUM])

    def add_stored(self, stored: list[bytes], records: list[bytes]) -> None:
        """Adds the engine's records with the ascending keys `stored` to their parts' hashes, unless memory has a newer state."""
        hashed = xxh3_64_intdigest
        newer = self.in_memory
        first = 0
        while first < len(stored):
            group = stored[first][_GROUP]
            prefix = group[2:]
            last = bisect_left(stored, behind(group), first + 1)
            keys = stored[first:last]
            terms = [
                0 if (row_key := prefix + key[_REST]) in newer else hashed(row_key + record[CHECKSUM])
                for key, record in zip(keys, records[first:last], strict=True)
            ]
            self._add_terms(prefix, keys, terms)
            first = last

    def _add_terms(self, prefix: bytes, keys: list[bytes], terms: list[int]) -> None:
        """XORs the hashes of one bucket's rows, whose storage keys are the ascending `keys`, into the hashes of their parts."""
        starts = [self._start + (part << self._part_bits) for part in range(1, len(self._hashes))]
        bounds = [bisect_left(keys, first_storage_key(prefix, start)) for start in starts]
        for part, (low, high) in enumerate(pairwise([0, *bounds, len(keys)])):
            self._hashes[part] = reduce(xor, terms[low:high], self._hashes[part])

    def answer(self, then: HashesCallback, rows: list[tuple[int, bytes]] | None, upto: int) -> None:
        """Calls `then` with the hashes of the parts that end at or below position `upto`, or with [] if the walk has failed."""
        then([] if rows is None else self._hashes[: upto - self._start >> self._part_bits])
