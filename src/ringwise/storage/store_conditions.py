"""Tells the operator why a store cannot flush, take writes or give space back (core/status_conditions.py)."""

from __future__ import annotations

from collections.abc import Callable

from ringwise.core.status_conditions import Conditions
from ringwise.storage.errors import EngineStopped

OVERLOADED_MS = 3_000.0  # a store that refuses writes for longer has more than a burst of them


class StoreConditions:
    def __init__(self, conditions: Conditions, clock_ms: Callable[[], float]) -> None:
        self._conditions = conditions
        self._clock_ms = clock_ms
        self._overloaded_ms: float | None = None  # since when the store is overloaded

    def flush_failed(self, error: BaseException) -> None:
        if isinstance(error, EngineStopped):
            self._engine_stopped(error)
            return
        self._conditions.set(
            "flush_failed",
            f"what is in memory cannot be flushed to disk: {error}",
            "free some space, repair the disk, or raise 'ulimit -n'; it is tried again. "
            "Writes are refused once memory is full",
        )

    def flush_succeeded(self) -> None:
        self._conditions.clear("flush_failed")

    def space_kept(self, error: BaseException) -> None:
        if isinstance(error, EngineStopped):
            self._engine_stopped(error)
            return
        self._conditions.set(
            "space_kept",
            f"the space of removed records cannot be given back: {error}",
            "free some space, or repair the disk; it is tried again by itself",
        )

    def space_returned(self) -> None:
        self._conditions.clear("space_kept")

    def overloaded(self, flush_fails: bool) -> None:
        """Reports an overload once it has lasted for OVERLOADED_MS, or at once if the flush fails."""
        if self._overloaded_ms is None:
            self._overloaded_ms = self._clock_ms()
        if flush_fails or self._clock_ms() - self._overloaded_ms >= OVERLOADED_MS:
            self._conditions.set(
                "memtable_full",
                "this node refuses writes, because its memory is full of writes that are not flushed",
                "fix its other conditions, or look for other load on its disk; it goes on by itself after the next flush",
                severe=True,
            )

    def not_overloaded(self) -> None:
        if self._overloaded_ms is not None:
            self._overloaded_ms = None
            self._conditions.clear("memtable_full")

    def _engine_stopped(self, error: EngineStopped) -> None:
        if all(each.name != "engine_stopped" for each in self._conditions.all()):  # The first error has the cause.
            self._conditions.set(
                "engine_stopped", str(error), "mend the cause, then start this node again", severe=True
            )
