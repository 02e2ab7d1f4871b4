"""A simulated cluster that a test operates step by step."""

import random
from functools import partial

import hiredis
from sim.checks.members import unsettled
from sim.scenario import Scenario
from sim.simulator import Simulation
from sim.workload import encode_command

from ringwise.core.cluster.document import Document
from ringwise.core.errors import Busy

KEYS = [f"k{number}" for number in range(40)]


class Caller:
    """A client that sends one command."""

    number, open = 0, ()

    def __init__(self, machine, *words):
        self.replies, self._reader = [], hiredis.Reader()
        machine.connect(self).send(encode_command(*(str(word).encode() for word in words)))

    def received(self, _connection, data):
        self._reader.feed(data)
        self.replies.append(self._reader.gets())

    def disconnected(self, _connection, reason):
        self.replies.append(hiredis.ReplyError(reason))


class Day:
    def __init__(self, nodes=3, seed=1, **conditions):
        self.rng = random.Random(seed)
        simulation = Simulation(seed, Scenario(nodes=nodes, witnessed=False, timer_gap_ms=50, **conditions), self.rng)
        simulation.form()
        self.cluster, self.machines = simulation.cluster, simulation.cluster.machines
        self.scheduler = self.cluster.scheduler
        self.until(lambda: all(all(map(node.is_up, node.topology.members)) for node in self.cluster.nodes))
        self.write(self.machines[0], "old", "all")

    def until(self, condition, step_ms=50):
        assert self.scheduler.run_until(condition, 60_000, step_ms), unsettled(self.cluster)
        assert not self.cluster.violations

    def wait(self, ms):
        self.scheduler.run(self.scheduler.now_ms + ms)

    def call(self, machine, *words):
        caller = Caller(machine, *words)
        self.until(lambda: caller.replies, 1)
        return caller.replies[0]

    def write(self, machine, value, level="quorum"):
        assert {self.call(machine, "RW.AT", level, "SET", key, value) for key in KEYS} == {b"OK"}

    def values(self, machine, level="quorum"):
        return [self.call(machine, "RW.AT", level, "GET", key) for key in KEYS]

    def cut_off(self, *machines):
        pairs = {(a.name, b.name) for a in machines for b in self.machines if b not in machines}
        self.cluster.network.block(pairs | {(b, a) for a, b in pairs})
        for pair in sorted(pairs):
            self.cluster.network.break_between(*pair)

    def lose(self, *machines):
        for machine in machines:
            machine.crash(power=False)
        self.wait(500)

    def ask(self, machine, request):
        answers = []
        machine.input(request, answers.append)
        self.until(lambda: answers)
        return answers[0]

    def recover(self, survivor, *lost):
        request = partial(survivor.node.topology_requests.recover, [machine.name for machine in lost])
        while isinstance(answer := self.ask(survivor, request), Busy):
            self.wait(100)
        assert isinstance(answer, Document), answer
        self.settle(*lost)

    def settle(self, *without):
        self.until(lambda: all(each.complete for each in self.cluster.members if each not in without))

    def grow(self, seed, *machines):
        for machine in machines:
            machine.join(seed.name)
        self.settle()
