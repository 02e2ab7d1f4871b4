"""Stale reads for each pair of R and W, with N = 3.

The checks find no stale read where R + W > N. That proves something only if they find some for the other pairs.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

from sim.scenario import Scenario
from sim.simulator import run
from sim.workload import Mix

FAULTS = ("partition", "one way", "break", "loss", "crash", "pause")


@dataclass
class StaleReads:
    histories: int = 0
    reads: int = 0
    stale: int = 0
    violations: list[str] = field(default_factory=list)

    def __str__(self) -> str:
        return f"{self.stale:5} stale of {self.reads:6,} reads in {self.histories} histories"


def count_stale_reads(pair: tuple[int, int], seeds: Iterable[int]) -> StaleReads:
    """Runs a history for each seed in which all operations use this pair of R and W, and returns the totals of reads and
    stale reads.
    """
    kinds = (("set", 30), ("put", 20), ("inspect", 50))
    mix = Mix(kinds=kinds, levels=(("r={},w={}".format(*pair), 1),), keys=8)
    result = StaleReads()
    for seed in seeds:
        report = run(seed, Scenario(mix=mix, faults=FAULTS))
        result.histories += 1
        result.reads += report.reads
        result.stale += report.stale
        result.violations += report.violations
    return result
