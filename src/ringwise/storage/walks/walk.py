"""A walk lists row keys in the order of their positions, page by page, from memory and from the engine.

    rows() ─▶ memory: the tables of the slots, sorted       at once; about `limit` rows, which set the end of the page
           ─▶ engine: the same page, in a worker            one walk at a time, so that cold reads and syncs go on
           ─▶ both merged, and cut to `limit` ─▶ then()

* Memory comes first. A record leaves memory only when the engine has it, so one of the two has each row. In the other order, a
  flush that ends between the two looks would hide its rows from both.
* A removed row stays in memory as an empty record until a flush (V8). A scan leaves it out, even if the engine still has the
  record: else it would read every deleted key. Only the Merkle trees need removed rows, too.
* A walk over slots with ingested rows waits until a flush has brought these to the engine.
* A page never ends between rows of one position, because the cursor of a scan is a position.

Most slots have few rows, which are sorted for each page. A slot with many rows, because their keys share a hashtag, gets an
index. A worker builds it, and later pages add the new rows.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from itertools import accumulate, compress, islice
from operator import itemgetter
from typing import NamedTuple

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.keys import (
    BUCKET_BYTES,
    KEY_AT,
    POSITION_BITS,
    behind_pages,
    first_storage_key,
    is_page,
    key_of,
    keys_in,
    position_in,
    position_of,
    rows_in,
    slots_of_range,
)
from ringwise.core.local.interface import NamesCallback
from ringwise.storage.bulk.ingested import IngestedLayers
from ringwise.storage.bulk.wanted_rows import KeyIterator
from ringwise.storage.engine import Engine, Worker
from ringwise.storage.errors import ReadFailed
from ringwise.storage.key_ranges import behind
from ringwise.storage.memtable.dropped_rows import DroppedRows
from ringwise.storage.walks.part_hashes import PartHashes
from ringwise.storage.walks.record_page import RecordPage

Rows = list[tuple[int, bytes]]  # (position, row key), ascending
Table = dict[bytes, bytes]

WAITING_MAX = 1000  # a walk takes the worker about a millisecond
LARGE = 2000  # rows of a slot; to sort so many takes two milliseconds
PAGE_ROWS_MAX = 2500  # that a page looks at in memory, with the removed ones: two milliseconds
PAGE_KEYS_BYTES = 512 * 1024  # a page of long keys ends before its limit: a millisecond or two
RECORDS_IN_MEMORY = 256  # for a page of records: most are on the disk, so the page ends long before more are needed
INDEXES_MAX = 8  # each takes nine bytes a row
INDEX_BITS = 12  # a million rows in groups of 250
SLOTS_AT_ONCE = 512  # Most pages end long before their range does.
JUMPS_MAX = 1000  # over rows of other buckets, in one page; each takes as long as ten rows

_POSITION_MASK = (1 << POSITION_BITS) - 1
_GROUP_SHIFT = POSITION_BITS - INDEX_BITS  # a position in its slot without these bits is the number of its group
_row_key_in = itemgetter(1)


class Walk(NamedTuple):
    """A request to list about `limit` rows with start <= position < end."""

    live: Collection[bytes]  # the prefixes of the buckets to list
    start: int
    end: int
    limit: int
    wanted: bytes  # It has a byte for each slot, which is 1 if the slot is listed. Empty means all slots.
    then: (
        NamesCallback  # It gets the rows, or None after a failed read, and the position below which they are complete.
    )
    removed: bool = True  # The rows that were removed since the last flush are listed, too.
    page: RecordPage | None = (
        None  # It collects the records. With `PartHashes`, the range is in one slot, and no row is listed.
    )


class Walks:
    """The walks of one store, which run in the order of their requests. A *table* is a memtable's dictionary for one slot."""

    def __init__(
        self,
        engine: Engine,
        worker: Worker,
        layers: Callable[[], list[list[Table]]],
        on_disk: bool,
        ingested: IngestedLayers,
        dropped: DroppedRows,
    ) -> None:
        self._ingested = ingested
        self._dropped = dropped
        self._engine = engine
        self._worker = worker
        self._layers = layers  # the tables of memory, by slot
        self.on_disk = on_disk  # whether the engine may have rows
        self._queue: deque[tuple[Walk, Rows]] = deque()  # for the engine, with the rows from memory
        self._walking = False
        self._unindexed: list[Walk] = []  # These walks wait for the index of a large slot.
        self._indexes: dict[int, _Index] = {}  # by identity of the table

    def add(self, walk: Walk) -> bool:
        """Begins the walk, or returns False if too many are waiting."""
        if len(self._queue) + len(self._unindexed) >= WAITING_MAX:
            return False
        if walk.wanted:
            first = walk.wanted.find(1, *slots_of_range(walk.start, walk.end))
            walk = walk._replace(start=max(walk.start, first << POSITION_BITS) if first >= 0 else walk.end)
        if walk.start < walk.end:
            self._begin(walk)
        else:
            walk.then([], walk.end)
        return True

    def forget_indexes(self) -> None:
        """Discards the indexes. Call it when rows have left the memtable, because an index assumes that its table only grows."""
        self._indexes.clear()

    def _begin(self, walk: Walk) -> None:
        if self._ingested.has_rows(walk.start, walk.end, walk.wanted):
            self._ingested.after_flush(partial(self._begin, walk))
            return
        if not self._update_indexes(walk.start >> POSITION_BITS):
            self._unindexed.append(walk)
            return
        if isinstance(walk.page, PartHashes):  # The worker hashes the rows of memory, too.
            walk.page.in_memory, upto = self._unsorted_records(walk)
            self._queue.append((walk._replace(end=upto), []))
            self._submit()
            return
        rows, upto = self._in_memory(walk) if walk.page is None else self._records_in_memory(walk, walk.page)
        if self.on_disk:
            self._queue.append((walk._replace(end=upto), rows))
            self._submit()
        else:
            walk.then(rows, upto)

    # -- memory

    def _records_in_memory(self, walk: Walk, page: RecordPage) -> tuple[Rows, int]:
        """Lists the walk's rows in the memtables, and gives `page` their records now, before a flush can remove them."""
        limit = min(walk.limit, RECORDS_IN_MEMORY) if self.on_disk else walk.limit
        rows, upto = self._in_memory(walk._replace(limit=limit))
        for layer in reversed(self._layers()):
            for position, row_key in rows:
                if (record := layer[position >> POSITION_BITS].get(row_key)) is not None:
                    page.in_memory[row_key] = record
        return rows, upto

    def _unsorted_records(self, walk: Walk) -> tuple[Table, int]:
        """Returns the memtables' records for a walk within one slot, and the position up to which they are complete.

        They may include records outside the walk's range.
        """
        records: Table = {}
        upto = walk.end
        for layer in self._layers():
            table = layer[walk.start >> POSITION_BITS]
            if len(table) > LARGE:
                row_keys, upto = self._indexes[id(table)].unsorted(walk.start, upto, walk.limit)
                table = dict(zip(row_keys, map(table.__getitem__, row_keys), strict=True))
            records = table | records
        return records, upto

    def _in_memory(self, walk: Walk) -> tuple[Rows, int]:
        layers = self._layers()
        end = walk.end
        first = walk.start >> POSITION_BITS
        rows: Rows = []
        count = size = 0
        matches = walk.page.matches if walk.page else None
        for slot in _occupied(layers, *slots_of_range(walk.start, end), walk.wanted):
            records = newest = layers[0][slot]
            frozen = layers[1][slot] if len(layers) > 1 else {}
            if len(newest) > LARGE or len(frozen) > LARGE:
                if slot == first:
                    return self._in_large_slot(walk, slot, [layer[slot] for layer in layers])
                end = slot << POSITION_BITS  # a large slot begins a page of its own
                break
            if frozen:
                records = frozen | newest
            row_keys: Iterable[bytes] = records if walk.removed else compress(records, records.values())
            if matches is None or (row_keys := [row_key for row_key in row_keys if matches(row_key[KEY_AT:])]):
                rows += _select(row_keys, walk, slot)
            count += len(records)
            size += sum(map(len, records))
            if len(rows) >= walk.limit or count >= PAGE_ROWS_MAX or size >= 2 * PAGE_KEYS_BYTES:
                end = min(end, (slot + 1) << POSITION_BITS)
                break
        return cut(rows, end, walk.limit)

    def _in_large_slot(self, walk: Walk, slot: int, tables: list[Table]) -> tuple[Rows, int]:
        upto = min(walk.end, (slot + 1) << POSITION_BITS)
        rows: set[tuple[int, bytes]] = set()
        for table in tables:
            if len(table) > LARGE:
                page, page_end = self._indexes[id(table)].rows(walk, slot, upto)
                upto = min(upto, page_end)
            else:
                page = _select(table, walk, slot)
            rows.update(page)
        page, upto = cut(sorted(row for row in rows if row[0] < upto), upto, walk.limit)
        return self._without_removed(walk, page), upto

    def _without_removed(self, walk: Walk, rows: Rows) -> Rows:
        if walk.removed:
            return rows
        newest, *frozen = self._layers()
        if not frozen:
            return [row for row in rows if newest[row[0] >> POSITION_BITS].get(row[1]) != b""]
        present: Rows = []
        for row in rows:
            slot = row[0] >> POSITION_BITS
            row_key = row[1]
            record = newest[slot].get(row_key)
            if record is None:
                record = frozen[0][slot].get(row_key)
            if record != b"":
                present.append(row)
        return present

    def _update_indexes(self, slot: int) -> bool:
        """Updates the indexes of a slot's large tables, and returns whether all are ready.

        If not, a worker is updating them, and the waiting walks resume afterwards.
        """
        ready = True
        for layer in self._layers():
            table = layer[slot] if slot < len(layer) else {}
            if len(table) <= LARGE:
                continue
            index = self._indexes.pop(id(table), None) or _Index(table)
            if len(self._indexes) >= INDEXES_MAX:
                del self._indexes[next(iter(self._indexes))]  # the least recently used
            self._indexes[id(table)] = index
            if not index.in_worker and index.missing <= LARGE:
                index.add(index.take_missing())
                continue
            ready = False
            if not index.in_worker:
                index.in_worker = True
                self._worker.submit(partial(index.add, index.take_missing()), partial(self._indexed, index))
        return ready

    def _indexed(self, index: _Index, error: BaseException | None) -> None:
        if error is not None:
            raise error  # a bug
        index.in_worker = False
        walks = self._unindexed
        self._unindexed = []
        for walk in walks:
            self._begin(walk)

    # -- the engine

    def _submit(self) -> None:
        if self._queue and not self._walking:
            self._walking = True
            walk, rows = self._queue.popleft()
            self._worker.submit(partial(self._read, walk), partial(self._merge, walk, rows, self._dropped.snapshot()))

    def _read(self, walk: Walk) -> tuple[Rows, int]:
        if isinstance(walk.page, PartHashes):
            walk.page.add_memory(walk.live)
        return self._engine.rows(walk.live, walk.start, walk.end, walk.limit, walk.wanted, walk.page)

    def _merge(
        self,
        walk: Walk,
        in_memory: Rows,
        was_dropped: Callable[[int, bytes], bool] | None,
        on_disk: tuple[Rows, int] | BaseException,
    ) -> None:
        self._walking = False
        self._submit()
        if isinstance(on_disk, ReadFailed):
            walk.then(None, walk.start)
            return
        if isinstance(on_disk, BaseException):
            raise on_disk  # a bug
        rows, upto = on_disk
        for is_dropped in filter(None, (was_dropped, self._dropped.snapshot())):
            rows = [row for row in rows if not is_dropped(row[0] >> POSITION_BITS, row[1])]
        rows = self._without_removed(walk, rows)
        if in_memory:
            rows = list(dict.fromkeys(sorted(rows + in_memory[: bisect_left(in_memory, (upto, b""))])))
            rows, upto = cut(rows, upto, walk.limit)
        walk.then(rows, upto)


class _Index:
    """An index of the row keys of one large table, in groups by position. A group is sorted when it is read.

    A table keeps its rows in the order of insertion, so the rows that the index still lacks are the table's last ones.
    """

    __slots__ = ("_count", "_groups", "_table", "in_worker")

    def __init__(self, table: Table) -> None:
        self._table = table
        self._count = 0
        self._groups: list[list[bytes]] = [[] for _ in range(1 << INDEX_BITS)]
        self.in_worker = False

    @property
    def missing(self) -> int:
        return len(self._table) - self._count

    def take_missing(self) -> list[bytes]:
        """Returns the row keys that the table has gained since the last call. The caller has to `add` them."""
        row_keys = list(islice(reversed(self._table), self.missing))
        self._count = len(self._table)
        return row_keys

    def add(self, row_keys: list[bytes]) -> None:
        groups = self._groups
        for row_key in row_keys:
            groups[position_of(0, key_of(row_key)) >> _GROUP_SHIFT].append(row_key)

    def rows(self, walk: Walk, slot: int, end: int) -> tuple[Rows, int]:
        rows: Rows = []
        for group in self._groups_in(walk.start, end):
            rows += _select(group, walk, slot)
            if len(rows) >= walk.limit:
                break
        return cut(rows, end, walk.limit)

    def unsorted(self, start: int, end: int, limit: int) -> tuple[list[bytes], int]:
        """Returns about `limit` unsorted row keys from the position `start` on, in whole groups.

        It also returns the position, at most `end`, up to which they are complete.
        """
        row_keys: list[bytes] = []
        size = 0
        for number, group in enumerate(self._groups_in(start, end), start >> _GROUP_SHIFT):
            if len(row_keys) >= limit or size >= 2 * PAGE_KEYS_BYTES:
                return row_keys, number << _GROUP_SHIFT
            row_keys += group
            size += sum(map(len, group))
        return row_keys, end

    def _groups_in(self, start: int, end: int) -> list[list[bytes]]:
        """Returns the groups of row keys that overlap the positions start <= position < end, which lie in one slot."""
        first = (start & _POSITION_MASK) >> _GROUP_SHIFT
        last = (end - 1 & _POSITION_MASK) >> _GROUP_SHIFT
        return self._groups[first : last + 1]


def _select(row_keys: Iterable[bytes], walk: Walk, slot: int) -> Rows:
    """Returns the sorted (position, row key) pairs of those row keys of `slot` that the walk asks for."""
    live = walk.live
    start = walk.start
    end = walk.end
    rows = [
        (position, row_key)
        for row_key in row_keys
        if row_key[:BUCKET_BYTES] in live and start <= (position := position_of(slot, key_of(row_key))) < end
    ]
    rows.sort()
    return rows


def _occupied(layers: Sequence[list[Table]], first: int, last: int, wanted: bytes) -> Iterator[int]:
    """Yields the `wanted` ones of the slots first <= slot < last that have a row in any of the memtables in `layers`."""
    # To pass 16,384 empty slots takes a third of a millisecond.
    for start in range(first, min(last, ALL_SLOTS), SLOTS_AT_ONCE):
        tables = [layer[start : min(last, start + SLOTS_AT_ONCE)] for layer in layers]
        occupied = compress(range(start, last), map(any, zip(*tables, strict=True)) if tables[1:] else tables[0])
        yield from filter(wanted.__getitem__, occupied) if wanted else occupied


def cut(rows: Rows, upto: int, limit: int) -> tuple[Rows, int]:
    """Shortens sorted rows that are complete below `upto` to about `limit`, or fewer if the keys are long.

    Returns them, and the position below which they are now complete. The cut never falls between rows of one position.
    """
    if sum(map(len, map(_row_key_in, rows))) > PAGE_KEYS_BYTES:
        limit = min(limit, bisect_left(list(accumulate(map(len, map(_row_key_in, rows)))), PAGE_KEYS_BYTES) + 1)
    if len(rows) < limit:
        return rows, upto
    last = rows[limit - 1][0]
    count = limit
    while count < len(rows) and rows[count][0] == last:
        count += 1
    return rows[:count], last + 1


def walk_engine(
    keys: KeyIterator,
    live: Collection[bytes],
    start: int,
    end: int,
    limit: int,
    wanted: bytes,
    page: RecordPage | None = None,
) -> tuple[Rows, int]:
    """Implements `Engine.rows` on an engine's iterator, which must end at `end_key(end)`."""
    # Storage keys sort by slot, then bucket, then position. So a slot is read bucket by bucket, and a page ends where the first
    # bucket reaches the limit. The walk jumps over other slots and buckets.
    prefixes = sorted(live)
    if not prefixes:
        return [], end
    found: list[bytes] = []  # storage keys
    records: list[bytes] = []
    slot = group = b""  # a group is the rows of one bucket in one slot
    jumps = room = count = 0
    read = read_max = 0  # bytes of keys and records: so far, and at the end of the group
    bytes_max = room_bytes = page.bytes_max if page else PAGE_KEYS_BYTES
    upto = end
    keys.seek(first_storage_key(prefixes[0], start))
    while keys.valid():
        stored = keys.key()
        if not group or not stored.startswith(group):
            if not slot or not stored.startswith(slot):
                number = int.from_bytes(stored[:2], "big")
                is_page_full = upto < end or len(found) >= limit or read >= bytes_max or jumps > JUMPS_MAX
                if is_page_full and (slot or jumps):
                    upto = min(upto, number << POSITION_BITS)
                    break
                if wanted and not wanted[number]:
                    following = wanted.find(1, number)
                    if following < 0:
                        break
                    keys.seek(following.to_bytes(2, "big") + prefixes[0])
                    jumps += 1
                    continue
                slot = stored[:2]
                room = limit - len(found)
                room_bytes = bytes_max - read
            at = bisect_left(prefixes, stored[2 : 2 + BUCKET_BYTES])
            if at == len(prefixes) or not stored.startswith(prefixes[at], 2):
                next_slot = (int.from_bytes(slot, "big") + 1).to_bytes(2, "big")
                keys.seek(next_slot + prefixes[0] if at == len(prefixes) else slot + prefixes[at])
                jumps += 1
                continue
            group = slot + prefixes[at]
            count = 0
            read_max = read + room_bytes
            if is_page(stored):
                keys.seek(behind_pages(stored))
                continue
        position = position_in(stored)
        if position < start:
            keys.seek(first_storage_key(group[2:], start))
        elif position >= upto or ((count >= room or read >= read_max) and position != position_in(found[-1])):
            if position < upto:
                upto = position_in(found[-1]) + 1
            keys.seek(behind(group))
        else:
            is_whole = upto >> POSITION_BITS > position >> POSITION_BITS
            stop = behind(group) if is_whole else first_storage_key(group[2:], upto)
            key = keys.key
            value = keys.value if page else bytes
            step = keys.next
            while True:  # hot path
                found.append(stored)
                records.append(record := value())
                read += len(stored) + len(record)
                count += 1
                step()
                if not (count < room and read < read_max and (stored := key()) and stored < stop):
                    break
    if isinstance(page, PartHashes):
        page.add_stored(found, records)
        return [], upto
    if page is not None and page.matches is not None:
        are_matching = list(map(page.matches, keys_in(found)))
        found = list(compress(found, are_matching))
        records = list(compress(records, are_matching))
    rows = rows_in(found)
    if page is not None:
        page.add(map(_row_key_in, rows), records)
    rows.sort()
    return cut(rows[: bisect_left(rows, (upto, b""))], upto, limit)


def occupied_ranges(
    keys: KeyIterator, void: Sequence[tuple[bytes, bytes]], first: int, slots: bytes = b""
) -> list[tuple[bytes, bytes]]:
    """Returns a range of storage keys for each slot and each `void` range of bucket prefixes in which the engine has rows.

    It searches from the slot `first` to the iterator's end. If `slots` is not empty, it skips the slots with a 0 in it.
    """
    ranges: list[tuple[bytes, bytes]] = []
    highs = [high for _, high in void]
    keys.seek(first.to_bytes(2, "big"))
    while void and keys.valid():
        stored = keys.key()
        slot = stored[:2]
        prefix = stored[2 : 2 + BUCKET_BYTES]
        at = bisect_right(highs, prefix)  # the first range that ends behind the key
        if slots and not slots[number := int.from_bytes(slot)]:
            if (following := slots.find(1, number)) < 0:
                break
            keys.seek(following.to_bytes(2) + void[0][0])
        elif at == len(void):
            keys.seek(behind(slot) + void[0][0])
        elif prefix < void[at][0]:
            keys.seek(slot + void[at][0])
        else:
            ranges.append((slot + void[at][0], slot + void[at][1]))
            keys.seek(slot + void[at][1])
    return ranges


def end_key(end: int) -> bytes:
    """Returns the first storage key behind the slots that a walk up to the exclusive position `end` has to read."""
    return slots_of_range(0, end)[1].to_bytes(2, "big")
