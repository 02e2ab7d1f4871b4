"""What clients notice while a cluster grows, shrinks and replaces a lost disk: real processes, one command, a table.

    python -m checks.grow [--short | --nodes 30] [--keys 20000] [--capacity OPERATIONS/S]
                          [--json FILE] [--markdown FILE] [--logs DIRECTORY]

The cluster starts with three nodes (`ringwise dev`). Client processes with redis-py (checks.chaos_load, "mixed") use every node
at `quorum`: 80% GET, the rest SET of 100 bytes, DEL and INCR. The rate is 30% of what the same clients reach without a pause.

    each step:  load ─ before ─▶ the members change ─ during ─▶ the change is over ─ after ─▶ load ends, all keys are read back
                                 └ a member is killed with `kill -9` in the middle, and started again

Errors through a node count, except while it is down or ends. Exits with 1 if something acknowledged is lost, or an error counts.

All processes share this machine. So a larger cluster answers more slowly, also when nothing moves. The latency is compared with
that before and after, whichever is worse. A process that starts takes a whole processor for most of a second. What clients notice
of that is a figure of its own.

Two more clients (checks/grow_clients.py) are started once and used through all steps. They know one node, which stays.

With `--nodes`, the cluster grows to that size in steps, regroups, and gets one more member. Its sets of owners are measured
before and after it regroups (checks/grow_sets.py), and at the end those of a cluster that was formed at that size.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import asdict, dataclass, field
from itertools import pairwise
from math import inf
from pathlib import Path
from statistics import quantiles
from typing import Any, Literal

import redis
from harness import generator, report, servers
from harness.ledger import Increments, Key, Operation

from checks import grow_sets
from checks.chaos import client_of, read_all, read_all_counters
from checks.chaos_load import Load
from checks.grow_clients import Story, steady_clients
from ringwise.admin.supervision.supervisor import ask as ask_supervisor

SHARE = 0.3  # of the capacity
PROCESSES = 2
CAPACITY_S = 5.0
WARM_UP_S = 2.0
UNLIMITED = 1e9  # operations a second
KEYS = 20_000
VALUE_BYTES = 100
STEP_S_MAX = 1200.0
NODES_MIN, NODES_MAX = 8, 60  # of --nodes: fewer have nothing to gain by regrouping
LARGE_CAPACITY = 500.0  # with --nodes, the nodes themselves need most of the machine
DOWN_S = 2.0  # between a kill and the start
ENDING_S = 0.5  # between the last answer of a node that leaves and the first error, at most: it answers several clients
POLL_S = 0.5  # for each answer, a node counts the slots of all members
READABLE_S = 30.0

Change = Literal["add", "leave", "replace", "regroup"]


@dataclass(frozen=True)
class Stage:
    title: str
    change: Change
    nodes: tuple[int, ...]  # that join, leave or lose their disk
    kills: tuple[
        tuple[float, int, str], ...
    ] = ()  # after this share of the moves, this node, and its part in the change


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
    sizes = sorted({max(3, round(nodes * share)) for share in (0, 1 / 5, 2 / 5, 2 / 3, 5 / 6, 1)})
    return [
        *(Stage(f"{few} → {more} nodes", "add", tuple(range(few + 1, more + 1))) for few, more in pairwise(sizes)),
        Stage("regroup", "regroup", (), ((0.3, 2, "a voter that gives and takes"),)),
        Stage(f"{nodes} → {nodes + 1} nodes", "add", (nodes + 1,), ((0.0, 3, "a donor"),)),
    ]


@dataclass
class Latency:
    operations: int
    p50_ms: float
    p99_ms: float
    max_ms: float


@dataclass
class Result:
    title: str
    killed: list[str] = field(default_factory=list)
    seconds: float = 0.0
    moved: int = 0  # slots of a node, each copy counted
    ideal: int = 0
    failed_reads: int = 0
    failed_writes: int = 0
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

    @property
    def failed(self) -> bool:
        return bool(self.failed_reads or self.failed_writes or self.lost or self.wrong_reads)


class Cluster:
    """`ringwise dev`, and when each of its nodes was down."""

    def __init__(self, stack: ExitStack, directory: Path, nodes_max: int = 0) -> None:
        self.system = servers.ringwise(stack, directory / "cluster", "quorum", nodes_max=nodes_max)
        self.data = directory / "cluster" / "data"
        self.ports = dict(enumerate(self.system.ports, 1))  # of the members
        self.down: dict[int, list[tuple[float, float]]] = {}  # by port
        self.left: set[int] = set()  # ports of nodes that have ended
        self.starts: list[tuple[float, float]] = []  # of processes: from the command to the first answer

    def supervisor(self, command: str, node: int | None = None) -> dict[str, Any]:
        return ask_supervisor(self.data, command, node)

    def status(self, port: int | None = None) -> dict[str, Any]:
        """RW.MEMBERS STATUS of a node that answers."""
        for asked in [port] if port else list(self.ports.values()):
            with suppress(redis.RedisError), client_of(asked) as client:
                status: dict[str, Any] = client.execute_command("RW.MEMBERS", "STATUS")
                return status
        return {}

    def pid(self, node: int) -> int:
        with client_of(self.ports[node]) as client:
            return int(client.info("server")["process_id"])

    def add(self, node: int) -> None:
        began_s = time.monotonic()
        reply = self.supervisor("add")
        self.ports |= {int(each["name"].removeprefix("n")): each["port"] for each in reply["nodes"]}
        if node not in self.ports:
            raise servers.BenchmarkError(f"the nodes are {sorted(self.ports)}, without {node}: some ports are taken")
        self._wait_for_start(node, began_s)

    def start(self, node: int) -> None:
        """Starts a node that was killed."""
        began_s = time.monotonic()
        self.supervisor("start", node)
        self._wait_for_start(node, began_s)

    def _wait_for_start(self, node: int, began_s: float) -> None:
        servers.until(lambda: servers.answers(self.ports[node]), f"n{node} answers")
        self.starts.append((began_s, time.monotonic()))

    def is_starting_another(self, operation: Operation) -> bool:
        """Whether a process started at some time of the operation."""
        ended_s = operation.began_s + operation.seconds
        return any(from_s <= ended_s and operation.began_s <= to_s for from_s, to_s in self.starts)

    def kill(self, node: int) -> Callable[[], None]:
        """Returns what to call when it serves again."""
        began_s, port = time.monotonic(), self.ports[node]
        os.kill(self.pid(node), signal.SIGKILL)
        periods = self.down.setdefault(port, [])
        periods.append((began_s, inf))

        def serves() -> None:
            periods[-1] = began_s, time.monotonic()

        return serves

    def find_ends(self, operations: Sequence[Operation]) -> None:
        """A node that has left was up until its last answer."""
        for port in self.left:
            answered = [each.began_s + each.seconds for each in operations if each.port == port and not each.error]
            self.down.setdefault(port, []).append((max(answered, default=0.0) - ENDING_S, inf))
        self.left.clear()

    def is_down(self, operation: Operation) -> bool:
        """Whether the node was down at some time of the operation."""
        ended_s = operation.began_s + operation.seconds
        return any(
            from_s <= ended_s and operation.began_s <= to_s for from_s, to_s in self.down.get(operation.port, ())
        )


class Trial:
    """All steps, on one cluster."""

    def __init__(self, cluster: Cluster, keys: int, calm_s: float, say: report.Say) -> None:
        self._cluster = cluster
        self._calm_s = calm_s
        self._say = say
        self.capacity = 0.0
        self._keys = {generator.key_of(number).decode(): Key(acknowledged="x" * VALUE_BYTES) for number in range(keys)}
        self._counters: dict[str, Increments] = {}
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
        try:
            time.sleep(self._calm_s)
            before, began_s = self._slots(), time.monotonic()
            with ThreadPoolExecutor() as pool:
                killing = pool.submit(self._kill, step, result, stopped := threading.Event())
                try:
                    changes = {
                        "add": self._add,
                        "leave": self._leave,
                        "replace": self._replace,
                        "regroup": self._regroup,
                    }
                    changes[step.change](step, result, loads)
                finally:
                    stopped.set()
                killing.result()
            ended_s = time.monotonic()
            time.sleep(self._calm_s)
        except BaseException:
            for load in loads:
                load.abandon()
            raise
        result.seconds = ended_s - began_s
        result.ideal = result.ideal or sum(max(0, slots - before.get(name, 0)) for name, slots in self._slots().items())
        operations = self._stop_loads(loads, result)
        result.before = _latency([each for each in operations if each.began_s < began_s])
        result.after = _latency([each for each in operations if each.began_s >= ended_s])
        during = [each for each in operations if began_s <= each.began_s < ended_s and not cluster.is_down(each)]
        starting = {id(each) for each in during if cluster.is_starting_another(each)}
        result.during = _latency([each for each in during if id(each) not in starting])
        result.starting = _latency([each for each in during if id(each) in starting])
        self._verify(result)
        return result

    # -- the load

    def _start_loads(self, name: str, rate: float) -> list[Load]:
        ports = list(self._cluster.ports.values())
        loads = [Load("mixed", ports, rate / PROCESSES, f"{name}:{number}:") for number in range(PROCESSES)]
        self._connect(loads)
        while not all(load.answered() for load in loads):
            time.sleep(0.05)
        return loads

    def _connect(self, loads: list[Load]) -> None:
        """Spreads the clients over all members."""
        ports = list(self._cluster.ports.values())
        for number, load in enumerate(loads):
            first = number * len(ports) // len(loads)
            load.connect(ports[first:] + ports[:first])

    def _stop_loads(self, loads: list[Load], result: Result | None = None) -> list[Operation]:
        """Keeps what was written, and sorts the errors."""
        operations: list[Operation] = []
        for story in [load.stop() for load in loads]:
            self._keys |= story.keys
            for key, increments in story.counters.items():
                self._counters.setdefault(key, Increments()).add(increments)
            operations += story.operations
            if result is not None:
                result.wrong_reads += story.wrong
                result.error_texts += story.errors
        if result is not None:
            self._cluster.find_ends(operations)
            self._count_errors(operations, result)
        return operations

    def _count_errors(self, operations: list[Operation], result: Result) -> None:
        errors, excused = Counter[str](), Counter[str]()
        for each in operations:
            if not each.error:
                continue
            if self._cluster.is_down(each):
                excused[each.error] += 1
            elif each.kind == "rmw" and each.error == "UNKNOWN":
                result.unknown_increments += 1
            else:
                errors[f"{each.kind} {each.error} at {each.port}"] += 1
                result.failed_reads += each.kind == "read"
                result.failed_writes += each.kind != "read"
        result.errors, result.excused = dict(errors), dict(excused)

    def _verify(self, result: Result) -> None:
        """Reads all keys that were ever written, a part through each member, and the counters through all."""
        result.checked = len(self._keys) + len(self._counters)
        ports, names = list(self._cluster.ports.values()), list(self._keys)
        for number, port in enumerate(ports):
            result.lost += read_all(port, {name: self._keys[name] for name in names[number :: len(ports)]}, READABLE_S)
            result.lost += read_all_counters(port, self._counters)

    # -- the changes

    def _slots(self) -> dict[str, int]:
        """By member."""
        return {each["node"]: each["slots"] for each in self._cluster.status().get("members", ())}

    def _add(self, step: Stage, result: Result, loads: list[Load]) -> None:
        with ThreadPoolExecutor() as pool:
            list(pool.map(self._cluster.add, step.nodes))
        self._connect(loads)
        self._wait_for_moves(result)

    def _leave(self, step: Stage, result: Result, loads: list[Load]) -> None:
        cluster = self._cluster
        leaving = {node: cluster.ports[node] for node in step.nodes}
        staying = next(port for node, port in cluster.ports.items() if node not in leaving)
        commands = [[_ringwise(), "leave", f"n{node}", "--port", str(staying)] for node in step.nodes]
        for process in [subprocess.Popen(command, stdout=subprocess.DEVNULL) for command in commands]:
            if process.wait():
                raise servers.BenchmarkError(f"{step.title}: 'ringwise leave' ended with status {process.returncode}")

        def move_clients() -> None:
            """The clients of a node that has ended go on through another one."""
            members = {member["node"] for member in cluster.status(staying).get("members", ())}
            for node, port in leaving.items():
                if members and f"n{node}" not in members and node in cluster.ports:
                    servers.until(lambda port=port: not servers.answers(port), f"n{node} ends")  # type: ignore[misc]
                    cluster.left.add(port)
                    del cluster.ports[node]
                    self._connect(loads)

        self._wait_for_moves(result, move_clients)
        move_clients()

    def _replace(self, step: Stage, result: Result, loads: list[Load]) -> None:
        cluster, (node,) = self._cluster, step.nodes
        asked = next(port for each, port in cluster.ports.items() if each != node)
        result.moved = result.ideal = self._slots()[f"n{node}"]
        serves = cluster.kill(node)
        time.sleep(DOWN_S)
        shutil.rmtree(cluster.data / f"n{node}")
        subprocess.run(
            [_ringwise(), "replace", f"n{node}", "--port", str(asked)], check=True, stdout=subprocess.DEVNULL
        )
        cluster.start(node)
        serves()

        def is_over() -> bool:
            info = _info(cluster.ports[node])
            self._share = info.get("fill_percent", 0) / 100
            return info.get("filling") == 0

        _wait(is_over, "the new disk has all data")

    def _regroup(self, step: Stage, result: Result, loads: list[Load]) -> None:
        at_node = "--port", str(self._cluster.ports[1])
        planned = subprocess.check_output([_ringwise(), "plan", "--regroup", "--json", *at_node])
        result.ideal = json.loads(planned)["slots"]
        subprocess.run([_ringwise(), "regroup", *at_node], check=True, stdout=subprocess.DEVNULL)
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

        _wait(is_over, "the change of the members is over")

    # -- the kills

    def _kill(self, step: Stage, result: Result, stopped: threading.Event) -> None:
        cluster = self._cluster
        for share, node, part in step.kills:
            while self._share < share:
                if stopped.wait(POLL_S):
                    raise servers.BenchmarkError(f"{step.title}: over before {part} was killed; take more --keys")
            self._say(f"  kill -9 of n{node}, {part}")
            serves = cluster.kill(node)
            time.sleep(DOWN_S)
            cluster.start(node)
            serves()
            result.killed.append(part)


def _ringwise() -> str:
    return str(Path(sys.executable).with_name("ringwise"))


def _wait(is_over: Callable[[], bool], what: str) -> None:
    deadline_s = time.monotonic() + STEP_S_MAX
    while not is_over():
        if time.monotonic() > deadline_s:
            raise servers.BenchmarkError(f"{what}: not within {STEP_S_MAX:.0f} s")
        time.sleep(POLL_S)


def _info(port: int) -> dict[str, Any]:
    with suppress(redis.RedisError), client_of(port) as client:
        return dict(client.info("ringwise"))
    return {}


def _latency(operations: list[Operation]) -> Latency | None:
    times = [each.seconds * 1000 for each in operations if not each.error]
    if len(times) < 2:
        return None
    cuts = quantiles(times, n=100, method="inclusive")
    return Latency(len(times), cuts[49], cuts[98], max(times))


HEADINGS = (
    "step",
    "killed and started again",
    "seconds",
    "slots moved",
    "÷ ideal",
    "failed reads",
    "failed writes",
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
    "longest wait, s",
    "lost",
)


def steady_rows(stories: Sequence[Story]) -> list[list[str]]:
    return [
        [each.client, f"{each.operations:,}", str(len(each.errors)), f"{each.longest_s:.1f}", str(len(each.wrong))]
        for each in stories
    ]


def notes(trial_rate: float, capacity: float, results: Sequence[Result], stories: Sequence[Story]) -> list[str]:
    texts = [f"{trial_rate:,.0f} operations a second, {SHARE:.0%} of {capacity:,.0f}"]
    for result in results:
        if result.errors:
            texts.append(f"FAILED {result.title}: {result.errors}: {'; '.join(result.error_texts[:5])}")
        for what, found in (("lost", result.lost), ("wrong reads", result.wrong_reads)):
            if found:
                texts.append(f"FAILED {result.title}: {len(found)} {what}: {'; '.join(found[:3])}")
    texts += [f"FAILED {each.client}: {'; '.join([*each.errors, *each.wrong][:5])}" for each in stories if each.failed]
    return texts


def work(given: argparse.Namespace, results: list[Result], stories: list[Story]) -> None:
    sets: list[grow_sets.Sets] = []
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringwise-grow-")))
        cluster = Cluster(stack, directory, given.nodes + 1)
        if given.logs:
            stack.callback(lambda: _keep_logs(cluster.data, given.logs))
        generator.preload(cluster.ports[1], given.keys, VALUE_BYTES)
        trial = Trial(cluster, given.keys, 4.0 if given.short or given.nodes else 15.0, report.say)
        if given.capacity:
            trial.capacity = given.capacity
        else:
            trial.measure_capacity()
        rate = trial.capacity * SHARE
        report.say(f"{given.keys:,} keys, {rate:,.0f} operations a second")
        clients = steady_clients(cluster.ports[1])
        for step in large_steps(given.nodes) if given.nodes else SHORT_STEPS if given.short else STEPS:
            if step.change == "regroup":
                sets.append(grow_sets.measure_sets("grown", list(cluster.ports.values())))
            report.say(step.title)
            results.append(trial.run(step))
            report.say(f"  {results[-1].seconds:.0f} s" + ", FAILED" * results[-1].failed)
            if step.change == "regroup":
                sets.append(grow_sets.measure_sets("regrouped", list(cluster.ports.values())))
        stories += [client.stop() for client in clients]
    machine = report.machine()
    texts = [*notes(rate, trial.capacity, results, stories), report.machine_text(machine)]
    report.show_table("A cluster that changes its members while it serves", HEADINGS, rows(results), 2)
    report.show_table("Clients that are started once", STEADY_HEADINGS, steady_rows(stories), 1)
    report.show_notes(texts)
    if given.nodes:
        sets.append(_measure_formed(given.nodes))
        report.show_table(f"{given.nodes} nodes", grow_sets.HEADINGS, [each.row() for each in sets], 1)
    if given.json:
        told = {"machine": machine, "capacity": trial.capacity, "rate": rate, "steps": [asdict(r) for r in results]}
        told["clients"] = [asdict(story) for story in stories]
        told["sets"] = [asdict(each) for each in sets]
        given.json.write_text(json.dumps(told, indent=1) + "\n")
    if given.markdown:
        tables = (
            report.markdown_table(HEADINGS, rows(results)),
            report.markdown_table(STEADY_HEADINGS, steady_rows(stories)),
            *([report.markdown_table(grow_sets.HEADINGS, [each.row() for each in sets])] if sets else []),
        )
        given.markdown.write_text("\n".join([*tables, *texts]) + "\n")


def _measure_formed(nodes: int) -> grow_sets.Sets:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringwise-grow-")))
        system = servers.ringwise(stack, directory / "cluster", "quorum", nodes=nodes)
        return grow_sets.measure_sets("formed", system.ports)


def _keep_logs(data: Path, kept: Path) -> None:
    kept.mkdir(parents=True, exist_ok=True)
    for log in [*data.glob("*.log"), data.parent / "log"]:
        shutil.copy(log, kept / log.name)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m checks.grow", description=(__doc__ or "").partition("\n")[0])
    sizes = parser.add_mutually_exclusive_group()
    sizes.add_argument("--short", action="store_true", help="3 → 4 → 3 nodes with few keys, in about a minute")
    sizes.add_argument("--nodes", type=int, default=0, help="grow to so many nodes, regroup, and add one more")
    parser.add_argument("--keys", type=int, help=f"written beforehand (default {KEYS:,}; with --short {KEYS // 2:,})")
    parser.add_argument("--capacity", type=float, help="operations a second, where it was measured before")
    parser.add_argument("--json", type=Path, help="write every figure")
    parser.add_argument("--markdown", type=Path, help="write the table as Markdown")
    parser.add_argument("--logs", type=Path, help="keep the nodes' logs in this directory")
    given = parser.parse_args()
    if given.nodes:
        if not NODES_MIN <= given.nodes <= NODES_MAX:
            parser.error(f"--nodes takes {NODES_MIN} to {NODES_MAX}")
        given.capacity = given.capacity or LARGE_CAPACITY
    given.keys = given.keys or (KEYS // 2 if given.short else KEYS)
    return given


def main() -> int:
    given = parse()
    results: list[Result] = []
    stories: list[Story] = []
    code = servers.run_to_the_end(lambda: work(given, results, stories))
    return code or int(any(result.failed for result in results) or any(each.failed for each in stories))


if __name__ == "__main__":
    sys.exit(main())
