"""A simulated cluster whose clients publish and subscribe through sessions, and the check of what they got (R13)."""

import random
from collections import deque
from dataclasses import dataclass
from itertools import count

import hiredis
from sim.nemesis import Nemesis
from sim.scenario import Scenario
from sim.simulator import Simulation
from tests.server.fake import request

from ringwise.core.cluster.formats import FORMAT


@dataclass
class Message:
    publisher: Client
    channel: bytes
    payload: bytes
    sent_ms: float
    receivers: int | None = None  # as PUBLISH has answered


class Client:
    def __init__(self, world, machine):
        self.number = next(world.numbers)
        self.open = deque()
        self.world, self.machine, self.life = world, machine, machine.life
        self.confirmed_ms = {}  # by channel or pattern
        self.got = []  # channel or pattern, and payload
        self.errors = []
        self.ended = False
        self.unanswered = deque()
        self.reader = hiredis.Reader()
        self._connection = machine.connect(self)
        world.clients.append(self)

    def send(self, *words):
        self._connection.send(request(*words))

    def publish(self, channel, padding=0):
        payload = b"%d:%d:%b" % (self.number, len(self.world.messages), b"." * padding)
        message = Message(self, channel, payload, self.world.scheduler.now_ms)
        self.world.messages.append(message)
        self.unanswered.append(message)
        self.send("PUBLISH", channel, payload)
        return message

    def close(self):
        self.ended = True
        self._connection.close()

    def received(self, _connection, data):
        self.reader.feed(data)
        while (reply := self.reader.gets()) is not False:
            match reply:
                case int():
                    self.unanswered.popleft().receivers = reply
                case [b"subscribe" | b"psubscribe", topic, _]:
                    self.confirmed_ms[topic] = self.world.scheduler.now_ms
                case [b"unsubscribe", topic, _]:
                    del self.confirmed_ms[topic]
                case [b"message", topic, payload] | [b"pmessage", topic, _, payload]:
                    assert topic in self.confirmed_ms, "a message before the confirmation, or after the end"
                    self.got.append((topic, payload))
                case _:
                    self.errors.append(str(reply))
                    if self.unanswered:
                        self.unanswered.popleft()

    def disconnected(self, _connection, _reason):
        self.ended = True

    @property
    def payloads(self):
        return [payload for _, payload in self.got]


class World:
    def __init__(self, seed=0, faults=(), **scenario):
        self.rng = random.Random(seed)
        simulation = Simulation(seed, Scenario(witnessed=False, **scenario), self.rng)
        simulation.form()
        self.cluster, self.scheduler = simulation.cluster, simulation.cluster.scheduler
        self.machines, self.network = self.cluster.machines, self.cluster.network
        self.nemesis = Nemesis(self.cluster, self.rng, False, faults)
        self.numbers, self.clients, self.messages = count(), [], []
        self.until(lambda: all(node.topology.format == FORMAT for node in self.cluster.nodes))

    def run(self, duration_ms):
        self.scheduler.run(self.scheduler.now_ms + duration_ms)

    def until(self, done, timeout_ms=20_000):
        assert self.scheduler.run_until(done, timeout_ms, step_ms=0.2)

    def subscriber(self, machine, topic=b"news", command="SUBSCRIBE"):
        """Returns the moment that its subscription is confirmed."""
        client = Client(self, machine)
        client.send(command, topic)
        self.until(lambda: client.confirmed_ms)
        return client

    def check_at_most_once_and_in_order(self):
        assert not self.cluster.violations
        for client in self.clients:
            last = {}
            for topic, payload in client.got:
                publisher, number, _ = payload.split(b":")
                assert int(number) > last.get(publisher, -1), (client.number, topic, payload)
                last[publisher] = int(number)

    def check_arrived(self, from_ms=0.0):
        """Returns how many deliveries were promised. A message dies with its publisher's node."""
        promised = 0
        for subscriber in (each for each in self.clients if not each.ended):
            got = set(subscriber.got)
            for topic, since_ms in subscriber.confirmed_ms.items():
                for message in self.messages:
                    survives = message.publisher.life == message.publisher.machine.life
                    is_due = message.sent_ms >= max(since_ms, from_ms) and message.channel.startswith(
                        topic.rstrip(b"*")
                    )
                    if survives and is_due and message.receivers is not None:
                        promised += 1
                        assert (topic, message.payload) in got, (subscriber.machine.name, message)
        return promised
