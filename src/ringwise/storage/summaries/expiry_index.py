"""The expiry index: row keys by the second in which tombstone collection has to look at them (V8, S9).

    add ─▶ memory ─▶ a flush ─▶ rows of the engine, ordered by time        take ─▶ the entries that are due, from both

Invariant: a record with a due time (merging/lifetime.py) has an entry at that time *or earlier*. So a write adds an entry only
if it brings the time forward, and removes none. Whoever takes an entry looks at the record, and adds it again if it still has a
due time. A stale entry costs one lookup.

An entry is at most a day ahead, so those of keys that were deleted long before their expiry do not pile up.

While a member is away, dead records are *parked* in a second such index, which nobody reads until all are back. So the work of an
outage follows the keys that die, and not those that have died. A write over a record that may be parked always adds an entry.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from heapq import heappop, heappush, merge
from itertools import islice
from typing import TypeAlias

import msgspec
from xxhash import xxh3_64_digest

from ringwise.core.data.keys import is_memory_row
from ringwise.core.data.merging.lifetime import NEVER, Lifetime
from ringwise.core.data.record import UNDECODABLE
from ringwise.storage.engine import SUMMARY_KEYS, Engine, Pairs, Worker
from ringwise.storage.errors import ReadFailed
from ringwise.storage.key_ranges import rows_between

AHEAD_MS = 86_400_000
AHEAD_IN_CACHES_MS = 600_000  # most keys of a `memory` bucket are evicted before they expire
ROW_KEYS = 128  # in a row of the engine
ROWS_AT_ONCE = 32
PARKED_SECONDS = 128  # A flush encodes the entries of a second in one step.
AGAIN_MS = 60_000  # for rows that could not be read

DUE, PARKED = SUMMARY_KEYS + b"d\0\0\0", SUMMARY_KEYS + b"p\0\0\0"  # The rows of the two indexes begin so.
_SECOND_BYTES = 5
_SECOND_MAX = (1 << 8 * _SECOND_BYTES) - 1
NO_SECOND = _SECOND_MAX + 1
_decode = msgspec.msgpack.Decoder(list[bytes]).decode

# This is one read of the index: the due row keys, the keys of the index rows that have them, and the key of the next index row.
Page: TypeAlias = tuple[list[bytes], list[bytes], bytes | None]


class FrozenExpiryIndex:
    """The changes that one flush writes to the index."""

    def __init__(self, kind: bytes, entries: dict[int, dict[bytes, None]], taken: set[bytes]) -> None:
        self._kind = kind
        self.first_second = min(entries, default=_SECOND_MAX)
        self.entries = entries
        self._taken = taken  # keys of rows

    def runs(self) -> Iterator[Pairs]:
        """Yields the new rows and the deletions of taken rows, in short ascending lists. A new row overrides a deletion."""
        run: dict[bytes, bytes] = {}
        for key, value in merge(((key, b"") for key in sorted(self._taken)), self._new_rows()):
            if len(run) >= ROWS_AT_ONCE and key not in run:
                yield list(run.items())
                run = {}
            run[key] = value
        yield list(run.items())

    def _new_rows(self) -> Iterator[tuple[bytes, bytes]]:
        for second in sorted(self.entries):
            row_keys = iter(self.entries[second])
            values = []
            while some := list(islice(row_keys, ROW_KEYS)):
                values.append(msgspec.msgpack.encode(some))
            yield from sorted((_key_of(self._kind, second) + xxh3_64_digest(value), value) for value in values)


class KeyExpiryIndex:
    """An expiry index: the ordinary one, or that of the parked records. An *entry* is a row key with its due time."""

    def __init__(self, engine: Engine, worker: Worker, kind: bytes = DUE) -> None:
        self._kind = kind
        self.now_ms = 0  # about the time of the wall clock
        self.unflushed = 0  # entries that were added, and rows that were taken
        self.is_parking = False  # A member is away, so a record that is overdue may have no entry in this index.
        self.kept_from = NO_SECOND  # entries from this second on are not taken: expiries.py has yet to read them
        self._engine = engine
        self._worker = worker
        self._entries: dict[int, dict[bytes, None]] = {}  # since the last flush, by second
        self._seconds: list[int] = []  # a heap of the seconds in `_entries`
        self._next_key: bytes | None = self._kind  # no row of the engine is before it; None: it has none
        self._taken: set[bytes] = set()  # keys of rows, which the next flush removes
        self._in_hand: tuple[list[bytes], list[bytes]] = [], []  # the entries from memory, and the keys of the rows
        self._frozen: FrozenExpiryIndex | None = None
        self._first_flushed = _SECOND_MAX  # the least second that a flush has written since a read of the engine began
        self._again_ms = 0  # when the engine is read from its first row

    def add(self, row_key: bytes, due_ms: int, now_ms: int = 0) -> None:
        latest_ms = (now_ms or self.now_ms) + (AHEAD_IN_CACHES_MS if is_memory_row(row_key) else AHEAD_MS)
        second = min(_SECOND_MAX, -(-min(due_ms, latest_ms) // 1000))
        entries = self._entries.get(second)
        if entries is None:
            entries = self._entries[second] = {}
            heappush(self._seconds, second)
        self.unflushed += row_key not in entries
        entries[row_key] = None

    def park(self, row_key: bytes, dead_ms: int) -> None:
        """Adds an entry for a dead record to the index of parked records, due at once.

        The entry's time, far in the past, comes from the key's hash. So a key that is parked twice gets the same time again.
        """
        self.add(row_key, min(dead_ms, 1000 * (xxh3_64_digest(row_key)[0] % PARKED_SECONDS)))

    def needs_entry(self, life: Lifetime, before_ms: int) -> bool:
        """Returns whether a written record needs a new entry. `before_ms` is the due time of the record that it replaces.

        An entry is needed if the new record is due earlier, if it will stay long after its key expires, or if the old entry
        may have been parked.
        """
        return (
            life.due_ms < before_ms
            or life.lingers
            or (self.is_parking and before_ms <= self.now_ms and life.due_ms < NEVER)
        )

    def find_first(self) -> bool:
        """Finds the engine's earliest entry at a start, for `first_ms`. Returns whether there is one. Raises ReadFailed."""
        self._next_key = self.read(self._kind, -1, 0)[2]
        return self._next_key is not None

    @property
    def first_ms(self) -> int:
        """Returns the earliest due time, or a time far ahead. Entries in the engine count only once a read has found them."""
        on_disk = _SECOND_MAX if self._next_key in (None, self._kind) else _second_in(self._next_key or b"")
        return 1000 * min([on_disk, *self._seconds[:1]])

    def take(self, until_ms: int, limit: int, then: Callable[[list[bytes]], None]) -> None:
        """Calls `then` with about `limit` row keys that are due by `until_ms`, the earliest first.

        Flushes keep the taken entries on the disk until `drop_taken`, so a crash does not lose them.
        """
        self.now_ms = until_ms
        last = min(until_ms // 1000, self.kept_from - 1)
        if 0 < self._again_ms <= until_ms:
            self._again_ms = 0
            self._next_key = self._kind
        start = self._next_key
        if start is not None and _second_in(start) <= min([last, *self._seconds[:1]]):
            self._first_flushed = _SECOND_MAX
            self._worker.submit(partial(self.read, start, last, limit), partial(self._add_read, then))
            return
        row_keys: list[bytes] = []
        while self._seconds and self._seconds[0] <= last and len(row_keys) < limit:
            entries = self._entries[self._seconds[0]]
            row_keys += [entries.popitem()[0] for _ in range(min(len(entries), limit - len(row_keys)))]
            if not entries:
                del self._entries[heappop(self._seconds)]
        self.unflushed -= len(row_keys)
        self._in_hand = row_keys, []
        then(row_keys)

    def drop_taken(self) -> None:
        """Removes the entries of the last `take` for good. The caller has to `add` those that it still needs in this turn."""
        self._taken.update(self._in_hand[1])
        self.unflushed += len(self._in_hand[1])
        self._in_hand = [], []

    def freeze(self) -> FrozenExpiryIndex:
        for row_key in self._in_hand[0]:
            self.add(row_key, self.now_ms)
        self._frozen = FrozenExpiryIndex(self._kind, self._entries, self._taken)
        self._entries = {}
        self._seconds = []
        self._taken = set()
        self.unflushed = 0
        return self._frozen

    def flushed(self) -> None:
        """Notes that the frozen entries are stored, so that `take` looks for them in the engine."""
        if self._frozen is not None:
            self._first_flushed = min(self._first_flushed, self._frozen.first_second)
            self._frozen = None
            self._go_back()

    def _go_back(self) -> None:
        if self._first_flushed < _SECOND_MAX:
            first = _key_of(self._kind, self._first_flushed)
            self._next_key = min(self._next_key or first, first)

    def between(self, first: int, last: int) -> tuple[list[bytes], bytes]:
        """Returns the row keys in memory that are due in the seconds first..last.

        It also returns the `start` that `read` needs to find the engine's entries of these seconds.
        """
        row_keys: list[bytes] = []
        for entries in (self._frozen.entries if self._frozen else {}, self._entries):
            seconds = range(first, last + 1) if last - first < len(entries) else sorted(entries)
            for second in seconds:
                row_keys += entries.get(second, ()) if first <= second <= last else ()
        return row_keys, _key_of(self._kind, first)

    def read(self, start: bytes, last: int, limit: int) -> Page:
        """Reads about `limit` entries from the engine, from the key `start` up to the second `last`. It may wait for the
        disk.

        Returns the due row keys, the keys of the index rows that have them, and the `start` of the next read, or None.
        """
        row_keys: list[bytes] = []
        keys: list[bytes] = []
        rows = min(ROWS_AT_ONCE, limit // ROW_KEYS + 3)
        end = _key_of(self._kind, _SECOND_MAX) + b"\xff" * 9
        for key, value in rows_between(self._engine.summaries, start, end, rows):
            if _second_in(key) > last or len(row_keys) >= limit:
                return row_keys, keys, key
            row_keys += _decode(value)
            keys.append(key)
        return row_keys, keys, None

    def _add_read(self, then: Callable[[list[bytes]], None], read: Page | BaseException) -> None:
        if isinstance(read, (ReadFailed, *UNDECODABLE)):  # if it lasts, the scrub adds the entries that are overdue
            self._again_ms = self._again_ms or self.now_ms + AGAIN_MS
            read = [], [], _key_of(self._kind, self.now_ms // 1000 + 1)
        if isinstance(read, BaseException):
            raise read  # a bug
        row_keys, keys, self._next_key = read
        self._go_back()
        self._in_hand = [], keys
        then(row_keys)


def _key_of(kind: bytes, second: int) -> bytes:
    return kind + second.to_bytes(_SECOND_BYTES)


def _second_in(key: bytes) -> int:
    return int.from_bytes(key[len(DUE) :][:_SECOND_BYTES])
