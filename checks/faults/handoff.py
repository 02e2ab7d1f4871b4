"""What a node that was away gets by hint, and what happens where there is no room for hints (R2, R4). Real processes.

    .venv/bin/python -m checks.faults.handoff [--keys 100000] [--value 100] [--json FILE]

    away   three nodes. n3 falls silent (SIGSTOP) while keys are written, is killed, and started when all are written
    full   five nodes with room for few hints. Two are killed, keys are written, the two are started; anti-entropy brings the rest

Ends with 1 where an owner lacks an acknowledged key, where anti-entropy had to help in `away`, or nothing was refused in `full`.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Sequence

from harness.clients import call, client_of, differing, total
from harness.dev_cluster import DevCluster
from harness.ledger import Ledger, code_of
from harness.servers import until
from harness.trials import Parser, Trial

BATCH = 500
WAIT_S = 120.0
HINTS_MAX_FULL = 1_000
SAMPLE = 2_000

Figures = dict[str, float]


def write(ledger: Ledger, port: int, numbers: range, value: str) -> Counter[str]:
    """One pipeline. Returns the number of replies by the code of their error; "" for none."""
    values, began_s, codes = {f"key:{n}": f"key:{n} {value}" for n in numbers}, time.monotonic(), Counter[str]()
    with client_of(port) as client:
        pipeline = client.pipeline(transaction=False)
        for key, text in values.items():
            pipeline.set(key, text)
        for key, reply in zip(values, pipeline.execute(raise_on_error=False), strict=True):
            code = "" if reply is True else code_of(reply)
            ledger.key(key).note(values[key], began_s, code)
            codes[code] += 1
    return codes


def wait_for_handoff(ports: Sequence[int]) -> float:
    return until(lambda: total(ports, "hints_waiting") == 0, "all hints handed over", WAIT_S)


def away(trial: Trial, batches: list[range], value: str) -> Figures:
    cluster, ledger, codes = DevCluster.of(trial), Ledger(), Counter[str]()
    ports, healthy = cluster.system.ports, cluster.system.ports[:2]
    for number, batch in enumerate(batches):
        if number == 1:
            cluster.pause(3)  # nobody knows yet
        if number == len(batches) // 2:
            cluster.kill(3)
        codes += write(ledger, healthy[number % 2], batch, value)
    waiting = total(healthy, "hints_waiting")
    cluster.start_again(3)
    seconds = wait_for_handoff(healthy)
    with client_of(ports[2]) as client:
        lacking = ledger.lost(client, level="r=1")
    repaired = total(ports, "repair_sent", "repair_received")
    trial.expect(codes.keys() == {""}, f"clients got errors: {codes}")
    trial.expect_none(lacking.values(), "keys are lacking at n3")
    trial.expect(not repaired, "anti-entropy had to help")
    return {
        "keys": codes.total(),
        "client errors": codes.total() - codes[""],
        "hints when it came back": waiting,
        "handed over": total(healthy, "hints_handed_over"),
        "sent again": total(healthy, "hints_sent_again"),
        "MB sent": round(total(healthy, "hints_bytes") / 1e6, 1),
        "seconds": round(seconds, 1),
        "lacking at n3": len(lacking),
        "by anti-entropy": repaired,
    }


def full(trial: Trial, batches: list[range], value: str) -> Figures:
    cluster, ledger, codes = (
        DevCluster.of(trial, "--hints-max", str(HINTS_MAX_FULL), nodes=5),
        Ledger(),
        Counter[str](),
    )
    ports, healthy = cluster.system.ports, cluster.system.ports[:3]
    cluster.kill(4, 5)
    for number, batch in enumerate(batches):
        codes += write(ledger, healthy[number % 3], batch, value)
    fallback_counted = total(healthy, "stand_in_writes")
    cluster.start_again(4, 5)
    seconds = wait_for_handoff(healthy)
    for port in ports:
        call(port, "RW.REPAIR")
    acknowledged = [key for key, note in ledger.keys.items() if note.acknowledged]
    sample = acknowledged[:: max(1, len(acknowledged) // SAMPLE)]
    with client_of(ports[4]) as client:
        pages = [sample[start : start + 50] for start in range(0, len(sample), 50)]
        seconds += until(lambda: not any(differing(client, page) for page in pages), "the copies are equal", WAIT_S)
        wrong = ledger.lost(client, level="all")
    lost = len(wrong.keys() & acknowledged)
    trial.expect_none(wrong.values(), "keys contradict their reply")
    trial.expect(codes["NOQUORUM"], "no write was refused")
    trial.expect(fallback_counted, "no fallback node has counted")
    return {
        "keys": codes.total(),
        "room for hints a node": HINTS_MAX_FULL,
        "acknowledged": codes[""],
        "with a stand-in": fallback_counted,
        "refused": codes["NOQUORUM"],
        "unknown": codes.total() - codes[""] - codes["NOQUORUM"],
        "handed over": total(healthy, "hints_handed_over"),
        "hints dropped": total(healthy, "hints_dropped"),
        "by anti-entropy": total(ports, "repair_sent", "repair_received"),
        "seconds until equal": round(seconds, 1),
        "acknowledged and lost": lost,
        "refused and there": len(wrong) - lost,
    }


def check(trial: Trial, keys: int, value: int) -> None:
    batches = [range(start, min(start + BATCH, keys)) for start in range(0, keys, BATCH)]
    for scene in (away, full):
        with trial.part(scene.__name__) as part:
            figures = trial.figures[scene.__name__] = scene(part, batches, "v" * value)
        trial.table(scene.__name__, ("what", ""), list(figures.items()))


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--keys", type=int, default=100_000)
    parser.add_argument("--value", type=int, default=100, help="bytes")
    parser.run(check)
