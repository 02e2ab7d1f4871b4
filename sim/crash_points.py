"""The crash points of a change of the members (T4): each durable step of each machine.

    run the change, and count the durable steps of each machine ─▶ run it again for each step, and cut the power right there
    ─▶ the machine starts again a while later ─▶ the change has to end, and all checks of a history have to pass

A durable step is a sync of the log, or a saved topology or identity. Each has two points: right before it, and right after it.
The removal of dropped slots from the engine is one, too, whose second point is in its middle.
All runs have the same seed, so they are the same up to the crash.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import NamedTuple, NoReturn

from sim.checks.members import TIMEOUT_MS, unsettled
from sim.disk import PowerFailure
from sim.history import Violation
from sim.machine import Countdown, Machine
from sim.member_changes import MemberChanges, Steps
from sim.nemesis import Nemesis
from sim.scenario import Scenario
from sim.simulator import Report, Simulation
from sim.workload import Mix, Workload

# For each change: the members before it, and how many there may be after it.
CHANGES = {
    "join": (3, {4}),
    "leave": (4, {3}),
    "remove": (4, {3}),
    "replace": (3, {3}),
    "weight": (4, {4}),
    "regroup": (8, {8}),
    "abort": (3, {3, 4}),  # it may come too late
    "more copies": (4, {4}),
    "fewer copies": (4, {4}),
}
SEED = 1
WRITES_MS = 3_000.0  # clients write for so long, which is about as long as a change takes
DOWN_MS = 1_500.0
STEPS_MAX = 1 << 30
SCENARIO = Scenario(
    spares=1,
    power=True,
    hints=True,
    mix=Mix(kinds=(("set", 1), ("inspect", 1)), levels=(("quorum", 1),), keys=20, operations=12, stampede=0.0),
)


class CrashPoint(NamedTuple):
    """The moment at which a machine loses power during a change of the members.

    `step` numbers the moments right before and right after the machine's durable writes, from 1. If `machine` is empty,
    nothing crashes.
    """

    change: str
    machine: str = ""
    step: int = 0

    def __str__(self) -> str:
        return ":".join(map(str, self)) if self.machine else self.change

    @staticmethod
    def parse(text: str) -> CrashPoint:
        """Parses "change:machine:step", or the name of a change alone. Raises ValueError for an unknown change or a bad
        number.
        """
        change, machine, step = [*text.split(":"), "", "0"][:3]
        if change not in CHANGES:
            raise ValueError(f"the changes are {', '.join(CHANGES)}")
        return CrashPoint(change, machine, int(step))


class MemberChange(Simulation):
    """A history with one change of the members and at most one power failure, while a client reads and writes."""

    def __init__(self, point: CrashPoint, write: Callable[[str], None] | None = None) -> None:
        super().__init__(SEED, replace(SCENARIO, nodes=CHANGES[point.change][0]), random.Random(SEED), write)
        self.name = str(point)
        self.command = f"python -m sim --crash-point {point}"
        self.steps: dict[str, int] = {}  # the number of crash points that each machine passed, unless it lost power
        self._point = point

    def run(self) -> None:
        self.form()
        cluster = self.cluster
        scheduler = self._scheduler
        history = self.history
        history.members_changed = True
        until_ms = scheduler.now_ms + WRITES_MS
        level = cluster.default_level
        workload = Workload(scheduler, self._rng, self.scenario.mix, cluster.machines, level, 1, until_ms, history)
        nemesis = Nemesis(cluster, self._rng, self.scenario.power)
        client = workload.clients[0]
        for key in workload.keys:
            write = client.ask(cluster.machines[0], "set", key, "all")
            self._wait(lambda write=write: write.outcome != "open")  # type: ignore[misc]
        for machine in cluster.machines:
            steps = self._point.step if machine.name == self._point.machine else STEPS_MAX
            machine.countdown = Countdown("step", steps, partial(self._crash, machine))
        workload.start()
        for text, pause_ms in self._change(nemesis):
            self._note(text)
            scheduler.run(scheduler.now_ms + pause_ms)
        scheduler.run(until_ms)
        scheduler.run_until(lambda: not unsettled(cluster), TIMEOUT_MS)
        for machine in cluster.machines:
            if machine.countdown is not None:
                self.steps[machine.name] = STEPS_MAX - machine.countdown.remaining
                machine.countdown = None
        assert self._point.machine not in self.steps, "the machine loses power"
        client.leave()
        self._check(workload, nemesis)
        if len(cluster.members) not in CHANGES[self._point.change][1]:
            self.violations.append(Violation("changed", b"", f"there are {len(cluster.members)} members at the end"))

    def _note(self, text: str) -> None:
        self.history.steps.append((self._scheduler.now_ms, text))
        self.cluster.trace.event("operator", text)

    def _counts(self) -> bool:
        return True

    def _crash(self, machine: Machine) -> NoReturn:
        self.history.faults += 1
        self._note(f"{machine.name} loses power")
        self._scheduler.after(DOWN_MS, machine.start)
        raise PowerFailure

    def _change(self, nemesis: Nemesis) -> Steps:
        machine = nemesis.losing
        spare = self.cluster.machines[-1]
        changes = MemberChanges(self.cluster, self._rng, machine)
        match self._point.change:
            case "join":
                return changes.join(spare)
            case "leave":
                return changes.leave(machine)
            case "remove":
                return changes.remove(machine)
            case "weight":
                return changes.set_weight(machine, 2.0)
            case "regroup":
                return changes.regroup()
            case "replace":
                return nemesis.empty_disk()
            case "more copies":
                return changes.set_copies(4)
            case "fewer copies":
                return changes.set_copies(2)
            case _:
                return chain(changes.join(spare), changes.abort())


def run_point(point: CrashPoint, write: Callable[[str], None] | None = None) -> Report:
    return MemberChange(point, write).run_and_report()


def crash_points(change: str, every: int = 1) -> list[CrashPoint]:
    """Runs a change without a crash to count its durable steps, and returns its crash points: one in `every`.

    The run without a crash must have no violation.
    """
    whole = MemberChange(CrashPoint(change))
    report = whole.run_and_report()
    assert not report.violations, str(report)
    points = [CrashPoint(change, name, step + 1) for name, steps in whole.steps.items() for step in range(steps)]
    return points[::every]
