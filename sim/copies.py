"""Histories in which an operator copies disks (T9). The seed chooses one of these, amid other faults:

    restored   a node is put back to an earlier disk
    clone      a copy of one node starts beside it
    staging    copies of all nodes start on other machines, with each other as seeds
    moved      the disk of a node moves to another machine, which must raise no alarm

The snapshots are those of a whole file system, so the file `original` looks untouched. These are the checks:

    served       a copy has answered a client
    running      a copy has not ended, or for the wrong reason
    returned     a deleted key is back
    lost         a key of the cluster is gone
    address      the document names the address of a copy
    false alarm  a member has ended, or is refused, although its directory is no copy
"""

import random
from collections.abc import Callable
from dataclasses import replace

from ringwise.core.cluster.lineage import Duplicate, Outdated
from ringwise.core.data.merging.reading import is_dead
from ringwise.core.peers.disk_marks import INTERVAL_MS
from sim.history import Operation
from sim.machine import DiskImage, Machine
from sim.mixed_workload import Pipeline
from sim.nemesis import Nemesis
from sim.network import Quality
from sim.scenario import POWER_SHARE, Scenario
from sim.simulator import Report, Simulation
from sim.small_ring import small_ring

KINDS = "restored", "clone", "staging", "moved"
NODES = 3
FAULTS = "crash", "crash all", "stop", "pause", "partition", "one way", "break", "loss", "disorder", "full disk"
FAULTS_MS = 2_500.0
STEPS, STEP_MS = 4, 750.0  # The copies have so long to do harm.
KEPT = [b"0:kept:%d" % number for number in range(4)]
DELETED = [b"0:deleted:%d" % number for number in range(4)]
ALARMS = {"member_outdated", "member_duplicated", "cluster_forked"}


class CopySimulation(Simulation):
    """A history in which a disk is put back, cloned or moved. The nodes must recognise each copy, and raise no false alarm."""

    def __init__(self, seed: int, write: Callable[[str], None] | None = None) -> None:
        rng = random.Random(seed)
        scenario = Scenario(NODES, spares=NODES, hints=True, collection=True, witnessed=False, timer_gap_ms=50.0)
        network = Quality(rng.choice((0.1, 0.5, 5.0)))
        scenario = replace(scenario, power=rng.random() < POWER_SHARE, work_ms=rng.choice((0.3, 10.0)), network=network)
        super().__init__(seed, scenario, rng, write)
        self.command += " --copies"
        self.kind = KINDS[seed % len(KINDS)]
        self._members, self._spares = self.cluster.machines[:NODES], self.cluster.machines[NODES:]
        self._is_idle = rng.random() < 0.25  # Nothing is deleted after the snapshot.

    def run(self) -> None:
        with small_ring():
            self.form()
            self._expect_calm()
            self._ask(self._members[0], KEPT + DELETED, "SET value")
            self._run()
        self._acknowledged = sum(each.outcome == "ok" for each in self.history.operations)

    def _run(self) -> None:
        rng = self._rng
        originals = self._members if self.kind == "staging" else [rng.choice(self._members)]
        images = [self._take_image(each) for each in originals]
        self._expect_calm()
        if not self._is_idle:
            self._ask(rng.choice(self._members), DELETED, "DEL")
        self._disturb()
        self._expect_calm()
        if self._is_idle:
            self._pass(3 * INTERVAL_MS)
        else:
            self._expect(self._are_collected, "the tombstones are not collected")
        if rng.random() < 0.5:  # The others know the disk marks only from their disks.
            for machine in self._members:
                if machine not in originals:
                    machine.crash(self.scenario.power)
                    machine.start()
            self._expect_calm()
        self._check_alarms()
        if self.kind == "moved":
            self._move(originals[0])
        else:
            self._run_copies(originals, images)
        self._check_keys()

    # -- what the operator does

    def _take_image(self, machine: Machine) -> DiskImage:
        """Returns a snapshot of a machine's disk. Half of the time, the process is stopped for the snapshot and started again."""
        if self._rng.random() < 0.5:
            machine.stop()
            self._expect(lambda: not machine.up, f"{machine.name} does not stop")
        image = machine.image()
        machine.start()
        self._note(f"the disk of {machine.name} is copied")
        return image

    def _disturb(self) -> None:
        """Injects random faults, and meanwhile crashes and restarts one member up to five times.

        If the scenario has power failures, the power also fails while that member saves its disk marks.
        """
        rng = self._rng
        now_ms = self._scheduler.now_ms
        nemesis = Nemesis(self.cluster, rng, self.scenario.power, FAULTS, self._members)
        nemesis.plan(now_ms, now_ms + FAULTS_MS, 3, 1)
        looping = rng.choice(self._members)
        for _ in range(rounds := rng.randint(1, 5)):
            # Without a sync of each write, only kills are harmless for the keys.
            looping.disk.crash_at_overwrite = rng.randint(1, 4) if self.scenario.power else 0
            self._pass(FAULTS_MS / rounds)
            looping.crash(self.scenario.power)
            looping.start()
        looping.disk.crash_at_overwrite = 0
        nemesis.mend()

    def _move(self, old: Machine) -> None:
        """Moves the disk of a member to a spare machine, and checks that the member gets its links back without an alarm.

        The old machine may vanish silently, so that its links seem to be up for a while.
        """
        new = self._spares[0]
        others = [each for each in self._members if each is not old]
        if self._rng.random() < 0.5:
            self.cluster.network.block(
                {pair for each in others for pair in ((old.name, each.name), (each.name, old.name))}
            )
        old.crash(self.scenario.power)
        old.spare = True
        new.put_back(old.image(), others[0].name, is_copy=False)
        self._note(f"the disk of {old.name} moves to {new.name}")
        new.start()
        self._members = [*others, new]
        self._expect(self._are_linked, "the node that has moved gets no links")
        self._check_alarms()

    def _run_copies(self, originals: list[Machine], images: list[DiskImage]) -> None:
        """Starts machines on the disk images, sends them commands, checks that they do no harm, and shuts them down."""
        rng = self._rng
        copies = originals if self.kind == "restored" else self._spares[: len(images)]
        self._members = [each for each in self._members if each not in copies]
        # After a collection, any one member has to recognise a copy.
        away = rng.choice([each for each in self._members if each not in originals] or [None])
        if away is not None and rng.random() < 0.3:
            away.crash(self.scenario.power)
        for machine, image in zip(copies, images, strict=True):
            machine.put_back(image, rng.choice(copies if self.kind == "staging" else self._members).name)
        asked: list[Operation] = []
        at_once = rng.choice((1, len(copies)))
        for step in range(STEPS):
            for machine in copies[step * at_once : (step + 1) * at_once]:
                self._note(f"{machine.name} starts on the copy of {machine.member_name}")
                machine.start()
            for machine in (each for each in copies if each.node is not None):
                asked += Pipeline(self.cluster, machine, [(key, "GET", "one") for key in DELETED]).operations
                asked += Pipeline(self.cluster, machine, [(b"0:id:0", "INCR", "quorum")]).operations
                if machine.node is not None and self.kind == "staging" and step:
                    machine.input(machine.node.topology_requests.flush_all, lambda _: None)
            for machine in (each for each in self._members if each.node is not None):
                Pipeline(self.cluster, machine, [(key, "GET", "all") for key in DELETED])  # It repairs what it finds.
            self._pass(STEP_MS)
        self._check_copies(copies, asked)
        for machine in copies:
            machine.crash(power=False)
            machine.spare = True
        for machine in self._members:
            machine.start()
        self._expect(self._are_linked, "the members have lost their links")

    # -- checks

    def _check_copies(self, copies: list[Machine], asked: list[Operation]) -> None:
        if served := [each for each in asked if each.outcome == "ok"]:
            self._violate("served", served[0].describe())
        expected = Outdated if self.kind == "restored" else Duplicate
        for machine in copies:
            if machine.up or not isinstance(machine.verdict, expected):
                self._violate("running", f"the copy on {machine.name} has the verdict {machine.verdict!r}")
        hosts = {f"{machine.host}.sim" for machine in copies if self.kind != "restored"}
        for node in (machine.node for machine in self._members if machine.node is not None):
            if taken := [each.name for each in node.topology.members.values() if each.host in hosts]:
                self._violate("address", f"{node.name} has the address of a copy for {', '.join(taken)}")
        running = [machine.name for machine in self._members if machine.up]
        for key in KEPT + ([] if self._is_idle else DELETED):
            records = self.cluster.replicas(key)
            if wrong := [name for name in running if self._has_value(records[name]) != (key in KEPT)]:
                self._violate("lost" if key in KEPT else "returned", f"{key.decode()} on {', '.join(wrong)}")

    def _check_keys(self) -> None:
        deleted = [] if self._is_idle else DELETED
        for each in self._ask(self._members[0], KEPT + deleted, "GET", "quorum"):
            if (each.reply is None) != (each.key in deleted):
                self._violate("lost" if each.reply is None else "returned", each.describe())

    def _check_alarms(self) -> None:
        for node in self.cluster.nodes:
            for condition in node.conditions.all():
                if condition.name in ALARMS:
                    self._violate("false alarm", f"{node.name}: {condition.message}")

    # -- helpers

    def _ask(self, machine: Machine, keys: list[bytes], words: str, level: str = "all") -> list[Operation]:
        """Sends the command `words` for each key, and returns the finished operations. Raises AssertionError if any fails."""
        operations = Pipeline(self.cluster, machine, [(key, words, level) for key in keys]).operations
        self._expect(lambda: all(each.outcome != "open" for each in operations), f"{words} gets no answer")
        if failed := [each.describe() for each in operations if each.outcome != "ok"]:
            raise AssertionError(f"without a fault: {failed}")
        return operations

    def _are_linked(self) -> bool:
        nodes = [machine.node for machine in self._members if machine.node is not None]
        return len(nodes) == len(self._members) and all(a.is_up(b.id) for a in nodes for b in nodes)

    def _has_value(self, record: bytes) -> bool:
        """Returns whether a record holds a live value. A tombstone counts as no value, since a power cut may bring a dropped
        one back.
        """
        return bool(record) and not is_dead(record, self.cluster.nodes[0].wall_ms)

    def _are_collected(self) -> bool:
        return not any(record for key in DELETED for record in self.cluster.replicas(key).values())

    def _expect_calm(self) -> None:
        self._expect(lambda: self._are_linked() and not self.cluster.network.blocked, "the cluster does not recover")

    def _note(self, text: str) -> None:
        self.history.faults += 1
        self.cluster.trace.event("operator", text)

    def _counts(self) -> bool:
        return self._acknowledged > 0


def run_copies(seed: int, write: Callable[[str], None] | None = None) -> Report:
    """Runs the history of a seed in which a disk is put back, cloned or moved, and returns its report."""
    return CopySimulation(seed, write).run_and_report()
