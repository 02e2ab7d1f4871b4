"""`ringwise serve --processes`: several members of one host behind one port."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry

from .conftest import PATIENCE_S, RINGWISE, free_base, until


class Host:
    """`ringwise serve --processes` in a directory, with its log."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.options: list[str] = []
        self.port = free_base(4)
        self.log = directory / "log"
        self.process: subprocess.Popen[bytes] | None = None

    def start(self, processes: int) -> None:
        """Starts it, and waits until all processes are ready."""
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(self._command(processes), cwd=self.directory, stderr=log)
        self.wait_for(" ready ", processes)

    def refused(self, processes: int) -> str:
        done = subprocess.run(self._command(processes), cwd=self.directory, capture_output=True, text=True, check=False)
        assert done.returncode == 1, done
        return done.stderr

    def wait_for(self, event: str, times: int = 1) -> None:
        until(lambda: self.log.read_text().count(event) >= times or self.ended(), f"{times} times {event!r}")
        assert not self.ended(), self.log.read_text()

    def ended(self) -> bool:
        return self.process is None or self.process.poll() is not None

    def stop(self) -> int:
        assert self.process is not None
        self.process.terminate()
        return self.process.wait(PATIENCE_S)

    def connections(self) -> dict[str, redis.Redis]:
        """A connection through the shared port to each of two processes, by the name of the member."""
        found: dict[str, redis.Redis] = {}
        while len(found) < 2:
            client = redis.Redis(
                port=self.port,
                decode_responses=True,
                single_connection_client=True,
                retry=Retry(ConstantBackoff(0.2), 100),
            )
            name = client.info("ringwise")["node"]
            if name in found:
                client.close()
            else:
                found[name] = client
        return found

    def own(self, number: int) -> redis.Redis:
        """A client of one process, through its own port."""
        return redis.Redis(port=self.port + 3000 + number - 1, decode_responses=True)

    def _command(self, processes: int) -> list[str]:
        ports = ["--port", str(self.port), "--http-port", str(self.port + 1000), "--peer-port", str(self.port + 2000)]
        return [RINGWISE, "serve", "--processes", str(processes), "--data-dir", "data", *ports, *self.options]


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    host = Host(tmp_path)
    try:
        yield host
    finally:
        if not host.ended():
            host.stop()


def test_two_processes_serve_one_port(host: Host) -> None:
    host.options = ["--no-redirects"]
    host.start(2)
    connections = host.connections()
    for name, client in connections.items():
        assert client.set(f"from {name}", name)
    for client in connections.values():
        assert [client.get(f"from {name}") for name in ("n1", "n2")] == ["n1", "n2"]
    slots = connections["n1"].execute_command("CLUSTER SLOTS")  # type: ignore[no-untyped-call]
    ports = {owners[0][1] for _, _, *owners in slots}
    assert ports == {host.port + 3000, host.port + 3001}

    with host.own(2) as client:
        victim = client.info("server")["process_id"]
    os.kill(victim, signal.SIGKILL)
    host.wait_for(" ready ", 3)
    assert f"supervisor process_ended member=n2 pid={victim} code=-9" in host.log.read_text()
    with host.own(2) as client:
        assert client.info("server")["process_id"] != victim
        assert client.get("from n2") == "n2"
    for client in connections.values():
        assert client.set("after", "the kill")
        client.close()
    assert host.stop() == 0
    assert host.log.read_text().count(" stopped clean=True") == 2


def test_more_processes_join_and_surplus_ones_have_to_leave(host: Host) -> None:
    host.options = ["--replicas", "1"]  # with two copies, two members have to stay
    host.start(1)
    with host.own(1) as client:
        assert client.set("k", "v")
    assert host.stop() == 0

    host.start(2)
    status = [RINGWISE, "status", "--watch", "--port", str(host.port)]
    subprocess.run(status, capture_output=True, timeout=PATIENCE_S, check=False)
    assert host.stop() == 0
    assert "n2 must leave the cluster first: start it with --processes 2" in host.refused(1)

    host.start(2)
    with host.own(1) as client:
        client.execute_command("RW.MEMBERS", "LEAVE", "n2")
    host.wait_for("n2 left reason=")
    assert host.stop() == 0
    host.start(1)
    with host.own(1) as client:
        assert client.get("k") == "v"
    assert host.stop() == 0
    assert len(list((host.directory / "data").glob("n2-left-*"))) == 1


def test_a_fault_that_all_processes_have_ends_the_supervisor(host: Host) -> None:
    (host.directory / "data" / "p1").mkdir(parents=True)
    (host.directory / "data" / "p1" / "identity").write_text("{}")
    assert "is not from Ringwise" in host.refused(2)
