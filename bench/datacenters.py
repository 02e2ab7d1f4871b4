"""Two data centres of three nodes each, 40 ms apart: what the distance, an outage and a cut cost.

    python -m bench.datacenters [--short] [--json FILE]

The nodes run under `ringwise dev --datacenters 2`, whose network between them counts the bytes. All requests have the default
level. The exit code is 1 if a promise is broken. The short form does not judge latencies.
"""

import argparse
import json
import os
import signal
import statistics
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import redis
from harness import generator, report, servers
from redis.backoff import NoBackoff
from redis.retry import Retry

from bench import openloop
from ringwise.admin.supervision.supervisor import ask

LATENCY_MS = 40
RATE = 1_000  # requests a second, while latencies are measured
KEYS = 2_000
LARGE = 10_000  # bytes of a value, so that other messages hardly count
SHARED_KEYS = [f"both:{number}" for number in range(200)]  # that both sides of the cut write
PAUSE_S = 0.005  # of a writer, after each write
P99_RATIO_MAX = 1.2
CROSSINGS_MAX = 1.5  # without a relay: 3
CONVERGED_S_MAX = 180.0

Figures = dict[str, float]


def client_of(port: int) -> Any:
    return redis.Redis(port=port, protocol=3, socket_timeout=30, retry=Retry(NoBackoff(), 0), decode_responses=True)


@dataclass
class Writer:
    """Writes new keys through one node, and reads each back. The value of a key is its name."""

    port: int
    prefix: str
    acknowledged: list[str] = field(default_factory=list)
    errors: int = 0

    def run(self, over: threading.Event) -> None:
        with client_of(self.port) as client:
            while not over.wait(PAUSE_S):
                key = f"{self.prefix}:{self.port}:{len(self.acknowledged) + self.errors}"
                try:
                    client.set(key, key)
                    self.acknowledged.append(key)
                    self.errors += client.get(key) != key
                except redis.RedisError:
                    self.errors += 1


class World:
    """The six nodes."""

    def __init__(self, stack: ExitStack, directory: Path) -> None:
        self._system = servers.ringwise(stack, directory, "", "wan", 6, ["--datacenters", "2"])
        self._data = directory / "data"
        self._ports = self._system.ports
        self._eu = self._ports[:3]

    def _wan(self, *, cut: bool = False, latency_ms: float | None = None) -> int:
        """Returns the bytes that have crossed."""
        return int(str(ask(self._data, "wan", None, cut=cut, latency_ms=latency_ms)["bytes"]))

    def distance(self, pairs: int, seconds: float) -> Figures:
        generator.preload(self._eu[0], KEYS, 100)
        bench = openloop.Bench(servers.running("eu", "eu", self._eu), KEYS, 100, report.say)
        p99_ms: dict[int, list[float]] = {0: [], LATENCY_MS: []}
        for pair in range(pairs):
            for latency_ms in sorted(p99_ms, reverse=bool(pair % 2)):
                self._wan(latency_ms=latency_ms)
                p99_ms[latency_ms].append(bench.probe(RATE, seconds).p99_ms)
        self._wan(latency_ms=LATENCY_MS)
        return {
            "p99 ms without delay": statistics.median(p99_ms[0]),
            "p99 ms with delay": statistics.median(p99_ms[LATENCY_MS]),
            "ratio": statistics.median(far / near for near, far in zip(*p99_ms.values(), strict=True)),
            "errors": sum(probe.failures + probe.lost for probe in bench.probes),
        }

    def crossings(self, count: int) -> Figures:
        before = self._wan()
        with client_of(self._eu[0]) as client:
            for number in range(count):
                client.set(f"large:{number}", "v" * LARGE)
            began_s = time.monotonic()
            client.execute_command("RW.AT", "each_quorum", "SET", "last", "1")  # it follows the others
            each_ms = 1000 * (time.monotonic() - began_s)
        crossed = self._wan() - before
        return {
            "bytes written": count * LARGE,
            "bytes crossed": crossed,
            "crossings": crossed / (count * LARGE),
            "ms of one write at each_quorum": each_ms,
        }

    def outage(self, seconds: float) -> Figures:
        """eu is killed, which has most of the voters."""
        with self._writers("outage") as writers:
            servers.until(lambda: all(len(each.acknowledged) > 100 for each in writers), "writes on both sides")
            for pid in servers.pids_listening(self._eu):
                os.kill(pid, signal.SIGKILL)
            time.sleep(seconds)
            for number in (1, 2, 3):
                ask(self._data, "start", number)
        return {"errors": sum(each.errors for each in writers if each.port not in self._eu), **self._converge(writers)}

    def cut(self, seconds: float) -> Figures:
        with self._writers("cut") as writers:
            self._wan(cut=True)
            for port, value in ((self._ports[0], "eu"), (self._ports[3], "us")):
                self._ask_about(port, SHARED_KEYS, ["SET"], value)
            time.sleep(seconds)
        figures = {"errors": sum(each.errors for each in writers), **self._converge(writers)}
        replies = [
            each
            for port in self._ports
            for each in self._ask_about(port, SHARED_KEYS, ["RW.AT", "local_one", "RW.GET"])
        ]
        lacking = sum({each["value"] for each in reply["siblings"]} != {"eu", "us"} for reply in replies)
        return {**figures, "keys that both wrote": len(SHARED_KEYS), "copies without both siblings": lacking}

    @contextmanager
    def _writers(self, prefix: str) -> Iterator[list[Writer]]:
        writers, over = [Writer(port, prefix) for port in self._ports], threading.Event()
        threads = [threading.Thread(target=writer.run, args=(over,)) for writer in writers]
        for thread in threads:
            thread.start()
        try:
            yield writers
        finally:
            over.set()
            for thread in threads:
                thread.join()

    def _converge(self, writers: Sequence[Writer]) -> Figures:
        """Heals the network, and waits until every node has every write. Reads at `local_one` repair nothing."""
        began_s, before = time.monotonic(), self._wan()
        ask(self._data, "heal", None)
        servers.until(
            lambda: all("hints_waiting:0\r" in str(servers.ask(port, "INFO", "ringwise")) for port in self._ports),
            "handoff",
            CONVERGED_S_MAX,
        )
        handoff_s = time.monotonic() - began_s
        keys = [key for writer in writers for key in writer.acknowledged]
        lacking = dict.fromkeys(self._ports, keys)
        while any(lacking.values()) and time.monotonic() < began_s + CONVERGED_S_MAX:
            time.sleep(0.1)
            for port, some in lacking.items():
                values = self._ask_about(port, some, ["RW.AT", "local_one", "GET"])
                lacking[port] = [key for key, value in zip(some, values, strict=True) if value != key]
        return {
            "acknowledged writes": len(keys),
            "lost copies": sum(map(len, lacking.values())),
            "seconds until all hints were handed over": handoff_s,
            "seconds until all copies were checked": time.monotonic() - began_s,
            "bytes crossed meanwhile": self._wan() - before,
        }

    def _ask_about(self, port: int, keys: Sequence[str], command: Sequence[str], *arguments: str) -> list[Any]:
        replies: list[Any] = []
        with client_of(port) as client:
            for start in range(0, len(keys), 1000):
                pipeline = client.pipeline(transaction=False)
                for key in keys[start : start + 1000]:
                    pipeline.execute_command(*command, key, *arguments)
                replies += pipeline.execute()
        return replies


def run(short: bool, path: Path | None) -> None:
    with ExitStack() as stack:
        world = World(stack, Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="datacenters-"))) / "world")
        results = {
            "a write crosses once": world.crossings(1_000),
            "local_quorum": world.distance(*((1, 1) if short else (7, 5))),
            "eu is killed": world.outage(2 if short else 20),
            "the network is cut": world.cut(3 if short else 60),
        }
    for title, figures in results.items():
        print(
            report.markdown_table([title, ""], [[what, f"{round(figure, 2):,}"] for what, figure in figures.items()]),
            end="\n\n",
        )
    print(report.machine_text(report.machine()))
    if path is not None:
        path.write_text(json.dumps(results, indent=1))
    limits = {"errors": 0, "lost copies": 0, "copies without both siblings": 0, "crossings": CROSSINGS_MAX}
    limits |= {} if short else {"ratio": P99_RATIO_MAX}
    broken = [
        f"{title}: {what}"
        for title, figures in results.items()
        for what in limits
        if figures.get(what, 0) > limits[what]
    ]
    if broken:
        raise servers.BenchmarkError(f"above the limit: {'; '.join(broken)}")


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.datacenters", description=__doc__.partition("\n")[0])
    parser.add_argument("--short", action="store_true", help="seconds instead of minutes")
    parser.add_argument("--json", type=Path)
    options = parser.parse_args()
    return servers.run_to_the_end(lambda: run(options.short, options.json))


if __name__ == "__main__":
    sys.exit(main())
