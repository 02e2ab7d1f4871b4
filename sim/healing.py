"""Histories in which healing is on (T10), and no operator does anything. The seed chooses one of these, amid other faults:

    dead      a machine dies for good
    empty     a machine loses its disk
    restored  a machine is put back to an earlier disk
    away      a machine is cut off, or down, for longer than the delay, and comes back
    split     two machines are cut off for longer than the delay, and go on taking writes
    stopped   all machines stand still for longer than the delay, and clocks jump

Clients write and delete keys at `quorum` through all machines. These are the checks:

    given up  healing has given up a machine that it had to keep
    unhealed  a key lacks one of its three copies, or a tombstone is not collected
    lost      an acknowledged write or deletion is gone
"""

import random
from collections.abc import Callable, Sequence
from itertools import count, product

from ringwise.core.cluster.document import GIVEN_UP
from ringwise.core.peers.disk_marks import INTERVAL_MS
from sim.history import Operation
from sim.machine import Machine
from sim.mixed_workload import Pipeline
from sim.nemesis import Nemesis
from sim.network import Quality
from sim.scenario import POWER_SHARE, Scenario
from sim.simulator import Report, Simulation
from sim.small_ring import small_ring

KINDS = "dead", "empty", "restored", "away", "split", "stopped"
DELAY_S = 4
LONG_MS = 14_000.0  # Gossip has called a machine dead by then, and the delay has passed.
FAULTS = "crash", "stop", "pause", "partition", "one way", "break", "loss", "disorder", "slow disk"
FAULTS_MS = 2_500.0  # These faults end before the delay could.
REQUEST_GAP_MS = 300.0
TIMEOUT_MS = 90_000.0
COPIES = 3
# These nodes have no periodic anti-entropy. A repair that races with a collection may leave a tombstone for the next one.
REPAIRS = 2


class HealingSimulation(Simulation):
    """A history in which the cluster has to heal a long failure without an operator, while clients write."""

    def __init__(self, seed: int, write: Callable[[str], None] | None = None) -> None:
        rng = random.Random(seed)
        self.kind = KINDS[seed % len(KINDS)]
        hosts, processes = (5, 1) if self.kind == "split" else rng.choice(((4, 1), (4, 1), (5, 1), (4, 2)))
        scenario = Scenario(
            hosts * processes,
            processes=processes,
            power=rng.random() < POWER_SHARE,
            work_ms=rng.choice((0.3, 10.0)),
            network=Quality(rng.choice((0.1, 0.5, 5.0))),
            timer_gap_ms=50.0,
            witnessed=False,
            hints=True,
            collection=True,
        )
        super().__init__(seed, scenario, rng, write)
        self.command += " --healing"
        self._numbers = count()
        self._last: dict[bytes, Operation] = {}  # Each key is set once, and deleted only when that is acknowledged.
        self._is_writing = True

    def run(self) -> None:
        cluster = self.cluster
        rng = self._rng
        with small_ring():
            self.form()
            self._expect(self._is_whole, "the members get no links")
            cluster.ask(cluster.machines[0], lambda done: cluster.nodes[0].topology_requests.set_healing(DELAY_S, done))
            self._write()
            self._expect(lambda: sum(each.outcome == "ok" for each in self._last.values()) >= 4, "no write succeeds")
            self._disturb()
            self._expect(self._is_whole, "the cluster does not recover from short faults")
            victims = cluster.on_host(rng.choice(cluster.machines).host)
            given_up = self._strike(victims)
            if self.kind != "split":
                self._pass(rng.uniform(0, LONG_MS / 2))
                self._disturb()
            if not self._scheduler.run_until(self._is_whole, TIMEOUT_MS, 100):
                self._violate(
                    "unhealed", "; ".join(each.text for node in cluster.nodes for each in node.conditions.all())
                )
            self._is_writing = False
            self._check_members(given_up)
            if not self.violations:
                self._check_keys()
        self._acknowledged = sum(each.outcome == "ok" for each in self.history.operations)

    # -- what happens

    def _strike(self, victims: list[Machine]) -> list[Machine]:
        """Injects the history's main fault, and returns the machines that healing is allowed to give up because of it."""
        rng = self._rng
        machines = self.cluster.machines
        others = [each for each in machines if each not in victims]
        self.history.faults += 1
        self.cluster.trace.event("nemesis", f"{self.kind}: {' '.join(each.name for each in victims)}")
        if self.kind == "split":
            self._cut([*victims, rng.choice(others)])
            return []
        if self.kind == "stopped":
            self._stand_still()
            return []
        if self.kind == "away" and rng.random() < 0.5:
            for each in victims:
                each.seed = rng.choice(others).name
            self._cut(victims)
            return victims
        images = [each.image() for each in victims]
        if self.kind == "restored":
            self._pass(3 * INTERVAL_MS)
        for machine, image in zip(victims, images, strict=True):
            machine.crash(self.scenario.power)
            machine.seed = rng.choice(others).name
            machine.spare = self.kind == "dead"
            if self.kind == "empty":
                machine.lose_disk(machine.seed)
            elif self.kind == "restored":
                machine.put_back(image, machine.seed)
        self._pass(LONG_MS if self.kind == "away" else rng.uniform(0, 2_000))
        for machine in victims:
            machine.start()
        return victims

    def _cut(self, side: Sequence[Machine]) -> None:
        """Cuts these machines off from all others for LONG_MS, and then heals the network."""
        outside = [each.name for each in self.cluster.machines if each not in side]
        names = [each.name for each in side]
        self.cluster.network.block({*product(names, outside), *product(outside, names)})
        self._pass(LONG_MS)
        self.cluster.network.heal()

    def _stand_still(self) -> None:
        """Crashes one machine, and pauses all others for much longer than the healing delay.

        Then resumes the others, lets one clock jump ahead for a moment, and restarts the crashed machine last.
        """
        last, *others = self._rng.sample(self.cluster.machines, len(self.cluster.machines))
        last.crash(self.scenario.power)
        self._expect(lambda: all(node.peers.dead for node in self.cluster.nodes), "gossip misses a death")
        for machine in others:
            machine.pause()
        self._pass(10 * LONG_MS)
        for machine in others:
            machine.resume()
        others[0].skew_ms = 100_000
        self._pass(1_300)
        others[0].skew_ms = 0
        last.start()

    def _disturb(self) -> None:
        now_ms = self._scheduler.now_ms
        running = [each for each in self.cluster.machines if each.up]
        nemesis = Nemesis(self.cluster, self._rng, self.scenario.power, FAULTS, running)
        nemesis.plan(now_ms, now_ms + FAULTS_MS, 2, 1)
        self._pass(FAULTS_MS)
        nemesis.mend()

    def _write(self) -> None:
        """Sends one SET or DEL through a random machine, and schedules the next. Also restarts the nodes that ended as copies."""
        rng = self._rng
        if not self._is_writing:
            return
        self._scheduler.after(REQUEST_GAP_MS, self._write)
        for machine in self.cluster.machines:
            if machine.verdict is not None:  # It has started while another machine was down. Kubernetes tries again.
                machine.verdict = None
                machine.start()
        if running := [machine for machine in self.cluster.machines if machine.up and not machine.paused]:
            stored = [key for key, each in self._last.items() if each.outcome == "ok" and each.call[0] == b"SET"]
            key = rng.choice(stored) if stored and rng.random() < 0.3 else b"0:key:%d" % next(self._numbers)
            words = "DEL" if key in self._last else "SET value"
            (operation,) = Pipeline(self.cluster, rng.choice(running), [(key, words, "quorum")]).operations
            self._last[key] = operation

    # -- checks

    def _is_whole(self) -> bool:
        """Returns whether exactly the machines that run are members, and have all their data."""
        machines = self.cluster.members
        nodes = self.cluster.nodes
        return all(each.complete for each in machines) and all(
            node.topology.members.keys() == {each.id for each in nodes} and all(map(node.is_up, node.topology.members))
            for node in nodes
        )

    def _check_members(self, allowed: Sequence[Machine]) -> None:
        names = {each.name for document in self.cluster.documents() for each in document.former if each.how == GIVEN_UP}
        if wrong := sorted(names - {each.name for each in allowed}):
            self._violate("given up", ", ".join(wrong))

    def _check_keys(self) -> None:
        """Checks that each acknowledged SET has three copies, and that each deleted key is gone with its tombstone.

        It runs repairs first. A `DEL` that found no key has deleted nothing, so its key is not checked.
        """
        self._expect(lambda: all(each.outcome != "open" for each in self._last.values()), "a write gets no answer")
        known = {key: each for key, each in self._last.items() if each.outcome == "ok"}
        kept = [key for key, each in known.items() if each.call[0] == b"SET"]
        deleted = [key for key, each in known.items() if each.reply == 1]

        def is_healed() -> bool:
            copies = (sum(map(bool, self.cluster.replicas(key).values())) for key in kept)
            return all(each == COPIES for each in copies) and not any(
                record for key in deleted for record in self.cluster.replicas(key).values()
            )

        def is_healed_by_repair() -> bool:
            for node in self.cluster.members:
                assert node.node is not None
                node.input(node.node.maintenance.repair.begin)
            return self._scheduler.run_until(is_healed, TIMEOUT_MS / REPAIRS, 500)

        is_late = not any(is_healed_by_repair() for _ in range(REPAIRS))
        reads = Pipeline(
            self.cluster, self.cluster.members[0], [(key, "GET", "all") for key in kept + deleted]
        ).operations
        self._expect(lambda: all(each.outcome != "open" for each in reads), "a read gets no answer")
        for read in reads:
            if read.outcome != "ok" or (read.reply is None) != (read.key in deleted):
                self._violate("lost", f"{known[read.key].describe()}, and then {read.describe()}")
        if is_late:
            self._violate("unhealed", "a copy is missing, or a tombstone is left")

    def _counts(self) -> bool:
        return self._acknowledged > 0


def run_healing(seed: int, write: Callable[[str], None] | None = None) -> Report:
    """Runs the history of a seed in which the cluster heals without an operator, and returns its report."""
    return HealingSimulation(seed, write).run_and_report()
