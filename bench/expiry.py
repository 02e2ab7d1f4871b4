"""The rate of sessions that expire or are deleted on disk, beside that of keys that stay.

    python -m bench.expiry [--seconds 600] [--loads stay,expire,renew,delete] [--only ringwise,kvrocks]

Each load gets three new nodes with a memtable of 16 MiB and a cache of 32 MiB. Fifty connections send one node new keys with 300
bytes, which live for ten seconds. With `renew` and `delete`, every second request sets an earlier key again, or deletes it.
The first three windows do not count for the rates, because nothing is collected in the first 30 seconds.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable, Iterator, Sequence
from random import Random
from statistics import fmean
from typing import NamedTuple

from harness import generator, report, servers
from harness.kvrocks import kvrocks
from harness.servers import BenchmarkError, System
from harness.trials import Parser, Trial

from bench.pages import PYTHON, ringwise

MEMTABLE_MB, CACHE_MB, VALUE_BYTES = 16, 32, 300
EARLY_WINDOWS = 3
LAG_KEYS = 10_000  # between the two requests on a key

_KEY, _VALUE = b"$20\r\nsession:%012d\r\n", b"$%d\r\n%%b\r\n" % VALUE_BYTES
_SET, _DEL = b"*3\r\n$3\r\nSET\r\n" + _KEY + _VALUE, b"*2\r\n$3\r\nDEL\r\n" + _KEY
_SET_EX = b"*5\r\n$3\r\nSET\r\n" + _KEY + _VALUE + b"$2\r\nEX\r\n$2\r\n10\r\n"
LOADS: dict[str, Callable[[int, bytes], Sequence[bytes]]] = {
    "stay": lambda key, value: [_SET % (key, value)],
    "expire": lambda key, value: [_SET_EX % (key, value)],
    "renew": lambda key, value: [_SET_EX % (key, value), _SET_EX % (key - LAG_KEYS, value)],
    "delete": lambda key, value: [_SET % (key, value), _DEL % (key - LAG_KEYS)],
}


class Window(NamedTuple):
    rate: float
    slowest_ms: float
    records: int  # about: living and expired keys, and tombstones
    memory_mb: float  # of a node
    disk_mb: float


def commands(name: str) -> Iterator[bytes]:
    rng = Random(1)
    values = [rng.randbytes(VALUE_BYTES // 2).hex().encode() for _ in range(10_007)]
    return itertools.chain.from_iterable(map(LOADS[name], itertools.count(LAG_KEYS), itertools.cycle(values)))


def records_of(system: System) -> int:
    text = str(servers.ask(system.ports[0], "INFO", "keyspace", "ringwise")) if system.key == "ringwise" else ""
    keys, waiting = (sum(map(int, re.findall(rf"{name}(\d+)", text))) for name in ("db0:keys=", "reap_waiting:"))
    return keys + servers.NODES * waiting


def run(trial: Trial, system: System, name: str, seconds: int, window_s: float) -> list[Window]:
    windows: list[Window] = []

    def look(rate: float, slowest_ms: float) -> None:
        memory, disk = max(servers.rss_bytes([pid]) for pid in system.pids), servers.disk_bytes(trial.directory)
        windows.append(Window(rate, slowest_ms, records_of(system), memory / 1e6, disk / servers.NODES / 1e6))
        report.say(
            "{}: {:,.0f}/s, {:.0f} ms, {:,} records, {:.0f} MB of memory, {:.0f} on disk".format(name, *windows[-1])
        )

    generator.in_windows(system.ports[0], commands(name), window_s, int(seconds / window_s), look)
    return windows


def growth(figures: Sequence[float]) -> float:
    """The mean of the last third, divided by that of the third before."""
    third = len(figures) // 3
    return fmean(figures[-third:]) / (fmean(figures[-2 * third : -third]) or 1)


def measure(trial: Trial, seconds: int, window_s: float, loads: list[str], only: list[str], python: str) -> None:
    if not 0 < window_s <= seconds / (EARLY_WINDOWS + 1):
        raise BenchmarkError(f"--window has to be above 0, and --seconds at least {EARLY_WINDOWS + 1} times as long")
    for key in only:
        rows, staying = [], 0.0
        for name in filter(loads.__contains__, LOADS):
            with trial.part(f"{key}-{name}") as part:
                if key == "kvrocks":
                    system = kvrocks(part, part.directory, MEMTABLE_MB, CACHE_MB)
                else:
                    system = ringwise(part, MEMTABLE_MB, CACHE_MB, python)
                rates, slowest_ms, *sizes = zip(*run(part, system, name, seconds, window_s), strict=True)
            mean, worst = fmean(rates[EARLY_WINDOWS:]), min(rates[EARLY_WINDOWS:])
            staying = mean if name == "stay" else staying
            shares = f"{mean / staying:.2f} ({worst / staying:.2f})" if staying else ""
            ends = [f"{max(each):,.0f} ({growth(each):.2f})" for each in sizes]
            rows.append([name, f"{mean:,.0f} ({worst:,.0f})", shares, f"{max(slowest_ms):.0f}", *ends])
        headings = ["load", "a second (worst window)", "÷ stay", "slowest ms", "records", "memory, MB", "disk, MB"]
        trial.table(f"{system.title}; sizes are the peak of a node (last third ÷ the third before)", headings, rows)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--seconds", type=int, default=600, help="of each load")
    parser.add_argument("--window", dest="window_s", type=float, default=10.0, help="seconds between two measurements")
    parser.add_argument("--python", default=PYTHON, help="for the nodes of Ringwise")
    parser.add_some_of("--loads", LOADS)
    parser.add_some_of("--only", ("ringwise", "kvrocks"))
    parser.run(measure)
