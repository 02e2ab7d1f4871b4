"""Six machines with healing on lose machines and disks, and nobody types a command (T10).

    python -m checks.membership.healing [--processes 1] [--delay-s 15] [--keys 2000]

Each machine is a network namespace. Clients write and delete sessions, hold a lock and work off a queue, through all machines.

1. With only the sessions, two machines are cut off from the other four, for longer than the delay. Nobody may be given up.
2. A machine dies for good. It must be given up.
3. A machine loses its disk, and another one returns from an old snapshot. Each must be refilled.
4. A process hangs. Its supervisor must restart it.

At the end, each key must have three current copies, all tombstones must be collected, and no acknowledged write may be lost.
It needs Linux with user namespaces, and `ip`.
"""

from __future__ import annotations

import os
import random
import shutil
import signal
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import count
from pathlib import Path

import redis
from harness.clients import differing, for_each_key
from harness.ledger import Ledger, NotingClient
from harness.load import Load
from harness.three_machines import ThreeMachines
from harness.trials import Parser, Trial

from checks.workloads.lock_and_queue import Lock, Queue
from checks.workloads.workload import Workload
from ringwise.cli.status import ATTENTION

MACHINES, DEAD, EMPTIED, RESTORED, HUNG = 6, 6, 2, 4, 1
HANG_TIMEOUT_S = 5
COPIES = 3
RATE = 4.0  # Each client sends so many requests a second.


class Healing:
    """The cluster and its clients. Each of the faults returns when the cluster has healed."""

    def __init__(self, trial: Trial, processes: int, delay_s: int, keys: int) -> None:
        options = f"--heal-after={delay_s}s", f"--hang-timeout-s={HANG_TIMEOUT_S}"
        self._trial, self._delay_s, self._numbers = trial, delay_s, count()
        self.cluster = cluster = ThreeMachines(trial, processes, *options, machines=MACHINES)
        self._clients = [cluster.client(machine) for machine in range(1, MACHINES + 1)]
        self.ledger = Ledger.of({f"old:{number}": "old" for number in range(keys)})
        for_each_key(self._clients[0], ["SET"], list(self.ledger.keys), "old")
        self._old = list(self.ledger.keys)[: keys // 2]
        self.workloads = [Lock("lock", self._connect), Queue("queue", self._connect)]
        self._image = trial.directory / "snapshot"
        cluster.stop(RESTORED)
        shutil.copytree(cluster.directory(RESTORED), self._image)
        cluster.start(RESTORED)
        cluster.wait_for_members()

    def load(self, *workloads: Workload) -> Load:
        sessions = [NotingClient(self.ledger, client, at + 1) for at, client in enumerate(self._clients)]
        roles = [partial(self._session, client) for client in sessions]
        return Load([*roles, *(role for each in workloads for role in each.roles)], rate=RATE)

    def _connect(self) -> redis.Redis:
        return random.choice(self._clients)

    def _session(self, client: NotingClient) -> None:
        """It begins a session, and ends one that the snapshot still has."""
        number = next(self._numbers)
        client.write("write", str(number), "SET", f"session:{number}", str(number))
        if number < len(self._old) and client.port not in (5, 6):  # A side of two may lack the key, and delete nothing.
            client.write("write", None, "DEL", self._old[number])

    def partition(self) -> None:
        self.cluster.network.cut([5, 6])
        self._until_attention("healing does nothing about")
        time.sleep(1.5 * self._delay_s)
        self.cluster.network.heal(pause_s=0.2)
        self.cluster.wait_for_members()
        self._trial.expect(not self.steps(), f"the partition has led to {self.steps()}")

    def death(self) -> None:
        self.cluster.kill(DEAD)
        del self._clients[DEAD - 1]
        self._until_attention("healing gives up")
        self._until_whole()

    def empty_disk(self) -> None:
        self._change_disk(EMPTIED, lambda _: None)

    def old_snapshot(self) -> None:
        self._change_disk(RESTORED, partial(shutil.copytree, self._image))
        kept = list(self.cluster.directory(RESTORED).glob("p*/set-aside-*/identity"))
        self._trial.expect(len(kept) == self.cluster.processes, f"the old data are not set aside: {kept}")

    def hang(self) -> None:
        pid = self.cluster.infos(HUNG)[0]["process_id"]
        os.kill(pid, signal.SIGSTOP)
        self.cluster.until(lambda: not Path("/proc", str(pid)).exists(), "the process is killed")
        self._until_whole()

    def _change_disk(self, machine: int, fill: Callable[..., object]) -> None:
        self.cluster.kill(machine)
        shutil.rmtree(self.cluster.directory(machine))
        fill(self.cluster.directory(machine))
        self.cluster.start(machine)
        self._until_whole()

    def _until_attention(self, text: str) -> None:
        self.cluster.until(lambda: text in str(self.cluster.infos()), f"a condition says '{text}'", 60)
        lines = [line for line in self.cluster.ringwise("status", code=ATTENTION).splitlines() if "healing" in line]
        self._trial.expect(any(text in line for line in lines), f"status does not say '{text}'")
        self._trial.note("\n".join(lines))

    def _until_whole(self) -> None:
        def is_settled() -> bool:
            reply = self._clients[0].execute_command("RW.MEMBERS", "STATUS")
            return not (reply["changing"] or reply["down"])

        self.cluster.until(is_settled, "all members are up, and no slot moves")
        self.cluster.wait_for_members()

    def steps(self) -> list[str]:
        """Returns the lines of the audit log about healing."""
        lines = (line for log in self._trial.directory.glob("machine*.log") for line in log.read_text().splitlines())
        return sorted(line for line in lines if " audit by=healing" in line)

    def judge(self) -> None:
        trial, cluster, client = self._trial, self.cluster, self._clients[0]
        for workload in self.workloads:
            workload.finish()
            trial.expect_none(workload.wrong, f"faults of the {workload.title}")
        cluster.until_all(lambda info: not (info["hints_waiting"] or info["reap_waiting"]), "tombstones are collected")
        written = [name for name, key in self.ledger.keys.items() if key.acknowledged]
        cluster.until(lambda: not differing(client, written), "all copies are current")
        copies = Counter(len(reply["owners"]) for reply in for_each_key(client, ["RW.EXPLAIN"], written))
        trial.expect(copies.keys() == {COPIES}, f"the numbers of copies are {copies}")
        trial.expect_none(self.ledger.lost(client, level="all", patience_s=30).values(), "writes are lost")
        trial.note(f"{self.ledger.acknowledged():,} keys were written or deleted.\n{cluster.ringwise('status')}")
        trial.expect_clean_logs()


def check(trial: Trial, processes: int, delay_s: int, keys: int) -> None:
    healing, rows = Healing(trial, processes, delay_s, keys), []
    with healing.load():
        healing.partition()
    with healing.load(*healing.workloads):
        for fault in (healing.death, healing.empty_disk, healing.old_snapshot, healing.hang):
            began_s = time.monotonic()
            fault()
            rows.append([fault.__name__.replace("_", " "), f"{time.monotonic() - began_s:.0f}"])
    trial.note("\n".join(healing.steps()))
    healing.judge()
    trial.table(f"With a delay of {delay_s} s", ["fault", "seconds until all was whole"], rows)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--processes", type=int, default=1, help="on each machine")
    parser.add_argument("--delay-s", type=int, default=15, help="of healing")
    parser.add_argument("--keys", type=int, default=2_000, help="that are written first")
    parser.run(check)
