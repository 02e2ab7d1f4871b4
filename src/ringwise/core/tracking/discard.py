"""Frees large tables bit by bit. To drop 100,000 entries at once would hold the event loop for tens of milliseconds."""

from __future__ import annotations

from math import inf
from typing import Any

from ringwise.core.timers import SOON, Timers

ENTRIES_AT_ONCE = 5_000


class Discarded:
    """Empties the dictionaries that it is given, a few thousand entries in each run of its timer."""

    def __init__(self, timers: Timers) -> None:
        self._tables: list[dict[Any, Any]] = []
        self._timer = timers.add(self._free_some)

    def add(self, *tables: dict[Any, Any]) -> None:
        self._tables += filter(None, tables)
        self._timer.wake()

    def _free_some(self) -> float:
        if self._tables:
            table = self._tables[-1]
            for _ in range(min(len(table), ENTRIES_AT_ONCE)):
                table.popitem()
            if not table:
                self._tables.pop()
        return SOON if self._tables else inf
