"""Finds the records that tombstone collection has to look at, without a search (V8).

    entries of the index that are due ─▶ their records, from memory or a worker ─▶ the collector's judgement
                                                                                └▶ into the index again, if they are still there

The index keeps a dead record until it is gone, because a round of the collection may fail, and this node may be the first owner
later. The longer a record has been dead, the less often it is looked at. An expired one that stays is noted (expired.py).
While a member is away, a dead record is parked (expiry_index.py). One that may still be reclaimed (V12) is also tried again,
with pauses that have no limit.

A record is *dead* if its key is deleted or expired.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import starmap
from typing import TypeAlias

from msgspec import Struct

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import BUCKET_BYTES, key_of, storage_key
from ringwise.core.data.merging.lifetime import NEVER, lifetime
from ringwise.core.data.merging.reading import is_dead
from ringwise.core.data.merging.versions import max_stamp
from ringwise.core.data.record import CHECKSUM_BYTES, is_simple
from ringwise.core.hybrid_clock import wall_of
from ringwise.core.local import counts
from ringwise.core.local.interface import DueCallback, DueQuestion, Remains
from ringwise.core.operations.internal_keys import is_internal_key
from ringwise.storage.engine import Engine, Worker, read_each
from ringwise.storage.memtable.cold_reads import checked
from ringwise.storage.summaries.remains import remains_of
from ringwise.storage.summaries.summaries import Summaries

READ_KEYS = 256  # in one call of the engine, after which the worker waits for the interpreter lock
SHORT_BYTES = 4_096
PAUSES_MAX = 30  # times the usual one
_NO_SLOTS = bytes(ALL_SLOTS)
OVERDUE_PAUSES = 3  # After so many pauses an expired key is noted, whatever holds up its collection.

Peek: TypeAlias = Callable[[Sequence[int], Sequence[bytes]], list[bytes | None]]
Found: TypeAlias = tuple[int, bytes, bytes]  # slot, row key and record


class Verdict(Struct, gc=False):
    """What tombstone collection has found out about one record."""

    slot: int
    row_key: bytes
    due_ms: int
    checksum: bytes
    is_accepted: bool = False
    noted_size: int | None = None  # the size for the note of an expired key; None if it needs no note
    remains: Remains | None = None
    is_parked: bool = False
    may_be_reclaimed: bool = False


class DueRecords:
    def __init__(
        self, summaries: Summaries, engine: Engine, worker: Worker, peek: Peek, flushes: Callable[[], int]
    ) -> None:
        self._summaries = summaries
        self._engine = engine
        self._worker = worker
        self._peek = peek
        self._flushes = flushes
        self._index = summaries.expiry_index  # The present question takes its entries from this one.

    def find(self, question: DueQuestion, then: DueCallback) -> None:
        """Takes the next due entries from the expiry index, and judges their records. Only one call may be under way.

        `then` gets the (row key, checksum) pairs to collect, the number of entries taken, and the due time of the next entry.
        Once all members are back, calls alternate between the parked entries and the others.
        """
        expiry_index = self._summaries.expiry_index
        parked = self._summaries.parked
        expiry_index.is_parking = question.on_dead is not None or parked.first_ms <= question.until_ms
        self._index = (
            parked if self._index is expiry_index and self._parked_ms(question) <= question.until_ms else expiry_index
        )
        self._index.take(question.until_ms, question.limit, partial(self._look_up, question, then))

    def _parked_ms(self, question: DueQuestion) -> int:
        return NEVER if question.on_dead else self._summaries.parked.first_ms

    def read_remains(self, row_keys: Sequence[bytes], until_ms: int, then: Callable[[], None]) -> None:
        self._summaries.settle_rows(row_keys)
        self._judge_all(DueQuestion(until_ms, len(row_keys), _NO_SLOTS, bool, 0), row_keys, lambda _: then())

    def _look_up(self, question: DueQuestion, then: DueCallback, taken: list[bytes]) -> None:
        summaries = self._summaries
        known = self._summaries.remains
        summaries.settle_rows(taken)  # or the index would compare the next change with a state before this one
        gone = known.take_gone(taken)
        row_keys = [
            row_key
            for row_key in dict.fromkeys(taken)
            if row_key not in gone and row_key[:BUCKET_BYTES] in summaries.buckets
        ]
        self._judge_all(question, row_keys, partial(self._answer, question, then, len(taken), self._flushes()))

    def _judge_all(
        self, question: DueQuestion, row_keys: Sequence[bytes], then: Callable[[list[Verdict]], None]
    ) -> None:
        """Decides for each of these rows whether its record can be collected, and calls `then` with the verdicts.

        A worker reads the records that memory lacks. The summaries must include the rows' latest writes. Enough of each dead
        record is remembered to save a second read (remains.py).
        """
        slots = list(map(slot_of_row, row_keys))
        known = self._summaries.remains
        verdicts: list[Verdict] = []
        cold: list[tuple[int, bytes]] = []
        collections: list[Found] = []
        for slot, row_key, record in zip(slots, row_keys, self._peek(slots, row_keys), strict=True):
            remains = None if question.on_dead else known.by_row.get(row_key)
            if (record := remains.record if remains else record) is None:
                cold.append((slot, row_key))
            elif record and not is_simple(record):  # a collection may take a hundred times as long as a value
                collections.append((slot, row_key, record))
            elif record:
                verdicts.append(self._judge(question, slot, row_key, record))
        # Of a key whose pages are lost, the engine may have an older record (S10).
        unwritten = (
            set() if self._engine.pages.lost else {row_key for row_key in row_keys if row_key not in known.by_row}
        )
        known.reading.append(unwritten)

        def done(read: tuple[list[Verdict], list[Found]] | BaseException) -> None:
            if isinstance(read, BaseException):
                raise read  # a bug: `_read` raises nothing
            verdicts.extend(read[0])
            verdicts.extend(
                [self._judge(question, slot, row_key, checked(record)) for slot, row_key, record in read[1]]
            )
            self._summaries.settle_rows(())
            known.reading = [each for each in known.reading if each is not unwritten]
            known.add([(each.row_key, each.remains) for each in verdicts if each.remains and each.row_key in unwritten])
            then(verdicts)

        if cold or collections:
            keys = list(starmap(storage_key, cold))
            self._worker.submit(partial(self._read, question, cold, keys, collections), done)
        else:
            done(([], []))

    def _read(
        self, question: DueQuestion, rows: list[tuple[int, bytes]], keys: list[bytes], collections: list[Found]
    ) -> tuple[list[Verdict], list[Found]]:
        """Reads the `rows` in a worker, and returns the verdicts on them and on the already loaded `collections`.

        Short records are returned unjudged instead, because a worker that judged them would contend for the interpreter lock.
        """
        verdicts = []
        short = []
        for (slot, row_key), record in zip(rows, read_each(self._engine, keys, READ_KEYS), strict=True):
            if record and len(record) <= SHORT_BYTES and is_simple(record):
                short.append((slot, row_key, record))
            else:
                verdicts.append(self._judge(question, slot, row_key, checked(record)))
        return verdicts + [self._judge(question, *each) for each in collections], short

    def _judge(self, question: DueQuestion, slot: int, row_key: bytes, record: bytes | None) -> Verdict:
        if record is None:  # damaged: it is looked at again, when the scrub or a client has had it repaired (S4)
            return Verdict(slot, row_key, 0, b"")
        life = lifetime(record)
        until_ms = question.until_ms
        due_ms = life.due_ms
        has_expired = 0 < life.ends_ms <= until_ms
        is_due = due_ms <= until_ms and question.wanted[slot] and row_key[:BUCKET_BYTES] in self._summaries.live
        stays = question.is_held_up or life.lingers or life.ends_ms < until_ms - OVERDUE_PAUSES * question.pause_ms
        verdict = Verdict(slot, row_key, due_ms if has_expired else life.look_ms, record[:CHECKSUM_BYTES])
        if has_expired and stays:
            known = self._summaries.remains.by_row.get(row_key)
            counted = known.counted if known and known.record is record else counts.pack(row_key, record, life)
            verdict.noted_size = counted >> counts.SIZE_AT
        if question.on_dead and (dead_ms := max(due_ms, life.ends_ms)) <= until_ms:
            if is_due and _is_dead(record, until_ms):
                question.on_dead(row_key, record)
            is_recent = dead_ms > until_ms - PAUSES_MAX * question.pause_ms
            verdict.may_be_reclaimed = has_expired or bool(is_internal_key(key_of(row_key)))
            verdict.is_parked = not (is_recent and verdict.may_be_reclaimed)
            verdict.due_ms = dead_ms or wall_of(max_stamp(record))
            return verdict
        verdict.remains = remains_of(slot, row_key, record, life, until_ms) if due_ms <= until_ms else None
        verdict.is_accepted = bool(is_due) and (verdict.remains is not None or question.accepts(record))
        return verdict

    def _note_expired(self, verdicts: list[Verdict], is_flushed: bool) -> list[tuple[bytes, int]]:
        """Updates the notes of the expired keys whose records stay (expired.py), from the verdicts on records that have not
        changed.

        Returns (row key, 0) for each expired record that the caller has to check again, because it may have changed unseen.
        That is so if the record is not in memory, and a flush has ended since its read (`is_flushed`).
        """
        summaries = self._summaries
        if not summaries.expired.count:
            verdicts = [each for each in verdicts if each.noted_size]
        slots = [each.slot for each in verdicts]
        row_keys = [each.row_key for each in verdicts]
        summaries.settle_rows(row_keys)
        again = []
        for each, record in zip(verdicts, self._peek(slots, row_keys), strict=True):
            if record is None and is_flushed:
                again += [(each.row_key, 0)] * bool(each.noted_size)
            elif record is None or record[:CHECKSUM_BYTES] == each.checksum:
                is_counted = summaries.bucket_of(each.row_key[:BUCKET_BYTES]) is not None
                summaries.expired.note(each.slot, each.row_key, each.noted_size if is_counted else None)
        return again

    def _answer(
        self, question: DueQuestion, then: DueCallback, looked: int, flushes: int, verdicts: list[Verdict]
    ) -> None:
        now_ms = question.until_ms
        pause_ms = question.pause_ms
        expiry_index = self._summaries.expiry_index

        def next_look_ms(due_ms: int) -> int:
            if due_ms > now_ms:
                return due_ms
            # Removed members have no due time of their own.
            return now_ms + (min(max(pause_ms, (now_ms - due_ms) // 2), PAUSES_MAX * pause_ms) if due_ms else pause_ms)

        again = self._note_expired(verdicts, flushes != self._flushes())
        if any(each.noted_size for each in verdicts):
            self._summaries.expired.latest_ms = max(self._summaries.expired.latest_ms, now_ms)
        for each in verdicts:
            if each.is_parked:
                self._summaries.parked.park(each.row_key, each.due_ms)
                if each.may_be_reclaimed:
                    again.append((each.row_key, 2 * now_ms - each.due_ms))
            elif each.due_ms < NEVER:
                again.append((each.row_key, each.due_ms))
        self._index.drop_taken()
        for row_key, due_ms in again:
            expiry_index.add(row_key, next_look_ms(due_ms))
        next_ms = min(expiry_index.first_ms, self._parked_ms(question))
        then([(each.row_key, each.checksum) for each in verdicts if each.is_accepted], looked, next_ms)


def _is_dead(record: bytes, wall_ms: int) -> bool:
    try:
        return is_dead(record, wall_ms)
    except PageUnreadable:  # S4: the store has noted the damage, and other owners will send the record.
        return False
