"""Celery, dramatiq, RQ, arq and BullMQ, unmodified, on five nodes: each task runs once, and none is lost when nodes fail.

    python -m checks.compatibility.task_queues [--tasks N] [--only rq] [--victims others] [--kills 1]
        [--pause] [--redis] [--grouped] [--workers 2]

Two workers are connected to different nodes, and the sender to that of the second worker. Each task appends its number to a file,
so the count does not rest on the cluster. Each run has its victims, which get SIGKILL and start again:

    none     no task may be lost or repeated
    others   each of the three nodes without clients, so the owners to which commands are forwarded. No task may be lost
    own      the node of the first worker. No task may be lost here either. But Celery takes a task with BRPOP, and notes it
             with a second command. If the kill falls between them, this check fails, as it does on Redis. It also fails if
             kombu crashes while it closes the broken connection, or if a further kill leaves its lock on the unfinished
             tasks, which then stay in `unacked` for five minutes

With `--pause`, each also gets SIGSTOP and SIGCONT: ten times for less than a request timeout, and once for long.
The faults are spread over the first half of the tasks, so that abandoned ones
come back while the others run.
`--redis` shows the same for Redis: it has the last run on a redis-server that syncs each write, with one worker.

`--victims paused` is a run of another kind, for RQ and Celery with their default settings. Each of three nodes has `--workers`
workers, and one node is paused for 1.2 s and for 4 s while they work. Then a redis-server is paused in the same way. On both, as
many workers must exit, and as many tasks be lost, fail or run twice.

`--victims datacenter` runs them in a grouped bucket at `local_quorum`, and kills the other one of two data centres. One worker is
older than the outage, and one starts during it. None may exit, and each task must succeed once.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import product
from pathlib import Path
from typing import NamedTuple

from harness import report, servers
from harness.dev_cluster import DevCluster
from harness.servers import BenchmarkError, Process
from harness.trials import Parser, Trial

from checks.compatibility import libraries

APPS = Path(__file__).resolve().with_name("task_queue_apps")
LIBRARIES = APPS.parents[2] / "build" / "task-queues"
PACKAGES = "celery[redis]==5.7.0", "redis==8.2.1", "dramatiq==2.2.1", "rq==3.1.0"
WORKERS = {
    "celery": "celery -A celery_app worker --concurrency 1 --without-gossip --without-mingle --hostname worker{number}",
    "dramatiq": "dramatiq dramatiq_app --processes 1 --threads 4",
    "rq": "rq_app",
    "arq": "arq_app",
    "bullmq": "bullmq_app",
}
VICTIMS = {"none": "no node", "others": "a node without clients", "own": "a worker's server"}
# With default settings: the worker, and what it says when it is ready.
DEFAULT_WORKERS = {
    "celery": ("celery -A celery_defaults worker --concurrency 2 --loglevel info --hostname worker{number}", "ready."),
    "rq": ("rq.cli worker --url {url}", "Listening on"),
}
PAUSES_S = 1.2, 4.0
TASKS_PER_WORKER = 15  # for each pause
NODES = 5
# Until the unfinished tasks of a worker go back into the queue: with faults, and without.
ABANDONED_S, NEVER_S = 5, 3_600
DOWN_S = ABANDONED_S + 1.0
SILENT_S_MAX = 90.0  # without a new task; RQ needs more than a minute to find an abandoned one
DEFAULT_SILENT_S_MAX = 30.0  # with default settings, no task comes back within minutes
REPEATS_S = 2.0  # after the last task, so that a repetition would be counted


def install() -> None:
    done = LIBRARIES / "packages"
    if not done.exists() or done.read_text() != " ".join(PACKAGES):
        report.say(f"installing {' and '.join(PACKAGES)} into {LIBRARIES}")
        shutil.rmtree(LIBRARIES, ignore_errors=True)
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "--no-warn-conflicts"]
        subprocess.run([*pip, "--target", str(LIBRARIES), *PACKAGES], check=True)
        done.write_text(" ".join(PACKAGES))


class Server(NamedTuple):
    port: int
    start: Callable[[], object]  # again

    def kill(self) -> None:
        """It is back when this returns."""
        os.kill(servers.pids_listening([self.port])[0], signal.SIGKILL)
        time.sleep(DOWN_S)
        self.start()
        servers.until(partial(servers.answers, self.port), "the killed server answers")

    def pause(self, pauses_s: Sequence[float] = (*[0.3, 0.5] * 5, DOWN_S)) -> None:
        pid = servers.pids_listening([self.port])[0]
        for seconds in pauses_s:
            time.sleep(0.2)
            os.kill(pid, signal.SIGSTOP)
            try:
                time.sleep(seconds)
            finally:
                os.kill(pid, signal.SIGCONT)


def _ringwise(stack: ExitStack, directory: Path, count: int = NODES) -> list[Server]:
    """In the order of their ids."""
    nodes = servers.serve(stack, directory, "--membership", "lan", count=count)
    nodes.sort(key=lambda node: str(servers.ask(node.port, "CLUSTER", "MYID")))
    subprocess.check_output([servers.RINGWISE, "bucket", "set", "1", "--grouped", f"--port={nodes[0].port}"])
    return [Server(node.port, node.start) for node in nodes]


def _redis(stack: ExitStack, directory: Path) -> list[Server]:
    directory.mkdir()
    port = servers.free_ports([0])
    words = f"redis-server --bind 127.0.0.1 --port {port} --appendonly yes --appendfsync always --dir".split()
    server = Server(port, lambda: stack.callback(Process([*words, str(directory)], directory / "log").stop))
    server.start()
    servers.until(partial(servers.answers, port), "redis-server answers")
    return [server]


class Run:
    """The programs of one library on some servers. Its methods raise BenchmarkError if one of them fails."""

    def __init__(self, trial: Trial, tasks: int, abandoned_s: int, database: int) -> None:
        self._trial, self._tasks, self._database = trial, tasks, database
        self._file = trial.directory / "runs"
        self._file.touch()
        self._settings = f"RUNS={self._file}", f"ABANDONED_S={abandoned_s}", f"PYTHONPATH={APPS}{os.pathsep}{LIBRARIES}"
        self._programs: list[Process] = []

    def url_of(self, server: Server) -> str:
        return f"redis://127.0.0.1:{server.port}/{self._database}"

    def start(self, name: str, server: Server, words: str, *settings: str, may_fail: bool = False) -> Process:
        first, *rest = words.split()
        command = [sys.executable, "-m", first]
        if (script := APPS / f"{first}.js").exists():
            command = [f"NODE_PATH={libraries.install('node') / 'node_modules'}", "node", str(script)]
        elif first == "arq_app":  # with its older redis-py
            command = [f"PYTHONPATH={APPS}{os.pathsep}{libraries.install('arq')}", *command]
        line = [
            "env",
            f"BROKER={self.url_of(server)}",
            *self._settings,
            *settings,
            *command,
            *rest,
        ]
        program = Process(line, self._trial.directory / f"{name}.log")
        if not may_fail:
            self._programs.append(program)
        self._trial.callback(_end, program)
        return program

    def call(self, server: Server, words: str) -> str:
        """Runs a program to its end, and returns what it has printed."""
        program = self.start("call", server, words)
        servers.until(lambda: program.popen.poll() is not None, f"{words} ends")
        if program.popen.returncode:
            raise BenchmarkError(f"{words} ended with status {program.popen.returncode}:\n{program.tail()}")
        return program.said()

    def counts(self) -> Counter[int]:
        """How often each task has run."""
        return Counter(map(int, self._file.read_text().split()))

    def wait_for(self, is_reached: Callable[[Counter[int]], bool], silent_s_max: float = SILENT_S_MAX) -> bool:
        """False if no more tasks run."""
        done, news_s = 0, time.monotonic()
        while not is_reached(counts := self.counts()):
            if len(counts) > done:
                done, news_s = len(counts), time.monotonic()
            elif time.monotonic() - news_s > silent_s_max:
                return False
            for failed in (each for each in self._programs if each.popen.poll()):
                raise BenchmarkError(f"{failed.log.stem} ended with status {failed.popen.returncode}:\n{failed.tail()}")
            time.sleep(0.2)
        return True

    def disturb(self, faults: list[tuple[str, Callable[[], None]]]) -> int:
        """Returns how many of them came before the tasks stopped running."""
        done, between = 0, self._tasks // 2 // len(faults)
        for count, (title, fault) in enumerate(faults):
            if not self.wait_for(partial(_has_run, min(self._tasks, done + between))):
                return count
            if (done := len(self.counts())) == self._tasks:
                raise BenchmarkError(f"all tasks have run before {title}; send more with --tasks")
            report.say(f"{title} after {done:,} tasks")
            fault()
        return len(faults)


def _has_run(tasks: int, counts: Counter[int]) -> bool:
    return len(counts) >= tasks


def _end(program: Process) -> None:
    if program.popen.poll() is None:
        os.killpg(program.popen.pid, signal.SIGKILL)
        program.popen.wait()


def run(
    trial: Trial, library: str, tasks: int, victims: str, kills: int, on_redis: bool, pauses: bool, grouped: bool
) -> tuple[Counter[int], int, float]:
    """How often each task has run, how many faults there were, and the tasks a second."""
    all_servers = (_redis if on_redis else _ringwise)(trial, trial.directory / "servers")
    used = all_servers[-2:]
    programs = Run(trial, tasks, NEVER_S if victims == "none" else ABANDONED_S, int(grouped))
    for at, server in enumerate(used):
        programs.start(f"worker{at}", server, WORKERS[library].format(number=at))
    sender = programs.start("sender", used[-1], f"{library}_app {tasks}")
    whose, struck = VICTIMS[victims], {"none": [], "others": all_servers[:-2], "own": used[:1]}[victims]
    faults: list[tuple[str, Callable[[], None]]] = []
    for server in struck * kills:
        faults += [(f"{whose} is killed", server.kill), *[(f"{whose} is paused", server.pause)] * pauses]
    programs.wait_for(partial(_has_run, 1))
    began_s, before = time.monotonic(), len(programs.counts())
    happened = programs.disturb(faults) if faults else 0
    have_all_run = programs.wait_for(partial(_has_run, tasks))
    rate = (len(programs.counts()) - before) / (time.monotonic() - began_s)
    if have_all_run:
        if not programs.wait_for(lambda _: sender.popen.poll() == 0):
            raise BenchmarkError(f"the sender does not get its results:\n{sender.tail()}")
        time.sleep(REPEATS_S)
    return programs.counts(), happened, rate


class Outcome(NamedTuple):
    tasks: int
    exits: int  # of workers
    lost: int
    failed: int  # They have run, but the library knows of no success.
    repeats: int


def run_with_defaults(trial: Trial, library: str, workers_per_node: int, on_redis: bool) -> Outcome:
    directory = trial.directory / "servers"
    nodes = _redis(trial, directory) * 3 if on_redis else _ringwise(trial, directory, 3)
    programs, (words, ready) = Run(trial, 0, NEVER_S, 0), DEFAULT_WORKERS[library]
    workers = [
        programs.start(f"worker{at}", node, words.format(number=at, url=programs.url_of(node)), may_fail=True)
        for at, node in enumerate(nodes * workers_per_node)
    ]
    for worker in workers:
        worker.wait_for(ready)
    tasks, hold = 0, trial.directory / "hold"
    for seconds in PAUSES_S:
        hold.touch()  # so that the workers are busy when the pause begins, however slow the sender is
        first, tasks = tasks, tasks + TASKS_PER_WORKER * len(workers)
        programs.call(nodes[-1], f"{library}_defaults send {first} {tasks}")
        hold.unlink()
        nodes[0].pause([seconds])
        programs.wait_for(partial(_has_run, tasks), DEFAULT_SILENT_S_MAX)
    return _outcome(programs, nodes[-1], library, workers, tasks)


def _outcome(programs: Run, server: Server, library: str, workers: list[Process], tasks: int) -> Outcome:
    succeeded = int(programs.call(server, f"{library}_defaults count {tasks}").split()[-1])
    time.sleep(REPEATS_S)
    exited = [worker for worker in workers if worker.popen.poll() is not None]
    for worker in exited:
        report.say(f"{worker.log.stem} has exited:\n{worker.tail()}")
    runs = programs.counts()
    if succeeded < len(runs):
        for worker in workers:
            errors = [line for line in worker.said().splitlines() if "error" in line.lower()]
            report.say("\n".join([f"{worker.log.stem} has logged {len(errors)} lines with errors", *errors[:10]]))
    return Outcome(tasks, len(exited), tasks - len(runs), len(runs) - succeeded, runs.total() - len(runs))


def run_without_a_datacenter(trial: Trial, library: str) -> Outcome:
    cluster = DevCluster.of(trial, "--datacenters", "2", nodes=6)
    # Celery's scripts and RQ's watched transactions use several keys, which only as one group need no other data centre.
    cluster.command("bucket", "set", 1, "--grouped", "--level", "local_quorum", "--port", cluster.port)
    homes = {node: cluster.client(node).info("server")["datacenter"] for node in cluster.ports}
    far = [node for node, home in homes.items() if home != homes[1]]
    near = [Server(port, partial(cluster.start_again, node)) for node, port in cluster.ports.items() if node not in far]
    programs, (words, ready) = Run(trial, 0, NEVER_S, 1), DEFAULT_WORKERS[library]
    workers, tasks = [], 0
    for at, node in enumerate(near[:2]):
        if workers:
            cluster.kill(*far)
        line = words.format(number=at, url=programs.url_of(node))
        workers.append(programs.start(f"worker{at}", node, line, may_fail=True))
        workers[-1].wait_for(ready)
        first, tasks = tasks, tasks + TASKS_PER_WORKER * len(workers)
        programs.call(near[-1], f"{library}_defaults send {first} {tasks}")
        programs.wait_for(partial(_has_run, tasks), DEFAULT_SILENT_S_MAX)
        outcome = _outcome(programs, near[-1], library, workers, tasks)
    return outcome


def check_outages(trial: Trial, only: list[str]) -> None:
    rows = []
    for library in only:
        with trial.part(f"{library}, a data centre killed") as part:
            outcome = run_without_a_datacenter(part, library)
            part.expect(outcome == Outcome(outcome.tasks, 0, 0, 0, 0), f"{outcome}")
        rows.append([library, *outcome])
    trial.table("One of two data centres is down", ("library", *Outcome._fields), rows)


def compare_pauses(trial: Trial, only: list[str], workers_per_node: int) -> None:
    rows = []
    for library in only:
        outcomes = {}
        for system in "Ringwise", "Redis":
            with trial.part(f"{library}, {system} paused") as part:
                outcomes[system] = run_with_defaults(part, library, workers_per_node, system == "Redis")
            rows.append([library, system, 3 * workers_per_node, *outcomes[system]])
        trial.expect(outcomes["Ringwise"] == outcomes["Redis"], f"{library} has other outcomes of pauses: {outcomes}")
    trial.table("Pauses, with default settings", ("library", "server", "workers", *Outcome._fields), rows, 2)


def check(
    trial: Trial,
    tasks: int,
    only: list[str],
    victims: list[str],
    kills: int,
    redis: bool,
    pause: bool,
    grouped: bool,
    workers: int,
) -> None:
    install()
    kinds = ["own"] if redis else victims if kills else ["none"]
    with_defaults = [library for library in only if library in DEFAULT_WORKERS]
    if with_defaults and "paused" in kinds:
        compare_pauses(trial, with_defaults, workers)
    if with_defaults and "datacenter" in kinds:
        check_outages(trial, with_defaults)
    if not (kinds := [kind for kind in kinds if kind in VICTIMS]):
        trial.expect(with_defaults, f"these victims are only for {' and '.join(DEFAULT_WORKERS)}")
        return
    rows = []
    for library, kind in product(only, kinds):
        fault = "killed and paused" if pause else "killed"
        cluster = f"Redis, {fault}" if redis else f"{VICTIMS[kind]} {fault}"
        with trial.part(f"{library}, {cluster}") as part:
            runs, happened, rate = run(part, library, tasks, kind, kills, redis, pause, grouped)
            lost, repeats = tasks - len(runs), runs.total() - len(runs)
            part.expect(not lost, f"{lost:,} tasks are lost")
            part.expect(kind != "none" or not repeats, f"{repeats:,} tasks were repeated without a fault")
        rows.append([library, cluster, tasks, happened, lost, repeats, round(rate)])
        report.say(f"{library}, {cluster}: {lost:,} lost, {repeats:,} repeats")
    trial.table("Tasks", ("library", "cluster", "tasks", "faults", "lost", "repeats", "tasks a second"), rows, 2)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--tasks", type=int, default=10_000)
    parser.add_some_of("--only", WORKERS)
    parser.add_some_of("--victims", [*VICTIMS, "paused", "datacenter"])
    parser.add_argument("--kills", type=int, default=1, help="of each victim; 0: only the healthy run")
    parser.add_argument("--pause", action="store_true", help="also pause each node that is killed")
    parser.add_argument("--redis", action="store_true", help="kill a redis-server in the place of the cluster")
    parser.add_argument("--grouped", action="store_true", help="use a grouped bucket")
    parser.add_argument("--workers", type=int, default=2, help="of each node, with --victims paused")
    parser.run(check)
