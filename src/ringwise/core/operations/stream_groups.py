"""The consumer groups of streams (V9): XGROUP, XREADGROUP, XACK, XCLAIM and XAUTOCLAIM."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice, pairwise
from typing import NamedTuple, TypeAlias

from ringwise.core.data.record import Sibling
from ringwise.core.data.types import stream_rows as rows
from ringwise.core.data.types.or_stream import Stream, page
from ringwise.core.data.types.stream_rows import (
    COUNT_MAX,
    ENTRIES,
    ENTRY_ID,
    GREATEST_ID,
    LEAST_ID,
    NAME,
    PENDING,
    UNKNOWN,
    Consumer,
    Group,
    Head,
    Id,
    Pending,
    section_of,
)
from ringwise.core.operations.streams import cursor_at, remove, stream_of, write
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.slices import paced

NEW = GREATEST_ID  # XREADGROUP with `>`
TRIES_PER_CLAIM = 10  # XAUTOCLAIM looks at so many pending entries for each that it may claim
CLAIMED_AT_ONCE = 250  # tries: a few milliseconds
SEEN_STEP_MS = 50  # a read that finds nothing is noted only so often, because its write may wake it again (R14)

Delivered: TypeAlias = list[bytes]  # the values of entries; one that was deleted ends behind its id


class Counts(NamedTuple):
    """The figures of a stream, such as its length and its first and last ids, that tell how many entries a consumer group has
    read. They cannot tell that if entries were deleted from the middle of the stream.
    """

    head: Head
    length: int
    first: Id

    @classmethod
    def of(cls, stream: Stream) -> Counts:
        return cls(stream.head(), stream.length(), stream.first_id())

    def has_gap_from(self, id_: Id) -> bool:
        return self.length > 0 and LEAST_ID != self.head.deleted >= id_

    def added_upto(self, id_: Id) -> int:
        """Returns how many entries were ever added to the stream up to this id, or UNKNOWN if that cannot be told."""
        head = self.head
        if not head.added or id_ == head.last or (id_ < head.last and not self.length):
            return head.added
        if id_ > head.last or id_ > self.first or head.deleted >= self.first:
            return UNKNOWN
        return max(UNKNOWN, head.added - self.length + (id_ == self.first))

    def read_with(self, read: int, last: Id, id_: Id) -> int:
        """Returns a group's count of read entries once it has also read the entry `id_`, or UNKNOWN. So far, the group has
        read `read` entries, up to the id `last`.
        """
        if read != UNKNOWN and last >= self.first and not self.has_gap_from(last):
            return min(read + 1, COUNT_MAX)
        return self.added_upto(id_) if self.head.added else read

    def lag_of(self, group: Group) -> int | None:
        head = self.head
        last = group.last
        if not (head.added and self.length):
            return 0
        if max(last, head.deleted) < self.first:
            return self.length
        read = group.read if group.read != UNKNOWN and not self.has_gap_from(last) else self.added_upto(last)
        return None if read == UNKNOWN else head.added - read


class _Visit:
    """Collects the changes that one command of a stream's consumer makes to its consumer group, and writes them in `end`."""

    def __init__(self, working_copy: WorkingCopy, stream: Stream, group: Group, consumer: bytes) -> None:
        self.working_copy = working_copy
        self.stream = stream
        self.group = group
        self.consumer = consumer
        self.is_active = False
        self._changed: dict[bytes, bytes | None] = {}  # values, by name
        self._section = section_of(PENDING, group.name)
        self._pending: dict[Id, Pending | None] = {}  # the pending entries that have changed

    def pending(self, id_: Id) -> Pending | None:
        if id_ in self._pending:
            return self._pending[id_]
        return Pending.of(row.value) if (row := self.stream.row(self._section + id_)) else None

    def give(self, id_: Id, delivered_ms: int, deliveries: int) -> None:
        self._pending[id_] = pending = Pending(id_, self.consumer, delivered_ms, deliveries)
        self._changed[self._section + id_] = pending.value(self.group.name)

    def drop(self, id_: Id) -> None:
        self._pending[id_] = self._changed[self._section + id_] = None

    def advance(self, id_: Id, read: int) -> None:
        """Notes that the group has delivered all entries up to this id, and so has read `read` entries."""
        ahead = [each for each in self.group.cursors if each.id > id_]
        value = Group(self.group.name, read, [cursor_at(self.working_copy, self.stream.epoch(), id_), *ahead]).value()
        self._changed[value[NAME]] = value

    def end(self, bytes_max: int) -> None:
        """Writes the collected changes, and the time at which the consumer was last seen.

        If nothing else has changed, that time is written at most once every SEEN_STEP_MS. The stream may grow to 1.5 times
        `bytes_max`, so that consumers can still read a full stream.
        """
        stream = self.stream
        now_ms = self.working_copy.now_ms
        row = stream.row(rows.consumer_name(self.group.name, self.consumer))
        before = rows.consumer_in(row.value) if row else None
        if before and not self._changed and 0 <= now_ms - before.seen_ms < SEEN_STEP_MS:
            return
        active_ms = now_ms if self.is_active else before.active_ms if before else UNKNOWN
        added = [
            Consumer(self.consumer, now_ms, active_ms).value(self.group.name),
            *filter(None, self._changed.values()),
        ]
        write(self.working_copy, stream, added, [row, *map(stream.row, self._changed)], bytes_max * 3 // 2)


def _rows_of(stream: Stream, group: bytes) -> list[Sibling]:
    sections = [section_of(section, group) for section in (rows.CONSUMERS, rows.GROUPS, PENDING)]
    return [row for section in sections for row in paced(stream.rows(section, section))]


def group_set(working_copy: WorkingCopy, bytes_max: int, stream: Stream, name: bytes, last: Id, read: int) -> None:
    """Creates or updates a group, which has delivered up to `last`, and has read `read` entries. Creating it deletes what a
    partition may have left of a destroyed group with the same name.
    """
    old = stream.row(rows.group_name(name))
    head = stream.head()
    added = [Group(name, read, [cursor_at(working_copy, stream.epoch(), last)]).value()]
    if stream.head_row() is None:
        added.append(head.value())
    write(working_copy, stream, added, [old] if old else _rows_of(stream, name), 0 if old else bytes_max)


def group_destroy(working_copy: WorkingCopy, stream: Stream, name: bytes) -> None:
    remove(working_copy, stream, _rows_of(stream, name))


def consumer_create(working_copy: WorkingCopy, bytes_max: int, stream: Stream, group: Group, name: bytes) -> bool:
    if is_new := stream.row(rows.consumer_name(group.name, name)) is None:
        _Visit(working_copy, stream, group, name).end(bytes_max)
    return is_new


def consumer_delete(working_copy: WorkingCopy, stream: Stream, group: Group, name: bytes) -> int | None:
    """Deletes a consumer with its pending entries, and returns how many those were, or None if there is no such consumer."""
    if (row := stream.row(rows.consumer_name(group.name, name))) is None:
        return None
    pending = list(stream.pending(group.name, consumer=name))
    remove(working_copy, stream, [row, *pending])
    return len(pending)


def group_read(
    working_copy: WorkingCopy, bytes_max: int, name: bytes, consumer: bytes, after: Id, count: int, awaits_ack: bool
) -> Delivered | None:
    """Returns the entries that XREADGROUP delivers to a consumer, or None if there is no such group. If `after` is NEW, these
    are entries that the group has not delivered yet. Otherwise they are the consumer's pending entries after that id.
    """
    stream = stream_of(working_copy)
    if (group := stream.group(name)) is None:
        return None
    visit = _Visit(working_copy, stream, group, consumer)
    delivered = _deliver(visit, count, awaits_ack) if after == NEW else _deliver_again(visit, after, count)
    visit.end(bytes_max)
    return delivered


def _deliver(visit: _Visit, count: int, awaits_ack: bool) -> Delivered:
    stream = visit.stream
    group = visit.group
    found = page(stream.undelivered(group), count)
    is_caught_up = stream.is_caught_up(group)
    ids = [each.value[ENTRY_ID] for each in found]
    read = group.read
    counts = Counts.of(stream)
    for last, id_ in pairwise([group.last, *ids]):
        read = counts.read_with(read if is_caught_up else UNKNOWN, last, id_)
        if awaits_ack:
            visit.give(id_, visit.working_copy.now_ms, 1)
            visit.is_active = True
    if found or not is_caught_up:
        visit.advance(ids[-1] if len(found) >= count > 0 else max([group.last, *ids]), read)
    return [each.value for each in found]


def _deliver_again(visit: _Visit, after: Id, count: int) -> Delivered:
    stream = visit.stream
    delivered = []
    pending = stream.pending(visit.group.name, rows.shifted(after, 1) or after, consumer=visit.consumer)
    for id_, _, _, deliveries in (Pending.of(row.value) for row in islice(pending, count or None)):
        if twins := [each.value for each in stream.between_ids(id_, id_)]:
            visit.give(id_, visit.working_copy.now_ms, deliveries + 1)
        delivered += twins or [ENTRIES + id_]
    return delivered


def group_acknowledge(working_copy: WorkingCopy, stream: Stream, group: bytes, ids: Iterable[Id]) -> int:
    section = section_of(PENDING, group)
    found = [row for id_ in dict.fromkeys(ids) if (row := stream.row(section + id_))]
    remove(working_copy, stream, found)
    return len(found)


class Claim(NamedTuple):
    consumer: bytes
    idle_ms: int  # for so long an entry must have been idle
    delivered_ms: int
    is_delivery: bool  # False: JUSTID
    deliveries: int = UNKNOWN  # UNKNOWN: they are counted on
    forces: bool = False
    last: Id = LEAST_ID  # the group moves on to it


def _claim(visit: _Visit, claim: Claim, id_: Id) -> Delivered | None:
    """Transfers the entry `id_` to the claiming consumer if it has been idle for long enough, or by FORCE if it is not
    pending.

    Returns the entries with that id, or [] if nothing is transferred. If the stream has no such entry any more, the id stops
    being pending, and the result is None.
    """
    pending = visit.pending(id_)
    twins = [each.value for each in visit.stream.between_ids(id_, id_)]
    if not twins:
        if pending is not None:
            visit.drop(id_)
        return None
    now_ms = visit.working_copy.now_ms
    may_claim = claim.forces if pending is None else claim.idle_ms <= max(0, now_ms - pending.delivered_ms)
    if not may_claim:
        return []
    counted = (1 if pending is None else pending.deliveries) + claim.is_delivery
    visit.give(id_, claim.delivered_ms, counted if claim.deliveries < 0 else claim.deliveries)
    visit.is_active = True
    return twins if claim.is_delivery else twins[:1]


def group_claim(
    working_copy: WorkingCopy, bytes_max: int, stream: Stream, group: Group, claim: Claim, ids: Sequence[Id]
) -> Delivered:
    visit = _Visit(working_copy, stream, group, claim.consumer)
    if claim.last > group.last:
        visit.advance(claim.last, group.read)
    claimed = [value for id_ in paced(ids, CLAIMED_AT_ONCE) for value in _claim(visit, claim, id_) or ()]
    visit.end(bytes_max)
    return claimed


def group_claim_idle(
    working_copy: WorkingCopy, bytes_max: int, stream: Stream, group: Group, claim: Claim, start: Id, count: int
) -> tuple[Id, Delivered, list[Id]]:
    """Claims up to `count` idle pending entries from the id `start` on, for XAUTOCLAIM. Returns the id at which to go on, the
    claimed entries, and the pending ids whose entries were deleted.
    """
    visit = _Visit(working_copy, stream, group, claim.consumer)
    deleted = []
    claimed: Delivered = []
    ids = (row.value[rows.PENDING_ID] for row in stream.pending(group.name, start))
    for id_ in paced(islice(ids, count * TRIES_PER_CLAIM), CLAIMED_AT_ONCE):
        if (found := _claim(visit, claim, id_)) is None:
            deleted.append(id_)
        claimed += found or ()
        if not (count := count - (found != [])):
            break
    following = next(ids, LEAST_ID)
    visit.end(bytes_max)
    return following, claimed, deleted
