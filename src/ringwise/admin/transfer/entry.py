"""A key with its value, in the one form that all sources and targets share."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from typing import NamedTuple, Protocol, TypeAlias

import msgspec
from xxhash import xxh3_128_digest

from ringwise.admin.transfer import streams
from ringwise.runtime.settings import StartError

PAGE_KEYS = 256  # a page takes a node or a Redis a few milliseconds
PAGE_MEMBERS = 500  # the same for the members of one collection
# The expiry of a key in Redis is the sum of two replies, TIME and PTTL, so two reads of it may differ a little.
EXPIRY_TOLERANCE_MS = 1000

Words: TypeAlias = tuple[bytes, ...]  # a command
Rules: TypeAlias = dict[str, str | int]  # of a bucket, named as RW.BUCKET names them
# By name: the value of a field, a score as `score_text`, or b"" in a set. The name of a list's element is its index.
Members: TypeAlias = dict[bytes, bytes]


class TransferError(StartError):
    """The export or import cannot go on."""


class CollectionCommands(NamedTuple):
    scan: bytes
    add: bytes
    remove: bytes


COLLECTIONS = {
    "set": CollectionCommands(b"SSCAN", b"SADD", b"SREM"),
    "hash": CollectionCommands(b"HSCAN", b"HSET", b"HDEL"),
    "zset": CollectionCommands(b"ZSCAN", b"ZADD", b"ZREM"),
    "list": CollectionCommands(b"LRANGE", b"RPUSH", b"LTRIM"),
    "stream": CollectionCommands(b"RW.XDUMP", b"RW.XLOAD", b"DEL"),
}


class Version(NamedTuple):
    type: str  # "string", "hyperloglog" or one of COLLECTIONS
    value: bytes | Members
    expiry_ms: int = 0  # Unix time; 0: never
    content_type: str = ""
    flags: int = 0

    def parts(self) -> list[bytes]:
        """The value, or all names and values of a collection."""
        return [self.value] if isinstance(self.value, bytes) else [*self.value, *self.value.values()]


class Fingerprint(NamedTuple):
    """Enough of an entry to tell whether another one is equal."""

    digest: bytes
    expiry_ms: int

    def matches(self, other: Fingerprint) -> bool:
        """A key that expires about now also matches an absent one, because the two are read at different moments."""
        if self.digest == other.digest:
            return abs(self.expiry_ms - other.expiry_ms) <= EXPIRY_TOLERANCE_MS
        return ABSENT in (self, other) and 0 < self.expiry_ms + other.expiry_ms <= wall_ms() + EXPIRY_TOLERANCE_MS


ABSENT = Fingerprint(b"", 0)


class Entry(NamedTuple):
    key: bytes
    versions: Sequence[Version] = ()  # the visible one, then its older siblings; none if the key is absent
    context: bytes = b""  # of a key in the cluster
    refusal: str = ""  # why the key cannot be imported; it has no versions then

    def fingerprint(self) -> Fingerprint:
        if not self.versions:
            return ABSENT
        (kind, value, expiry_ms, *labels), *siblings = self.versions
        ordered = value if isinstance(value, bytes) else sorted(value.items())
        return Fingerprint(xxh3_128_digest(msgspec.msgpack.encode((kind, ordered, labels, siblings))), expiry_ms)

    def size_bytes(self) -> int:
        return sum(sum(map(len, version.parts())) for version in self.versions)


class Limits(NamedTuple):
    """The largest key, value and collection that the cluster takes."""

    key_bytes: int
    value_bytes: int
    collection_bytes: int

    def checked(self, entry: Entry) -> Entry:
        """The entry, or its refusal if it is over a limit."""
        if not entry.key:
            return Entry(entry.key, refusal="the key is empty; rename it")
        longest = max((len(part) for version in entry.versions for part in version.parts()), default=0)
        is_collection = entry.versions and entry.versions[0].type in COLLECTIONS
        sizes = (len(entry.key), longest, entry.size_bytes() if is_collection else 0)
        for noun, size, limit in zip(("key", "value", "collection"), sizes, self, strict=True):
            if size > limit:
                refusal = f"the {noun} has more than {limit:,} bytes; raise --{noun}-bytes-max on all nodes"
                return Entry(entry.key, refusal=refusal)
        return entry


class Source(Protocol):
    """A Redis or a file. All methods raise TransferError."""

    def buckets(self) -> dict[str, Rules]:
        """The buckets that the keys go to, by name or number."""

    def count(self) -> int:
        """About how many keys all buckets have."""

    def pages(self, bucket: str) -> Iterator[list[bytes]]:
        """All keys that exist throughout the iteration. A key may come again in a later page."""

    def read(self, bucket: str, keys: list[bytes]) -> Iterator[Entry]:
        """An entry for each key. Large values are read only when the caller gets there."""

    def missing(self, bucket: str, keys: list[bytes]) -> list[bytes]:
        """Those of the keys that do not exist."""


class Target(Protocol):
    """A bucket of the cluster, or its libraries of functions."""

    label: str
    incarnation: str

    def pages(self) -> Iterator[list[bytes]]:
        """All keys that exist throughout the iteration, each once."""

    def read(self, keys: list[bytes]) -> Iterator[Entry]:
        """An entry for each key, in order."""

    def write(self, changes: list[tuple[Entry, Entry]]) -> dict[bytes, str]:
        """Takes pairs of a present and a wanted entry. Returns the reason for each key that the cluster refuses."""


def members_of(kind: str, page: list[bytes], first: int = 0) -> Members:
    """The members in a reply of SSCAN, HSCAN or ZSCAN, of RW.XDUMP, or of LRANGE from the index `first`."""
    if kind == "stream":
        return streams.members_in(streams.value_of(page, bytes), bytes) if page else {}
    if kind == "list":
        return {at.to_bytes(4, "big"): element for at, element in enumerate(page, first)}
    if kind == "set":
        return dict.fromkeys(page, b"")
    values = page[1::2] if kind == "hash" else [score_text(float(score)) for score in page[1::2]]
    return dict(zip(page[::2], values, strict=True))


def score_text(score: float) -> bytes:
    """One spelling for equal scores, also for 0 and -0."""
    return repr(score + 0.0).encode()


def wall_ms() -> int:
    return time.time_ns() // 1_000_000
