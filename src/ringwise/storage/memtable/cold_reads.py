"""Reads of records that are only on disk, in a worker and in groups (B4).

    load() ─▶ queue ─▶ submit(), once a turn ─▶ worker: read, check ─▶ cache ─▶ the callbacks of the key, in order

A worker reads one key after another, so the queue is divided among many: a disk answers them side by side. Records that may be
large have a queue of their own with few workers, which bounds their memory.

A small record that the engine finds without the disk needs none of this, and neither does an absent one (`read_now`).

Invariants
* A key is read once, however many operations wait for it. They continue in the order in which they came.
* The callbacks of a key run right after its record is in the cache, one key at a time. So they surely find the record there.
* An old record never replaces a newer one. If the key was written during the read, the newer record is in memory, and the old
  one is dropped. If the newer one was also flushed, and even evicted, a flush has ended since the read began, and the key is
  read again.
* A damaged record is never taken for an absent one (S4): the callbacks run, and the store still does not find the key.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from math import ceil

from xxhash import xxh3_64_digest

from ringwise.core.data.collections.head import collection_in, gets_head
from ringwise.core.data.collections.indexed_collection import (
    INDEX_FROM_BYTES,
    indexed_if_large,
    may_be_large_collection,
)
from ringwise.core.data.keys import storage_key
from ringwise.core.data.record import (
    CHECKSUM,
    COUNT_AT,
    FORM_AT,
    GENERAL,
    HEAD,
    PAGED,
    PLAIN,
    UNDECODABLE,
    Indexed,
    is_intact,
    memory_size_of,
)
from ringwise.core.local.interface import READS_AT_ONCE
from ringwise.storage.engine import Engine, Worker, read_each
from ringwise.storage.memtable.cache import RecordCache

KEYS_IN_FLIGHT = 512  # of a queue: their callbacks take the event loop about two milliseconds
BYTES_IN_FLIGHT = 32 * 1024 * 1024  # a group that has its share of them leaves its other keys to the next one
READ_KEYS = 8  # in one call of the engine, which reads fewer if they are large
NOW_KEYS_MAX = 512  # The event loop reads so many keys in a turn, which takes some milliseconds.
# Of so many heads that are only compared, one is decoded and cached. So the hot heads are soon in the cache.
COMPARED_HEADS = 17
LARGE_READS_AT_ONCE = 2

_FORM = slice(FORM_AT, COUNT_AT)
_BODY = slice(FORM_AT, None)
_HEAD = bytes([HEAD])
_SIMPLE = bytes([PLAIN]), bytes([GENERAL])  # records that the store keeps as they are


@dataclass(slots=True)
class _Queue:
    workers: int
    busy: int = 0
    rows: list[tuple[int, bytes]] = field(default_factory=list)  # slot and row key


class ColdReads:
    def __init__(
        self,
        engine: Engine,
        worker: Worker,
        cache: RecordCache,
        find: Callable[[int, bytes], bytes | None],
        queue_max: int,
        convert: Callable[[int, bytes], None],
    ) -> None:
        """Up to `queue_max` callbacks can wait. `convert` is called for each loaded collection that should get pages (S10)."""
        self._convert = convert
        self._engine = engine
        self._lost = engine.pages.lost
        self._worker = worker
        self._cache = cache
        self._find = find
        self._queue_max = queue_max
        self._callback_count = 0
        self._callbacks: dict[bytes, list[Callable[[], None]]] = {}
        self._small = _Queue(READS_AT_ONCE)
        self._large = _Queue(LARGE_READS_AT_ONCE)
        self._now_keys = 0  # how many keys `read_now` has tried in this turn
        self._missed: set[bytes] = set()  # the keys of this turn that need the disk; a peer's write asks twice
        self._compared = 0  # how many heads were only compared
        self.flushes = 0  # The store counts the ended flushes here.

    def restart(self) -> None:
        """Marks the results of all running reads and key listings as outdated, so that they read the engine again."""
        self.flushes += 1

    def load(self, slot: int, row_key: bytes, then: Callable[[], None]) -> bool:
        """Queues the read of a row, and calls `then` when the read has ended. Returns False if the queue is full."""
        if self._callback_count >= self._queue_max:
            return False
        callbacks = self._callbacks.setdefault(row_key, [])
        if not callbacks:
            (self._large if self._engine.may_be_large(slot) else self._small).rows.append((slot, row_key))
        callbacks.append(then)
        self._callback_count += 1
        return True

    def read_now(self, slot: int, row_key: bytes, keep: bool = True, known: bytes = b"") -> bytes | None:
        """Returns a record if the event loop can read it quickly, or None if it needs `load`. With `keep`, the record is
        cached.

        `known` is a record that the caller has already. If it is the same large collection, only the checksum may be
        returned.
        """
        # hot path
        if row_key in self._callbacks or self._now_keys >= NOW_KEYS_MAX:  # B1: earlier operations come first
            return None
        if row_key in self._missed:
            return None
        self._now_keys += 1
        record = self._engine.get_now(key := storage_key(slot, row_key))
        if record is None or (self._lost and key in self._lost):
            self._missed.add(row_key)
            return None
        if record and not (record[_FORM] in _SIMPLE and xxh3_64_digest(record[_BODY]) == record[CHECKSUM]):
            if record[_FORM] == _HEAD and known[CHECKSUM] == record[CHECKSUM]:
                self._compared += 1
                if self._compared % COMPARED_HEADS and is_intact(record):
                    return record[CHECKSUM]
            if type(record := self._engine.pages.decoded(key, record)) is bytes:
                record = None if _needs_worker(record) else checked(record)
        return None if record is None or (keep and not self._cache.add_until_trim(slot, row_key, record)) else record

    def submit(self) -> None:
        """Gives the queued reads to the workers, at the end of each turn."""
        if self._now_keys:
            self._now_keys = 0
            self._missed.clear()
        if self._callbacks:
            self._submit(self._small)
            self._submit(self._large)

    def _submit(self, queue: _Queue) -> None:
        count = ceil(min(len(queue.rows), KEYS_IN_FLIGHT) / queue.workers)
        while queue.rows and queue.busy < queue.workers:
            group = queue.rows[:count]
            del queue.rows[:count]
            keys = [storage_key(slot, row_key) for slot, row_key in group]
            queue.busy += 1
            whole: set[int] = set()
            self._worker.submit(
                partial(_read, self._engine, keys, BYTES_IN_FLIGHT // queue.workers, whole),
                partial(self._add, queue, group, whole, self.flushes),
            )

    def _add(
        self,
        queue: _Queue,
        group: list[tuple[int, bytes]],
        whole: set[int],
        flushes: int,
        records: list[bytes | None] | BaseException,
    ) -> None:
        """Caches what a worker has read, and runs the callbacks. Rows that are unread or may be stale are queued again."""
        queue.busy -= 1
        if isinstance(records, BaseException):
            raise records  # a bug: `_read` raises nothing
        queue.rows[:0] = group[len(records) :]
        for at, ((slot, row_key), record) in enumerate(zip(group, records, strict=False)):
            if self._find(slot, row_key) is None:
                if flushes != self.flushes:
                    queue.rows.append((slot, row_key))
                    continue
                if record is not None:
                    self._cache.insert(slot, row_key, record)
                if at in whole:
                    self._convert(slot, row_key)
            callbacks = self._callbacks.pop(row_key)
            self._callback_count -= len(callbacks)
            for then in callbacks:
                then()


def _read(engine: Engine, keys: Sequence[bytes], bytes_max: int, whole: set[int]) -> list[bytes | None]:
    """Returns the verified records of the first `keys`, up to `bytes_max` of memory, with None for a damaged one.

    It adds to `whole` the index of each collection that is stored as one row, but should get pages.
    """
    records: list[bytes | None] = []
    size = 0
    for stored in read_each(engine, keys, READ_KEYS):
        record = checked(stored)
        if record is not stored and (state := collection_in(record or b"")) and gets_head(state):
            whole.add(len(records))
        records.append(record)
        size += memory_size_of(record or b"")
        if size >= bytes_max:
            break
    return records


def _needs_worker(record: bytes) -> bool:
    """Returns whether a record from the engine is too large to be decoded on the event loop (V4)."""
    return may_be_large_collection(record) or (len(record) >= INDEX_FROM_BYTES and record[FORM_AT] == PAGED)


def checked(record: bytes | None) -> bytes | None:
    """Returns a record from the engine as the store keeps it in memory, indexed if it is large, or None if it is damaged."""
    if isinstance(record, Indexed):  # a head that was opened
        return record
    try:
        if record is None or not is_intact(record):
            return None
        record = indexed_if_large(record)
    except UNDECODABLE:
        return None
    return record
