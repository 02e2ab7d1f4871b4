"""A key with its value, in the one form that all sources and targets share."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from types import MappingProxyType
from typing import NamedTuple, Protocol, TypeAlias

from ringwise.admin.transfer import streams
from ringwise.admin.transfer.fingerprint import ABSENT, Fingerprint, digest_of
from ringwise.admin.transfer.members import MEMBER_BYTES, Members, MemberTable, sizes_of
from ringwise.runtime.settings import StartError

PAGE_KEYS = 256  # a page takes a node or a Redis a few milliseconds

Words: TypeAlias = tuple[bytes, ...]  # a command
Rules: TypeAlias = dict[str, str | int]  # of a bucket, named as RW.BUCKET names them


class TransferError(StartError):
    """The export or import cannot go on."""


class Unwritten(NamedTuple):
    """Says why a target has left a key as it was."""

    reason: str
    is_overtaken: bool = False


OVERTAKEN = Unwritten("a client has written it meanwhile", is_overtaken=True)


class CollectionCommands(NamedTuple):
    scan: bytes
    add: bytes
    length: bytes


COLLECTIONS = {
    "set": CollectionCommands(b"SSCAN", b"SADD", b"SCARD"),
    "hash": CollectionCommands(b"HSCAN", b"HSET", b"HLEN"),
    "zset": CollectionCommands(b"ZSCAN", b"ZADD", b"ZCARD"),
    "list": CollectionCommands(b"LRANGE", b"RPUSH", b"LLEN"),
    "stream": CollectionCommands(b"RW.XDUMP", b"RW.XLOAD", b"XLEN"),
}


class Version(NamedTuple):
    type: str  # "string", "hyperloglog" or one of COLLECTIONS
    value: bytes | Members
    expiry_ms: int = 0  # Unix time; 0: never
    content_type: str = ""
    flags: int = 0
    field_expiries: Members = MappingProxyType({})  # of a hash: Unix times in milliseconds, as text


class Entry(NamedTuple):
    key: bytes
    versions: Sequence[Version] = ()  # the visible one, then its older siblings; none if the key is absent
    context: bytes = b""  # of a key in the cluster
    refusal: str = ""  # why the key cannot be imported; it has no versions then
    sessions: bytes = b""  # of a counter in a backup: a context with the increments of RW.INCR that it includes

    def fingerprint(self) -> Fingerprint:
        if not self.versions:
            return ABSENT
        kind, value, expiry_ms, *labels, expiries = self.versions[0]
        siblings = [each[:-1] for each in self.versions[1:]]
        return Fingerprint(digest_of(kind, value, expiries, labels, siblings), expiry_ms)

    def of_newest(self) -> Fingerprint:
        """Its fingerprint without older siblings."""
        return Entry(self.key, self.versions[:1]).fingerprint()

    def size_bytes(self) -> int:
        return sum(sizes_of(version.value)[0] for version in self.versions)

    def memory_bytes(self) -> int:
        """At most, about."""
        values = (version.value for version in self.versions)
        return self.size_bytes() + sum(MEMBER_BYTES * len(each) for each in values if not isinstance(each, bytes))


class Limits(NamedTuple):
    """The largest key, value and collection that the cluster takes."""

    key_bytes: int
    value_bytes: int
    collection_bytes: int

    def checked(self, entry: Entry) -> Entry:
        """The entry, or its refusal if it is over a limit."""
        if not entry.key:
            return Entry(entry.key, refusal="the key is empty; rename it")
        longest = max((sizes_of(version.value)[1] for version in entry.versions), default=0)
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

    def write(self, changes: list[tuple[Entry, Entry]], *, overwrites: bool) -> dict[bytes, Unwritten]:
        """Takes pairs of a present and a wanted entry. Whatever happens, each key has one of the two afterwards.

        Returns the reason for each key that stays. Unless it `overwrites`, that may be OVERTAKEN.
        """


class Collector:
    """Puts a collection together from its pages."""

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.members = MemberTable()
        self.field_expiries = MemberTable()
        self.stream = streams.StreamRows(self.members)
        self._length = 0  # of a list

    def add(self, page: list[bytes], expiries_ms: Sequence[int] = ()) -> None:
        """`page`: as in a reply of SSCAN, HSCAN, ZSCAN, LRANGE or RW.XDUMP. `expiries_ms`: of each field of a hash; 0: never."""
        if self.kind == "stream":
            if page:
                self.stream.add(streams.value_of(page, bytes), bytes)
        elif self.kind == "list":
            self.members.update({at.to_bytes(4): element for at, element in enumerate(page, self._length)})
            self._length += len(page)
        elif self.kind == "set":
            self.members.update(dict.fromkeys(page, b""))
        else:
            values = page[1::2] if self.kind == "hash" else [score_text(float(score)) for score in page[1::2]]
            self.members.update(dict(zip(page[::2], values, strict=True)))
        if expiries_ms:
            self.field_expiries.update(
                {name: b"%d" % ms for name, ms in zip(page[::2], expiries_ms, strict=True) if ms}
            )

    def version(self, expiry_ms: int) -> Version | None:
        """None if it has no members."""
        return Version(self.kind, self.members, expiry_ms, field_expiries=self.field_expiries) if self.members else None


def score_text(score: float) -> bytes:
    """One spelling for equal scores, also for 0 and -0."""
    return repr(score + 0.0).encode()
