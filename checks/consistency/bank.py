"""Banks, a lock and a queue on real nodes, one of them 10 ms away, through the faults of bank_faults.py (R12, R17).

    python -m checks.consistency.bank [--nodes 7] [--rounds 2] [--backups 2] [--only across,lock] [--logs DIRECTORY]

The accounts of a bank (checks/workloads/bank.py) are each a group of their own, or have one hash tag, or are in a grouped bucket.
After the faults, backups are made under the same load, and each is restored into a new cluster. What that cluster shows counts as
an audit at some moment of its backup. The check needs `go`, and user namespaces (harness/network.py).

Ends with 1 if a total or a receipt is wrong, if Porcupine does not accept a history, or if it accepts one with a planted fault.
So it does if a lock has two holders, or if a job is lost, left, or given to two workers.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import combinations
from pathlib import Path

import redis
from harness import report, servers
from harness.hosts import PATIENCE_S, PORT, Cluster
from harness.ledger import is_unknown
from harness.load import Load
from harness.network import address_of
from harness.trials import Parser, Trial

from checks.consistency.bank_faults import CALM_S, Balancer, disturb, owners_of
from checks.durability import backup
from checks.workloads.bank import Bank, build_checker
from checks.workloads.lock_and_queue import Lock, Queue
from checks.workloads.workload import Workload

NODES = 7  # so two groups can have no owner in common
GROUPED = 1  # the number of that bucket
AWAY_MS = 10.0
REQUEST_PAUSE_S = 0.05
ANSWERED_MIN = 20  # requests of each kind
WORKLOADS = "across", "tagged", "tagged-sets", "grouped", "grouped-sets", "lock", "queue"


def workloads_of(connect: Callable[[int], redis.Redis]) -> list[Workload]:
    grouped, plain = partial(connect, GROUPED), partial(connect, 0)
    return [
        Bank("across", plain, "account", "script", "WATCH", is_one_group=False),
        Bank("tagged", plain, "{bank}", "script", "WATCH"),
        Bank("tagged-sets", plain, "{sets}", "SETs"),
        Bank("grouped", grouped, "account", "script", "WATCH"),
        Bank("grouped-sets", grouped, "sets", "SETs"),
        Lock("lock", grouped),
        Queue("queue", grouped),
    ]


def _backups(action: str, directory: Path, node: int) -> None:
    report.say(f"{action} {directory.name}")
    backup.command(action, str(directory), "--host", address_of(node), "--port", str(PORT))


def _patiently(workload: Workload, request: Callable[[redis.Redis], object]) -> None:
    servers.until(lambda: not workload.send(request)[1], f"{workload.title} can be read", PATIENCE_S)


def _answered(bank: Bank) -> Counter[str]:
    return Counter(each.way for each in bank.transfers if not each.code) + Counter(audits=len(bank.audits))


def _wait_for_answers(bank: Bank) -> None:
    def are_enough() -> bool:
        answered = _answered(bank)
        return all(answered[kind] >= ANSWERED_MIN for kind in (*bank.ways, "audits"))

    try:
        servers.until(are_enough, f"the bank {bank.title} has answers of each kind", PATIENCE_S)
    finally:
        report.say(f"{bank.title}: {dict(_answered(bank))}, errors {dict(Counter(filter(None, bank.outcomes)))}")


def run(trial: Trial, nodes: int, rounds: int, backups: int, only: list[str]) -> list[Workload]:
    cluster = Cluster(trial, nodes)
    cluster.form()
    cluster.ask(1, "RW.BUCKET", "SET", str(GROUPED), "GROUPED", "yes")
    cluster.wait_for_moves()
    balancer, saved = Balancer(cluster), {}
    workloads = [each for each in workloads_of(balancer.connect) if each.title in only]
    banks = [each for each in workloads if isinstance(each, Bank)]
    for bank in banks:
        servers.until(bank.open, f"the bank {bank.title} is open")
        if bank.title == "across" and nodes >= NODES:
            pairs = combinations([set(owners_of(cluster, 0, key)) for key in bank.keys], 2)
            trial.expect(any(one.isdisjoint(other) for one, other in pairs), "all accounts share owners")
    busy_owners = partial(owners_of, cluster, *((0, banks[0].keys[0]) if only == ["across"] else (GROUPED, "lock")))
    cluster.network.move_away(busy_owners()[0], AWAY_MS)
    with Load([role for each in workloads for role in each.roles], pause_s=REQUEST_PAUSE_S):
        disturb(cluster, balancer, busy_owners, rounds)
        balancer.timeout_s = PATIENCE_S  # on a slow machine, audits that were given up would hold back the next ones
        for bank in banks:
            _wait_for_answers(bank)
        for directory in (trial.directory / f"backup{number}" for number in range(backups)):
            began_ns = time.monotonic_ns()
            _backups("backup", directory, cluster.serving[0])
            saved[directory] = began_ns, time.monotonic_ns()
            time.sleep(CALM_S)
    cluster.wait_for_hints()
    cluster.repair()  # a part of a step that no read has met could still come back
    for workload in workloads:
        _patiently(workload, lambda _client, workload=workload: workload.finish())
    for directory, period in saved.items():
        cluster.erase()
        cluster.form()
        _backups("restore", directory, 1)
        for bank in banks:
            _patiently(bank, bank.balances_in)
            bank.note_audit(*period, bank.balances_in(bank.connect()))
    trial.expect_clean_logs()
    return workloads


def judge(trial: Trial, bank: Bank) -> list[list[object]]:
    """Returns the rows of Porcupine's verdicts."""
    trial.figures[f"history of {bank.title}"] = {
        "transfers": bank.transfers,
        "receipts": bank.receipts,
        "audits": bank.audits,
    }
    return [[bank.title, *each, _answered(bank).total()] for each in bank.judge().items()]


def check(trial: Trial, nodes: int, rounds: int, backups: int, only: list[str]) -> None:
    if nodes < 3:
        raise servers.BenchmarkError("--nodes must be at least 3")
    build_checker()  # before this process leaves the machine's network
    rows, verdicts = [], []
    for each in run(trial, nodes, rounds, backups, only):
        verdicts += judge(trial, each) if isinstance(each, Bank) else []
        counts = Counter(
            "answered" if not code else "unknown" if is_unknown(code) else "refused" for code in each.outcomes
        )
        rows.append([each.title, counts["answered"], counts["refused"], counts["unknown"], len(each.wrong)])
        trial.figures[each.title] = {"errors": Counter(filter(None, each.outcomes)), "wrong": each.wrong, **counts}
        trial.expect_none(each.wrong, f"wrong results of {each.title}")
        trial.expect(counts["answered"] >= ANSWERED_MIN, f"too few requests of {each.title} to show anything")
    trial.table("Requests", ("", "answered", "refused", "unknown", "wrong"), rows)
    trial.table("Porcupine", ("bank", "history", "verdict", "answered steps"), verdicts, 3)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--nodes", type=int, default=NODES, help="default: %(default)s")
    parser.add_argument("--rounds", type=int, default=2, help="of pauses and partitions (default: %(default)s)")
    parser.add_argument("--backups", type=int, default=2, help="each is restored (default: %(default)s)")
    parser.add_some_of("--only", WORKLOADS)
    parser.run(check)
