"""The p99 of three nodes at two fifths of their full rate, beside that of another version.

    python -m bench.tail OTHER/src [--uses sessions,counters,leaderboard] [--memory default,small] [--pairs 3] [--seconds 15]

The uses and the memory are those of capacity.py. Both versions get the same open loop in turns, at a share of the other version's
full rate. It needs a quiet machine.
"""

from itertools import product
from pathlib import Path
from statistics import median

from harness import report
from harness.dev_cluster import DevCluster
from harness.servers import BenchmarkError
from harness.trials import Parser, Trial

from bench import capacity, openloop, pages
from bench.processor_time import program_of

SHARE = 0.4
WARM_UP_SHARE = 0.3  # This comes before each window, because a system may take the memory of an idle cluster away.
OPTIONS = {"default": [], "small": [f"--memtable-mb={capacity.MEMTABLE_MB}", f"--cache-mb={capacity.CACHE_MB}"]}


def cells(trial: Trial, other: Path, use: capacity.Use, options: list[str], pairs: int, seconds: float) -> list[str]:
    benches, full_rates, requests = [], [], capacity.requests_of(use, openloop.PREPARED)
    for title, source in (("this", Path(__file__).parents[1] / "src"), ("other", other)):
        program = program_of(trial, title, source, pages.PYTHON)
        system = DevCluster.of(trial, *options, name=title, program=program).system
        capacity.fill(system, use)
        full_rates.append(capacity.full_rate(system, use, seconds)[0])
        system.settle()
        benches.append(openloop.Bench(system, requests, report.say))
    for _, bench in product(range(pairs), benches):
        for share in (WARM_UP_SHARE, 1):
            if (probe := bench.probe(SHARE * full_rates[-1], share * seconds, waits=True)).failures:
                raise BenchmarkError(f"{probe.failures} requests have failed: {probe.first_failure}")
        bench.system.settle()
    ours, theirs = ([probe.p99_ms for probe in bench.probes[1::2]] for bench in benches)
    ratios = ", ".join(f"{a / b:.2f}" for a, b in zip(ours, theirs, strict=True))
    tails = [f"{median(each):.1f} ({max(each):.1f})" for each in (ours, theirs)]
    return [*(f"{rate:,.0f}" for rate in full_rates), *tails, ratios]


def compare(
    trial: Trial, other: Path, uses: list[str], memory: list[str], pairs: int, seconds: float, items: int
) -> None:
    rows = []
    for size, name in product(memory, uses):
        use = capacity.USES[name]._replace(items=items or capacity.USES[name].items)
        with trial.part(f"{size}-{name}") as part:
            rows.append([size, name, *cells(part, other, use, OPTIONS[size], pairs, seconds)])
        report.say(", ".join(rows[-1]))
    headings = ["memory", "use", "full rate", "other", "p99", "other", "ratios"]
    trial.table("The p99 in ms of the median window (of the worst one)", headings, rows, left=2)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("other", type=Path, help="the folder src of the other version")
    parser.add_some_of("--uses", capacity.USES)
    parser.add_some_of("--memory", OPTIONS)
    parser.add_argument("--pairs", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=15.0, help="of one window")
    parser.add_argument("--items", type=int, default=0, help="keys, players or jobs (default: those of the use)")
    parser.run(compare)
