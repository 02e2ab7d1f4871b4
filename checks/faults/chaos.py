"""What clients see while a node fails: real processes, real clients, one command, a table.

    python -m checks.faults.chaos [--scenarios kill,freeze] [--seconds N] [--rate 1000] [--json FILE] [--markdown FILE]

Each scenario has a new cluster of three (`ringwise dev`) and three client processes (checks.workloads.keys), all at `quorum`:

    plain    GET, SET, DEL                          through a node that stays healthy
    rmw      APPEND, RW.GET and RW.PUT with context   through the other healthy node
    victim   GET, SET, DEL                          through the node that fails
    registers  commands on linearizable keys          through all nodes: one order has to explain all replies

    load ─ before ─▶ fault ─ during ─▶ fault ends ─ after ─▶ load ends, the rest of the wait for convergence, all read back
                     │ the healthy nodes asked            │ RW.EXPLAIN, which repairs nothing, of keys written during the
                     └ CLUSTER NODES every 20 ms          └ fault, until every copy of each has seen all that any has

Ends with 1 where something acknowledged is lost or read wrongly, where a client of a healthy node gets an error (APPEND and
RW.PUT: any but an unknown outcome), or where a limit is missed.
"""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from math import inf
from typing import Any, Literal

import redis
from harness import report, servers
from harness.clients import call, client_of, differing
from harness.dev_cluster import DevCluster
from harness.ledger import Latency, Ledger
from harness.load import Load
from harness.trials import Parser, Trial

from checks.workloads.keys import ClientProcess, Role
from checks.workloads.registers import Registers, explain

CALM_S = 5.0  # load before the fault, and the least after it
REGISTER_PAUSE_S = 0.04
MONITOR_S = 0.02
OPERATIONS_MIN = 100  # by each client of a healthy node in each phase, however slow the machine
STALLED_S = 90.0
SAMPLE = 2_000
EXPLAINED_AT_ONCE = 20  # holds a node for about a millisecond
EXPLAINED_PER_S = 2_000  # more would be a load of its own, and show in the latencies after the fault
TIMEOUT_S = 5.0
READABLE_S = 30.0  # how long the node that failed may refuse reads after the end of the fault
SHARES: dict[Role, float] = {"plain": 0.5, "rmw": 0.3, "victim": 0.2}
PHASES = ("before", "during", "after")


Preset = Literal["local", "lan"]
DETECT_S: dict[Preset, float] = {"local": 5.0, "lan": 10.0}  # promised in core/gossip/presets.py, and so is the pause
PAUSE_S = 1.9
PAUSES = 3
View = Literal["up", "down", "dead"]  # down: suspected, or out of reach of the node asked alone


@dataclass(frozen=True)
class Scenario:
    title: str
    seconds: float
    begin: Callable[[DevCluster, int], object]
    end: Callable[[DevCluster, int], object]
    noticed: bool = True  # whether the cluster should see the node as down, and call it dead
    membership: Preset = "local"


def _nothing(*_: object) -> None: ...


def _pause(cluster: DevCluster, node: int) -> None:
    """Again and again as long as must do no harm, and the fault is over."""
    for _ in range(PAUSES):
        cluster.pause(node)
        time.sleep(PAUSE_S)
        cluster.resume()
        time.sleep(PAUSE_S)


def _partition(title: str, direction: str) -> Scenario:
    return Scenario(
        title,
        20,
        lambda cluster, node: cluster.supervisor("partition", node, direction=direction),
        lambda cluster, node: cluster.supervisor("heal", node),
    )


SCENARIOS = {
    "none": Scenario("no fault", 10, _nothing, _nothing, noticed=False),
    "pause": Scenario(f"SIGSTOP for {PAUSE_S} s, {PAUSES} times", 5, _pause, _nothing, noticed=False),
    "kill": Scenario("kill -9, started again", 20, DevCluster.kill, DevCluster.start_again),
    "kill-lan": Scenario("kill -9, preset `lan`", 20, DevCluster.kill, DevCluster.start_again, membership="lan"),
    "freeze": Scenario("SIGSTOP, SIGCONT", 30, DevCluster.pause, lambda cluster, _: cluster.resume()),
    "partition": _partition("cut off both ways", "both"),
    "out": _partition("nothing it sends arrives", "out"),
    "in": _partition("nothing sent to it arrives", "in"),
}


@dataclass
class Options:
    rate: float
    seconds: float | None
    victim: int
    sample: int
    detect_max_s: float | None  # None: as its preset promises
    converge_max_s: float  # 0: looked at once, and not judged


@dataclass
class Result:
    scenario: str
    title: str
    fault_s: float = 0.0
    operations: dict[str, int] = field(default_factory=dict)  # by client
    errors: dict[str, dict[str, int]] = field(default_factory=dict)  # by client and kind, then by code
    error_texts: dict[str, list[str]] = field(default_factory=dict)
    latency: dict[str, dict[str, Latency]] = field(default_factory=dict)  # by client, then by phase
    down_s: float | None = None  # until every healthy node saw it as down
    detected_s: float | None = None  # until every healthy node called it dead
    detect_max_s: float = 0.0
    deaths: int = 0  # how often it was called dead where it should not be
    seen_up_again: int = 0  # while the fault lasted
    back_s: float | None = None  # until every healthy node saw it as up, from the end of the fault
    sample: int = 0
    converged_s: float | None = None
    differing_at_end: int = 0
    differing_at_once: int = 0
    acknowledged: int = 0  # keys whose last write was acknowledged
    lost: list[str] = field(default_factory=list)
    wrong_reads: list[str] = field(default_factory=list)
    register_calls: dict[str, int] = field(default_factory=dict)  # on linearizable keys, by outcome
    failures: list[str] = field(default_factory=list)


class Monitor(threading.Thread):
    """Asks the healthy nodes again and again what they think of the victim; keeps every change of their minds."""

    def __init__(self, ports: Sequence[int], victim_id: str) -> None:
        super().__init__(daemon=True)
        self.changes: dict[int, list[tuple[float, View]]] = {port: [] for port in ports}
        self.errors: list[str] = []
        self._victim = victim_id
        self._clients = {port: client_of(port, TIMEOUT_S) for port in ports}
        self._stop_asked = threading.Event()

    def run(self) -> None:
        while not self._stop_asked.wait(MONITOR_S):
            for port, client in self._clients.items():
                try:
                    nodes = client.execute_command("CLUSTER NODES")  # type: ignore[no-untyped-call]
                except redis.RedisError as error:
                    self.errors.append(f"CLUSTER NODES at {port}: {type(error).__name__}: {error}")
                    continue
                told = [each["flags"] for each in nodes.values() if each["node_id"].startswith(self._victim)]
                if not told:  # a document from before the victim joined: this node has still to hear of the next one
                    continue
                seen = set(told[0].split(","))
                view: View = "dead" if "fail" in seen else "down" if "fail?" in seen else "up"
                changes = self.changes[port]
                if not changes or changes[-1][1] != view:
                    changes.append((time.monotonic(), view))

    def stop(self) -> None:
        self._stop_asked.set()
        self.join()
        for client in self._clients.values():
            client.close()

    def delay(self, views: tuple[View, ...], since_s: float) -> float | None:
        """The seconds until the last of the nodes saw it so; None while one has not."""
        latest = since_s
        for changes in self.changes.values():
            before = [view for at_s, view in changes if at_s <= since_s]
            after = [at_s for at_s, view in changes if at_s > since_s and view in views]
            if before and before[-1] in views:
                continue
            if not after:
                return None
            latest = max(latest, after[0])
        return latest - since_s

    def counted(self, counted: View, from_s: float = 0.0, to_s: float = inf) -> int:
        return sum(
            view == counted and from_s < at_s < to_s for changes in self.changes.values() for at_s, view in changes[1:]
        )


class Play:
    """One scenario, from a new cluster to its figures."""

    def __init__(self, trial: Trial, name: str, options: Options) -> None:
        self._trial, self._options, self._scenario = trial, options, SCENARIOS[name]
        self.result = Result(name, self._scenario.title, failures=trial.failures)
        self.result.detect_max_s = options.detect_max_s or DETECT_S[self._scenario.membership]
        self._cluster = DevCluster.of(trial, "--membership", self._scenario.membership)
        healthy = [port for node, port in self._cluster.ports.items() if node != options.victim]
        self._ports = dict(zip(SHARES, [*healthy, self._cluster.ports[options.victim]], strict=True))
        self._monitor = Monitor(healthy, str(call(self._ports["victim"], "INFO", "ringwise")["node_id"]))
        self._loads = {
            role: ClientProcess(role, [port], options.rate * SHARES[role]) for role, port in self._ports.items()
        }
        for load in self._loads.values():
            trial.callback(load.abandon)
        self._registers = Registers(self._cluster.system.ports)
        self._register_load = trial.enter_context(Load(self._registers.roles, pause_s=REGISTER_PAUSE_S))
        self._monitor.start()
        trial.callback(self._monitor.stop)

    def run(self) -> Result:
        result, scenario, options = self.result, self._scenario, self._options
        seconds = options.seconds or scenario.seconds
        self._phase(min(CALM_S, seconds))
        fault_s = time.monotonic()
        scenario.begin(self._cluster, options.victim)

        def noticed() -> bool:
            seen = not scenario.noticed or self._monitor.delay(("dead",), fault_s) is not None
            return seen or time.monotonic() - fault_s > result.detect_max_s

        self._phase(seconds, noticed)
        ended_s = time.monotonic()
        scenario.end(self._cluster, options.victim)
        keys = [key for load in self._loads.values() for key in load.written_since(fault_s)]
        sample = random.Random(1).sample(keys, min(len(keys), options.sample))
        watching = threading.Thread(target=self._watch_copies, args=(sample, ended_s), daemon=True)
        watching.start()
        self._phase(min(CALM_S, seconds))
        stopped_s = time.monotonic()
        ledgers = {role: load.stop() for role, load in self._loads.items()}
        watching.join()
        result.fault_s = ended_s - fault_s
        self._judge_clients(ledgers, (0.0, fault_s, ended_s, stopped_s))
        self._judge_detection(fault_s, ended_s)
        self._register_load.stop()
        calls = self._registers.calls
        result.register_calls = dict(Counter(call.outcome for each in calls.values() for call in each))
        result.failures += explain(calls)
        self._trial.expect_none(self._monitor.errors, "times a healthy node did not answer")
        self._trial.expect_clean_logs()
        return result

    def _phase(self, seconds: float, also: Callable[[], bool] = lambda: True) -> None:
        """So long, and until every client of a healthy node has got something done."""
        ends_s = time.monotonic() + seconds
        enough = {load: load.answered() + OPERATIONS_MIN for load in self._loads.values() if load.role != "victim"}

        def is_over() -> bool:
            return time.monotonic() >= ends_s and all(load.answered() >= enough[load] for load in enough) and also()

        servers.until(is_over, "the clients of the healthy nodes get something done", seconds + STALLED_S)

    def _watch_copies(self, keys: list[str], ended_s: float) -> None:
        """Until every owner answers, and has seen all that any has."""
        result, limit_s = self.result, self._options.converge_max_s
        result.sample = len(keys)
        try:
            with client_of(self._ports["plain"], TIMEOUT_S) as client:
                left = _differing(client, keys)
                result.differing_at_once, equal_s = len(left), time.monotonic()
                while left and time.monotonic() - ended_s < limit_s:
                    time.sleep(0.05)
                    left, equal_s = _differing(client, left), time.monotonic()
                    left = left or _differing(client, keys)  # nothing may have come apart again meanwhile
        except redis.RedisError as error:
            result.failures.append(f"the copies cannot be looked at: {type(error).__name__}: {error}")
            return
        result.differing_at_end, result.converged_s = len(left), None if left else equal_s - ended_s
        self._trial.expect_none(left if limit_s else (), f"keys have copies that differ {limit_s:g} s later")

    def _judge_clients(self, ledgers: dict[Role, Ledger], at_s: Sequence[float]) -> None:
        """Also reads every key, through a healthy node and through the one that failed."""
        result, whole = self.result, Ledger()
        for role, ledger in ledgers.items():
            whole.add(ledger)
            result.operations[role], result.error_texts[role] = len(ledger.operations), ledger.errors
            for (kind, code), count in Counter((each.kind, each.error) for each in ledger.failed()).items():
                result.errors.setdefault(f"{role} {kind}", {})[code] = count
                self._trial.expect(
                    role == "victim" or (kind, code) == ("rmw", "UNKNOWN"),
                    f"a client of a healthy node got {count} times {code}: {'; '.join(ledger.errors)}",
                )
            result.latency[role] = {
                phase: latency
                for phase, (from_s, to_s) in zip(PHASES, pairwise(at_s), strict=True)
                if (latency := Latency.of(each for each in ledger.operations if from_s <= each.began_s < to_s))
            }
        result.acknowledged, result.wrong_reads = whole.acknowledged(), whole.wrong
        self._trial.expect_none(result.wrong_reads, "reads during the load were wrong")
        for role, patience_s in (("plain", 0.0), ("victim", READABLE_S)):
            with client_of(self._ports[role], TIMEOUT_S) as client:
                result.lost += whole.lost(client, patience_s=patience_s).values()
        self._trial.expect_none(result.lost, "reads at the end do not show what was acknowledged")

    def _judge_detection(self, fault_s: float, ended_s: float) -> None:
        result, monitor, expect = self.result, self._monitor, self._trial.expect
        if not self._scenario.noticed:
            result.deaths = monitor.counted("dead")
            expect(not result.deaths, "a node that ran, or paused for a moment, was called dead")
            return
        result.down_s = monitor.delay(("down", "dead"), fault_s)
        result.detected_s = monitor.delay(("dead",), fault_s)
        result.back_s = monitor.delay(("up",), ended_s)
        result.seen_up_again = monitor.counted("up", fault_s, ended_s)
        is_in_time = result.detected_s is not None and result.detected_s <= result.detect_max_s
        expect(is_in_time, f"not called dead by every healthy node within {result.detect_max_s:g} s")
        expect(result.back_s is not None, "not seen as up again by every healthy node")


def _differing(client: redis.Redis, keys: list[str]) -> list[str]:
    found = []
    for start in range(0, len(keys), EXPLAINED_AT_ONCE):
        part, began_s = keys[start : start + EXPLAINED_AT_ONCE], time.monotonic()
        found += differing(client, part)
        time.sleep(max(0.0, began_s + len(part) / EXPLAINED_PER_S - time.monotonic()))
    return found


CLIENT_HEADINGS = (
    "fault",
    "operations",
    "healthy: GET, SET, DEL errors",
    "APPEND, RW.PUT unknown",
    "other errors",
    "through the node itself",
    "acknowledged",
    "lost",
    "wrong reads",
    "linearizable: answered, unknown",
)
LATENCY_HEADINGS = ("fault", "clients", *(f"{what} ms: before, during, after" for what in ("p50", "p99", "max")))
CLUSTER_HEADINGS = (
    "fault",
    "for s",
    "seen as down after s",
    "called dead after s",
    "at most",
    "seen up meanwhile",
    "seen as up after s",
    "keys looked at",
    "differ at once",
    "copies equal after s",
    "",
)


def client_rows(results: list[Result]) -> list[list[str]]:
    made = []
    for result in results:
        healthy: Counter[str] = Counter()
        rmw: Counter[str] = Counter()
        victim: Counter[str] = Counter()
        for what, errors in result.errors.items():
            role, kind = what.split()
            (victim if role == "victim" else rmw if kind == "rmw" else healthy).update(errors)
        unknown = rmw.pop("UNKNOWN", 0)
        own = ", ".join(f"{count:,} {code}" for code, count in sorted(victim.items())) or "no error"
        made.append(
            [
                result.title,
                f"{sum(result.operations.values()):,}",
                f"{healthy.total():,}",
                f"{unknown:,}",
                f"{rmw.total():,}",
                own,
                f"{result.acknowledged:,} keys",
                f"{len(result.lost):,}",
                f"{len(result.wrong_reads):,}",
                f"{result.register_calls.get('ok', 0):,}, {result.register_calls.get('unknown', 0):,}",
            ]
        )
    return made


def latency_rows(results: list[Result]) -> list[list[str]]:
    made = []
    names = {"plain": "GET, SET, DEL", "rmw": "APPEND, RW.GET, RW.PUT"}
    for result in results:
        for number, (role, title) in enumerate(names.items()):
            phases = [result.latency.get(role, {}).get(phase) for phase in PHASES]
            figures = [
                ", ".join("–" if phase is None else f"{getattr(phase, what):.1f}" for phase in phases)
                for what in ("p50_ms", "p99_ms", "max_ms")
            ]
            made.append([result.title if number == 0 else "", title, *figures])
    return made


def cluster_rows(results: list[Result], converge_max_s: float) -> list[list[str]]:
    made = []
    for result in results:
        noticed = SCENARIOS[result.scenario].noticed
        share = result.differing_at_end / max(1, result.sample)
        if result.converged_s is not None:
            equal = f"{result.converged_s:.1f}"
        elif converge_max_s:
            equal = f"not within {converge_max_s:g} s: {share:.1%} differ"
        else:
            equal = f"not waited for: {share:.1%} differ"
        made.append(
            [
                result.title,
                f"{result.fault_s:.0f}",
                _seconds(result.down_s) if noticed else "",
                _seconds(result.detected_s) if noticed else f"{result.deaths} times" if result.deaths else "never",
                f"{result.detect_max_s:g}" if noticed else "never",
                str(result.seen_up_again) if noticed else "",
                _seconds(result.back_s) if noticed else "",
                f"{result.sample:,}",
                f"{result.differing_at_once / max(1, result.sample):.1%}",
                equal,
                "failed" if result.failures else "held",
            ]
        )
    return made


def _seconds(seconds: float | None) -> str:
    return "never" if seconds is None else f"{seconds:.2f}"


def check(trial: Trial, scenarios: list[str], **given: Any) -> None:
    options, results = Options(**given), []
    for name in scenarios:
        report.say(f"{SCENARIOS[name].title}: a new cluster, {options.rate:g} operations a second")
        with trial.part(name) as part:
            results.append(Play(part, name, options).run())
    trial.table("What clients see", CLIENT_HEADINGS, client_rows(results))
    trial.table("Latency through healthy nodes", LATENCY_HEADINGS, latency_rows(results), 2)
    trial.table("What the cluster does", CLUSTER_HEADINGS, cluster_rows(results, options.converge_max_s))
    limits = {"detect_s": options.detect_max_s, "converge_s": options.converge_max_s}
    trial.figures = {"rate": options.rate, "limits": limits, "results": results}


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_some_of("--scenarios", SCENARIOS)
    parser.add_argument("--rate", type=float, default=1000.0, help="operations a second, of all clients (default 1000)")
    parser.add_argument("--seconds", type=float, help="how long each fault lasts (default: 10 to 30)")
    parser.add_argument("--victim", type=int, choices=(1, 2, 3), default=3, help="which node fails (default 3)")
    parser.add_argument("--sample", type=int, default=SAMPLE, help=f"keys whose copies are compared (default {SAMPLE})")
    parser.add_argument(
        "--detect-max-s", type=float, help="called dead by then, or failed (default 5, with preset lan 10)"
    )
    parser.add_argument(
        "--converge-max-s", type=float, default=60.0, help="copies equal by then, or failed (default 60); 0: not judged"
    )
    parser.run(check)
