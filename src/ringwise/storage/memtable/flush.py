"""Writes a full memtable to the engine (a flush), and then moves it to the cache, in slices of the event loop (S5).

    PREPARING  the pages of large collections (pages/)      on the loop, a collection at a time;
                                                            a worker takes large changes
    WRITING    sorted by storage key, into SSTables         on the loop, a few records at a time;
                                                            a worker encodes large records
               with the ingested rows (storage/bulk/),
               then the summaries (summaries/rows.py)
    FINISHING  the engine syncs the SSTables, and takes     in a worker
               them in with the log offset, in one step;
               if syncs are slow, WRITING begins again
    MOVING     from the frozen memtable into the cache      on the loop, a few records at a time

Meanwhile, each record is always in the frozen memtable or, once its slot has moved, in the cache or the engine. A slot moves as a
whole, and its records replace older ones in the cache. Slots with records of another owner (R5) pass it by, so that they do
not push out what clients read. A flush that fails can be tried again, even if the engine has kept its rows.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from functools import partial
from heapq import merge
from itertools import compress, islice
from operator import itemgetter
from typing import Any

from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import storage_key
from ringwise.core.data.merging.versions import max_stamp
from ringwise.core.data.plain_records import are_plain, greatest_stamp
from ringwise.core.data.record import Indexed
from ringwise.core.data.row_batch import merged_runs
from ringwise.storage.engine import Engine, FlushWriter, Pairs, Worker
from ringwise.storage.errors import FlushFailed, ReadFailed
from ringwise.storage.memtable.cache import RecordCache
from ringwise.storage.memtable.frozen import FrozenMemtable
from ringwise.storage.pages.flush import PageFlush

RUN_RECORDS = 64  # Each takes 2 to 10 µs, so a slice of a millisecond ends in time on a slow processor, too.
RUN_BYTES = 256 * 1024  # of large records there are fewer
SORTED_AT_ONCE = 1024  # records of a slot: under a millisecond
ENCODED_ON_LOOP = 64 * 1024  # bytes: a millisecond or two; larger collections go to the worker

_record_in = itemgetter(1)


class Flush:
    def __init__(
        self,
        frozen: FrozenMemtable,
        pages: PageFlush,
        engine: Engine,
        worker: Worker,
        cache: RecordCache,
        on_flushed: Callable[[BaseException | None], None],
    ) -> None:
        """`on_flushed` gets None once the engine has the records, or gets the error if the flush fails."""
        self._tables = frozen.tables
        self._ingested = frozen.ingested
        self.emptied: list[dict[bytes, bytes]] = []  # the empty tables, once the flush is complete
        self._summaries = frozen.summaries
        self._pages = pages
        self._log_offset = frozen.log_offset
        self._stamp = max(engine.stamp, frozen.ingested.stamp)
        self._worker = worker
        self._cache = cache
        self.uncached = frozen.uncached
        self._on_flushed = on_flushed
        self._engine = engine
        self._writer: FlushWriter | None = None
        self._result: Any = None  # the result of the worker's last job
        self._paused_steps: Iterator[None] | None = None  # the steps that wait for the worker's job
        self.retry()

    def retry(self, writer: FlushWriter | None = None) -> None:
        """Begins the flush from the start: after a failure, or with a `writer` that replaces the first writer."""
        self.failed = False
        self._writing = True
        self._steps: Iterator[None] | None = self._write(writer)  # None while there is nothing to do on the loop

    def step(self) -> bool:
        """Does the next short step of the flush. Returns False if the event loop has nothing more to do for it at the moment."""
        steps = self._steps
        if steps is None:
            return False
        try:
            for _ in steps:
                return True
        except (OSError, FlushFailed, ReadFailed, PageUnreadable) as error:
            self._fail(error)
            return False
        if self._steps is steps:  # the worker may have finished within the last step
            self._steps = None
        return self._steps is not None

    @property
    def is_complete(self) -> bool:
        return not self._tables

    def abort(self) -> None:
        """Stops the flush, and removes its files. It does nothing once the worker has begun to finish the flush."""
        if self._writing:
            self._writing = False
            self._steps = None
            self._remove_files()

    def _fail(self, error: BaseException) -> None:
        self._steps = None
        self.failed = True
        self._remove_files()
        self._on_flushed(error)

    def _remove_files(self) -> None:
        if self._writer is not None:
            self._writer.abort()
            self._writer = None

    def _write(self, writer: FlushWriter | None) -> Iterator[None]:
        yield from self._pages.prepare_small_changes()
        if not self._pages.is_prepared:
            yield from self._in_worker(self._pages.prepare)
        self._writer = writer = writer or self._engine.flush()
        for pairs in self._pages.merged_with(merged_runs(self._runs(), self._ingested.runs())):
            yield from self._add(writer, pairs)
        if pairs := self._pages.free_list_rows():
            writer.add(pairs)
        for pairs in self._summaries():
            writer.add(pairs)
            yield
        self._writing = False
        self._worker.submit(partial(self._finish, writer), self._finished)

    def _finish(self, writer: FlushWriter) -> FlushWriter | None:
        """Commits the flush in a worker. If the writer asks to be replaced, it commits nothing, and returns the new writer."""
        replacement = writer.replacement()
        if replacement is None:
            writer.finish(self._log_offset, self._stamp)
        return replacement

    def _runs(self) -> Iterator[Pairs]:
        for pairs in sorted_runs((slot, self._tables[slot]) for slot in _used_slots(self._tables)):
            self._stamp = max(self._stamp, _greatest_stamp(pairs))
            yield pairs

    def _add(self, writer: FlushWriter, pairs: Pairs) -> Iterator[None]:
        records = list(map(_record_in, pairs))
        if set(map(type, records)) == {bytes} and sum(map(len, records)) < RUN_BYTES:
            writer.add(pairs)
            yield
            return
        run: Pairs = []
        size = 0
        for key, record in pairs:
            if type(record) is not bytes and isinstance(record, Indexed):
                row = partial(self._pages.row_of, key, record)
                is_quick = record.encoded_size <= ENCODED_ON_LOOP or self._pages.has_prepared(key)
                record = row() if is_quick else (yield from self._in_worker(row))
            run.append((key, record))
            size += len(record)
            if size >= RUN_BYTES:
                writer.add(run)
                run = []
                size = 0
                yield
        if run:
            writer.add(run)
        yield

    def _in_worker[T](self, job: Callable[[], T]) -> Generator[None, None, T]:
        """Pauses the steps of the flush while a worker runs the job. Returns the job's result, or raises its exception."""
        self._paused_steps = self._steps
        self._steps = None
        self._worker.submit(job, self._job_done)
        yield
        result: T | BaseException = self._result
        self._result = None
        if isinstance(result, BaseException):
            raise result
        return result

    def _job_done(self, result: object) -> None:
        self._result = result
        if self._writing:
            self._steps = self._paused_steps
            self._paused_steps = None

    def _finished(self, outcome: FlushWriter | BaseException | None) -> None:
        if isinstance(outcome, BaseException):
            self._fail(outcome)
        elif outcome is not None:
            self._remove_files()
            self.retry(outcome)
        else:
            self._steps = self._move()
            self._on_flushed(None)

    def _move(self) -> Iterator[None]:
        """Moves the flushed records from the frozen memtable into the cache, and yields after each short step."""
        yield from self._pages.commit()
        yield from self._ingested.free()
        tables = self._tables
        moved = 0
        for slot in _used_slots(tables):
            records = iter((table := tables[slot]).items())
            move = self._cache.pass_by if slot in self.uncached else self._cache.insert_flushed
            for _ in range(0, len(table), RUN_RECORDS):
                if moved >= RUN_RECORDS:
                    moved = 0
                    yield
                move(slot, table if len(table) <= RUN_RECORDS else dict(islice(records, RUN_RECORDS)))
                moved += len(table)
            tables[slot] = {}
        yield
        self.emptied = tables.copy()
        tables.clear()


def _greatest_stamp(pairs: Pairs) -> int:
    # hot path: those of plain records are compared as bytes.
    records = list(map(_record_in, pairs))
    return greatest_stamp(records) if are_plain(records) else max(map(max_stamp, records))


def _used_slots(tables: list[dict[bytes, bytes]]) -> Iterator[int]:
    """Returns the slots whose tables are not empty. No Python code runs for the others, which may be nearly all."""
    return compress(range(len(tables)), tables)


def sorted_runs(tables: Iterable[tuple[int, dict[bytes, bytes]]]) -> Iterator[Pairs]:
    """Yields the rows of (slot, table) pairs as short ascending lists of (storage key, record). The slots must ascend.

    A list may be empty, which lets the caller pause during a long sort.
    """
    run: Pairs = []
    for slot, table in tables:
        if len(run) + len(table) > RUN_RECORDS:
            yield sorted(run)
            run = []
        if len(table) > RUN_RECORDS:
            yield from _runs_of_large_slot(slot, table)
        else:
            for row_key, record in table.items():
                run.append((storage_key(slot, row_key), record))
    yield sorted(run)


def _runs_of_large_slot(slot: int, table: dict[bytes, bytes]) -> Iterator[Pairs]:
    runs: list[Pairs] = []
    records = iter(table.items())
    while run := [(storage_key(slot, row_key), record) for row_key, record in islice(records, SORTED_AT_ONCE)]:
        runs.append(sorted(run))
        yield []
    sorted_records = merge(*runs)
    while pairs := list(islice(sorted_records, RUN_RECORDS)):
        yield pairs
