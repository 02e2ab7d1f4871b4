"""A bank of 100 accounts without hash tags on seven nodes, whose history an outside checker has to accept (R17).

    python -m checks.bank [--rounds 2] [--backups 2] [--logs DIRECTORY]

The clients (checks/bank_load.py) make transfers and audits, by script and by WATCH, through any node. The faults are those of
checks/exact_steps.py: pauses, partitions, a kill of all, a join and a leave. Then backups are made under the same load, and each
is restored into a new cluster. What that cluster shows counts as an audit at some moment of its backup.

The checker is Porcupine (checks/bank_checker). It looks for one serial order of all steps that respects real time. This needs
`go`, and user namespaces (harness/network.py).

Ends with 1 if a total or a receipt is wrong, if Porcupine does not accept the history, or if it accepts one with a planted fault.
"""

from __future__ import annotations

import json
import subprocess
import time
from collections import Counter
from dataclasses import asdict
from functools import partial
from itertools import combinations
from pathlib import Path

from harness import report, servers
from harness.hosts import PATIENCE_S, PORT, Cluster
from harness.ledger import is_unknown
from harness.network import address_of
from harness.servers import BenchmarkError
from harness.trials import Parser, Trial

from checks import backup
from checks.bank_load import (
    KEYS,
    OPENING,
    WAYS,
    RecordedBank,
    Step,
    balances_in,
    steps_of,
    with_planted_faults,
    wrong_receipts,
)
from checks.exact_steps import ANSWERED_MIN, AWAY_MS, CALM_S, Balancer, disturb, finishes, owners_of, running

NODES = 7  # so two groups can have no owner in common
SOURCE = Path(__file__).resolve().with_name("bank_checker")
CHECKER = SOURCE.parents[1] / "build" / "bank-checker"


def verdict_on(steps: list[Step]) -> str:
    """Ok, Illegal, or Unknown if Porcupine has run out of time."""
    history = json.dumps({"opening": OPENING, "steps": steps}, default=asdict)
    return subprocess.check_output([CHECKER], input=history, text=True).strip()


def _backups(action: str, directory: Path, node: int) -> None:
    report.say(f"{action} {directory.name}")
    backup.command(action, str(directory), "--host", address_of(node), "--port", str(PORT))


def run(trial: Trial, rounds: int, backups: int) -> RecordedBank:
    cluster = Cluster(trial, NODES)
    cluster.form()
    owners = [set(owners_of(cluster, 0, key)) for key in KEYS]
    trial.expect(any(one.isdisjoint(other) for one, other in combinations(owners, 2)), "all accounts share owners")
    balancer, saved = Balancer(cluster), {}
    bank, busy_owners = RecordedBank(partial(balancer.connect, 0)), partial(owners_of, cluster, 0, KEYS[0])
    servers.until(bank.open, "the bank is open")
    cluster.network.move_away(busy_owners()[0], AWAY_MS)
    with running([bank]):
        disturb(cluster, balancer, busy_owners, rounds)
        for directory in (trial.directory / f"backup{number}" for number in range(backups)):
            began_ns = time.monotonic_ns()
            _backups("backup", directory, cluster.serving[0])
            saved[directory] = began_ns, time.monotonic_ns()
            time.sleep(CALM_S)
    cluster.wait_for_hints()
    cluster.repair()  # a part of a step that no read has met could still come back
    servers.until(partial(finishes, bank), "the bank can be read", PATIENCE_S)
    for directory, (began_ns, ended_ns) in saved.items():
        cluster.erase()
        cluster.form()
        _backups("restore", directory, 1)
        servers.until(lambda: not bank.send(balances_in)[1], "the restored bank can be read", PATIENCE_S)
        bank.note_audit(began_ns, ended_ns, balances_in(bank.connect()))
    trial.expect_clean_logs()
    return bank


def check(trial: Trial, rounds: int, backups: int) -> None:
    if subprocess.run(["go", "build", "-buildvcs=false", "-o", CHECKER, "."], cwd=SOURCE, check=False).returncode:
        raise BenchmarkError("the checker cannot be built")
    bank, rows = run(trial, rounds, backups), []
    for way in WAYS:
        codes = Counter(each.code for each in bank.transfers if each.way == way)
        unknown = [each.receipt for each in bank.transfers if each.way == way and is_unknown(each.code)]
        refused, made = codes.total() - codes[""] - len(unknown), sum(bool(bank.receipts[each]) for each in unknown)
        rows.append([way, codes[""], refused, len(unknown), made])
        trial.figures[way] = codes
        trial.expect(codes[""] >= ANSWERED_MIN, f"too few transfers by {way} to show anything")
    trial.table("Transfers", ("by", "answered", "refused", "unknown", "of these, made"), rows)
    trial.note(f"{len(bank.audits)} audits, {backups} of them of a restored backup; {len(bank.wrong)} wrong totals")
    trial.expect(len(bank.audits) >= ANSWERED_MIN, "too few audits to show anything")
    trial.expect_none(bank.wrong, "wrong totals")
    trial.expect_none(wrong_receipts(bank.transfers, bank.receipts), "wrong receipts")

    transfers = steps_of(bank.transfers, bank.receipts, time.monotonic_ns())
    trial.figures["history"] = history = [*transfers, *bank.audits]
    verdicts = [["as recorded", verdict_on(history)]]
    trial.expect(verdicts[0][1] == "Ok", "Porcupine does not accept the history")
    for fault, planted in with_planted_faults(transfers, bank.audits).items():
        verdicts.append([f"with {fault}", verdict := verdict_on(planted)])
        trial.expect(verdict == "Illegal", f"Porcupine does not find {fault}")
    trial.table(f"Porcupine, on {len(history):,} steps", ("history", "verdict"), verdicts, 2)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--rounds", type=int, default=2, help="of pauses and partitions (default: %(default)s)")
    parser.add_argument("--backups", type=int, default=2, help="each is restored (default: %(default)s)")
    parser.run(check)
