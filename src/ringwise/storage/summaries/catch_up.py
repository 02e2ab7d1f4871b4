"""Brings the stored summaries up to date with the records that a start has replayed from the log (S9).

The log does not tell surely which record of the engine a replayed one replaces. So a worker reads that record, while the node
already serves. The work follows the size of the memtable, and not that of the engine. A slot is ready when its rows are done.

Invariant: no flush begins meanwhile, because it would replace the records that are still to be read.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from functools import partial
from itertools import compress
from typing import NamedTuple

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.keys import BUCKET_BYTES, HINTS, storage_key
from ringwise.core.data.lifetime import lifetime
from ringwise.core.data.record import CHECKSUM_BYTES
from ringwise.core.replica import counts
from ringwise.core.replica.merkle_tree import term
from ringwise.storage.cold_reads import checked
from ringwise.storage.engine import Engine, Worker, read_each
from ringwise.storage.summaries.bucket import SlotSummary
from ringwise.storage.summaries.summaries import Summaries, Tables

JOB_ROWS = 1_024  # the event loop takes their result in about a millisecond
READ_KEYS = 128


class _Result(NamedTuple):
    changes: dict[tuple[int, bytes], SlotSummary]  # by slot and bucket
    deaths: list[tuple[bytes, int]]
    damaged: set[int]  # slots


class ReplayedRows:
    """The catch-up of one start."""

    def __init__(
        self, summaries: Summaries, engine: Engine, worker: Worker, replayed: Tables, unfinished: Mapping[bytes, bytes]
    ) -> None:
        """`unfinished`: by row key, the records that the summaries have, although the engine may lack them (S6)."""
        self._summaries = summaries
        self._engine = engine
        self._worker = worker
        self._unfinished = unfinished
        self._is_empty = engine.empty()
        self._left = deque((slot, replayed[slot].copy()) for slot in compress(range(ALL_SLOTS), replayed))
        self._job: list[int] = []  # its slots
        ready = summaries.tree.ready
        ready[:] = summaries.unknown.translate(b"\1" + bytes(255))
        for slot, _ in self._left:
            ready[slot] = 0

    @property
    def is_done(self) -> bool:
        return not (self._left or self._job)

    def give_up(self) -> None:
        """A flush cannot wait any longer. The scrub makes the remaining slots anew."""
        for slot in (*self._job, *(slot for slot, _ in self._left)):
            self._summaries.doubt(slot)
        self._left.clear()
        self._job = []
        self._unfinished = {}

    def submit(self) -> None:
        """Gives the next rows to a worker, unless it has some."""
        if self._job or not self._left:
            return
        rows: list[tuple[int, bytes, bytes]] = []
        while self._left and len(rows) < JOB_ROWS:
            slot, table = self._left[0]
            self._job.append(slot)
            rows += [(slot, *table.popitem()) for _ in range(min(len(table), JOB_ROWS - len(rows)))]
            if not table:
                self._left.popleft()
        self._worker.submit(partial(self._compare, rows), self._apply)

    def _compare(self, rows: list[tuple[int, bytes, bytes]]) -> _Result:
        """In a worker."""
        result = _Result({}, [], set())
        rows = [row for row in rows if not row[1].startswith(HINTS.prefix)]
        keys = [] if self._is_empty else [storage_key(slot, rkey) for slot, rkey, _ in rows]
        stored = read_each(self._engine, keys, READ_KEYS)
        for slot, rkey, record in rows:
            before = self._unfinished.get(rkey, next(stored, b""))
            if before is None or (before and (before := checked(before)) is None):
                result.damaged.add(slot)
                continue
            life, life_before = lifetime(record), lifetime(before)
            terms = term(rkey, record[:CHECKSUM_BYTES]) ^ term(rkey, before[:CHECKSUM_BYTES])
            change = SlotSummary.of(rkey, terms, counts.pack(record, life) - counts.pack(before, life_before))
            name = slot, rkey[:BUCKET_BYTES]
            result.changes[name] = result.changes[name].plus(change) if name in result.changes else change
            if life.due_ms < life_before.due_ms:
                result.deaths.append((rkey, life.due_ms))
        return result

    def _apply(self, result: _Result | BaseException) -> None:
        if isinstance(result, BaseException):
            raise result  # a bug: `_compare` raises nothing
        if not self._job:  # given up
            return
        summaries, slots, self._job = self._summaries, self._job, []
        for (slot, prefix), change in result.changes.items():
            summaries.add(slot, prefix, change)
        for rkey, due_ms in result.deaths:
            summaries.deaths.add(rkey, due_ms)
        for slot in result.damaged:
            summaries.doubt(slot)
        for slot in slots:
            summaries.tree.ready[slot] = not (summaries.unknown[slot] or (self._left and self._left[0][0] == slot))
        if not self._left:
            self._unfinished = {}
        self.submit()
