"""One history from one seed: a cluster, its clients and its faults, and then the checks.

    form the cluster ─▶ 60 virtual seconds of operations and faults ─▶ end all faults ─▶ read each key at `all` ─▶ check

All chance comes from the seed, and all time from the scheduler. So a seed always gives the same history, on any machine.
"""

import random
import traceback
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

from ringwise.core.cluster import bucket_rules
from ringwise.core.cluster.copies import Copies
from ringwise.core.data.collections import indexed_collection
from sim.checks.anti_entropy import check_repairs
from sim.checks.bootstrap import check_bootstrap
from sim.checks.bucket_rules import SETTINGS
from sim.checks.datacenters import check_datacenters
from sim.checks.handoff import check_handoff
from sim.checks.linearizability import check_register
from sim.checks.liveness import check_liveness
from sim.checks.members import check_members, check_versions, check_votes
from sim.checks.operations import Ending, check, stale_reads
from sim.checks.tombstones import check_collection, suspend_collection
from sim.cluster import Cluster
from sim.history import N, Operation, Violation
from sim.nemesis import FAULTS_MIN, Nemesis
from sim.scenario import MIXES, Scenario
from sim.small_trees import small_trees
from sim.workload import REGISTERS, Client, Workload

CLIENTS = 5
FORM_TIMEOUT_MS = 20_000.0
EXPECT_TIMEOUT_MS = 60_000.0
ROUGH_MS = 5_000.0
ROUGH_FAULTS = ("crash", "crash all", "crash while writing", "break", "loss", "disorder", "partition")
ROUGH_FAULTS_MAX = 6
FIRST_WRITES_MS = 2_000.0  # the first writes wait until the topology is formed
HEAL_MS = 6_000.0  # after the faults, nodes dial each other again, and deadlines pass
READ_ATTEMPTS = 20
READ_PAUSE_MS = 500.0
OPERATIONS_MIN = 1_000
ACKNOWLEDGED_SHARE_MIN = 0.5
INDEXED_BYTES_MIN = 20  # collections of a history are small, and most histories are to test indexed ones

STORY_LINES_AROUND = 10  # the lines before and after the operations of a violation
STORY_LINES_MAX = 60
STORY_LINES_LAST = 3


@dataclass
class Report:
    """The result of one history: its figures, and the promises that it broke."""

    name: str  # of the history
    scenario: str
    operations: int
    acknowledged: int
    faults: int
    reads: int  # successful reads that return a context
    stale: int  # the reads, at any level, that miss a write which was acknowledged before
    violations: list[str]
    story: list[str]  # the history of the key of the first violation
    digest: str  # a hash of all events
    command: str  # the command line that repeats the history
    counts: bool  # whether enough happened to prove something

    def __str__(self) -> str:
        line = (
            f"{self.name:13}  {self.scenario}  {self.operations:5,} operations  {self.faults:2} faults  "
            f"{self.acknowledged / max(1, self.operations):4.0%} acknowledged"
        )
        if not self.violations:
            return line + ("" if self.counts else "  does not count")
        lines = [f"{line}  FAILS", *(f"    {violation}" for violation in self.violations)]
        if self.story:
            lines += ["    what happened around the first violation:", *(f"        {step}" for step in self.story)]
        return "\n".join([*lines, f"    again: {self.command} --trace"])


class Simulation:
    """One history: it forms a cluster, runs clients and faults on it, and checks the promises."""

    def __init__(
        self, seed: int, scenario: Scenario, rng: random.Random, write: Callable[[str], None] | None = None
    ) -> None:
        """Builds the cluster of the scenario, without starting it. `write` is called with each line of the trace."""
        self.name = f"seed {seed}"
        self.command = f"python -m sim --seed {seed}"  # repeats the history
        self.scenario = scenario
        self.cluster = Cluster(scenario, rng, write)
        self.history = self.cluster.history
        self.violations = self.cluster.violations
        self._scheduler = self.cluster.scheduler
        self._rng = rng
        self._acknowledged = 0

    def run(self) -> None:
        cluster = self.cluster
        scheduler = self._scheduler
        scenario = self.scenario
        self.form()
        for number, settings in SETTINGS.items() if scenario.mix.policies else ():
            cluster.change_buckets(partial(bucket_rules.change, label=str(number), settings=settings))
        began_ms = scheduler.now_ms
        until_ms = began_ms + scenario.duration_ms
        workload = Workload(
            scheduler,
            self._rng,
            scenario.mix,
            cluster.machines,
            cluster.default_level,
            CLIENTS,
            until_ms,
            self.history,
        )
        nemesis = Nemesis(cluster, self._rng, scenario.power, scenario.faults)
        nemesis.plan(began_ms + 1_000, until_ms - 2_000)
        if scenario.spares:
            nemesis.plan_member_changes(began_ms + 1_000, until_ms - 2_000)
        self.history.pipelines_from_ms = began_ms + FIRST_WRITES_MS
        lives = {machine: machine.life for machine in cluster.machines}
        workload.start()
        scheduler.run(until_ms)
        nemesis.mend()
        scheduler.run(until_ms + HEAL_MS)
        for client in workload.clients:
            client.leave()
        self.history.has_corrected_clocks = (
            2 * len(nemesis.wrong_clocks) < len({machine.host for machine in cluster.machines})
            and all(machine.life == lives[machine] for machine in nemesis.wrong_clocks)  # A start forgets all clocks.
            and not (scenario.rough_start or self.history.members_changed or self.history.emptied_ms)
        )
        self._check(workload, nemesis)

    def _check(self, workload: Workload, nemesis: Nemesis) -> None:
        """Checks the state of the cluster and then the replies that clients got, and records all violations.

        The cluster is checked first, because the final reads at `all` would repair differences between the owners.
        """
        cluster = self.cluster
        keys = workload.keys
        faults = set(self.scenario.faults)
        if self.history.emptied_ms:  # first, because the hints for a lost node wait for the one that replaces it
            self.violations += check_bootstrap(cluster, nemesis.losing)
        if self.scenario.spares:
            self.violations += check_members(cluster)
        if self.scenario.hints:
            self.violations += check_handoff(cluster, keys, faults)
        self.violations += check_liveness(cluster)
        suspend_collection(cluster)
        self.violations += check_repairs(cluster, keys, self.scenario.repairs, faults)
        endings = self._read_all(workload)
        if self.scenario.collection:
            self.violations += check_collection(cluster, keys + workload.typed_keys["lease"])
        self._acknowledged = sum(operation.outcome == "ok" for operation in self.history.operations)
        self.history.weaken_promises()
        for ending in endings:  # it has to show every acknowledged write, also those that fallback nodes took
            ending.reading.r = N + 1
        self.violations += check(self.history, cluster.witness, endings)
        for key in workload.typed_keys["call"]:
            self.violations += check_register(key, self.history)
        if self.scenario.spares:
            self.violations += [*check_versions(cluster), *check_votes(cluster)]
        if self.scenario.datacenters > 1:
            self.violations += check_datacenters(cluster)

    def form(self) -> None:
        """Starts all machines, under faults if the scenario says so, and waits until every node knows all members."""
        cluster = self.cluster
        for machine in cluster.machines:
            machine.start()
        if self.scenario.rough_start:
            nemesis = Nemesis(cluster, self._rng, self.scenario.power, ROUGH_FAULTS)
            nemesis.plan(0.0, ROUGH_MS, ROUGH_FAULTS_MAX)
            self._scheduler.run(ROUGH_MS)
            nemesis.mend()
            self.history.faults = 0  # only those count that operations met

        def is_formed() -> bool:
            nodes = cluster.nodes
            return len(nodes) == self.scenario.nodes and all(len(each.topology.members) == len(nodes) for each in nodes)

        # An operator lets small data centres in by naming them in N, and can take the names out again afterwards (T7).
        has_small_datacenter = self.scenario.datacenters > 1 and self.scenario.nodes < N * self.scenario.datacenters
        if has_small_datacenter:
            self._scheduler.run_until(self._has_first_datacenter, FORM_TIMEOUT_MS)
            self._set_copies(dict.fromkeys(cluster.datacenters, N))
        if not self._scheduler.run_until(is_formed, FORM_TIMEOUT_MS):
            raise AssertionError("the cluster does not form")
        if has_small_datacenter:
            self._set_copies(N)

    def _has_first_datacenter(self) -> bool:
        """Returns whether all machines in the founder's data centre have saved a topology."""
        members = self.cluster.members
        nodes = [each.node for each in members if each.datacenter == members[0].datacenter]
        return all(node is not None and node.topology.saved_epoch for node in nodes)

    def _set_copies(self, n: Copies) -> None:
        settings = bucket_rules.Settings(n=n)
        waiting = self.cluster.datacenters
        self.cluster.change_buckets(partial(bucket_rules.change, label="0", settings=settings, waiting=waiting))

    def _read_all(self, workload: Workload) -> list[Ending]:
        """Reads each key at level `all`, with retries, and returns each read together with the records that the key's owners
        then have.
        """
        reader = Client(len(workload.clients), workload, self._rng)
        readings: list[Operation] = []
        for key in workload.keys:
            for _ in range(READ_ATTEMPTS):
                reading = reader.ask(self._rng.choice(self.cluster.members), "inspect", key, "all")
                self._wait(lambda reading=reading: reading.outcome != "open")  # type: ignore[misc]
                if reading.outcome == "ok":
                    break
                self._scheduler.run(self._scheduler.now_ms + READ_PAUSE_MS)
            readings.append(reading)
        self._scheduler.run(self._scheduler.now_ms + READ_PAUSE_MS)
        return [Ending(reading, self.cluster.replicas(reading.key)) for reading in readings]

    def _expect(self, done: Callable[[], bool], failure: str) -> None:
        """Lets virtual time pass until `done()` is true. Raises AssertionError with the text `failure` after
        EXPECT_TIMEOUT_MS.
        """
        if not self._scheduler.run_until(done, EXPECT_TIMEOUT_MS, 50):
            raise AssertionError(failure)

    def _pass(self, duration_ms: float) -> None:
        self._scheduler.run(self._scheduler.now_ms + duration_ms)

    def _violate(self, check: str, text: str) -> None:
        self.violations.append(Violation(check, b"", text))

    def _wait(self, done: Callable[[], bool]) -> None:
        self._scheduler.run_until(done, 4 * self.cluster.config.request_timeout_ms, step_ms=5)

    def run_and_report(self) -> Report:
        """Runs the history, and returns its report. An exception is reported as a violation."""
        try:
            self.run()
        except Exception:
            self.violations.append(Violation("exception", b"", traceback.format_exc()))
        for machine in self.cluster.machines:
            machine.end_fibers()
        return self.report()

    def report(self) -> Report:
        operations = self.history.operations
        return Report(
            self.name,
            str(self.scenario),
            len(operations),
            self._acknowledged,
            self.history.faults,
            sum(operation.kind == "inspect" and operation.outcome == "ok" for operation in operations),
            len(stale_reads(self.history, self.cluster.witness)),
            [str(violation) for violation in self.violations],
            self._story(self.violations[0]) if self.violations and self.violations[0].key else [],
            self.cluster.trace.digest(),
            self.command,
            self._counts(),
        )

    def _counts(self) -> bool:
        """Returns whether the history had enough operations, faults and acknowledgements to prove something."""
        operations = len(self.history.operations)
        enough = operations >= OPERATIONS_MIN and self.history.faults >= FAULTS_MIN
        return enough and self._acknowledged >= ACKNOWLEDGED_SHARE_MIN * operations

    def _story(self, violation: Violation) -> list[str]:
        """Returns lines that tell, in the order of time, what happened around a violation and at the end of the history.

        They show the operations on the violation's key, the versions of that key, and all faults.
        """
        lines = [
            (operation.began_ms, operation.describe())
            for operation in self.history.operations
            if operation.key == violation.key
        ]
        lines += [(each.time_ms, str(each)) for each in self.cluster.witness.keys[violation.key].by_dot.values()]
        lines += [(time_ms, f"{time_ms:9.1f}  fault: {text}") for time_ms, text in self.history.steps]
        lines.sort(key=lambda line: line[0])
        times = {operation.began_ms for operation in violation.operations}
        centre = [index for index, (time_ms, _) in enumerate(lines) if time_ms in times] or [len(lines)]
        first = max(0, min(centre) - STORY_LINES_AROUND)
        last = min(len(lines), max(centre) + STORY_LINES_AROUND, first + STORY_LINES_MAX)
        story = [line for _, line in lines[first:last]]
        return story if last == len(lines) else [*story, "…", *(line for _, line in lines[-STORY_LINES_LAST:])]


def is_indexed(seed: int) -> bool:
    """Returns whether the history of this seed gives even small collections an index."""
    return seed // len(MIXES) % 4 > 0


def run(
    seed: int,
    scenario: Scenario | None = None,
    write: Callable[[str], None] | None = None,
    nodes: int = 0,
    linearizable: bool = False,
    datacenters: bool = False,
    machines: bool = False,
) -> Report:
    """Runs the history of a seed, and returns its report.

    Without a `scenario`, the seed chooses the conditions, with at least `nodes` nodes. With `linearizable`, all clients use
    linearizable keys. With `datacenters`, there are two or three data centres. With `machines`, each host runs several
    processes.
    """
    rng = random.Random(seed)
    drawn = Scenario.draw(seed, rng, nodes)
    indexed_bytes = INDEXED_BYTES_MIN if is_indexed(seed) else indexed_collection.INDEX_FROM_BYTES_DEFAULT
    drawn = replace(drawn, mix=REGISTERS, collection=False) if linearizable else drawn
    drawn = drawn.in_datacenters(seed) if datacenters else drawn
    drawn = drawn.on_machines(seed) if machines else drawn
    simulation = Simulation(seed, scenario or drawn, rng, write)
    simulation.command += f" --nodes {nodes}" if nodes else ""
    simulation.command += " --linearizable" if linearizable else ""
    simulation.command += " --datacenters" if datacenters else ""
    simulation.command += " --machines" if machines else ""
    with small_trees(indexed_bytes):
        return simulation.run_and_report()
