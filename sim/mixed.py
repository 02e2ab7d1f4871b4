"""Mixed histories: each seed draws a combination of features, and only what clients saw is checked (checks/last_write.py).

commands, faults, moves, a backup ─▶ end all faults ─▶ hints, moves and repair end ─▶ read each key ─▶ restore, and read again
"""

import random
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from traceback import format_stack
from unittest.mock import patch

from msgspec import structs

from ringwise.core.cluster.bucket_rules import EVICTIONS, Settings, create
from ringwise.core.data.collections import indexed_collection
from ringwise.core.data.keys import BTREE, MEMORY
from ringwise.core.events.setting import with_key_events
from ringwise.storage.engines import memory
from sim.backups import Backups, restore
from sim.checks.anti_entropy import ROUNDS_MAX, run_round
from sim.checks.last_write import POPS, check_last_write, may_have_written
from sim.checks.members import unsettled
from sim.checks.patches import check_text
from sim.cluster import Cluster
from sim.history import Operation, Violation
from sim.machine import Machine
from sim.member_changes import MemberChanges
from sim.messages import Messages
from sim.mixed_workload import EXPIRY_MS_MAX, READS, TYPES, Pipeline, plan_key
from sim.nemesis import Nemesis
from sim.patches import plan_texts, small_pages
from sim.races import GROUPED, LEAD_MS, RACE_MS, SAFE, STRUCK_MS, Races
from sim.scenario import Scenario
from sim.simulator import INDEXED_BYTES_MIN, READ_ATTEMPTS, READ_PAUSE_MS, Report, Simulation
from sim.slices import frequent_pauses
from sim.small_ring import small_ring
from sim.small_trees import small_trees
from sim.streams import Streams

KEYS = 120
RACES, GROUP_RACES = 14, 8  # the races without faults: on single keys, and on groups of keys
STRIKES = "pause", "pause", "pause", "crash", "crash", "cut", "split", "mute"  # faults that hit a race
RACE_LEVELS = SAFE, "strong"
RACE_FAULTS = "partition", "partition", "cut data centre", "crash all"  # They come beside the strikes.
RACE_STRIKES = 10  # in a history of races only
SEQUENCES = 8  # keys with plain SETs between their updates
FIBERS_MS = 30_000  # The last steps have so long to end.
CALM_MS = 500.0  # The first fault comes after this time. Half of the keys get their first command before.
FAULTS_MS = 8_000.0
AFTER_MS = 1_000.0  # clients go on for so long after the last fault
SETTLE_TIMEOUT_MS = 120_000.0
FAULTS = (
    *("crash", "crash while writing", "crash after a reply", "crash after a send", "crash all"),
    *("stop", "pause", "one way", "break", "full disk", "cut data centre", "crash data centre"),
    *("partition", "crash several") * 3,
)
RACE_BYTES_PER_MS = 1_200  # A burst of races fills a memtable more slowly than this.
# Seeds take these in turn. No other condition of a mixed history repeats every seven seeds.
EXTRAS = (), (), ("slices",), (), ("patches",), ("messages", "patches"), ("messages", "patches", "slices")


def extras_of(seed: int) -> tuple[str, ...]:
    return EXTRAS[seed % len(EXTRAS)]


def draw_scenario(seed: int, rng: random.Random) -> Scenario:
    nodes = rng.randint(3, 7)
    return replace(
        Scenario.draw(seed, rng),
        nodes=nodes,
        datacenters=min(nodes // 2, rng.choice((1, 1, 1, 2, 2, 3))),
        spares=int(rng.random() < 0.35),
        rough_start=False,
        repairs=rng.random() < 0.5,
        hints=True,
        hints_max=rng.choice((3, 10_000, 10_000)),
        collection=rng.random() < 0.5,
        collect_interval_ms=1_000,
        faults=FAULTS,
        timer_gap_ms=50.0,
        witnessed=False,
        slices="slices" in extras_of(seed),
    )


class MixedSimulation(Simulation):
    """A history that combines features drawn from its seed, and checks only what clients saw."""

    def __init__(self, seed: int, write: Callable[[str], None] | None = None) -> None:
        rng = random.Random(seed)
        super().__init__(seed, draw_scenario(seed, rng), rng, write)
        self.command += " --mixed"
        self._write = write
        self._buckets = ["0", *(engine for engine in (BTREE, MEMORY) if rng.random() < 0.5)]
        self._evicts = MEMORY in self._buckets and rng.random() < 0.5
        self._skew_ms = rng.choice((0, 0, 0, 300))
        self._backups = Backups(self.cluster, rng) if rng.random() < 0.25 else None
        self._ordered = self._buckets[1:] if seed % 3 == 0 else []  # their conditions need no agreement
        self._keys: list[bytes] = []
        self._is_logged = True  # whether the `memory` bucket has its log on
        self._grouped = seed % 3 == 1  # else all groups have a hash tag
        # One node is down during the races without faults.
        self._has_one_down = seed % 2 == 0 and self.scenario.datacenters == 1 and not self.scenario.spares
        keeping = [name for name in self._buckets if name != MEMORY] + [GROUPED] * self._grouped
        self._keeping = keeping
        self._extras = extras_of(seed)
        self._races = Races(self.cluster, random.Random(-seed), keeping, self._ordered, "patches" in self._extras)
        self._messages = Messages(self.cluster, rng, keeping) if "messages" in self._extras else None
        self._texts: list[bytes] = []
        streams = Streams(self.cluster, random.Random(f"streams {seed}"), keeping[-1], keeping[-1] in self._ordered)
        self._streams = streams if seed % 5 < 2 else None

    def run(self) -> None:
        indexed_bytes = self._rng.choice((INDEXED_BYTES_MIN, indexed_collection.INDEX_FROM_BYTES_DEFAULT))
        self._rng.randrange(2)  # without this draw, the seeds that tests name would have other histories
        with (
            small_ring(self._grouped),
            small_trees(indexed_bytes),
            patch.object(memory, "ENTRY_BYTES", 100_000 if self._evicts else memory.ENTRY_BYTES),  # room for ten keys
            small_pages() if "patches" in self._extras else nullcontext(),
            frequent_pauses() if self.scenario.slices else nullcontext(),
        ):
            try:
                self._prepare()
                self._run()
                self._check_fibers()
            finally:
                for machine in self.cluster.machines:
                    machine.end_fibers()

    def _check_fibers(self) -> None:
        """Reports a violation if a node's fibers never all finish. A fiber whose callback was forgotten would stay in memory
        for ever.

        Each node must have some moment without a waiting fiber. The nodes need not have it together, since their rounds of
        repair overlap.
        """
        nodes = [each.node for each in self.cluster.machines if each.node is not None]

        def has_each_rested() -> bool:
            nodes[:] = [node for node in nodes if node.fibers.waiting]
            return not nodes

        if not self._scheduler.run_until(has_each_rested, FIBERS_MS):
            fiber = next(each for node in nodes for each in node.fibers.waiting)
            self.violations.append(
                Violation("exception", b"", f"a fiber still waits:\n{''.join(format_stack(fiber.gr_frame))}")
            )

    def _run(self) -> None:
        self._work()
        self._settle()
        before = list(self.history.operations)
        self._acknowledged = sum(operation.outcome == "ok" for operation in before)
        operations = [each for each in before if each.kind in TYPES]
        self.violations += self._read_and_check(self.cluster, operations)
        self.history.operations = before
        if self._backups is not None:
            self._check_restore(self._backups)
        self._check_races(has_faults=True)
        self.violations += self._streams.check() if self._streams else []
        self._check_texts()
        self.violations += self._messages.check() if self._messages else []
        self._race()

    def _prepare(self) -> None:
        rng = self._rng
        for machine in self.cluster.machines:
            machine.skew_ms = rng.randint(0, self._skew_ms)
        self.form()
        cache = Settings(engine=MEMORY, max_mb=1, eviction=rng.choice(EVICTIONS), log=rng.random() < 0.7)
        self._is_logged = bool(cache.log)
        for name in self._buckets[1:]:
            settings = cache if name == MEMORY else Settings(engine=name)
            settings = structs.replace(settings, conditions="ordered" if name in self._ordered else None)
            self.cluster.change_buckets(partial(create, name=name, settings=settings))
        if self._grouped:
            self.cluster.change_buckets(partial(create, name=GROUPED, settings=Settings(grouped=True)))
        if self._messages:
            self.cluster.change_buckets(partial(with_key_events, setting="AK"))

    def _work(self) -> None:
        cluster = self.cluster
        scheduler = self._scheduler
        rng = self._rng
        from_ms = scheduler.now_ms + CALM_MS
        until_ms = from_ms + FAULTS_MS
        for number in range(KEYS):
            at_ms = rng.uniform(scheduler.now_ms, from_ms if number % 2 else until_ms)
            bucket = rng.choice(self._buckets)
            is_agreed = self._is_agreed(bucket.encode())
            self._keys.append(plan_key(cluster, rng, bucket, number, at_ms, until_ms + AFTER_MS, is_agreed))
        if self._streams:
            self._streams.plan(until_ms)
        if self._messages:
            self._messages.plan(until_ms)
        if "patches" in self._extras:
            self._texts = plan_texts(cluster, rng, self._keeping, until_ms)
        nemesis = Nemesis(cluster, rng, self.scenario.power, self.scenario.faults)
        nemesis.plan(from_ms, until_ms - AFTER_MS, faults_min=2, faults_max=4)
        for at_ms in (from_ms - LEAD_MS, rng.uniform(from_ms, until_ms - STRUCK_MS), until_ms + AFTER_MS - STRUCK_MS):
            scheduler.at(at_ms, self._races.strike, nemesis, STRIKES, rng.choice(RACE_LEVELS))
        changes = MemberChanges(cluster, rng, nemesis.losing)
        for _ in range(rng.randint(1, 2) * self.scenario.spares):
            scheduler.at(rng.uniform(from_ms, from_ms + FAULTS_MS / 2), nemesis.begin, changes.draw())
        if self._backups is not None:  # by a nemesis of its own, so that it goes on after the faults
            scheduler.at(rng.uniform(from_ms, until_ms), Nemesis(cluster, rng, False).begin, self._backups.back_up())
        scheduler.run(until_ms)
        nemesis.mend()
        self.history.steps.append((until_ms, "all are over"))
        scheduler.run(until_ms + AFTER_MS)

    def _settle(self) -> None:
        """Waits until all commands, the backup and all changes of the members have ended. Then runs repair, and lets short
        expiries pass.
        """
        cluster = self.cluster
        scheduler = self._scheduler
        cluster.network.send_buffer_bytes_max = Scenario.send_buffer_bytes_max  # a tiny one loses frames: a fault

        def left() -> list[str]:
            waiting = [f"{each} has no reply" for each in self.history.operations if each.outcome == "open"]
            backup = ["no backup succeeds"] if self._backups and not self._backups.backup else []
            voters = [each for each in cluster.members if each.node is not None and each.node.paxos.has_undecided]
            return waiting or backup or [f"{each.name} has an open vote" for each in voters] or unsettled(cluster)

        if not scheduler.run_until(lambda: not left(), SETTLE_TIMEOUT_MS, READ_PAUSE_MS):
            self.violations.append(Violation("changed", b"", "; ".join(left())))
        expired_ms = scheduler.now_ms + EXPIRY_MS_MAX + self._skew_ms
        if all(run_round(cluster) for _ in range(ROUNDS_MAX)):
            self.violations.append(Violation("repaired", b"", f"repair still finds differences in round {ROUNDS_MAX}"))
        scheduler.run(max(scheduler.now_ms, expired_ms))

    def _read_and_check(self, cluster: Cluster, operations: Sequence[Operation]) -> list[Violation]:
        """Reads each key at the default level through one node of each data centre, and compares it with the writes in
        `operations`.

        Returns at most one violation for each key.
        """
        by_key: dict[bytes, list[Operation]] = {key: [] for key in self._keys}
        for operation in operations:
            by_key[operation.key].append(operation)
        violations: dict[bytes, Violation] = {}
        # S7: dropped hints make owners evict whole slots, and so does a start without the log.
        may_evict = self._evicts or self.scenario.hints_max < KEYS or not self._is_logged
        spans_datacenters = self.scenario.datacenters > 1
        faults_ms = [] if spans_datacenters else [time_ms for time_ms, _ in self.history.steps]
        members = self._rng.sample(cluster.members, len(cluster.members))
        for machine in {machine.datacenter: machine for machine in members}.values():
            readings: dict[bytes, Operation] = {}
            for bucket in self._buckets:
                readings |= _read(cluster, machine, [key for key in by_key if key.startswith(f"{bucket}:".encode())])
            for key, reading in readings.items():
                is_evictable = may_evict and key.startswith(b"memory")
                is_agreed = self._is_agreed(key)
                for violation in check_last_write(
                    by_key[key],
                    reading,
                    self._skew_ms,
                    is_evictable,
                    is_agreed,
                    faults_ms,
                    self.history.partitions,
                    spans_datacenters,
                ):
                    violations.setdefault(key, violation)
        return list(violations.values())

    def _is_agreed(self, key: bytes) -> bool:
        """Returns whether the bucket of a key has not chosen availability (R23)."""
        return key.decode().partition(":")[0] not in (MEMORY, *self._ordered)

    def _check_texts(self) -> None:
        for key in self._texts:
            operations = [each for each in self.history.operations if each.key == key]
            last = _read(self.cluster, self._rng.choice(self.cluster.members), [key])[key]
            self.violations += check_text(operations, last, self._is_agreed(key))

    def _check_restore(self, backups: Backups) -> None:
        if backups.backup is None:
            return
        scenario = replace(self.scenario, nodes=self._rng.randint(3, 4), datacenters=1, spares=0, slices=False)
        new = Simulation(0, scenario, self._rng, self._write)
        new.cluster.scheduler.run(self._scheduler.now_ms)
        new.form()
        restore(backups.backup, new.cluster)
        writes = [each for each in self.history.operations if each.kind in TYPES and may_have_written(each)]
        begun = [each for each in writes if each.began_ms <= backups.ended_ms]
        pushed = {(each.key, word) for each in begun for word in each.call[1:]}
        # A pop that has taken the element of a later push ran after the backup too.
        later = {(each.key, word) for each in writes for word in each.call[1:]} - pushed
        saved = [
            replace(each, outcome="unknown") if each.outcome == "ok" and each.ended_ms >= backups.began_ms else each
            for each in begun
            if not (each.call[0] in POPS and (each.key, each.reply) in later)
        ]
        self.violations += [replace(each, check="restored") for each in self._read_and_check(new.cluster, saved)]
        self.violations += new.violations

    def _race(self) -> None:
        """Runs and checks racing commands after the faults have ended. Meanwhile slots may move, or one node may be down."""
        cluster = self.cluster
        scheduler = self._scheduler
        rng = self._rng
        if self.scenario.spares:
            Nemesis(cluster, rng, False).begin(MemberChanges(cluster, rng, None).draw())
        elif self._has_one_down:
            rng.choice(cluster.members).crash(power=False)
            scheduler.run(scheduler.now_ms + CALM_MS)
        self._races.plan_calm(RACES, GROUP_RACES)
        # A flush begins when the timers run. If the races filled the memtable twice before that, they would be refused (S5).
        cluster.timer_gap_ms = min(self.scenario.timer_gap_ms, self.scenario.memtable_bytes / RACE_BYTES_PER_MS)
        scheduler.run(scheduler.now_ms + 1.5 * RACE_MS)
        self._check_races(has_faults=False)
        # One node is so remote that a whole SET fits into its wait for a lease.
        remote = rng.choice([machine for machine in cluster.members if machine.up])
        cluster.network.remote = remote.name
        for _ in range(SEQUENCES):
            self._races.plan_sequence(remote)
        scheduler.run(scheduler.now_ms + RACE_MS)
        self._check_races(has_faults=False)
        cluster.timer_gap_ms = self.scenario.timer_gap_ms

    def _check_races(self, has_faults: bool) -> None:
        scheduler = self._scheduler
        operations = self.history.operations
        for _ in range(READ_ATTEMPTS):
            scheduler.run_until(lambda: all(each.outcome != "open" for each in operations), SETTLE_TIMEOUT_MS)
            if not self._races.read():
                break
        self.violations += self._races.check(has_faults)

    def _counts(self) -> bool:
        return self._acknowledged >= KEYS

    def report(self) -> Report:
        features = {
            "eviction": self._evicts,
            f"{self.scenario.hints_max} hints": self.scenario.hints_max < KEYS,
            "collection": self.scenario.collection,
            "ordered": self._ordered,
            "grouped": self._grouped,
            "one down": self._has_one_down,
            "skew": self._skew_ms,
            "backup": self._backups,
            "streams": self._streams,
        }
        names = [str(self.scenario).strip(), *self._buckets[1:], *(name for name, on in features.items() if on)]
        return replace(super().report(), scenario=", ".join([*names, *self._extras]))


def _read(cluster: Cluster, machine: Machine, keys: Sequence[bytes]) -> dict[bytes, Operation]:
    """Reads keys of one bucket through a machine, and returns the last read of each key. Failed reads are retried."""
    scheduler = cluster.scheduler
    readings = dict[bytes, Operation]()
    for attempt in range(READ_ATTEMPTS):
        if unread := [key for key in keys if key not in readings or readings[key].outcome != "ok"]:
            scheduler.run(scheduler.now_ms + READ_PAUSE_MS * bool(attempt))
            client = Pipeline(cluster, machine, [(key, READS[key.decode().split(":")[1]], "default") for key in unread])
            readings |= {each.key: each for each in client.operations}
            scheduler.run_until(lambda client=client: not client.open, SETTLE_TIMEOUT_MS, 10.0)  # type: ignore[misc]
    return readings


class RaceSimulation(MixedSimulation):
    """A mixed history that consists only of racing commands, with more faults that hit them.

    Some faults follow each other so closely that they hit the recovery from the previous fault.
    """

    def __init__(self, seed: int, write: Callable[[str], None] | None = None, across: bool = False) -> None:
        super().__init__(seed, write)
        self.command = self.command.replace("--mixed", "--across" if across else "--races")
        self._backups = None
        self._races.crosses = across

    def _run(self) -> None:
        cluster = self.cluster
        scheduler = self._scheduler
        rng = self._rng
        nemesis = Nemesis(cluster, rng, self.scenario.power, RACE_FAULTS)
        changes = MemberChanges(cluster, rng, nemesis.losing)
        for _ in range(2 * self.scenario.spares):
            scheduler.after(rng.uniform(0, FAULTS_MS), nemesis.begin, changes.draw())
        # While only one node is late, each has a majority. Then `quorum` promises as much as `strong`.
        is_one_late = not self.scenario.spares and rng.random() < 0.25
        if not is_one_late:
            nemesis.plan(scheduler.now_ms, scheduler.now_ms + FAULTS_MS, faults_min=1, faults_max=1)
        for _ in range(RACE_STRIKES // (1 + is_one_late)):
            if is_one_late:
                self._races.strike(nemesis, ["pause"], "quorum")
            else:
                self._races.strike(nemesis, STRIKES, rng.choice(RACE_LEVELS), victims=rng.choice((1, 1, 2)))
            scheduler.run(scheduler.now_ms + STRUCK_MS * (1.5 if is_one_late else rng.random()))
        scheduler.run(scheduler.now_ms + STRUCK_MS)
        nemesis.mend()
        self._settle()
        self._acknowledged = sum(operation.outcome == "ok" for operation in self.history.operations)
        self._check_races(has_faults=True)

    def _counts(self) -> bool:
        return self._acknowledged >= len(self.history.operations) / 10


def run_mixed(seed: int, write: Callable[[str], None] | None = None) -> Report:
    return MixedSimulation(seed, write).run_and_report()


def run_races(seed: int, write: Callable[[str], None] | None = None) -> Report:
    return RaceSimulation(seed, write).run_and_report()


def run_across(seed: int, write: Callable[[str], None] | None = None) -> Report:
    return RaceSimulation(seed, write, across=True).run_and_report()
