"""What clients notice while a cluster grows, shrinks and replaces a lost disk: real processes, one command, a table.

    python -m checks.membership.grow [--short | --nodes 30] [--keys 20000] [--capacity OPERATIONS/S]
                          [--json FILE] [--markdown FILE] [--logs DIRECTORY]

The cluster starts with three nodes (`ringwise dev`). Client processes (checks.workloads.keys, "mixed") use every node
at `quorum`: 80% GET, the rest SET of 100 bytes, DEL and INCR. The rate is 30% of what the same clients reach without a pause.

    each step:  load ─ before ─▶ the members change ─ during ─▶ the change is over ─ after ─▶ load ends, all keys are read back
                                 └ a member is killed with `kill -9` in the middle, and started again

Errors through a node count, except while it is down or ends. A write that was forwarded to a member at the moment of its kill
gets UNKNOWN (R1), and has a column of its own. Exits with 1 if something acknowledged is lost, or an error counts.

All processes share this machine. So a larger cluster answers more slowly, also when nothing moves. The latency is compared with
that before and after, whichever is worse. A process that starts takes a whole processor for most of a second. What clients notice
of that is a figure of its own.

An ordinary client and a cluster client are started once, and used through all steps. They know one node, which stays.

With `--nodes`, the cluster grows to that size node by node, regroups, and gets one more member. Its sets of owners are measured
before and after it regroups (checks/membership/grow_sets.py), and at the end those of a cluster that was formed at that size.
"""

from __future__ import annotations

import json
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import pairwise
from math import inf
from pathlib import Path
from typing import Any, Literal

import redis
from harness import generator, report, servers
from harness.clients import call, client_of, info_if_up
from harness.dev_cluster import DevCluster
from harness.ledger import Latency, Ledger, Operation, Writer
from harness.trials import Parser, Trial

from checks.membership import grow_sets
from checks.workloads.keys import ClientProcess

SHARE = 0.3  # of the capacity
PROCESSES = 2
CAPACITY_S = 5.0
WARM_UP_S = 2.0
UNLIMITED = 1e9  # operations a second
KEYS = 20_000
VALUE_BYTES = 100
STEP_S_MAX = 3600.0  # on two processors, 30 nodes need half an hour to regroup
NODES_MIN, NODES_MAX = 8, 60  # of --nodes: fewer have nothing to gain by regrouping
LARGE_CAPACITY = 500.0  # with --nodes, the nodes themselves need most of the machine
DOWN_S = 2.0  # between a kill and the start
NOTICE_S = 1.0  # The other nodes stop forwarding writes to a killed node within this time.
ENDING_S = 0.5  # between the last answer of a node that leaves and the first error, at most: it answers several clients
POLL_S = 0.5  # for each answer, all members count their keys
READABLE_S = 30.0
STEADY_PAUSE_S, STEADY_TIMEOUT_S = 0.05, 5.0

Change = Literal["add", "grow", "leave", "replace", "regroup"]


@dataclass(frozen=True)
class Stage:
    title: str
    change: Change
    nodes: tuple[int, ...]  # that join, leave or lose their disk
    # After this share of the moves, this node, and its part in the change.
    kills: tuple[tuple[float, int, str], ...] = ()


STEPS = (
    Stage("3 → 6 nodes", "add", (4, 5, 6), ((0.25, 5, "a newcomer"), (0.6, 2, "a donor"))),
    Stage("6 → 4 nodes", "leave", (2, 5), ((0.25, 2, "a node that leaves"), (0.6, 3, "an owner that stays"))),
    Stage("a lost disk", "replace", (4,), ((0.3, 4, "the empty node"),)),
)
SHORT_STEPS = (
    Stage("3 → 4 nodes", "add", (4,), ((0.3, 4, "the newcomer"),)),
    Stage("4 → 3 nodes", "leave", (2,)),
)


def large_steps(nodes: int) -> list[Stage]:
    sizes = sorted({max(3, round(nodes * share)) for share in (0, 1 / 3, 2 / 3, 1)})
    return [
        *(Stage(f"{few} → {more} nodes", "grow", tuple(range(few + 1, more + 1))) for few, more in pairwise(sizes)),
        Stage("regroup", "regroup", (), ((0.3, 2, "a voter that gives and takes"),)),
        Stage(f"{nodes} → {nodes + 1} nodes", "add", (nodes + 1,), ((0.0, 3, "a donor"),)),
    ]


@dataclass
class Result:
    title: str
    killed: list[str] = field(default_factory=list)
    seconds: float = 0.0
    moved: int = 0  # slots of a node, each copy counted
    ideal: int = 0
    failed_reads: int = 0
    failed_writes: int = 0
    unknown_at_kill: int = 0  # writes that were under way when a member was killed
    unknown_increments: int = 0
    errors: dict[str, int] = field(default_factory=dict)  # those that count, by kind, code and port
    error_texts: list[str] = field(default_factory=list)
    excused: dict[str, int] = field(default_factory=dict)  # of clients of a node that was down or ended
    before: Latency | None = None
    during: Latency | None = None
    starting: Latency | None = None  # while a process started
    after: Latency | None = None
    checked: int = 0
    lost: list[str] = field(default_factory=list)
    wrong_reads: list[str] = field(default_factory=list)


class Cluster(DevCluster):
    """It knows when each of its nodes was down. `ports` are those of the members."""

    def __init__(self, directory: Path, nodes_max: int) -> None:
        super().__init__(directory, nodes_max=nodes_max)
        self.down: dict[int, list[tuple[float, float]]] = {}  # by port
        self.kills: list[tuple[float, float]] = []  # Each lasts from the signal until the other nodes have noticed.
        self.left: set[int] = set()  # ports of nodes that have ended
        self.starts: list[tuple[float, float]] = []  # of processes: from the command to the first answer

    def status(self, port: int | None = None) -> dict[str, Any]:
        """RW.MEMBERS STATUS of a node that answers."""
        for asked in [port] if port else list(self.ports.values()):
            with suppress(redis.RedisError):
                return call(asked, "RW.MEMBERS", "STATUS")
        return {}

    def add(self, node: int) -> None:
        began_s = time.monotonic()
        reply = self.supervisor("add")
        self.ports |= {int(each["name"].removeprefix("n")): each["port"] for each in reply["nodes"]}
        if node not in self.ports:
            raise servers.BenchmarkError(f"the nodes are {sorted(self.ports)}, without {node}: some ports are taken")
        servers.until(lambda: servers.answers(self.ports[node]), f"n{node} answers")
        self.starts.append((began_s, time.monotonic()))

    def kill_and_start(self, node: int, *, loses_disk: bool = False) -> None:
        killed_s = time.monotonic()
        self.kill(node)
        self.kills.append((killed_s, time.monotonic() + NOTICE_S))
        time.sleep(DOWN_S)
        if loses_disk:
            self.replace_disk(node)
        began_s = time.monotonic()
        self.start_again(node)
        self.starts.append((began_s, time.monotonic()))
        self.down.setdefault(self.ports[node], []).append((killed_s, time.monotonic()))

    def is_starting_another(self, operation: Operation) -> bool:
        return any(operation.overlaps(*period) for period in self.starts)

    def find_ends(self, operations: Sequence[Operation]) -> None:
        """A node that has left was up until its last answer."""
        for port in self.left:
            answered = [each.began_s + each.seconds for each in operations if each.port == port and not each.error]
            self.down.setdefault(port, []).append((max(answered, default=0.0) - ENDING_S, inf))
        self.left.clear()

    def is_down(self, operation: Operation) -> bool:
        return any(operation.overlaps(*period) for period in self.down.get(operation.port, ()))

    def is_unknown_at_kill(self, operation: Operation) -> bool:
        """Returns whether the operation is a write that was under way when a member was killed, and got UNKNOWN."""
        is_unknown_write = operation.kind != "read" and operation.error == "UNKNOWN"
        return is_unknown_write and any(operation.overlaps(*period) for period in self.kills)


class Changes:
    """All steps, on one cluster."""

    def __init__(self, trial: Trial, cluster: Cluster, keys: int, calm_s: float) -> None:
        self._trial, self._cluster, self._calm_s = trial, cluster, calm_s
        self.capacity = 0.0
        generator.preload(cluster.ports[1], keys, VALUE_BYTES)
        self._ledger = Ledger.of({generator.key_of(number).decode(): "x" * VALUE_BYTES for number in range(keys)})
        self._share = -1.0  # how far the present change is; below 0 until it is planned

    def measure_capacity(self) -> None:
        """Operations a second of clients that do not pause."""
        loads = self._start_loads("capacity", UNLIMITED)
        time.sleep(WARM_UP_S)
        began_s, answered = time.monotonic(), sum(load.answered() for load in loads)
        time.sleep(CAPACITY_S)
        self.capacity = (sum(load.answered() for load in loads) - answered) / (time.monotonic() - began_s)
        self._stop_loads(loads)

    def run(self, step: Stage) -> Result:
        result, cluster, self._share = Result(step.title), self._cluster, -1.0
        loads = self._start_loads(step.title.replace(" ", ""), self.capacity * SHARE)
        time.sleep(self._calm_s)
        before, began_s = self._slots(), time.monotonic()
        with ThreadPoolExecutor() as pool:
            killing = pool.submit(self._kill, step, result, stopped := threading.Event())
            try:
                changes = {"add": self._add, "grow": self._grow, "leave": self._leave}
                changes |= {"replace": self._replace, "regroup": self._regroup}
                changes[step.change](step, result, loads)
            finally:
                stopped.set()
            killing.result()
        ended_s = time.monotonic()
        time.sleep(self._calm_s)
        result.seconds = ended_s - began_s
        result.ideal = result.ideal or self._gained(before)
        seen = self._stop_loads(loads)
        operations, result.wrong_reads, result.error_texts = seen.operations, seen.wrong, seen.errors
        cluster.find_ends(operations)
        self._count_errors(seen.failed(), result)
        result.before = Latency.of(each for each in operations if each.began_s < began_s)
        result.after = Latency.of(each for each in operations if each.began_s >= ended_s)
        during = [each for each in operations if began_s <= each.began_s < ended_s and not cluster.is_down(each)]
        starting = {id(each) for each in during if cluster.is_starting_another(each)}
        result.during = Latency.of(each for each in during if id(each) not in starting)
        result.starting = Latency.of(each for each in during if id(each) in starting)
        self._verify(result)
        return result

    # -- the load

    def _start_loads(self, name: str, rate: float) -> list[ClientProcess]:
        ports = list(self._cluster.ports.values())
        loads = [ClientProcess("mixed", ports, rate / PROCESSES, f"{name}:{number}:") for number in range(PROCESSES)]
        for load in loads:
            self._trial.callback(load.abandon)
        self._connect(loads)
        _wait(lambda: all(load.answered() for load in loads), "the clients get answers")
        return loads

    def _connect(self, loads: list[ClientProcess]) -> None:
        """Spreads the clients over all members."""
        ports = list(self._cluster.ports.values())
        for number, load in enumerate(loads):
            first = number * len(ports) // len(loads)
            load.connect(ports[first:] + ports[:first])

    def _stop_loads(self, loads: list[ClientProcess]) -> Ledger:
        """Returns what they have seen, and keeps what they have written."""
        seen = Ledger()
        for load in loads:
            seen.add(load.stop())
        self._ledger.add(Ledger(seen.keys, seen.counters))
        return seen

    def _count_errors(self, failed: list[Operation], result: Result) -> None:
        errors, excused = Counter[str](), Counter[str]()
        for each in failed:
            if self._cluster.is_down(each):
                excused[each.error] += 1
            elif self._cluster.is_unknown_at_kill(each):
                result.unknown_at_kill += 1
            elif each.kind == "rmw" and each.error == "UNKNOWN":
                result.unknown_increments += 1
            else:
                errors[f"{each.kind} {each.error} at {each.port}"] += 1
                result.failed_reads += each.kind == "read"
                result.failed_writes += each.kind != "read"
        result.errors, result.excused = dict(errors), dict(excused)

    def _verify(self, result: Result) -> None:
        """Reads all keys that were ever written, a part through each member, and the counters through all."""
        ports, keys, counters = self._cluster.ports.values(), list(self._ledger.keys.items()), self._ledger.counters
        result.checked = len(keys) + len(counters)
        for number, port in enumerate(ports):
            with client_of(port) as client:
                result.lost += Ledger(dict(keys[number :: len(ports)])).lost(client, patience_s=READABLE_S).values()
                result.lost += Ledger(counters=counters).lost(client).values()
        texts = [text for text in result.error_texts if any(text.split(": ")[1] in each for each in result.errors)]
        self._trial.expect(not result.errors, f"{result.title}: {result.errors}: {'; '.join(texts[:5])}")
        self._trial.expect_none(result.lost, f"writes are lost after {result.title}")
        self._trial.expect_none(result.wrong_reads, f"reads were wrong during {result.title}")

    # -- the changes

    def _slots(self) -> dict[str, int]:
        """By member."""
        return {each["node"]: each["slots"] for each in self._cluster.status().get("members", ())}

    def _add(self, step: Stage, result: Result, loads: list[ClientProcess]) -> None:
        with ThreadPoolExecutor() as pool:
            list(pool.map(self._cluster.add, step.nodes))
        self._connect(loads)
        self._wait_for_moves(result)

    def _grow(self, step: Stage, result: Result, loads: list[ClientProcess]) -> None:
        """One by one, which leaves the most sets of owners."""
        for node in step.nodes:
            before = self._slots()
            self._add(replace(step, nodes=(node,)), result, loads)
            result.ideal += self._gained(before)

    def _gained(self, before: dict[str, int]) -> int:
        return sum(max(0, slots - before.get(name, 0)) for name, slots in self._slots().items())

    def _leave(self, step: Stage, result: Result, loads: list[ClientProcess]) -> None:
        cluster = self._cluster
        leaving = {node: cluster.ports[node] for node in step.nodes}
        staying = next(node for node in cluster.ports if node not in leaving)
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda node: cluster.command("leave", f"n{node}", "--port", cluster.ports[staying]), leaving))

        def move_clients() -> None:
            """The clients of a node that has ended go on through another one."""
            members = {member["node"] for member in cluster.status(cluster.ports[staying]).get("members", ())}
            for node, port in leaving.items():
                if members and f"n{node}" not in members and node in cluster.ports:
                    servers.until(lambda port=port: not servers.answers(port), f"n{node} ends")  # type: ignore[misc]
                    cluster.left.add(port)
                    del cluster.ports[node]
                    self._connect(loads)

        self._wait_for_moves(result, move_clients)
        move_clients()

    def _replace(self, step: Stage, result: Result, loads: list[ClientProcess]) -> None:
        cluster, (node,) = self._cluster, step.nodes
        result.moved = result.ideal = self._slots()[f"n{node}"]
        cluster.kill_and_start(node, loses_disk=True)

        def is_over() -> bool:
            info = info_if_up(cluster.ports[node])
            self._share = info.get("fill_percent", 0) / 100
            return info.get("filling") == 0

        _wait(is_over, "the new disk has all data")

    def _regroup(self, step: Stage, result: Result, loads: list[ClientProcess]) -> None:
        result.ideal = json.loads(self._cluster.command("plan", "--regroup", "--json", "--port", self._cluster.port))[
            "slots"
        ]
        self._cluster.command("regroup", "--port", self._cluster.port)
        self._wait_for_moves(result)

    def _wait_for_moves(self, result: Result, also: Callable[[], None] = lambda: None) -> None:
        """Until no change is under way. Counts the moves of each plan."""
        moves = left = 0

        def is_over() -> bool:
            nonlocal moves, left
            also()
            status = self._cluster.status()
            if not status:
                return False
            if not status["planning"] and status["changing"]:
                if status["moves"] != moves or status["moves_left"] > left:  # a new plan
                    result.moved += status["moves"]
                moves, left = status["moves"], status["moves_left"]
                self._share = 1 - left / max(1, moves)
            return not status["changing"]

        _wait(is_over, "the change of the members is over", POLL_S * max(1, len(self._cluster.ports) / 6))

    # -- the kills

    def _kill(self, step: Stage, result: Result, stopped: threading.Event) -> None:
        for share, node, part in step.kills:
            while self._share < share:
                if stopped.wait(POLL_S):
                    raise servers.BenchmarkError(f"{step.title}: over before {part} was killed; take more --keys")
            report.say(f"  kill -9 of n{node}, {part}")
            self._cluster.kill_and_start(node)
            result.killed.append(part)


def _wait(is_over: Callable[[], bool], what: str, pause_s: float = POLL_S) -> None:
    deadline_s = time.monotonic() + STEP_S_MAX
    while not is_over():
        if time.monotonic() > deadline_s:
            raise servers.BenchmarkError(f"{what}: not within {STEP_S_MAX:.0f} s")
        time.sleep(pause_s)


HEADINGS = (
    "step",
    "killed and started again",
    "seconds",
    "slots moved",
    "÷ ideal",
    "failed reads",
    "failed writes",
    "UNKNOWN at a kill",
    "p50 ms: before, during, after",
    "ratio",
    "p99 ms: before, during, after",
    "ratio",
    "while a process starts",
    "lost writes",
)


def rows(results: Sequence[Result]) -> list[list[str]]:
    made = []
    for result in results:
        times = result.before, result.during, result.after
        latencies = ["–"] * 5
        if all(times):
            p50, p99 = ([getattr(each, name) for each in times] for name in ("p50_ms", "p99_ms"))
            latencies = [text for ms in (p50, p99) for text in (_texts(ms), f"{ms[1] / max(ms[0], ms[2]):.1f}")]
            latencies.append(f"{result.starting.p99_ms:.1f}" if result.starting is not None else "–")
        made.append(
            [
                result.title,
                ", ".join(result.killed) or "nobody",
                f"{result.seconds:.0f}",
                f"{result.moved:,}",
                f"{result.moved / max(1, result.ideal):.2f}",
                f"{result.failed_reads:,}",
                f"{result.failed_writes:,}",
                f"{result.unknown_at_kill:,}",
                *latencies,
                f"{len(result.lost):,}",
            ]
        )
    return made


def _texts(milliseconds: Sequence[float]) -> str:
    return ", ".join(f"{ms:.1f}" for ms in milliseconds)


STEADY_HEADINGS = (
    "client with one address, through all steps",
    "writes and reads",
    "errors",
    "UNKNOWN at a kill",
    "longest wait, s",
    "lost",
)


def start_steady(
    trial: Trial, kind: type[redis.Redis | redis.RedisCluster], cluster: Cluster
) -> Callable[[], dict[str, Any]]:
    """Starts a client with its default retries. Returns what ends it, reads all its keys again, and gives its figures."""
    port = cluster.ports[1]
    client = trial.enter_context(kind("127.0.0.1", port, socket_timeout=STEADY_TIMEOUT_S, decode_responses=True))
    writer = Writer(kind.__name__, STEADY_PAUSE_S, lambda: client)
    trial.callback(writer.stop)

    def finish() -> dict[str, Any]:
        writer.stop()
        ledger = writer.ledger
        ledger.wrong += ledger.lost(client).values()
        failed = ledger.failed()
        errors = [each.error for each in failed if not cluster.is_unknown_at_kill(each)]
        trial.expect(not errors, f"{writer.name} got the errors {dict(Counter(errors))}: {'; '.join(ledger.errors)}")
        trial.expect_none(ledger.wrong, f"wrong reads of {writer.name}")
        return {
            "client": writer.name,
            "operations": len(ledger.keys),
            "errors": errors,
            "unknown_at_kill": len(failed) - len(errors),
            "longest_s": writer.longest_s,
            "wrong": ledger.wrong,
        }

    return finish


def change_members(
    trial: Trial, steps: Sequence[Stage], keys: int, capacity: float | None, calm_s: float
) -> dict[str, Any]:
    """Returns the figures."""
    cluster = Cluster.of(trial, nodes_max=max(node for step in steps for node in step.nodes))
    changes, results, sets = Changes(trial, cluster, keys, calm_s), [], []
    if capacity:
        changes.capacity = capacity
    else:
        changes.measure_capacity()
    report.say(f"{keys:,} keys, {changes.capacity * SHARE:,.0f} operations a second")
    steady = [start_steady(trial, kind, cluster) for kind in (redis.Redis, redis.RedisCluster)]
    for step in steps:
        if step.change == "regroup":
            sets.append(grow_sets.measure_sets("grown", list(cluster.ports.values())))
        report.say(step.title)
        known = len(trial.failures)
        results.append(changes.run(step))
        report.say("\n  ".join([f"  {results[-1].seconds:.0f} s", *trial.failures[known:]]))
        if step.change == "regroup":
            sets.append(grow_sets.measure_sets("regrouped", list(cluster.ports.values())))
    figures = {"capacity": changes.capacity, "rate": changes.capacity * SHARE, "steps": results, "sets": sets}
    return {**figures, "clients": [finish() for finish in steady]}


def check(trial: Trial, short: bool, nodes: int, keys: int | None, capacity: float | None) -> None:
    if nodes and not NODES_MIN <= nodes <= NODES_MAX:
        raise servers.BenchmarkError(f"--nodes takes {NODES_MIN} to {NODES_MAX}")
    steps = large_steps(nodes) if nodes else SHORT_STEPS if short else STEPS
    keys, capacity = keys or (KEYS // 2 if short else KEYS), capacity or (LARGE_CAPACITY if nodes else None)
    with trial.part("changes") as part:
        figures = trial.figures = change_members(part, steps, keys, capacity, 4.0 if short or nodes else 15.0)
    trial.table("A cluster that changes its members while it serves", HEADINGS, rows(figures["steps"]), 2)
    steady_rows = [
        [
            each["client"],
            each["operations"],
            len(each["errors"]),
            each["unknown_at_kill"],
            f"{each['longest_s']:.1f}",
            len(each["wrong"]),
        ]
        for each in figures["clients"]
    ]
    trial.table("Clients that are started once", STEADY_HEADINGS, steady_rows)
    trial.note(f"{figures['rate']:,.0f} operations a second, {SHARE:.0%} of {figures['capacity']:,.0f}")
    if nodes:
        figures["sets"].append(grow_sets.measure_sets("formed", DevCluster.of(trial, nodes=nodes).system.ports))
        trial.table(f"{nodes} nodes", grow_sets.HEADINGS, [each.row() for each in figures["sets"]])


if __name__ == "__main__":
    parser = Parser(__doc__)
    sizes = parser.add_mutually_exclusive_group()
    sizes.add_argument("--short", action="store_true", help="3 → 4 → 3 nodes with few keys, in about a minute")
    sizes.add_argument("--nodes", type=int, default=0, help="grow to so many nodes, regroup, and add one more")
    parser.add_argument("--keys", type=int, help=f"written beforehand (default {KEYS:,}; with --short {KEYS // 2:,})")
    parser.add_argument("--capacity", type=float, help="operations a second, where it was measured before")
    parser.run(check)
