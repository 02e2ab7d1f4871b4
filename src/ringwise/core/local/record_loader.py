"""Loads records that are not in memory (B4), and replaces damaged ones (S4).

An operation on such a key waits here until the store has loaded the record, and then begins again. A record that cannot be
read, or whose checksum is wrong, is not absent: this node has lost it, and gets it from other owners. Any N - majority + 1 of
them have every write that a majority acknowledged, so that many must answer. If they do not, the operation fails, and the next
one tries again.

A client may have seen a write that only the lost record had. So after such a loss, the node issues its dots under a new
incarnation (V2).
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Sequence
from itertools import starmap, takewhile
from typing import TypeAlias, cast

from ringwise.core import turn_end
from ringwise.core.config import NodeConfig
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.keys import is_btree_row, split_storage_key
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.errors import Failure, Overloaded, RecordDamaged
from ringwise.core.fibers import wait, wait_for_each
from ringwise.core.local.interface import READS_AT_ONCE, Store
from ringwise.core.local.journal import Journal
from ringwise.core.local.page_loads import Job, PageLoads, Then
from ringwise.core.sink import NullSink
from ringwise.core.status_conditions import Conditions

LOADED_AT_ONCE = 250  # So many loads of one fiber are under way.

Operation: TypeAlias = tuple[Callable[[], None], Callable[[Failure], None]]  # begins it again, or refuses it


class LostRecord(NullSink):
    """A damaged record, and the operations that wait until other owners have sent it."""

    def __init__(self, loader: RecordLoader, slot: int, row_key: bytes) -> None:
        self._loader = loader
        self.slot = slot
        self.row_key = row_key
        self.waiting: list[Operation] = []

    def found(self, index: int, record: bytes) -> None:
        self._loader.restore(self, record)
        for again, _ in self.waiting:
            again()

    def failed(self, index: int, error: Failure) -> None:
        self._loader.give_up(self)
        for _, refuse in self.waiting:
            refuse(error)


class RecordLoader:
    """Loads records and pages from the disk for all protocols, and has damaged records fetched from the other owners."""

    def __init__(
        self,
        store: Store,
        dots: DotSource,
        config: NodeConfig,
        conditions: Conditions,
        rng: random.Random,
        journal: Journal,
        in_line: Callable[[bytes, Callable[[], None]], None],
    ) -> None:
        """Takes `in_line`, which resumes an operation on a row key in the order of that key (abandoned_writes.py)."""
        self._in_line = in_line
        self._store = store
        self._dots = dots
        self._config = config
        self._conditions = conditions
        self._rng = rng
        self._journal = journal
        self._pages = PageLoads(store.read_pages, READS_AT_ONCE)
        self._long_reads = PageLoads(store.compute, 1)
        self._lost: dict[bytes, LostRecord] = {}
        self.to_fetch: list[LostRecord] = []  # from other owners (`ReadCoordinator.fetch_lost`)
        self.damaged = 0  # records and lost ranges, in this run
        self._loss = 0  # the number of the last loss of a range
        self.last_load = 0  # the number of the last load that has begun
        self._loading: dict[int, bytes] = {}  # row keys of the loads under way by number, the oldest first

    def has_pending(self, upto: int) -> bool:
        """Returns whether a load is still under way whose number is at most `upto`. Loads are numbered as they begin."""
        return bool(self._loading) and next(iter(self._loading)) <= upto

    def rows(self, upto: int) -> Iterator[bytes]:
        """Returns the row keys of the unfinished loads whose numbers are at most `upto`. A load of pages is listed as b""."""
        return map(self._loading.__getitem__, takewhile(upto.__ge__, self._loading))

    def load(self, slot: int, row_key: bytes, again: Callable[[], None], refuse: Callable[[Failure], None]) -> None:
        """Calls `again` when the key's record is in memory. Calls `refuse` instead if too many loads wait, or a damaged record
        cannot be fetched. Calls for one key are answered in their order.
        """
        number = self.last_load = self.last_load + 1
        self._loading[number] = row_key

        def succeed() -> None:
            del self._loading[number]
            again()

        def fail(error: Failure) -> None:
            del self._loading[number]
            refuse(error)

        def loaded() -> None:
            if self._store.find(slot, row_key) is not None:
                self._in_line(row_key, go_on)
            else:
                self._fetch(slot, row_key, (succeed, fail))

        def go_on() -> None:
            if self._store.find(slot, row_key) is not None:
                succeed()
            else:  # The record has left memory while an earlier operation was held.
                del self._loading[number]
                self.load(slot, row_key, again, refuse)

        lost = self._lost.get(row_key)
        if lost is not None and len(lost.waiting) < self._config.cold_queue_max:
            lost.waiting.append((succeed, fail))  # B1: behind earlier operations
        elif lost is not None or not self._store.load(slot, row_key, loaded):
            fail(Overloaded("cold key", self._config.cold_queue_max))

    def wait_for(self, slot: int, row_key: bytes) -> None:
        """Suspends the present fiber until the key's record is in memory. Raises a Failure if it cannot be loaded."""
        wait(lambda then: self.load(slot, row_key, then, then))

    def record_of(self, slot: int, row_key: bytes) -> bytes:
        """Returns the present record of a key, and suspends the fiber if it has to be loaded. Raises a Failure if the load
        fails.
        """
        while (record := self._store.find(slot, row_key)) is None:
            self.wait_for(slot, row_key)
        return record

    def records_of(self, rows: Sequence[tuple[int, bytes]]) -> list[bytes]:
        """Returns the present record of each (slot, row key), and suspends the fiber if some have to be loaded.

        That works even if the cache is too small for all of them.
        """
        # hot path
        records = [*starmap(self._store.find, rows)]
        return self._load_all(rows, records) if None in records else cast("list[bytes]", records)

    def _load_all(self, rows: Sequence[tuple[int, bytes]], records: list[bytes | None]) -> list[bytes]:
        """Loads the `records` that are None. All keys are pinned meanwhile, so that no loaded record leaves the cache."""
        store = self._store

        def load(at: int, then: Callable[[bytes | Failure | None], None]) -> None:
            self.load(*rows[at], lambda: then(store.find(*rows[at])), then)

        try:
            while cold := [at for at, record in enumerate(records) if record is None]:
                for _, row_key in rows:
                    store.pin(row_key, load)
                for at, outcome in wait_for_each(load, cold, LOADED_AT_ONCE, until_failure=True).items():
                    if isinstance(outcome, Failure):
                        raise outcome
                    records[at] = outcome
                for at, present in enumerate(starmap(store.find, rows)):
                    # The store may forget that a pinned key is absent. Such a key still counts as absent, because the pin
                    # would have kept any record that was written since.
                    if present is not None or records[at]:
                        records[at] = present
        finally:
            for _, row_key in rows:
                store.unpin(row_key, load)
        return cast("list[bytes]", records)

    @property
    def has_room_for_pages(self) -> bool:
        return len(self._pages.waiting) + len(self._long_reads.waiting) < self._config.cold_queue_max

    def read_pages(self, job: Job, then: Then, *, is_long: bool = False) -> None:
        """Runs `job`, which reads pages, in a worker. `then` gets None, or the job's PageUnreadable. Jobs with `is_long` have
        a queue of their own, so that they do not delay short ones.
        """
        number = self.last_load = self.last_load + 1
        self._loading[number] = b""

        def done(fault: PageUnreadable | None) -> None:
            del self._loading[number]
            then(fault)

        (self._long_reads if is_long else self._pages).add(job, done)

    def recover(self, fault: PageUnreadable, again: Callable[[], None], refuse: Callable[[Failure], None]) -> None:
        """Replaces the record with the unreadable page by a copy from the other owners, and calls `again`, or else `refuse`.
        It refuses at once if the store does not regard the record as damaged, because `again` could fail on the same page.
        """
        slot, row_key = split_storage_key(fault.head_key)
        if self._store.has_lost(slot, row_key):
            self.load(slot, row_key, again, refuse)
        else:
            refuse(fault.failure)

    def wait_for_repair(self, fault: PageUnreadable) -> None:
        """Suspends the fiber until `recover` has ended, and raises the Failure with which that refuses."""
        wait(lambda then: self.recover(fault, then, then))

    def repair_scrubbed(self, wall_ms: int) -> None:
        """Begins to fetch the records that the scrub has found damaged. If a fetch fails, the next pass finds the record
        again.
        """
        for slot, row_key in self._store.scrub(wall_ms):
            self._report_damage()
            if row_key:
                self.load(slot, row_key, lambda: None, lambda _error: None)

    def note_loss(self) -> None:
        """Reports any range of rows that the store has lost since the last call, and then begins a new incarnation of dots
        (V2).

        One incarnation serves the whole range, because each further one makes version vectors longer.
        """
        if self._loss != self._store.losses.number:
            self._loss = self._store.losses.number
            self._note_damage()

    def _note_damage(self) -> None:
        self.damaged += 1
        self._report_damage()
        self._dots.renew(self._rng.randbytes(4))  # V2: before the node writes anything else

    def _report_damage(self) -> None:
        self._conditions.set(
            "records_damaged",
            "records on this node's disk are damaged; each is fetched from the other owners when it is found",
        )

    def _fetch(self, slot: int, row_key: bytes, operation: Operation) -> None:
        """Queues a damaged record to be fetched from the other owners, and makes the operation wait for it."""
        if row_key not in self._lost:
            losses = self._store.losses
            if losses.covers(slot, row_key) and not (losses.is_salvaging or is_btree_row(row_key)):
                self.note_loss()
            else:
                self._note_damage()
            self._lost[row_key] = LostRecord(self, slot, row_key)
            self.to_fetch.append(self._lost[row_key])
            self._journal.turn.asked |= turn_end.LOST_RECORDS
        self._lost[row_key].waiting.append(operation)

    def restore(self, lost: LostRecord, record: bytes) -> None:
        """Stores the merged copies of the other owners in place of a damaged record, unless the key has got a readable one."""
        del self._lost[lost.row_key]
        if self._store.find(lost.slot, lost.row_key) is None:
            self._journal.store(lost.slot, lost.row_key, None, record)

    def refuse_waiting(self, row_key: bytes) -> None:
        """Fails the operations that wait for a damaged record, because its fetch takes too long for them. The fetch goes on."""
        waiting = self._lost[row_key].waiting
        self._lost[row_key].waiting = []
        for _, refuse in waiting:
            refuse(RecordDamaged("this node is copying it from the other owners"))

    def give_up(self, lost: LostRecord) -> None:
        del self._lost[lost.row_key]
