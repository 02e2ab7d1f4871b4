"""Histograms of durations, with the buckets of Prometheus. To add one costs a search and two additions."""

from __future__ import annotations

from bisect import bisect_left
from itertools import accumulate

# Upper bounds in seconds, from an answer out of memory to past every deadline of a request.
BOUNDS_S = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)


class Histogram:
    __slots__ = ("_counts", "sum_s")

    def __init__(self) -> None:
        self._counts = [0.0] * (len(BOUNDS_S) + 1)
        self.sum_s = 0.0

    def add(self, duration_s: float, count: float = 1.0) -> None:
        self._counts[bisect_left(BOUNDS_S, duration_s)] += count
        self.sum_s += duration_s * count

    def buckets(self) -> list[tuple[str, float]]:
        """Returns each upper bound in seconds, as text, with the number of durations up to it. The last bound is "+Inf"."""
        bounds = [*map(repr, BOUNDS_S), "+Inf"]
        return list(zip(bounds, accumulate(self._counts), strict=True))
