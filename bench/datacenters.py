"""Two data centres of three nodes each, 40 ms apart: what the distance, an outage and a cut cost.

    python -m bench.datacenters [--short] [--json FILE]

The nodes run under `ringwise dev --datacenters 2`, whose network between them counts the bytes. All requests have the default
level. The exit code is 1 if a request fails, or if a copy lacks a write.
"""

import statistics
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from harness import generator, report, servers
from harness.clients import client_of, for_each_key, total
from harness.dev_cluster import DevCluster
from harness.ledger import Ledger, Writer
from harness.repetitions import alternating
from harness.trials import Parser, Trial

from bench import openloop

LATENCY_MS = 40
RATE = 1_000  # requests a second, while latencies are measured
KEYS = 2_000
LARGE = 10_000  # bytes of a value, so that other messages hardly count
SHARED_KEYS = [f"both:{number}" for number in range(200)]  # that both sides of the cut write
PAUSE_S = 0.005  # of a writer, after each write
CONVERGED_S_MAX = 180.0

Figures = dict[str, float]


class World:
    """The six nodes."""

    def __init__(self, trial: Trial) -> None:
        self._cluster = DevCluster.of(trial, "--datacenters=2", nodes=6)
        self._ports = self._cluster.system.ports
        self._clients = [trial.enter_context(client_of(port)) for port in self._ports]
        self._eu = self._ports[:3]

    def _wan(self, *, cut: bool = False, latency_ms: float | None = None) -> int:
        """Returns the bytes that have crossed."""
        return int(self._cluster.supervisor("wan", cut=cut, latency_ms=latency_ms)["bytes"])

    def distance(self, pairs: int, seconds: float) -> Figures:
        generator.preload(self._eu[0], KEYS, 100)
        bench = openloop.Bench(servers.running("eu", "eu", self._eu), openloop.reads_and_writes(KEYS, 100), report.say)
        p99_ms: dict[int, list[float]] = {0: [], LATENCY_MS: []}
        for _, latency_ms in alternating(pairs, list(p99_ms)):
            self._wan(latency_ms=latency_ms)
            p99_ms[latency_ms].append(bench.probe(RATE, seconds, waits=True).p99_ms)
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
            self._cluster.kill(1, 2, 3)
            time.sleep(seconds)
            self._cluster.start_again(1, 2, 3)
        return {"errors": _errors(writers[3:]), **self._converge(writers)}

    def cut(self, seconds: float) -> Figures:
        with self._writers("cut") as writers:
            self._wan(cut=True)
            for client, value in ((self._clients[0], "eu"), (self._clients[3], "us")):
                for_each_key(client, ["SET"], SHARED_KEYS, value)
            time.sleep(seconds)
        figures = {"errors": _errors(writers), **self._converge(writers)}
        read = "RW.AT", "local_one", "RW.GET"
        replies = [reply for client in self._clients for reply in for_each_key(client, read, SHARED_KEYS)]
        lacking = sum({each["value"] for each in reply["siblings"]} != {"eu", "us"} for reply in replies)
        return {**figures, "keys that both wrote": len(SHARED_KEYS), "copies without both siblings": lacking}

    @contextmanager
    def _writers(self, prefix: str) -> Iterator[list[Writer]]:
        """One for each node."""
        writers = [Writer(f"{prefix}:{at}", PAUSE_S, lambda at=at: self._clients[at]) for at in range(len(self._ports))]
        try:
            yield writers
        finally:
            for writer in writers:
                writer.stop()

    def _converge(self, writers: Sequence[Writer]) -> Figures:
        """Heals the network, and waits until every node has every write. Reads at `local_one` repair nothing."""
        began_s, before = time.monotonic(), self._wan()
        self._cluster.supervisor("heal")
        handoff_s = servers.until(lambda: not total(self._ports, "hints_waiting"), "handoff", CONVERGED_S_MAX)
        keys = [key for writer in writers for key in writer.acknowledged]
        lacking = [keys] * len(self._ports)
        while any(lacking) and time.monotonic() < began_s + CONVERGED_S_MAX:
            time.sleep(0.1)
            for at, client in enumerate(self._clients):
                lacking[at] = list(Ledger.of({key: key for key in lacking[at]}).lost(client, level="local_one"))
        return {
            "acknowledged writes": len(keys),
            "lost copies": sum(map(len, lacking)),
            "seconds until all hints were handed over": handoff_s,
            "seconds until all copies were checked": time.monotonic() - began_s,
            "bytes crossed meanwhile": self._wan() - before,
        }


def _errors(writers: Sequence[Writer]) -> int:
    return sum(len(writer.ledger.failed()) + len(writer.ledger.wrong) for writer in writers)


def measure(trial: Trial, short: bool) -> None:
    world = World(trial)
    trial.figures = {
        "a write crosses once": world.crossings(1_000),
        "local_quorum": world.distance(*((1, 1) if short else (7, 5))),
        "eu is killed": world.outage(2 if short else 20),
        "the network is cut": world.cut(3 if short else 60),
    }
    for title, figures in trial.figures.items():
        trial.table(title, ("", ""), [[what, round(figure, 2)] for what, figure in figures.items()])
        for what in ("errors", "lost copies", "copies without both siblings"):
            trial.expect(not figures.get(what), f"{title}: {figures.get(what)} {what}")


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--short", action="store_true", help="seconds instead of minutes")
    parser.run(measure)
