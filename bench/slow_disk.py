"""What a slow disk leaves of the rates from the page cache, beside Kvrocks.

    python -m bench.slow_disk [--read-ms 1] [--items 300000] [--requests 10000] [--only ringwise,kvrocks]

Three nodes with the memory of capacity.py get so many strings of 300 bytes, and as many fields in hashes of 1,000. Then 50
connections ask one node, by turns without and with the delay (harness/network_disk.py). The table has the medians of three such
pairs. The latency is that of an open loop.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from statistics import median
from typing import NamedTuple

from harness import generator, report
from harness.generator import command, key_of
from harness.network_disk import NetworkDisk
from harness.servers import BenchmarkError, System
from harness.trials import Parser, Trial

from bench import openloop, pages
from bench.capacity import FILLED_AT_ONCE, SYSTEMS, rng, strings, text

VALUE_BYTES, FIELDS, PAIRS = 300, 1_000, 3
LIGHT_RATE, LIGHT_SECONDS = 400, 5.0

LOADS: dict[str, Callable[[int], bytes]] = {
    "GET": lambda item: command(b"GET", key_of(item)),
    "HGET": lambda item: command(b"HGET", b"h%d" % (item // FIELDS), key_of(item)),
    "SET": lambda item: command(b"SET", key_of(item), text(VALUE_BYTES)),
}


class Window(NamedTuple):
    rate: float
    processor_us: float  # of all nodes for a request, as are the reads
    reads: float
    main_thread_reads: float


def fill_hash(items: range) -> bytes:
    fields = (word for item in items for word in (key_of(item), pages.value()))
    return command(b"HSET", b"h%d" % (items[0] // FIELDS), *fields)


def fill(system: System, items: int) -> None:
    for filling in (strings(lambda: text(VALUE_BYTES)), fill_hash):
        pages.send(system, [filling(range(at, at + FILLED_AT_ONCE)) for at in range(0, items, FILLED_AT_ONCE)], 4)
    pages.flush(system)


def drawn(name: str, items: int, count: int) -> list[bytes]:
    return [LOADS[name](rng.randrange(items)) for _ in range(count)]


def window(system: System, disk: NetworkDisk, read_ms: float, commands: list[bytes]) -> Window:
    """The first half of the commands is a warm-up, in which nodes learn how fast the disk is."""
    disk.set_delay(read_ms)
    pages.send(system, commands[: len(commands) // 2])
    disk.take_reads()
    before_s = system.cpu_seconds()
    sent = generator.measure_all(system.ports[:1], generator.ANY, commands[len(commands) // 2 :])
    if sent.failures:
        raise BenchmarkError(f"{system.title}: {sent.failures} requests have failed: {sent.first_failure}")
    totals = (system.cpu_seconds() - before_s) * 1e6, *disk.take_reads()
    return Window(sent.rps, *(each / sent.requests for each in totals))


def compare(trial: Trial, system: System, disk: NetworkDisk, read_ms: float, items: int, requests: int) -> None:
    rows = []
    for name in LOADS:
        windows = [window(system, disk, ms, drawn(name, items, requests)) for ms in (0, read_ms) * PAIRS]
        fast, slow = (Window(*map(median, zip(*windows[first::2], strict=True))) for first in range(2))
        rates = [f"{each.rate:,.0f} ({each.processor_us:,.0f})" for each in (fast, slow)]
        rows.append([name, *rates, *(f"{each:.2f}" for each in (slow.rate / fast.rate, *slow[2:]))])
    headings = ["", "page cache", f"{read_ms:g} ms a read", "ratio", "reads for a request", "in a main thread"]
    trial.table(f"{system.title}: requests a second (processor time of one, in µs)", headings, rows)
    light = openloop.Bench(replace(system, ports=system.ports[:1]), drawn("GET", items, requests), report.say)
    probe = light.probe(LIGHT_RATE, min(LIGHT_SECONDS, requests / LIGHT_RATE), waits=True)
    trial.expect(not (probe.failures or probe.lost), f"{system.title}: GET: {probe.first_failure or 'no reply'}")
    trial.note(f"{LIGHT_RATE} GETs a second: the median is {probe.p50_ms:.1f} ms, and p99 is {probe.p99_ms:.1f} ms.")


def measure(trial: Trial, read_ms: float, items: int, requests: int, only: list[str]) -> None:
    for key in only:
        with trial.part(key) as part:
            disk = NetworkDisk(part.directory)
            with disk.attached():
                system = SYSTEMS[key](part)
            fill(system, items)
            compare(trial, system, disk, read_ms, items, requests)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--read-ms", type=float, default=1.0)
    parser.add_argument("--items", type=int, default=300_000)
    parser.add_argument("--requests", type=int, default=10_000, help="of one window")
    parser.add_some_of("--only", ("ringwise", "kvrocks"))
    parser.run(measure)
