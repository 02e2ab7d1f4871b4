"""Ringwise beside Redis: one command, one table, the same machine and the same run.

Systems are loaded one at a time, pair after pair; every other pair runs them in the opposite order, so
that a machine that slows down or speeds up does so for all. A ratio is taken inside a pair, and the median of
the pairs is shown: two medians of different minutes are never divided. All keys are written before anything is
measured, so every GET finds its value.

    python -m bench.compare [--pairs 5] [--quick] [--json FILE] [--markdown FILE] [--only NAME,…]
"""

import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace

from harness import generator, redis_benchmark, repetitions, report, servers
from harness.repetitions import Result
from harness.servers import BenchmarkError, System
from harness.trials import Parser, Trial, numbers

CONNECTIONS = 50
EVERYONE = ("redis", "redis_replicas", "ringwise_one", "ringwise_quorum")


@dataclass(frozen=True)
class Workload:
    key: str
    title: str
    systems: tuple[str, ...]
    test: str = "set"
    tool: str = "redis-benchmark"  # generator: SET, with WAIT 1 behind it for the systems in `waits`
    requests: int = 300_000
    keys: int = 1_000_000
    value_bytes: int = 100
    pipeline: int = 1
    waits: tuple[str, ...] = ()
    spread: bool = False  # connections over all nodes instead of the first
    restarts: tuple[str, ...] = ()  # systems restarted before the run: nothing in their caches


# Groups run one after the other, all pairs of one before the next: the larger values overwrite keys of the
# small ones. Inside a group a GET follows the SET of its size. The larger the value, the fewer the keys (they
# have to fit into the memory of three servers) and requests.
GROUPS: tuple[tuple[Workload, ...], ...] = (
    (
        Workload("set", "SET", EVERYONE),
        Workload("get", "GET", EVERYONE, "get"),
        Workload("set_p16", "SET, pipeline 16", EVERYONE, requests=1_000_000, pipeline=16),
        Workload("get_p16", "GET, pipeline 16", EVERYONE, "get", requests=1_000_000, pipeline=16),
    ),
    (
        Workload("gen_set", "SET, our generator", ("redis", "redis_replicas"), tool="generator"),
        Workload(
            "gen_wait",
            "SET on a 2nd server, our generator",
            ("redis_replicas", "ringwise_quorum"),
            tool="generator",
            waits=("redis_replicas",),
        ),
        Workload(
            "gen_spread", "SET, our generator, over all nodes", ("ringwise_quorum",), tool="generator", spread=True
        ),
    ),
    (
        Workload(
            "cold", "GET, cold cache (restarted)", ("redis", "ringwise_quorum"), "get", restarts=("ringwise_quorum",)
        ),
    ),
    (
        Workload("set_1k", "SET, 1 KB", EVERYONE, value_bytes=1_000, keys=50_000),
        Workload("get_1k", "GET, 1 KB", EVERYONE, "get", value_bytes=1_000, keys=50_000),
    ),
    (
        Workload("set_10k", "SET, 10 KB", EVERYONE, value_bytes=10_000, keys=10_000, requests=100_000),
        Workload("get_10k", "GET, 10 KB", EVERYONE, "get", value_bytes=10_000, keys=10_000, requests=100_000),
    ),
)
QUICK_SHARE = 10  # --quick: a tenth of the requests and keys, and no large values


@dataclass(frozen=True)
class Run:
    workload: str
    system: str
    pair: int
    rps: float
    p50_ms: float
    p99_ms: float
    cpu_seconds_per_million: float
    rss_bytes: int
    others_share: float  # of the machine, taken by processes that have no part in the run
    failures: int = 0
    first_failure: str = ""


def shortened(group: Sequence[Workload]) -> tuple[Workload, ...]:
    return tuple(
        replace(workload, requests=workload.requests // QUICK_SHARE, keys=workload.keys // QUICK_SHARE)
        for workload in group
        if workload.value_bytes == 100
    )


def measure(workload: Workload, system: System, pair: int) -> Run:
    """One workload on one system; what its servers spent includes the work left over after the last answer."""
    if system.key in workload.restarts:
        if system.restart is None:
            raise BenchmarkError(f"{system.title} was started by somebody else and cannot be restarted here")
        system.restart()
    system.prepare()

    def load(requests: int) -> Result:
        size = {"keys": workload.keys, "value_bytes": workload.value_bytes, "connections": CONNECTIONS}
        if workload.tool != "generator":
            return redis_benchmark.run(
                system.ports[0], workload.test, requests=requests, pipeline=workload.pipeline, **size
            )
        ports = system.ports if workload.spread else system.ports[:1]
        kind = generator.SET_WAIT if system.key in workload.waits else generator.SET
        return Result.of(generator.measure(ports, kind, requests=requests, seed=pair, **size))

    result = repetitions.run(system, load, workload.requests, until_quiet=True)
    return Run(
        workload=workload.key,
        system=system.key,
        pair=pair,
        rps=result.rate,
        p50_ms=result.p50_ms,
        p99_ms=result.p99_ms,
        cpu_seconds_per_million=result.cpu_us,
        rss_bytes=system.rss_bytes(),
        others_share=result.others_share,
        failures=result.failures,
        first_failure=result.first_failure,
    )


def run_group(group: Sequence[Workload], systems: Sequence[System], pairs: int) -> list[Run]:
    runs = []
    for pair in range(pairs):
        ordered = systems if pair % 2 == 0 else systems[::-1]
        for workload in group:
            for system in ordered:
                if system.key in workload.systems:
                    run = measure(workload, system, pair)
                    report.say(f"pair {pair + 1}/{pairs}  {workload.title}  {system.title}: {run.rps:,.0f}/s")
                    runs.append(run)
    return runs


def idle_cpu_share(system: System, seconds: float = 1.0) -> float:
    before = system.cpu_seconds()
    time.sleep(seconds)
    return (system.cpu_seconds() - before) / seconds


def compare(
    trial: Trial, pairs: int | None, quick: bool, only: list[str], ringwise_ports: list[int] | None, redis_only: bool
) -> None:
    pairs = pairs or (2 if quick else 5)
    can_restart = not (ringwise_ports or redis_only)
    groups = [[each for each in group if each.key in only and (can_restart or not each.restarts)] for group in GROUPS]
    groups = list(filter(None, map(shortened, groups) if quick else groups))
    systems = [
        servers.redis_alone(trial, trial.directory / "redis"),
        servers.redis_replicated(trial, trial.directory / "redis_replicas"),
    ]
    if ringwise_ports:
        systems.append(servers.running("ringwise_quorum", "Ringwise, quorum (running)", ringwise_ports))
    elif not redis_only:
        systems += [servers.ringwise(trial, trial.directory / level, level) for level in ("one", "quorum")]
    for system in systems:
        report.say(f"{system.title}: ports {system.ports}, processes {system.pids}; writing every key once")
        generator.preload(system.ports[0], groups[0][0].keys, 100)
        system.settle()
    made = report.Report(
        pairs=pairs,
        systems={system.key: system.title for system in systems},
        workloads={workload.key: asdict(workload) for group in groups for workload in group},
        idle_cpu_share={system.key: idle_cpu_share(system) for system in systems},
        runs=[asdict(run) for group in groups for run in run_group(group, systems, pairs)],
    )
    trial.table("Ringwise beside Redis", report.HEADINGS, report.rows(made), left=2)
    if targets := report.target_rows(made):
        trial.table("Targets", report.TARGET_HEADINGS, targets)
    for note in report.notes(made):
        trial.note(note)
    trial.figures = report.as_json(made)


def main() -> None:
    parser = Parser(__doc__)
    parser.add_argument("--pairs", type=int, help="interleaved pairs (default 5; 2 with --quick)")
    parser.add_argument("--quick", action="store_true", help="a tenth of the requests and keys, and no large values")
    parser.add_some_of("--only", [workload.key for group in GROUPS for workload in group])
    nodes = parser.add_mutually_exclusive_group()
    nodes.add_argument("--ringwise-ports", type=numbers, help="client ports of a running cluster at quorum")
    nodes.add_argument("--redis-only", action="store_true", help="leave Ringwise out: what this machine gives Redis")
    parser.run(compare)


if __name__ == "__main__":
    main()
