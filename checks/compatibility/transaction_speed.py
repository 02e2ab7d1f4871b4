"""Queues, locks and rate limits on real nodes, in database 0 and without hash tags.

    python -m checks.compatibility.transaction_speed [--other OTHER/src] [--only bullmq,lock] [--nodes 3] [--pairs 3] [--size 1.0]

A task queue has a worker at each of two nodes, and sends empty tasks to a third one. BullMQ sends on four connections,
and each of its workers takes four jobs at a time. The processor time is that of all nodes, and of the
kernel's worker threads. With `--other`, the two versions take turns, and a ratio is the median of the pairs.
"""

import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from statistics import median

from bench.pages import PYTHON
from bench.processor_time import Words, send, start
from harness import servers
from harness.clients import call
from harness.repetitions import alternating
from harness.servers import BenchmarkError, System
from harness.trials import Parser, Trial

from checks.compatibility import task_queues

TASKS, CALLS = 300, 3_000
LIMITER = """local most = KEYS[2] and redis.call('GET', KEYS[2]) or 100
local count = redis.call('INCR', KEYS[1])
if count == 1 then redis.call('EXPIRE', KEYS[1], 600) end
return count <= tonumber(most) and 1 or 0"""

Measured = tuple[float, float, float]  # a second; for each, milliseconds of the processor and messages between nodes


def messages_of(system: System) -> int:
    return sum(call(port, "INFO", "ringwise")["peer_messages_received"] for port in system.ports)


def measured(system: System, work: Callable[[], int]) -> Measured:
    workers, messages = servers.kernel_workers(), messages_of(system)
    began_s, before_s = time.monotonic(), system.cpu_seconds()
    count = work()
    took_s, used_s = time.monotonic() - began_s, system.cpu_seconds() - before_s
    used_s += (servers.kernel_workers() - workers).total() / 1e9
    return count / took_s, 1000 * used_s / count, (messages_of(system) - messages) / count


def queue(library: str, trial: Trial, system: System, size: float) -> Measured:
    """From the first task that has run, so without the start of the programs."""
    task_queues.install()
    tasks, nodes = round(size * TASKS), [task_queues.Server(port, list) for port in system.ports]
    run = task_queues.Run(trial, tasks, task_queues.NEVER_S, 0)
    for at in range(2):
        run.start(f"worker{at}", nodes[at], task_queues.WORKERS[library].format(number=at))
    run.start("first", nodes[2], f"{library}_app 1")
    run.wait_for(bool)
    sender = run.start("sender", nodes[2], f"{library}_app {tasks}", "SENDERS=4")
    run.wait_for(lambda counts: len(counts) > 1)

    def work() -> int:
        before = len(run.counts())
        if not run.wait_for(lambda counts: len(counts) == tasks) or before == tasks:
            raise BenchmarkError(f"{library} could not be measured:\n{sender.tail()}")
        return tasks - before

    return measured(system, work)


def calls(
    line: Callable[[int], Words], clients: int, nodes: int, _trial: Trial, system: System, size: float
) -> Measured:
    lines = [*map(line, range(round(size * CALLS)))]
    servers.ask(system.ports[0], "SET", "limit", "100")
    servers.ask(system.ports[0], "RPUSH", "list", *map(str, range(100)))
    return measured(system, lambda: send(system.ports[:nodes], lines, clients, 0).requests)


def push_or_pop(number: int) -> Words:
    return ("RPOP", "list") if number.bit_count() % 2 else ("LPUSH", "list", number)


ROWS: dict[str, tuple[str, Callable[[Trial, System, float], Measured]]] = {
    "bullmq": ("a BullMQ job", partial(queue, "bullmq")),
    "rq": ("an RQ job", partial(queue, "rq")),
    "celery": ("a Celery task", partial(queue, "celery")),
    "lock": ("SET NX, one client", partial(calls, lambda at: ("SET", f"lock:{at}", "me", "NX", "EX", 600), 1, 1)),
    "limiter": ("a rate limiter", partial(calls, lambda at: ("EVAL", LIMITER, 1, f"user:{at % 499}"), 30, 3)),
    "shared": (
        "one that reads a shared key",
        partial(calls, lambda at: ("EVAL", f"{LIMITER} -- shared", 2, f"user:{at % 499}", "limit"), 30, 3),
    ),
    "list_1": ("one list through one node", partial(calls, push_or_pop, 12, 1)),
    "list_3": ("one list through three nodes", partial(calls, push_or_pop, 12, 3)),
}


def row(trial: Trial, name: str, systems: Sequence[System], pairs: int, size: float) -> list[str]:
    (title, measure), runs = ROWS[name], {each.title: list[Measured]() for each in systems}
    for number, system in alternating(pairs, systems):
        servers.ask(system.ports[0], "FLUSHDB")
        with trial.part(f"{name}-{system.title}-{number}") as part:
            runs[system.title].append(measure(part, system, size))
    cells = [title]
    for some in runs.values():
        rates, times_ms, messages = zip(*some, strict=True)
        cells += f"{median(rates):,.0f}", f"{min(rates):,.0f}", f"{median(times_ms):.2f}"
        cells.append(f"{median(messages):.1f}" if any(messages) else "")
    if len(systems) > 1:
        ratios = [ours[1] / theirs[1] for ours, theirs in zip(*runs.values(), strict=True)]
        cells.append(f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")
    return cells


def compare(
    trial: Trial, other: Path | None, only: list[str], nodes: int, pairs: int, size: float, python: str
) -> None:
    sources = {"this": Path(__file__).parents[2] / "src", "other": other}
    systems = [start(trial, title, source, python, False, nodes) for title, source in sources.items() if source]
    headings = [text for each in systems for text in (f"{each.title}: a second", "worst", "processor ms", "messages")]
    rows = [row(trial, name, systems, pairs, size) for name in only]
    trial.table(f"{nodes} nodes", ["load", *headings, *["ratio of the times"] * bool(other)], rows)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--other", type=Path, help="the folder src of another version")
    parser.add_some_of("--only", ROWS)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--pairs", type=int, default=3)
    parser.add_argument("--size", type=float, default=1.0, help=f"1 is {TASKS} tasks, or {CALLS} calls")
    parser.add_argument("--python", default=PYTHON)
    parser.run(compare)
