"""Redis clients of other languages, unmodified: they connect, pipeline, use cluster mode and survive a kill (tests/clients/).

Their packages are installed into the user's cache, once. A language that is not on this machine is skipped.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from harness.go import GO_BUILD
from tests.cluster.conftest import Cluster
from tests.cluster.languages import install, node_folder

STEPS = ["plain", "pipelined", "cluster mode"]


def _node() -> list[str]:
    return ["node", str(node_folder() / "check.js")]


def _go() -> list[str]:
    return [str(install("go", "go", [*GO_BUILD, "-o", "check", "."]) / "check")]


@pytest.mark.long
@pytest.mark.parametrize("client", [_node, _go], ids=["ioredis", "go-redis"])
def test_a_client_of_another_language_works_and_survives_a_kill(client: object, tmp_path: Path) -> None:
    assert callable(client)
    command = client()
    with Cluster(tmp_path) as cluster:
        ports = [str(cluster.port + node) for node in range(cluster.nodes)]
        with subprocess.Popen(
            [*command, *ports], stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        ) as process:
            assert process.stdin is not None and process.stdout is not None and process.stderr is not None
            try:
                told = []
                for line in process.stdout:
                    told.append(line.strip())
                    if told[-1] == "ready":
                        cluster.kill(2)
                        process.stdin.write("killed\n")
                        process.stdin.flush()
                complaint = process.stderr.read()
                assert process.wait(60) == 0, complaint
            finally:
                process.kill()
        assert told[:3] == STEPS and told[-1].startswith("survived"), told
