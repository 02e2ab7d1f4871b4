"""Publishers, subscribers and key events in a mixed history. checks/messages.py judges them.

amid the faults ─▶ the same without faults, where more is promised ─▶ keys expire while nodes restart one by one
"""

import random
from collections import defaultdict, deque
from collections.abc import Sequence
from itertools import count

import hiredis

from ringwise.server.connection.cluster_session import ClusterSession
from ringwise.server.connection.session import Session
from sim.checks.messages import check_events, check_expired, check_published
from sim.cluster import ASK_TIMEOUT_MS, Cluster
from sim.connection import Connection
from sim.history import Operation, Violation
from sim.machine import Machine
from sim.mixed_workload import Pipeline, send_anywhere
from sim.workload import encode_command

CLIENTS = 6  # So many clients use each key in each phase. Each sends up to three commands at once.
CALM_MS = 20.0  # Without faults, the clients race within this time.
DELIVERY_MS = 2_500.0  # an expiry may take two seconds
LEASES = 30  # keys that expire around one restart
RESTARTS = 2
RESTART_MS = 2_500.0
COMMANDS = {  # by the kind of key; ? is the message, or the name of a command and of its event
    "channel": ("PUBLISH ?", "MULTI; INCR @; PUBLISH @ ?; EXEC", "EVAL announce 1 @ ?"),
    "watched": ("? x", "? x", "MULTI; ? @ x; EXISTS @; EXEC", "EVAL change 1 @ ?"),
}
CHANGES = ("lpush", "rpush"), ("set", "append", "append")  # each watched key has one of these


class Subscriber:
    """A connection that listens to all channels until it ends."""

    def __init__(self, machine: Machine, kind: type[Session] = Session) -> None:
        self.machine = machine
        self.number = 0
        self.open = deque[list[Operation]]()
        self.got: defaultdict[bytes, list[bytes]] = defaultdict(list)  # by channel
        self.is_confirmed = self.has_ended = False
        self._replies = hiredis.Reader()
        machine.connect(self, kind).send(encode_command(b"PSUBSCRIBE", b"*"))

    def received(self, connection: Connection, data: bytes) -> None:
        self._replies.feed(data)
        while (reply := self._replies.gets()) is not False:
            if isinstance(reply, Exception):  # its node is no member yet
                self.has_ended = True
                connection.close()
            elif reply[0] == b"psubscribe":
                self.is_confirmed = True
            else:
                self.got[reply[2]].append(reply[3])

    def disconnected(self, connection: Connection, reason: str) -> None:
        self.has_ended = True

    def events(self, key: bytes) -> list[bytes]:
        return self.got[b"__keyspace@%b__:%b" % (key.partition(b":")[0], key)]

    def __str__(self) -> str:
        return f"a subscriber at {self.machine.name}"


class Messages:
    """Runs publishers, subscribers and expiring keys in a mixed history, and checks what the subscribers get.

    Key events must be enabled in the cluster.
    """

    def __init__(self, cluster: Cluster, rng: random.Random, buckets: Sequence[str]) -> None:
        self._cluster = cluster
        self._scheduler = cluster.scheduler
        self._rng = rng
        self._buckets = buckets
        self._numbers = count(1)
        self._subscribers: list[Subscriber] = []
        self._unchecked: list[bytes] = []  # the keys whose operations are not checked yet

    def plan(self, until_ms: float) -> None:
        """Schedules the commands for the period of the faults, and renews the subscriptions that have ended once a second."""
        for at_ms in range(int(self._scheduler.now_ms), int(until_ms), 1_000):
            self._scheduler.at(at_ms, self._subscribe)
        self._plan_commands(self._cluster.machines, until_ms)

    def check(self) -> list[Violation]:
        """Checks the period of the faults, then runs and checks a calm phase and a phase of restarts. Returns all violations.

        Call it when all faults are over.
        """
        violations = self._check(self._take_operations(), self._subscribers, is_calm=False)
        return violations + self._run_calm() + self._run_restarts()

    def _listening(self) -> list[Subscriber]:
        return [each for each in self._subscribers if not each.has_ended]

    def _subscribe(self) -> None:
        served = [each.machine for each in self._listening()]
        self._subscribers += [Subscriber(each) for each in self._cluster.members if each.up and each not in served]

    def _key(self, kind: str, form: str = "%d") -> bytes:
        self._unchecked.append(f"{self._rng.choice(self._buckets)}:{kind}:{form % next(self._numbers)}".encode())
        return self._unchecked[-1]

    def _take_operations(self) -> list[list[Operation]]:
        """Returns the operations on each key that was created since the last call, as one list per key that has any."""
        keys = self._unchecked
        self._unchecked = []
        by_key = ([each for each in self._cluster.history.operations if each.key == key] for key in keys)
        return list(filter(None, by_key))

    def _wait(self, duration_ms: float) -> None:
        self._scheduler.run(self._scheduler.now_ms + duration_ms)

    def _wait_for_steps(self) -> None:
        """Lets time pass until all commands are answered, and no node has a lease for a command or for confirming an expiry.

        That may take seconds if steps run in time slices.
        """

        def have_ended() -> bool:
            is_answered = all(each.outcome != "open" for each in self._cluster.history.operations)
            return is_answered and not any(node.replication.granter.names for node in self._cluster.nodes)

        self._scheduler.run_until(have_ended, 6 * ASK_TIMEOUT_MS)

    # -- messages and changes

    def _plan_commands(self, machines: Sequence[Machine], until_ms: float) -> None:
        for kind in COMMANDS:
            for form, level in (("%d", "default"), ("{%d}x", "default"), ("%d", "linearizable")):
                key = self._key(kind, form)
                changes = self._rng.choice(CHANGES)
                for _ in range(CLIENTS):
                    at_ms = self._rng.uniform(self._scheduler.now_ms, until_ms)
                    self._scheduler.at(at_ms, self._send, self._rng.choice(machines), kind, key, level, changes)

    def _send(self, machine: Machine, kind: str, key: bytes, level: str, changes: Sequence[str]) -> None:
        if not machine.up:
            return
        rng = self._rng
        values = [
            f"m{next(self._numbers)}" if kind == "channel" else rng.choice(changes) for _ in range(rng.randint(1, 3))
        ]
        commands = [(key, rng.choice(COMMANDS[kind]).replace("?", value), level) for value in values]
        for operation, value in zip(Pipeline(self._cluster, machine, commands).operations, values, strict=True):
            operation.value = value.encode()

    def _check(
        self, by_key: list[list[Operation]], subscribers: Sequence[Subscriber], is_calm: bool
    ) -> list[Violation]:
        violations: list[Violation] = []
        for operations in by_key:
            key = operations[0].key
            for each in subscribers:
                if operations[0].kind == "channel":
                    violations += check_published(operations, each.got[key], str(each), is_calm)
                else:
                    violations += check_events(operations, each.events(key), str(each), is_calm)
        return violations

    def _members_of_a_datacenter(self) -> list[Machine]:
        datacenter = self._rng.choice(self._cluster.members).datacenter
        return [each for each in self._cluster.members if each.datacenter == datacenter]

    def _run_calm(self) -> list[Violation]:
        """Sends racing commands without faults, and returns the violations in what the subscribers got.

        All commands go to one data centre, because only its changes have an order. A client in cluster mode listens too, in
        any data centre.
        """
        self._subscribe()
        ports = [Subscriber(each, ClusterSession) for each in self._members_of_a_datacenter()]
        subscribers = self._listening()
        self._scheduler.run_until(lambda: all(each.is_confirmed for each in subscribers + ports), ASK_TIMEOUT_MS)
        machines = self._members_of_a_datacenter()
        network = self._cluster.network
        network.remote = self._rng.choice(machines).name  # so messages overtake each other
        self._plan_commands(machines, self._scheduler.now_ms + CALM_MS)
        self._wait(CALM_MS)
        self._wait_for_steps()
        self._wait(DELIVERY_MS / 5)
        network.remote = ""
        violations = self._check(by_key := self._take_operations(), subscribers, is_calm=True)
        for operations in by_key:
            if operations[0].kind == "watched":
                got = [event for each in ports for event in each.events(operations[0].key)]
                violations += check_events(operations, got, "a client in cluster mode", is_calm=True)
        return violations

    # -- expiries

    def _run_restarts(self) -> list[Violation]:
        """Lets keys expire while nodes restart one by one, and returns the violations in their `expired` events."""
        rng = self._rng
        members = self._cluster.members
        for machine in rng.sample(members, min(RESTARTS, len(members) - 1)):
            for _ in range(LEASES):
                self._plan_lease()
            self._wait(rng.uniform(0, RESTART_MS / 2))
            machine.stop()
            self._wait(rng.uniform(0, RESTART_MS / 2))
            while machine.up:
                self._wait(10.0)
            machine.start()
            self._wait(RESTART_MS)
        self._wait_for_steps()
        self._wait(RESTART_MS + DELIVERY_MS)
        self._wait_for_steps()
        self._wait(DELIVERY_MS / 5)
        return [
            violation
            for operations in self._take_operations()
            for each in self._listening()
            for violation in check_expired(operations, each.events(operations[0].key), str(each))
        ]

    def _plan_lease(self) -> None:
        """Schedules a SET of a new key with a short time to live.

        A key with a longer time to live also gets a PERSIST, well before it would expire by any node's clock.
        """
        cluster = self._cluster
        rng = self._rng
        key = self._key("lease")
        after_ms = rng.uniform(0, RESTART_MS)
        lives_ms = rng.randint(1, int(RESTART_MS))
        words = f"SET 1 PX {lives_ms}" + rng.choice(("", "", " NX"))
        self._scheduler.after(after_ms, send_anywhere, cluster, rng, key, words, "default")
        if lives_ms > 0.6 * RESTART_MS:
            self._scheduler.after(after_ms + lives_ms / 3, send_anywhere, cluster, rng, key, "PERSIST", "default")
