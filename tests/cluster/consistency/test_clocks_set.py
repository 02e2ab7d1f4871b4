"""V7 on real nodes: two of three run a day ahead, by libfaketime, and then the clocks are set right."""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
import redis
from harness import servers
from tests.cluster.conftest import behind_a_false_clock


@pytest.mark.long
def test_the_cluster_recovers_without_restarts_and_stays_well_after_them(tmp_path):
    clock = tmp_path / "clock"
    clock.write_text("+1d\n")
    with ExitStack() as stack:
        nodes = servers.serve(stack, tmp_path)
        clients = [stack.enter_context(redis.Redis("127.0.0.1", node.port)) for node in nodes]

        def status():
            command = [Path(sys.executable).with_name("ringwise"), "status", "--port", str(nodes[0].port)]
            return subprocess.run(command, capture_output=True, text=True, check=False)

        def restart(some, behind=()):
            for node in some:
                node.stop()
                node.start(behind)
                servers.until(node.answers, f"{node.name} answers")

        restart(nodes[:2], behind_a_false_clock(clock))
        servers.until(lambda: "86400 s behind that of n1, n2" in " ".join(status().stdout.split()), "status names n3")
        assert status().returncode == 3
        for number in range(30):
            assert clients[0].set(f"k{number}", 1) and clients[1].set(f"lock{number}", "a", nx=True, ex=600)
        clock.write_text("+0d\n")
        for restarted in ([], nodes):
            restart(restarted)
            servers.until(lambda: status().returncode == 0, "all is well")
            for number in range(30):
                client, key, lock = clients[number % 3], f"k{number}", f"lock{number}"
                assert client.incr(key) == 2 and client.delete(key) == 1 and client.set(key, 1)
                assert not client.set(lock, "b", nx=True) and client.delete(lock) == 1
                assert client.set(lock, "b", nx=True, ex=600) and client.set(f"new{number}", 1)
