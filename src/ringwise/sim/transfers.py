"""Clients that move amounts between the accounts of one group, and read all of them in one step (checks/totals.py)."""

import random
from collections import deque

import hiredis

from ringwise.sim.checks.totals import TRANSFERS_MAX, amount_of, check_totals
from ringwise.sim.cluster import Cluster
from ringwise.sim.history import Operation, Violation
from ringwise.sim.machine import Machine
from ringwise.sim.workload import Connection, encode_command

BUCKET = "bank"
ACCOUNTS = 4
READS = 40


class Bank:
    """Accounts that begin empty: any keys of the grouped bucket, or keys of bucket 0 with one hash tag."""

    def __init__(self, cluster: Cluster, rng: random.Random, name: str, grouped: bool) -> None:
        self._cluster, self._rng, self._name = cluster, rng, name
        self._prefix = f"SELECT {BUCKET}" if grouped else "RW.CONSISTENCY strong"
        self._keys = [f"{name}:{number}" if grouped else f"{{{name}}}:{number}" for number in range(ACCOUNTS)]
        self._transfers: list[tuple[Operation, int, int]] = []
        self._reads: list[Operation] = []

    def plan(self, from_ms: float, until_ms: float) -> None:
        """Transfers and reads come in bursts, so that they race."""
        bursts = [self._rng.uniform(from_ms, until_ms) for _ in range(8)]
        for send in [self._transfer] * TRANSFERS_MAX + [self._look] * READS:
            self._cluster.scheduler.at(self._rng.choice(bursts) + self._rng.expovariate(0.2), send)

    def _transfer(self) -> None:
        source, target = self._rng.sample(range(ACCOUNTS), 2)
        amount = amount_of(len(self._transfers))
        text = f"MULTI; DECRBY {self._keys[source]} {amount}; INCRBY {self._keys[target]} {amount}; EXEC"
        if operation := self._send(text):
            self._transfers.append((operation, source, target))

    def _look(self) -> None:
        self.read()

    def read(self) -> Operation | None:
        gets = "MULTI; " + "".join(f"GET {key}; " for key in self._keys) + "EXEC"
        if operation := self._send(self._rng.choice((gets, "MGET " + " ".join(self._keys)))):
            self._reads.append(operation)
        return operation

    def _send(self, text: str) -> Operation | None:
        cluster = self._cluster
        # A node that leaves ends its connections.
        members = [node.topology.members.get(node.id) for node in cluster.nodes]
        machines = [cluster.machine(each.name) for each in members if each and each.weight]
        if not (machines := [each for each in machines if each.up]):
            return None
        machine, history = self._rng.choice(machines), cluster.history.operations
        number, key = len(history), self._name.encode()
        operation = Operation(number, number, machine.name, "bank", key, "strong", 0, 0, cluster.scheduler.now_ms)
        operation.command, operation.call = text, (b"step",)
        history.append(operation)
        _Teller(cluster, machine, operation, f"{self._prefix}; {text}".split(";"))
        return operation

    def check(self, last: Operation | None, has_faults: bool) -> list[Violation]:
        """`last`: a read after all faults and their repair."""
        return check_totals(self._transfers, self._reads, last, has_faults)


class _Teller:
    """A client that sends one step, and leaves."""

    def __init__(self, cluster: Cluster, machine: Machine, operation: Operation, lines: list[str]) -> None:
        self._scheduler, self._count = cluster.scheduler, len(lines)
        self._reader, self._replies = hiredis.Reader(), list[object]()
        self.number, self.open = operation.number, deque([[operation]])
        machine.connect(self).send(b"".join(encode_command(*line.encode().split()) for line in lines))

    def received(self, connection: Connection, data: bytes) -> None:
        self._reader.feed(data)
        self._replies += iter(self._reader.gets, False)
        if len(self._replies) == self._count:
            first, last = self._replies[0], self._replies[-1]
            # A new node may not know the bucket yet. Then the commands went to another one.
            self.open.pop()[0].end(self._scheduler.now_ms, last if first == b"OK" else first)
            connection.close()

    def disconnected(self, connection: Connection, reason: str) -> None:
        for (operation,) in self.open:
            operation.outcome, operation.error = "unknown", reason
