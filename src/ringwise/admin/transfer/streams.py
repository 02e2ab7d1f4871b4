"""Streams in an export or an import. Their members are their rows (core/data/types/stream_rows.py), without tags and times.

So two copies of a stream are equal, and the idle time of a pending entry begins again when it is imported.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Generator, Iterable, Sequence
from typing import Annotated, Any

import msgspec
from msgspec import Meta
from xxhash import xxh3_128

from ringwise.admin.transfer.members import PAGE_MEMBERS, Members, MemberTable, Pair, in_order, next_count
from ringwise.core.data.types import stream_rows as rows
from ringwise.core.data.types.stream_rows import (
    COUNT_MAX,
    ENTRIES,
    ENTRY_ID,
    LEAST_ID,
    NAME,
    NO_EPOCH,
    PAYLOAD,
    UNKNOWN,
    Consumer,
    Cursor,
    Group,
    Head,
    Id,
    Pending,
    text_of,
)

_Count = Annotated[int, Meta(ge=0, le=COUNT_MAX)]
_IdText = Annotated[str, Meta(pattern=r"^[0-9]{1,20}-[0-9]{1,20}\Z")]


# `Text` is bytes, or what stands for them in JSON.
class GroupValue[Text](msgspec.Struct, forbid_unknown_fields=True):
    name: Text
    last_id: _IdText = "0-0"
    entries_read: _Count | None = None
    consumers: list[Text] = []
    pending: list[tuple[_IdText, Text, _Count]] = []  # id, consumer, deliveries


class StreamValue[Text](msgspec.Struct, forbid_unknown_fields=True):
    """A stream, or a part of one, in the form that the file of an export has."""

    entries: list[tuple[_IdText, list[Text]]] = []
    last_id: _IdText = "0-0"
    entries_added: _Count = 0
    max_deleted_id: _IdText = "0-0"
    groups: list[GroupValue[Text]] = []


def _id_of(text: str) -> Id:
    parts = [int(each) for each in text.split("-")]
    if max(parts) > rows.PART_MAX:
        raise ValueError(f"a part of the id {text} has more than 64 bits")
    return rows.make_id(*parts)


class StreamRows:
    """Puts the parts of a stream into a table of members, as rows. A group may come again in each part with more of its data."""

    def __init__(self, members: MemberTable) -> None:
        self._members = members
        self._head = Head()
        self._entries = 0

    def add[Text](self, part: StreamValue[Text], bytes_of: Callable[[Text], bytes]) -> None:
        """Adds the entries and groups of one part of the stream. `bytes_of` converts names and values to bytes. Raises
        ValueError if an id is invalid, or an entry lacks a value.
        """
        values = []
        twins = Counter[Id]()
        head = self._head
        for text, fields in part.entries:
            if (id_ := _id_of(text)) == LEAST_ID or not fields or len(fields) % 2:
                raise ValueError(f"the entry {text} needs an id above 0-0, and a value for each of its fields")
            twins[id_] += 1
            while id_ <= head.last and ENTRIES + id_ + twins[id_].to_bytes(8) in self._members:
                twins[id_] += 1
            payload = rows.pack_fields(list(map(bytes_of, fields)))
            values.append(b"".join((ENTRIES, id_, twins[id_].to_bytes(8), b"\0", payload)))
        self._entries += len(values)
        self._head = Head(
            max(head.last, _id_of(part.last_id), *twins),
            max(head.added, part.entries_added, self._entries),
            max(head.deleted, _id_of(part.max_deleted_id)),
        )
        values.append(self._head.value())
        for group in part.groups:
            name = bytes_of(group.name)
            read = UNKNOWN if group.entries_read is None else group.entries_read
            pending = [Pending(_id_of(text), bytes_of(consumer), 0, count) for text, consumer, count in group.pending]
            values += [each.value(name) for each in pending]
            consumers = [*map(bytes_of, group.consumers), *(each.consumer for each in pending)]
            values += [Consumer(each, 0).value(name) for each in dict.fromkeys(consumers)]
            values.append(Group(name, read, [Cursor(_id_of(group.last_id), NO_EPOCH, [], [])]).value())
        self._members.update({value[NAME]: value[NAME.stop :] for value in values})


def with_groups(page: list[Pair], members: Members) -> set[bytes]:
    """Returns the rows in a page of a stream, plus the row of each consumer group to which any of them belongs. `members` has
    all rows of the stream. Each row is returned as its name followed by its value.
    """
    groups = rows.groups_of(name for name, _ in page)
    return {*(name + rest for name, rest in page), *(name + members[name] for name in groups)}


def value_of[Text](values: Iterable[bytes], text: Callable[[bytes], Text]) -> StreamValue[Text]:
    """Builds a stream from its rows, which may come in any order. `text` converts each name and value."""
    stream: StreamValue[Text] = StreamValue()
    groups: dict[bytes, GroupValue[Text]] = {}
    for value in (ordered := sorted(values)):
        if value.startswith(rows.GROUPS):
            group = rows.group_in(value)
            read = None if group.read == UNKNOWN else group.read
            groups[value[rows.GROUP_HASH]] = GroupValue(text(group.name), text_of(group.last).decode(), read)
    for value in ordered:
        if value.startswith(ENTRIES):
            stream.entries.append((text_of(value[ENTRY_ID]).decode(), [*map(text, rows.unpack_fields(value[PAYLOAD]))]))
        elif value.startswith(rows.HEAD):
            last, stream.entries_added, deleted, _ = Head.of(value)
            stream.last_id = text_of(last).decode()
            stream.max_deleted_id = text_of(deleted).decode()
        elif (own := groups.get(value[rows.GROUP_HASH])) is None:  # a row of a destroyed group, left by a partition
            continue
        elif value.startswith(rows.CONSUMERS):
            own.consumers.append(text(rows.consumer_in(value).name))
        elif value.startswith(rows.PENDING):
            id_, consumer, _, deliveries = Pending.of(value)
            own.pending.append((text_of(id_).decode(), text(consumer), deliveries))
    stream.groups = list(groups.values())
    return stream


def state_digest(members: Members) -> bytes:
    """Returns a hash of a stream's state without its entries: its last id, counters, groups, consumers and pending entries."""
    digest = xxh3_128()
    for name, rest in in_order(members):
        if not name.startswith(ENTRIES):
            digest.update(name + rest)
    return digest.digest()


def _named(flat: Sequence[Any]) -> dict[bytes, Any]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def _behind(text: str) -> bytes | None:
    """Returns the next possible stream id after the id `text`, or None. Redis has exclusive ranges only since 6.2."""
    following = rows.shifted(_id_of(text), 1)
    return following and text_of(following)


def read_from_redis(key: bytes, count: int, stream: StreamRows) -> Generator[tuple[bytes, ...], Any]:
    """Reads the stream at `key` in Redis into `stream`, in pages, of which the first has `count` entries. This generator
    yields each command to send, and the caller sends the reply back in.
    """
    start: bytes | None = b"-"
    while start:
        found = [(id_.decode(), fields) for id_, fields in (yield b"XRANGE", key, start, b"+", b"COUNT", b"%d" % count)]
        stream.add(StreamValue(found), bytes)
        start = _behind(found[-1][0]) if len(found) == count else None
        count = next_count(count, sum(sum(map(len, fields)) for _, fields in found))
    yield from read_state(key, stream)


def read_state(key: bytes, stream: StreamRows) -> Generator[tuple[bytes, ...], Any]:
    """Reads all of a stream but its entries. Like `read_from_redis`, it yields commands, and is sent their replies."""
    info = _named((yield b"XINFO", b"STREAM", key))
    last = info[b"last-generated-id"].decode()
    deleted = info.get(b"max-deleted-entry-id", b"0-0").decode()
    stream.add(StreamValue([], last, info.get(b"entries-added", info[b"length"]), deleted), bytes)
    groups = (yield b"XINFO", b"GROUPS", key) if info[b"groups"] else ()
    for info in map(_named, groups):
        group = GroupValue(info[b"name"], info[b"last-delivered-id"].decode(), info.get(b"entries-read"))
        group.consumers = [_named(each)[b"name"] for each in (yield b"XINFO", b"CONSUMERS", key, group.name)]
        start: bytes | None = b"-"
        while start:
            pending = yield b"XPENDING", key, group.name, start, b"+", b"%d" % PAGE_MEMBERS
            group.pending = [(id_.decode(), consumer, deliveries) for id_, consumer, _, deliveries in pending]
            stream.add(StreamValue(groups=[group]), bytes)
            start = _behind(group.pending[-1][0]) if len(pending) == PAGE_MEMBERS else None
            group.consumers = []
