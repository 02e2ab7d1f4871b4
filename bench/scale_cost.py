"""Processor time of one operation, summed over all nodes, as the cluster grows.

    python -m bench.scale_cost [NODES …]

The nodes run in one process without sockets (cost_cluster.py), and each gets 64 requests in a turn. Either each request goes to
the first owner of its key, as with a cluster client, or to any node. The clusters alternate, and the figures are medians.
"""

from __future__ import annotations

import argparse
import random
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import median
from unittest.mock import patch

from harness import report
from harness.servers import BenchmarkError
from sim.nodes import document_of

from bench.cost_cluster import Cluster
from bench.cost_rows import encoded
from ringwise.core.cluster.ring import slot_of
from ringwise.runtime.memory import tune_garbage_collector

SIZES = 3, 6, 12, 30
CLIENTS, KEYS = 64, 300  # of each node
WARM_UP, ROUNDS = 4, 10
VALUE = b"v" * 100
TO_OWNER, TO_ANY = "an owner", "any node"
COMMANDS: dict[str, Callable[[bytes], bytes]] = {  # the hash tag keeps the owners of the key
    "SET": lambda key: encoded("SET", key, VALUE),
    "GET": lambda key: encoded("GET", key),
    "SET … EX": lambda key: encoded("SET", b"e{%b}" % key, VALUE, "EX", 600),
    "INCR": lambda key: encoded("INCR", b"c{%b}" % key),
}

Costs = dict[tuple[str, str], dict[int, float]]  # microseconds by command and receiver, and by the number of nodes


class BusyCluster(Cluster):
    """Every node has clients."""

    def __init__(self, directory: Path, size: int) -> None:
        super().__init__(directory, document_of(size))
        self._random = random.Random(1)
        self._sessions = {node: self.sessions(node, CLIENTS) for node in self.nodes}
        for node, sessions in self._sessions.items():  # Time stands still, so no node would add permits by itself (B7).
            sessions[0].client.clients.admission_at(node).uncounted_max = CLIENTS + 1
        self._keys = [b"key:%012d" % number for number in range(KEYS * size)]
        serving = self.nodes[0].topology.serving
        self._own = {node: [key for key in self._keys if serving[slot_of(key)][0] == node.id] for node in self.nodes}

    def microseconds(self, request: Callable[[bytes], bytes], receiver: str) -> float:
        """Of one operation, in one round of all clients."""
        requests = {
            node: list(map(request, self._random.sample(own if receiver == TO_OWNER else self._keys, CLIENTS)))
            for node, own in self._own.items()
        }
        self.replies.clear()
        began = time.process_time()
        for node, sessions in self._sessions.items():
            self.send(node, sessions, requests[node])
        self.run()
        spent, count = time.process_time() - began, CLIENTS * len(self.nodes)
        errors = [reply for reply in self.replies if reply.startswith(b"-")]
        if errors or len(self.replies) != count:
            raise BenchmarkError(f"{len(self.replies)} replies to {count} requests, with these errors: {errors[:3]}")
        return spent / count * 1e6


def measure(sizes: Sequence[int] = SIZES, rounds: int = ROUNDS) -> Costs:
    """Time stands still meanwhile. Otherwise a node would take the work of the others for a pause of its own."""
    costs: Costs = {}
    now_ns = time.time_ns()
    with (
        tempfile.TemporaryDirectory() as directory,
        patch("ringwise.runtime.turn._clock", lambda: 1000.0),
        patch("time.time_ns", lambda: now_ns),
    ):
        clusters = [BusyCluster(Path(directory) / str(size), size) for size in sizes]
        tune_garbage_collector()
        for name, request in COMMANDS.items():
            for receiver in (TO_OWNER, TO_ANY):
                count = rounds + min(WARM_UP, rounds)
                repetitions = [[cluster.microseconds(request, receiver) for cluster in clusters] for _ in range(count)]
                costs[name, receiver] = dict(
                    zip(sizes, map(median, zip(*repetitions[-rounds:], strict=True)), strict=True)
                )
    return costs


def table(costs: Costs) -> str:
    sizes = list(next(iter(costs.values())))
    small, large = sizes[0], sizes[-1]
    rows = [
        [f"`{name}`", receiver, *(f"{us:.0f}" for us in own.values()), f"{large / small * own[small] / own[large]:.1f}"]
        for (name, receiver), own in costs.items()
    ]
    headings = "command", "sent to", *(f"{size} nodes, µs" for size in sizes), f"capacity: {large} nodes ÷ {small}"
    return report.markdown_table(headings, rows)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(prog="python -m bench.scale_cost", description=__doc__.partition("\n")[0])
    parser.add_argument("nodes", type=int, nargs="*", default=SIZES)
    print(table(measure(parser.parse_args().nodes)))
