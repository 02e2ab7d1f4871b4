"""Twelve real nodes beside three, each with the same share of a core: the twelve must serve 2.8 times as much.

    python -m bench.scale_out [--nodes 12] [--share 0.12] [--use sessions] [--repetitions 3] [--seconds 5]

The cap stands for a machine of its own for each node, and needs root. All shares and the load generator must fit on this machine.
A cluster client has 64 connections to each node (bench/uses.py). Exits with 1 below 70% of linear growth, or after an error.
"""

from statistics import median

from harness import servers
from harness.repetitions import Repetitions, others_share
from harness.shares import cap_each
from harness.trials import Parser, Trial

from bench.uses import Client, uses

LINEAR_SHARE_MIN = 0.7
KEYS = 10_000


def compare(
    trial: Trial, nodes: int, share: float, use: str, connections: int, repetitions: int, seconds: float
) -> None:
    chosen = next(each for each in uses(KEYS) if each.title == use)
    loads = []
    for count in (servers.NODES, nodes):
        started = servers.serve(trial, trial.directory / str(count), "--membership", "lan", count=count)
        system = servers.running("ringwise", f"{count} nodes", [node.port for node in started])
        loads.append((system, Client(system, chosen).load(connections * count)))
    cap_each(trial, [pid for system, _ in loads for pid in system.pids], share)
    found = Repetitions(repetitions, seconds).compare(use, connections * nodes, loads)
    rows = []
    for system, _ in loads:
        rate, p50, p99, cpu_us = (found.median(system.title, name) for name in ("rate", "p50_ms", "p99_ms", "cpu_us"))
        ratios = found.ratios(system.title)
        figures = f"{rate:,.0f}", f"{median(ratios):.2f}", f"{min(ratios):.2f} to {max(ratios):.2f}"
        rows.append([system.title, *figures, f"{p50:.0f}", f"{p99:.0f}", f"{cpu_us:.0f}"])
    headings = use, "a second", "ratio", "in single repetitions", "p50 ms", "p99 ms", "CPU µs"
    trial.table(f"{share:.0%} of a core for each node", headings, rows)
    trial.note(f"Other processes took {others_share([found]):.0%} of the machine.")
    ratio, least = median(found.ratios(f"{nodes} nodes")), LINEAR_SHARE_MIN * nodes / servers.NODES
    trial.expect(not any(map(found.failures, found.results)), "requests failed")
    trial.expect(
        ratio >= least, f"{nodes} nodes serve {ratio:.2f} times as much as three, and should serve {least:.1f}"
    )


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--nodes", type=int, default=12)
    parser.add_argument("--share", type=float, default=0.12, help="of a core for each node")
    parser.add_argument("--use", choices=[use.title for use in uses(0)], default="sessions")
    parser.add_argument("--connections", type=int, default=64, help="to each node")
    parser.add_argument("--repetitions", "--turns", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=5.0, help="of one run")
    parser.run(compare)
