"""The groups on which steps across groups have lately had conflicts (R17).

A step that names such a group locks it before its first run (R20), which would probably be in vain otherwise.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.turn_clock import TurnClock

REMEMBERED_MS = 5_000
REMEMBERED_MAX = 10_000


class ContendedGroups:
    """Remembers for a few seconds the groups of keys on which this node's transactions have had conflicts."""

    def __init__(self, now: TurnClock) -> None:
        self._now = now
        self._last_ms = -inf
        self._until_ms: dict[tuple[int, bytes], float] = {}  # by bucket and name

    def note(self, bucket: Bucket, names: Iterable[bytes]) -> None:
        if len(self._until_ms) > REMEMBERED_MAX:
            self._until_ms.clear()
        self._last_ms = self._now.now_ms + REMEMBERED_MS
        self._until_ms.update({(bucket.number, name): self._last_ms for name in names})

    def among(self, bucket: Bucket, names: Iterable[bytes]) -> list[bytes]:
        if self._now.now_ms >= self._last_ms:
            return []
        return [name for name in names if self._until_ms.get((bucket.number, name), -inf) > self._now.now_ms]
