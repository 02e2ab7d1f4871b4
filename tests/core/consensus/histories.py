"""Histories of one linearizable key on three nodes (R7): lost frames, slow disks, crashes and cut links in random order.

Each step does one thing: a client sends a command, one frame arrives, one disk is synced, time passes, a link is cut or mended,
or a node loses everything that is not synced and starts again. `check` then finds an order that explains all replies.
"""

from __future__ import annotations

import random
from collections.abc import Callable

from sim.checks.linearizability import Call
from tests.core.nodes import Cluster, DictStore, Heard

from ringwise.core.config import NodeConfig
from ringwise.core.consistency import LINEARIZABLE, STRONG
from ringwise.core.data.merging import reading
from ringwise.core.errors import Failure, Refused, Relayed, UnknownOutcome
from ringwise.core.node import Node
from ringwise.core.operations.conditional import EQUAL
from ringwise.core.operations.working_copy import NX
from ringwise.core.sink import Sink

KEY = b"k"
ANSWERED_TWICE = (b"GET",)  # with a reply that fits nowhere
CLIENTS = 5
STEPS = 1_200
HISTORIES = 20


class Disk(DictStore):
    """Loses what is not synced when its node crashes."""

    def __init__(self) -> None:
        super().__init__()
        self.durable: dict[bytes, bytes] = {}

    def sync_soon(self) -> None: ...

    def sync(self) -> None:
        super().sync()
        self.durable = dict(self.records)

    def crash(self) -> None:
        self.records = dict(self.durable)
        self.waiting = []
        self.log_offset = self.synced


class Client(Sink):
    """Sends one command at a time."""

    def __init__(self, number: int, history: History) -> None:
        self._number = number
        self._history = history
        self.open: tuple[float, tuple[bytes, ...]] | None = None
        self.seen = b"nothing"

    def send(self, value: bytes) -> None:
        rng, history = self._history.rng, self._history
        command, operation, arguments = rng.choice(
            (
                ((b"GET",), "read", ()),
                ((b"GET",), "read", ()),
                ((b"SET", value), "put", (value, b"", 0, 0)),
                ((b"SET", value, b"NX"), "set_if", (NX, b"", value, 0, 0, 0)),
                ((b"SET", value, b"IFEQ", self.seen), "set_if", (EQUAL, self.seen, value, 0, 0, 0)),
                ((b"DELEX", b"IFEQ", self.seen), "delete_if", (EQUAL, self.seen)),
            )
        )
        self.open = history.now_ms, command
        node = self.node = history.node(rng.randrange(3))
        if operation == "put" and rng.random() < history.plain:
            node.put(KEY, value, STRONG, self, 0)
        elif operation == "read" and rng.random() < 0.7:
            node.get(KEY, LINEARIZABLE, self, 0)
        else:
            node.update(KEY, operation, arguments, LINEARIZABLE, self, 0)

    def stored(self, index: int, record: bytes) -> None:
        """A plain SET."""
        self.end("ok", b"OK")

    def found(self, index: int, record: bytes) -> None:
        """A GET."""
        self.updated(index, record, record)

    def updated(self, index: int, before: bytes, after: bytes) -> None:
        command = self.open[1] if self.open is not None else ANSWERED_TWICE
        value = reading.value_of(after, 0)
        if command[0] == b"GET":
            reply: bytes | int | None = value
        elif command[0] == b"DELEX":
            reply = int(after != before)
        else:
            reply = b"OK" if after != before else None
        self.seen = value or b"nothing"
        self.end("ok", reply)

    def failed(self, index: int, error: Failure) -> None:
        unknown = isinstance(error, UnknownOutcome) or (isinstance(error, Relayed) and error.unknown)
        assert unknown or isinstance(error, (Refused, Relayed))
        self.end("unknown" if unknown else "refused", None)

    def end(self, outcome: str, reply: bytes | int | None) -> None:
        if self.open is None and outcome != "unknown":
            self.open, reply = (self._history.now_ms, ANSWERED_TWICE), b"answered twice"
        if self.open is not None:
            began_ms, command = self.open
            call = Call(self._number, began_ms, self._history.now_ms, command, reply, outcome)  # type: ignore[arg-type]
            self._history.calls.append(call)
            self.open = None


class History:
    """Random steps from one seed."""

    def __init__(self, seed: int, disturbed: bool = True, plain: float = 0.0, count: int = STEPS) -> None:
        """`plain`: the share of SETs that are ordinary writes. Only these need the sync mode `batch` to survive a crash."""
        self.plain = plain
        self._count = count
        self.rng = random.Random(seed)
        self.now_ms = 0.0
        self.calls: list[Call] = []
        self.cluster = cluster = Cluster(config=NodeConfig(request_timeout_ms=200))
        for number, node in enumerate(cluster.nodes):  # the same nodes with disks that have to be synced
            store = Disk()
            store.sync_mode = "batch" if plain else "periodic"
            store.set_live_buckets(cluster.stores[number].live, (), ())
            cluster.stores[number] = store
            cluster.nodes[number] = cluster._start(node.member, node.topology.document, store)  # type: ignore[arg-type]
            cluster.by_id[node.id] = cluster.nodes[number]
        cluster.links.clear()
        cluster.back.clear()
        self._connect_all()
        self.clients = [Client(number, self) for number in range(CLIENTS)]
        self._values = 0
        steps: list[tuple[Callable[[], None], int]] = [
            (self._send, 30),
            (self._deliver, 150),
            (self._sync, 40),
            (self._wait, 8),
        ]
        if disturbed:
            steps += [(self._cut, 2), (self._crash, 3), (self._connect_all, 6)]
        self._steps = [step for step, _ in steps], [weight for _, weight in steps]

    def node(self, number: int) -> Node:
        return self.cluster.nodes[number]

    def run(self) -> list[Call]:
        for _ in range(self._count):
            self.now_ms += 1
            self.rng.choices(*self._steps)[0]()
        for client in self.clients:
            client.end("unknown", None)
        return self.calls

    def _send(self) -> None:
        idle = [client for client in self.clients if client.open is None]
        if idle:
            self._values += 1
            self.rng.choice(idle).send(b"v%d" % self._values)
            self._step_all()

    def _deliver(self) -> None:
        """What is on one link, or on its way back."""
        cluster = self.cluster
        wires = [link for link in (*cluster.links.values(), *cluster.back.values()) if link.wire and link.up]
        if wires:
            cluster.carry(link := self.rng.choice(wires))
            cluster.step(cluster.by_id[link.peer])

    def _sync(self) -> None:
        number = self.rng.randrange(3)
        self.cluster.stores[number].sync()
        self.cluster.step(self.node(number))

    def _wait(self) -> None:
        self.cluster.now_ms += 20
        self.cluster.wall_ms += 20
        for node in self.cluster.nodes:
            self.cluster.begin(node)
            node.run_timers()
        self._step_all()

    def _step_all(self) -> None:
        for node in self.cluster.nodes:
            self.cluster.step(node)

    def _cut(self) -> None:
        a, b = self.rng.sample(self.cluster.nodes, 2)
        self.cluster.cut(a, b)

    def _connect_all(self) -> None:
        for a in self.cluster.nodes:
            for b in self.cluster.nodes:
                if a is not b and ((a.id, b.id) not in self.cluster.links or not self.cluster.links[a.id, b.id].up):
                    self.cluster.connect(a, b)

    def _crash(self) -> None:
        number = self.rng.randrange(3)
        node, store = self.node(number), self.cluster.stores[number]
        assert isinstance(store, Disk)
        store.crash()
        for client in self.clients:
            if client.open is not None and client.node is node:
                client.end("unknown", None)
        self.cluster.restart(node, node.member.peer_port).shared.dots.renew(self.rng.randbytes(4))  # V2
        self._connect_all()


def state(heard: Heard, index: int) -> bytes | None:
    """The value that an operation has left or found."""
    kind, record = heard.outcomes[index]
    if kind == "updated":
        assert isinstance(record, tuple)
        record = record[1]
    assert isinstance(record, bytes), heard.outcomes[index]
    return reading.value_of(record, 0)
