"""Streams that merge (V9): a hash (or_map.py) whose fields are its entries and its groups (stream_rows.py).

A partition loses no entry. When it heals, entries appear below ids that readers have passed. A group still delivers them: its
cursor has the dots that the record had seen, so it can tell which entries it has left out. It looks for these only when the head
has another epoch than its cursor.

    side A   1  2  5  6      group: up to 6, of those that A has seen
    side B   1  3  4  6'     then the group delivers 3, 4 and 6'

`wanted` is a string that says what a blocked client waits for: entries after an id (`XREAD`), or entries for a group.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import chain, islice, starmap
from operator import itemgetter
from typing import Self

from xxhash import xxh3_64_digest

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Progress
from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.data.collections.rows import value_of
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.merging import versions
from ringwise.core.data.record import Sibling
from ringwise.core.data.types import stream_rows as rows
from ringwise.core.data.types.or_list import Elements
from ringwise.core.data.types.or_map import STREAM
from ringwise.core.data.types.stream_rows import (
    BEYOND,
    ENTRIES,
    ENTRY_ID,
    GREATEST_ID,
    HEAD,
    LEAST_ID,
    NAME,
    UNKNOWN,
    Consumer,
    Cursor,
    Group,
    Head,
    Id,
)
from ringwise.core.slices import paced

ROW = STREAM.entry
LOOKUPS_AT_ONCE = 200  # of pending entries by their ids: a few milliseconds
_AFTER, _FOR_GROUP = ROW + "$", ROW + ">"  # begin what a blocked command waits for


class Stream(Elements):
    """An immutable view of a stream's sorted rows. Even an empty stream has one row, its head.

    If `consumers` or `pending` takes long, it lets other work run (B6).
    """

    __slots__ = ("_record",)
    _record: bytes
    kind = STREAM
    name_in = itemgetter(NAME)

    @classmethod
    def of(cls, record: bytes, wall_ms: int) -> Self | None:
        if (found := super().of(record, wall_ms)) is not None:
            found._record = record
        return found

    def rank(self, start: bytes) -> int:
        """Returns how many rows sort before the prefix `start`."""
        return self._rows.count_before(start[len(rows.NAME_LENGTH) :])

    def count(self, start: bytes) -> int:
        """Returns how many rows begin with the prefix `start`."""
        return self.rank(start + BEYOND) - self.rank(start)

    def rows(self, low: bytes, high: bytes, backwards: bool = False) -> Iterator[Sibling]:
        """Returns an iterator over the rows from the prefix `low` to the prefix `high`, both included."""
        return self._rows.entries(self.rank(low), self.rank(high + BEYOND), backwards)

    def row(self, start: bytes) -> Sibling | None:
        """Returns the first row that begins with the prefix `start`, or None if there is none."""
        at = self.rank(start)
        return row if at < self.size and (row := self._rows.entry(at)).value.startswith(start) else None

    # -- entries

    def head_row(self) -> Sibling | None:
        """Returns the row of the head, or None if the key is absent, or a concurrent `DEL` or expiry has removed that row."""
        return row if self.size and (row := self._rows.entry(self.size - 1)).value.startswith(HEAD) else None

    def head(self) -> Head:
        """Returns the stream's last id, counts and epoch. Concurrent heads are merged, and give a new epoch."""
        # hot path
        if (row := self.head_row()) is None:
            return Head(self.last_id(), self.length())
        if not self._has_concurrent or len(concurrent := self.versions_of(row)) == 1:
            return Head.of(row.value)
        heads = [Head.of(each.value) for each in concurrent]
        epoch = xxh3_64_digest(records.pack(sorted(records.dots_in(concurrent))))
        added = max(self.length(), *(each.added for each in heads))
        return Head(max(each.last for each in heads), added, max(each.deleted for each in heads), epoch)

    def length(self) -> int:
        return self.size - self.rank(ENTRIES) - (self.head_row() is not None)

    def between_ids(self, low: Id = LEAST_ID, high: Id = GREATEST_ID, backwards: bool = False) -> Iterator[Sibling]:
        return self.rows(ENTRIES + low, ENTRIES + high, backwards)

    def after(self, id_: Id) -> Iterator[Sibling]:
        return self.rows(ENTRIES + id_ + BEYOND, ENTRIES)

    def counted(self, low: bytes, high: Id, most: int, backwards: bool = False) -> tuple[int, Iterator[Sibling]]:
        """Returns the number of entries with ids from `low` to `high`, and an iterator over them. A positive `most` limits their
        number, but entries with the same id are never separated.
        """
        start = self.rank(ENTRIES + low)
        end = self.rank(ENTRIES + high + BEYOND)
        if 0 < most < end - start and backwards:
            start = self.rank(ENTRIES + self.entry(end - most).value[ENTRY_ID])
        elif 0 < most < end - start:
            end = self.rank(ENTRIES + self.entry(start + most - 1).value[ENTRY_ID] + BEYOND)
        return max(0, end - start), self._rows.entries(start, end, backwards)

    def first_id(self) -> Id:
        """Returns the id of the first entry, or 0-0 if the stream has no entry."""
        return row.value[ENTRY_ID] if (row := self.row(ENTRIES)) else LEAST_ID

    def last_id(self) -> Id:
        """Returns the id of the last entry, or 0-0 if the stream has no entry."""
        return row.value[ENTRY_ID] if (row := next(self.between_ids(backwards=True), None)) else LEAST_ID

    # -- groups

    def group(self, name: bytes) -> Group | None:
        return self.group_of(row) if (row := self.row(rows.group_name(name))) else None

    def group_of(self, row: Sibling) -> Group:
        """Decodes the group in a row. If the row has concurrent versions, the result has the cursors of them all."""
        group = rows.group_in(row.value)
        if len(concurrent := self.versions_of(row)) == 1:
            return group
        return Group(
            group.name, UNKNOWN, [cursor for each in concurrent for cursor in rows.group_in(each.value).cursors]
        )

    def groups(self) -> list[Group]:
        return sorted(map(self.group_of, self.rows(rows.GROUPS, rows.GROUPS)), key=lambda each: each.name)

    def consumers(self, group: bytes) -> list[Consumer]:
        section = rows.section_of(rows.CONSUMERS, group)
        found = paced(self.rows(section, section))
        return sorted(map(rows.consumer_in, map(value_of, found)), key=lambda each: each.name)

    def pending(
        self, group: bytes, low: Id = LEAST_ID, high: Id = GREATEST_ID, consumer: bytes | None = None
    ) -> Iterator[Sibling]:
        """Returns the rows of a group's pending entries with ids from `low` to `high`, of all consumers or only of `consumer`."""
        section = rows.section_of(rows.PENDING, group)
        if consumer is not None and (index := self._by_consumer()) is not None:
            start = rows.start_by_consumer(group, consumer)
            runs = index.runs(index.count_before(start + low), index.count_before(start + high + BEYOND))
            ids = ([key[len(start) :] for key in keys] for keys, _ in runs)
            return paced(chain.from_iterable(self._pending_with(section, each) for each in ids), LOOKUPS_AT_ONCE)
        found = paced(self.rows(section + low, section + high))
        at = rows.CONSUMER_AT
        return found if consumer is None else (each for each in found if each.value[at:] == consumer)

    def _pending_with(self, section: bytes, ids: list[Id]) -> Iterator[Sibling]:
        """Yields the rows of a group's pending entries with these `ids`. `section` is the prefix of the group's pending rows.

        The ids must ascend, and all be pending.
        """
        following: Iterator[Sibling] = iter(())
        for id_ in ids:
            if (row := next(following, None)) is None or not row.value.startswith(section + id_):
                row = next(following := self._rows.entries(self.rank(section + id_), self.size))
            yield row

    def pending_counts(self, group: bytes) -> Counter[bytes]:
        """Returns how many entries are pending for each consumer of the group. Consumers without pending entries are left out."""
        if (index := self._by_consumer()) is None:
            return Counter(each.value[rows.CONSUMER_AT :] for each in self.pending(group))
        return Counter(dict(paced(self._counts_in(index, group), LOOKUPS_AT_ONCE)))

    def _counts_in(self, index: Tree, group: bytes) -> Iterator[tuple[bytes, int]]:
        """Yields each consumer that has pending entries in the group, and their number. It walks the index rather than the
        consumers' rows, because a partition can leave entries whose consumer was deleted.
        """
        start = rows.start_by_consumer(group)
        section = rows.section_of(rows.PENDING, group)
        at = index.count_before(start)
        end = index.count_before(start + BEYOND)
        while at < end:
            key = next(index.keys_from(at))
            first = self.row(section + key[-len(LEAST_ID) :])
            following = index.count_before(key[: -len(LEAST_ID)] + BEYOND)
            assert first is not None
            yield first.value[rows.CONSUMER_AT :], following - at
            at = following

    def _by_consumer(self) -> Tree | None:
        """Returns the index of pending entries by consumer. Returns None for a small stream, and if this view hides rows that
        the index still lists, as after a concurrent `DEL`.
        """
        indexed = as_indexed(self._record)
        for each in () if indexed is None else indexed.bodies or (indexed,):
            if self._rows is each.rows:
                return each.derived
        return None

    def epoch(self) -> bytes:
        """Returns the stream's epoch: a token that changes whenever entries may have appeared below the last id. It includes
        a hash of the changes that have yet to reach this node (V3), because a late `XADD` adds such an entry, too.
        """
        epoch = self.head().epoch
        indexed = as_indexed(self._record)
        missing = indexed.progress.missing if indexed is not None else ()
        return xxh3_64_digest(epoch + records.pack(sorted(missing))) if missing else epoch

    def _holds(self, cursor: Cursor) -> bool:
        """Returns whether a group's cursor has certainly delivered every entry up to its id. It has if its epoch is the
        stream's, and this record has seen all writes that the cursor has seen.
        """
        seen = versions.seen_dots(self._record)
        return cursor.epoch == self.epoch() and all(starmap(seen.has, chain(cursor.vector, cursor.cloud)))

    def is_caught_up(self, group: Group) -> bool:
        """Returns whether the group is known to have delivered all entries up to its last delivered id."""
        return len(group.cursors) == 1 and self._holds(group.cursors[0])

    def undelivered(self, group: Group) -> Iterator[Sibling]:
        """Returns the entries that the group has not delivered, including those that a merge has added below its last id."""
        start = max([each.id for each in group.cursors if self._holds(each)], default=LEAST_ID)
        found = self.after(start)
        for cursor in group.cursors:
            if cursor.id > start:
                found = _left_out(found, cursor.id, Progress.of(cursor))
        return found


def _left_out(entries: Iterable[Sibling], last: Id, seen: Progress) -> Iterator[Sibling]:
    """Returns the entries that a cursor has not delivered: those above its id `last`, and those whose dots it has not `seen`."""
    vector = seen.vector
    cloud = seen.cloud
    return (
        each
        for each in entries
        if (each.counter > vector.get(each.actor, 0) and each.dot not in cloud) or each.value[ENTRY_ID] > last
    )


def page(entries: Iterator[Sibling], count: int) -> list[Sibling]:
    """Returns the first `count` entries, or all if `count` is 0. Further entries with the last id come, too, because the
    client's next read begins behind that id.
    """
    found = list(paced(islice(entries, count or None)))
    while count and found and (twin := next(entries, None)) and twin.value[ENTRY_ID] == found[-1].value[ENTRY_ID]:
        found.append(twin)
    return found


stream_in = Stream.of


# -- what blocked commands wait for (R14), as text


def wanted_after(id_: Id) -> str:
    return _AFTER + id_.hex()


def id_wanted(wanted: str) -> Id:
    """Returns the id after which a blocked `XREAD` waits for entries. This is the reverse of `wanted_after`."""
    return bytes.fromhex(wanted[len(_AFTER) :])


def wanted_by(group: bytes) -> str:
    return _FOR_GROUP + rows.group_name(group).hex()


def is_for_all(wanted: str) -> bool:
    """Returns whether `wanted` comes from a blocked `XREAD`. That consumes nothing, so one new entry serves all such clients."""
    return wanted.startswith(_AFTER)


def is_for_group(wanted: str) -> bool:
    return wanted.startswith(_FOR_GROUP)


def has_wanted(record: bytes, wall_ms: int, wanted: str) -> bool:
    """Returns whether the blocked command that waits for `wanted` would now get a reply, or an error about its group."""
    stream = stream_in(record, wall_ms)
    try:
        subject = bytes.fromhex(wanted[len(_AFTER) :])
    except ValueError:  # from a peer
        return False
    if is_for_all(wanted):
        return stream is not None and stream.last_id() > subject
    if stream is None or not subject.startswith(rows.GROUPS) or (row := stream.row(subject)) is None:
        return True
    group = stream.group_of(row)
    return not stream.is_caught_up(group) or stream.last_id() > group.last
