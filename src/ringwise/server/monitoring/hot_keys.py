"""Finds the keys that this node's clients use most: `RW.HOT` and `ringwise hot`.

One command in 64 is sampled at random (connection/pipeline.py), and counts 64 times. The counts are those of Misra and
Gries (1982): when there are too many keys, all counts fall by the same amount, and the keys that reach zero are dropped. So no
key is counted more often than it was sampled, and a count is too low by 1/KEYS_MAX of all commands at most.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Container
from random import Random
from typing import NamedTuple
from urllib.parse import quote

SAMPLED_EVERY = 64  # A sample costs a third of a GET.
WINDOW_MS = 10_000  # the counts cover the current window and the one before it
KEYS_MAX = 512
# INFO and the metrics name only keys that are really hot, because each name is a time series.
NAMED_MAX = 5
NAMED_SHARE_MIN = 0.05
NAMED_PER_SECOND_MIN = 100.0


class Use(NamedTuple):
    """A key of a bucket, and whether it is read or written. Commands with the same `Use` are counted together."""

    bucket: str
    key: bytes
    writes: bool

    @property
    def kind(self) -> str:
        return "writes" if self.writes else "reads"

    @property
    def labels(self) -> tuple[str, str, str]:
        """Returns the labels for metrics. The key is percent-encoded, so it has no separator, and no two keys look alike."""
        return self.bucket, quote(self.key, safe=":/{}@"), self.kind


class HotKey(NamedTuple):
    use: Use
    per_second: float
    share: float  # of all commands

    @property
    def is_named(self) -> bool:
        """Returns whether the key is used so much that INFO and the metrics list it by name."""
        return self.share >= NAMED_SHARE_MIN and self.per_second >= NAMED_PER_SECOND_MIN


class _Window:
    def __init__(self, began_ms: int) -> None:
        self.began_ms = began_ms
        self.counts: Counter[Use] = Counter()
        self.total = 0

    def add(self, use: Use, count: int) -> None:
        self.total += count
        self.counts[use] = self.counts.get(use, 0) + count
        if len(self.counts) > 2 * KEYS_MAX:
            least = sorted(self.counts.values())[-KEYS_MAX - 1]
            self.counts = Counter({kept: used - least for kept, used in self.counts.items() if used > least})


class HotKeys:
    def __init__(self) -> None:
        self._window = self._before = _Window(0)
        self._random = Random(0).random
        self.next_sampled = 0  # the number of a command, counted as `Clients.commands_total` is

    def sample(self, use: Use | None, wall_ms: int) -> None:
        """Counts a sampled command, and chooses the next one. The gaps vary, because clients repeat themselves."""
        self.add(use, SAMPLED_EVERY, wall_ms)
        self.next_sampled += 1 + int(self._random() * (2 * SAMPLED_EVERY - 1))

    def add(self, use: Use | None, count: int, wall_ms: int) -> None:
        """Counts a command `count` times. `use` is None if the command has no key."""
        if not 0 <= wall_ms - self._window.began_ms < WINDOW_MS:
            self._before = self._window
            self._window = _Window(wall_ms)
        if use is None:
            self._window.total += count
        else:
            self._window.add(use, count)

    def most_used(self, count: int, wall_ms: int, buckets: Container[str] | None = None) -> list[HotKey]:
        """Returns the most used keys of the last 10 to 20 seconds, the hottest first. One with a single sample is left out."""
        windows = [each for each in {self._before, self._window} if 0 <= wall_ms - each.began_ms < 2 * WINDOW_MS]
        if not windows:
            return []
        seconds = max(1.0, (wall_ms - min(each.began_ms for each in windows)) / 1000)
        total = max(1, sum(each.total for each in windows))
        counts = sum((each.counts for each in windows), Counter[Use]())
        if buckets is not None:
            counts = Counter({use: used for use, used in counts.items() if use.bucket in buckets})
        return [
            HotKey(use, used / seconds, used / total) for use, used in counts.most_common(count) if used > SAMPLED_EVERY
        ]
