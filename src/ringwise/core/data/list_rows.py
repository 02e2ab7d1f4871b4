"""The entries of a large list in the order of their positions (or_list.py). It is both its index by name and its index by rank.

    chunks   (entry, entry, …) (entry, entry, …) … (entry, …)       up to CHUNK_MAX in each

A state never changes. The next one has a copy of the chunks that differ, and shares the others. C does the work for each entry,
so fifty pushes cost little more than one, and a reader can keep a state for many turns.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Container, Iterator, Mapping, Sequence, Set
from itertools import chain
from operator import attrgetter
from typing import Any, TypeAlias

from ringwise.core.data.counter import age_key
from ringwise.core.data.record import Dot, Sibling
from ringwise.core.data.stream_rows import NAME, NAME_LENGTH

Position: TypeAlias = bytes
Row: TypeAlias = tuple[Sibling, ...]  # the versions of a position: several only after LSETs at the same time
Chunks: TypeAlias = tuple[tuple[Sibling, ...], ...]  # only a list without entries has an empty one

CHUNK_MAX = 512  # a change copies one chunk and the tuple of all: with 100,000 entries both are about as long
_SEARCH_STEPS = 32  # to find an entry in a chunk costs as much as a look at so many
END_MAX = 32  # entries of a chunk at an end that changes one by one: to copy an entry is to fetch it from memory

value_of = attrgetter("value")
_dot_of = attrgetter("actor", "counter")


def position_of(entry: Sibling) -> Position:
    value = entry.value
    return value[4 : 4 + int.from_bytes(value[:4], "big")]


def _last_position(chunk: Sequence[Sibling]) -> Position:
    return position_of(chunk[-1])


def locate(chunks: Sequence[Sequence[Sibling]], position: Position) -> tuple[int, int]:
    """The chunk, and the place in it, of the first entry that is not before a position."""
    number = _chunk_for(chunks, position)
    return number, bisect_left(chunks[number], position, key=position_of)


def _chunk_for(chunks: Sequence[Sequence[Sibling]], position: Position) -> int:
    last = len(chunks) - 1
    if not last or position <= position_of(chunks[0][-1]):
        return 0
    if position > position_of(chunks[-2][-1]):
        return last
    return bisect_left(chunks, position, 1, last, key=_last_position)


def _last_value(chunk: Sequence[Sibling]) -> bytes:
    return chunk[-1].value


def locate_value(chunks: Sequence[Sequence[Sibling]], start: bytes) -> tuple[int, int]:
    """`locate` by the beginning of a value. It is faster, and for streams, whose positions have one length. HOT"""
    number = len(chunks) - 1
    if number and start <= chunks[-2][-1].value:
        number = 0 if start <= chunks[0][-1].value else bisect_left(chunks, start, 1, number, key=_last_value)
    return number, bisect_left(chunks[number], start, key=value_of)


def rank_of(chunks: Sequence[Sequence[Sibling]], start: bytes) -> int:
    """How many values are before these bytes."""
    number, at = locate_value(chunks, start)
    return at + sum(map(len, chunks[:number])) if number else at


def _split(entries: Sequence[Sibling]) -> Chunks:
    """Into chunks of about equal size."""
    count = -(-len(entries) // CHUNK_MAX)
    return tuple([tuple(entries[at * len(entries) // count : (at + 1) * len(entries) // count]) for at in range(count)])


def _put_chunk(chunks: list[Row], number: int, entries: Row) -> None:
    """Puts these entries in the place of one chunk. One in the middle that gets small joins its neighbour."""
    if len(entries) > CHUNK_MAX:
        chunks[number : number + 1] = _split(entries)
    elif 0 < number < len(chunks) - 1 and len(chunks[number - 1]) + len(entries) <= CHUNK_MAX // 2:
        chunks[number - 1 : number + 1] = [chunks[number - 1] + entries]
    elif entries or len(chunks) == 1:
        chunks[number] = entries
    else:
        del chunks[number]


def _with_chunk(chunks: Chunks, number: int, entries: Row) -> Chunks:
    _put_chunk(changed := list(chunks), number, entries)
    return tuple(changed)


def _put_long_chunk(chunks: list[Row], number: int, entries: Row, at: int, has_lost: bool) -> None:
    """The same after a change at this place. If that is near an end of all, the next one finds a short chunk there."""
    if number == len(chunks) - 1 and at >= len(entries) - END_MAX:
        chunks.append(entries[-END_MAX:])
        entries = entries[:-END_MAX]
        if number and len(chunks[number - 1]) + len(entries) <= CHUNK_MAX:
            chunks[number - 1] += entries
            entries = ()
    elif has_lost and number <= 1 and at < END_MAX:
        chunks.insert(number + 1, entries[at + END_MAX :])
        entries = entries[: at + END_MAX]
    _put_chunk(chunks, number, entries)


def _without_few(chunk: Row, names: Sequence[Position], dots: Set[Dot]) -> tuple[Row, Row]:
    """The entries at these positions that have one of the dots, and the others."""
    gone: Row = ()
    for name in names:
        at = bisect_left(chunk, name, key=position_of)
        if at < len(chunk) and _dot_of(chunk[at]) in dots:
            gone, chunk = (*gone, chunk[at]), chunk[:at] + chunk[at + 1 :]
    return gone, chunk


class ListRows(Mapping[Position, Row]):
    """`chunks` has the entry that each position shows, and `several` all versions of the positions that have more than one."""

    __slots__ = ("__weakref__", "chunks", "several", "size")

    def __init__(self, chunks: Chunks, size: int, several: Mapping[Position, Row]) -> None:
        self.chunks, self.size, self.several = chunks, size, several

    @classmethod
    def of(cls, in_order: Sequence[tuple[Position, Sequence[Sibling]]]) -> ListRows:
        shown = [row[0] if len(row) == 1 else max(row, key=age_key) for _, row in in_order]
        several = {position: tuple(row) for position, row in in_order if len(row) > 1}
        return cls(_split(shown) or ((),), len(shown), several)

    def __len__(self) -> int:
        return self.size

    def __iter__(self) -> Iterator[Position]:
        return map(position_of, chain.from_iterable(self.chunks))

    def values(self) -> Iterator[Row]:  # type: ignore[override]
        rows = zip(chain.from_iterable(self.chunks))
        return map(self.several.get, self, rows) if self.several else rows

    def items(self) -> Iterator[tuple[Position, Row]]:  # type: ignore[override]
        return zip(self, self.values(), strict=True)

    def get(self, name: Position, default: Any = None) -> Any:
        number, at = locate(self.chunks, name)
        row = self.chunks[number][at : at + 1]
        return self.several.get(name, row) if row and position_of(row[0]) == name else default

    def __getitem__(self, name: Position) -> Row:
        row: Row | None = self.get(name)
        if row is None:
            raise KeyError(name)
        return row

    def set(self, name: Position, row: Row | None) -> ListRows:
        """The state in which a position has these versions."""
        row = row or ()
        number, at = locate(self.chunks, name)
        chunk, shown = self.chunks[number], (max(row, key=age_key),) if row else ()
        was_there = at < len(chunk) and position_of(chunk[at]) == name
        several = {position: versions for position, versions in self.several.items() if position != name}
        if len(row) > 1:
            several[name] = row
        chunks = _with_chunk(self.chunks, number, chunk[:at] + shown + chunk[at + was_there :])
        return ListRows(chunks, self.size + len(shown) - was_there, several)

    def changed(self, changes: Mapping[Position, Row | None]) -> ListRows:
        """The same for several positions."""
        rows = self
        for name, row in changes.items():
            rows = rows.set(name, row)
        return rows

    def pushed(self, position: Position, entry: Sibling) -> ListRows | None:
        """The state with one more entry; None unless that is beyond an end of a list that has some. HOT"""
        chunks = [*self.chunks]
        if position > position_of((end := chunks[-1])[-1]):
            if len(end) < END_MAX:
                chunks[-1] = end + (entry,)  # noqa: RUF005  # one copy less
            elif len(chunks) > 1 and len(chunks[-2]) + len(end) <= CHUNK_MAX:
                chunks[-2:] = chunks[-2] + end, (entry,)
            else:
                chunks.append((entry,))
        elif position >= position_of((end := chunks[0])[0]):
            return None
        elif len(end) < END_MAX:
            chunks[0] = (entry,) + end  # noqa: RUF005
        elif len(chunks) > 1 and len(chunks[1]) + len(end) <= CHUNK_MAX:
            chunks[:2] = (entry,), end + chunks[1]
        else:
            chunks.insert(0, (entry,))
        return ListRows(tuple(chunks), self.size + 1, self.several)

    def popped(self, dots: Container[Dot], removed: list[Sibling]) -> ListRows | None:
        """The state without the entry at one end, if that has one of these dots; it is added to `removed`. HOT"""
        if self.several or self.size < 2:
            return None
        if ((entry := (end := self.chunks[0])[0]).actor, entry.counter) in dots:
            chunks = [*self.chunks]
            chunks[:1] = (end[1:END_MAX], end[END_MAX:]) if len(end) > END_MAX else (end[1:],) if len(end) > 1 else ()
        elif ((entry := (end := self.chunks[-1])[-1]).actor, entry.counter) in dots:
            chunks = [*self.chunks]
            chunks[-1:] = (
                (end[:-END_MAX], end[-END_MAX:-1]) if len(end) > END_MAX else (end[:-1],) if len(end) > 1 else ()
            )
        else:
            return None
        removed.append(entry)
        return ListRows(tuple(chunks), self.size - 1, self.several)

    def edited(
        self, names: Sequence[Position], dots: Set[Dot], new: Sequence[Sibling], removed: list[Sibling]
    ) -> ListRows | None:
        """`without`, and with new entries anywhere, for a few changes of a stream. None if a position has or would get several
        versions. HOT"""
        changes: dict[bytes, Row] = {each.value[NAME]: (each,) for each in new}
        if self.several or len(changes) < len(new):
            return None
        for name in names:
            changes.setdefault(NAME_LENGTH + name, ())
        chunks, size, gone = [*self.chunks], self.size, []
        for start, row in changes.items():
            number, at = locate_value(chunks, start)
            chunk, end = chunks[number], at
            if at < len(chunk) and (old := chunk[at]).value[NAME] == start:
                if (old.actor, old.counter) in dots:
                    gone.append(old)
                    end += 1
                elif row:
                    return None
            size += len(row) - (end - at)
            if len(entries := chunk[:at] + row + chunk[end:]) > 2 * END_MAX:
                _put_long_chunk(chunks, number, entries, at, not row)
            else:
                _put_chunk(chunks, number, entries)
        removed += gone
        return ListRows(tuple(chunks), size, self.several)

    def without(self, names: Sequence[Position], dots: Set[Dot], removed: list[Sibling]) -> ListRows | None:
        """The state without the entries with these dots, which are added to `removed`. `names`: their positions, sorted. None if
        one of them has several versions. HOT"""
        if self.several and not self.several.keys().isdisjoint(names):
            return None
        chunks, size, at = self.chunks, self.size, 0
        while at < len(names) and size:
            chunk = chunks[number := _chunk_for(chunks, names[at])]
            end = len(names) if number == len(chunks) - 1 else bisect_right(names, position_of(chunk[-1]), at)
            count, at = end - at, end
            if all(map(dots.__contains__, map(_dot_of, gone := chunk[:count]))):
                left = chunk[count:]
            elif all(map(dots.__contains__, map(_dot_of, gone := chunk[-count:]))):
                left = chunk[:-count]
            elif count * _SEARCH_STEPS < len(chunk):  # as when a stream has groups before its entries
                gone, left = _without_few(chunk, names[end - count : end], dots)
            else:
                gone = tuple([each for each in chunk if (each.actor, each.counter) in dots])
                left = tuple([each for each in chunk if (each.actor, each.counter) not in dots])
            removed += gone
            chunks, size = _with_chunk(chunks, number, left), size - len(gone)
        return ListRows(chunks, size, self.several)

    def with_pushed(self, entries: Sequence[Sibling]) -> ListRows | None:
        """The state with new entries, whose positions have one length; None unless all are beyond the ends. HOT"""
        chunks, new = self.chunks, tuple(sorted(entries, key=value_of))
        if self.size and position_of(new[0]) <= (last := position_of(chunks[-1][-1])):
            count = bisect_left(new, position_of(chunks[0][0]), key=position_of)
            left, new = new[:count], new[count:]
            if new and position_of(new[0]) <= last:
                return None
            fits = count + len(chunks[0]) <= CHUNK_MAX
            chunks = (left + chunks[0],) + chunks[1:] if fits else _split(left) + chunks  # noqa: RUF005  # one copy less
        if new:
            fits = len(chunks[-1]) + len(new) <= CHUNK_MAX
            chunks = chunks[:-1] + (chunks[-1] + new,) if fits else (chunks if self.size else ()) + _split(new)  # noqa: RUF005
        return ListRows(chunks, self.size + len(entries), self.several)
