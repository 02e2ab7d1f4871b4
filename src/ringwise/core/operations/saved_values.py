"""Reads the value that a saved record shows, in the form in which it is written into a running cluster again (S8, S13).

A record of a backup or of a kept flush is never stored as it is. Its dots and stamps are old, so a present tombstone could hide
it, and its own tombstones could hide a present write. Only what a client would see of it travels on: as a `SavedPart` of a merge
(saved_merge.py), or as the arguments of an operation in load.py.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import Annotated, TypeAlias

from msgspec import Meta, Struct, msgpack
from xxhash import xxh3_64_intdigest, xxh3_128_intdigest

from ringwise.core.data.causal_context import Context
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.record import Sibling
from ringwise.core.data.types import stream_rows
from ringwise.core.data.types.counter import VisibleValue, is_session, number_of
from ringwise.core.data.types.hyperloglog import ESTIMATE
from ringwise.core.data.types.or_list import element_of, elements
from ringwise.core.data.types.or_map import HASH, KINDS, LIST, STREAM, Field, score_bytes, unpack_field
from ringwise.core.data.types.or_set import MEMBER
from ringwise.core.data.types.or_stream import Stream, stream_in
from ringwise.core.errors import NotANumber
from ringwise.core.operations.streams import copied_group, copied_head
from ringwise.core.slices import paced

STRING = ""  # This is the role of a string or a counter. Any other type has the content type of its members.
PART_MEMBERS_MAX = 500
MEMBER_BYTES = 20  # An encoded member takes so much beside its name and its value.
COUNTED_MAX = 500_000  # Of so many different elements of a list, the repetitions are counted. That takes 40 MB.
PART_BYTES = 128 * 1024  # The last member of a part may go beyond this size.

Number: TypeAlias = Annotated[int, Meta(ge=0, le=2**63 - 1)]
SavedSibling: TypeAlias = tuple[bytes, str, Number, Number]  # It has value, content type, flags and expiry.


class Member(Struct, array_like=True, gc=False):
    """One item of a saved value: a member, a hash field, a list element, a row of a stream, or the number in a string."""

    name: bytes
    value: bytes = b""
    expiry_ms: Number = 0
    origins: Sequence[
        Number
    ] = ()  # These stamps identify a number: the origins of a counter (V9), or else that of the value.
    is_counter: bool = False  # It was never set, but has begun at zero.
    # This is 1 for the first element of a list with this value, and so on. With 0, only its sort key counts.
    occurrence: Number = 0


class SavedPart(Struct, array_like=True):
    """A saved string, or some members of a saved collection."""

    role: str
    expiry_ms: Number
    members: list[Member]  # A string has one member if it is a number, and none otherwise.
    siblings: list[SavedSibling] = []  # These are the versions of a string, the newest first.
    sessions: bytes = b""  # This context has the increments of RW.INCR that a string includes.
    index: Number = 0  # So many members are in earlier parts.

    @property
    def size_bytes(self) -> int:
        """Returns an estimate of the size of this part when it is encoded."""
        of_members = sum(len(each.name) + len(each.value) + MEMBER_BYTES for each in self.members)
        return of_members + sum(len(each[0]) for each in self.siblings)


def role_of(shown: Sibling) -> str:
    """Returns the type of a key whose visible version is `shown`: STRING for a string or a counter, and else the content
    type.
    """
    return shown.content_type if shown.content_type.startswith("\0") else STRING


def saved_siblings(shown: Sequence[Sibling]) -> list[SavedSibling]:
    return [(each.value, each.content_type, each.flags, each.expiry_ms) for each in shown]


def sessions_in(record: bytes) -> bytes:
    """Returns a context token that names the RW.INCR increments which a record has seen, or b"" if it has seen none."""
    vector, cloud = ([dot for dot in dots if is_session(dot[0])] for dots in versions.seen_dots(record).lists())
    return Context(vector, cloud).token() if vector or cloud else b""


def parts_of(record: bytes, shown: Sibling, wall_ms: int) -> Iterator[SavedPart]:
    """Yields the value of a record in parts, each small enough for one step. `shown` is its visible version."""
    role = role_of(shown)
    if role == STRING:
        siblings = saved_siblings(reading.siblings(record, wall_ms))
        yield SavedPart(role, shown.expiry_ms, _as_number(record, shown, wall_ms), siblings, sessions_in(record))
        return
    # The groups of a stream are in each part, because they tell which of its entries were delivered.
    stream = stream_in(record, wall_ms) if role == STREAM.entry else None
    groups = _groups_of(stream) if stream else []
    members: list[Member] = []
    size_bytes = index = 0
    all_ = _members_of(record, role, wall_ms)
    for member in _numbered(all_) if role == LIST.entry else all_:
        if len(members) == PART_MEMBERS_MAX or size_bytes >= PART_BYTES:
            yield SavedPart(role, shown.expiry_ms, members + groups, index=index)
            index += len(members)
            members = []
            size_bytes = 0
        members.append(member)
        size_bytes += len(member.name) + len(member.value)
    yield SavedPart(role, shown.expiry_ms, members + groups, index=index)


def _numbered(members: Iterator[Member]) -> Iterator[Member]:
    """Yields a list's elements, each with its `occurrence`: 1 for the first with its value, 2 for the second, and so on."""
    counts: dict[int, int] = {}
    for member in members:
        digest = xxh3_64_intdigest(member.value)
        member.occurrence = counts.get(digest, 0) + 1
        if len(counts) < COUNTED_MAX or digest in counts:
            counts[digest] = member.occurrence
        yield member


def fingerprint(record: bytes, shown: Sibling, wall_ms: int, members_max: int | None = None) -> tuple[int, bytes]:
    """Returns the number of a collection's members, and a hash that is equal for collections which look the same to a client.

    `shown` is the record's visible version. With `members_max`, it stops one member beyond that number.
    """
    role = shown.content_type
    members = _members_of(record, role, wall_ms)
    if role == STREAM.entry and (stream := stream_in(record, wall_ms)):
        members = chain(members, _groups_of(stream))
    count = 0
    digest = xxh3_128_intdigest(msgpack.encode((role, shown.expiry_ms)))
    for member in paced(islice(members, None if members_max is None else members_max + 1)):
        count += 1
        if role == LIST.entry:  # A client sees the order of the elements, but not their sort keys.
            compared: object = count, member.value
        elif role == STREAM.entry:
            compared = _without_time(member.value)
        else:
            compared = member.name, member.value, member.expiry_ms
        digest ^= xxh3_128_intdigest(msgpack.encode(compared))
    return count, digest.to_bytes(16)


def _without_time(row: bytes) -> bytes:
    """Clears the idle time of a stream's consumer or pending entry, because an import does not keep it."""
    return stream_rows.with_time(row, 0) if row.startswith((stream_rows.CONSUMERS, stream_rows.PENDING)) else row


def _as_number(record: bytes, shown: Sibling, wall_ms: int) -> list[Member]:
    """Returns the number in a string or counter as a list of one `Member`, or [] if the value is no number.

    The `Member` has an empty name, and carries the stamps by which a merge recognizes the number (saved_merge.py).
    """
    try:
        number_of(shown.value)
    except NotANumber:
        return []
    value = VisibleValue(reading.beside_members(record), wall_ms)
    base = None if value.base is None or value.base.tombstone else value.base
    return [Member(b"", shown.value, 0, _origins(base, value.contributions), base is None)]


def _origins(base: Sibling | None, contributions: Sequence[Sibling]) -> list[int]:
    return [base.stamp] if base is not None else sorted({each.flags for each in contributions})


def _members_of(record: bytes, role: str, wall_ms: int) -> Iterator[Member]:
    """Yields the visible members of the collection of the type `role`, without a stream's groups. A HyperLogLog is one member."""
    if role == ESTIMATE:
        yield Member(b"", reading.hyperloglog_value(record, wall_ms) or b"")
    elif role == MEMBER:
        yield from map(Member, reading.members_in(record, wall_ms).by_name)
    elif role == LIST.entry:
        found = elements(record, wall_ms)
        for entry in found.each_entry() if found else ():
            yield Member(unpack_field(entry.value)[0], element_of(entry))
    elif role == STREAM.entry:
        stream = stream_in(record, wall_ms)
        yield from _rows_of(stream) if stream else ()
    else:
        fields = reading.fields_in(KINDS[role], record, wall_ms)
        for name, row in fields.by_name.items():
            field = Field(fields.kind, row, fields.cut, wall_ms)
            if field.exists:
                value = field.value if role == HASH.entry else score_bytes(field.score)
                yield Member(name, value, field.expiry_ms, _origins(field.base, field.counted), field.base is None)


def _rows_of(stream: Stream) -> Iterator[Member]:
    """Yields a stream's rows, except those of its consumer groups themselves. Entries come before the rows that mark them as
    pending, because XAUTOCLAIM drops such a row if its entry is missing.
    """
    for section in (stream_rows.ENTRIES, stream_rows.CONSUMERS, stream_rows.PENDING):
        yield from (Member(b"", row.value) for row in stream.rows(section, section))
    yield Member(b"", copied_head(stream))


def _groups_of(stream: Stream) -> list[Member]:
    return [Member(b"", copied_group(stream, group)) for group in stream.groups()]
