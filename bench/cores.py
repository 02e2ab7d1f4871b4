"""The processor time for a request of ordinary clients, on three machines with several processes each.

    python -m bench.cores [--other OTHER/src] [--processes 1,4] [--connections 1,192,500] [--only get,set] [--pairs 3]

The machines are network namespaces. Each connection goes to the shared port of a machine, and has one request under way. The
connections are opened before their load, as those of a pool are. With `--other`, the clusters of both versions take turns, and a
ratio is the median of the pairs.

If each process has a core, the busiest one limits the rate. Its time is given for a request of the whole cluster.
"""

import random
import socket
import time
from collections.abc import Callable
from contextlib import ExitStack
from itertools import count, product
from pathlib import Path
from statistics import median
from typing import NamedTuple

from harness import generator
from harness.network import Network
from harness.repetitions import alternating
from harness.servers import BenchmarkError, processor_seconds
from harness.three_machines import MACHINES, PORT, ThreeMachines
from harness.trials import Parser, Trial, numbers

from bench.cost_rows import encoded
from bench.pages import PYTHON
from bench.processor_time import FIRST_SCRUB_S, VALUE, Words, program_of

KEYS = 2_000
SETTLE_S = 0.05  # for the last copies
LONE_SHARE = 0.1  # of the requests, for one connection


class Row(NamedTuple):
    """`request` gets the number of a key. `before` is sent for each request, and is not timed."""

    request: Callable[[int], Words]
    share: float  # of --requests, so that all rows take about as long
    before: Callable[[int], Words] | None = None


_locks = count()
ROWS = {
    "get": Row(lambda key: ("GET", f"value:{key}"), 1),
    "set": Row(lambda key: ("SET", f"value:{key}", VALUE), 0.6),
    "incr": Row(lambda key: ("INCR", f"counter:{key}"), 0.3),
    "hset": Row(lambda key: ("HSET", f"hash:{key}", f"field:{random.randrange(5)}", VALUE), 0.3),
    "lock": Row(lambda _: ("SET", f"lock:{next(_locks)}", "token", "NX", "PX", 3_600_000), 0.1),
    "push": Row(lambda key: ("RPUSH", f"list:{key}", VALUE), 0.2),
    "pop": Row(lambda key: ("LPOP", f"queue:{key}"), 0.1, lambda key: ("RPUSH", f"queue:{key}", VALUE)),
}


class Cost(NamedTuple):
    all_us: float
    busiest_us: float


class Pool:
    """Connections to all machines of a cluster."""

    def __init__(self, stack: ExitStack, cluster: ThreeMachines, connections: int) -> None:
        self._pids = [info["process_id"] for info in cluster.infos()]
        hosts = [cluster.address(MACHINES[number % len(MACHINES)]) for number in range(connections)]
        self._sockets = [stack.enter_context(socket.create_connection((host, PORT))) for host in hosts]

    def send(self, lines: list[Words]) -> None:
        requests = [encoded(*each) for each in lines]
        measured = generator.measure_all(self._sockets, generator.ANY, requests, len(self._sockets))
        if measured.failures:
            raise BenchmarkError(f"{lines[0][0]!r} has failed: {measured.first_failure}")

    def warm_up(self, seconds: float) -> None:
        """Writes all keys that are read, and then keeps each connection in light use."""
        self.send([ROWS["set"].request(key) for key in range(KEYS)])
        end_s = time.monotonic() + seconds
        while time.monotonic() < end_s:
            self.send([ROWS["get"].request(key % KEYS) for key in range(len(self._sockets))])
            time.sleep(SETTLE_S)

    def cost(self, row: Row, requests: int) -> Cost:
        share = row.share * (LONE_SHARE if len(self._sockets) == 1 else 1)
        keys = random.choices(range(KEYS), k=max(1, round(requests * share)))
        if row.before:
            self.send([*map(row.before, keys)])
            time.sleep(SETTLE_S)
        before = [*map(processor_seconds, self._pids)]
        self.send([*map(row.request, keys)])
        time.sleep(SETTLE_S)
        spent = [
            (processor_seconds(pid) - then) * 1e6 / len(keys) for pid, then in zip(self._pids, before, strict=True)
        ]
        return Cost(sum(spent), max(spent))


def cells(ours: list[float], theirs: list[float] | None = None) -> list[str]:
    if theirs is None:
        return [f"{median(ours):.1f}"]
    ratios = sorted(a / b for a, b in zip(ours, theirs, strict=True))
    return [*cells(ours), *cells(theirs), f"{median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"]


def line_of(pools: list[Pool], row: Row, requests: int, pairs: int) -> list[str]:
    costs: dict[Pool, list[Cost]] = {pool: [] for pool in pools}
    for _, pool in alternating(pairs, pools):
        costs[pool].append(pool.cost(row, requests))
    totals = [[each.all_us for each in own] for own in costs.values()]
    busiest = [[each.busiest_us for each in own] for own in costs.values()]
    return [*cells(*totals), *cells(*busiest)]


def compare(
    trial: Trial,
    other: Path | None,
    processes: list[int],
    connections: list[int],
    only: list[str],
    pairs: int,
    requests: int,
    warm_up: float,
    python: str,
) -> None:
    if other and not (other / "ringwise").is_dir():
        raise BenchmarkError(f"{other} has no package ringwise")
    sources = {"this": Path(__file__).parents[1] / "src"} | ({"other": other} if other else {})
    programs = [program_of(trial, title, source, python) for title, source in sources.items()]
    network, hosts = Network(trial, len(MACHINES) * len(programs) * len(processes)), count(0, len(MACHINES))
    clusters = {
        number: [
            ThreeMachines(trial, number, program=each, network=network, hosts_before=next(hosts)) for each in programs
        ]
        for number in processes
    }
    time.sleep(FIRST_SCRUB_S if warm_up else 0)
    beside = ["other", "ratio"] if other else []
    headings = ["command", "processes", "all processes", *beside, "the busiest", *beside]
    for size in connections:
        with ExitStack() as stack:
            pools = {number: [Pool(stack, each, size) for each in own] for number, own in clusters.items()}
            for own in pools.values():
                for pool in own:
                    pool.warm_up(warm_up)
            rows = [
                [name, number, *line_of(pools[number], ROWS[name], requests, pairs)]
                for name, number in product(only, processes)
            ]
        trial.table(f"Microseconds for a request; connections: {size}", headings, rows)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--other", type=Path, help="the folder src of another version")
    parser.add_argument("--processes", type=numbers, default=[1, 4], help="on each machine")
    parser.add_argument("--connections", type=numbers, default=[1, 192, 500], help="to all machines together")
    parser.add_some_of("--only", ROWS)
    parser.add_argument("--pairs", type=int, default=3)
    parser.add_argument("--requests", type=int, default=10_000, help="in a run of GETs; dearer commands get fewer")
    parser.add_argument("--warm-up", type=float, default=2.0, help="seconds")
    parser.add_argument("--python", default=PYTHON)
    parser.run(compare)
