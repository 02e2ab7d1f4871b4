"""Clients with real sessions on a cluster in one process, whose frames arrive in the order that a seed chooses.

A client is a generator. It yields a line of commands, with ";" between them, and gets the reply to the last one.
Arguments are quoted as in a URL.
"""

from __future__ import annotations

import math
import random
from dataclasses import dataclass
from functools import partial
from urllib.parse import quote, unquote_to_bytes

import hiredis
from msgspec import structs
from tests.core.nodes import Heard
from tests.core.rebalancing.moves import Moves
from tests.server.fake import Connection, request

from ringwise.core.consistency import QUORUM
from ringwise.core.data.merging.linearizable import is_linearizable

TICK_MS = 10
PATIENCE_MS = 30_000


def encoded(line):
    return b"".join(request(*map(unquote_to_bytes, each.split())) for each in line.split(";"))


def parsed(data):
    """The replies. An error is its text, behind a "-"."""
    reader = hiredis.Reader(encoding="latin-1", replyError=lambda text: f"-{text}", notEnoughData=...)
    reader.feed(data)
    return list(iter(reader.gets, ...))


def script(source, *keys):
    return " ".join(["EVAL", quote(source), str(len(keys)), *keys])


def says(*lines):
    for line in lines:  # noqa: UP028 - a tuple takes no replies
        yield line


@dataclass(eq=False)
class Exchange:
    line: str
    began: float
    ended: float = math.inf
    reply: object = None


class Client(Connection):
    def __init__(self, cluster, node, clients=None):
        super().__init__(node, clients)
        self.cluster, self.history = cluster, []
        self._later = cluster.due.setdefault(node.id, [])

    def start(self, program):
        self.program = program
        self.cluster.busy.add(self)
        self._later.append(partial(self._go_on, None))
        return self

    def _go_on(self, reply):
        try:
            line = self.program.send(reply)
        except StopIteration:
            self.cluster.busy.remove(self)
        else:
            self.history.append(Exchange(line, self.cluster.now_ms))
            self.session.receive(encoded(line))

    def _write(self, data):
        super()._write(data)
        last = self.history[-1]
        if len(replies := parsed(self.output)) > last.line.count(";"):
            self.output, last.reply, last.ended = b"", replies[-1], self.cluster.now_ms
            self._later.append(partial(self._go_on, last.reply))

    def __call__(self, line):
        self.start(says(line))
        self.cluster.until(lambda: self not in self.cluster.busy)
        return self.history[-1].reply


class Racing(Moves):
    """`owners` are those of the key "k", and of all keys with the tag "{k}"."""

    def __init__(self, count=3, seed=0, turn_ms=0.02):
        super().__init__(count)
        self.turn_ms = turn_ms
        self.rng = random.Random(seed)
        self.due = {}  # by node: what its clients do next
        self.busy = set()
        self.frozen = set()  # ids of nodes
        self._tick_ms = self.now_ms
        self._speeds = {}

    def client(self, node=None):
        return Client(self, node or self.rng.choice(self.nodes))

    def start(self, programs, nodes=None):
        """Spreads clients over the nodes."""
        nodes, self._speeds = nodes or self.nodes, {}
        return [self.client(nodes[at % len(nodes)]).start(each) for at, each in enumerate(programs)]

    def finish(self, clients):
        self.until(lambda: self.busy.isdisjoint(clients))
        return [exchange for client in clients for exchange in client.history]

    def race(self, programs, nodes=None):
        return self.finish(self.start(programs, nodes))

    def record(self, key):
        heard, node = Heard(), self.rng.choice(self.nodes)
        self.due.setdefault(node.id, []).append(partial(node.get, key.encode(), QUORUM, heard, 0))
        self.until(lambda: heard.outcomes)
        assert heard.outcomes[0][0] == "found", heard.outcomes
        return heard.outcomes[0][1]

    def is_linearizable(self, key):
        bucket = self.nodes[0].bucket
        place = bucket.slot_of(key.encode()), bucket.row_key(key.encode())
        return any(is_linearizable(node.store.find(*place) or b"") for node in self.nodes)

    def join(self):
        """A new member, which is about to get its slots."""
        member = structs.replace(self.nodes[0].member, name="new", peer_port=9400)
        node = self.start_empty(len(self.nodes), member)
        node.store.sync_mode = "off"
        self.ask_to_join(node, self.nodes[0])
        return node

    def until(self, done):
        deadline_ms = self.now_ms + PATIENCE_MS
        while not done():
            assert self.now_ms < deadline_ms, "it does not happen"
            self.advance()

    def advance(self):
        """One turn of one node, or a tick of all. Some links are far slower than others."""
        events = [(node, None, None) for node, due in self.due.items() if due]
        events += [(b, link, self.back[a, b]) for (a, b), link in self.links.items() if link.wire and link.up]
        events += [(a, link, self.links[a, b]) for (a, b), link in self.back.items() if link.wire and link.up]
        events = [each for each in events if each[0] in self.by_id and each[0] not in self.frozen]
        self.now_ms += self.turn_ms
        if not events or self.now_ms >= self._tick_ms:
            self._tick()
            return
        speeds = [self._speeds.setdefault(each, self.rng.choice((1, 5, 25))) for each in events]
        [(receiver, link, twin)] = self.rng.choices(events, speeds)
        node, queue = self.by_id[receiver], link.wire if link else self.due[receiver]
        taken = queue[: self.rng.randint(1, len(queue))]
        del queue[: len(taken)]
        self.begin(node)
        if link:
            for message in link.read(b"".join(taken)):
                node.receive(twin, message)
        else:
            for action in taken:
                action()
        self.step(node)

    def _tick(self):
        self.now_ms = max(self.now_ms, self._tick_ms)
        self._tick_ms, self.wall_ms = self.now_ms + TICK_MS, self.wall_ms + TICK_MS
        for node in self.nodes:
            if node.id in self.frozen:
                node.liveness.datagrams.clear()
            else:
                self.begin(node)
                if node.timers.due_ms <= self.now_ms or node.peers.turn.asked or node.dirty:
                    node.run_timers()
                    self.step(node)
        self.deliver_datagrams()


class Grouped(Racing):
    """Its clients use a grouped bucket, or else the keys have a hash tag."""

    def __init__(self, kind, count=5, seed=0, rules=""):
        super().__init__(count, seed)
        self.kind, self.selects = kind, ""
        if kind == "grouped" or rules:
            reply = self.client()(f"RW.BUCKET SET 1 {rules}" + " GROUPED yes" * (kind == "grouped"))
            assert isinstance(reply, list), reply
            self.run()
            self.selects = "SELECT 1"

    def client(self, node=None):
        client = super().client(node)
        if self.selects:
            client(self.selects)
            client.history.clear()
        return client

    def line(self, text):
        return text.replace("{k}", "") if self.kind == "grouped" else text

    def ask(self, text, node=None):
        return self.client(node)(self.line(text))

    def racing(self, lines, times):
        history = self.race(says(*[self.line(line)] * times) for line in lines)
        return [[each.reply for each in history if each.line == self.line(line)] for line in dict.fromkeys(lines)]
