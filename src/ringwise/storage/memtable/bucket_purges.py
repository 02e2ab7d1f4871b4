"""Decides when the rows of emptied and dropped buckets are purged (T5). purge.py removes them.

A *held* bucket is spared until it is released, because its rows are still being saved for an undo (S13).
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from ringwise.storage.memtable.purge import Purge, Ranges, VoidRows, without
from ringwise.storage.store_conditions import StoreConditions
from ringwise.storage.summaries.summaries import Summaries
from ringwise.storage.walks.walk import Walks


class BucketPurges:
    def __init__(
        self,
        summaries: Summaries,
        walks: Walks,
        conditions: StoreConditions,
        begin: Callable[[Ranges], Purge],
        clock_ms: Callable[[], float],
    ) -> None:
        self.held: set[bytes] = set()  # the prefixes of the held buckets
        self.running: Purge | None = None
        self._summaries = summaries
        self._walks = walks
        self._conditions = conditions
        self._begin = begin
        self._clock_ms = clock_ms
        self._void: Ranges = ()
        self._is_due = False

    def set_void(self, void: Ranges, may_have_rows: bool) -> None:
        """Sets the ranges of bucket prefixes to purge, and begins the purge if the store `may_have_rows` in them.

        An empty `void` keeps the earlier ranges. While a bucket is held, the purge waits for `release`.
        """
        if void:
            self._void = void
            has_failed = self.running is not None and self.running.is_paused
            self._is_due |= may_have_rows or has_failed
        if not self.held:
            self.release(())

    def release(self, prefixes: Collection[bytes]) -> None:
        """Stops holding these buckets. If a purge is due, it begins, and spares only the buckets that are still held."""
        self.held.difference_update(prefixes)
        if self._is_due:
            self._is_due = bool(self.held)
            self.running = self._begin(without(self._void, self.held))

    def advance(self, deadline_ms: float) -> bool:
        """Advances the running purge. Returns whether memory still has rows to purge, in which case no flush may run."""
        purge = self.running
        assert purge is not None
        while purge.step():
            self._walks.forget_indexes()
            if self._clock_ms() >= deadline_ms:
                return True
        purge.submit()
        if purge.ended:
            self.running = None
            if not self._is_due:
                self._summaries.void = VoidRows()
            self._conditions.space_returned()
        return False
