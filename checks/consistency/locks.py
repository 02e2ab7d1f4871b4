"""Many clients on one lock while nodes are killed and paused: who has it, and what a fenced resource accepts.

    python -m checks.consistency.locks [--clients 50] [--seconds 30] [--json FILE]

Each client takes the lock through its own node (`Client.lock`), writes to a resource with its fencing token, and gives the lock
back. One in twenty stands still for longer than the lock lasts, and writes too late. The resource refuses a smaller token than it
has seen.

Ends with 1 if it accepts a write of an earlier holder after that of a later one, or if two clients have the lock together.
"""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from dataclasses import asdict, dataclass, field
from functools import partial
from itertools import pairwise

from harness.dev_cluster import DevCluster
from harness.load import Load
from harness.trials import Parser, Trial

from ringwise import Client
from ringwise.client import RingwiseError

TTL_S = 2.0
LATE_SHARE = 0.05  # of the holders
PAUSE_S = 0.05  # between two tries
FAULT_EVERY_S = 4.0
FAULT_S = 1.5  # until a killed node is started, or a paused one goes on


@dataclass(frozen=True)
class Holder:
    """One time that a client had the lock. Seconds of one clock."""

    client: int
    token: int
    asked_s: float  # when the request that got the lock was sent
    taken_s: float
    until_s: float  # when it was given back or ended, whichever came first
    late: bool = False  # the lock had ended before the write


@dataclass
class Result:
    holders: int = 0
    late_writes: int = 0
    refused_writes: int = 0
    faults: list[str] = field(default_factory=list)
    errors: dict[str, int] = field(default_factory=dict)
    out_of_order: list[str] = field(default_factory=list)
    together: list[str] = field(default_factory=list)


class Resource:
    """Something outside the cluster that checks tokens."""

    def __init__(self) -> None:
        self.accepted: list[int] = []
        self.refused = 0
        self._mutex = threading.Lock()

    def write(self, token: int) -> None:
        with self._mutex:
            if self.accepted and token < self.accepted[-1]:
                self.refused += 1
            else:
                self.accepted.append(token)


class Contest:
    def __init__(self, ports: list[int], clients: int) -> None:
        self.result = Result()
        self.resource = Resource()
        self.holders: list[Holder] = []
        self._errors = Counter[str]()
        addresses = [f"127.0.0.1:{port}" for port in ports]
        firsts = [number % len(ports) for number in range(clients)]
        self._clients = [Client(addresses[first:] + addresses[:first]) for first in firsts]
        self._load = Load([partial(self._try, *each) for each in enumerate(self._clients)], pause_s=PAUSE_S)

    def stop(self) -> Result:
        self._load.stop()
        for client in self._clients:
            client.close()
        result = self.result
        result.holders, result.refused_writes = len(self.holders), self.resource.refused
        result.late_writes = sum(holder.late for holder in self.holders)
        result.errors = dict(self._errors)
        judge(result, self.holders, self.resource.accepted)
        return result

    def _try(self, number: int, kv: Client) -> None:
        try:
            self._hold(kv, number, late=random.random() < LATE_SHARE)
        except RingwiseError as error:
            self._errors[type(error).__name__] += 1

    def _hold(self, kv: Client, number: int, *, late: bool) -> None:
        lock, asked_s = kv.lock("bench:lock", ttl=TTL_S, wait=0), time.monotonic()
        if not lock.acquire():
            return
        taken_s = time.monotonic()
        if late:
            time.sleep(1.5 * TTL_S)
        self.resource.write(lock.token)
        until_s = min(time.monotonic(), asked_s + TTL_S)
        self.holders.append(Holder(number, lock.token, asked_s, taken_s, until_s, late))
        lock.release()


def judge(result: Result, holders: list[Holder], accepted: list[int]) -> None:
    """Looks for what must not be. `accepted`: the tokens of the writes that the resource has accepted, in their order."""
    by_token = {holder.token: holder for holder in holders}
    latest: Holder | None = None
    for holder in [by_token[token] for token in accepted]:
        if latest is not None and holder.taken_s < latest.asked_s:
            result.out_of_order.append(f"{holder} after {latest}")
        if latest is None or holder.asked_s > latest.asked_s:
            latest = holder
    for before, after in pairwise(sorted(holders, key=lambda each: each.taken_s)):
        if after.taken_s < before.until_s:
            result.together.append(f"{before} and {after}")


def disturb(contest: Contest, cluster: DevCluster, seconds: float) -> None:
    """Kills and pauses one node after another: at least once each, however long a start takes."""
    ended_s, number = time.monotonic() + seconds, 0
    while time.monotonic() < ended_s or number < 2:
        time.sleep(min(FAULT_EVERY_S - FAULT_S, max(0.0, ended_s - time.monotonic())))
        node, kills = number % len(cluster.ports) + 1, number % 2 == 0
        (cluster.kill if kills else cluster.pause)(node)
        contest.result.faults.append(f"{'kill' if kills else 'pause'} n{node}")
        time.sleep(FAULT_S)
        if kills:
            cluster.start_again(node)
        else:
            cluster.resume()
        number += 1


def check(trial: Trial, clients: int, seconds: float) -> None:
    cluster = DevCluster.of(trial)
    contest = Contest(cluster.system.ports, clients)
    try:
        disturb(contest, cluster, seconds)
    finally:
        result = contest.stop()
    headings = "clients", "times held", "too late to write", "refused by the resource"
    trial.table("One lock", headings, [[clients, result.holders, result.late_writes, result.refused_writes]], 0)
    trial.note(f"faults: {', '.join(result.faults)}; errors: {result.errors}")
    trial.expect(result.holders, "nobody got the lock")
    trial.expect_none(result.out_of_order, "writes were accepted out of order")
    trial.expect_none(result.together, "times two clients held the lock together")
    trial.figures = asdict(result)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--clients", type=int, default=50)
    parser.add_argument("--seconds", type=float, default=30.0)
    parser.run(check)
