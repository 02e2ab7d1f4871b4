"""Finds the records that tombstone collection has to look at, without a search (V8).

    entries of the index that are due ─▶ their records, from memory or a worker ─▶ the collector's judgement
                                                                                └▶ into the index again, if they are still there

The index keeps a dead record until it is gone, because a round of the collection may fail, and this node may be the first owner
later. The longer a record has been dead, the less often it is looked at.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeAlias

from ringwise.core.cluster.ring import slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES, storage_key
from ringwise.core.data.lifetime import NEVER, lifetime
from ringwise.core.data.record import CHECKSUM_BYTES, FORM_AT, ROWS
from ringwise.core.replica.store_interface import DueCallback, DueQuestion
from ringwise.storage.cold_reads import checked
from ringwise.storage.engine import Engine, Worker, read_each
from ringwise.storage.summaries.summaries import Summaries

PAUSES_MAX = 30  # times the usual one

Peek: TypeAlias = Callable[[Sequence[int], Sequence[bytes]], list[bytes | None]]
Verdict: TypeAlias = tuple[bytes, int, bytes]  # row key, due time, and the checksum if the record is accepted


class DueRecords:
    """Answers one question at a time."""

    def __init__(self, summaries: Summaries, engine: Engine, worker: Worker, peek: Peek) -> None:
        self._summaries = summaries
        self._engine = engine
        self._worker = worker
        self._peek = peek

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
        done = partial(self._answer, question, then, len(taken), verdicts)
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
            return rkey, 0, b""
        due_ms = lifetime(record).due_ms
        is_due = due_ms <= question.until_ms and question.wanted[slot] and rkey[:BUCKET_BYTES] in self._summaries.live
        return rkey, due_ms, record[:CHECKSUM_BYTES] if is_due and question.accepts(record) else b""

    def _answer(
        self,
        question: DueQuestion,
        then: DueCallback,
        looked: int,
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

        deaths.drop_taken((rkey, next_look_ms(due_ms)) for rkey, due_ms, _ in verdicts if due_ms < NEVER)
        then([(rkey, checksum) for rkey, _, checksum in verdicts if checksum], looked, deaths.first_ms)
