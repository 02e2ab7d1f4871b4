"""Finds the keys that this node's clients use most: `RW.HOT` and `ringwise hot`.

One command in sixteen is counted, for itself and those before it, so this costs the others nothing. The counts are those of
Space-Saving (Metwally, Agrawal, El Abbadi 2005): only so many keys are kept, and a new one takes over the count that the last
dropped key had. So a key that is used much is never missed, and its count is too high by that much at most.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container
from typing import NamedTuple
from urllib.parse import quote

WINDOW_MS = 10_000  # the counts cover the current window and the one before it
KEYS_MAX = 512
# INFO and the metrics name only keys that are really hot, because each name is a time series.
NAMED_MAX = 5
NAMED_SHARE_MIN = 0.05
NAMED_PER_SECOND_MIN = 100.0


class Use(NamedTuple):
    """A read or a write of one key in one bucket. Commands are counted by this."""

    bucket: str
    key: bytes
    writes: bool

    @property
    def kind(self) -> str:
        return "writes" if self.writes else "reads"

    @property
    def labels(self) -> tuple[str, str, str]:
        """Returns the bucket, the key and the kind ("reads" or "writes") as labels for metrics. The key is percent-encoded,
        so it contains no separator, and no two keys look alike.
        """
        return self.bucket, quote(self.key, safe=":/{}@"), self.kind


class HotKey(NamedTuple):
    """How much a key is used."""

    use: Use
    per_second: float
    share: float  # of all commands

    @property
    def is_named(self) -> bool:
        """Returns whether the key is used so much that INFO and the metrics list it by name."""
        return self.share >= NAMED_SHARE_MIN and self.per_second >= NAMED_PER_SECOND_MIN


class _Window:
    """The counts of the most used keys in one window of time."""

    def __init__(self, began_ms: int) -> None:
        self.began_ms = began_ms
        self.counts: Counter[Use] = Counter()
        self.dropped = 0  # the greatest count of a dropped key
        self.total = 0

    def add(self, use: Use, count: int) -> None:
        self.total += count
        self.counts[use] += count if use in self.counts else count + self.dropped
        if len(self.counts) > 2 * KEYS_MAX:
            left = self.counts.most_common(KEYS_MAX + 1)
            self.dropped = left.pop()[1]
            self.counts = Counter(dict(left))


class HotKeys:
    """Counts how often the recent commands of one node have used each key."""

    def __init__(self) -> None:
        self._window = self._before = _Window(0)

    def add(self, use: Use | None, count: int, wall_ms: int) -> None:
        """Counts a sampled command `count` times, for itself and for the commands that were not sampled. `use` is None if the
        command has no key.
        """
        if not 0 <= wall_ms - self._window.began_ms < WINDOW_MS:
            self._before = self._window
            self._window = _Window(wall_ms)
        if use is None:
            self._window.total += count
        else:
            self._window.add(use, count)

    def most_used(self, count: int, wall_ms: int, buckets: Container[str] | None = None) -> list[HotKey]:
        """Returns the `count` keys that were used most in the last 10 to 20 seconds, the hottest first. If `buckets` is
        given, only keys of these buckets are returned.
        """
        windows = [each for each in {self._before, self._window} if 0 <= wall_ms - each.began_ms < 2 * WINDOW_MS]
        if not windows:
            return []
        seconds = max(1.0, (wall_ms - min(each.began_ms for each in windows)) / 1000)
        total = max(1, sum(each.total for each in windows))
        counts = sum((each.counts for each in windows), Counter[Use]())
        if buckets is not None:
            counts = Counter({use: used for use, used in counts.items() if use.bucket in buckets})
        return [HotKey(use, used / seconds, min(1.0, used / total)) for use, used in counts.most_common(count)]
