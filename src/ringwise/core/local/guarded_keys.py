"""The keys that take no plain SET at this node, because a linearizable step may be about to change them (V10)."""

from __future__ import annotations

from collections.abc import Iterable


class GuardedKeys(dict[bytes, int]):
    """Maps each guarded row key to the number of times that it was added and not yet removed."""

    def add(self, row_key: bytes) -> None:
        self[row_key] = self.get(row_key, 0) + 1

    def remove(self, row_keys: Iterable[bytes]) -> None:
        for row_key in row_keys:
            if (left := self.pop(row_key) - 1) > 0:
                self[row_key] = left
