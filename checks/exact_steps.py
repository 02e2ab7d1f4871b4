"""Banks, a lock and a queue on five nodes, one of them 10 ms away, through pauses, partitions, a kill of all, a join and a leave.

    python -m checks.exact_steps [--rounds 3] [--logs DIRECTORY]

The clients (checks/exact_load.py) use a grouped bucket, hash tags, and keys of any groups, at `strong`. Each request goes to any
node, also to one that is cut off. A round pauses each node, and has three partitions.
It needs user namespaces (harness/network.py).

Ends with 1 if a read shows a wrong total, two transfers get one number, a lock has two holders, or a job is lost, left, or given
to two workers.
"""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import cache, partial

import redis
from harness import report, servers
from harness.clients import client_of
from harness.hosts import PATIENCE_S, PORT, Cluster
from harness.ledger import is_unknown
from harness.network import address_of
from harness.trials import Parser, Trial

from checks.exact_load import WAYS, Bank, Load, Lock, Queue, ScatteredBank

GROUPED = 1  # the number of that bucket
AWAY_MS = 10.0
PAUSE_S, CUT_S, CALM_S = 2.6, 3.0, 0.8
TIMEOUT_S = 4.0  # of a client, which waits for the end of a pause
REQUEST_PAUSE_S = 0.1  # at most, between two requests of a client
ANSWERED_MIN = 20  # requests of each load


class Balancer:
    """Chooses the node of each request. Before a fault, its node gets half of them, so that the fault hits steps."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.busy = self.paused = 0

    def connect(self, bucket: int) -> redis.Redis:
        nodes = [node for node in self._cluster.serving if node != self.paused] or [1]
        return _client(self.busy if self.busy and random.random() < 0.5 else random.choice(nodes), bucket)


@cache
def _client(node: int, bucket: int) -> redis.Redis:
    def at_strong(connection: redis.Connection) -> None:
        connection.on_connect()
        connection.send_command("RW.CONSISTENCY", "strong")
        connection.read_response()

    return client_of(PORT, TIMEOUT_S, host=address_of(node), db=bucket, redis_connect_func=at_strong)


def loads_of(connect: Callable[[int], redis.Redis]) -> list[Load]:
    grouped, tagged = partial(connect, GROUPED), partial(connect, 0)
    banks = [Bank(f"bank by {way}, grouped bucket", grouped, way, way) for way in WAYS]
    banks += [Bank(f"bank by {way}, hash tag", tagged, f"{{{way}}}", way) for way in WAYS]
    banks += [
        ScatteredBank(f"bank by {way}, across groups", tagged, f"across:{way}", way) for way in ("script", "WATCH")
    ]
    for bank in banks:
        servers.until(bank.open, f"the {bank.title} is open")
    return [*banks, Lock("lock", grouped), Queue("queue", grouped)]


def owners_of(cluster: Cluster, bucket: int, key: str) -> list[int]:
    with client_of(PORT, host=address_of(cluster.serving[0]), db=bucket) as client:
        return [int(owner["node"][1:]) for owner in client.execute_command("RW.EXPLAIN", key)["owners"]]


def disturb(cluster: Cluster, balancer: Balancer, busy_owners: Callable[[], list[int]], rounds: int) -> None:
    """`busy_owners` tells those of a busy group. The first one is away, so its steps take longest, and it is paused most."""
    owners = busy_owners()

    def begin(title: str, busy: int = 0) -> None:
        balancer.busy, balancer.paused = busy, 0
        time.sleep(CALM_S)
        report.say(title)
        balancer.busy = 0

    for number in range(rounds):
        for node in [*cluster.serving, *owners[:1] * 2]:
            begin(f"pause n{node}", node)
            balancer.paused = node  # or soon all clients would wait for it
            with cluster.paused(node):
                time.sleep(PAUSE_S)
        for side in (owners[:1], [owners[1 + number % 2]], random.sample(cluster.serving, 2)):
            begin(f"cut off {side}", side[0])
            cluster.network.cut(side)
            time.sleep(CUT_S)
            cluster.network.heal()
            cluster.wait_for_links()
    begin("kill all")
    cluster.kill(*range(1, cluster.nodes + 1))
    cluster.start(*range(1, cluster.nodes + 1))
    cluster.wait_for_links()
    begin(f"n{cluster.newcomer} joins")
    cluster.start(cluster.newcomer)
    cluster.wait_for_links()
    cluster.wait_for_moves()
    leaver = next(node for node in busy_owners() if node not in (owners[0], cluster.newcomer))
    begin(f"n{leaver} leaves")
    cluster.ask(owners[0], "RW.MEMBERS", "LEAVE", f"n{leaver}")
    cluster.wait_for_leave(leaver)


@contextmanager
def running(loads: list[Load]) -> Iterator[None]:
    """Each role has a thread meanwhile."""
    roles, over = [role for load in loads for role in load.roles], threading.Event()

    def repeat(role: Callable[[], None]) -> None:
        while not over.wait(random.uniform(0, REQUEST_PAUSE_S)):
            role()

    with ThreadPoolExecutor(len(roles)) as pool:
        clients = pool.map(repeat, roles)
        try:
            yield
        finally:
            over.set()
        list(clients)  # raises what they have raised


def finishes(load: Load) -> bool:
    return not load.send(lambda _client: load.finish())[1]


def check(trial: Trial, rounds: int) -> None:
    cluster = Cluster(trial)
    cluster.form()
    cluster.ask(1, "RW.BUCKET", "SET", str(GROUPED), "GROUPED", "yes")
    cluster.wait_for_moves()
    balancer = Balancer(cluster)
    busy_owners, loads = partial(owners_of, cluster, GROUPED, "lock"), loads_of(balancer.connect)
    cluster.network.move_away(busy_owners()[0], AWAY_MS)
    with running(loads):
        disturb(cluster, balancer, busy_owners, rounds)
    cluster.wait_for_hints()
    cluster.repair()  # a part of a step that no read has met could still come back
    rows = []
    for load in loads:
        servers.until(partial(finishes, load), f"the {load.title} can be read", PATIENCE_S)
        counts = Counter(
            "answered" if not code else "unknown" if is_unknown(code) else "refused" for code in load.outcomes
        )
        rows.append([load.title, counts["answered"], counts["refused"], counts["unknown"], len(load.wrong)])
        trial.figures[load.title] = {"errors": Counter(filter(None, load.outcomes)), "wrong": load.wrong, **counts}
        trial.expect_none(load.wrong, f"wrong results of the {load.title}")
        trial.expect(counts["answered"] >= ANSWERED_MIN, f"too few requests of the {load.title} to show anything")
    trial.table("Requests", ("", "answered", "refused", "unknown", "wrong"), rows)
    trial.expect_clean_logs()


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="of pauses and partitions (default: %(default)s)")
    parser.run(check)
