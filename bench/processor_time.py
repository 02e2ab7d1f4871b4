"""The processor time of three real nodes for a command, beside that of another version.

    python -m bench.processor_time OTHER/src [--only hset,incr] [--pairs 3] [--seconds 0.5] [--grouped]
    python -m bench.processor_time OTHER/src --rates 0,10,100 [--pairs 3] [--seconds 10]

It takes five minutes, and needs a quiet machine. Both versions run on the same Python, and take turns. Fifty connections go to
one node, and then to all three, so that each key has several writers. A ratio is the median of the pairs.

With `--rates`, both clusters get so many requests a second at the same time, two GETs for each SET, spread over their nodes.
"""

import hashlib
import os
import random
import shlex
import sysconfig
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

import uvloop
from harness import generator, servers
from harness.dev_cluster import DevCluster
from harness.repetitions import PAIR_HEADINGS, Compared, Load, Repetitions, Result, others_share, pair_cells
from harness.servers import BenchmarkError, System
from harness.trials import Parser, Trial, numbers

from bench import openloop
from bench.cost_rows import LIMITER, encoded
from bench.pages import PYTHON

CONNECTIONS = 50
FILL_MEMBERS = 400  # in one command
VALUE = "v" * 100
GROUPED = 1  # the number of that bucket
LIGHT_KEYS = 1_000
FIRST_SCRUB_S = 10.0  # a new node first reads all its slots
_chance = random.Random(1)

Words = Sequence[bytes | str | int]


class Row(NamedTuple):
    """`request` gets a key, and the number of a member. `member` gets such a number, and returns its words for `fill`."""

    title: str
    request: Callable[[str, int], Words]
    keys: int = 500
    members: int = 1
    fill: str = ""
    member: Callable[[int], Words] = lambda _: (VALUE,)
    expires: bool = False


def hashes(title: str, keys: int, members: int, removals: float = 0.0) -> Row:
    def request(key: str, at: int) -> Words:
        return ("HDEL", key, f"field:{at}") if _chance.random() < removals else ("HSET", key, f"field:{at}", VALUE)

    return Row(title, request, keys, members, "HSET", lambda at: (f"field:{at}", VALUE), expires=bool(removals))


def boards(title: str, keys: int, members: int, ranges: float = 0.0, removals: float = 0.0) -> Row:
    def request(key: str, at: int) -> Words:
        if _chance.random() < ranges:
            return "ZREVRANGE", key, 0, 9, "WITHSCORES"
        return ("ZREM", key, f"player:{at}") if _chance.random() < removals else ("ZINCRBY", key, 10, f"player:{at}")

    return Row(title, request, keys, members, "ZADD", lambda at: (at, f"player:{at}"), expires=bool(removals))


ROWS = {
    "hset": hashes("HSET, 100 fields", 100, 100),
    "hset_large": hashes("HSET, one hash of 100,000", 1, 100_000),
    "hdel": hashes("HSET and HDEL, with an expiry", 100, 100, removals=0.3),
    "lpush": Row("LPUSH, from 100 elements", lambda key, _: ("LPUSH", key, VALUE), 100, 100, "RPUSH"),
    "lpop": Row("LPOP, from 1,500 elements", lambda key, _: ("LPOP", key), 100, 1_500, "RPUSH"),
    "zincrby": boards("ZINCRBY, 1,000 members", 30, 1_000),
    "zrem": boards("ZINCRBY and ZREM, with an expiry", 100, 100, removals=0.2),
    "board": boards("the leaderboard", 30, 1_000, ranges=0.5),
    "zincrby_10": boards("ZINCRBY, 10 members", 100, 10),
    "zincrby_40": boards("ZINCRBY, 40 members", 100, 40),
    "range_10": boards("ZREVRANGE, 10 members", 100, 10, ranges=1.0),
    "range_40": boards("ZREVRANGE, 40 members", 100, 40, ranges=1.0),
    "incr": Row("INCR, 500 keys", lambda key, _: ("INCR", key)),
    "incr_many": Row("INCR, 20,000 keys", lambda key, _: ("INCR", key), 20_000),
    "limiter": Row("a rate limiter", lambda key, _: ("EVALSHA", hashlib.sha1(LIMITER).hexdigest(), 1, key, 600, 1)),
    "set": Row("SET", lambda key, _: ("SET", key, VALUE), 5_000),
    "get": Row("GET", lambda key, _: ("GET", key), 5_000, fill="SET"),
    "set_many": Row("SET, 20,000 keys", lambda key, _: ("SET", key, VALUE), 20_000, fill="SET"),
    "get_many": Row("GET, 20,000 keys", lambda key, _: ("GET", key), 20_000, fill="SET"),
    "set_ex": Row("SET … EX, 20,000 keys", lambda key, _: ("SET", key, VALUE, "EX", 600), 20_000),
    "hset_small": hashes("HSET, 5 fields", 500, 5),
}
# The members of these rows are the bytes of a string.
STRINGS: dict[str, Callable[[str, int], Words]] = {
    "setbit": lambda key, at: ("SETBIT", key, 8 * at, _chance.randrange(2)),
    "setrange": lambda key, at: ("SETRANGE", key, at, _chance.randrange(10)),
    "append": lambda key, _: ("APPEND", key, "v"),
}


def program_of(trial: Trial, title: str, source: Path, python: str) -> Path:
    """Returns a `ringwise` command that runs this source."""
    program = trial.directory / f"{title}.sh"
    paths = shlex.quote(os.pathsep.join([str(source.resolve()), sysconfig.get_path("purelib")]))
    program.write_text(f'#!/bin/sh\nPYTHONPATH={paths} exec {shlex.quote(python)} -m ringwise.cli "$@"\n')
    program.chmod(0o755)
    return program


def start(trial: Trial, title: str, source: Path, python: str, grouped: bool, nodes: int = servers.NODES) -> System:
    cluster = DevCluster.of(trial, name=title, program=program_of(trial, title, source, python), nodes=nodes)
    if grouped:
        cluster.command("bucket", "set", GROUPED, "--grouped", "--port", cluster.port)
    system = replace(cluster.system, title=title)
    for port in system.ports:
        servers.ask(port, "SCRIPT", "LOAD", LIMITER.decode())
    return system


def send(ports: Sequence[int], lines: Sequence[Words], connections: int, bucket: int) -> Result:
    kind = replace(generator.ANY, bucket=bucket)
    result = Result.of(generator.measure_all(ports, kind, [encoded(*each) for each in lines], connections))
    if result.failures:
        raise BenchmarkError(f"{lines[0][0]!r} has failed: {result.first_failure}")
    return result


def fill(system: System, name: str, row: Row, bucket: int) -> None:
    keys, members = [f"{name}:{number}" for number in range(row.keys)], range(row.members if row.fill else 0)
    parts = [
        [word for at in members[first:][:FILL_MEMBERS] for word in row.member(at)] for first in members[::FILL_MEMBERS]
    ]
    if parts:
        send(system.ports[:1], [(row.fill, key, *part) for part in parts for key in keys], 4, bucket)
    if row.expires:
        send(system.ports[:1], [("EXPIRE", key, 3600) for key in keys], 4, bucket)


def load(ports: Sequence[int], name: str, row: Row, bucket: int) -> Load:
    def line() -> Words:
        return row.request(f"{name}:{_chance.randrange(row.keys)}", _chance.randrange(row.members))

    return lambda count: send(ports, [line() for _ in range(count)], CONNECTIONS, bucket)


def light_requests() -> list[bytes]:
    keys, chance = map(generator.key_of, range(LIGHT_KEYS)), random.Random(1)
    return [encoded("GET", key) if chance.random() < 2 / 3 else encoded("SET", key, VALUE) for key in keys]


def cores_at(rate: int, seconds: float, system: System) -> float:
    """The share of a core that all nodes take together."""
    requests = openloop.Load(light_requests(), rate, seconds, waits=True)
    began_s, before = time.monotonic(), system.cpu_seconds()
    if not rate:
        time.sleep(seconds)
    elif not uvloop.run(openloop.drive(requests, system.ports, 1))[0] or requests.failures:
        raise BenchmarkError(f"{system.title} has not served {rate} requests a second: {requests.first_failure}")
    return (system.cpu_seconds() - before) / (time.monotonic() - began_s)


def compare_rates(trial: Trial, theirs: System, ours: System, rates: list[int], pairs: int, seconds: float) -> None:
    for system in (theirs, ours):
        generator.preload(system.ports[0], LIGHT_KEYS, len(VALUE))
    time.sleep(FIRST_SCRUB_S)
    rows = []
    with ThreadPoolExecutor(2) as pool:
        for rate in rates:
            runs = [list(pool.map(partial(cores_at, rate, seconds), (ours, theirs))) for _ in range(pairs)]
            rows.append([rate, *pair_cells(*([1000 * cores for cores in side] for side in zip(*runs, strict=True)))])
    trial.table("Milliseconds of all nodes in a second", ["requests a second", "this", "other", *PAIR_HEADINGS], rows)


def compare_commands(
    trial: Trial, theirs: System, ours: System, only: list[str], pairs: int, seconds: float, bucket: int
) -> None:
    repetitions, found = Repetitions(pairs, seconds), list[Compared]()

    def cells(title: str, *sides: tuple[System, str, Row]) -> list[str]:
        """The time of each side, and how many times the first is of the second."""
        line = [title]
        for nodes in (1, servers.NODES):
            loads = [(system, load(system.ports[:nodes], name, row, bucket)) for system, name, row in sides]
            found.append(repetitions.compare(title, CONNECTIONS, loads))
            first, second = ([each.cpu_us for each in results] for results in found[-1].results.values())
            ratios = sorted(a / b for a, b in zip(first, second, strict=True))
            spread = f"{median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
            line += f"{median(first):.0f}", f"{median(second):.0f}", spread
        return line

    def table(title: str, first: str, second: str, rows: list[list[str]]) -> None:
        headings = [f"{each}, to {nodes}" for nodes in ("one", "all") for each in (first, second, "ratio")]
        if rows:
            trial.table(title, ["load", *headings], rows)

    lines = []
    for name in [name for name in only if name in ROWS]:
        for system in (theirs, ours):
            fill(system, name, ROWS[name], bucket)
        lines.append(cells(ROWS[name].title, (theirs, name, ROWS[name]), (ours, name, ROWS[name])))
    table("Microseconds of all nodes for a command, and how many times as cheap", "other", "this", lines)
    lines = []
    for name in [name for name in only if name in STRINGS]:
        sides = []
        for size, keys in ((1_000_000, CONNECTIONS), (100, 10 * CONNECTIONS)):  # the short ones stay short with APPEND
            send(ours.ports[:1], [("SETRANGE", f"{name}{size}:{key}", size - 1, "v") for key in range(keys)], 1, bucket)
            sides.append((replace(ours, title=f"{size} bytes"), f"{name}{size}", Row(name, STRINGS[name], keys, size)))
        lines.append(cells(name.upper(), *sides))
    table("The same for strings in this version, and how many times as dear", "1 MB", "100 bytes", lines)
    trial.note(f"Other processes took {others_share(found):.0%} of the machine.")


def compare(
    trial: Trial, other: Path, only: list[str], rates: list[int], grouped: bool, pairs: int, seconds: float, python: str
) -> None:
    if not (other / "ringwise").is_dir():
        raise BenchmarkError(f"{other} has no package ringwise")
    theirs = start(trial, "other", other, python, grouped)
    ours = start(trial, "this", Path(__file__).parents[1] / "src", python, grouped)
    if rates:
        compare_rates(trial, theirs, ours, rates, pairs, seconds or 10.0)
    else:
        compare_commands(trial, theirs, ours, only, pairs, seconds or 0.5, GROUPED if grouped else 0)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("other", type=Path, help="the folder src of the other version")
    parser.add_some_of("--only", [*ROWS, *STRINGS])
    parser.add_argument("--pairs", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=0.0, help="of one run (default: 0.5, and 10 with --rates)")
    kinds = parser.add_mutually_exclusive_group()
    kinds.add_argument("--rates", type=numbers, default=[], help="requests a second, with commas between them")
    kinds.add_argument("--grouped", action="store_true", help="the keys are in a grouped bucket")
    parser.add_argument("--python", default=PYTHON)
    parser.run(compare)
