"""What a RENAME of a large collection costs on real nodes, beside another version.

    python -m bench.rename OTHER/src [--only board,hash] [--members 50000] [--nodes 3] [--tagged] [--pairs 3]

Both versions take turns. A collection is renamed to and fro, through one node after another, and its target exists. The
processor time is that of all nodes, until they are quiet again. Then the same happens while one client adds members to the
source, and another to the target, each up to a hundred a second. The table has medians, and their ratio.
"""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from pathlib import Path
from statistics import median
from threading import Event
from typing import NamedTuple

from harness.clients import call, client_of
from harness.servers import BenchmarkError, System
from harness.trials import Parser, Trial

from bench.pages import PYTHON
from bench.processor_time import FILL_MEMBERS, VALUE, Words, send, start

WRITE_INTERVAL_S = 0.01
_new_numbers = count(10**9)


class Kind(NamedTuple):
    """`member` gets a number, and returns its words for the command `add`."""

    add: str
    count: str
    member: Callable[[int], Words]
    at_once: int = FILL_MEMBERS
    is_incremented: bool = False  # each member, before the first RENAME


KINDS = {
    "board": Kind("ZADD", "ZCARD", lambda at: (at * 7919 % 10_007, f"player:{at}")),
    "incremented": Kind("ZINCRBY", "ZCARD", lambda at: (at * 7919 % 10_007, f"player:{at}"), 1),
    "hash": Kind("HSET", "HLEN", lambda at: (f"field:{at}", VALUE)),
    "set": Kind("SADD", "SCARD", lambda at: (f"member:{at}",)),
    "list": Kind("RPUSH", "LLEN", lambda _: (VALUE,)),
    "stream": Kind("XADD", "XLEN", lambda _: ("*", "field", VALUE), 1),
}


def fill(system: System, kind: Kind, key: str, members: int) -> None:
    parts = [range(members)[first:][: kind.at_once] for first in range(0, members, kind.at_once)]
    lines = [(kind.add, key, *[word for at in part for word in kind.member(at)]) for part in parts]
    send(system.ports[:1], lines, 4 if kind.at_once > 1 else 200, 0)


def longest_wait_s(port: int, key: str, kind: Kind, is_over: Event) -> float:
    """Adds one member, and further ones until `is_over` is set, and returns the longest time that one has taken."""
    longest_s = 0.0
    with client_of(port) as client:
        while not (longest_s and is_over.wait(WRITE_INTERVAL_S)):
            began_s = time.monotonic()
            client.execute_command(kind.add, key, *kind.member(next(_new_numbers)))
            longest_s = max(longest_s, time.monotonic() - began_s)
    return longest_s


def rename(system: System, kind: Kind, source: str, target: str, turn: int, is_busy: bool) -> tuple[float, float]:
    """Returns the seconds of processor time, and the longest wait of a writer, or else that of the RENAME."""
    port, *others = [system.ports[(turn + at) % len(system.ports)] for at in range(3)]
    call(port, kind.add, target, *kind.member(0))
    size = call(port, kind.count, source)
    system.settle()
    before_s, is_over = system.cpu_seconds(), Event()
    with ThreadPoolExecutor(2) as pool:
        waits = pool.map(partial(longest_wait_s, kind=kind, is_over=is_over), others, [source, target] * is_busy)
        began_s = time.monotonic()
        try:
            call(port, "RENAME", source, target)
        finally:
            is_over.set()
        waited_s = max(waits, default=time.monotonic() - began_s)
    system.settle()
    used_s = system.cpu_seconds() - before_s
    if call(port, kind.count, target) < size:
        raise BenchmarkError(f"{system.title} has lost members of {source}")
    return used_s, waited_s


def compare(
    trial: Trial, other: Path, only: list[str], members: int, nodes: int, tagged: bool, pairs: int, python: str
) -> None:
    sources = {"other": other, "this": Path(__file__).parents[1] / "src"}
    systems = [start(trial, title, source, python, False, nodes) for title, source in sources.items()]
    rows = []
    for name in only:
        kind, keys = KINDS[name], [f"{{{name}}}:{each}" if tagged else f"{name}:{each}" for each in "ab"]
        for system in systems:
            fill(system, kind, keys[0], members)
        rows.append([name])
        for is_busy in (False, True):
            runs = []
            for turn in range(pairs):
                runs.append([figure for system in systems for figure in rename(system, kind, *keys, turn, is_busy)])
                keys.reverse()
            their_used, their_wait, our_used, our_wait = map(median, zip(*runs, strict=True))
            for theirs, ours in (their_used, our_used), (their_wait, our_wait):
                rows[-1].append(f"{ours:.2f} / {theirs:.2f} = {ours / theirs:.2f}")
    headings = ["collection", "processor", "until the reply", "processor, with writers", "longest wait of a writer"]
    trial.table("Seconds for a RENAME, in this version / in the other", headings, rows)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("other", type=Path, help="the folder src of the other version")
    parser.add_some_of("--only", KINDS)
    parser.add_argument("--members", type=int, default=50_000)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--tagged", action="store_true", help="both keys have one hash tag")
    parser.add_argument("--pairs", type=int, default=3)
    parser.add_argument("--python", default=PYTHON)
    parser.run(compare)
