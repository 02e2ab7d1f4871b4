"""An hour of mixed load: memory, disk, p99, threads and open files must level off.

    python -m checks.load.soak [--minutes 60] [--rate 5000] [--mixed-rate 10] [--expiry 60] [--share 0.12]
        [-- OPTIONS OF THE NODES]

Scripts, locks, queues and short connections use a bounded set of keys (workloads/mixed.py). Sessions take half of the capacity.

A third of their requests make a new session, and the others read one that is at most half as old as the expiry. That is an open
loop (bench/openloop.py). Flat means that the last quarter of the run stays within `GROWTH_MAX` of the quarter before; steady
growth from nothing would show as 1.33. Exits with 1 if it does not, or if a request fails.

The capacity is what another cluster serves for good, when it also flushes and collects what it has written. That takes
`CAPACITY_SECONDS` to find, and is far less than the best rate of a few seconds.

With `--share`, each node gets that share of a core, no less and no more, and the capacity is measured under this cap. So the
result holds on a machine that has other work, or fewer cores than nodes. It needs root.
"""

import random
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from zlib import crc32

from bench.openloop import LANES_PER_NODE, Load, best_rate, watch
from harness import servers
from harness.clients import call, total
from harness.dev_cluster import DevCluster
from harness.latency import Histogram
from harness.load import Load as Roles
from harness.servers import System
from harness.shares import cap_each
from harness.trials import Parser, Trial

from checks.workloads.mixed import Mixed

GROWTH_MAX = {"memory": 1.1, "disk": 1.15, "p99": 1.5, "threads": 1.1, "files": 1.1}
CAPACITY_SECONDS = 90  # of which the second half counts
LANES = LANES_PER_NODE * servers.NODES
VALUE_BYTES = 100


class Sessions:
    """Requests without end. A session is read over the connection that made it, so it must be found."""

    def __init__(self, expiry_s: int, rate: float) -> None:
        rng = random.Random(rate)
        self._key = b"session:%04x%%012d" % rng.getrandbits(16)
        key = b"$24\r\n%b\r\n" % self._key
        value, expiry = rng.randbytes(VALUE_BYTES // 2).hex().encode(), b"%d" % expiry_s
        rest = b"$%d\r\n%b\r\n$2\r\nEX\r\n$%d\r\n%b\r\n" % (len(value), value, len(expiry), expiry)
        self._set, self._get = b"*5\r\n$3\r\nSET\r\n" + key + rest, b"*2\r\n$3\r\nGET\r\n" + key
        self._recent = max(1, int(rate * expiry_s / 2 / 3 / LANES))  # sessions of one connection
        self._sent_s = [0.0] * (4 * self._recent * LANES)  # a ring, with the wall clock at each SET

    def __len__(self) -> int:
        return sys.maxsize

    def __getitem__(self, number: int) -> bytes:
        session = self._session(number)
        if number // LANES % 3:
            return self._get % session
        self._sent_s[session % len(self._sent_s)] = time.time()
        return self._set % session

    def key_and_age_s(self, number: int) -> tuple[str, float]:
        """Returns the key of a recent request, and how long ago its SET was sent. Like expiry, this follows the wall clock."""
        session = self._session(number)
        return (self._key % session).decode(), time.time() - self._sent_s[session % len(self._sent_s)]

    def _session(self, number: int) -> int:
        row, lane = divmod(number, LANES)
        newest, is_read = divmod(row, 3)
        back = crc32(b"%d" % number) % min(newest + 1, self._recent) if is_read else 0
        return (newest - back) * LANES + lane


def explain_miss(sessions: Sessions, port: int, number: int) -> None:
    key, age_s = sessions.key_and_age_s(number)
    owners = call(port, "RW.EXPLAIN", key)["owners"]
    print(f"{key} is missing {age_s:.1f} s after its SET, by the wall clock. Its owners hold: {owners}", flush=True)


@dataclass(frozen=True)
class Line:
    """A minute of the run: the peaks of memory and disk, in MB of all nodes, p99 in ms, and the medians of threads and
    open files."""

    memory: float
    disk: float
    p99: float
    threads: float
    files: float


def growth(lines: Sequence[Line]) -> dict[str, float]:
    """The last quarter, divided by the one before."""
    quarter = len(lines) // 4
    before, last = lines[-2 * quarter : -quarter], lines[-quarter:]
    return {
        "memory": max(line.memory for line in last) / max(line.memory for line in before),
        "disk": max(line.disk for line in last) / max(line.disk for line in before),
        "p99": median(line.p99 for line in last) / median(line.p99 for line in before),
        "threads": max(line.threads for line in last) / max(line.threads for line in before),
        "files": max(line.files for line in last) / max(line.files for line in before),
    }


def entries(system: System, folder: str) -> int:
    """Counts the entries of this folder in /proc, for all nodes."""
    return sum(1 for pid in system.pids for _ in Path(f"/proc/{pid}/{folder}").iterdir())


def cluster(trial: Trial, share: float, options: Sequence[str]) -> System:
    system = DevCluster.of(trial, *options).system
    cap_each(trial, system.pids, share)
    return system


def capacity(trial: Trial, share: float, options: Sequence[str]) -> float:
    """Answers a second, to more requests than are served. The sessions expire at once, so a read that finds none counts, too."""
    with trial.part("capacity") as part:
        system = cluster(part, share, options)
        best = best_rate(system, partial(Sessions, 60))
        load, answers = Load(Sessions(1, best), best, CAPACITY_SECONDS, persists=True), list[int]()
        watch(load, system.ports, lambda _: answers.append(load.answered - load.failures + load.errors["None"]))
    half = CAPACITY_SECONDS // 2
    lasting = (answers[-1] - answers[-1 - half]) / half
    print(f"capacity: {lasting:,.0f} requests a second; {best:,.0f} for a few seconds", flush=True)
    return lasting


def soak(
    trial: Trial,
    minutes: float,
    rate: float | None,
    expiry: int,
    share: float,
    options: Sequence[str],
    mixed_rate: float,
) -> None:
    seconds = max(4, round(minutes * 60))
    line_seconds = min(60, seconds // 4)
    lines: list[Line] = []
    sizes: list[tuple[float, ...]] = []
    rate = rate or round(capacity(trial, share, options) / 2)
    system = cluster(trial, share, options)
    sessions = Sessions(expiry, rate)
    load = Load(sessions, rate, seconds)
    load.on_miss = partial(explain_miss, sessions, system.ports[0])
    load.behind_max = rate * expiry / 2  # later reads would find their sessions expired

    clock_offset_s = time.time() - time.monotonic()

    def look(second: int) -> None:
        nonlocal clock_offset_s
        earlier_s, clock_offset_s = clock_offset_s, time.time() - time.monotonic()
        if (jump_s := clock_offset_s - earlier_s) > 1:
            print(f"The clock of this machine has jumped by {jump_s:.1f} s, so sessions expire early.", flush=True)
        sizes.append(
            (
                system.rss_bytes() / 1e6,
                servers.disk_bytes(trial.directory) / 1e6,
                entries(system, "task"),
                entries(system, "fd"),
            )
        )
        if second % line_seconds:
            return
        latencies, load.latencies = load.latencies, Histogram()
        memory, disk, threads, files = zip(*sizes, strict=True)
        line = Line(max(memory), max(disk), latencies.percentile_ms(99), median(threads), median(files))
        lines.append(line)
        sizes.clear()
        served = f"{latencies.total() / line_seconds:9,.0f} {latencies.percentile_ms(50):7.1f} {line.p99:7.1f}"
        waiting = max(0, (second - expiry) * rate / 3 - total(system.ports, "reaped"))
        held = f"{line.memory:9,.0f} {line.disk:7,.0f} {line.threads:7.0f} {line.files:5.0f} {waiting:11,.0f}"
        print(f"{second / 60:6.1f} {served} {held} {load.failures:6}", flush=True)

    print(f"{rate:,.0f} requests a second" + (f"; each node has {share:.0%} of a core" if share else ""))
    print("minute  served/s  p50 ms  p99 ms memory MB disk MB threads files uncollected failed", flush=True)
    with Roles(Mixed(trial, system.ports).roles if mixed_rate else (), rate=mixed_rate):
        watch(load, system.ports, look)
    found = growth(lines)
    rows = [[name, f"{found[name]:.2f}", f"{most:.2f}"] for name, most in GROWTH_MAX.items()]
    trial.table("Growth", ("", "last quarter ÷ the one before", "at most"), rows)
    trial.expect_none([name for name, most in GROWTH_MAX.items() if found[name] > most], "figures are not flat")
    trial.expect(not load.failures, f"{load.failures:,} requests failed, the first with: {load.first_failure}")


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--minutes", type=float, default=60.0)
    parser.add_argument("--mixed-rate", type=float, default=10.0, help="rounds a second of each mixed client; 0: none")
    parser.add_argument("--rate", type=float, help="requests a second (default: half of the capacity, measured first)")
    parser.add_argument("--expiry", type=int, default=60, help="of a session, in seconds")
    parser.add_argument("--share", type=float, default=0.0, help="of a core for each node (default: no cap)")
    parser.add_argument("options", nargs="*", help="of `ringwise dev`, after --")
    parser.run(soak)
