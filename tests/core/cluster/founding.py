"""Empty nodes that found and join a cluster, with nothing but their Paxos and a network between them."""

import heapq
import random
from itertools import count

from ringwise.core.cluster import document_changes
from ringwise.core.cluster.document import Member
from ringwise.core.cluster.paxos import Paxos
from ringwise.core.cluster.topology import Topology

TICK_MS = 100


def skip_placement(monkeypatch):
    """To place 16,384 slots would take nearly all the time, and does not matter here."""

    def with_members(document, members):
        return document.successor(members=members, voters=document_changes.choose_voters(members, document.voters))

    monkeypatch.setattr(document_changes, "with_planned_table", with_members)
    monkeypatch.setattr(Topology, "install", install_members)


def install_members(topology, document):
    topology.document, topology.epoch, topology.format = document, document.epoch, document.format
    topology.members = {member.id: member for member in document.members}
    return True


class World:
    """Machines 0, 1, 2 …, of which `seeds` are the seeds. A message may outlive its sender."""

    def __init__(self, machines=3, seeds=(0, 1, 2), expected=3, *, seed=0, loss=0.0, delay_ms=0, callers=True):
        self.rng = random.Random(seed)
        self.seeds = dict.fromkeys(range(machines), seeds)
        self.expected, self.loss, self.delay_ms, self.has_callers = expected, loss, delay_ms, callers
        self.now_ms, self.up, self.founded, self.nodes = 0, set(), 0, 1
        self.holds, self.held = lambda _message: False, []
        self._numbers, self._flying, self.disks = count(), [], {}
        for machine in range(machines):
            self.wipe(machine)

    def wipe(self, machine):
        member = Member("", self.rng.randbytes(6), f"10.0.0.{machine}", 9379, 7379, 8379)
        self.disks[machine] = member, Paxos(member.id, Topology(), self.rng, None)

    def restart(self, machine):
        member, paxos = self.disks[machine]
        self.disks[machine] = member, Paxos(member.id, Topology(), self.rng, paxos.state())

    def document(self, machine):
        return self.disks[machine][1].topology.document

    def clusters(self):
        return {self.document(machine).cluster for machine in self.disks if self.document(machine)}

    def founder(self):
        return min(self.seeds[0], key=self._id)

    def is_whole(self):
        ids = {self._id(machine) for machine in self.disks}
        return all(ids == paxos.topology.members.keys() for _, paxos in self.disks.values())

    def run(self, duration_ms, until=lambda: False):
        for _ in range(duration_ms // TICK_MS):
            self.now_ms += TICK_MS
            while self._flying and self._flying[0][0] <= self.now_ms:
                self.deliver(*heapq.heappop(self._flying)[2:])
            for machine in sorted(self.up):
                self._tick(machine)
            assert len(self.clusters()) <= 1, "two clusters"
            if until():
                return True
        return False

    def deliver(self, sender, receiver, message):
        for machine in self.up:
            if self._id(machine) == receiver:
                self.disks[machine][1].receive(sender, message, self.now_ms)

    def _id(self, machine):
        return self.disks[machine][0].id

    def _tick(self, machine):
        member, paxos = self.disks[machine]
        if paxos.topology.document is None:
            seeds = [self._id(each) if each in self.up else b"" for each in self.seeds[machine]]
            callers = [self._id(each) for each in sorted(self.up) if self._dials(each, member.host)]
            paxos.joining.observe(seeds, callers, self.now_ms)
            others = paxos.joining.founders(self.expected, self.nodes, self.now_ms)
            if others is None:
                paxos.outbox += paxos.joining.requests(member, self.nodes, self.now_ms)
            else:
                self.founded += 1
                paxos.create_cluster(member, self.rng.randbytes(16), 3, others)
        paxos.handle_timer(self.now_ms)
        outbox, paxos.outbox, paxos.dirty = paxos.outbox, [], False
        for receiver, message in outbox:
            if self.holds(message):
                self.held.append((member.id, receiver, message))
            elif self.rng.random() >= self.loss:
                for _ in range(self.rng.choice((1, 1, 2)) if self.loss else 1):
                    at_ms = self.now_ms + self.delay_ms * self.rng.random() ** 4
                    heapq.heappush(self._flying, (at_ms, next(self._numbers), member.id, receiver, message))

    def _dials(self, machine, host):
        document = self.document(machine)
        return self.has_callers and document is not None and any(each.host == host for each in document.members)
