"""Changes of the members amid all faults (T4): machines join and leave, dead ones are removed, weights change.

An operator asks one member after another until one has done it, as with any command that has failed. Several changes may be under
way at once, and any of them may be aborted. The nodes themselves refuse to go below three members.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, TypeAlias

from ringwise.core.cluster.bucket_rules import Settings
from ringwise.core.cluster.bucket_rules import change as change_bucket
from ringwise.core.cluster.copies import Copies
from ringwise.core.errors import Refused, UnknownOutcome, VotersDown
from ringwise.core.node import Node
from ringwise.core.topology_requests import Premature
from sim.cluster import Cluster
from sim.machine import Machine

CHANGES_MIN = 2
CHANGES_MAX = 6
ASK_PAUSE_MS = 700.0
REPLY_MS = 5.0  # a node answers at the end of its turn, when its state is on the disk
TRIES_MAX = 8
REGROUP_FROM_MEMBERS = 7  # in one data centre; fewer have little to gain
WEIGHTS = (0.5, 1.0, 2.0)

Steps: TypeAlias = Iterator[tuple[str, float]]  # what was done, and how long to wait then
Request: TypeAlias = Callable[[Node, Callable[[Any], None]], None]


class MemberChanges:
    """Plays an operator who changes the members. Each change is a generator of what was done, and how long to wait afterwards."""

    def __init__(self, cluster: Cluster, rng: random.Random, losing: Machine | None) -> None:
        """Keeps its arguments. `losing` is the only machine that may lose its data, so `draw` removes no other machine."""
        self._cluster = cluster
        self._rng = rng
        self._losing = losing

    def draw(self) -> Steps:
        """Chooses a random change among those that are possible now, and yields its steps."""
        members = [machine for machine in self._cluster.members if machine.complete]
        spares = [machine for machine in self._cluster.machines if machine.spare]
        changes: list[tuple[float, Steps]] = [
            (1, self._set_any_weight()),
            (3, self.set_copies(self._any_copies())),
        ]
        if len(members) < len(self._cluster.members):  # perhaps a change is under way
            changes.append((4, self.abort()))
        if len(members) >= REGROUP_FROM_MEMBERS * len(self._cluster.datacenters):
            changes.append((12, self.regroup()))
        if spares:
            changes.append((6, self.join(self._rng.choice(spares))))
        if len(members) > 3:
            changes.append((3, self.leave(self._rng.choice(members))))
            if self._losing is not None and self._losing in members:
                changes.append((3, self.remove(self._losing)))
        weights = [weight for weight, _ in changes]
        yield from self._rng.choices([steps for _, steps in changes], weights)[0]

    def join(self, machine: Machine) -> Steps:
        machine.join(self._any_other(machine).name)
        yield f"{machine.name} asks {machine.seed} to join", ASK_PAUSE_MS
        while not machine.spare and (machine.node is None or not machine.node.topology.epoch):
            machine.seed = self._any_other(machine).name
            machine.start()
            yield "", ASK_PAUSE_MS

    def leave(self, machine: Machine) -> Steps:
        yield f"{machine.name} is to leave", 0.0
        yield from self._ask(machine, lambda node, done: node.topology_requests.set_weight(machine.name, 0.0, done))

    def _set_any_weight(self) -> Steps:
        yield from self.set_weight(self._rng.choice(self._cluster.members), self._rng.choice(WEIGHTS))

    def set_weight(self, machine: Machine, weight: float) -> Steps:
        yield f"{machine.name} is to have the weight {weight}", 0.0
        yield from self._ask(None, lambda node, done: node.topology_requests.set_weight(machine.name, weight, done))

    def _any_copies(self) -> Copies:
        copies = {datacenter: self._rng.choice((2, 3, 4)) for datacenter in self._cluster.datacenters}
        return copies.get("", copies)

    def set_copies(self, copies: Copies) -> Steps:
        self._cluster.history.copies_changed = True
        yield f"there are to be {copies} copies", 0.0
        change = partial(change_bucket, label="0", settings=Settings(n=copies))
        yield from self._ask(None, lambda node, done: node.topology_requests.change_buckets(change, done))

    def regroup(self) -> Steps:
        yield "the members are to regroup", 0.0
        yield from self._ask(None, lambda node, done: node.topology_requests.regroup(done))

    def abort(self) -> Steps:
        yield "the change of the members is to be aborted", 0.0
        yield from self._ask(None, lambda node, done: node.topology_requests.abort(done))

    def remove(self, machine: Machine) -> Steps:
        """Kills a machine, and asks the others to remove it with its data. Then starts it again, since they must refuse it."""
        self._cluster.history.removed = True
        machine.crash(power=False)
        yield f"{machine.name} is dead, and is to be removed", 3 * ASK_PAUSE_MS
        yield from self._ask(machine, lambda node, done: node.topology_requests.remove(machine.name, done))
        machine.start()

    def _ask(self, machine: Machine | None, request: Request) -> Steps:
        """Sends a request to random members other than `machine`, until it succeeds or is refused for good, at most TRIES_MAX
        times.
        """
        answers: list[Any] = []
        for _ in range(TRIES_MAX):
            asked = self._any_other(machine)
            if asked.node is not None and not asked.paused:
                asked.input(request, asked.node, partial(asked.later, REPLY_MS, answers.append))
            yield "", ASK_PAUSE_MS
            while answers:
                answer = answers.pop()
                if not isinstance(answer, Exception):
                    yield f"{asked.name} says that epoch {answer.epoch} has the change", 0.0
                    return
                if isinstance(answer, Refused):
                    yield f"{asked.name} refuses: {answer}", 0.0
                    if not isinstance(answer, (Premature, VotersDown)):
                        return
                elif not isinstance(answer, UnknownOutcome):
                    yield f"{asked.name} cannot do it: {answer}", 0.0

    def _any_other(self, machine: Machine | None) -> Machine:
        return self._rng.choice([each for each in self._cluster.members if each is not machine])
