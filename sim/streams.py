"""Producers and the consumers of a group, on streams that meet the faults of a mixed history. checks/streams.py judges them."""

import random
from collections.abc import Sequence
from functools import partial

from sim.checks.streams import check_stream, entries_in
from sim.cluster import Cluster
from sim.history import Operation, Violation
from sim.machine import Machine
from sim.mixed_workload import Pipeline
from sim.simulator import READ_ATTEMPTS, READ_PAUSE_MS

COMMANDS = 24  # on each stream
LEVELS = (
    "default",
    "default",
    "local_quorum",
)  # Each stream draws one. A client that names `local_quorum` chooses availability.
_CREATE = "XGROUP CREATE @ g 0 MKSTREAM"
_AT_THE_END = _CREATE, "XREADGROUP GROUP g last STREAMS @ >", "XPENDING g - + 1000", "XRANGE - +"


class Streams:
    """Runs producers and a consumer group on two streams during the faults of a mixed history.

    One stream takes its ids from the clock. In the other stream, both sides of a partition generate equal ids, if
    availability was chosen.
    """

    def __init__(self, cluster: Cluster, rng: random.Random, bucket: str, is_ordered: bool) -> None:
        self._cluster = cluster
        self._rng = rng
        self._ids = {f"{bucket}:log:clock".encode(): "*", f"{bucket}:log:twins".encode(): "1-*"}
        self._levels = {key: rng.choice(LEVELS) for key in self._ids}
        self._is_ordered = is_ordered

    def plan(self, until_ms: float) -> None:
        scheduler = self._cluster.scheduler
        rng = self._rng
        for key, id_ in self._ids.items():
            self._send(key, _CREATE)
            for number in range(COMMANDS):
                read = f"XREADGROUP GROUP g c{number % 3} COUNT 2 {rng.choice(('', 'BLOCK 300 '))}STREAMS @ >"
                words = read if number % 3 == 2 else f"XADD {id_} n {number}"
                scheduler.at(rng.uniform(scheduler.now_ms, until_ms), self._send, key, words)

    def _send(self, key: bytes, words: str) -> None:
        if running := [machine for machine in self._cluster.machines if machine.up]:
            sent: list[Operation] = []
            then = partial(self._acknowledge, sent)
            sent += Pipeline(
                self._cluster, self._rng.choice(running), [(key, words, self._levels[key])], then
            ).operations

    def _acknowledge(self, sent: Sequence[Operation]) -> None:
        """Schedules an XACK for the first entry that the operation has read, if it was an XREADGROUP with a result."""
        for id_, _ in entries_in(sent[0])[:1]:
            self._cluster.scheduler.after(1.0, self._send, sent[0].key, f"XACK g {id_.decode()}")

    def check(self) -> list[Violation]:
        """Reads both streams and their groups a last time, and returns the violations.

        Call it when all faults are over, and all owners have equal records.
        """
        violations = []
        for key in self._ids:
            machine = self._rng.choice(self._cluster.members)  # one data centre, so each command sees the one before
            for words in _AT_THE_END:
                self._insist(machine, key, words)
            operations = [each for each in self._cluster.history.operations if each.key == key]
            violations += check_stream(operations, self._levels[key] == "default" and not self._is_ordered)
        return violations

    def _insist(self, machine: Machine, key: bytes, words: str) -> None:
        scheduler = self._cluster.scheduler
        for _ in range(READ_ATTEMPTS):
            client = Pipeline(self._cluster, machine, [(key, words, "default")])
            scheduler.run_until(partial(_has_ended, client), 60_000.0, 10.0)
            if (last := client.operations[0]).outcome == "ok" or last.error.startswith("BUSYGROUP"):
                break
            scheduler.run(scheduler.now_ms + READ_PAUSE_MS)


def _has_ended(client: Pipeline) -> bool:
    return not client.open
