"""Measures what docs/reference/performance.md shows, and writes that page and its plots: `make bench`.

    python -m bench.performance [--repetitions 3] [--seconds 0.8] [--keys 20000] [--without linearizable] [--into DIRECTORY]

It takes about eight minutes. If a part fails, the others go on, the page says so, and the exit status is 1.
"""

import argparse
import random
import sys
import tempfile
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path

from harness import generator, report, servers
from harness.generator import command
from harness.repetitions import Compared, Repetitions, Result
from harness.servers import BenchmarkError, System

from bench import databases, page, scale_cost
from bench.uses import SESSION, Client, uses

CONNECTIONS = 1, 50
FIELDS = 100  # of a hash
PARTS = "commands", "uses", "linearizable", "cost"


class Run:
    """Redis and three nodes of Ringwise run all the time; other systems only during their part."""

    def __init__(self, stack: ExitStack, repetitions: Repetitions, keys: int) -> None:
        self._repetitions, self._keys = repetitions, keys
        self._directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringwise-bench-")))
        self._redis = servers.redis_replicated(stack, self._directory / "redis")
        self._three = self._ringwise(stack, 3)

    def _ringwise(self, stack: ExitStack, nodes: int) -> System:
        system = servers.ringwise(stack, self._directory / str(nodes), "quorum", nodes=nodes)
        system.title = f"Ringwise, {nodes} nodes"
        return system

    def commands(self) -> list[Compared]:
        def key(prefix: bytes, count: int = self._keys) -> bytes:
            return b"%b:%012d" % (prefix, random.randrange(count))

        def field() -> bytes:
            return command(b"HSET", key(b"hash", self._keys // FIELDS), key(b"field", FIELDS), SESSION)

        def load(system: System, title: str, request: Callable[[], bytes], count: int) -> Result:
            kind = generator.SET_WAIT if system is self._redis and title == page.SET_WAIT else generator.ANY
            commands = [request() for _ in range(count)]
            return Result.of(generator.measure_all(system.ports[:1], kind, commands, CONNECTIONS[-1]))

        requests: dict[str, Callable[[], bytes]] = {
            page.SET_WAIT: lambda: command(b"SET", key(b"key"), SESSION),
            "`SET … EX`": lambda: command(b"SET", key(b"expiring"), SESSION, b"EX", b"3600"),
            "`INCR`": lambda: command(b"INCR", key(b"number")),
            "`HSET`": field,
        }
        repetitions, systems = (
            replace(self._repetitions, count=2 * self._repetitions.count - 1),
            (self._redis, self._three),
        )
        return [
            repetitions.compare(
                title, CONNECTIONS[-1], [(each, partial(load, each, title, request)) for each in systems]
            )
            for title, request in requests.items()
        ]

    def uses(self) -> list[Compared]:
        found = []
        with ExitStack() as stack:
            systems = self._redis, self._three, self._ringwise(stack, 6)
            for use in uses(self._keys):
                clients = [(system, Client(system, use)) for system in systems]
                for count in CONNECTIONS:
                    loads = [(system, client.load(count)) for system, client in clients]
                    found.append(self._repetitions.compare(use.title, count, loads))
        return found

    def linearizable(self) -> list[Compared]:
        with ExitStack() as stack:
            ringwise = servers.ringwise(stack, self._directory / "linearizable", "linearizable")
            keys = self._keys // 10
            both = databases.redis(ringwise, keys), databases.etcd(stack, self._directory / "beside", keys)
            operations = "SET", "GET", databases.CONTENDED
            return [databases.measure(both, each, CONNECTIONS[-1], self._repetitions) for each in operations]


def measure(repetitions: int, seconds: float, keys: int, without: Sequence[str], into: Path) -> None:
    parts = [part for part in PARTS if part not in without]
    if "linearizable" in parts:
        databases.install(["etcd"])
    found = page.Findings(report.machine(), Repetitions(repetitions, seconds), keys)
    with ExitStack() as stack:
        run = Run(stack, found.repetitions, keys)
        for part in [part for part in parts if part != "cost"]:
            try:
                found.parts[part] = getattr(run, part)()
            except (BenchmarkError, OSError, RuntimeError, ValueError) as error:
                found.errors[part] = f"{type(error).__name__}: {error}"
                report.say(f"{part}: {found.errors[part]}")
    try:
        if "cost" in parts:
            found.costs = scale_cost.measure(rounds=2 * repetitions - 1)
    finally:
        (into / page.PAGE).parent.mkdir(parents=True, exist_ok=True)
        page.write(found, into)
        print((into / page.PAGE).read_text())
    if found.errors:
        raise BenchmarkError("\n".join(f"{part}: {text}" for part, text in found.errors.items()))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.performance", description=__doc__.partition("\n")[0])
    parser.add_argument("--repetitions", "--turns", type=int, default=3, help="how often each system is measured")
    parser.add_argument("--seconds", type=float, default=0.8, help="of one run")
    parser.add_argument("--keys", type=int, default=20_000)
    parser.add_argument("--without", type=lambda text: text.split(","), default=[], help=f"of {', '.join(PARTS)}")
    parser.add_argument("--into", type=Path, default=databases.ROOT, help="write here, and not into the repository")
    return servers.run_to_the_end(partial(measure, **vars(parser.parse_args())))


if __name__ == "__main__":
    sys.exit(main())
