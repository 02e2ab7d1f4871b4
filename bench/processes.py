"""`ringwise serve --processes 2` beside `--processes 1`: reads at level `one`, each process with 30% of a core.

With this cap, a machine with two cores has room for both processes and for the load generator. The cap needs no privileges: a
process that has used up its share is stopped with SIGSTOP until it has some again.

    .venv/bin/python -m bench.processes [--share 0.3] [--connections 64] [--requests 20000] [--pairs 5]
"""

import os
import signal
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from multiprocessing import get_context
from multiprocessing.synchronize import Event
from pathlib import Path

from harness.generator import preload
from harness.redis_benchmark import run
from harness.repetitions import PAIR_HEADINGS, alternating, pair_cells
from harness.servers import (
    Node,
    free_base,
    pids_listening,
    port_options,
    processor_seconds,
)
from harness.trials import Parser, Trial

COUNTS = (1, 2)
VALUE_BYTES = 100
TICK_S = 0.002
BURST_S = 0.01  # of processor time that an idle process saves up
ENOUGH = 0.9  # of its share: a run with less says more about the other users of the machine
ATTEMPTS_MAX = 20
QUIET_S = 3.0  # after the writes, for the second copies and a flush


def limit(pids: Sequence[int], share: float, started: Event) -> None:
    """Gives each process at most this share of a core, until this process ends."""
    budgets = dict.fromkeys(pids, 0.0)
    used = {pid: processor_seconds(pid) for pid in pids}
    then = time.monotonic()
    started.set()
    while True:
        time.sleep(TICK_S)
        now = time.monotonic()
        for pid in pids:
            total = processor_seconds(pid)
            budgets[pid] = min(BURST_S, budgets[pid] + share * (now - then)) - (total - used[pid])
            used[pid] = total
            os.kill(pid, signal.SIGCONT if budgets[pid] > 0 else signal.SIGSTOP)
        then = now


@contextmanager
def limited(pids: Sequence[int], share: float) -> Iterator[None]:
    context = get_context("spawn")
    started = context.Event()
    limiter = context.Process(target=limit, args=(pids, share, started), daemon=True)
    limiter.start()
    try:
        started.wait()
        yield
    finally:
        limiter.kill()
        limiter.join()
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def serve(stack: ExitStack, directory: Path, processes: int, keys: int) -> tuple[int, list[int]]:
    """The shared port and the process ids of a host with data."""
    first = free_base(processes + 1)
    options = ["--processes", str(processes), "--level", "one", "--data-dir", str(directory), *port_options(first)]
    host = Node("host", first, directory, directory.with_suffix(".log"), options)
    stack.callback(host.stop)
    host.start()
    host.process.wait_for(" ready ", processes)
    preload(first, keys, VALUE_BYTES)
    return first, pids_listening([first + 3000 + number for number in range(processes)])


def rate(
    trial: Trial, port: int, pids: Sequence[int], share: float, connections: int, requests: int, keys: int
) -> float:
    """Reads a second, of a run in which the processes got their share. Others may use the machine, too."""
    for _ in range(ATTEMPTS_MAX):
        began_s, before = time.monotonic(), sum(map(processor_seconds, pids))
        figures = run(
            port,
            "get",
            requests=requests * len(pids),
            keys=keys,
            value_bytes=VALUE_BYTES,
            pipeline=1,
            connections=connections,
        )
        cores = (sum(map(processor_seconds, pids)) - before) / (time.monotonic() - began_s)
        counts = cores >= ENOUGH * share * len(pids)
        remark = "" if counts else ", too few: again"
        print(f"processes: {len(pids)}, {figures.rate:,.0f} GET/s with {cores:.2f} cores{remark}", file=sys.stderr)
        if counts:
            return figures.rate
    trial.note(f"A rate is too low, because {len(pids)} processes did not get {share:.0%} of a core each.")
    return figures.rate


def compare(trial: Trial, share: float, connections: int, requests: int, pairs: int, keys: int) -> None:
    hosts = {count: serve(trial, trial.directory / str(count), count, keys) for count in COUNTS}
    time.sleep(QUIET_S)
    rates: dict[int, list[float]] = {count: [] for count in COUNTS}
    trial.enter_context(limited([pid for _, pids in hosts.values() for pid in pids], share))
    for _, count in alternating(pairs, COUNTS):
        rates[count].append(rate(trial, *hosts[count], share, connections, requests, keys))
    trial.table("GET/s", ("2 processes", "1 process", *PAIR_HEADINGS), [pair_cells(rates[2], rates[1])], 0)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--share", type=float, default=0.3)
    parser.add_argument("--connections", type=int, default=64)
    parser.add_argument("--requests", type=int, default=20_000, help="of a run, for each process")
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.run(compare)
