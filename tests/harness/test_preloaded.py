"""A forked `ringwise` behaves as one that starts anew."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from harness import preloaded
from harness.servers import RINGWISE, Node

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(sys.platform != "linux", reason="other systems do not fork it")]


def test_a_command_gets_its_directory_and_variables_and_gives_its_output_and_code(tmp_path):
    (tmp_path / "node.toml").write_text('level = "most"')
    variables, results = os.environ | {"RINGWISE_SERVE_WEIGHT": "heavy"}, set()
    for is_forked in (True, False):
        with preloaded.switched(is_forked):
            done = subprocess.run(
                [RINGWISE, "serve", "--config=node.toml"], cwd=tmp_path, env=variables, capture_output=True, timeout=60
            )
        results.add((done.returncode, done.stdout, done.stderr))
    ((code, _, error),) = results
    assert code == 2 and b"RINGWISE_SERVE_WEIGHT" in error


def test_a_node_of_a_test_is_forked_and_is_its_child(tmp_path):
    node = Node.at(tmp_path, "n1")
    node.start()
    try:
        assert preloaded.__file__ in Path(f"/proc/{node.pid}/cmdline").read_text()
    finally:
        assert node.end(signal.SIGKILL) == -signal.SIGKILL
