"""The keys that take no plain SET at this node, because a linearizable step may be about to change them (V10)."""

from __future__ import annotations

from collections.abc import Iterable


class GuardedKeys(dict[bytes, int]):
    """By row key: the number of reasons."""

    def add(self, rkey: bytes) -> None:
        self[rkey] = self.get(rkey, 0) + 1

    def remove(self, rkeys: Iterable[bytes]) -> None:
        for rkey in rkeys:
            if (left := self.pop(rkey) - 1) > 0:
                self[rkey] = left
