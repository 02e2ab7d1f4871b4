"""V7 on real nodes, whose clocks libfaketime sets wrong, and right again."""

from __future__ import annotations

import subprocess
from contextlib import ExitStack
from functools import partial

import pytest
import redis
from harness import servers
from tests.cluster.conftest import behind_a_false_clock


def status_of(node):
    command = [servers.RINGWISE, "status", "--port", str(node.port)]
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.mark.long
def test_one_clock_that_is_seconds_off_is_named_and_changes_no_time_to_live(tmp_path):
    (clock := tmp_path / "clock").write_text("+20s\n")
    with ExitStack() as stack:
        nodes = servers.serve(stack, tmp_path)
        clients = [stack.enter_context(redis.Redis("127.0.0.1", node.port)) for node in nodes]
        nodes[2].stop()
        nodes[2].start(behind_a_false_clock(clock))
        servers.until(nodes[2].takes_writes, "n3 takes writes")

        def says(text):
            return text in " ".join(status_of(nodes[0]).stdout.split())

        for offset, text in ("+20s", "20 s ahead of"), ("-20s", "20 s behind"), ("+1s", "1 s ahead of"):
            clock.write_text(f"{offset}\n")
            servers.until(partial(says, f"n3: this machine's clock is {text} that of n1, n2"), "status names n3", 30)
            for writer in clients:
                assert writer.set("key", offset, ex=10)
                assert [(each.get("key"), 5 < each.ttl("key") <= 10) for each in clients] == [
                    (offset.encode(), True)
                ] * 3
        clock.write_text("+0s\n")
        servers.until(lambda: status_of(nodes[0]).returncode == 0, "all is well")


@pytest.mark.long
def test_the_cluster_recovers_without_restarts_and_stays_well_after_them(tmp_path):
    clock = tmp_path / "clock"
    clock.write_text("+1d\n")
    with ExitStack() as stack:
        nodes = servers.serve(stack, tmp_path)
        clients = [stack.enter_context(redis.Redis("127.0.0.1", node.port)) for node in nodes]

        status = partial(status_of, nodes[0])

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
