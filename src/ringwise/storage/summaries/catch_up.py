"""Brings the stored summaries up to date with the records that a start has replayed from the log (S9).

The log does not tell surely which record of the engine a replayed one replaces. So a worker reads that record, while the node
already serves. The work follows the size of the memtable, and not that of the engine. A slot is ready when its rows are done.

Invariant: no flush begins meanwhile, because it would replace the records that are still to be read.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterator, Mapping
from functools import partial
from itertools import chain, compress, islice, repeat, starmap
from typing import NamedTuple

from xxhash import xxh3_64_digest, xxh3_64_intdigest

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.collections.head import has_pages
from ringwise.core.data.keys import BUCKET_BYTES, HINTS, is_memory_row, key_of, storage_key
from ringwise.core.data.merging.lifetime import lifetime
from ringwise.core.data.record import CHECKSUM_BYTES, COUNT_AT, FORM_AT, PLAIN
from ringwise.core.local import counts
from ringwise.core.local.counts import PLAIN_KEY, SIZE_AT
from ringwise.core.repair.merkle_tree import HASH_SHIFT, term
from ringwise.storage.engine import Engine, Worker, read_each
from ringwise.storage.memtable.cold_reads import checked
from ringwise.storage.summaries.bucket import SlotSummary
from ringwise.storage.summaries.summaries import Summaries, Tables
from ringwise.storage.walks.walk import Table

JOB_ROWS = 1_024  # the event loop takes their result in about a millisecond
JOBS_MAX = 2  # one reads, without the interpreter lock, while the other compares
READ_KEYS = 256

_PLAIN = bytes([PLAIN])


class _Result(NamedTuple):
    changes: dict[tuple[int, bytes], SlotSummary]  # by slot and bucket
    expiry_entries: list[tuple[bytes, int]]
    damaged: set[int]  # the slots with a damaged record
    paged: dict[bytes, int]  # the slot of each row that replaces a paged collection


class ReplayedRows:
    def __init__(
        self, summaries: Summaries, engine: Engine, worker: Worker, replayed: Tables, unfinished: Mapping[bytes, bytes]
    ) -> None:
        """Queues the `replayed` rows, and marks their slots as not ready.

        `unfinished` has, by row key, the records that the stored summaries count but the engine may not return (S6).
        """
        self._summaries = summaries
        self._engine = engine
        self._worker = worker
        self._unfinished = unfinished
        self._is_empty = engine.empty()
        self._left = deque((slot, replayed[slot].copy()) for slot in compress(range(ALL_SLOTS), replayed))
        self._jobs: list[list[int]] = []  # the slots of each running job
        ready = summaries.tree.ready
        ready[:] = summaries.unknown.translate(b"\1" + bytes(255))
        for slot, table in self._left:
            ready[slot] = 0
            for row_key in table if summaries.expired.count else ():
                summaries.expired.note(slot, row_key, None)

    @property
    def is_done(self) -> bool:
        return not (self._left or self._jobs)

    def give_up(self) -> None:
        """Stops the work, because a flush cannot wait any longer. The scrub will rebuild the summaries of the remaining slots."""
        for slot in (*chain(*self._jobs), *(slot for slot, _ in self._left)):
            self._summaries.doubt(slot)
        self._left.clear()
        self._jobs = []
        self._unfinished = {}

    def submit(self) -> None:
        """Gives the next replayed rows to workers for comparison with the stored records, until JOBS_MAX jobs are running."""
        while self._left and len(self._jobs) < JOBS_MAX:
            tables: list[tuple[int, Table]] = []
            room = JOB_ROWS
            while self._left and room:
                slot, table = self._left[0]
                if len(table) > room:
                    table = dict(table.popitem() for _ in range(room))
                else:
                    self._left.popleft()
                tables.append((slot, table))
                room -= len(table)
            self._jobs.append([slot for slot, _ in tables])
            self._worker.submit(partial(self._compare, tables), partial(self._apply, self._jobs[-1]))

    def _compare(self, tables: list[tuple[int, Table]]) -> _Result:
        """Reads the records that the replayed ones replace, in a worker, and returns the changes for the summaries."""
        # hot path: for plain values, `term`, `SlotSummary.of` and `counts.pack` are written out.
        result = _Result({}, [], set(), {})
        hashed = xxh3_64_intdigest
        groups: dict[tuple[int, bytes], list[tuple[bytes, bytes]]] = defaultdict(list)
        for slot, table in tables:
            for row in table.items():
                groups[slot, row[0][:BUCKET_BYTES]].append(row)
        groups = {name: rows for name, rows in groups.items() if name[1] != HINTS.prefix}
        stored = self._stored([(slot, row_key) for (slot, _), rows in groups.items() for row_key, _ in rows])
        for (slot, prefix), rows in groups.items():
            leaves = root = counted = 0
            for (row_key, record), before in zip(rows, stored, strict=False):
                if record[FORM_AT:COUNT_AT] == _PLAIN and before == b"":
                    terms = hashed(row_key + record[:CHECKSUM_BYTES])
                    counted += (len(row_key) + len(record) << SIZE_AT) + PLAIN_KEY
                elif (
                    before
                    and record[FORM_AT:COUNT_AT] == _PLAIN == before[FORM_AT:COUNT_AT]
                    and xxh3_64_digest(before[FORM_AT:]) == before[:CHECKSUM_BYTES]
                ):
                    terms = hashed(row_key + record[:CHECKSUM_BYTES]) ^ hashed(row_key + before[:CHECKSUM_BYTES])
                    counted += len(record) - len(before) << SIZE_AT
                elif (intact := checked(before)) is None:
                    result.damaged.add(slot)
                    continue
                else:
                    if has_pages(intact):
                        result.paged[row_key] = slot
                    life = lifetime(record)
                    life_before = lifetime(intact)
                    terms = term(row_key, record[:CHECKSUM_BYTES]) ^ term(row_key, intact[:CHECKSUM_BYTES])
                    counted += counts.pack(row_key, record, life) - counts.pack(row_key, intact, life_before)
                    if self._summaries.expiry_index.needs_entry(life, life_before.due_ms):
                        result.expiry_entries.append((row_key, life.look_ms))
                leaves ^= terms << 64 * (hashed(key_of(row_key)) >> HASH_SHIFT)
                root ^= terms
            is_hashed = not is_memory_row(prefix)
            result.changes[slot, prefix] = SlotSummary(leaves * is_hashed, root * is_hashed, counted)
        return result

    def _stored(self, rows: list[tuple[int, bytes]]) -> Iterator[bytes | None]:
        """Returns the record that the stored summaries count for each row: b"" if it was absent, and None if it is unreadable."""
        stored: Iterator[bytes | None] = repeat(b"")
        if not self._is_empty:
            stored = read_each(self._engine, list(starmap(storage_key, rows)), READ_KEYS)
        return map(self._unfinished.get, [row_key for _, row_key in rows], stored)

    def _apply(self, slots: list[int], result: _Result | BaseException) -> None:
        if isinstance(result, BaseException):
            raise result  # a bug: `_compare` raises nothing
        if not self._jobs:  # given up
            return
        summaries = self._summaries
        self._jobs.remove(slots)
        summaries.paged |= result.paged
        for (slot, prefix), change in result.changes.items():
            summaries.add(slot, prefix, change)
        for row_key, due_ms in result.expiry_entries:
            summaries.expiry_index.add(row_key, due_ms)
        for slot in result.damaged:
            summaries.doubt(slot)
        unfinished = {*chain(*self._jobs), *(slot for slot, _ in islice(self._left, 1))}
        for slot in slots:
            summaries.tree.ready[slot] = not (summaries.unknown[slot] or slot in unfinished)
        if self.is_done:
            self._unfinished = {}
        self.submit()
