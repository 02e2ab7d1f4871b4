"""Finds the records that tombstone collection has to look at, without a search (V8).

    entries of the index that are due ─▶ their records, from memory or a worker ─▶ the collector's judgement
                                                                                └▶ into the index again, if they are still there

The index keeps a dead record until it is gone, because a round of the collection may fail, and this node may be the first owner
later. The longer a record has been dead, the less often it is looked at. An expired one that stays gets a mark (expired.py).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import NamedTuple, TypeAlias

from ringwise.core.cluster.ring import slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES, storage_key
from ringwise.core.data.merging.lifetime import NEVER, lifetime
from ringwise.core.data.record import CHECKSUM_BYTES, FORM_AT, ROWS
from ringwise.core.replica.store_interface import DueCallback, DueQuestion
from ringwise.storage.engine import Engine, Worker, read_each
from ringwise.storage.memtable.cold_reads import checked
from ringwise.storage.summaries.summaries import Summaries

PAUSES_MAX = 30  # times the usual one
OVERDUE_PAUSES = 3  # then an expired key is marked, whatever holds up its collection

Peek: TypeAlias = Callable[[Sequence[int], Sequence[bytes]], list[bytes | None]]


class Verdict(NamedTuple):
    slot: int
    rkey: bytes
    due_ms: int
    checksum: bytes
    is_accepted: bool = False
    needs_mark: bool = False


class DueRecords:
    """Answers one question at a time."""

    def __init__(
        self, summaries: Summaries, engine: Engine, worker: Worker, peek: Peek, flushes: Callable[[], int]
    ) -> None:
        self._summaries = summaries
        self._engine = engine
        self._worker = worker
        self._peek = peek
        self._flushes = flushes

    def find(self, question: DueQuestion, then: DueCallback) -> None:
        self._summaries.deaths.take(question.until_ms, question.limit, partial(self._look_up, question, then))

    def _look_up(self, question: DueQuestion, then: DueCallback, taken: list[bytes]) -> None:
        summaries = self._summaries
        rkeys = [rkey for rkey in dict.fromkeys(taken) if rkey[:BUCKET_BYTES] in summaries.buckets]
        summaries.settle_rows(rkeys)  # or the index would compare the next change with a state before this one
        slots = list(map(slot_of_row, rkeys))
        verdicts: list[Verdict] = []
        cold: list[tuple[int, bytes]] = []
        collections: list[tuple[int, bytes, bytes]] = []
        for slot, rkey, record in zip(slots, rkeys, self._peek(slots, rkeys), strict=True):
            if record is None:
                cold.append((slot, rkey))
            elif record and record[FORM_AT] >= ROWS:  # a collection may take a hundred times as long as a value
                collections.append((slot, rkey, record))
            elif record:
                verdicts.append(self._judge(question, slot, rkey, record))
        done = partial(self._answer, question, then, len(taken), self._flushes(), verdicts)
        if cold or collections:
            self._worker.submit(partial(self._read, question, cold, collections), done)
        else:
            done([])

    def _read(
        self, question: DueQuestion, rows: list[tuple[int, bytes]], found: list[tuple[int, bytes, bytes]]
    ) -> list[Verdict]:
        records = map(checked, read_each(self._engine, [storage_key(*row) for row in rows]))
        verdicts = [self._judge(question, *row, record) for row, record in zip(rows, records, strict=True)]
        return verdicts + [self._judge(question, *each) for each in found]

    def _judge(self, question: DueQuestion, slot: int, rkey: bytes, record: bytes | None) -> Verdict:
        if record is None:  # damaged: it is looked at again, when the scrub or a client has had it repaired (S4)
            return Verdict(slot, rkey, 0, b"")
        life, until_ms = lifetime(record), question.until_ms
        due_ms, has_expired = life.due_ms, 0 < life.ends_ms <= until_ms
        is_due = due_ms <= until_ms and question.wanted[slot] and rkey[:BUCKET_BYTES] in self._summaries.live
        stays = question.is_held_up or life.lingers or life.ends_ms < until_ms - OVERDUE_PAUSES * question.pause_ms
        is_accepted = bool(is_due) and question.accepts(record)
        next_ms = due_ms if has_expired else life.look_ms
        return Verdict(slot, rkey, next_ms, record[:CHECKSUM_BYTES], is_accepted, has_expired and stays)

    def _mark(self, verdicts: list[Verdict], is_flushed: bool) -> list[tuple[bytes, int]]:
        """Marks the records that are still the same. Returns (row key, due time) of those that a flush may have changed."""
        summaries = self._summaries
        if not summaries.expired.count:
            verdicts = [each for each in verdicts if each.needs_mark]
        slots, rkeys = [each.slot for each in verdicts], [each.rkey for each in verdicts]
        summaries.settle_rows(rkeys)
        again = []
        for each, record in zip(verdicts, self._peek(slots, rkeys), strict=True):
            if record is None and is_flushed:
                again += [(each.rkey, 0)] * each.needs_mark
            elif record is None or record[:CHECKSUM_BYTES] == each.checksum:
                is_counted = summaries.bucket_of(each.rkey[:BUCKET_BYTES]) is not None
                summaries.expired.mark(each.slot, each.rkey, each.needs_mark and is_counted)
        return again

    def _answer(
        self,
        question: DueQuestion,
        then: DueCallback,
        looked: int,
        flushes: int,
        verdicts: list[Verdict],
        read: list[Verdict] | BaseException,
    ) -> None:
        if isinstance(read, BaseException):
            raise read  # a bug: `_read` raises nothing
        verdicts += read
        now_ms, pause_ms, deaths = question.until_ms, question.pause_ms, self._summaries.deaths

        def next_look_ms(due_ms: int) -> int:
            if due_ms > now_ms:
                return due_ms
            # Removed members have no due time of their own.
            return now_ms + (min(max(pause_ms, (now_ms - due_ms) // 2), PAUSES_MAX * pause_ms) if due_ms else pause_ms)

        again = self._mark(verdicts, flushes != self._flushes())
        again += [(each.rkey, each.due_ms) for each in verdicts if each.due_ms < NEVER]
        deaths.drop_taken((rkey, next_look_ms(due_ms)) for rkey, due_ms in again)
        then([(each.rkey, each.checksum) for each in verdicts if each.is_accepted], looked, deaths.first_ms)
