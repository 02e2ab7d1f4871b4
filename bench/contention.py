"""Scripts across groups whose keys other clients use at the same time, through all nodes.

    python -m bench.contention [--other OTHER/src] [--only transfers,wide,sets] [--nodes 3] [--seconds 25] [--pairs 1]

transfers   twelve clients use eight keys. Each script increments two of them, or reads four
alone       one client's script reads a field of 4,000 hashes
wide        the same, while 30 HINCRBYs a second change other fields
sets        one client's script reads 100 keys that get 160 plain SETs a second
snapshot    the same with an MGET in an atomic bucket
1000        one client's script increments so many keys, as in the next
10000

With `--other`, the two versions take turns. Refusals are counted, and only those of this version are failures.
With `--share 0.2`, the nodes are stopped for four fifths of every 100 ms, as by the limit of a container.
"""

from __future__ import annotations

import os
import random
import signal
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import NamedTuple

import redis
from harness.repetitions import alternating
from harness.servers import System, ask, pids_listening
from harness.trials import Parser, Trial

from bench.processor_time import PYTHON, Words, send, start

ACCOUNTS = [f"account:{at}" for at in range(8)]
HASHES = [f"hash:{at}" for at in range(4_000)]
STRINGS = [f"string:{at}" for at in range(100)]
WRITERS = 6
PERIOD_S = 0.1
MOVE = "redis.call('INCR', KEYS[1]) return redis.call('INCRBY', KEYS[2], -1)"
SUM = "local sum = 0 for _, key in ipairs(KEYS) do sum = sum + redis.call(%s) end return sum"


def total(keys: list[str], read: str = "'GET', key") -> Words:
    return "EVAL", SUM % read, len(keys), *keys


def transfer_or_read() -> Words:
    return (
        ("EVAL", MOVE, 2, *random.sample(ACCOUNTS, 2)) if random.random() < 0.5 else total(random.sample(ACCOUNTS, 4))
    )


class Load(NamedTuple):
    setup: list[Words]
    clients: int
    script: Callable[[], Words]
    writes_a_second: int = 0
    write: Callable[[], Words] = tuple
    is_atomic: bool = False


ALONE = Load([("HSET", key, "read", 1) for key in HASHES], 1, lambda: total(HASHES, "'HGET', key, 'read'"))
LOADS = {
    "transfers": Load([("SET", key, 0) for key in ACCOUNTS], 12, transfer_or_read),
    "alone": ALONE,
    "wide": ALONE._replace(writes_a_second=30, write=lambda: ("HINCRBY", random.choice(HASHES), "other", 1)),
    "sets": Load(
        [("SET", key, 1) for key in STRINGS], 1, lambda: total(STRINGS), 160, lambda: ("SET", random.choice(STRINGS), 1)
    ),
}
LOADS["snapshot"] = LOADS["sets"]._replace(script=lambda: ("MGET", *STRINGS), is_atomic=True)
for size in (1_000, 10_000):
    LOADS[str(size)] = Load(
        [("SET", "counter:0", 0)], 1, partial(total, [f"counter:{at}" for at in range(size)], "'INCR', key")
    )


def throttle(system: System, share: float, goes_on: Callable[[], bool]) -> None:
    pids = pids_listening(system.ports)
    while share < 1 and goes_on():
        for number, seconds in ((signal.SIGSTOP, (1 - share) * PERIOD_S), (signal.SIGCONT, share * PERIOD_S)):
            for pid in pids:
                os.kill(pid, number)
            time.sleep(seconds)


def repeat(
    port: int, line: Callable[[], Words], pause_s: float, goes_on: Callable[[], bool], refused: list[str]
) -> list[float]:
    """Returns the seconds that each command took."""
    times_s = []
    with redis.Redis(port=port, socket_timeout=None) as client:
        while goes_on():
            began_s = time.monotonic()
            try:
                client.execute_command(*line())
            except redis.ResponseError as error:
                refused.append(str(error))
            times_s.append(time.monotonic() - began_s)
            time.sleep(max(0.0, 2 * random.random() * pause_s - times_s[-1]))
    return times_s


def row_of(trial: Trial, system: System, load: Load, seconds: float, share: float) -> list[object]:
    ask(system.ports[0], "RW.BUCKET", "SET", "0", "ATOMIC", "yes" if load.is_atomic else "no")
    send(system.ports, load.setup, 8, 0)
    ports, refused = [*system.ports] * (load.clients + WRITERS), list[str]()
    before_s, end_s = system.cpu_seconds(), time.monotonic() + seconds
    with ThreadPoolExecutor(load.clients + WRITERS) as pool:
        scripts = [
            pool.submit(repeat, port, load.script, 0, lambda: time.monotonic() < end_s, refused)
            for port in ports[: load.clients]
        ]
        writes = [
            pool.submit(
                repeat, port, load.write, WRITERS / load.writes_a_second, lambda: not scripts[0].done(), refused
            )
            for port in ports[: WRITERS if load.writes_a_second else 0]
        ]
        throttle(system, share, lambda: not all(each.done() for each in scripts))
    used_s = system.cpu_seconds() - before_s
    scripts_s, writes_s = ([took for each in some for took in each.result()] for some in (scripts, writes))
    if system.title == "this":
        trial.expect_none(refused, "refusals")
        with redis.Redis(port=ports[0]) as client:
            trial.expect(not sum(int(each or 0) for each in client.mget(ACCOUNTS)), "a transfer is not whole")
    times_s = used_s / len(scripts_s), sum(scripts_s) / len(scripts_s), max(scripts_s), max(writes_s, default=0)
    return [len(scripts_s), len(refused), *(f"{1000 * each:,.1f}" for each in times_s)]


def compare(
    trial: Trial, other: Path | None, only: list[str], nodes: int, seconds: float, pairs: int, share: float
) -> None:
    sources = {"this": Path(__file__).parents[1] / "src", "other": other}
    systems = [start(trial, title, source, PYTHON, False, nodes) for title, source in sources.items() if source]
    rows = [
        [name, system.title, *row_of(trial, system, LOADS[name], seconds, share)]
        for name in only
        for _, system in alternating(pairs, systems)
    ]
    headings = "load", "version", "scripts", "refusals", "processor ms", "mean ms", "worst ms", "worst write ms"
    trial.table(f"{nodes} nodes, {seconds:g} s", headings, rows, left=2)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--other", type=Path, help="the folder src of another version")
    parser.add_some_of("--only", LOADS)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=25.0)
    parser.add_argument("--pairs", type=int, default=1)
    parser.add_argument("--share", type=float, default=1.0, help="of the time in which the nodes may run")
    parser.run(compare)
