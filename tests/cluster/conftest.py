"""Clusters of real processes, started as a user starts them: `ringwise dev` in a directory of its own, on free ports."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import redis
from harness import servers
from harness.ports import free_base
from redis.backoff import NoBackoff
from redis.retry import Retry

RINGWISE = str(Path(sys.executable).parent / "ringwise")
HERE = Path(__file__).parent
# Far above what any step takes on a machine that is busy with other tests; it only bounds a failure.
PATIENCE_S = 90.0


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if HERE in item.path.parents:
            item.add_marker(pytest.mark.cluster)


def until(condition: Callable[[], bool], what: str, patience_s: float = PATIENCE_S) -> None:
    """Wait for a condition; fail, saying for what, where it does not come."""
    deadline = time.monotonic() + patience_s
    while not condition():
        assert time.monotonic() < deadline, f"waited {patience_s:.0f} s for: {what}"
        time.sleep(0.02)


def run_program(name: str, figures: Path, *options: str) -> tuple[Any, str]:
    """Runs `python -m NAME`, which has to end well. Returns the figures that it has written, and what it has printed."""
    done = subprocess.run(
        [sys.executable, "-m", name, *options, "--json", str(figures)],
        cwd=HERE.parents[1],
        capture_output=True,
        text=True,
        timeout=280,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads(figures.read_text()), done.stdout


def behind_a_false_clock(offset: Path) -> list[str]:
    """The words before a command whose wall clock differs by what this file says, such as `+2s`."""
    library = servers.faketime_library()
    assert library, "run scripts/debian-packages libfaketime"
    words = ["env", f"LD_PRELOAD={library}", f"FAKETIME_TIMESTAMP_FILE={offset}", "FAKETIME_CACHE_DURATION=1"]
    return [*words, "FAKETIME_DONT_FAKE_MONOTONIC=1", "NO_FAKE_STAT=1", "FAKETIME_FORCE_MONOTONIC_FIX=0"]


class Cluster:
    """`ringwise dev` in a directory."""

    def __init__(self, directory: Path, *options: str, nodes: int = 3) -> None:
        self.directory = directory
        self.port = free_base(nodes)
        self.nodes = nodes
        self.output = directory / "dev.out"
        self._options = options
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start it, and wait until it says that it is ready."""
        with self.output.open("wb") as output:
            self._process = subprocess.Popen(
                [RINGWISE, "dev", "--nodes", str(self.nodes), "--port", str(self.port), *self._options],
                cwd=self.directory,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
            )
        ready = '{"seconds":' if "--json" in self._options else "Ctrl-C stops it"
        until(lambda: ready in self.said() or self._process_ended(), "the cluster to be ready")
        assert not self._process_ended(), self.said()

    def said(self) -> str:
        return self.output.read_text()

    def stop(self) -> None:
        """A clean stop, as by Ctrl-C."""
        process = self._process
        assert process is not None
        process.send_signal(signal.SIGINT)
        assert process.wait(PATIENCE_S) == 0, self.said()
        self._process = None

    def supervisor(self) -> subprocess.Popen[bytes]:
        assert self._process is not None
        return self._process

    def client(self, node: int) -> redis.Redis:
        """A plain client of one node, which tells every error instead of trying again."""
        return redis.Redis(
            port=self.port + node - 1, socket_timeout=30, retry=Retry(NoBackoff(), 0), decode_responses=True
        )

    def pid(self, node: int) -> int:
        with self.client(node) as client:
            return int(client.info("server")["process_id"])

    def kill(self, *nodes: int) -> None:
        """kill -9, all at once; returns when the supervisor knows."""
        pids = [self.pid(node) for node in nodes]
        for pid in pids:
            os.kill(pid, signal.SIGKILL)
        notices = [f"n{node} (pid {pid}) was killed" for node, pid in zip(nodes, pids, strict=True)]
        until(lambda: all(notice in self.said() for notice in notices), "the kill to be noticed")

    def command(self, *arguments: str, code: int | None = 0) -> str:
        """`ringwise …` in the cluster's directory; what it printed. `code`: how it must end; None: anyhow."""
        done = subprocess.run(
            [RINGWISE, *arguments], cwd=self.directory, capture_output=True, text=True, timeout=PATIENCE_S, check=False
        )
        assert code in (None, done.returncode), done
        return done.stdout + done.stderr

    def abandon(self) -> None:
        """Whatever is left, after a test that may have failed anywhere."""
        process = self._process
        if process is not None and process.poll() is None:
            process.terminate()
            try:
                process.wait(PATIENCE_S)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()

    def logs(self) -> str:
        return "\n".join(
            f"--- {path.name}\n{path.read_text()[-4000:]}" for path in sorted(self.directory.glob("data/*.log"))
        )

    def _process_ended(self) -> bool:
        return self._process is not None and self._process.poll() is not None


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster for tests that leave it as it was."""
    cluster = Cluster(tmp_path_factory.mktemp("shared"))
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.abandon()


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """A cluster of the test's own, running."""
    cluster = Cluster(tmp_path)
    try:
        cluster.start()
        yield cluster
        problems = re.findall(r"^.* (?:error|critical) .*$", cluster.logs(), re.MULTILINE)
        assert not problems, cluster.logs()
    finally:
        cluster.abandon()
