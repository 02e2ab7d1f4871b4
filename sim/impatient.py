"""Histories of clients that give up a write, and write its key again through another node (R22).

    a fault begins ─▶ the first write ─▶ an error, or no reply in time ─▶ the second write ─▶ OK ─▶ … ─▶ the key has to show it

Some second writes come from another client, which has read the first one. Each key has only these two writes, so no other
order is possible. checks/late_writes.py judges the keys.
"""

import random
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from itertools import count, islice

from ringwise.core.cluster.bucket_rules import Settings, create
from sim.checks.late_writes import check_late_write
from sim.history import Operation
from sim.machine import Machine
from sim.mixed_workload import Pipeline
from sim.nemesis import Nemesis
from sim.network import Quality
from sim.races import GROUPED
from sim.scenario import Scenario
from sim.simulator import HEAL_MS, Report, Simulation
from sim.small_ring import small_ring

ROUNDS, KEYS = 4, 24  # A history has so many faults, and each of them meets so many keys.
ROUND_MS = 9_000.0
LEAD_MS = 100.0  # The faults of a round begin after this time, and some first writes before.
SHORT_TIMEOUTS_MS = 300.0, 600.0  # Clients with these timeouts give up sooner than the cluster.
LONG_TIMEOUTS_MS = 1_100.0, 2_000.0
# A client waits for so long after its timeout. Its close has to reach the owner, or the two writes are simply concurrent.
RECONNECT_MS = 250.0
TRIES_MAX = 6  # of the second write
LINK_FAULTS = "cut", "mute", "split", "break"
FAULTS = "long pause", "short pause", "crash", *LINK_FAULTS, "slow disk"
FIRST_WRITES = {
    "string": (
        *["SET old"] * 6,
        *["DEL"] * 2,
        "SET old EX 864000",
        "SET old XX",
        "GETSET old",
        "GETDEL",
        "APPEND old",
        "MSET @ old @:other old",
        "MULTI; SET @ old; SET @:other old; EXEC",
        "MULTI; DEL @; SET @ old; EXEC",
        "EVAL getset 1 @ old",
        "SET @ older; GET @; SET @ old",
    ),
    "hash": ("HSET f old", "HSET @ f older; HSET @ f old", "HDEL f", "DEL"),
}
SECOND_WRITES = {"string": ("SET new", "SET new", "DEL"), "hash": ("HSET f new",)}
PREPARATIONS = {"string": "SET first", "hash": "HSET f first"}
READS = {"string": "GET", "hash": "HGET f"}


@dataclass(eq=False)
class _Key:
    name: bytes
    kind: str
    first_write: str
    second_write: str
    first: Operation | None = None
    second: Operation | None = None  # the latest attempt at the second write


class ImpatientSimulation(Simulation):
    """A history in which clients give up a write and write the key again through another node. The second write must win."""

    def __init__(self, seed: int, write: Callable[[str], None] | None = None) -> None:
        rng = random.Random(seed)
        scenario = Scenario(nodes=3 if seed % 4 == 0 else 5, hints=True, repairs=True, witnessed=False)
        scenario = replace(scenario, network=Quality(rng.choice((0.1, 0.5, 5.0))))
        if rng.random() < 0.5:  # Many writes then wait for the disk.
            scenario = replace(scenario, cache_bytes=1, memtable_bytes=12_000)
        super().__init__(seed, scenario, rng, write)
        self.command += " --impatient"
        self._bucket = GROUPED if seed % 5 == 0 else "0"
        self._level = rng.choice(("quorum", "strong"))
        self._numbers = count()
        self._keys: list[_Key] = []
        self._frozen: Machine | None = None  # It stands still for longer than a request timeout, and loses packets.
        self._thaws_ms = 0.0
        self._short_pauses: list[Machine] = []
        self._links_fail = False

    def run(self) -> None:
        with small_ring(own_ranges=1):
            self.form()
            self.cluster.change_buckets(partial(create, name=GROUPED, settings=Settings(grouped=True)))
            for _ in range(ROUNDS):
                self._run_round()
            readings = self._ask([(key.name, READS[key.kind], "all") for key in self._keys])
        self._acknowledged = sum(each.outcome == "ok" for each in self.history.operations)
        for key, reading in zip(self._keys, readings, strict=True):
            if key.first is not None and key.second is not None:
                self.violations += check_late_write(key.first, key.second, reading)

    def _run_round(self) -> None:
        cluster = self.cluster
        scheduler = self._scheduler
        rng = self._rng
        keys, (first, second, third) = self._new_keys()
        self._ask([(key.name, PREPARATIONS[key.kind], "all") for key in keys])
        nemesis = Nemesis(cluster, rng, False)
        self._frozen = None
        self._short_pauses = []
        self._links_fail = rng.random() < 0.2
        if self._links_fail:
            scheduler.after(LEAD_MS, nemesis.begin, nemesis.drift_apart([first, third], ROUND_MS / 2))
        else:
            self._plan_fault(nemesis, rng.choice([first] * 3 + cluster.machines), LEAD_MS)
        if rng.random() < 0.5:  # It meets the writes whose first owner has been given up.
            victim = rng.choice([second] * 5 + cluster.machines)
            self._plan_fault(nemesis, victim, LEAD_MS + rng.uniform(1_000, 1_400))
        for key in keys:
            after_ms = rng.choice((rng.uniform(-10, 2), rng.uniform(0, 400)))
            scheduler.after(LEAD_MS + after_ms, self._write_first, key)
        self._pass(ROUND_MS)
        nemesis.mend()
        self._expect(cluster.is_linked, "the cluster does not recover")
        self._pass(HEAL_MS / 2)

    def _new_keys(self) -> tuple[list[_Key], list[Machine]]:
        """Returns KEYS new keys that all have the same owners, and those owners in the order of their preference list."""
        keys = (self._new_key() for _ in count())
        owners = self.cluster.owners(self._bucket, next(keys).name)
        chosen = [*islice((key for key in keys if self.cluster.owners(self._bucket, key.name) == owners), KEYS)]
        self._keys += chosen
        return chosen, owners

    def _new_key(self) -> _Key:
        kind = self._rng.choice(("string", "string", "string", "hash"))
        name = f"{self._bucket}:{kind}:{next(self._numbers)}".encode()
        return _Key(name, kind, self._rng.choice(FIRST_WRITES[kind]), self._rng.choice(SECOND_WRITES[kind]))

    def _plan_fault(self, nemesis: Nemesis, victim: Machine, after_ms: float) -> None:
        kind = self._rng.choice(FAULTS)
        timeout_ms = self.cluster.config.request_timeout_ms
        self._links_fail |= kind in LINK_FAULTS
        if kind == "long pause":
            pause_ms = self._rng.uniform(1.05, 3.0) * timeout_ms
            if after_ms == LEAD_MS:
                self._frozen = victim
                victim.is_frozen = True
                self._thaws_ms = self._scheduler.now_ms + after_ms + pause_ms
            fault = nemesis.pause(victim, pause_ms)
        elif kind == "short pause":
            self._short_pauses.append(victim)
            fault = nemesis.pause(victim, self._rng.uniform(0.55, 1.0) * timeout_ms)
        elif kind == "break":
            fault = nemesis.break_links(victim, self._any_machine(victim) or victim)
        elif kind == "slow disk":
            fault = nemesis.slow_down_disk(victim, self._rng.choice((0.5, 1.5)) * timeout_ms)
        else:
            self._scheduler.after(after_ms, nemesis.strike, victim, (kind,))
            return
        self._scheduler.after(after_ms, nemesis.begin, fault)

    # The clients.

    def _write_first(self, key: _Key) -> None:
        rng = self._rng
        if (machine := self._any_machine()) is None:
            return
        timeout_ms = self._draw_timeout_ms(machine)
        if key.kind == "string" and key.first_write == "SET old" and rng.random() < 0.4:
            key.first = self._send(machine, key, key.first_write, ROUND_MS, lambda: None)
            self._scheduler.after(rng.uniform(300, 900), self._read_and_overwrite, key)
        else:
            key.first = self._send(machine, key, key.first_write, timeout_ms, partial(self._write_again, key, machine))

    def _draw_timeout_ms(self, machine: Machine) -> float:
        """Returns a random timeout for a client of this machine, long enough that a write which is given up must not win
        later.

        Short pauses and failing links need a long timeout. A node cannot tell a short pause from a delay in the network, and
        an owner cannot learn over a failed link that the client has closed its connection.
        """
        if machine in self._short_pauses:
            return max(LONG_TIMEOUTS_MS)
        return self._rng.choice(LONG_TIMEOUTS_MS if self._links_fail else SHORT_TIMEOUTS_MS + LONG_TIMEOUTS_MS)

    def _read_and_overwrite(self, key: _Key) -> None:
        """Reads the key through any node, and sends the second write if the reply shows the first write."""

        def overwrite() -> None:
            if reading.reply == b"old" and machine.up:
                key.second = self._send(machine, key, key.second_write, ROUND_MS, lambda: None)

        if (reader := self._any_machine()) is not None:
            machine = reader
            reading = self._send(machine, key, "GET", ROUND_MS, overwrite)

    def _write_again(self, key: _Key, last: Machine, tries: int = 0) -> None:
        """Sends a key's second write through another machine than `last`, unless either write is already acknowledged.

        It tries up to TRIES_MAX times.
        """
        is_done = any(each is not None and each.outcome == "ok" for each in (key.first, key.second))
        if not is_done and tries < TRIES_MAX and (machine := self._any_machine(last)) is not None:
            again = partial(self._scheduler.after, 100.0, self._write_again, key, machine, tries + 1)
            key.second = self._send(machine, key, key.second_write, max(LONG_TIMEOUTS_MS), again)

    def _send(self, machine: Machine, key: _Key, words: str, timeout_ms: float, then: Callable[[], None]) -> Operation:
        """Sends a command on a new connection, and returns its operation.

        Calls `then` after the reply, or shortly after the client has given up at `timeout_ms`.
        """

        def give_up() -> None:
            if client.operations[0].ended_ms == 0:
                close = client.give_up()
                if (
                    machine is self._frozen
                    and machine.paused
                    and (left_ms := self._thaws_ms - self._scheduler.now_ms) > 0
                ):
                    self._scheduler.after(2 * left_ms, close)  # It is lost, and TCP doubles its waits.
                else:
                    close()
                self._scheduler.after(RECONNECT_MS, then)

        client = Pipeline(self.cluster, machine, [(key.name, words, self._level)], then)
        self._scheduler.after(timeout_ms, give_up)
        return client.operations[0]

    def _any_machine(self, other_than: Machine | None = None) -> Machine | None:
        machines = [each for each in self.cluster.machines if each.up and each is not other_than]
        return self._rng.choice(machines) if machines else None

    def _ask(self, commands: list[tuple[bytes, str, str]]) -> list[Operation]:
        operations = Pipeline(self.cluster, self.cluster.machines[0], commands).operations
        self._scheduler.run_until(lambda: operations[-1].outcome != "open", HEAL_MS)
        if failed := [each.describe() for each in operations if each.outcome != "ok"]:
            raise AssertionError(f"without a fault: {failed}")
        return operations

    def _counts(self) -> bool:
        return any(key.first and key.first.outcome == "unknown" and key.second for key in self._keys)


def run_impatient(seed: int, write: Callable[[str], None] | None = None) -> Report:
    """Runs the history of a seed in which clients give up writes and repeat them elsewhere, and returns its report."""
    return ImpatientSimulation(seed, write).run_and_report()
