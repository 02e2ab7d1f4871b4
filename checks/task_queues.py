"""Celery and dramatiq, unmodified, on a grouped bucket: each task runs once, and none is lost when a node is killed.

    python -m checks.task_queues [--tasks 10000] [--only celery]

Two workers and a sender are connected to different nodes. Each task appends its number to a file, so the count does not rest on
the cluster. The node with the lowest id, at which the others reserve, gets SIGKILL after a third of the tasks.

One worker of dramatiq is connected to that node. None of Celery is: it takes a task with BRPOP, and notes it with a second
command, so it loses the task if its connection ends between the two, on Redis as well.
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
from contextlib import ExitStack
from pathlib import Path

from harness import report, servers
from harness.servers import BenchmarkError, Process

APPS = Path(__file__).resolve().with_name("task_queue_apps")
LIBRARIES = APPS.parents[1] / "build" / "task-queues"
PACKAGES = "celery[redis]==5.5.3", "dramatiq==1.18.0"
WORKERS = {
    "celery": "celery -A celery_app worker --concurrency 1 --hostname worker{number}",
    "dramatiq": "dramatiq dramatiq_app --processes 1 --threads 4",
}
SILENT_S_MAX = 90.0  # without a new task
REPEATS_S = 2.0  # after the last task, so that a repetition would be counted


def install() -> None:
    done = LIBRARIES / "packages"
    if not done.exists() or done.read_text() != " ".join(PACKAGES):
        report.say(f"installing {' and '.join(PACKAGES)} into {LIBRARIES}")
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "--no-warn-conflicts", "--upgrade"]
        pip += [
            "--target",
            str(LIBRARIES),
        ]
        subprocess.run([*pip, *PACKAGES], check=True)
        done.write_text(" ".join(PACKAGES))


def run(library: str, tasks: int, kills: bool, directory: Path) -> Counter[int]:
    """How often each task has run. Raises BenchmarkError if a program fails."""
    runs = directory / "runs"
    runs.touch()
    with ExitStack() as stack:
        nodes = servers.serve(stack, directory / "nodes", "--membership", "lan")
        victim, *others = sorted(
            (node.port for node in nodes), key=lambda port: str(servers.ask(port, "CLUSTER", "MYID"))
        )
        ringwise = Path(sys.executable).with_name("ringwise")
        subprocess.run(
            [ringwise, "bucket", "set", "1", "--grouped", "--port", str(victim)], check=True, stdout=subprocess.DEVNULL
        )

        def start(name: str, port: int, words: str) -> Process:
            settings = f"BROKER=redis://127.0.0.1:{port}/1", f"RUNS={runs}", f"PYTHONPATH={APPS}{os.pathsep}{LIBRARIES}"
            process = Process(["env", *settings, sys.executable, "-m", *words.split()], directory / f"{name}.log")
            stack.callback(process.stop)
            return process

        ports = others if kills and library == "celery" else [victim, others[1]]
        workers = [start(f"worker{at}", port, WORKERS[library].format(number=at)) for at, port in enumerate(ports)]
        sender = start("sender", others[0], f"{library}_app {tasks}")
        done, news_s = 0, time.monotonic()
        while (done < tasks or sender.popen.poll() is None) and time.monotonic() - news_s < SILENT_S_MAX:
            time.sleep(0.2)
            if (now := len(set(runs.read_text().split()))) > done:
                done, news_s = now, time.monotonic()
            if kills and done >= tasks // 3:
                kills = False
                os.kill(servers.pids_listening([victim])[0], signal.SIGKILL)
                report.say(f"a node was killed after {done:,} tasks")
            for failed in (each for each in (sender, *workers) if each.popen.poll()):
                raise BenchmarkError(f"{failed.log.stem} ended with status {failed.popen.returncode}:\n{failed.tail()}")
        if sender.popen.poll() is None and done == tasks:
            raise BenchmarkError(f"the sender does not get its results:\n{sender.tail()}")
        if done < tasks:
            report.say(workers[-1].tail())
        time.sleep(REPEATS_S)
        for worker in workers:  # a worker without its node would wait for it
            os.killpg(worker.popen.pid, signal.SIGKILL)
    return Counter(map(int, runs.read_text().split()))


def work(tasks: int, libraries: list[str]) -> None:
    install()
    rows, failures = [], []
    for library in libraries:
        for kills, cluster in enumerate(("healthy", "a node killed")):
            with tempfile.TemporaryDirectory(prefix="ringwise-tasks-") as directory:
                runs = run(library, tasks, bool(kills), Path(directory))
            lost, repeats = tasks - len(runs), runs.total() - len(runs)
            rows.append([library, cluster, f"{tasks:,}", f"{lost:,}", f"{repeats:,}"])
            report.say(f"{library}, {cluster}: {lost:,} lost, {repeats:,} repeats")
            if lost or (repeats and not kills):
                failures.append(f"{library}, {cluster}")
    print(report.markdown_table(("library", "cluster", "tasks", "lost", "repeats"), rows))
    if failures:
        raise BenchmarkError(f"tasks were lost, or repeated without a fault: {'; '.join(failures)}")


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m checks.task_queues", description=(__doc__ or "").partition("\n")[0]
    )
    parser.add_argument("--tasks", type=int, default=10_000)
    parser.add_argument("--only", choices=WORKERS)
    given = parser.parse_args()
    return servers.run_to_the_end(lambda: work(given.tasks, [given.only] if given.only else list(WORKERS)))


if __name__ == "__main__":
    sys.exit(main())
