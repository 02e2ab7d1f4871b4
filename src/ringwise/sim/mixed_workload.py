"""The clients of a mixed history: many keys with a few commands each, so that the last write of a key often meets a fault.

A key is named `bucket:type:number`. Outside a sequence, no command waits for another one, and each goes to any node that runs.
"""

import random
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial

import hiredis

from ringwise.sim.cluster import Cluster
from ringwise.sim.history import Operation
from ringwise.sim.machine import Machine
from ringwise.sim.network import REMOTE_MS
from ringwise.sim.workload import Connection, encode_command

EXPIRY_MS_MAX = 2_000
RACE_MS = 1_000.0
GAPS_MS = (3.0, 100.0, 1_500.0, 3_000.0, 3_000.0)  # mean times between two commands on a key
LINEARIZABLE_SHARE = 0.1  # of the commands on collections, which have no conditional ones
TYPES = {"string": 5, "hash": 2, "set": 1, "counter": 1, "list": 2}
READS = {"string": "GET", "counter": "GET", "hash": "HGETALL", "set": "SMEMBERS", "list": "LRANGE 0 -1"}
_ANY_TYPE = {"DEL": 4, "PEXPIRE {ms}": 1, "EXPIRE 864000": 1}
# By type: commands without their key, and their weights. The first command of a key is one of the first two.
COMMANDS = {
    "string": {"SET {new}": 8, "SET {new} NX": 4, "SET {new} XX": 2, "SET {new} PX {ms}": 1, "SET {new} NX PX {ms}": 1},
    "hash": {"HSET {new} {new} f {new}": 6, "HSET {new} {new}": 6, "HDEL {old}": 3, "HDEL f": 1},
    "set": {"SADD {new} {new}b": 6, "SADD {new}": 6, "SREM {old}": 4},
    "list": {"RPUSH {new} {new}b": 6, "LPUSH {new}": 4, "LPOP": 4, "RPOP": 3, "LINSERT AFTER {old} {new}": 2},
    "counter": {"INCRBY {bit}": 12, "SET {bit} NX": 2, "SET {bit}": 2},
}
RACING = {
    "string": ("GETSET {}00", "GETDEL", "INCR", "APPEND {}", "DEL", "MULTI {}000", "WATCH {}0000"),
    "set": ("SADD a", "SADD {}", "DEL"),
    "list": ("RPUSH {0} {0}b", "LPUSH {}", "LPOP", "RPOP", "BLPOP 0.5"),
}
AFTER_SET = ("GETSET {}00", "GETDEL", "INCR", "APPEND {}", "MULTI {}000", "WATCH {}0000")
SETS = 3  # of a sequence
TRANSACTIONS = {  # each counts as one command, whose reply is the list of all replies
    "MULTI": "MULTI; GET {key}; SET {key} {rest}; EXEC",
    "WATCH": "WATCH {key}; GET {key}; MULTI; SET {key} {rest}; EXEC",
}


class Pipeline:
    """A client that sends some commands at once, notes their replies, and leaves."""

    def __init__(
        self,
        cluster: Cluster,
        machine: Machine,
        commands: Sequence[tuple[bytes, str, str]],
        then: Callable[[], None] = lambda: None,
    ) -> None:
        """Each command is a key, the other words, and a level or "default". All keys are of one bucket. `then` is called after
        the last reply."""
        self._scheduler, self._then, history = cluster.scheduler, then, cluster.history.operations
        self._replies = hiredis.Reader()
        self._received: list[object] = []  # for the first open operation
        self.number = len(history)
        self.open: deque[list[Operation]] = deque()
        self._selected: object = None  # the reply to SELECT
        requests = ["SELECT " + commands[0][0].decode().partition(":")[0]]
        for key, words, level in commands:
            _, kind, _ = key.decode().split(":")
            now_ms = self._scheduler.now_ms
            operation = Operation(len(history), self.number, machine.name, kind, key, level, 0, 0, now_ms)
            operation.call = tuple(words.encode().split())
            name, _, rest = words.partition(" ")
            text = TRANSACTIONS.get(name, name + " {key} {rest}")
            operation.command = text.format(key=key.decode(), rest=rest).strip()
            at_level = "" if level == "default" else f"RW.AT {level} "
            requests += f"{at_level}{operation.command}".split(";")
            self.open.append([operation])
            history.append(operation)
        self.operations = history[self.number :]
        machine.connect(self).send(b"".join(encode_command(*request.encode().split()) for request in requests))

    def received(self, connection: Connection, data: bytes) -> None:
        self._replies.feed(data)
        while self.open and (reply := self._replies.gets()) is not False:
            if self._selected is None:
                self._selected = reply
                continue
            self._received.append(reply)
            (operation,), replies = self.open[0], self._received
            if len(replies) > operation.command.count(";"):
                reply = replies if len(replies) > 1 else reply
                # A new node may not know the bucket yet. Then the command went to another one.
                operation.end(self._scheduler.now_ms, reply if self._selected == b"OK" else self._selected)
                self.open.popleft()
                self._received = []
        if not self.open:
            connection.close()
            self._then()

    def disconnected(self, connection: Connection, reason: str) -> None:
        while self.open:
            for operation in self.open.popleft():
                operation.outcome, operation.error = "unknown", reason


def plan_key(cluster: Cluster, rng: random.Random, bucket: str, number: int, at_ms: float, until_ms: float) -> bytes:
    """Draws a key and its commands, the first of them at `at_ms`."""
    kind = _draw(rng, list(TYPES.items()))
    key = f"{bucket}:{kind}:{number}".encode()
    commands = list((COMMANDS[kind] | _ANY_TYPE | {READS[kind]: 2}).items())

    def send(words: str, level: str) -> None:
        if running := [machine for machine in cluster.machines if machine.up]:
            Pipeline(cluster, rng.choice(running), [(key, words, level)])

    for step in range(rng.randint(2, 5)):
        words = _draw(rng, commands if step else commands[:2]).format(
            new=f"v{step}", old=f"v{rng.randrange(step or 1)}", bit=1 << 2 * step, ms=rng.randint(50, EXPIRY_MS_MAX)
        )
        agreed = kind in ("hash", "set", "list") and rng.random() < LINEARIZABLE_SHARE
        if at_ms < until_ms:
            cluster.scheduler.at(at_ms, send, words, "linearizable" if agreed else "default")
        at_ms += rng.expovariate(1 / rng.choice(GAPS_MS))
    return key


def plan_race(cluster: Cluster, rng: random.Random, bucket: str, number: int, conditional: bool) -> bytes:
    """Draws a key, updates of it within some milliseconds through the nodes of one data centre, and a later read."""
    kind, datacenter = rng.choice(("string", "string", "set", "list")), rng.choice(cluster.members).datacenter
    key = f"{bucket}:{kind}:{number}".encode()
    at_ms = cluster.scheduler.now_ms + rng.uniform(0, RACE_MS)
    commands = RACING[kind] + (("SETNX {}7",) * 3 if conditional and kind == "string" else ())

    def send(words: str) -> None:
        if names := staying(cluster, datacenter):
            Pipeline(cluster, cluster.machine(rng.choice(names)), [(key, words, "default")])

    for step in range(rng.randint(3, 6)):
        cluster.scheduler.at(at_ms + rng.expovariate(0.5), send, rng.choice(commands).format(step + 1))
    cluster.scheduler.at(at_ms + RACE_MS, send, READS[kind])
    return key


def plan_sequence(cluster: Cluster, rng: random.Random, key: bytes, remote: Machine) -> None:
    """Plain SETs through any node, each followed by an update through a remote one. A SET reserves nothing, so it may overlap no
    other write, and each command waits for the one before. But it overlaps a step of the remote node that changes nothing."""
    scheduler = cluster.scheduler

    def send(words: str, then: Callable[[], None] = lambda: None) -> None:
        if remote.name in (names := staying(cluster, remote.datacenter)):
            machine = cluster.machine(rng.choice(names)) if words.startswith("SET") else remote
            Pipeline(cluster, machine, [(key, words, "default")], partial(scheduler.after, 0.1, then))

    def go_on(left: int) -> None:
        if left:
            update = partial(send, rng.choice(AFTER_SET).format(left), partial(go_on, left - 1))
            send("PERSIST")
            scheduler.after(rng.uniform(0, 2 * REMOTE_MS), send, f"SET {left}5", update)
        else:
            send("GET")

    scheduler.after(rng.uniform(0, RACE_MS / 10), go_on, SETS)


def staying(cluster: Cluster, datacenter: str) -> list[str]:
    """The names of the members that run there. A node that leaves ends its connections."""
    members = [node.topology.members.get(node.id) for node in cluster.nodes]
    return [each.name for each in members if each and each.weight and each.dc == datacenter]


def _draw(rng: random.Random, weighted: Sequence[tuple[str, int]]) -> str:
    return rng.choices([each for each, _ in weighted], [weight for _, weight in weighted])[0]
