"""The processor time of three real nodes for the five workloads of capacity.py, beside that of another version.

    python -m bench.workload_pairs OTHER/src [--uses sessions,queue] [--connections 50,1] [--pairs 20] [--seconds 1]

It takes about a quarter of an hour, and needs a quiet machine. Both versions run on the same Python, and take turns. The nodes
have small memory, so they flush and compact. A run lasts until that work is done, too.

A flush falls into one run or the next, so single pairs differ widely. The ratio is therefore that of all runs together.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from math import ceil
from pathlib import Path
from statistics import mean

from harness import report
from harness.dev_cluster import DevCluster
from harness.repetitions import Result, alternating, run
from harness.servers import BenchmarkError, System
from harness.trials import Parser, Trial, numbers

from bench.capacity import FEW_REQUESTS, USES, Use, closed_loop, fill, requests_of
from bench.pages import PYTHON
from bench.processor_time import program_of
from bench.tail import OPTIONS

HEADINGS = "workload", "connections", "this", "other", "ratio", "worst run: this", "other"


def start(trial: Trial, title: str, source: Path, use: Use) -> System:
    """Starts three nodes that run this source, and gives them the data of the workload."""
    program = program_of(trial, title, source, PYTHON)
    cluster = DevCluster.of(trial, *OPTIONS["small"], name=title, program=program)
    system = replace(cluster.system, title=title)
    fill(system, use)
    return system


def refill_page_cache(directory: Path) -> None:
    """Reads all SSTables below the directory, because a machine may drop the cached files of a cluster while that is idle."""
    for file in directory.rglob("*.sst"):
        with suppress(FileNotFoundError):  # A compaction has replaced it.
            file.read_bytes()


def send(system: System, use: Use, connections: int, count: int) -> Result:
    return Result.of(closed_loop(system, requests_of(use, count), connections))


def cells(trial: Trial, systems: Sequence[System], use: Use, connections: int, pairs: int, seconds: float) -> list[str]:
    """Sends both systems the same number of requests in turns, and returns their figures for a row of the table."""
    refill_page_cache(trial.directory)
    warm_ups = [send(system, use, connections, FEW_REQUESTS) for system in systems]
    count = ceil(seconds * min(each.rate for each in warm_ups))
    runs_us: dict[str, list[float]] = {system.title: [] for system in systems}
    for _, system in alternating(pairs, systems):
        refill_page_cache(trial.directory / system.title)
        result = run(system, partial(send, system, use, connections), count, until_quiet=True)
        runs_us[system.title].append(result.cpu_us)
    ours, theirs = runs_us.values()
    ratio = mean(ours) / mean(theirs)
    return [f"{mean(ours):.0f}", f"{mean(theirs):.0f}", f"{ratio:.3f}", f"{max(ours):.0f}", f"{max(theirs):.0f}"]


def compare(
    trial: Trial, other: Path, uses: list[str], connections: list[int], pairs: int, seconds: float, items: int
) -> None:
    if not (other / "ringwise").is_dir():
        raise BenchmarkError(f"{other} has no package ringwise")
    sources = {"this": Path(__file__).parents[1] / "src", "other": other}
    rows = []
    for name in uses:
        use = USES[name]._replace(items=items or USES[name].items)
        with trial.part(name) as part:
            systems = [start(part, title, source, use) for title, source in sources.items()]
            for count in connections:
                rows.append([name, str(count), *cells(part, systems, use, count, pairs, seconds)])
                report.say(", ".join(rows[-1]))
    trial.table("Microseconds of all nodes for a request", HEADINGS, rows)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("other", type=Path, help="the folder src of the other version")
    parser.add_some_of("--uses", USES)
    parser.add_argument("--connections", type=numbers, default=[50, 1], help="numbers with commas between them")
    parser.add_argument("--pairs", type=int, default=20)
    parser.add_argument("--seconds", type=float, default=1.0, help="of one run")
    parser.add_argument("--items", type=int, default=0, help="keys, players or jobs (default: those of the use)")
    parser.run(compare)
