"""What the sets of owners of a running cluster mean: the chance of a loss, and the processor time of a request.

Each request goes to the first owner of its key, as with a cluster client. The time is that of all nodes together. It includes
what they do when idle, so it is too high on a busy machine.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from harness import generator, servers
from harness.clients import client_of

from ringwise.core.cluster.ring import slot_of

CONNECTIONS, REQUESTS = 32, 320  # of each node, in a round
ROUNDS = 3  # the cheapest counts
HEADINGS = ("cluster", "sets of owners", "triple failures that lose a slot", "SET, µs", "GET, µs")


@dataclass
class Sets:
    title: str
    sets: int
    loss_chance: float
    set_us: float
    get_us: float

    def row(self) -> list[str]:
        return [self.title, f"{self.sets:,}", f"{self.loss_chance:.1%}", f"{self.set_us:.0f}", f"{self.get_us:.0f}"]


def measure_sets(title: str, ports: Sequence[int]) -> Sets:
    """Raises BenchmarkError if a request fails."""
    with client_of(ports[0]) as client:
        plan = client.execute_command("RW.MEMBERS", "PLAN")
        owners = {member["node"]: member for member in client.execute_command("RW.MEMBERS", "STATUS")["members"]}
        keys = [b"cost:%d" % number for number in range(REQUESTS * len(ports))]
        pipeline = client.pipeline(transaction=False)
        for key in keys:
            pipeline.execute_command("RW.RING", "SLOT", slot_of(key))
        keys_of: dict[int, list[bytes]] = {}
        for key, slot in zip(keys, pipeline.execute(), strict=True):
            keys_of.setdefault(int(owners[slot["owners"][0]]["address"].rpartition(":")[2]), []).append(key)
    pids = servers.pids_listening(ports)

    def microseconds(name: bytes, *rest: bytes) -> float:
        commands = {port: [generator.command(name, key, *rest) for key in own] for port, own in keys_of.items()}
        began_s = servers.cpu_seconds(pids)
        measured = generator.measure_routed(commands, CONNECTIONS * len(ports))
        if measured.failures:
            raise servers.BenchmarkError(f"{title}: {measured.failures} requests failed: {measured.first_failure}")
        return (servers.cpu_seconds(pids) - began_s) / measured.requests * 1e6

    set_us = min(microseconds(b"SET", b"x" * 100) for _ in range(ROUNDS))
    get_us = min(microseconds(b"GET") for _ in range(ROUNDS))
    return Sets(title, plan["owner_sets"], plan["loss_chance"], set_us, get_us)
