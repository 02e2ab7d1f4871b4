"""MULTIs and pipelines on keys of different groups, through all nodes.

    python -m bench.multi [--other OTHER/src] [--only incrs,sets] [--nodes 3] [--clients 50] [--pairs 3] [--size 1.0]

incrs     a MULTI of two INCRs
sets      a MULTI of 100 SETs
counter   a MULTI of two INCRs, of which one is on a key that all clients share
jobs      a pipeline of 50 HSETs, each followed by an RPUSH to one queue
reload    a pipeline of 50 DELs, each followed by an HSET of its key
huge      a MULTI of 100,000 SETs

`plain-incrs` and `plain-sets` send the commands of the first two as pipelines.

The processor time is that of all nodes. With `--other`, the two versions take turns, and a ratio is the median of the pairs.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from statistics import median
from typing import NamedTuple

from harness import generator
from harness.repetitions import alternating
from harness.servers import System
from harness.trials import Parser, Trial

from bench.cost_rows import VALUE, encoded
from bench.processor_time import PYTHON, Words, start


class Load(NamedTuple):
    requests: int
    commands: Callable[[int], Iterable[Words]]  # It gets the number of the request.
    is_multi: bool = True


def pairs_of(first: Callable[[str], Words], second: Callable[[str], Words]) -> Callable[[int], Iterable[Words]]:
    return lambda at: chain.from_iterable((first(f"hash:{at}:{n}"), second(f"hash:{at}:{n}")) for n in range(50))


LOADS = {
    "incrs": Load(2_000, lambda at: [("INCR", f"a:{at}"), ("INCR", f"b:{at}")]),
    "sets": Load(150, lambda at: [("SET", f"key:{at}:{n}", VALUE) for n in range(100)]),
    "counter": Load(2_000, lambda at: [("INCR", f"own:{at}"), ("INCR", "counter")]),
    "jobs": Load(50, pairs_of(lambda key: ("HSET", key, "f", VALUE), lambda key: ("RPUSH", "queue", key)), False),
    "reload": Load(50, pairs_of(lambda key: ("DEL", key), lambda key: ("HSET", key, "f", VALUE)), False),
    "huge": Load(1, lambda _: [("SET", f"huge:{n}", n) for n in range(100_000)]),
}
LOADS |= {f"plain-{name}": LOADS[name]._replace(is_multi=False) for name in ("incrs", "sets")}


@dataclass(frozen=True)
class _Complete:
    """The answers that have so many lines, and no error."""

    lines: int

    def __contains__(self, answer: object) -> bool:
        return isinstance(answer, bytes) and answer.count(b"\r\n") == self.lines and b"-" not in answer


def measure(trial: Trial, system: System, load: Load, clients: int, size: float) -> tuple[float, float, float]:
    """Returns the requests a second, the milliseconds of the processor for each, and the 99th percentile."""
    each = [[encoded(*words) for words in load.commands(at)] for at in range(max(1, round(size * load.requests)))]
    head, tail = (encoded("MULTI"), encoded("EXEC")) if load.is_multi else (b"", b"")
    lines = 2 * len(each[0]) + 2 if load.is_multi else len(each[0])
    requests, kind = [head + b"".join(some) for some in each], generator.Kind(tail, lines, _Complete(lines))
    before_s = system.cpu_seconds()
    result = generator.measure_all(system.ports[:clients], kind, requests, clients)
    trial.expect(system.title != "this" or not result.failures, f"a request has failed: {result.first_failure[-200:]}")
    time.sleep(1)  # The owners forget their votes.
    return result.rps, 1000 * (system.cpu_seconds() - before_s) / len(requests), result.p99_ms


def row(trial: Trial, name: str, systems: Sequence[System], clients: int, pairs: int, size: float) -> list[str]:
    runs = {each.title: list[tuple[float, float, float]]() for each in systems}
    for _, system in alternating(pairs, systems):
        runs[system.title].append(measure(trial, system, LOADS[name], clients, size))
    cells = [name, *(f"{median(column):,.2f}" for some in runs.values() for column in zip(*some, strict=True))]
    for at in (0, 1) if len(systems) > 1 else ():
        ratios = [ours[at] / theirs[at] for ours, theirs in zip(*runs.values(), strict=True)]
        cells.append(f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")
    return cells


def compare(
    trial: Trial, other: Path | None, only: list[str], nodes: int, clients: int, pairs: int, size: float
) -> None:
    sources = {"this": Path(__file__).parents[1] / "src", "other": other}
    systems = [start(trial, title, source, PYTHON, False, nodes) for title, source in sources.items() if source]
    headings = [text for each in systems for text in (f"{each.title}: a second", "processor ms", "p99 ms")]
    rows = [row(trial, name, systems, clients, pairs, size) for name in only]
    trial.table(f"{nodes} nodes, {clients} clients", ["load", *headings, *["rates", "times"] * bool(other)], rows)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--other", type=Path, help="the folder src of another version")
    parser.add_some_of("--only", LOADS)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--clients", type=int, default=50)
    parser.add_argument("--pairs", type=int, default=3)
    parser.add_argument("--size", type=float, default=1.0, help="a factor for the number of requests")
    parser.run(compare)
