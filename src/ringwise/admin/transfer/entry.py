"""A key with its value, in the one form that all sources and targets share."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from types import MappingProxyType
from typing import NamedTuple, Protocol, TypeAlias

from ringwise.admin.transfer import streams
from ringwise.admin.transfer.fingerprint import ABSENT, Fingerprint, digest_of
from ringwise.admin.transfer.members import MEMBER_BYTES, Members, MemberTable, sizes_of
from ringwise.runtime.settings import StartError

PAGE_KEYS = 256  # a page takes a node or a Redis a few milliseconds

Words: TypeAlias = tuple[bytes, ...]  # a command
Rules: TypeAlias = dict[str, str | int]  # the rules of a bucket, named as RW.BUCKET names them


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
    field_expiries: Members = MappingProxyType({})  # when fields of a hash expire: Unix milliseconds, as text


class Entry(NamedTuple):
    key: bytes
    versions: Sequence[Version] = ()  # the visible one, then its older siblings; none if the key is absent
    context: bytes = b""  # the causal context, if the key was read from the cluster
    refusal: str = ""  # why the key cannot be imported; it has no versions then
    sessions: bytes = b""  # for a counter in a backup, a context with the increments of RW.INCR that it includes
    # For a list of a backup, this returns the sort key of the element with an index. A later merge recognizes it by that.
    sort_key_at: Callable[[int], bytes] | None = None

    def fingerprint(self) -> Fingerprint:
        if not self.versions:
            return ABSENT
        kind, value, expiry_ms, *labels, expiries = self.versions[0]
        siblings = [each[:-1] for each in self.versions[1:]]
        return Fingerprint(digest_of(kind, value, expiries, labels, siblings), expiry_ms)

    def of_newest(self) -> Fingerprint:
        """Returns the fingerprint that the entry would have without its older siblings."""
        return Entry(self.key, self.versions[:1]).fingerprint()

    def size_bytes(self) -> int:
        return sum(sizes_of(version.value)[0] for version in self.versions)

    def memory_bytes(self) -> int:
        """Returns a rough upper bound of the memory that the entry's values take, in bytes."""
        values = (version.value for version in self.versions)
        return self.size_bytes() + sum(MEMBER_BYTES * len(each) for each in values if not isinstance(each, bytes))


class Limits(NamedTuple):
    """The largest key, value and collection that the cluster takes."""

    key_bytes: int
    value_bytes: int
    collection_bytes: int

    def checked(self, entry: Entry) -> Entry:
        """Returns the entry if the cluster can store it, and otherwise an entry without a value, whose `refusal` says why."""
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
    """What an import reads from: a Redis or a file. All methods raise TransferError if they fail."""

    def buckets(self) -> dict[str, Rules]:
        """Returns the buckets that the keys go to, by name or number, each with its rules."""

    def count(self) -> int:
        """Returns about how many keys all buckets have together."""

    def pages(self, bucket: str) -> Iterator[list[bytes]]:
        """Yields in pages all keys of a bucket that exist throughout the iteration. A key may come again in a later page."""

    def read(self, bucket: str, keys: list[bytes]) -> Iterator[Entry]:
        """Yields an entry for each key. A large value is read only when the iteration reaches it."""

    def missing(self, bucket: str, keys: list[bytes]) -> list[bytes]:
        """Returns those of the keys that the source does not have."""


class Target(Protocol):
    """What an import writes to: a bucket of the cluster, or the cluster's libraries of functions."""

    label: str
    incarnation: str

    def pages(self) -> Iterator[list[bytes]]:
        """Yields in pages all keys that exist throughout the iteration, each once."""

    def read(self, keys: list[bytes]) -> Iterator[Entry]:
        """Yields an entry for each key, in order. The entry of a missing key has no versions."""

    def write(self, changes: list[tuple[Entry, Entry]], *, overwrites: bool) -> dict[bytes, Unwritten]:
        """Replaces keys. `changes` has pairs of the present and the wanted entry. Whatever happens, each key ends as one of
        the two.

        Returns the reason for each key that stays as it was. Unless `overwrites` is true, a key that a client has written
        meanwhile may stay, with the reason OVERTAKEN.
        """


class Collector:
    """Puts a collection together from its pages."""

    def __init__(self, kind: str) -> None:
        self.kind = kind
        self.members = MemberTable()
        self.field_expiries = MemberTable()
        self.stream = streams.StreamRows(self.members)
        self._length = 0  # the number of elements so far, if it is a list

    def add(self, page: list[bytes], expiries_ms: Sequence[int] = ()) -> None:
        """Adds a page of SSCAN, HSCAN, ZSCAN, LRANGE or RW.XDUMP. `expiries_ms` may have each field's expiry, or 0 for never."""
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
        """Returns the collected members as a version that expires at `expiry_ms`, or None if there are no members."""
        return Version(self.kind, self.members, expiry_ms, field_expiries=self.field_expiries) if self.members else None


def score_text(score: float) -> bytes:
    """Returns a score as text. Equal scores get the same text, also 0 and -0."""
    return repr(score + 0.0).encode()
