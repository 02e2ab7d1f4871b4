"""Causal contexts: which writes of a key a client or a state has seen (V1).

A context is a set of dots. It is kept as a *version vector*, which stands for the dots 1 to counter of each actor, and a *dot
cloud* for the dots beyond a gap. A client gets it as an opaque token, and returns it with its next write:

    token    urlsafe base64, unpadded, of: format u8 = 1 | checksum u32 | stamp u64 | entries u16 | entry… | cloud dot…

The checksum includes the key. So a token is refused for any other key, where it would replace versions that the client has not
seen. Each context has exactly one token. The word `none` stands for the empty context of any key, for a client that has found
no key and kept no token.
"""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Iterable, Iterator, Mapping
from typing import Protocol

import msgspec
from xxhash import xxh32_digest

from ringwise.core.data.record import ENTRY_BYTES, Dot, entries, is_well_formed
from ringwise.core.errors import BadContext

FORMAT = 1
NONE = b"none"
TOKEN_BYTES_MAX = 64 * 1024  # some 2,400 dots: one for each node, and each unclean restart of it, that wrote the key

_HEAD_BYTES = 1 + 4
_DOTS_AT = _HEAD_BYTES + 8 + 2


class Context(msgspec.Struct, frozen=True):
    """The writes of a key that a client has seen. A write with the empty context replaces nothing."""

    vector: list[Dot] = []  # sorted by actor
    cloud: list[Dot] = []  # sorted
    stamp: int = 0  # the greatest of the versions seen: a write with this context gets a greater one

    def token(self, key: bytes = b"") -> bytes:
        """Returns the context as an opaque token for a client. The token is valid only for `key`."""
        dots = b"".join([entries.pack(actor, counter) for actor, counter in (*self.vector, *self.cloud)])
        body = self.stamp.to_bytes(8, "big") + len(self.vector).to_bytes(2, "big") + dots
        return urlsafe_b64encode(bytes((FORMAT,)) + xxh32_digest(key + body) + body).rstrip(b"=")

    @classmethod
    def parse(cls, token: bytes, key: bytes = b"") -> Context:
        """Returns the context in a client's token. Raises BadContext if the token is malformed, or was not made for `key`."""
        if token == NONE:
            return cls()
        if len(token) > TOKEN_BYTES_MAX:
            raise BadContext(f"the context has {len(token)} bytes, the limit is {TOKEN_BYTES_MAX}")
        try:
            raw = urlsafe_b64decode(token + b"=" * (-len(token) % 4))
        except ValueError as error:
            raise BadContext("the context is not a token of this store") from error
        if (len(raw) - _DOTS_AT) % ENTRY_BYTES:
            raise BadContext("the context is cut short")
        if raw[0] != FORMAT:
            raise BadContext(f"the context is of format {raw[0]}, this version knows {FORMAT}")
        body = raw[_HEAD_BYTES:]
        if xxh32_digest(key + body) != raw[1:_HEAD_BYTES]:
            raise BadContext("the context was altered or belongs to another key")
        count = int.from_bytes(body[8:10], "big")
        dots = list(entries.iter_unpack(body[10:]))
        context = cls(vector=dots[:count], cloud=dots[count:], stamp=int.from_bytes(body[:8], "big"))
        if not is_well_formed(context.vector, context.cloud) or context.token(key) != token:
            raise BadContext("the context is not a token of this store")
        return context


class HasDots(Protocol):
    """A context, a record, or anything else with a version vector and a dot cloud."""

    @property
    def vector(self) -> Mapping[bytes, int] | Iterable[Dot]: ...
    @property
    def cloud(self) -> Iterable[Dot]: ...


class Progress(msgspec.Struct, frozen=True, gc=False):
    """The changes that a state contains: all whose dots are in `vector` or `cloud`, except the missing ones.

    A change is *missing* if the state has seen its dot, but lacks some of its effects. That happens if a later change that
    replaces it, or an answer about a single member, arrived first (V3).
    """

    vector: Mapping[bytes, int]
    cloud: frozenset[Dot] = frozenset()
    missing: frozenset[Dot] = frozenset()

    @classmethod
    def of(cls, state: HasDots, missing: Iterable[Dot] = ()) -> Progress:
        return cls(dict(state.vector), frozenset(state.cloud), frozenset(missing))

    def has_seen(self, dot: Dot) -> bool:
        """Returns whether the state has seen the dot of a change, even if some effects of the change are missing."""
        return dot[1] <= self.vector.get(dot[0], 0) or dot in self.cloud

    def contains(self, dot: Dot) -> bool:
        """Returns whether the state has all effects of the change with this dot."""
        return self.has_seen(dot) and dot not in self.missing

    def includes(self, other: Progress) -> bool:
        """Returns whether this state has seen all dots that `other` has seen, and lacks no change that `other` contains."""
        vector = self.vector
        for actor, counter in other.vector.items():
            if counter > vector.get(actor, 0):
                return False
        if other.cloud and not all(map(self.has_seen, other.cloud)):
            return False
        return not any(map(other.contains, self.missing))

    def dots_beyond(self, other: Progress) -> Iterator[Dot]:
        """Yields the dots that this state has seen, and `other` has not."""
        for actor, last in self.vector.items():
            counters = range(other.vector.get(actor, 0) + 1, last + 1)
            yield from ((actor, counter) for counter in counters if (actor, counter) not in other.cloud)
        yield from (dot for dot in self.cloud if not other.has_seen(dot))

    def missing_in_join(self, other: Progress) -> frozenset[Dot]:
        """Returns the dots of the changes that are still missing after this state and `other` have merged."""
        missing = self.missing | other.missing
        return frozenset(dot for dot in missing if not (self.contains(dot) or other.contains(dot)))

    def lists(self) -> tuple[list[Dot], list[Dot], list[Dot]]:
        """Returns the vector, the cloud and the missing changes as sorted lists, which is their form in records and messages."""
        return sorted(self.vector.items()), sorted(self.cloud), sorted(self.missing)


class DotSet:
    """A mutable set of dots, as a version vector and a cloud."""

    __slots__ = ("cloud", "vector")

    def __init__(self, dots: HasDots | None = None) -> None:
        self.vector: dict[bytes, int] = dict(dots.vector) if dots is not None else {}
        self.cloud: set[Dot] = set(dots.cloud) if dots is not None else set()

    def has(self, actor: bytes, counter: int) -> bool:
        return counter <= self.vector.get(actor, 0) or (actor, counter) in self.cloud

    def update(self, other: DotSet) -> None:
        """Adds all dots of the other set."""
        vector = self.vector
        for actor, counter in other.vector.items():
            if counter > vector.get(actor, 0):
                vector[actor] = counter
        self.cloud |= other.cloud
        if self.cloud:
            self._compact()

    def add(self, dots: Iterable[Dot]) -> None:
        """Adds dots, which must be in ascending order."""
        if self.cloud:
            self.cloud.update(dots)
            self._compact()
            return
        vector = self.vector
        for actor, counter in dots:
            reached = vector.get(actor, 0)
            if counter == reached + 1:
                vector[actor] = counter
            elif counter > reached:
                self.cloud.add((actor, counter))

    def remove(self, dots: Iterable[Dot]) -> None:
        """Removes dots from the set. If a dot was in the vector, the later dots of its actor move into the cloud."""
        for actor, counter in dots:
            reached = self.vector.get(actor, 0)
            self.cloud.discard((actor, counter))
            if counter <= reached:
                self.vector[actor] = counter - 1
                self.cloud.update((actor, later) for later in range(counter + 1, reached + 1))
        self.vector = {actor: counter for actor, counter in self.vector.items() if counter}

    def has_actor(self, actor: bytes) -> bool:
        return actor in self.vector or any(other == actor for other, _ in self.cloud)

    def last_counters(self, prefix: bytes) -> dict[bytes, int]:
        """Returns the greatest counter of each actor whose name begins with `prefix`."""
        counters = {actor: counter for actor, counter in self.vector.items() if actor.startswith(prefix)}
        for actor, counter in self.cloud:
            if actor.startswith(prefix):
                counters[actor] = max(counter, counters.get(actor, 0))
        return counters

    def lists(self) -> tuple[list[Dot], list[Dot]]:
        """Returns the vector and the cloud as sorted lists, as records and causal contexts store them."""
        return sorted(self.vector.items()), sorted(self.cloud)

    def _compact(self) -> None:
        """Moves the dots that no longer lie beyond a gap from the cloud into the vector."""
        beyond: set[Dot] = set()
        for actor, counter in sorted(self.cloud):
            reached = self.vector.get(actor, 0)
            if counter == reached + 1:
                self.vector[actor] = counter
            elif counter > reached:
                beyond.add((actor, counter))
        self.cloud = beyond
