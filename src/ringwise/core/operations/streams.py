"""The entries of streams (V9): XADD, XTRIM, XDEL and XSETID. Successive additions become one write (B5)."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from ringwise.core.data.collections.replaced_types import hidden_bytes
from ringwise.core.data.merging import versions
from ringwise.core.data.record import Sibling, size_of
from ringwise.core.data.types import or_stream
from ringwise.core.data.types import stream_rows as rows
from ringwise.core.data.types.or_list import tag_of
from ringwise.core.data.types.or_map import STREAM
from ringwise.core.data.types.or_stream import ROW, Stream
from ringwise.core.data.types.stream_rows import BEYOND, ENTRIES, ENTRY_ID, GREATEST_ID, PART_MAX, Head, Id, make_id
from ringwise.core.errors import CollectionTooLarge, Refused, WrongType
from ringwise.core.operations.long_change import AT_ONCE, check_removal, in_parts
from ringwise.core.operations.maps import replace_all
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.slices import pause

ROW_BYTES = 40  # of the record for each row, beside its value
BLOCK = 100  # entries that an approximate trim removes together, as Redis does by default
ANY = -1  # a part of an id that the stream chooses


class Trim(NamedTuple):
    """Says how many of a stream's oldest entries to remove."""

    length: int = ANY  # the number of entries that may stay; with ANY, those with an id below `below` go
    below: bytes = b""  # an id, or the beginning of one
    block: int = 1
    limit: int = 0  # the most entries to remove, or 0 for no limit


def stream_of(working_copy: WorkingCopy) -> Stream:
    if (stream := or_stream.stream_in(working_copy.record, working_copy.wall_ms)) is None:
        raise WrongType
    return stream


def write(
    working_copy: WorkingCopy,
    stream: Stream,
    added: Iterable[bytes],
    removed: Sequence[Sibling | None],
    bytes_max: int = 0,
) -> None:
    """Adds the encoded rows `added` and removes the rows `removed` in one write. None in `removed` is ignored."""
    new = [(ROW, value) for value in added]
    tombstones, replaced = stream.change(bool(new), list(filter(None, removed)))
    working_copy.write_each(tombstones + new, replaced, bytes_max, STREAM.noun)


def remove(working_copy: WorkingCopy, stream: Stream, removed: Sequence[Sibling]) -> None:
    """Removes these rows. Many are removed in parts, with pauses for other work."""
    if len(removed) > AT_ONCE:
        in_parts(working_copy, removed, lambda part: write(working_copy, stream_of(working_copy), (), part))
    elif removed:
        write(working_copy, stream, (), removed)


class _Ends:
    """A stream with XADDs and trims that are not in its record yet."""

    __slots__ = ("added", "head", "last", "new", "number", "size", "start", "stored", "tag", "trimmed")

    def __init__(self, working_copy: WorkingCopy) -> None:
        self.stored = stored = stream_of(working_copy)
        self.head = head = stored.head()
        self.last = head.last
        self.added = head.added
        self.start = stored.rank(ENTRIES)
        self.number = stored.size - self.start - (stored.head_row() is not None)  # the number of its entries
        self.trimmed: list[Sibling] = []
        self.new: list[bytes] = []
        self.size = size_of(working_copy.written)  # in bytes, about
        self.tag = b""

    def next_id(self, now_ms: int, ms: int, sequence: int) -> Id:
        last = self.last
        if last == GREATEST_ID:
            raise Refused("The stream has exhausted the last possible ID, unable to add more items")
        if ms == ANY:
            return id_ if (id_ := make_id(now_ms, 0)) > last else (int.from_bytes(last, "big") + 1).to_bytes(16, "big")
        if sequence == ANY:
            last_ms, last_sequence = rows.parts_of(last)
            sequence = min(last_sequence + 1, PART_MAX) if ms == last_ms else 0
        if (id_ := make_id(ms, sequence)) <= last:
            raise Refused("The ID specified in XADD is equal or smaller than the target stream top item")
        return id_

    def excess(self, trim: Trim, coming: Sequence[bytes] = ()) -> int:
        """Returns how many entries a trim has to remove once the `coming` entries are added. An approximate trim removes only
        whole blocks of `trim.block` entries, whose boundaries are counted from the first entry that the stream ever had.
        """
        length = self.number + len(coming)
        below = ENTRIES + trim.below
        if trim.length == ANY:
            count = max(0, self.stored.rank(below) - self.start - len(self.trimmed))
            count += bisect_left(self.new, below) + bisect_left(coming, below)
        else:
            count = length - trim.length
        if count <= 0:
            return 0
        if count > trim.limit > 0:
            count = trim.limit
        return count if count == length else max(0, count - (self.added - self.number + count) % trim.block)

    def check_trim(self, count: int) -> None:
        """Raises OverLimit if removing `count` entries is too much for one step. There is no limit if few entries remain,
        because the other owners are then sent the remaining stream instead of the removals.
        """
        check_removal(self.size * (self.number - count) // (self.number or 1), count)

    def oldest(self, count: int, skipped: int = 0) -> Sequence[Sibling]:
        """Returns up to `count` of the oldest stored entries that are not trimmed yet, after the first `skipped` ones."""
        first = self.start + len(self.trimmed) + skipped
        return self.stored.entries(first, first + count) if (count := min(count, self.number - len(self.new))) else ()

    def remove(self, count: int, oldest: Sequence[Sibling]) -> None:
        self.trimmed += oldest
        del self.new[: count - len(oldest)]
        self.number -= count

    @property
    def versions(self) -> int:
        return len(self.new) + len(self.trimmed)

    def write(self, working_copy: WorkingCopy) -> None:
        head = Head(self.last, self.added, self.head.deleted, self.head.epoch)
        write(working_copy, self.stored, [*self.new, head.value()], [*self.trimmed, self.stored.head_row()])


def stream_add(
    working_copy: WorkingCopy, bytes_max: int, creates: bool, ms: int, sequence: int, payload: bytes, trim: Trim | None
) -> tuple[Id, int] | None:
    """Adds an entry to a stream, and applies the trim. Returns the entry's id and the number of entries removed, or None if
    the key is absent and `creates` is not set.
    """
    # hot path
    ends = working_copy.sum if type(working_copy.sum) is _Ends else _Ends(working_copy)
    if not (creates or ends.stored.size or working_copy.sum):
        return None
    id_ = ends.next_id(working_copy.now_ms, ms, sequence)
    ends.tag = ends.tag or tag_of(working_copy.dots.prefix, working_copy.clock.issue()) + b"\0"
    value = b"".join((ENTRIES, id_, ends.tag, payload))
    size = ends.size + len(value) + ROW_BYTES
    if count := ends.excess(trim, (value,)) if trim else 0:
        if count > AT_ONCE:
            ends.check_trim(count)
            pause()
        stored = min(count, ends.number - len(ends.new))
        for at in range(0, stored or 1, AT_ONCE):  # the last part is all of a few
            oldest = ends.oldest(min(AT_ONCE, stored - at), at)
            size -= sum([len(each.value) for each in oldest])
            if at:
                pause()
        size -= sum(map(len, [*ends.new, value][: count - stored])) + ROW_BYTES * count
    if size > bytes_max and size > max(ends.size, bytes_max + hidden_bytes(working_copy.written, STREAM.entry)):
        if trim and trim.block > 1:  # the block for which it waits would never fill
            return stream_add(working_copy, bytes_max, creates, ms, sequence, payload, trim._replace(block=1))
        raise CollectionTooLarge(size, bytes_max, STREAM.noun)
    ends.new.append(value)
    ends.last, ends.added, ends.number, ends.size = id_, min(ends.added + 1, rows.COUNT_MAX), ends.number + 1, size
    working_copy.sum = ends
    if count > AT_ONCE:
        _remove_oldest(working_copy, count)
    elif count:
        ends.remove(count, oldest)
    return id_, count


def _remove_oldest(working_copy: WorkingCopy, count: int) -> None:
    if count > AT_ONCE:
        in_parts(working_copy, range(count), lambda part: _remove_oldest(working_copy, len(part)))
    else:
        ends = _Ends(working_copy)
        ends.remove(count, ends.oldest(count))
        ends.write(working_copy)


def stream_trim(
    working_copy: WorkingCopy, most: int, length: int, below: bytes, block: int, limit: int
) -> tuple[int, bytes]:
    """Trims a stream as XTRIM does, but by at most `most` entries. The last four arguments are the fields of a `Trim`.

    Returns how many entries it has removed, and the value to pass as `below` to the next call, or b"" if the trim is
    complete.
    """
    ends = _Ends(working_copy)
    if not (count := ends.excess(Trim(length, below, block, limit))):
        return 0, b""
    rest = ends.stored.entry(ends.start + count - 1).value[ENTRY_ID.start : rows.NAME.stop] + BEYOND
    ends.check_trim(min(count, most))
    _remove_oldest(working_copy, min(count, most))
    return min(count, most), rest if count > most else b""


def stream_delete(working_copy: WorkingCopy, stream: Stream, ids: Sequence[Id]) -> int:
    """Deletes the entries with these ids from a stream, and returns how many of the ids existed."""
    if len(ids) > AT_ONCE:
        return in_parts(working_copy, ids, lambda part: stream_delete(working_copy, stream_of(working_copy), part))
    found = {id_: twins for id_ in ids if (twins := list(stream.between_ids(id_, id_)))}
    if found:
        head = stream.head()
        removed = [each for twins in found.values() for each in twins]
        write(
            working_copy,
            stream,
            [head._replace(deleted=max(head.deleted, *found)).value()],
            [*removed, stream.head_row()],
        )
    return len(found)


def stream_set_head(working_copy: WorkingCopy, stream: Stream, head: Head) -> None:
    write(working_copy, stream, [head.value()], [stream.head_row()])


def cursor_at(working_copy: WorkingCopy, epoch: bytes, id_: Id) -> rows.Cursor:
    """Returns the cursor of a group that has delivered all present entries up to this id."""
    return rows.Cursor(id_, epoch, *versions.seen_dots(working_copy.record).lists())


def copied_group(stream: Stream, group: rows.Group) -> bytes:
    """Encodes a consumer group for a copy of its stream.

    If the group has missed an entry below its last delivered id, that id is moved back to just before the entry. The original
    group recognizes such an entry by its dot, but the copy has new dots.
    """
    last = group.last
    read = group.read
    left_out = next(stream.undelivered(group), None)
    if left_out is not None and left_out.value[ENTRY_ID] <= last:
        last = rows.shifted(left_out.value[ENTRY_ID], -1) or rows.LEAST_ID
        read = rows.UNKNOWN
    return rows.Group(group.name, read, [rows.Cursor(last, rows.NO_EPOCH, [], [])]).value()


def copied_head(stream: Stream) -> bytes:
    return stream.head()._replace(epoch=rows.NO_EPOCH).value()


def copied_rows(stream: Stream) -> list[bytes]:
    """Returns the encoded rows from which `stream_store` makes a copy of the stream."""
    groups = [copied_group(stream, group) for group in stream.groups()]
    others = [*stream.rows(rows.CONSUMERS, rows.CONSUMERS), *stream.rows(rows.PENDING, ENTRIES)]
    return [*groups, *[each.value for each in others], copied_head(stream)]


def stream_store(working_copy: WorkingCopy, bytes_max: int, values: Sequence[bytes]) -> None:
    """Replaces whatever the key holds by a stream of the encoded rows `values`."""

    def begin(part: Sequence[bytes]) -> None:
        replace_all(working_copy, STREAM, bytes_max, [(ROW, value) for value in part])

    if len(others := [value for value in values if not value.startswith(rows.GROUPS)]) > AT_ONCE:
        in_parts(
            working_copy, others, lambda part: write(working_copy, stream_of(working_copy), part, (), bytes_max), begin
        )
    else:
        begin(others)
    _put_groups(working_copy, bytes_max, values)


def stream_load(working_copy: WorkingCopy, bytes_max: int, values: Sequence[bytes]) -> None:
    """Imports encoded rows, each in place of the row with its name. Idle times begin now, and the last id never decreases."""
    stream = stream_of(working_copy)
    new = {}
    head = stream.head()
    for value in values:
        if value.startswith(ENTRIES):
            head = head._replace(last=max(head.last, value[ENTRY_ID]))
            new[value[rows.NAME]] = value
        elif value.startswith(rows.HEAD):
            given = Head.of(value)
            head = Head(max(head.last, given.last), given.added, given.deleted, head.epoch)
        elif not value.startswith(rows.GROUPS):
            new[value[rows.NAME]] = rows.with_time(value, working_copy.now_ms)
    write(working_copy, stream, [*new.values(), head.value()], [*map(stream.row, new), stream.head_row()], bytes_max)
    _put_groups(working_copy, bytes_max, values)


def stream_merge(
    working_copy: WorkingCopy, bytes_max: int, values: Sequence[bytes], removed: Sequence[Sibling]
) -> None:
    """Brings a copy of a stream up to date, by writing the encoded rows `values` and deleting the rows `removed`. Groups will
    deliver an added entry even if its id is below their last one.
    """
    stream = stream_of(working_copy)
    head = stream.head()
    new = [each for each in values if not each.startswith((rows.GROUPS, rows.HEAD))]
    for value in values:
        if value.startswith(ENTRIES):
            epoch = (
                head.epoch
                if value[ENTRY_ID] > head.last
                else tag_of(working_copy.dots.prefix, working_copy.clock.issue())
            )
            head = Head(max(head.last, value[ENTRY_ID]), min(head.added + 1, rows.COUNT_MAX), head.deleted, epoch)
        elif value.startswith(rows.HEAD):
            last, added, deleted, _ = Head.of(value)
            head = Head(max(head.last, last), max(head.added, added), max(head.deleted, deleted), head.epoch)
    write(working_copy, stream, [*new, head.value()], list(dict.fromkeys([*removed, stream.head_row()])), bytes_max)
    _put_groups(working_copy, bytes_max, values)


def _put_groups(working_copy: WorkingCopy, bytes_max: int, values: Iterable[bytes]) -> None:
    """Writes the groups among the encoded rows. A group stores the dots of delivered entries, so those must be written first."""
    if groups := {value[rows.NAME]: rows.group_in(value) for value in values if value.startswith(rows.GROUPS)}:
        stream = stream_of(working_copy)
        epoch = stream.epoch()
        moved = [
            rows.Group(each.name, each.read, [cursor_at(working_copy, epoch, each.last)]) for each in groups.values()
        ]
        write(working_copy, stream, [each.value() for each in moved], list(map(stream.row, groups)), bytes_max)
