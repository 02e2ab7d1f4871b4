"""The processor time of all nodes while one of three gets its data back, beside the last release (R5, T4).

    python -m checks.membership.sync_cost [--cases strings,missed] [--keys 200000] [--clients]
        [--engine btree] [--memtable-mb 512]

The third node is either replaced by an empty one, or returns after it has missed writes for which there are no hints. The nodes
have more data than memory, unless the memtable is raised. The time counts from the node's first answer until it has its data and
all nodes are quiet. That includes the wait for its first round of anti-entropy, and the collection of tombstones meanwhile.
Afterwards, repairs have to end without a difference.

With `--clients`, one client reads and writes in one slot meanwhile, and its requests count, too.
"""

from __future__ import annotations

import random
import shutil
import socket
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from statistics import quantiles
from threading import Event
from typing import Any, NamedTuple, cast

from bench.one_node import send_all
from harness import servers
from harness.clients import call
from harness.generator import command, key_of
from harness.trials import Parser, Trial

from checks.upgrades import releases

OPTIONS = "--cache-mb=32", "--hints-max=1"
BUCKET = "1"
VALUE_BYTES = 300
LOOK_S = 1.0  # a look costs the nodes about a millisecond
SYNC_S_MAX = 900.0
REQUEST_PAUSE_S = 0.002

Writes = Callable[[int], Iterator[bytes]]


def strings(keys: int, *, first: int = 0, every: int = 1, options: Sequence[bytes] = ()) -> Iterator[bytes]:
    return (
        command(b"SET", key_of(first + at), random.randbytes(VALUE_BYTES), *options) for at in range(0, keys, every)
    )


def tagged(keys: int, count: int = 0) -> Iterator[bytes]:
    """Writes all keys of one slot, or `count` of them."""
    numbers = random.Random(1).sample(range(keys), count) if count else range(keys)
    return (command(b"SET", b"{tag}" + key_of(at), random.randbytes(VALUE_BYTES)) for at in numbers)


def hashes(size: int, fields: int) -> Iterator[bytes]:
    for first in range(0, fields, 100):
        pairs = (word for at in range(first, first + 100) for word in (b"field:%d" % at, random.randbytes(30)))
        yield command(b"HSET", key_of(first // size), *pairs)


def deletions(keys: int) -> Iterator[bytes]:
    return (command(b"DEL", key_of(at)) for at in range(keys))


class Case(NamedTuple):
    title: str
    before: Writes | None  # all nodes get these
    missed: Writes | None = None  # without these, the third node loses its disk


CASES = {
    "strings": Case("empty; strings", strings),
    "hashes": Case("empty; hashes of 200 fields", lambda keys: hashes(200, 4 * keys)),
    "large": Case("empty; hashes of 2,000 fields", lambda keys: hashes(2_000, 4 * keys)),
    "huge": Case("empty; hashes of 50,000 fields", lambda keys: hashes(50_000, 4 * keys)),
    "missed": Case("has missed all keys", None, strings),
    "added": Case("has missed as many keys as it has", strings, lambda keys: strings(keys, first=keys)),
    "overwritten": Case("has old values of all keys", strings, strings),
    "part": Case("has old values of a tenth", strings, partial(strings, every=10)),
    "tagged": Case("has 200 old values; all keys have one hash tag", tagged, partial(tagged, count=200)),
    "tagged-few": Case("has 10 old values; all keys have one hash tag", tagged, partial(tagged, count=10)),
    "deleted": Case("has missed the deletion of all keys", strings, deletions),
    "expired": Case("has missed keys that have expired", None, partial(strings, options=(b"EX", b"1"))),
}


class Cost(NamedTuple):
    processor_s: list[float]  # of each node
    seconds: float
    latencies_ms: list[float]

    def cells(self) -> list[str]:
        each = " + ".join(f"{seconds:.2f}" for seconds in self.processor_s)
        cuts = quantiles(self.latencies_ms, n=100) if self.latencies_ms else None
        return [
            f"{each} = {sum(self.processor_s):.2f}",
            f"{self.seconds:.0f}",
            f"{cuts[49]:.2f} / {cuts[98]:.1f}" if cuts else "",
        ]


def measure(
    trial: Trial, behind: Sequence[str], case: Case, keys: int, clients: bool, engine: str, memtable_mb: int
) -> Cost:
    options = *OPTIONS, f"--memtable-mb={memtable_mb}"
    first, _, third = nodes = servers.serve(trial, trial.directory, *options, behind=behind)
    ports = [node.port for node in nodes]
    call(first.port, "RW.BUCKET", "SET", BUCKET, "ENGINE", engine)
    if case.before:
        send_all(first.port, BUCKET, case.before(keys))
    _wait(lambda: _repair(third.port) == 0, "the copies are equal")
    third.stop()
    missed = list(case.missed(keys)) if case.missed else []
    if missed:
        send_all(first.port, BUCKET, missed)
    else:
        shutil.rmtree(third.data)
        _wait(lambda: not isinstance(servers.ask(first.port, "RW.REPLACE", "n3"), Exception), "n3 is given up")
    servers.running("donors", "the donors", ports[:2]).settle()
    repaired_before = sum(_tally(port, "sent") for port in ports[:2])

    def repaired() -> int:
        return _tally(third.port, "received") + sum(_tally(port, "sent") for port in ports[:2])

    def has_everything() -> bool:
        if missed:  # a few keys have hints, and the others may collect expired ones before it has them
            return repaired() - repaired_before >= 0.99 * len(missed) or _tally(third.port, "equal") > 0
        return third.process is not None and " filled " in third.process.said()

    third.start(behind)
    servers.until(third.answers, "n3 answers")
    before_s, began_s, is_over = [servers.processor_seconds(node.pid) for node in nodes], time.monotonic(), Event()
    with ThreadPoolExecutor(1) as pool:
        latencies = pool.submit(_ask_until, is_over, first.port) if clients else None
        try:
            _wait(has_everything, "n3 has everything")
        finally:
            is_over.set()
    seconds = time.monotonic() - began_s
    servers.running("nodes", "the nodes", ports).settle()
    spent_s = [servers.processor_seconds(node.pid) - then_s for node, then_s in zip(nodes, before_s, strict=True)]
    _wait(lambda: _repair(third.port) == 0, "the copies are equal")
    trial.expect_clean_logs()
    return Cost(spent_s, seconds, latencies.result() if latencies else [])


def _wait(is_done: Callable[[], bool], what: str) -> None:
    servers.until(lambda: is_done() or bool(time.sleep(LOOK_S)), what, SYNC_S_MAX)


def _tally(port: int, name: str) -> int:
    """Takes a single request, so that the node does not pause for it as for a client."""
    fields = cast("list[Any]", servers.ask(port, "RW.REPAIR", "STATUS"))
    return int(fields[fields.index(name) + 1])


def _repair(port: int) -> int:
    """Runs a round of anti-entropy. Returns how many keys differed, plus the comparisons that ended early."""
    call(port, "RW.REPAIR")
    _wait(lambda: call(port, "RW.REPAIR", "STATUS")["percent"] == 100, "the repair ends")
    status = call(port, "RW.REPAIR", "STATUS")
    return int(status["round_differing"]) + len(status["left_out"])


def _ask_until(is_over: Event, port: int) -> list[float]:
    """Writes and reads a key in turns, and returns the milliseconds of each request."""
    latencies_ms: list[float] = []
    with socket.create_connection(("127.0.0.1", port), 30) as connection:
        servers.exchange(connection, b"SELECT", BUCKET.encode())
        while not is_over.wait(REQUEST_PAUSE_S):
            key, began_s = b"{tag}client:%d" % (len(latencies_ms) // 2 % 100), time.monotonic()
            words = (b"GET", key) if len(latencies_ms) % 2 else (b"SET", key, b"value")
            if isinstance(reply := servers.exchange(connection, *words), Exception):
                raise servers.BenchmarkError(f"a client got an error: {reply}")
            latencies_ms.append(1000 * (time.monotonic() - began_s))
    return latencies_ms


def compare(trial: Trial, cases: list[str], versions: list[str], keys: int, **options: Any) -> None:
    release = releases.check_out(releases.RELEASES[-1]) if "release" in versions else ()
    rows = []
    for name in cases:
        for version in versions:
            with trial.part(f"{name}-{version}") as part:
                cost = measure(part, release if version == "release" else (), CASES[name], keys, **options)
            trial.figures[f"{name}-{version}"] = sum(cost.processor_s)
            rows.append([CASES[name].title, version, *cost.cells()])
            print(*rows[-1], sep=" | ", file=sys.stderr)
    headings = "the third node", "version", "processor, s", "took, s", "latency p50 / p99, ms"
    trial.table(f"{keys:,} strings, or {4 * keys:,} fields", headings, rows, left=2)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_some_of("--cases", CASES)
    parser.add_some_of("--versions", ("release", "now"))
    parser.add_argument("--keys", type=int, default=200_000)
    parser.add_argument("--clients", action="store_true", help="measure the latency of a client meanwhile")
    parser.add_argument("--engine", choices=("lsm", "btree"), default="lsm")
    parser.add_argument("--memtable-mb", type=int, default=16)
    parser.run(compare)
