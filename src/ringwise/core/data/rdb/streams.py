"""A stream in RDB, from and to its rows (types/stream_rows.py).

    stream   nodes | length | last id | first id², greatest deleted id², entries added² | groups | producers⁴
    node     base id | listpack: live count, deleted count, shared fields, 0, entries
    entry    flags, id less the base id, values of the shared fields or its own fields and values, number of these parts
    group    name | last id | entries read² | (id, time, deliveries) … | (consumer, seen, active³, ids) … | released ids⁵

The small numbers name the *revision* of the type that has brought each part.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from itertools import chain, islice
from typing import Protocol

from ringwise.core.data.rdb.packed import encode_listpack, listpack
from ringwise.core.data.rdb.primitives import RdbError, Reader, encode_number, encode_string, encode_time, require
from ringwise.core.data.types import stream_rows as rows
from ringwise.core.data.types.stream_rows import COUNT_MAX, LEAST_ID, UNKNOWN, Consumer, Head, Id, Pending

NODE_ENTRIES, NODE_BYTES = 100, 4096  # the defaults of Redis
FIELDS_MAX = 512 * 1024  # of an entry: no XADD here can have more

_DELETED, _SHARES_FIELDS = 1, 2  # flags
_ID_BYTES = len(LEAST_ID)
_TAG = (1).to_bytes(8)
_NODES, _HEAD, _GROUPS = b"1", b"2", b"3"  # places in a stream
_DELIVERIES, _CONSUMERS, _IDS = b"1", b"2", b"3"  # and in a group


class Table(Protocol):
    """A sorted scratch table, which may be on disk. RDB and Ringwise store the parts of a stream in different orders."""

    def update(self, page: Mapping[bytes, bytes], /) -> None: ...

    def get(self, name: bytes, /) -> bytes | None: ...

    def items(self) -> Iterable[tuple[bytes, bytes]]:
        """Returns all (name, value) pairs, sorted by name."""


# -- reading


def read_stream(reader: Reader, revision: int, new_table: Callable[[], Table]) -> Iterator[bytes]:
    """Yields the rows of a stream: its entries, its head, and each group with its consumers and pending entries. Raises
    RdbError.
    """
    length = 0
    first = LEAST_ID
    last = LEAST_ID
    for _ in reader.counted():
        for id_, fields in _read_node(reader):
            require(id_ > last, "the ids of a stream do not rise")
            if not length:
                first = id_
            last = id_
            length += 1
            yield b"".join((rows.ENTRIES, id_, _TAG, b"\0", rows.pack_fields(fields)))
    require(reader.number() == length or reader.skipped_bytes, "a stream has another length than it announces")
    head = Head(max(last, _read_id(reader)), length)
    if revision >= 2:
        _read_id(reader)
        head = head._replace(deleted=_read_id(reader), added=max(length, min(reader.number(), COUNT_MAX)))
    yield head.value()
    for _ in reader.counted():
        name = reader.string()
        delivered = _read_id(reader)
        read = reader.number() if revision >= 2 else _entries_up_to(delivered, first, head)
        cursor = rows.Cursor(delivered, rows.NO_EPOCH, [], [])
        yield rows.Group(name, read if read <= COUNT_MAX else UNKNOWN, [cursor]).value()
        yield from _read_consumers(reader, revision, name, new_table())
    if revision >= 4:
        _skip_producers(reader)


def _read_id(reader: Reader) -> Id:
    return rows.make_id(reader.number(), reader.number())


def _read_node(reader: Reader) -> Iterator[tuple[Id, list[bytes]]]:
    base = reader.string()
    parts = reader.packed(listpack)
    require(len(base) == _ID_BYTES, "a node of a stream has no id")
    live = next(parts, b"")
    if reader.skipped_bytes:
        return

    def integer() -> int:
        return _integer_in(next(parts, b""))

    def fields(count: int, width: int = 1) -> list[bytes]:
        require(0 < count <= FIELDS_MAX, "an entry of a stream has no fields, or too many")
        taken = list(islice(parts, count * width))
        require(len(taken) == count * width, "an entry of a stream is cut off")
        return taken

    count = _integer_in(live) + integer()
    shared = fields(integer())
    integer()
    for _ in range(count):
        flags = integer()
        id_ = rows.make_id(*[(part + integer()) % 2**64 for part in rows.parts_of(base)])
        if flags & _SHARES_FIELDS:
            own = list(chain.from_iterable(zip(shared, fields(len(shared)), strict=True)))
        else:
            own = fields(integer(), 2)
        integer()
        if not flags & _DELETED:
            yield id_, own
    require(next(parts, None) is None, "a node of a stream has more entries than it announces")


def _integer_in(text: bytes) -> int:
    require(len(text) <= 20 and text.removeprefix(b"-").isdigit(), "a node of a stream lacks a number")
    return int(text)


def _entries_up_to(id_: Id, first: Id, head: Head) -> int:
    """Returns how many entries a group has read if it has delivered up to `id_`, or UNKNOWN. Redis 6 did not store that count,
    and it can be deduced only at the two ends of the stream.
    """
    if id_ == head.last or not head.added:
        return head.added
    return int(id_ == first) if id_ <= first else UNKNOWN


def _read_consumers(reader: Reader, revision: int, group: bytes, unowned: Table) -> Iterator[bytes]:
    """Yields the rows of a group's consumers and pending entries. RDB lists the entries first, without their consumers, so each
    waits in `unowned` until its consumer is read.
    """
    left = len(deliveries := reader.counted())
    for _ in deliveries:
        pending = Pending(reader.take(_ID_BYTES), b"", max(0, reader.integer()), reader.number())
        unowned.update({pending.id: pending.value(group)})
    has_nameless = False
    for _ in reader.counted():
        name = reader.string()
        seen_ms = max(0, reader.integer())
        has_nameless |= not name
        yield Consumer(name, seen_ms, max(UNKNOWN, reader.integer()) if revision >= 3 else seen_ms).value(group)
        left -= yield from _read_owned(reader, name, unowned)
    if revision >= 5 and (released := (yield from _read_owned(reader, b"", unowned))):
        left -= released
        if not has_nameless:
            yield Consumer(b"", 0).value(group)  # XPENDING of Redis shows this owner for what XNACK has released
    require(not left, "a pending entry of a stream has no consumer")


def _read_owned(reader: Reader, consumer: bytes, unowned: Table) -> Generator[bytes, None, int]:
    """Reads the ids of a consumer's pending entries, takes their rows out of `unowned`, and yields them. Returns their number."""
    for _ in (owned := reader.counted()):
        if not (row := unowned.get(id_ := reader.take(_ID_BYTES))):
            raise RdbError("a consumer of a stream has an entry that is not pending for it")
        unowned.update({id_: b""})
        yield row + consumer
    return len(owned)


def _skip_producers(reader: Reader) -> None:
    reader.skip_numbers(2)  # for how long, and how many ids are kept
    for _ in reader.counted():
        reader.dropped.add("the idempotency ids of XADD")
        reader.string()
        for _ in reader.counted():
            reader.string()
            _read_id(reader)
    reader.skip_numbers(2)  # statistics


# -- writing


def encode_stream(values: Iterable[bytes], revision: int, pads: bool, table: Table) -> Iterator[bytes]:
    """Encodes a stream's sorted rows in pieces, for the revision 1, 2 or 3. Redis allows each id only once, so an entry with a
    repeated id gets the next free one. Raises RdbError if none is free.
    """
    writer = _StreamWriter(revision, pads, table)
    for value in values:
        writer.add(value)
    writer.end()
    return writer.pieces()


class _StreamWriter:
    """Reorders the rows of a stream for RDB. It encodes them in pieces, and puts each piece into a sorted table under a key,
    its *place*. The places sort in the order of RDB, so the count of some items comes before these items.
    """

    def __init__(self, revision: int, pads: bool, table: Table) -> None:
        self._revision = revision
        self._pads = pads
        self._table = table
        self._counts = Counter({_NODES: 0})  # the number of items under each place
        self._groups: dict[bytes, rows.Group] = {}  # each group, by its place in the table
        self._head = Head()
        self._length = 0
        self._first = LEAST_ID
        self._last = LEAST_ID
        self._twins: deque[bytes] = deque()
        self._node: list[tuple[Id, tuple[bytes, ...]]] = []
        self._node_bytes = 0

    def add(self, value: bytes) -> None:
        group = _GROUPS + value[rows.GROUP_HASH]
        if value.startswith(rows.CONSUMERS):
            self._add_consumer(group, rows.consumer_in(value))
        elif value.startswith(rows.GROUPS):
            self._groups[group] = rows.group_in(value)
            self._counts.update({group + _DELIVERIES: 0, group + _CONSUMERS: 0})
        elif value.startswith(rows.PENDING):
            id_, name, delivered_ms, deliveries = Pending.of(value)
            self._put(group + _DELIVERIES, id_, id_ + encode_time(delivered_ms) + encode_number(deliveries))
            self._put(self._add_consumer(group, Consumer(name, delivered_ms)), id_, id_)
        elif value.startswith(rows.HEAD):
            self._head = Head.of(value)
        elif value[rows.ENTRY_ID] == self._last:
            self._twins.append(value)
        else:
            self._add_twins(before=value[rows.ENTRY_ID])
            self._add_entry(value[rows.ENTRY_ID], value)

    def end(self) -> None:
        self._add_twins(before=None)
        require(not self._twins, "two entries of a stream have the same id, and no greater one is free")
        self._end_node()
        self._add_heads()
        self._table.update({place: encode_number(count) for place, count in self._counts.items()})

    def pieces(self) -> Iterator[bytes]:
        for place, piece in self._table.items():
            # A partition may have left rows of a destroyed group.
            if not place.startswith(_GROUPS) or place[: len(_GROUPS) + 8] in self._groups:
                yield piece

    def _put(self, prefix: bytes, name: bytes, piece: bytes) -> None:
        self._counts[prefix] += 1
        self._table.update({prefix + name: piece})

    def _add_consumer(self, group: bytes, consumer: Consumer) -> bytes:
        """Adds a consumer to the group with the place `group`, once. Returns the prefix of the places of its pending ids."""
        name = rows.consumer_name(group, consumer.name)
        if (ids := group + _CONSUMERS + name + _IDS) not in self._counts:
            active = encode_time(consumer.active_ms) if self._revision >= 3 else b""
            self._put(group + _CONSUMERS, name, encode_string(consumer.name) + encode_time(consumer.seen_ms) + active)
            self._counts[ids] = 0
        return ids

    def _add_twins(self, before: Id | None) -> None:
        while self._twins and (free := rows.shifted(self._last, 1)) and free != before:
            self._add_entry(free, self._twins.popleft())

    def _add_entry(self, id_: Id, value: bytes) -> None:
        if len(self._node) == NODE_ENTRIES or self._node_bytes >= NODE_BYTES:
            self._end_node()
        self._node.append((id_, rows.unpack_fields(value[rows.PAYLOAD])))
        self._node_bytes += len(value) - rows.PAYLOAD.start
        if not self._length:
            self._first = id_
        self._last = id_
        self._length += 1

    def _end_node(self) -> None:
        if not self._node:
            return
        base = self._node[0][0]
        shared = self._node[0][1][::2]
        parts: list[bytes | int] = [len(self._node), 0, len(shared), *shared, 0]
        for id_, fields in self._node:
            offsets = [own - first for own, first in zip(rows.parts_of(id_), rows.parts_of(base), strict=True)]
            if fields[::2] == shared:
                entry = [_SHARES_FIELDS, *offsets, *fields[1::2]]
            else:
                entry = [0, *offsets, len(fields) // 2, *fields]
            parts += [*entry, len(entry)]
        self._put(_NODES, base, encode_string(base) + encode_string(encode_listpack(parts, self._pads)))
        self._node = []
        self._node_bytes = 0

    def _add_heads(self) -> None:
        """Puts the header of the stream and that of each group into the table."""
        added = max(self._head.added, self._length)
        head = encode_number(self._length) + _encode_id(max(self._head.last, self._last))
        if self._revision >= 2:
            head += _encode_id(self._first) + _encode_id(self._head.deleted) + encode_number(added)
        self._table.update({_HEAD: head + encode_number(len(self._groups))})
        for place, group in self._groups.items():
            read = encode_number(min(group.read, added) % 2**64) if self._revision >= 2 else b""
            self._table.update({place: encode_string(group.name) + _encode_id(group.last) + read})


def _encode_id(id_: Id) -> bytes:
    return b"".join(map(encode_number, rows.parts_of(id_)))
