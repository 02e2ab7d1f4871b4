"""Compares systems on a machine whose speed changes: they alternate, in the reverse order in every second repetition.

A ratio is taken inside a repetition, and tables show medians. The first two runs of a system warm it up, and tell how many
requests fill a run.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from statistics import median

from harness import report
from harness.generator import Measured
from harness.servers import System

REQUESTS_MIN = 200  # so that there is a p99
PAIR_HEADINGS = "ratio, median", "ratios"
SETTLE_SECONDS = 0.2  # for the last copies and the log


@dataclass(frozen=True)
class Result:
    """One run."""

    requests: int
    rate: float
    p50_ms: float
    p99_ms: float
    failures: int
    cpu_us: float = 0.0  # of all servers, for one request
    others_share: float = 0.0  # of the machine, taken by processes that are neither these servers nor this program
    first_failure: str = ""

    @staticmethod
    def of(measured: Measured) -> Result:
        if measured.failures:
            report.say(f"{measured.failures:,} requests failed, the first with: {measured.first_failure}")
        figures = measured.requests, measured.rps, measured.p50_ms, measured.p99_ms, measured.failures
        return Result(*figures, first_failure=measured.first_failure)


Load = Callable[[int], Result]  # sends so many requests


@dataclass(frozen=True)
class Compared:
    title: str
    connections: int
    results: dict[str, list[Result]]  # by system; ratios are to the first

    def median(self, system: str, name: str) -> float:
        return median(float(getattr(result, name)) for result in self.results[system])


@dataclass(frozen=True)
class Repetitions:
    count: int
    seconds: float  # of one run

    def compare(self, title: str, connections: int, loads: Sequence[tuple[System, Load]]) -> Compared:
        results: dict[str, list[Result]] = {system.title: [] for system, _ in loads}
        requests = {}
        for system, load in loads:
            system.prepare()
            first = load(max(REQUESTS_MIN, 10 * connections))
            requests[system.title] = self._requests(load(max(first.requests, self._requests(first) // 3)))
        for _, (system, load) in alternating(self.count, loads):
            results[system.title].append(run(system, load, requests[system.title]))
        compared = Compared(title, connections, results)
        rates = ", ".join(f"{system} {compared.median(system, 'rate'):,.0f}/s" for system in results)
        report.say(f"{title}, {connections} connections: {rates}")
        return compared

    def _requests(self, result: Result) -> int:
        return max(REQUESTS_MIN, int(result.rate * self.seconds))


def alternating[T](count: int, items: Sequence[T]) -> Iterator[tuple[int, T]]:
    """The items so many times, each with the number of its repetition."""
    for repetition in range(count):
        for item in reversed(items) if repetition % 2 else items:
            yield repetition, item


def run(system: System, load: Load, requests: int, *, until_quiet: bool = False) -> Result:
    """With processor times. `until_quiet`: they include the flushes and compactions that the load leaves behind."""

    def spent() -> tuple[float, float, float]:
        return time.monotonic(), system.cpu_seconds(), system.others_cpu_seconds()

    if until_quiet:
        system.settle()
    before = spent()
    result = load(requests)
    if until_quiet:
        system.settle()
    else:
        time.sleep(SETTLE_SECONDS)
    took, own, others = (after - then for after, then in zip(spent(), before, strict=True))
    share = max(0.0, others) / took / (os.cpu_count() or 1)
    return replace(result, cpu_us=own / result.requests * 1e6, others_share=share)


def pair_cells(rates: Sequence[float], others: Sequence[float]) -> list[str]:
    """The medians of two systems, and the cells below PAIR_HEADINGS."""
    ratios = sorted(rate / other for rate, other in zip(rates, others, strict=True))
    spread = ", ".join(f"{ratio:.2f}" for ratio in ratios)
    return [f"{median(rates):,.0f}", f"{median(others):,.0f}", f"{median(ratios):.2f}", spread]


def others_share(found: Sequence[Compared]) -> float:
    return median(result.others_share for each in found for own in each.results.values() for result in own)
