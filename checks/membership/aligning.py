"""Three machines get aligned owners by `ringwise regroup`, under commands of all kinds and with nothing lost.

    python -m checks.membership.aligning [--before 1] [--processes 4] [--program PATH] [--keys 5000]

The cluster forms with `--before` processes on each machine, which run `--program`. One machine after another starts again, with
this version and `--processes`. Then `status` must advise a regrouping, after which there is one set of owners for each process
of a machine. Only the clients of a machine that restarts may get errors.
"""

import time
from pathlib import Path
from typing import Any

from harness.clients import for_each_key
from harness.ledger import Ledger
from harness.load import Load
from harness.servers import RINGWISE
from harness.three_machines import MACHINES, ThreeMachines
from harness.trials import Parser, Trial

from checks.workloads.assorted import Assorted

RATE = 20.0  # commands a second of the client of each machine


def settled(cluster: ThreeMachines) -> dict[str, Any]:
    """Waits until no slot moves, and returns the status of the members."""
    with cluster.client(1) as client:
        cluster.until(lambda: not client.execute_command("RW.MEMBERS", "STATUS")["changing"], "all slots have moved")
        return client.execute_command("RW.MEMBERS", "STATUS")


def check(trial: Trial, before: int, processes: int, program: Path, keys: int) -> None:
    cluster = ThreeMachines(trial, before, program=program)
    clients, restarts = Assorted(cluster, 1), {}
    clients.ledger.add(Ledger.of({f"old:{number}": "old" for number in range(keys)}))
    for_each_key(cluster.client(1), ["SET"], list(clients.ledger.keys), "old")
    cluster.processes, cluster.program = processes, RINGWISE
    with Load(clients.roles, rate=RATE):
        for machine in MACHINES:
            began_s = time.monotonic()
            cluster.stop(machine)
            cluster.start(machine)
            cluster.wait_for_members()
            restarts[machine] = began_s, time.monotonic()
            status = settled(cluster)
        trial.expect(status["worth_regrouping"], f"status advises no regrouping of {status['owner_sets']} sets")
        began_s = time.monotonic()
        trial.note(cluster.ringwise("plan", "--regroup").splitlines()[0])
        cluster.ringwise("regroup")
        sets, took_s = settled(cluster)["owner_sets"], time.monotonic() - began_s
    trial.expect(sets == processes, f"{sets} sets of owners are left")
    errors = [each.error for each in clients.ledger.failed() if not each.overlaps(*restarts[each.port])]
    trial.expect_none(errors, "requests have failed")
    clients.judge(trial, cluster.client(1))
    trial.expect_clean_logs()
    requests = sum(each.began_s >= began_s for each in clients.ledger.operations)
    row = [status["owner_sets"], sets, round(took_s), requests, len(errors)]
    trial.table("The regrouping", ["sets before", "sets after", "seconds", "requests", "errors"], [row], 0)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--before", type=int, default=1, help="processes on each machine at first")
    parser.add_argument("--processes", type=int, default=4, help="on each machine in the end")
    parser.add_argument("--program", type=Path, default=RINGWISE, help="the `ringwise` that forms the cluster")
    parser.add_argument("--keys", type=int, default=5_000, help="that are written first")
    parser.run(check)
