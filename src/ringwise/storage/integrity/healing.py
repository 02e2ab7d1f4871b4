"""Heals a store whose engine has met a damaged block (S4).

    a read or a compaction meets damage ─▶ a worker salvages the engine (salvage.py), which may lose ranges (damage.py)
        ─▶ what memory has of them goes into the memtable ─▶ other owners send the rest (core/repair/refill.py)
        ─▶ a flush ─▶ the ranges end, and the scrub makes their summaries anew

Invariants
* No flush runs during a salvage.
* A range ends only when its rows are in the engine. Until a further flush has stored that, a crash makes it lost again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.keys import storage_key
from ringwise.core.local.lost_range import LostRange
from ringwise.core.status_conditions import Conditions
from ringwise.storage.engine import SUMMARY_KEYS, Engine, Worker
from ringwise.storage.errors import FlushFailed
from ringwise.storage.memtable.checkpoints import Checkpoints
from ringwise.storage.summaries.scrub import Scrub
from ringwise.storage.summaries.summaries import Summaries

RETRY_MS = 5_000.0  # after a salvage that has failed
SLOTS_AT_ONCE = 1024


class Healing:
    """Runs a store's salvages, and tracks its lost ranges until they are refilled (`Losses`, core/local/lost_range.py)."""

    def __init__(
        self,
        engine: Engine,
        worker: Worker,
        summaries: Summaries,
        scrub: Scrub,
        checkpoints: Checkpoints,
        conditions: Conditions,
        clock_ms: Callable[[], float],
        rewrite_cached: Callable[[LostRange], Iterator[None]],
    ) -> None:
        self.to_refill: list[LostRange] = []
        self.is_preparing = False  # The refill of lost ranges is being prepared.
        self.holds_flushes = False
        self._engine = engine
        self._damage = engine.damage
        self._worker = worker
        self._summaries = summaries
        self._scrub = scrub
        self._checkpoints = checkpoints
        self._conditions = conditions
        self._clock_ms = clock_ms
        self._rewrite_cached = rewrite_cached
        self._retry_ms = 0.0  # 0 unless the last salvage has failed
        self._noticed = 0  # the number of the last loss
        self._steps: Iterator[None] = iter(())

    @property
    def number(self) -> int:
        return self._damage.losses

    @property
    def is_salvaging(self) -> bool:
        return bool(self._damage.tables) and not self._retry_ms

    @property
    def is_healing(self) -> bool:
        return self.is_salvaging or bool(self._damage.lost)

    def covers(self, slot: int, row_key: bytes) -> bool:
        return self._damage.is_lost(storage_key(slot, row_key))

    def refilled(self, lost: LostRange) -> None:
        self.to_refill.remove(lost)
        self._end_after_flush(self._noticed, lost)

    def step(self, is_flushing: bool) -> None:
        """Does the next piece of healing that is due: it starts a salvage, or prepares lost ranges for their refill.

        No salvage starts while a flush runs.
        """
        damage = self._damage
        self.is_preparing = False
        if damage.incurable:
            self._report_unhealed(damage.incurable)
        if self.holds_flushes:
            return
        is_engine_in_use = is_flushing or self._checkpoints.running
        if damage.tables and not is_engine_in_use and self._clock_ms() >= self._retry_ms:
            self.holds_flushes = True
            self._worker.submit(self._engine.salvage, self._salvaged)
        elif damage.lost:
            if self._noticed != damage.losses:
                self._noticed = damage.losses
                self.to_refill = []
                self._steps = self._prepare_refill()
            self.is_preparing = any(True for _ in self._steps)  # takes one step

    def _salvaged(self, error: BaseException | None) -> None:
        self.holds_flushes = False
        if error is None:
            self._retry_ms = 0.0
            self._conditions.clear("file_damaged")
            self._scrub.try_unreadable()
        elif isinstance(error, FlushFailed):
            self._retry_ms = self._clock_ms() + RETRY_MS
            self._report_unhealed(str(error))
        else:
            raise error  # a bug

    def _report_unhealed(self, reason: str) -> None:
        self._conditions.set(
            "file_damaged",
            f"a file on this node's disk is damaged, and the node cannot heal it: {reason}",
            severe=True,
        )

    def _prepare_refill(self) -> Iterator[None]:
        """Copies the cached records of each lost range into the memtable, and adds the range to `to_refill`.

        The summaries of the range's slots become unknown until the refill is complete. It yields now and then.
        """
        for lost in self._damage.lost:
            has_summaries = lost.end > SUMMARY_KEYS
            for slot in range(ALL_SLOTS) if has_summaries else lost.slots:
                self._summaries.doubt(slot)
                if not slot % SLOTS_AT_ONCE:
                    yield
            for bucket in list(self._summaries.buckets.values()) if has_summaries else ():
                bucket.rewrite()  # the salvage has removed their rows
                yield
            yield from self._rewrite_cached(lost)
            self.to_refill.append(lost)

    def _end_after_flush(self, number: int, lost: LostRange) -> None:
        self._checkpoints.add(lambda: None, partial(self._flushed, number, lost))

    def _flushed(self, number: int, lost: LostRange, error: BaseException | None) -> None:
        if number != self.number:  # all ranges are refilled again
            return
        if error is not None:
            self._end_after_flush(number, lost)
            return
        self._damage.set_lost(set(self._damage.lost) - {lost})
        self._scrub.try_unreadable()
        self._checkpoints.add(lambda: None, lambda _: None)  # a flush that fails is reported, and tried again
