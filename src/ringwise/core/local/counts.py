"""The counts of a set of records: how many there are, how many of them are keys, and how large they are (S9).

A store changes them with each write. So they are *packed* into one number, in which a sum of records is a sum of numbers.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from ringwise.core.data.merging.lifetime import NEVER, Lifetime
from ringwise.core.data.record import size_of

_BITS = 48
_KEYS_AT, _EXPIRING_AT, _ENDS_AT = range(_BITS, 4 * _BITS, _BITS)
_ENDS_BITS = 64 + _BITS
SIZE_AT = _ENDS_AT + _ENDS_BITS
PACKED_BYTES = (SIZE_AT + 64) // 8
TOMBSTONE_BYTES = 32_768  # Up to this size, what is left of a deleted key does not count towards a quota (S11).
PLAIN_KEY = 1 | 1 << _KEYS_AT  # the counts of a plain record, without its size


class Counts(NamedTuple):
    records: int = 0
    keys: int = 0  # records that are not deleted. An expired one counts until it is collected (V8)
    expiring: int = 0  # keys with a time to live
    ends_ms: int = 0  # the mean time at which they expire
    size_bytes: int = 0  # of the records with their row keys, about. Small tombstones count for nothing


def pack(row_key: bytes, record: bytes, life: Lifetime) -> int:
    """Returns what one record adds to the packed counts. An absent record (b"") gives 0."""
    if not record:
        return 0
    if not life.ends_ms and size_of(record) <= TOMBSTONE_BYTES:
        return 1
    counts = (PLAIN_KEY if life.ends_ms else 1) | len(row_key) + size_of(record) << SIZE_AT
    if 0 < life.ends_ms < NEVER:
        counts |= 1 << _EXPIRING_AT | life.ends_ms << _ENDS_AT
    return counts


def unpack(packed: int) -> Counts:
    """Returns the counts in a packed sum. A count can be negative until the scrub has corrected it, and is then given as 0."""
    fields = []
    for bits in (_BITS, _BITS, _BITS, _ENDS_BITS):
        packed, field = divmod(packed + (1 << bits - 1), 1 << bits)
        fields.append(max(0, field - (1 << bits - 1)))
    records, keys, expiring, ends_ms = fields
    return Counts(records, keys, expiring, min(NEVER - 1, ends_ms // max(1, expiring)), max(0, packed))


def keys_in(packed: int) -> int:
    """Returns the number of keys faster than `unpack` does, but gives a huge number if the count is negative."""
    return packed >> _KEYS_AT & (1 << _BITS) - 1


def are_equal(packed: int, other: int) -> bool:
    """Compares two packed counts without their sizes, because that of a large collection in memory is only an estimate."""
    return not (packed - other) % (1 << SIZE_AT)


def total(parts: Iterable[Counts]) -> Counts:
    weighted = [each._replace(ends_ms=each.ends_ms * each.expiring) for each in parts]
    summed = Counts(*map(sum, zip(*weighted, strict=True)))
    return summed._replace(ends_ms=summed.ends_ms // max(1, summed.expiring))
