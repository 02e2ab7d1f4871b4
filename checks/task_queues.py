"""Celery and dramatiq, unmodified, on a grouped bucket: each task runs once, and what happens to the tasks when nodes are killed.

    python -m checks.task_queues [--tasks 10000] [--only celery] [--kills 1] [--redis]

Two workers are connected to different nodes, and the sender to that of the second worker. Each task appends its number to a file,
so the count does not rest on the cluster. In the run with faults, nodes get SIGKILL and are started again:

1. After a quarter of the tasks, the node without clients. It has the lowest id, so the others reserve there. No task may be lost.
2. Once the first half has run, the node of the first worker (`--kills` times). No task may be lost here either. But
   Celery takes a task with BRPOP, and notes it with a second command. If the kill falls between them, this check fails.

`--redis` shows the same for Redis: it runs the second part on a redis-server that syncs each write, with one worker.
"""

from __future__ import annotations

import argparse
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import NamedTuple

from harness import report, servers
from harness.servers import BenchmarkError, Process

APPS = Path(__file__).resolve().with_name("task_queue_apps")
LIBRARIES = APPS.parents[1] / "build" / "task-queues"
PACKAGES = "celery[redis]==5.5.3", "dramatiq==1.18.0"
WORKERS = {
    "celery": "celery -A celery_app worker --concurrency 1 --without-gossip --without-mingle --hostname worker{number}",
    "dramatiq": "dramatiq dramatiq_app --processes 1 --threads 4",
}
# Until the unfinished tasks of a worker go back into the queue: with faults, and without.
ABANDONED_S, NEVER_S = 5, 3_600
DOWN_S = ABANDONED_S + 1.0
SILENT_S_MAX = 45.0  # without a new task
REPEATS_S = 2.0  # after the last task, so that a repetition would be counted


def install() -> None:
    done = LIBRARIES / "packages"
    if not done.exists() or done.read_text() != " ".join(PACKAGES):
        report.say(f"installing {' and '.join(PACKAGES)} into {LIBRARIES}")
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "--no-warn-conflicts", "--upgrade"]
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


def _ringwise(stack: ExitStack, directory: Path) -> list[Server]:
    """In the order of their ids."""
    nodes = servers.serve(stack, directory, "--membership", "lan")
    nodes.sort(key=lambda node: str(servers.ask(node.port, "CLUSTER", "MYID")))
    words = [str(Path(sys.executable).with_name("ringwise")), "bucket", "set", "1", "--grouped"]
    subprocess.run([*words, "--port", str(nodes[0].port)], check=True, capture_output=True)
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

    def __init__(self, stack: ExitStack, tasks: int, abandoned_s: int, directory: Path) -> None:
        self._stack, self._tasks, self._directory = stack, tasks, directory
        self._file = directory / "runs"
        self._file.touch()
        self._settings = f"RUNS={self._file}", f"ABANDONED_S={abandoned_s}", f"PYTHONPATH={APPS}{os.pathsep}{LIBRARIES}"
        self._programs: list[Process] = []

    def start(self, name: str, server: Server, words: str) -> Process:
        line = [
            "env",
            f"BROKER=redis://127.0.0.1:{server.port}/1",
            *self._settings,
            sys.executable,
            "-m",
            *words.split(),
        ]
        self._programs.append(program := Process(line, self._directory / f"{name}.log"))
        self._stack.callback(_end, program)
        return program

    def counts(self) -> Counter[int]:
        """How often each task has run."""
        return Counter(map(int, self._file.read_text().split()))

    def wait_for(self, is_reached: Callable[[Counter[int]], bool]) -> bool:
        """False if no more tasks run."""
        done, news_s = 0, time.monotonic()
        while not is_reached(counts := self.counts()):
            if len(counts) > done:
                done, news_s = len(counts), time.monotonic()
            elif time.monotonic() - news_s > SILENT_S_MAX:
                return False
            for failed in (each for each in self._programs if each.popen.poll()):
                raise BenchmarkError(f"{failed.log.stem} ended with status {failed.popen.returncode}:\n{failed.tail()}")
            time.sleep(0.2)
        return True

    def kill_after(self, done: int, server: Server, whose: str) -> bool:
        if is_reached := self.wait_for(lambda counts: len(counts) >= done):
            if (done := len(self.counts())) == self._tasks:
                raise BenchmarkError(f"all tasks have run before {whose} was killed; send more with --tasks")
            report.say(f"{whose} is killed after {done:,} tasks")
            server.kill()
        return is_reached


def _end(program: Process) -> None:
    if program.popen.poll() is None:
        os.killpg(program.popen.pid, signal.SIGKILL)
        program.popen.wait()


def run(library: str, tasks: int, kills: int, on_redis: bool, directory: Path) -> tuple[Counter[int], int]:
    """How often each task has run, and how often the server of a worker was killed."""
    with ExitStack() as stack:
        all_servers = (_redis if on_redis else _ringwise)(stack, directory / "servers")
        used = all_servers[-2:]
        programs = Run(stack, tasks, ABANDONED_S if kills else NEVER_S, directory)
        for at, server in enumerate(used):
            programs.start(f"worker{at}", server, WORKERS[library].format(number=at))
        sender = programs.start("sender", used[-1], f"{library}_app {tasks}")
        if kills and not on_redis:
            programs.kill_after(tasks // 4, all_servers[0], "the node without clients")
        killed, half = 0, tasks // 2
        if kills and programs.wait_for(lambda counts: all(map(counts.__contains__, range(half)))):
            killed = sum(
                programs.kill_after(half + at * half // kills, used[0], "a worker's server") for at in range(kills)
            )
        if programs.wait_for(lambda counts: len(counts) == tasks):
            if not programs.wait_for(lambda _: sender.popen.poll() == 0):
                raise BenchmarkError(f"the sender does not get its results:\n{sender.tail()}")
            time.sleep(REPEATS_S)
        return programs.counts(), killed


def work(tasks: int, libraries: list[str], kills: int, on_redis: bool) -> None:
    install()
    rows, failures = [], []
    for library in libraries:
        for faults in (kills,) if on_redis else sorted({0, kills}):
            with tempfile.TemporaryDirectory(prefix="ringwise-tasks-") as directory:
                runs, killed = run(library, tasks, faults, on_redis, Path(directory))
            cluster = "Redis, killed" if on_redis else "nodes killed" if faults else "healthy"
            lost, repeats = tasks - len(runs), runs.total() - len(runs)
            rows.append([library, cluster, f"{tasks:,}", str(killed), f"{lost:,}", f"{repeats:,}"])
            report.say(f"{library}, {cluster}: {lost:,} lost, {repeats:,} repeats")
            if lost or (repeats and not faults):
                failures.append(f"{library}, {cluster}")
    print(report.markdown_table(("library", "cluster", "tasks", "kills under a worker", "lost", "repeats"), rows))
    if failures:
        raise BenchmarkError(f"tasks were lost, or repeated without a fault: {'; '.join(failures)}")


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m checks.task_queues", description=(__doc__ or "").partition("\n")[0]
    )
    parser.add_argument("--tasks", type=int, default=10_000)
    parser.add_argument("--only", choices=WORKERS)
    parser.add_argument("--kills", type=int, default=1, help="of the node of a worker; 0: only the healthy run")
    parser.add_argument("--redis", action="store_true", help="kill a redis-server in the place of the cluster")
    given = parser.parse_args()
    libraries = [given.only] if given.only else list(WORKERS)
    return servers.run_to_the_end(lambda: work(given.tasks, libraries, given.kills, given.redis))


if __name__ == "__main__":
    sys.exit(main())
