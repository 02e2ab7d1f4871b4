"""What one client waits for on five nodes, beside another version.

    python -m bench.lone_client OTHER/src [--pairs 5] [--requests 500]

The client waits for each reply, and asks the nodes in turn. Each request has keys of its own, without a hash tag.
"""

import socket
from collections import defaultdict
from collections.abc import Callable, Sequence
from itertools import product
from pathlib import Path
from time import perf_counter

import hiredis
from harness.repetitions import PAIR_HEADINGS, pair_cells
from harness.servers import BenchmarkError
from harness.trials import Parser, Trial

from bench.cost_rows import encoded
from bench.pages import PYTHON
from bench.processor_time import start

NODES = 5

# Each row makes its round trips for a key. The commands of one are divided by semicolons.
ROWS: dict[str, Callable[[str], list[str]]] = {
    "SET": lambda key: [f"SET {key} v"],
    "DEL": lambda key: [f"DEL {key}"],
    "ZADD": lambda key: [f"ZADD z{key} 1 m"],
    "ZREM": lambda key: [f"ZREM z{key} m"],
    "WATCH, GET and EXEC": lambda key: [f"WATCH a{key} b{key}", f"GET a{key}", f"MULTI;SET a{key} 1;SET b{key} 2;EXEC"],
}


def round_trip(connection: socket.socket, commands: Sequence[bytes]) -> None:
    reader = hiredis.Reader()
    connection.sendall(b"".join(commands))
    for command in commands:
        while (reply := reader.gets()) is False:
            if not (data := connection.recv(65536)):
                raise BenchmarkError("a node has closed its connection")
            reader.feed(data)
        if isinstance(reply, Exception) or (reply is None and len(commands) > 1):
            raise BenchmarkError(f"{command!r} has failed: {reply}")


def compare(trial: Trial, other: Path, pairs: int, requests: int) -> None:
    sources = {"this": Path(__file__).parents[1] / "src", "other": other}
    systems = [start(trial, title, source, PYTHON, False, NODES) for title, source in sources.items()]
    ports = [port for system in systems for port in system.ports]
    connections = {port: trial.enter_context(socket.create_connection(("127.0.0.1", port))) for port in ports}
    waits_us, costs_us = defaultdict(list), defaultdict(list)
    for pair, (name, row), system in product(range(pairs), ROWS.items(), systems):
        trips = [
            (connections[system.ports[number % NODES]], [encoded(*line.split()) for line in trip.split(";")])
            for number in range(requests)
            for trip in row(f"key:{pair}:{number}")
        ]
        used_s, began_s = system.cpu_seconds(), perf_counter()
        for trip in trips:
            round_trip(*trip)
        waits_us[name, system.title].append((perf_counter() - began_s) * 1e6 / requests)
        costs_us[name, system.title].append((system.cpu_seconds() - used_s) * 1e6 / requests)
    for title, figures in (("The mean wait, µs", waits_us), ("The processor time of all nodes, µs", costs_us)):
        rows = [[name, *pair_cells(*(figures[name, each] for each in sources))] for name in ROWS]
        trial.table(title, ["request", *sources, *PAIR_HEADINGS], rows)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("other", type=Path, help="the folder src of the other version")
    parser.add_argument("--pairs", type=int, default=5)
    parser.add_argument("--requests", type=int, default=500, help="of one run")
    parser.run(compare)
