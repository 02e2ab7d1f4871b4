"""Sessions, locks and a queue while one of three machines is dead: no survivor fills up, and nothing deleted comes back.

    python -m checks.faults.long_outage [--seconds 1200] [--rate 40] [--processes 1] [--hints-max 50] [--lasting 60000]

Each second, `--rate` strings and as many hashes get 4 KB of random bytes, and live for some seconds. There are also locks with
new names, one contended lock, and a queue. Keys from before the outage are deleted during it. `--lasting` further
ones stay. Without them, memory would grow until each slot has a key, because a node keeps a summary for each such slot.
At a lower rate, the caches may still be filling at the end. The check fails if

- a client gets an error or a wrong answer, or the hints do not overflow;
- the peak memory of a survivor in the last quarter is more than 2% above that in the quarter before. A run of less than ten
  minutes only reports this, because its caches are still filling;
- a survivor's disk grows by more than 200 bytes for each key that began and ended meanwhile, besides its name. The sizes are
  those of `ringwise compact`, before the outage and at its end: all SSTables, with the hints, and what is left of the commit
  log. A compaction flushes first, so that is only the newest segment. In a short run, the fixed size of the hints weighs more;
- after the machine's return, a deleted or expired key is back, or a machine keeps more records than there are live keys.

It needs Linux with user namespaces, and `ip`.
"""

from __future__ import annotations

import json
import random
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from itertools import count
from typing import Any

import redis
from harness.clients import for_each_key
from harness.load import Load
from harness.servers import disk_bytes, until
from harness.three_machines import MACHINES, ThreeMachines
from harness.trials import Parser, Trial

from checks.workloads.lock_and_queue import RELEASE, Lock, Queue
from checks.workloads.workload import Workload

SURVIVORS, VICTIM = (1, 2), 3
VALUE_BYTES, LIFE_S = 4_000, 5
SLOW_RATE = 2.0  # calls a second of each client that takes locks, works on the queue, or deletes old keys
WINDOWS = 20
MEMORY_GROWTH_MAX, MEMORY_JUDGED_FROM_S = 1.02, 600
KEY_BYTES_MAX = 200
SETTLE_S, SETTLE_TRIES = 15, 6  # the pauses before the disks are measured, until the bytes of the last values are gone
COLLECTION_S_MAX = 900  # a node looks only every few minutes at a record that has waited for long
OLD_TYPES = {"SET": ["v"], "HSET": ["f", "v"], "SADD": ["v"], "INCRBY": ["1"]}  # so small that they free no space


class ShortLives(Workload):
    """Keys that begin and end during the outage, and older ones, of which up to half are deleted."""

    def __init__(self, connect: Callable[[], redis.Redis], deletions: int) -> None:
        super().__init__("sessions", connect)
        self.roles, self.slow_roles = [self._string, self._hash], [self._lock, self._delete]
        self.names: list[str] = []
        self.deleted: list[str] = []
        self.old: list[str] = []
        self._numbers = count()
        for command, arguments in OLD_TYPES.items():
            keys = [f"old:{command}:{number}" for number in range(2 * deletions // len(OLD_TYPES) + 1)]
            for_each_key(connect(), ["RW.AT", "all", command], keys, *arguments)
            self.old += keys
        random.shuffle(self.old)

    def _new(self, kind: str) -> str:
        self.names.append(name := f"{kind}:{random.getrandbits(64):016x}")
        return name

    def _expect(self, expected: object, *words: Any, until_s: float = float("inf")) -> None:
        """Sends a command. Its reply counts only if it comes before `until_s`, when the key may expire."""
        reply, error = self.send(lambda client: client.execute_command(*words))
        if not error and reply != expected and time.monotonic() < until_s:
            self.wrong.append(f"{words[0]} {words[1]} has replied {reply!r:.60}")

    def _string(self) -> None:
        key, ends_s = self._new("string"), time.monotonic() + LIFE_S
        self._expect(True, "SET", key, random.randbytes(VALUE_BYTES), "EX", LIFE_S)
        self._expect(VALUE_BYTES, "STRLEN", key, until_s=ends_s)

    def _hash(self) -> None:
        key, ends_s = self._new("hash"), time.monotonic() + LIFE_S
        self._expect(2, "HSET", key, "user", key, "data", random.randbytes(VALUE_BYTES))
        self._expect(True, "EXPIRE", key, LIFE_S)
        self._expect(key, "HGET", key, "user", until_s=ends_s)

    def _lock(self) -> None:
        """Every other lock is released, and the rest expire."""
        key, token, ends_s = self._new("lock"), next(self._numbers), time.monotonic() + LIFE_S
        self._expect(True, "SET", key, token, "NX", "EX", LIFE_S)
        if token % 2:
            self._expect(1, "EVAL", RELEASE, 1, key, token, until_s=ends_s)

    def _delete(self) -> None:
        if len(self.deleted) < len(self.old):
            self.deleted.append(key := self.old.pop())
            self._expect(1, "DEL", key)


def total(cluster: ThreeMachines, machine: int, field: str) -> int:
    return sum(info[field] for info in cluster.infos(machine))


def compacted_bytes(cluster: ThreeMachines, machine: int) -> int:
    names = [info["node"] for info in cluster.infos(machine)]
    return sum(each["bytes"] for each in json.loads(cluster.ringwise("compact", *names, "--json")).values())


def stored_records(cluster: ThreeMachines, machine: int) -> int:
    """Returns the number of live and dead records, as the last phase of a restore counts them."""

    def of_process(client: redis.Redis) -> int:
        with client:
            job = client.execute_command("RW.RESTORE", "VERIFY", "records")
            until(lambda: not client.execute_command("RW.JOB", job)["running"], "the records are counted")
            return int(client.execute_command("RW.JOB", job)["result"]["records"])

    return sum(map(of_process, cluster.process_clients(machine)))


def watch(trial: Trial, cluster: ThreeMachines, lives: ShortLives, seconds: float) -> None:
    """Lets the outage last, with a line for each window, and judges the memory of the survivors."""
    began_s, keys = time.monotonic(), []
    peaks: dict[int, list[int]] = {machine: [] for machine in SURVIVORS}
    trial.note("second     keys" + "   memory MB  disk MB  hints  waiting" * len(SURVIVORS))
    for window in range(1, WINDOWS + 1):
        samples: list[dict[int, int]] = []
        while not samples or time.monotonic() < began_s + seconds * window / WINDOWS:
            time.sleep(min(5.0, seconds / WINDOWS))
            samples.append({machine: total(cluster, machine, "used_memory_rss") for machine in SURVIVORS})
        keys.append(len(lives.names))
        line = f"{time.monotonic() - began_s:6.0f} {keys[-1]:8,}"
        for machine, memory in peaks.items():
            memory.append(max(sample[machine] for sample in samples))
            hints, waiting = (total(cluster, machine, field) for field in ("hints_waiting", "reap_waiting"))
            line += (
                f" {memory[-1] / 1e6:11.1f} {disk_bytes(cluster.directory(machine)) / 1e6:8.1f} {hints:6,} {waiting:8,}"
            )
        trial.note(line)
    quarter = WINDOWS // 4
    for machine, memory in peaks.items():
        before, last = max(memory[-2 * quarter : -quarter]), max(memory[-quarter:])
        is_level, each = last <= MEMORY_GROWTH_MAX * before, (last - before) / max(1, keys[-1] - keys[-quarter - 1])
        text = f"The memory of machine {machine} {'levels off' if is_level else 'still grows'}"
        trial.note(f"{text}: {last / before - 1:+.1%} in the last quarter, or {each:+,.0f} bytes for each new key.")
        trial.expect(is_level or seconds < MEMORY_JUDGED_FROM_S, text)


def judge_disks(trial: Trial, cluster: ThreeMachines, before: dict[int, int], names: list[str]) -> None:
    for _ in range(SETTLE_TRIES):
        time.sleep(SETTLE_S)
        after = {machine: compacted_bytes(cluster, machine) for machine in SURVIVORS}
        growth = {each: round((after[each] - before[each] - sum(map(len, names))) / len(names)) for each in SURVIVORS}
        if max(growth.values()) <= KEY_BYTES_MAX:
            break
    rows = [
        [
            each,
            before[each],
            after[each],
            growth[each],
            disk_bytes(cluster.directory(each)),
            stored_records(cluster, each),
        ]
        for each in SURVIVORS
    ]
    headings = "machine", "bytes before", "bytes after", "for each key, without its name", "whole directory", "records"
    trial.table(f"Compacted disks, after {len(names):,} keys have begun and ended", headings, rows)
    trial.figures["bytes_for_each_key"] = most = max(growth.values())
    trial.expect(most <= KEY_BYTES_MAX, f"a disk has grown by {most:,} bytes for each key")


def judge_keys(trial: Trial, cluster: ThreeMachines, lives: ShortLives, when: str) -> set[str]:
    """Returns the live keys. A scan finds them, because a read of each dead key would repair it."""
    live = set(cluster.client(VICTIM).scan_iter(count=1000))
    trial.expect_none(live.intersection([*lives.names, *lives.deleted]), f"keys are back {when}")
    trial.expect_none(set(lives.old) - live, f"old keys are lost {when}")
    return live


def judge_return(trial: Trial, cluster: ThreeMachines, lives: ShortLives) -> None:
    began_s = time.monotonic()
    cluster.start(VICTIM)
    cluster.wait_for_members()
    live = len(judge_keys(trial, cluster, lives, "at the machine's return"))

    def are_collected() -> bool:
        time.sleep(10)
        records = [stored_records(cluster, machine) for machine in MACHINES]
        trial.note(f"{time.monotonic() - began_s:.0f} s after the return: {records} records for {live:,} live keys")
        return set(records) == {live}

    cluster.until(are_collected, "all dead records are gone", COLLECTION_S_MAX)
    cluster.until_all(lambda info: not (info["hints_waiting"] or info["reap_waiting"]), "nothing waits any more")
    judge_keys(trial, cluster, lives, "at the end")
    found = for_each_key(cluster.client(VICTIM), ["RW.AT", "all", "EXISTS"], lives.deleted)
    trial.expect(not any(found), f"{sum(found)} deleted keys are back at one of their owners")
    trial.note(f"Compacted disks at the end: {[compacted_bytes(cluster, machine) for machine in MACHINES]} bytes.")


def check(trial: Trial, seconds: float, rate: float, processes: int, hints_max: int, lasting: int) -> None:
    small = f"--memtable-mb={4 * processes}", f"--cache-mb={8 * processes}"  # so that they are full after some minutes
    cluster = ThreeMachines(trial, processes, f"--hints-max={hints_max}", *small)
    clients = [cluster.client(machine) for machine in SURVIVORS]

    def connect() -> redis.Redis:
        return random.choice(clients)

    lives, lock, queue = ShortLives(connect, int(SLOW_RATE * seconds)), Lock("lock", connect), Queue("queue", connect)
    for_each_key(connect(), ["RW.AT", "all", "SET"], [f"lasting:{number}" for number in range(lasting)], "v")
    before = {machine: compacted_bytes(cluster, machine) for machine in SURVIVORS}
    cluster.kill(VICTIM)
    with ExitStack() as loads:
        loads.enter_context(Load(lives.roles, rate=rate))
        loads.enter_context(Load([*lives.slow_roles, *lock.roles, *queue.roles], rate=SLOW_RATE))
        watch(trial, cluster, lives, seconds)
    for workload in (lives, lock, queue):
        workload.finish()
        errors = dict(Counter(filter(None, workload.outcomes)))
        trial.note(f"{workload.title}: {len(workload.outcomes):,} requests, and {errors or 'no'} errors")
        trial.expect(not errors, f"{workload.title}: clients have got the errors {errors}")
        trial.expect_none(workload.wrong, f"wrong answers of {workload.title}")
    trial.expect(all(total(cluster, machine, "hints_dropped") for machine in SURVIVORS), "hints have not overflowed")
    judge_disks(trial, cluster, before, lives.names)
    judge_return(trial, cluster, lives)
    trial.expect_clean_logs()


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--seconds", type=float, default=1200.0, help="for which the machine is dead under load")
    parser.add_argument("--rate", type=float, default=40.0, help="new strings a second, and as many hashes")
    parser.add_argument("--processes", type=int, default=1, help="on each machine")
    parser.add_argument("--hints-max", type=int, default=50, help="of each machine")
    parser.add_argument("--lasting", type=int, default=60_000, help="keys that are there before the outage, and stay")
    parser.run(check)
