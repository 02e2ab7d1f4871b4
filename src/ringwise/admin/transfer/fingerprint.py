"""Enough of an entry to tell whether another one is equal. Journals keep fingerprints from one release to the next.

    digest   xxh3_128 of the entry in msgpack, without the fields that expire; zeros if it has no others
             if some do: | XOR of their hashes 8 | (expiry u64 | hash 8) of each of those that expire first

So a hash still matches its earlier self when fields have expired.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from heapq import nsmallest
from struct import Struct
from typing import NamedTuple

from msgspec.msgpack import encode
from xxhash import xxh3_64_intdigest, xxh3_128

from ringwise.admin.transfer.members import Members, Pair, in_order, in_pages

# The expiry of a key in Redis is the sum of two replies, TIME and PTTL, so two reads of it may differ a little.
EXPIRY_TOLERANCE_MS = 1000
EXPIRIES_MAX = 65_536  # the expiries that a digest lists; when more fields have expired, the hash counts as changed
_HASH_BYTES = 16
_FIELDS_AT = 24  # the offset in a digest at which the list of expiring fields begins
_NO_FIELDS = bytes(_HASH_BYTES)
_field = Struct(">QQ")


class Fingerprint(NamedTuple):
    digest: bytes
    expiry_ms: int

    def matches(self, other: Fingerprint) -> bool:
        """Returns whether both stand for the same value, with expiries at most EXPIRY_TOLERANCE_MS apart. A key or field that
        expires about now also matches its absence, because the two sides are read at different moments.
        """
        soon_ms = wall_ms() + EXPIRY_TOLERANCE_MS
        one = self._at(soon_ms)
        other = other._at(soon_ms)
        if one.digest == other.digest:
            return abs(one.expiry_ms - other.expiry_ms) <= EXPIRY_TOLERANCE_MS
        return ABSENT in (one, other) and 0 < one.expiry_ms + other.expiry_ms <= soon_ms

    def _at(self, moment_ms: int) -> Fingerprint:
        """Returns the fingerprint that a hash has at `moment_ms`, when the fields that have expired by then are gone."""
        if len(self.digest) <= _HASH_BYTES:
            return self
        lasting = self.digest[:_HASH_BYTES]
        left = int.from_bytes(self.digest[_HASH_BYTES:_FIELDS_AT])
        for expiry_ms, hashed in _field.iter_unpack(self.digest[_FIELDS_AT:]):
            left ^= hashed if expiry_ms <= moment_ms else 0
        digest = lasting + left.to_bytes(8) if left else lasting
        return ABSENT if digest == _NO_FIELDS else Fingerprint(digest, self.expiry_ms)


ABSENT = Fingerprint(b"", 0)


def digest_of(kind: str, value: bytes | Members, expiries: Members, labels: object, siblings: object) -> bytes:
    """Returns the digest of a value with its type, its `labels` (content type and flags) and its older `siblings`. The members in
    `expiries` are hashed apart, so that they can be taken out when they expire.
    """
    digest = xxh3_128(_array_head(4) + encode(kind))
    if isinstance(value, bytes):
        digest.update(encode(value) + encode(labels) + encode(siblings))
        return digest.digest()
    lasting: Iterable[Pair] = in_order(value)
    digest.update(_array_head(count := len(value) - len(expiries)))
    for page in in_pages((pair for pair in lasting if pair[0] not in expiries) if expiries else lasting):
        digest.update(encode(page)[len(_array_head(len(page))) :])
    digest.update(encode(labels) + encode(siblings))
    return (digest.digest() if count else _NO_FIELDS) + (_of_expiring(value, expiries) if expiries else b"")


def _of_expiring(members: Members, expiries: Members) -> bytes:
    total = 0

    def fields() -> Iterator[bytes]:
        nonlocal total
        for name, expiry_ms in expiries.items():
            total ^= (hashed := xxh3_64_intdigest(encode((name, members[name], expiry_ms))))
            yield _field.pack(int(expiry_ms), hashed)

    first = b"".join(nsmallest(EXPIRIES_MAX, fields()))
    return total.to_bytes(8) + first


def _array_head(count: int) -> bytes:
    """Returns the msgpack header of an array with `count` elements."""
    if count < 16:
        return bytes((0x90 | count,))
    return b"\xdc" + count.to_bytes(2) if count < 1 << 16 else b"\xdd" + count.to_bytes(4)


def wall_ms() -> int:
    return time.time_ns() // 1_000_000
