"""Streams in an export or an import. Their members are their rows (core/data/types/stream_rows.py), without tags and times.

So two copies of a stream are equal, and the idle time of a pending entry begins again when it is imported.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Generator, Iterable, Sequence
from typing import Annotated, Any, Generic, TypeVar

import msgspec
from msgspec import Meta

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

Text = TypeVar("Text")  # bytes, or what stands for them in JSON
_Count = Annotated[int, Meta(ge=0, le=COUNT_MAX)]
_IdText = Annotated[str, Meta(pattern=r"^[0-9]{1,20}-[0-9]{1,20}\Z")]


class GroupValue(msgspec.Struct, Generic[Text], forbid_unknown_fields=True):
    name: Text
    last_id: _IdText = "0-0"
    entries_read: _Count | None = None
    consumers: list[Text] = []
    pending: list[tuple[_IdText, Text, _Count]] = []  # id, consumer, deliveries


class StreamValue(msgspec.Struct, Generic[Text], forbid_unknown_fields=True):
    """As the file of an export has it."""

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


def members_in(stream: StreamValue[Text], bytes_of: Callable[[Text], bytes]) -> dict[bytes, bytes]:
    """The entries come before the groups that have read them. Raises ValueError."""
    values, twins = [], Counter[Id]()
    for text, fields in stream.entries:
        if (id_ := _id_of(text)) == LEAST_ID or not fields or len(fields) % 2:
            raise ValueError(f"the entry {text} needs an id above 0-0, and a value for each of its fields")
        twins[id_] += 1
        payload = rows.pack_fields(list(map(bytes_of, fields)))
        values.append(b"".join((ENTRIES, id_, twins[id_].to_bytes(8, "big"), b"\0", payload)))
    last, added = max([_id_of(stream.last_id), *twins]), max(stream.entries_added, len(values))
    values.append(Head(last, added, _id_of(stream.max_deleted_id)).value())
    for group in stream.groups:
        name, read = bytes_of(group.name), UNKNOWN if group.entries_read is None else group.entries_read
        pending = [Pending(_id_of(text), bytes_of(consumer), 0, count) for text, consumer, count in group.pending]
        values += [each.value(name) for each in pending]
        consumers = [*map(bytes_of, group.consumers), *(each.consumer for each in pending)]
        values += [Consumer(each, 0).value(name) for each in dict.fromkeys(consumers)]
        values.append(Group(name, read, [Cursor(_id_of(group.last_id), NO_EPOCH, [], [])]).value())
    return {value[NAME]: value[NAME.stop :] for value in values}


def value_of(values: Iterable[bytes], text: Callable[[bytes], Text]) -> StreamValue[Text]:
    """Of the values of rows, in any order."""
    stream: StreamValue[Text] = StreamValue()
    groups: dict[bytes, GroupValue[Text]] = {}
    for value in (in_order := sorted(values)):
        if value.startswith(rows.GROUPS):
            group = rows.group_in(value)
            read = None if group.read == UNKNOWN else group.read
            groups[value[rows.GROUP_HASH]] = GroupValue(text(group.name), text_of(group.last).decode(), read)
    for value in in_order:
        if value.startswith(ENTRIES):
            stream.entries.append((text_of(value[ENTRY_ID]).decode(), [*map(text, rows.unpack_fields(value[PAYLOAD]))]))
        elif value.startswith(rows.HEAD):
            last, stream.entries_added, deleted, _ = Head.of(value)
            stream.last_id, stream.max_deleted_id = text_of(last).decode(), text_of(deleted).decode()
        elif (own := groups.get(value[rows.GROUP_HASH])) is None:  # a partition has left it of a destroyed group
            continue
        elif value.startswith(rows.CONSUMERS):
            own.consumers.append(text(rows.consumer_in(value).name))
        elif value.startswith(rows.PENDING):
            id_, consumer, _, deliveries = Pending.of(value)
            own.pending.append((text_of(id_).decode(), text(consumer), deliveries))
    stream.groups = list(groups.values())
    return stream


def _named(flat: Sequence[Any]) -> dict[bytes, Any]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


def _behind(text: str) -> bytes | None:
    """Redis knows ranges that begin with `(` only since 6.2."""
    following = rows.shifted(_id_of(text), 1)
    return following and text_of(following)


def read_from_redis(key: bytes, page: int, bytes_max: int) -> Generator[tuple[bytes, ...], Any, StreamValue[bytes]]:
    """Yields short reads, and gets their replies. It stops reading entries behind `bytes_max`."""
    stream: StreamValue[bytes] = StreamValue()
    count, size_bytes = b"%d" % page, 0
    start: bytes | None = b"-"
    while start and size_bytes <= bytes_max:
        found = [(id_.decode(), fields) for id_, fields in (yield b"XRANGE", key, start, b"+", b"COUNT", count)]
        stream.entries += found
        size_bytes += sum(sum(map(len, fields)) for _, fields in found)
        start = _behind(found[-1][0]) if len(found) == page else None
    info = _named((yield b"XINFO", b"STREAM", key))
    stream.last_id, stream.entries_added = info[b"last-generated-id"].decode(), info.get(b"entries-added", 0)
    stream.max_deleted_id = info.get(b"max-deleted-entry-id", b"0-0").decode()
    groups = (yield b"XINFO", b"GROUPS", key) if info[b"groups"] else ()
    for info in map(_named, groups):
        group = GroupValue(info[b"name"], info[b"last-delivered-id"].decode(), info.get(b"entries-read"))
        group.consumers = [_named(each)[b"name"] for each in (yield b"XINFO", b"CONSUMERS", key, group.name)]
        start = b"-"
        while start:
            pending = yield b"XPENDING", key, group.name, start, b"+", count
            group.pending += [(id_.decode(), consumer, deliveries) for id_, consumer, _, deliveries in pending]
            start = _behind(group.pending[-1][0]) if len(pending) == page else None
        stream.groups.append(group)
    return stream
