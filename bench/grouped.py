"""The rate of a grouped bucket, beside that of another version.

    python -m bench.grouped --beside OTHER/src [--repetitions 5] [--seconds 1.5] [--only INCR,GET,transfer]

Each version has three nodes. 48 connections send to all of them, or to one, and the runs of the versions alternate. Ends with 1
unless this version reaches the rate that the other has through three nodes, and 1.5 times that rate through one node. The target
is set against release 0.3.0.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import median

from harness import generator, servers
from harness.generator import Kind, command
from harness.repetitions import Repetitions, Result, others_share, table
from harness.servers import BenchmarkError, System
from harness.trials import Parser, Trial

CONNECTIONS, KEYS, BUCKET = 48, 1_000, 1
TARGETS = {"this, three nodes": 1.0, "this, one node": 1.5}


class _Transferred:
    """The replies to a whole transfer."""

    def __contains__(self, reply: object) -> bool:
        return isinstance(reply, bytes) and reply.count(b"\r\n:") == 2 and reply.endswith(b"\r\n")


def transfer(source: bytes, target: bytes) -> bytes:
    return command(b"MULTI") + command(b"DECR", source) + command(b"INCR", target) + command(b"EXEC")


LOADS: dict[str, tuple[Kind, Callable[[bytes, bytes], bytes]]] = {
    "INCR": (generator.ANY, lambda key, _other: command(b"INCR", key)),
    "GET": (generator.ANY, lambda key, _other: command(b"GET", key)),
    "transfer": (Kind(b"", 6, _Transferred()), transfer),
}


def send(ports: list[int], name: str, requests: int) -> Result:
    (kind, request), rng = LOADS[name], random.Random(requests)
    commands = [request(*map(generator.key_of, rng.sample(range(KEYS), 2))) for _ in range(requests)]
    return Result.of(generator.measure_all(ports, replace(kind, bucket=BUCKET), commands, CONNECTIONS))


def start(trial: Trial, name: str, behind: list[str]) -> System:
    """With a grouped bucket in which all keys exist."""
    ports = [node.port for node in servers.serve(trial, trial.directory / name, "--membership", "lan", behind=behind)]
    servers.ask(ports[0], "RW.BUCKET", "SET", str(BUCKET), "GROUPED", "yes")
    for port in ports:
        servers.until(partial(_is_grouped, port), f"{name} has a grouped bucket")
    commands = [command(b"INCR", generator.key_of(number)) for number in range(KEYS)]
    if (filled := generator.measure_all(ports[:1], replace(generator.ANY, bucket=BUCKET), commands)).failures:
        raise BenchmarkError(f"{name}: {filled.first_failure}")
    return servers.running(name, name, ports)


def _is_grouped(port: int) -> bool:
    return "'grouped', 'yes'" in str(servers.ask(port, "RW.BUCKET", "SHOW", str(BUCKET)))


def measure(trial: Trial, beside: Path, repetitions: int, seconds: float, only: list[str]) -> None:
    if not (beside / "ringwise").is_dir():
        raise BenchmarkError(f"{beside} has no folder ringwise: name the src of another version")
    versions = start(trial, "other", ["env", f"PYTHONPATH={beside.absolute()}"]), start(trial, "this", [])
    ways = [
        (replace(each, title=f"{each.title}, {way}"), each.ports[:count])
        for way, count in (("three nodes", 3), ("one node", 1))
        for each in versions
    ]
    found = []
    for name in only:
        loads = [(system, partial(send, ports, name)) for system, ports in ways]
        found.append(compared := Repetitions(repetitions, seconds).compare(name, CONNECTIONS, loads))
        for title, target in TARGETS.items():
            ratio = median(compared.ratios(title))
            trial.expect(ratio >= target, f"{name}, {title}: {ratio:.2f}, and the target is {target}")
            trial.expect(not compared.failures(title), f"{name}, {title}: requests have failed")
    trial.note(table(found, "of the first"))
    trial.note(f"Other processes took {others_share(found):.0%} of the machine.")


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--beside", type=Path, required=True, help="the folder src of another version")
    parser.add_argument("--repetitions", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=1.5, help="of one run")
    parser.add_some_of("--only", LOADS)
    parser.run(measure)
