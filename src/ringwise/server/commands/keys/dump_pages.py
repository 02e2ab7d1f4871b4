"""The pages in which RW.DUMP returns a collection. They are bounded in members and in bytes.

A cursor has the *place* of the next member: the hash of its name, or its sort key in a list or a stream. So it means the same on
every node and after any change, and the pages have each member that stays in its place throughout.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from ringwise.core.data.collections.rows import sort_key_of
from ringwise.core.data.collections.selection import by_hash
from ringwise.core.data.merging import reading
from ringwise.core.data.types import stream_rows as rows
from ringwise.core.data.types.or_list import element_of, elements
from ringwise.core.data.types.or_map import HASH, SORTED
from ringwise.core.data.types.or_stream import Stream, stream_in
from ringwise.core.operations.streams import copied_group
from ringwise.server.errors import CommandError
from ringwise.wire.replies import Value

FIRST = b">"  # each cursor begins with it
MEMBERS_MAX = 500
BYTES_MAX = 256 * 1024  # of a page, not counting its last member


class Page(NamedTuple):
    members: list[Value]
    cursor: bytes  # of the next page; empty at the end
    expiries_ms: list[Value]  # of each field of a hash, if any of them has one


def page_at(kind: str, record: bytes, wall_ms: int, cursor: bytes, *, whole: bool) -> Page:
    """Returns the page at a cursor, or with `whole` all remaining members. `kind` is a type such as "hash"."""
    if not cursor.startswith(FIRST):
        raise CommandError("ERR invalid cursor")
    members: list[bytes] = []
    expiries_ms: list[Value] = []
    size = 0
    last = b""
    following = b""
    for place, parts, expiry_ms in members_from(kind, record, wall_ms, cursor[len(FIRST) :]):
        is_full = len(expiries_ms) >= MEMBERS_MAX or size >= BYTES_MAX
        if is_full and place != last and not whole:
            following = FIRST + place
            break
        members += parts
        expiries_ms.append(expiry_ms)
        size = size + sum(map(len, parts))
        last = place
    if kind == "stream" and (stream := stream_in(record, wall_ms)):
        members = _with_groups(stream, members, is_last=not following)
    return Page([*members], following, expiries_ms if any(expiries_ms) else [])


def members_from(kind: str, record: bytes, wall_ms: int, place: bytes) -> Iterator[tuple[bytes, Sequence[bytes], int]]:
    """Yields the members from `place` on, each as its place, its words in a reply, and its expiry in milliseconds or 0."""
    start = int.from_bytes(place[:8])
    if kind == "set":
        for hashed, name in by_hash(reading.members(record, wall_ms) or (), start, MEMBERS_MAX):
            yield hashed.to_bytes(8), (name,), 0
    elif kind == "zset":
        scores = reading.fields_in(SORTED, record, wall_ms).scores()
        for hashed, name in by_hash(scores, start, MEMBERS_MAX):
            if (score := scores.get(name)) is not None:
                yield hashed.to_bytes(8), (name, b"%a" % score), 0
    elif kind == "hash":
        fields = reading.fields_in(HASH, record, wall_ms)
        for hashed, name in by_hash(fields.values(), start, MEMBERS_MAX):
            if (field := fields.of(name)).exists:
                yield hashed.to_bytes(8), (name, field.value), field.expiry_ms
    elif found := elements(record, wall_ms) if kind == "list" else stream_in(record, wall_ms):
        for entry in map(found.entry, range(found.index_of(place), len(found))):
            yield sort_key_of(entry), (element_of(entry) if kind == "list" else entry.value,), 0


def _with_groups(stream: Stream, values: list[bytes], *, is_last: bool) -> list[bytes]:
    """Returns a page of a stream's rows, preceded by the consumer groups that they belong to. The last page also ends with
    the stream's head.
    """
    groups = map(stream.group_of, filter(None, map(stream.row, rows.groups_of(values))))
    return [
        *(copied_group(stream, each) for each in groups),
        *(value for value in values if not value.startswith((rows.GROUPS, rows.HEAD))),
        *([stream.head()._replace(epoch=rows.NO_EPOCH).value()] if is_last else []),
    ]
