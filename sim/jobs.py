"""Histories of workers at the default level. checks/jobs.py judges them.

Twice, one owner is killed, or cut off with the other processes of its host. Once, the cluster is split in two, and workers go on
at both sides. A third of the histories have two data centres, and the split often runs between them.
"""

import random
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import count

from ringwise.core.cluster.bucket_rules import Settings, create
from sim.checks.jobs import check_jobs
from sim.history import Operation
from sim.machine import Machine
from sim.mixed_workload import Pipeline
from sim.nemesis import Nemesis
from sim.network import Quality
from sim.races import GROUPED
from sim.scenario import POWER_SHARE, Scenario
from sim.simulator import HEAL_MS, Report, Simulation
from sim.small_ring import small_ring

FAULTS, QUEUES = 3, 3  # of a history
DATACENTERS_SHARE = 1 / 3
WORK_MS, BURST_MS = 4_500.0, 5.0  # from the start of a fault
TAKES, BURST_TAKES = 24, 6  # commands on each key within WORK_MS, and within BURST_MS
JOBS = [b"job%d" % number for number in range(FAULTS * (TAKES + BURST_TAKES))]
_NAMES = [job.decode() for job in JOBS]
_LIST = "RPUSH " + " ".join(_NAMES), "LRANGE 0 -1"
_SORTED = "ZADD 1 " + " 1 ".join(_NAMES), "ZRANGE 0 -1"
_STREAM = "; ".join(["XGROUP CREATE @ g 0 MKSTREAM", *(f"XADD @ * name {name}" for name in _NAMES)])
POPS = {  # with the command that fills the queue, and the one that shows what is left
    "RPOP": _LIST,
    "BRPOP 0.5": _LIST,
    "LMPOP 2 @empty @ LEFT": _LIST,
    "BLMOVE @ @taken LEFT RIGHT 0.5": _LIST,
    "BLMOVE @ {@}taken LEFT RIGHT 0.5": _LIST,
    "EVAL pop 1 @": _LIST,
    "ZPOPMIN": _SORTED,
    "BZPOPMIN 0.5": _SORTED,
    "SPOP": ("SADD " + " ".join(_NAMES), "SMEMBERS"),
    "XREADGROUP GROUP g c COUNT 1 STREAMS @ >": (_STREAM, "XREADGROUP GROUP g c STREAMS @ >"),
}
MERGING = "INCR"  # Two sides or two data centres may give the same reply to it.
COUNTERS = MERGING, "WATCH @; GET @; MULTI; INCR @; EXEC"


class JobSimulation(Simulation):
    """A history in which workers take jobs from queues and increment counters, while an owner is away or the cluster is split."""

    def __init__(self, seed: int, write: Callable[[str], None] | None = None, machines: bool = False) -> None:
        rng = random.Random(seed)
        scenario = Scenario(nodes=5, hints=True, repairs=True, witnessed=False, power=rng.random() < POWER_SHARE)
        if machines:
            scenario = scenario.on_machines(seed)
        elif rng.random() < DATACENTERS_SHARE:
            scenario = replace(scenario, nodes=6, datacenters=2)
        super().__init__(seed, replace(scenario, network=Quality(rng.choice((0.1, 0.5, 5.0)))), rng, write)
        self.command += " --queues --machines" if machines else " --queues"
        self._bucket = GROUPED if seed % 3 == 0 else "0"
        self._away: list[tuple[str, float, float]] = []  # machines, from when and until when

    def run(self) -> None:
        with small_ring(own_ranges=1):
            self.form()
            self.cluster.change_buckets(partial(create, name=GROUPED, settings=Settings(grouped=True)))
            self._run()

    def _run(self) -> None:
        """Fills the queues, lets workers take jobs during several faults, and checks the results.

        All keys have the same first owner, to which other nodes forward their commands. Most faults hit that owner.
        """
        rng = self._rng
        operations = self.history.operations
        names = (f"{self._bucket}:queue:{number}".encode() for number in count())
        first, *others = self.cluster.owners(self._bucket, next(names))
        keys = (key for key in names if self.cluster.owners(self._bucket, key)[0] is first)
        counters = [each for each in COUNTERS if each != MERGING or self.scenario.datacenters == 1]
        takes = {next(keys): words for words in (*rng.sample(list(POPS), QUEUES), *counters)}
        queues = {key: POPS[words] for key, words in takes.items() if words in POPS}
        self._ask(first, [(key, fill, "all") for key, (fill, _) in queues.items()])
        operations.clear()
        split = rng.randrange(FAULTS)
        for number in range(FAULTS):
            victim = rng.choice([first] * 4 + others)
            nemesis = Nemesis(self.cluster, rng, self.scenario.power)
            if number == split:
                nemesis.begin(nemesis.drift_apart(self._side_of(victim), WORK_MS))
                self._work(
                    {key: words for key, words in takes.items() if words != MERGING}, nemesis, self.cluster.machines
                )
            else:
                nemesis.strike(victim, ("cut", "cut", "crash"))
                self._work(takes, nemesis, self.cluster.on_host(victim.host))
        self._ask(first, [(key, rest, "all") for key, (_, rest) in queues.items()])
        self._acknowledged = sum(each.outcome == "ok" for each in operations)
        for key in takes:
            jobs = JOBS if key in queues else []
            self.violations += check_jobs([each for each in operations if each.key == key], jobs, self._was_away)

    def _side_of(self, victim: Machine) -> list[Machine]:
        """Returns the machines on the victim's side of a split: its data centre, or about half of the hosts."""
        machines = self.cluster.machines
        if victim.datacenter and self._rng.random() < 0.5:
            return [each for each in machines if each.datacenter == victim.datacenter]
        others = sorted({each.host for each in machines} - {victim.host})
        hosts = victim.host, *self._rng.sample(others, (len(others) - 1) // 2)
        return [each for each in machines if each.host in hosts]

    def _work(self, takes: dict[bytes, str], nemesis: Nemesis, hit: list[Machine]) -> None:
        """Sends each key's command in `takes` many times, ends the fault of `nemesis`, and waits until the cluster has
        recovered. `hit` has the machines that the fault may cut off from a majority.
        """
        cluster = self.cluster
        scheduler = self._scheduler
        rng = self._rng
        from_ms = scheduler.now_ms
        for key, words in takes.items():
            for within_ms in [BURST_MS] * BURST_TAKES + [WORK_MS] * TAKES:
                scheduler.after(rng.uniform(0, within_ms), self._send, rng.choice(cluster.machines), key, words)
        scheduler.run(from_ms + WORK_MS)
        nemesis.mend()
        if not scheduler.run_until(self._is_calm, 5 * HEAL_MS):
            raise AssertionError("the cluster does not recover")
        self._away += [(each.name, from_ms, scheduler.now_ms) for each in hit]

    def _send(self, machine: Machine, key: bytes, words: str) -> None:
        if machine.up:
            Pipeline(self.cluster, machine, [(key, words, "default")])

    def _ask(self, machine: Machine, commands: list[tuple[bytes, str, str]]) -> None:
        client = Pipeline(self.cluster, machine, commands)
        self._scheduler.run_until(self._is_calm, HEAL_MS)
        if failed := [each.describe() for each in client.operations if each.outcome != "ok"]:
            raise AssertionError(f"without a fault: {failed}")

    def _is_calm(self) -> bool:
        return self.cluster.is_linked() and all(each.outcome != "open" for each in self.history.operations)

    def _was_away(self, operation: Operation) -> bool:
        return any(name == operation.node and first <= operation.began_ms < last for name, first, last in self._away)

    def _counts(self) -> bool:
        return self._acknowledged >= len(self.history.operations) / 2 and self.history.faults > 0


def run_jobs(seed: int, write: Callable[[str], None] | None = None, machines: bool = False) -> Report:
    """Runs the history of a seed in which workers take jobs during faults, and returns its report."""
    return JobSimulation(seed, write, machines).run_and_report()
