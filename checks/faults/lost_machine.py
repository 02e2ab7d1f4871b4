"""One of three machines is cut off, and then loses its disk: no acknowledged write is lost, and no job is given twice.

    python -m checks.faults.lost_machine [--seconds 20] [--keys 20000] [--program PATH]

Each machine is a network namespace with three processes. Clients of all three write keys, and push and pop jobs, at `quorum`.

1. The third machine reaches no other for `--seconds`, but its clients still reach it.
2. It is killed, and its directory is deleted. The other two must have every acknowledged write.
3. It starts empty. `ringwise status` must have one warning for it, and `ringwise replace --machine` fills it.
4. The second machine is killed. The new one must make up the majority for every key, and its copies must be current.

A job may be missing only for a pop whose outcome is unknown. It needs Linux with user namespaces, and `ip`.
"""

from __future__ import annotations

import json
import random
import shutil
import time
from collections import Counter
from functools import partial
from itertools import count
from pathlib import Path

from harness.clients import differing, for_each_key
from harness.ledger import Ledger, NotingClient, is_unknown
from harness.load import Load
from harness.network import address_of
from harness.servers import RINGWISE
from harness.three_machines import MACHINES, ThreeMachines
from harness.trials import Parser, Trial

from ringwise.cli.status import ATTENTION

PROCESSES, VICTIM = 3, 3
QUEUES = [f"jobs:{number}" for number in range(12)]  # so that each process owns some
BACKLOG = 50  # jobs in each queue at the start, which both sides of the cut know
RATE = 10.0  # rounds a second of each of the two clients of a machine
REQUESTS_MIN = 30  # through each machine in each phase, however busy the computer is
COMPARED_MAX = 1_000  # keys whose copies are compared


class Clients:
    """The clients of all machines, and what they were told. The `port` of an operation is its machine."""

    def __init__(self, cluster: ThreeMachines, keys: int) -> None:
        self._cluster, self._numbers = cluster, count()
        self.ledger = Ledger.of({f"old:{number}": "old" for number in range(keys)})
        self.pushed: dict[str, str] = {}  # by job: the code of the error
        self.given: list[str] = []
        self.unknown_pops: list[str] = []  # their queues
        client = cluster.client(1)
        for_each_key(client, ["SET"], list(self.ledger.keys), "old")
        for queue in QUEUES:
            jobs = [f"{queue} {next(self._numbers)}" for _ in range(BACKLOG)]
            client.rpush(queue, *jobs)
            self.pushed |= dict.fromkeys(jobs, "")

    def load(self) -> Load:
        clients = [NotingClient(self.ledger, self._cluster.client(machine), machine) for machine in 2 * MACHINES]
        return Load([partial(self._round, client) for client in clients], rate=RATE)

    def go_on(self, seconds: float) -> None:
        """Waits for this time, and until each machine has had some requests."""
        began_s = time.monotonic()
        time.sleep(seconds)

        def has_enough() -> bool:
            sent = Counter(each.port for each in self.ledger.operations if each.began_s > began_s)
            return all(sent[machine] >= REQUESTS_MIN for machine in MACHINES)

        self._cluster.until(has_enough, "each machine answers its clients")

    def _round(self, client: NotingClient) -> None:
        number, queue = next(self._numbers), random.choice(QUEUES)
        client.write("write", str(number), "SET", f"machine{client.port}:{number}", str(number))
        self.pushed[f"{queue} {number}"] = client.send("rmw", "RPUSH", queue, f"{queue} {number}")[1]
        job, error = client.send("rmw", "LPOP", queue)
        if job:
            self.given.append(job)
        elif is_unknown(error):
            self.unknown_pops.append(queue)

    def judge(self, trial: Trial, machine: int, when: str) -> None:
        """Reads all keys and queues through a machine, while there is no load."""
        client = self._cluster.client(machine)
        trial.expect_none(self.ledger.lost(client, level="strong", patience_s=30).values(), f"writes are lost {when}")
        twice = [job for job, times in Counter(self.given).items() if times > 1]
        trial.expect_none(twice, f"jobs were given twice {when}")
        waiting = {job for queue in QUEUES for job in client.lrange(queue, 0, -1)}
        trial.expect_none(waiting.intersection(self.given), f"jobs were given, and are in their queue {when}")
        seen = waiting.union(self.given)
        refused = [job for job in seen if self.pushed[job] and not is_unknown(self.pushed[job])]
        trial.expect_none(refused, f"jobs were refused, and are there {when}")
        missing = Counter(job.split()[0] for job, error in self.pushed.items() if not error and job not in seen)
        trial.expect_none(list((missing - Counter(self.unknown_pops)).elements()), f"jobs are lost {when}")

    def outcomes(self, machine: int, from_s: float, to_s: float) -> Counter[str]:
        sent = (each for each in self.ledger.operations if each.port == machine and from_s <= each.began_s < to_s)
        return Counter(each.error or "OK" for each in sent)


def replace(trial: Trial, cluster: ThreeMachines) -> None:
    """Starts the lost machine, and follows the advice of `status`."""
    cluster.start(VICTIM)
    cluster.until(lambda: " empty " in cluster.ringwise("status", code=ATTENTION), "status shows the empty node")
    status = json.loads(cluster.ringwise("status", "--json", code=ATTENTION))
    step, command = status["next_step"], f"replace --machine {address_of(VICTIM)}"
    trial.expect(step["command"] == f"ringwise {command}", f"status advises {step['text']}")
    trial.note("\n".join([*status["attention"], step["text"], cluster.ringwise(*command.split())]))
    trial.note(f"The machine was filled in {cluster.wait_for_members():.0f} s.")


def check(trial: Trial, seconds: float, keys: int, program: Path) -> None:
    cluster = ThreeMachines(trial, PROCESSES, program=program)
    clients = Clients(cluster, keys)
    phases = {"healthy": time.monotonic()}
    with clients.load():
        clients.go_on(seconds / 4)
        cluster.network.cut([VICTIM])
        phases["cut off"] = time.monotonic()
        cluster.until_all(lambda info: info["members_up"] <= 2 * PROCESSES, "all have noticed the cut")
        clients.go_on(seconds)
        phases["lost"] = time.monotonic()
        cluster.kill(VICTIM)
    shutil.rmtree(cluster.directory(VICTIM))
    cluster.network.heal()
    cluster.wait_for_members()
    clients.judge(trial, 1, "without the machine")

    with clients.load():
        replace(trial, cluster)
        phases["replaced"] = time.monotonic()
        clients.go_on(seconds / 4)
    ends = [*list(phases.values())[1:], time.monotonic()]
    cluster.until_all(lambda info: not info["hints_waiting"], "all hints are delivered")
    written = [name for name, key in clients.ledger.keys.items() if key.acknowledged]
    sample = random.sample(written, min(len(written), COMPARED_MAX))
    trial.expect_none(differing(cluster.client(VICTIM), sample), "keys lack a current copy")
    cluster.kill(2)
    cluster.wait_for_members()
    clients.judge(trial, VICTIM, "after the replacement")
    trial.expect_clean_logs()

    rows = []
    for (phase, from_s), to_s in zip(phases.items(), ends, strict=True):
        outcomes = trial.figures[phase] = {machine: clients.outcomes(machine, from_s, to_s) for machine in MACHINES}
        rows.append(
            [phase, *(", ".join(f"{n:,} {code}" for code, n in each.most_common()) for each in outcomes.values())]
        )
        serving = [machine for machine in MACHINES if outcomes[machine]["OK"]]
        expected = [machine for machine in MACHINES if machine != VICTIM or phase != "cut off"]
        trial.expect(serving == expected or phase == "lost", f"{phase}: machines {serving} have acknowledged writes")
    trial.table("Replies to clients", ["the third machine is", *(f"machine {each}" for each in MACHINES)], rows, 4)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--seconds", type=float, default=20.0, help="of the cut, after all have noticed it")
    parser.add_argument("--keys", type=int, default=20_000, help="that are written first")
    parser.add_argument("--program", type=Path, default=RINGWISE, help="the `ringwise` of another version")
    parser.run(check)
