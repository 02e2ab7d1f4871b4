"""Twelve real nodes beside three, each with the same share of a core: the twelve must serve 2.8 times as much.

    python -m bench.scale_out [--nodes 12] [--share 0.12] [--use sessions] [--repetitions 3] [--seconds 5]

The cap stands for a machine of its own for each node, and needs root. All shares and the load generator must fit on this machine.
A cluster client has 64 connections to each node (bench/uses.py). Exits with 1 below 70% of linear growth, or after an error.
"""

import argparse
import sys
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median

from harness import report, servers
from harness.repetitions import Repetitions, others_share
from harness.servers import BenchmarkError
from harness.shares import capped

from bench.uses import Client, uses

LINEAR_SHARE_MIN = 0.7
PERIOD_MS = 20  # of the cap: short, so that a node is slow, and does not stand still
KEYS = 10_000


def compare(nodes: int, share: float, use: str, connections: int, repetitions: int, seconds: float) -> None:
    chosen = next(each for each in uses(KEYS) if each.title == use)
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringwise-scale-out-")))
        loads = []
        for count in (servers.NODES, nodes):
            started = servers.serve(stack, directory / str(count), "--membership", "lan", count=count)
            system = servers.running("ringwise", f"{count} nodes", [node.port for node in started])
            loads.append((system, Client(system, chosen).load(connections * count)))
        for pid in [pid for system, _ in loads for pid in system.pids]:
            stack.enter_context(capped([pid], share, PERIOD_MS))
        found = Repetitions(repetitions, seconds).compare(use, connections * nodes, loads)
    rows = []
    for system, _ in loads:
        rate, p50, p99, cpu_us = (found.median(system.title, name) for name in ("rate", "p50_ms", "p99_ms", "cpu_us"))
        ratios = found.ratios(system.title)
        figures = f"{rate:,.0f}", f"{median(ratios):.2f}", f"{min(ratios):.2f} to {max(ratios):.2f}"
        rows.append([system.title, *figures, f"{p50:.0f}", f"{p99:.0f}", f"{cpu_us:.0f}"])
    headings = use, "a second", "ratio", "in single repetitions", "p50 ms", "p99 ms", "CPU µs"
    print(report.markdown_table(headings, rows))
    print(f"{share:.0%} of a core for each node. Other processes took {others_share([found]):.0%} of the machine.")
    print(report.machine_text(report.machine()))
    ratio, least = median(found.ratios(f"{nodes} nodes")), LINEAR_SHARE_MIN * nodes / servers.NODES
    if failures := sum(map(found.failures, found.results)):
        raise BenchmarkError(f"{failures:,} requests failed")
    if ratio < least:
        raise BenchmarkError(f"{nodes} nodes serve {ratio:.2f} times as much as three, and should serve {least:.1f}")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.scale_out", description=__doc__.partition("\n")[0])
    parser.add_argument("--nodes", type=int, default=12)
    parser.add_argument("--share", type=float, default=0.12, help="of a core for each node")
    parser.add_argument("--use", choices=[use.title for use in uses(0)], default="sessions")
    parser.add_argument("--connections", type=int, default=64, help="to each node")
    parser.add_argument("--repetitions", "--turns", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=5.0, help="of one run")
    return servers.run_to_the_end(partial(compare, **vars(parser.parse_args())))


if __name__ == "__main__":
    sys.exit(main())
