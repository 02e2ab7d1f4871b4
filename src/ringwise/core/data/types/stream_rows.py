"""The fields in which a stream (V9) keeps its entries and its groups. Their names have one length, so the values of their
versions sort as the names do, and a large stream has the index of a list (collections/rows.py).

    section | name                        payload
    c       | group 8 | consumer 16       a `Consumer`; groups and consumers are named by their hashes
    g       | group 8 | zeros             a `Group`
    p       | group 8 | id 16             a `Pending` entry
    x       | id 16   | tag 8             the fields and values of an entry
    z       | zeros                       the `Head`, which each XADD writes

The tag stands for the write. So if both sides of a partition make the same id, both entries stay: they are *twins*.

The derived tree of a large stream (collections/derived.py) has a key for each pending entry: group 8 | consumer 16 | id 16.
"""

from __future__ import annotations

from collections.abc import Iterable
from struct import Struct
from struct import error as struct_error
from typing import Annotated, NamedTuple, TypeAlias

import msgspec
from msgspec import Meta, msgpack
from xxhash import xxh3_64_digest, xxh3_128_digest

from ringwise.core.data.record import Dot
from ringwise.wire.frame import MALFORMED

Id: TypeAlias = Annotated[bytes, Meta(min_length=16, max_length=16)]  # milliseconds and sequence number, big-endian

PART_MAX = 2**64 - 1  # of an id
COUNT_MAX = 2**63 - 1
LEAST_ID = bytes(16)
GREATEST_ID = b"\xff" * 16
UNKNOWN = -1  # how many entries a group has read, or when a consumer was active
NO_EPOCH = bytes(8)

# The beginnings of values: the length of the name, and the section.
NAME_LENGTH = b"\0\0\0\x19"
CONSUMERS, GROUPS, PENDING, ENTRIES, HEAD = (b"%b%c" % (NAME_LENGTH, section) for section in b"cgpxz")
PENDING_SECTION = PENDING[-1]  # the first byte of such a name
BEYOND = b"\xff" * 26  # behind a beginning: sorts after all values that have it
NAME = slice(0, 29)  # of a value, with its length
ENTRY_ID = slice(5, 21)
GROUP_HASH = slice(5, 13)
PENDING_ID = slice(13, 29)
PAYLOAD = slice(30, None)
CONSUMER_AT = PAYLOAD.start + 16  # in the value of a pending entry
DELIVERED = slice(PAYLOAD.start, PAYLOAD.start + 8)  # a pending entry's delivery time, which sorts as the number does
HEAD_NAME = HEAD + bytes(24)

_id = Struct(">QQ")
_head = Struct(">16sq16s8s")
_pending = Struct(">qq")
make_id = _id.pack
parts_of = _id.unpack
pack_fields = msgpack.Encoder().encode
unpack_fields = msgpack.Decoder(tuple[bytes, ...]).decode


def text_of(id_: Id) -> bytes:
    return b"%d-%d" % parts_of(id_)


def shifted(id_: Id, by: int) -> Id | None:
    """Adds `by` to an id, taken as one 128-bit number. Returns None if the sum is out of range."""
    number = int.from_bytes(id_, "big") + by
    return number.to_bytes(16, "big") if 0 <= number < 1 << 128 else None


class Head(NamedTuple):
    last: Id = LEAST_ID
    added: int = 0
    deleted: Id = LEAST_ID  # the greatest one that XDEL has removed
    epoch: bytes = NO_EPOCH  # changes when concurrent heads meet: then entries can appear below the last id

    @classmethod
    def of(cls, value: bytes) -> Head:
        return tuple.__new__(cls, _head.unpack(value[PAYLOAD]))

    def value(self) -> bytes:
        return HEAD_NAME + b"\0" + _head.pack(*self)


class Cursor(msgspec.Struct, array_like=True, frozen=True):
    """A consumer group's position in its stream. The group has delivered the entries up to `id` whose dots are in the causal
    context (`vector`, `cloud`).
    """

    id: Id
    epoch: bytes
    vector: list[Dot]
    cloud: list[Dot]


class Group(msgspec.Struct, array_like=True, frozen=True):
    name: bytes
    read: Annotated[int, Meta(ge=UNKNOWN, le=COUNT_MAX)]
    cursors: Annotated[list[Cursor], Meta(min_length=1)]  # several only while it catches up after a partition

    @property
    def last(self) -> Id:
        return max([each.id for each in self.cursors])

    def value(self) -> bytes:
        return group_name(self.name) + b"\0" + msgpack.encode(self)


class Consumer(msgspec.Struct, array_like=True, frozen=True):
    name: bytes
    seen_ms: Annotated[int, Meta(ge=0, le=COUNT_MAX)]
    active_ms: Annotated[int, Meta(ge=UNKNOWN, le=COUNT_MAX)] = UNKNOWN

    def value(self, group: bytes) -> bytes:
        return consumer_name(group, self.name) + b"\0" + msgpack.encode(self)


class Pending(NamedTuple):
    id: Id
    consumer: bytes
    delivered_ms: int
    deliveries: int

    @classmethod
    def of(cls, value: bytes) -> Pending:
        return cls(value[PENDING_ID], value[CONSUMER_AT:], *_pending.unpack_from(value, PAYLOAD.start))

    def value(self, group: bytes) -> bytes:
        numbers = _pending.pack(self.delivered_ms, min(self.deliveries, COUNT_MAX))
        return b"".join((section_of(PENDING, group), self.id, b"\0", numbers, self.consumer))


_groups = msgpack.Decoder(Group)
_consumers = msgpack.Decoder(Consumer)


def entry_in(value: bytes) -> tuple[bytes, tuple[bytes, ...]]:
    """Decodes the stored bytes of a stream entry. Returns the entry's id as text, and its fields and values in one flat tuple."""
    return text_of(value[ENTRY_ID]), unpack_fields(value[PAYLOAD])


def group_in(value: bytes) -> Group:
    return _groups.decode(value[PAYLOAD])


def consumer_in(value: bytes) -> Consumer:
    return _consumers.decode(value[PAYLOAD])


def section_of(section: bytes, group: bytes) -> bytes:
    return section + xxh3_64_digest(group)


def group_name(group: bytes) -> bytes:
    return section_of(GROUPS, group) + bytes(16)


def groups_of(values: Iterable[bytes]) -> list[bytes]:
    """Returns the sorted field names of the consumer groups that `values` mention, in a `Group`, a `Consumer` or a `Pending`."""
    return sorted({GROUPS + each[GROUP_HASH] + bytes(16) for each in values if each < ENTRIES})


def consumer_name(group: bytes, consumer: bytes) -> bytes:
    return section_of(CONSUMERS, group) + xxh3_128_digest(consumer)


def key_by_consumer(pending: bytes) -> bytes:
    """Returns the key of a pending entry in the derived tree."""
    return pending[GROUP_HASH] + xxh3_128_digest(pending[CONSUMER_AT:]) + pending[PENDING_ID]


def start_by_consumer(group: bytes, consumer: bytes | None = None) -> bytes:
    """Returns the prefix of a group's keys in the derived tree, or of those of one consumer."""
    return xxh3_64_digest(group) + (b"" if consumer is None else xxh3_128_digest(consumer))


def with_time(value: bytes, now_ms: int) -> bytes:
    """Returns an encoded `Pending` or `Consumer` with its time reset to `now_ms`. A pending entry counts as delivered then. A
    consumer counts as last seen then, and as never active.
    """
    if value.startswith(CONSUMERS):
        return value[: PAYLOAD.start] + msgpack.encode(Consumer(consumer_in(value).name, now_ms))
    return value[: PAYLOAD.start] + _pending.pack(now_ms, Pending.of(value).deliveries) + value[CONSUMER_AT:]


def is_valid(value: bytes) -> bool:
    """Returns whether a node could have written this value."""
    if value[NAME.stop : PAYLOAD.start] != b"\0":
        return False
    try:
        if value.startswith(ENTRIES):
            count = len(unpack_fields(value[PAYLOAD]))
            return count > 0 and count % 2 == 0 and value[ENTRY_ID] != LEAST_ID
        if value.startswith(GROUPS):
            return group_in(value).value() == value
        if value.startswith(CONSUMERS):
            return value[PENDING_ID] == xxh3_128_digest(consumer_in(value).name)
        if value.startswith(PENDING):
            return min(Pending.of(value)[2:]) >= 0
        return value.startswith(HEAD_NAME) and Head.of(value).added >= 0
    except (*MALFORMED, struct_error):
        return False


def described(value: bytes) -> tuple[str, bytes]:
    """Returns the kind of a value, such as "entry" or "group", and its content, as `ringwise explain` shows them."""
    if value.startswith(ENTRIES):
        return "entry", b" ".join((text_of(value[ENTRY_ID]), *unpack_fields(value[PAYLOAD])))
    if value.startswith(GROUPS):
        group = group_in(value)
        return "group", b"%b at %b" % (group.name, text_of(group.last))
    if value.startswith(CONSUMERS):
        return "consumer", consumer_in(value).name
    if value.startswith(PENDING):
        return "pending", b"%b for %b" % (text_of(value[PENDING_ID]), value[CONSUMER_AT:])
    return "last id", text_of(Head.of(value).last)
