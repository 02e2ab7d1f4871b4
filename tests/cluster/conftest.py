"""Clusters of real processes, started as a user starts them: `ringwise dev` in a directory of its own, on free ports."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from harness import servers
from harness.dev_cluster import DevCluster as Cluster
from harness.ports import free_base as free_base

RINGWISE = str(servers.RINGWISE)
HERE = Path(__file__).parent
PATIENCE_S = servers.START_SECONDS_MAX


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if HERE in item.path.parents:
            item.add_marker(pytest.mark.cluster)


def until(condition: Callable[[], bool], what: str, patience_s: float = PATIENCE_S) -> None:
    """Wait for a condition; fail, saying for what, where it does not come."""
    servers.until(condition, what, patience_s)


def run_program(name: str, figures: Path, *options: str) -> tuple[Any, str]:
    """Runs `python -m NAME`, which has to end well. Returns the figures that it has written, and what it has printed."""
    # `timeout` sends SIGTERM, so a program that hangs still stops its nodes.
    done = subprocess.run(
        ["timeout", "280", sys.executable, "-m", name, *options, "--json", str(figures)],
        cwd=HERE.parents[1],
        capture_output=True,
        text=True,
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


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster for tests that leave it as it was."""
    with Cluster(tmp_path_factory.mktemp("shared")) as cluster:
        yield cluster


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """A cluster of the test's own, running."""
    with Cluster(tmp_path) as cluster:
        yield cluster
        problems = re.findall(r"^.* (?:error|critical) .*$", cluster.logs(), re.MULTILINE)
        assert not problems, cluster.logs()
