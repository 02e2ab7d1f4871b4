"""Three machines are killed in turn, under commands of all kinds: the clients of the other two get no error.

    python -m checks.faults.machine_kills [--kills 10] [--processes 4] [--seconds 1] [--key-events] [--program PATH]

Each machine is a network namespace, and has the default settings. Its clients use the shared port, and repeat nothing. They run
at full speed from `--seconds` before a kill until as long after it, and rest while the machine starts again.
"""

import time
from collections import Counter
from itertools import cycle, islice
from pathlib import Path

from harness.load import Load
from harness.servers import RINGWISE
from harness.three_machines import MACHINES, ThreeMachines
from harness.trials import Parser, Trial

from checks.workloads.assorted import Assorted

CLIENTS_EACH = 6
PAUSE_S = 0.002  # The clients of the dead machine must leave some processor time to the others.


def check(trial: Trial, kills: int, processes: int, seconds: float, key_events: bool, program: Path) -> None:
    cluster = ThreeMachines(trial, processes, program=program)
    if key_events:
        cluster.client(1).config_set("notify-keyspace-events", "Ex")
    clients, rows = Assorted(cluster, CLIENTS_EACH), []
    operations = clients.ledger.operations
    with Load(clients.roles):
        cluster.until(lambda: clients.ledger.counters, "a client has finished a round")
    for number, victim in enumerate(islice(cycle(MACHINES), kills), 1):
        if key_events:
            survivor = cluster.client(victim % len(MACHINES) + 1)
            trial.enter_context(survivor.pubsub()).subscribe("__keyevent@0__:expired")
        with Load(clients.roles, pause_s=PAUSE_S):
            time.sleep(seconds)
            cluster.kill(victim)
            time.sleep(seconds)
        others = [each for each in operations if each.port != victim]
        operations.clear()
        errors = Counter(each.error for each in others if each.error)
        trial.expect(not errors, f"kill {number}: clients of the other machines got {dict(errors)}")
        rows.append([number, victim, len(others), errors.total(), round(1000 * max(each.seconds for each in others))])
        cluster.start(victim)
        cluster.wait_for_members()
    clients.judge(trial, cluster.client(1))
    trial.expect_clean_logs()
    trial.table("Clients of the other machines", ["kill", "of machine", "requests", "errors", "slowest, ms"], rows, 0)
    for text in clients.ledger.errors:
        if text.split(": ")[1].isupper():  # a reply, and not the end of a connection
            trial.note(text)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--kills", type=int, default=10)
    parser.add_argument("--processes", type=int, default=4, help="on each machine")
    parser.add_argument("--seconds", type=float, default=1.0)
    parser.add_argument("--key-events", action="store_true", help="a client listens for expired keys")
    parser.add_argument("--program", type=Path, default=RINGWISE, help="the `ringwise` of another version")
    parser.run(check)
