"""Frees large tables bit by bit. To drop 100,000 entries at once would hold the event loop for tens of milliseconds."""

from __future__ import annotations

from typing import Any

ENTRIES_AT_ONCE = 5_000


class Discarded:
    def __init__(self) -> None:
        self._tables: list[dict[Any, Any]] = []

    def add(self, *tables: dict[Any, Any]) -> None:
        self._tables += filter(None, tables)

    def free_some(self) -> None:
        """Call it in each tick."""
        if self._tables:
            table = self._tables[-1]
            for _ in range(min(len(table), ENTRIES_AT_ONCE)):
                table.popitem()
            if not table:
                self._tables.pop()
