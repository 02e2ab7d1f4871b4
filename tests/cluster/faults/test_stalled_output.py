"""B3 on real processes: nobody reads their output, or they have no free file descriptor for a while."""

import http.client
import os
import re
import resource
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress

import pytest
import redis
from harness import servers
from harness.clients import call, client_of
from tests.cluster.conftest import PATIENCE_S, RINGWISE, free_base, until

from ringwise.admin.supervision.dev_layout import Layout
from ringwise.admin.supervision.supervisor import ask

LONG_LINE = "ACL", "DELUSER", *(f"{number:0100}" for number in range(30))


@contextmanager
def stalled(directory, *words):
    """Runs a command whose stdout and stderr are a full pipe. Yields the process and the other end."""
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    with suppress(BlockingIOError):
        while True:
            os.write(writing, b"\n" * 512)
    os.set_blocking(writing, True)
    process = subprocess.Popen(words, cwd=directory, stdout=writing, stderr=writing)
    os.close(writing)
    try:
        with os.fdopen(reading) as output:
            yield process, output
    finally:
        process.terminate()
        process.wait(PATIENCE_S)


def http_to(port):
    return closing(http.client.HTTPConnection("127.0.0.1", port + 1000, timeout=PATIENCE_S))


def get(connection, path):
    connection.request("GET", path)
    response = connection.getresponse()
    assert response.status == 200, path
    return response.read().decode()


def test_a_node_serves_on_and_runs_no_command_without_its_audit_line(tmp_path):
    port = free_base(1)
    words = RINGWISE, "serve", *servers.port_options(port), "--replicas=1"
    with ThreadPoolExecutor(1) as pool, stalled(tmp_path, *words) as (node, output):
        until(lambda: servers.takes_writes(port), "a write")
        with client_of(port) as client, http_to(port) as web:
            accepted = 0
            with pytest.raises(redis.ResponseError, match="stderr queue is full"):
                while accepted < 2_000:
                    client.execute_command(*LONG_LINE)
                    accepted += 1
            assert client.set("k", "v") and get(web, "/health")
            assert str(servers.ask(port, "FLUSHALL")).startswith("TRYAGAIN")
            [reply] = client.pipeline().flushdb().execute(raise_on_error=False)
            assert "stderr queue is full" in str(reply) and client.get("k") == "v"
            assert float(re.search(r"\nringwise_log_lines_dropped_total (.*)", get(web, "/metrics"))[1]) >= 3
        reading = pool.submit(output.read)
        try:
            until(lambda: servers.ask(port, "FLUSHALL") == "OK", "room in the queue")
        finally:
            node.terminate()
        log = reading.result(PATIENCE_S)
    assert log.count("ACL DELUSER") == accepted > 100 and log.count("FLUSHALL") == 1
    assert log.endswith("stopped clean=True\n")


@pytest.mark.long
@pytest.mark.parametrize("command", ["serve", "dev"])
def test_a_supervisor_starts_a_node_again_and_stops(tmp_path, command):
    port = free_base(2)
    options = [*servers.port_options(port), "--processes=1"] if command == "serve" else [f"--port={port}", "--nodes=1"]
    with stalled(tmp_path, RINGWISE, command, *options, "--replicas=1") as (supervisor, _):
        until(lambda: servers.takes_writes(port), "a write")
        if command == "dev":
            until(lambda: Layout.open(tmp_path / "data", None, None, None).state.formed, "its welcome")
            ask(tmp_path / "data", "stop", 1)
            ask(tmp_path / "data", "start", 1)
        else:
            os.kill(call(port, "INFO", "server")["process_id"], signal.SIGKILL)
        until(lambda: servers.takes_writes(port), "a write after the restart")
        supervisor.terminate()
        assert supervisor.wait(PATIENCE_S) == 0


@pytest.mark.long
@pytest.mark.parametrize("is_read", [True, False])
def test_a_fatal_error_is_written_or_else_does_not_hang(tmp_path, is_read):
    program = """if True:
        import sys
        from ringwise.runtime import queued_output, serve
        sys.stderr = queued_output.queued(sys.stderr)
        serve.log.set_up("n1")
        for number in range(200):
            serve.log.info("earlier")
        open("is_failing", "w").close()
        serve._fail(ValueError("the last words"))
    """
    with stalled(tmp_path, sys.executable, "-c", program) as (process, output):
        until((tmp_path / "is_failing").exists, "the error")
        assert not is_read or output.read().endswith("ValueError: the last words\n")
        assert process.wait(PATIENCE_S) == 70


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit")
@pytest.mark.usefixtures("fresh_interpreters")
def test_a_node_without_a_free_descriptor_serves_its_connections_and_recovers(tmp_path):
    node = servers.Node.at(tmp_path, "n1", "--replicas=1")
    node.start()
    try:
        until(node.takes_writes, "a write")
        with client_of(node.port) as client, http_to(node.port) as web, ThreadPoolExecutor(1) as pool:
            assert client.ping() and get(web, "/health")
            limits = resource.prlimit(node.pid, resource.RLIMIT_NOFILE)
            resource.prlimit(node.pid, resource.RLIMIT_NOFILE, (3, limits[1]))
            newcomer = pool.submit(call, node.port, "PING")
            with http_to(node.port) as probe:
                probe.connect()
            assert client.eval("return redis.call('incr', KEYS[1])", 1, "n") == 1
            assert client.set("lock", "v", nx=True) and client.info("everything")
            for path in ("/metrics", "/ready", "/api/v1/kv/n", "/api/v1/openapi.json"):
                assert get(web, path)
            web.request("GET", "/live/cluster")
            assert web.getresponse().status in (200, 503)
            uptime_s = client.info()["uptime_in_seconds"]
            until(lambda: client.info()["uptime_in_seconds"] >= uptime_s + 2, "the checks of each second")
            resource.prlimit(node.pid, resource.RLIMIT_NOFILE, limits)
            assert newcomer.result()
        with http_to(node.port) as web:
            assert "process_resident_memory_bytes" in get(web, "/metrics")
        assert node.end() == 0
    finally:
        node.stop()
        assert "Traceback" not in node.log.read_text(), node.log.read_text()
