"""Workers at five nodes with default settings, while one owner of their queues is cut off or killed (R2, R19).

    python -m checks.consistency.jobs [--cuts 30] [--kills 30] [--kills-with-events 6]

Each kind of pop (checks/workloads/jobs.py) has a queue in an ordinary bucket and in a grouped one. It is sent alone, in scripts
and in pipelines. INCR and WATCH give out numbers. Afterwards, three nodes with subscribers to `expired` are killed in turn.
The check needs user namespaces (harness/network.py).

Ends with 1 if a job or a number is given twice, or if a worker loses a job although its node lives and stays connected.
So it does if a client of a surviving one of the three nodes gets an error.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache, partial
from itertools import count, product

import redis
from harness import report
from harness.clients import client_of
from harness.hosts import PORT, Cluster
from harness.load import Load
from harness.network import address_of
from harness.trials import Parser, Trial

from checks.consistency.bank_faults import owners_of
from checks.workloads.jobs import KINDS, WAYS, Jobs, Source, Take, replies_to

GROUPED = 1  # the number of that bucket
CUT_S = 2.0, 3.0
HEAL_PAUSE_S = 0.3  # between two links
PAUSE_S_MAX = 3.0  # between two requests of a worker
LEAD_S = 0.02, 0.2  # from a burst of requests to its fault
UPDATES = (
    *("INCR @n", "SET @s v PX 200", "HSET @h f v", "PEXPIRE @h 200", "RPUSH @l x", "LPOP @l", "GET @n", "DEL @s"),
    *("SET @lock v NX PX 200", "MSET @a 1 @b 2", "DEL @a @b", "SADD @set x", "XADD @x MAXLEN 5 * f v"),
)


@cache
def _client(bucket: int, node: int) -> redis.Redis:
    return client_of(PORT, host=address_of(node), db=bucket)


class Faults:
    """The load is light. So that a fault still hits requests, all clients send one just before it."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._burst = cluster, threading.Condition()
        self._periods: list[tuple[int, float, float]] = []  # in which a node was away

    def pace(self, request: Callable[..., None], *arguments: object) -> None:
        with self._burst:
            self._burst.wait(random.uniform(0, PAUSE_S_MAX))
        request(*arguments)

    def cut(self, node: int) -> None:
        with self._hitting(node, "cut off"):
            self._cluster.network.cut([node])
            time.sleep(random.uniform(*CUT_S))
            self._cluster.network.heal(HEAL_PAUSE_S)

    def kill(self, node: int) -> None:
        with self._hitting(node, "kill"):
            self._cluster.kill(node)
            self._cluster.start(node)

    def was_away(self, node: int, began_s: float, ended_s: float) -> bool:
        return any(node == each and began_s < until_s and from_s < ended_s for each, from_s, until_s in self._periods)

    @contextmanager
    def _hitting(self, node: int, title: str) -> Iterator[None]:
        report.say(f"{time.monotonic():.2f} s: {title} n{node}")
        with self._burst:
            self._burst.notify_all()
        time.sleep(random.uniform(*LEAD_S))
        from_s = time.monotonic()
        yield
        self._cluster.wait_for_links()
        self._periods.append((node, from_s, time.monotonic()))


def _form(cluster: Cluster) -> None:
    cluster.form()
    cluster.ask(1, "RW.BUCKET", "SET", str(GROUPED), "GROUPED", "yes")
    cluster.wait_for_moves()


def check_queues(trial: Trial, cluster: Cluster, cuts: int, kills: int) -> None:
    """All keys have the same first owner, which gets what other nodes forward. Two faults in three hit that one."""
    _form(cluster)
    faults, (first, *others) = Faults(cluster), owners_of(cluster, GROUPED, "any")
    keys = (key for key in map("key{}".format, count()) if owners_of(cluster, 0, key)[0] == first)
    sources = [
        make(kind + ", grouped" * bucket, key, partial(_client, bucket))
        for (kind, make), key in zip(KINDS.items(), keys, strict=False)
        for bucket in (0, GROUPED)
    ]

    def work(source: Source, node: int) -> None:
        source.take(node, random.choice(WAYS))

    def refill(jobs: Jobs) -> None:
        jobs.refill(random.choice(cluster.serving))

    queues = [each for each in sources if isinstance(each, Jobs)]
    for jobs in queues:
        refill(jobs)
    workers = [partial(faults.pace, work, *each) for each in product(sources, cluster.serving)]
    with Load([*workers, *(partial(refill, jobs) for jobs in queues)], rate=5):
        for number, fault in enumerate([faults.cut] * cuts + [faults.kill] * kills):
            fault(random.choice(others) if number % 3 == 2 else first)
    cluster.wait_for_hints()
    headings = "", "given", "twice", "refused", "unknown elsewhere", "unknown at the failing node", "missing"
    trial.table(f"{cuts} cuts and {kills} kills", headings, [judge(trial, each, faults) for each in sources])


def judge(trial: Trial, source: Source, faults: Faults) -> list[object]:
    """Returns its row. Only a pop with an unknown outcome at the failing node accounts for a missing job."""
    missing = source.drain() if isinstance(source, Jobs) else set()
    title, given = source.title, source.given()
    twice = [f"{got} to {' and '.join(map(str, takes))}" for got, takes in given.items() if len(takes) > 1]
    unknown: list[Take] = [each for each in source.takes if each.is_unknown]
    elsewhere = [str(each) for each in unknown if not faults.was_away(each.node, each.began_s, each.ended_s)]
    refusals = [str(each) for each in source.takes if each.error and not each.is_unknown]
    excused = len(unknown) - len(elsewhere)
    trial.expect(given, f"{title} has given out nothing")
    trial.expect_none(twice, f"given twice by {title}")
    trial.expect(len(missing) <= excused, f"{title} has lost jobs: {sorted(missing)}")
    if isinstance(source, Jobs):
        trial.expect_none(elsewhere, f"unknown outcomes of {title} at nodes without a fault")
    trial.figures[title] = {"given": len(given), "twice": twice, "unknown elsewhere": elsewhere, "refused": refusals}
    return [title, len(given), len(twice), len(refusals), len(elsewhere), excused, len(missing)]


def check_events(trial: Trial, cluster: Cluster, kills: int) -> None:
    """While a bucket has key events, even owners forward their updates to the first one (R13)."""
    cluster.erase()
    cluster.nodes = 3
    _form(cluster)
    cluster.ask(1, "CONFIG", "SET", "notify-keyspace-events", "Ex")
    faults, outcomes = Faults(cluster), []

    def update(bucket: int, node: int, prefix: str) -> None:
        began_s, lines = time.monotonic(), [line.replace("@", prefix) for line in random.choices(UPDATES, k=20)]
        replies = replies_to(_client(bucket, node), [line.split() for line in lines])
        outcomes.extend(((node, began_s, time.monotonic()), *each) for each in zip(lines, replies, strict=True))

    clients = product((0, GROUPED), cluster.serving, ("a", "b", "{c}", "{d}"))
    with Load(partial(faults.pace, update, *each) for each in clients), ExitStack() as subscribers:
        for number in range(kills):
            subscriber = subscribers.enter_context(_client(0, (number + 1) % 3 + 1).pubsub())
            subscriber.psubscribe("__keyevent@*__:expired")
            heard = [subscriber.get_message(timeout=10 * PAUSE_S_MAX) for _ in ("confirmation", "event")]
            trial.expect(all(heard), "a subscriber hears of no expiry")
            faults.kill(number % 3 + 1)
    replies = [(line, reply) for period, line, reply in outcomes if not faults.was_away(*period)]
    errors = [f"{line}: {reply}" for line, reply in replies if isinstance(reply, Exception)]
    trial.note(f"{kills} kills with key events: {len(replies):,} commands at the survivors, {len(errors)} errors")
    trial.expect_none(errors, "errors at the survivors")
    trial.figures["events"] = {"commands": len(replies), "errors": errors}


def check(trial: Trial, cuts: int, kills: int, kills_with_events: int) -> None:
    cluster = Cluster(trial)
    if cuts or kills:
        check_queues(trial, cluster, cuts, kills)
    if kills_with_events:
        check_events(trial, cluster, kills_with_events)
    trial.expect_clean_logs()


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--cuts", type=int, default=30, help="default: %(default)s")
    parser.add_argument("--kills", type=int, default=30, help="default: %(default)s")
    parser.add_argument("--kills-with-events", type=int, default=6, help="among three nodes (default: %(default)s)")
    parser.run(check)
