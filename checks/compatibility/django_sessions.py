"""Django's sessions on five nodes, through partitions, kills, a join and a leave: no change is lost, and no session is back.

    python -m checks.compatibility.django_sessions [--sessions 3000] [--seed N] [--logs DIRECTORY]

Each node is a `ringwise serve` with default settings, on a host of its own (harness/network.py). Each fault has its own sessions,
so that later writes do not hide a loss. A few sessions go on into the next fault. Every request picks its nodes at random.

    each fault:  most sessions log in ─▶ fault ─ log in, change, log out ─▶ fault ends ─ the last requests ─▶ all nodes are up

In the end, every node must show the last acknowledged write of each session, or a later one whose outcome is unknown. The run
also fails if too few writes were acknowledged during a fault. Stale reads are counted, but are no failure: at `quorum`, both
sides of a partition answer.
"""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

from harness import report, servers
from harness.hosts import NEWCOMER, PATIENCE_S, PORT, Cluster
from harness.network import address_of
from harness.trials import Parser, Trial

from checks.compatibility import django_site
from checks.compatibility.django_site import ACKNOWLEDGED, REFUSED, STALE, UNKNOWN, Session

BROWSERS = 64  # at a time
ACKNOWLEDGED_MIN = 0.02  # of a fault's sessions: so many changes, and so many logouts, while the fault lasts
READ_AT_ONCE = 100
HISTORIES_MAX = 10
WRITES = ("SET NX", "SET", "DEL")
HEADINGS = ("fault", "s", "created", "changed", "logged out", REFUSED, UNKNOWN, "stale reads")


@dataclass
class Fault:
    title: str
    seconds: float  # over which its visits are spread
    begin: Callable[[], object]
    end: Callable[[], object]
    began_s: float = 0.0
    ended_s: float = 0.0


def faults_of(cluster: Cluster) -> list[Fault]:
    """The first cut lasts until the links break. The second ends while they stand, so delayed frames arrive."""
    cut, heal = cluster.network.cut, cluster.network.heal
    return [
        Fault("cut 1 2 5 | 3 4", 18, lambda: cut({3, 4}), heal),
        Fault("kill 1 2 3", 7, lambda: cluster.kill(1, 2, 3), lambda: cluster.start(1, 2, 3)),
        Fault("cut 1 2 3 | 4 5", 8, lambda: cut({4, 5}), heal),
        Fault("6 joins", 4, lambda: cluster.start(NEWCOMER), cluster.wait_for_moves),
        Fault("kill 4 6", 6, lambda: cluster.kill(4, 6), lambda: cluster.start(4, 6)),
        Fault("2 leaves", 4, lambda: cluster.ask(1, "RW.MEMBERS", "LEAVE", "n2"), lambda: cluster.wait_for_leave(2)),
    ]


class Browsers:
    def __init__(self, cluster: Cluster, pool: ThreadPoolExecutor, seed: int) -> None:
        self._cluster, self._pool, self._chance = cluster, pool, random.Random(seed)
        self._browsers = threading.Semaphore(BROWSERS)

    def run(self, fault: Fault, new: list[Session], earlier: list[Session]) -> None:
        self._log_in(new[len(new) // 5 :])
        alive = [session for session in earlier if session.ledger.acknowledged]
        visitors = new + self._chance.sample(alive, len(alive) // 5)
        self._chance.shuffle(visitors)
        first, last, pause_s = len(visitors) // 20, len(visitors) * 17 // 20, fault.seconds / len(visitors)
        visits = self._send(visitors[:first], pause_s)
        fault.begin()
        fault.began_s = time.monotonic()
        visits += self._send(visitors[first:last], pause_s)
        fault.ended_s = time.monotonic()
        fault.end()
        for visit in visits + self._send(visitors[last:], pause_s):
            visit.result()
        self._cluster.wait_for_links()
        self._log_in(new)

    def _log_in(self, sessions: list[Session]) -> None:
        def attempt() -> bool:
            waiting = [session for session in sessions if not session.cookie]
            list(self._pool.map(lambda session: self._request(session, django_site.log_in), waiting))
            return not waiting

        servers.until(attempt, "all sessions are created", PATIENCE_S)

    def _send(self, sessions: list[Session], pause_s: float) -> list[Future[None]]:
        visits = []
        for session in sessions:
            self._browsers.acquire()
            visits.append(self._pool.submit(self._visit, session))
            visits[-1].add_done_callback(lambda _: self._browsers.release())
            time.sleep(pause_s)
        return visits

    def _visit(self, session: Session) -> None:
        if not session.cookie:
            self._request(session, django_site.log_in)
        if session.cookie:
            for _ in range(self._chance.randint(1, 2)):
                self._request(session, django_site.change)
            if self._chance.random() < 0.5:
                self._request(session, django_site.log_out)

    def _request(self, session: Session, view: Callable[[Any], Any]) -> None:
        session.request(view, *self._chance.choices(self._cluster.serving, k=2))


def losses(cluster: Cluster, sessions: list[Session], zero_s: float) -> dict[str, tuple[str, str]]:
    """By key: what is wrong with a session, and its history."""
    wrong = {}
    for node in cluster.serving:
        for start in range(0, len(sessions), READ_AT_ONCE):
            part = sessions[start : start + READ_AT_ONCE]
            for session, found in zip(part, django_site.stored(node, part), strict=True):
                key = django_site.redis_key(node, session)
                if key not in wrong and not session.ledger.allows(found):
                    kind = "lost" if session.ledger.acknowledged else "back"
                    lines = [f"{kind}: {key} shows {found} at n{node}"] + [
                        f"  {each.began_s - zero_s:7.3f} to {each.ended_s - zero_s:7.3f} s  n{each.node} "
                        f"{each.command} {each.value or '-'}: {each.outcome} {each.error}".rstrip()
                        for each in session.history
                    ]
                    wrong[key] = kind, "\n".join(lines)
    return wrong


def counts_during(fault: Fault, sessions: list[Session]) -> Counter[str]:
    """Acknowledged commands by their names, and the others by their outcomes."""
    return Counter(
        event.command if event.outcome == ACKNOWLEDGED else event.outcome
        for session in sessions
        for event in session.history
        if fault.began_s <= event.began_s and event.ended_s <= fault.ended_s
    )


def judge(trial: Trial, cluster: Cluster, faults: list[Fault], sessions: list[Session], zero_s: float) -> None:
    wrong = losses(cluster, sessions, zero_s)
    cluster.repair()  # an old copy that no read has met could still come back
    wrong = losses(cluster, sessions, zero_s) | wrong
    histories = [history for _, history in wrong.values()]
    (trial.directory / "losses.log").write_text("\n".join(histories))
    for history in histories[:HISTORIES_MAX]:
        print(history)
    trial.expect_none(wrong, "sessions do not show what was acknowledged")
    rows = []
    for fault in faults:
        counts = counts_during(fault, sessions)
        period = f"{fault.began_s - zero_s:.1f}-{fault.ended_s - zero_s:.1f}"
        rows.append([fault.title, period, *(counts[name] for name in (*WRITES, REFUSED, UNKNOWN, STALE))])
        if min(counts["SET"], counts["DEL"]) < max(1, ACKNOWLEDGED_MIN * len(sessions) / len(faults)):
            trial.failures.append(f"too few writes were acknowledged during '{fault.title}' to show anything")
    trial.table("Commands during the faults", HEADINGS, rows)
    total = Counter(event.command for each in sessions for event in each.history if event.outcome == ACKNOWLEDGED)
    kinds = Counter(kind for kind, _ in wrong.values())
    print(f"{sum(each.empty_logouts for each in sessions):,} logouts sent no DEL, as Django could not read the session")
    print(f"acknowledged: {total['SET NX']:,} sessions, {total['SET']:,} changes, {total['DEL']:,} logouts")
    print(f"after healing: {kinds['lost']:,} changes lost, {kinds['back']:,} sessions back")
    trial.expect_clean_logs()


def check(trial: Trial, sessions: int, seed: int) -> None:
    if sessions < 1:
        raise servers.BenchmarkError("--sessions must be at least 1")
    cluster = Cluster(trial)
    django_site.configure({node: f"redis://{address_of(node)}:{PORT}" for node in range(1, NEWCOMER + 1)})
    cluster.form()
    browsers = Browsers(cluster, trial.enter_context(ThreadPoolExecutor(BROWSERS)), seed)
    faults, every, zero_s = faults_of(cluster), [Session() for _ in range(sessions)], time.monotonic()
    earlier: list[Session] = []
    for number, fault in enumerate(faults):
        report.say(f"{time.monotonic() - zero_s:3.0f} s: {fault.title}")
        new = every[number :: len(faults)]
        browsers.run(fault, new, earlier)
        earlier = new
    cluster.wait_for_hints()
    judge(trial, cluster, faults, every, zero_s)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--sessions", type=int, default=3000, help="default: %(default)s")
    parser.add_argument("--seed", type=int, default=1, help="for the choice of requests and nodes")
    parser.run(check)
