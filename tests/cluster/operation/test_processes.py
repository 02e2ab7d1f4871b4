"""`ringwise serve --processes`: several members of one host behind one port."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry
from tests.cluster.conftest import PATIENCE_S, RINGWISE, until
from tests.cluster.served import Machine

from ringwise.admin.autoscaling.observer import Observer
from ringwise.admin.node_client import Credentials, NodeClient

HANG_TIMEOUT_S = 5


class Host(Machine):
    """`ringwise serve --processes` in a directory."""

    def start(self, processes: int) -> None:
        self.launch("--processes", processes)
        self.wait_for(" ready ", processes)

    def refused(self, processes: int) -> str:
        self.refusal("--processes", processes)
        return self.log.read_text()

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


@pytest.fixture
def host(tmp_path: Path) -> Iterator[Host]:
    host = Host(tmp_path, "data")
    try:
        yield host
    finally:
        host.stop()


def wait_for_links(host: Host) -> None:
    with host.own(1) as first, host.own(2) as second:
        until(lambda: all(each.info("ringwise")["members_up"] == 2 for each in (first, second)), "both links")


def test_two_processes_serve_one_port(host: Host) -> None:
    host.options = ["--no-redirects"]
    host.start(2)
    wait_for_links(host)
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
    wait_for_links(host)
    assert f"supervisor process_ended member=n2 pid={victim} code=-9" in host.log.read_text()
    with host.own(2) as client:
        assert client.info("server")["process_id"] != victim
        assert client.get("from n2") == "n2"
    for client in connections.values():
        assert client.set("after", "the kill")
        client.close()
    assert host.end() == 0
    assert host.log.read_text().count(" stopped clean=True") == 2


def test_a_process_that_hangs_is_restarted_but_not_after_a_pause_of_its_whole_machine(host: Host) -> None:
    host.options = ["--hang-timeout-s", HANG_TIMEOUT_S]
    host.start(1)
    with host.own(1) as client:
        pid = client.info("server")["process_id"]
    supervisor = host.process.popen.pid
    for each in (supervisor, pid):
        os.kill(each, signal.SIGSTOP)
    time.sleep(HANG_TIMEOUT_S + 1)
    for each in (supervisor, pid):
        os.kill(each, signal.SIGCONT)
    with host.own(1) as client:
        assert client.set("k", "v") and client.info("server")["process_id"] == pid
    assert "process_hangs" not in host.log.read_text()

    os.kill(pid, signal.SIGSTOP)
    host.wait_for(" ready ", 2)
    said = host.log.read_text()
    assert f"supervisor process_hangs member=n1 pid={pid}" in said and "Fatal Python error: Aborted" in said
    with redis.Redis(port=host.port) as client:
        assert client.get("k") == b"v"


@pytest.mark.parametrize("options", [(), ("--processes", 1)])
def test_only_the_main_process_feeds_the_watchdog_of_systemd(host: Host, options: tuple[object, ...]) -> None:
    name = f"ringwise-test-{os.getpid()}"
    variables = f"NOTIFY_SOCKET=@{name} WATCHDOG_USEC=200000 WATCHDOG_PID=$$"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"\0{name}")
        systemd.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        systemd.settimeout(PATIENCE_S)
        host.launch(*options, prefix=["sh", "-c", f'{variables} exec "$0" "$@"'])
        senders, after_ready = set(), []
        while len(after_ready) < 5:
            message, ((_, _, credentials),), _, _ = systemd.recvmsg(4096, socket.CMSG_SPACE(12))
            if message == b"WATCHDOG=1\n":
                senders.add(int.from_bytes(credentials[:4], sys.byteorder))
            if after_ready or b"READY=1" in message:
                after_ready.append(message)
    assert senders == {host.process.popen.pid}


def test_a_process_does_not_outlive_its_supervisor(host: Host) -> None:
    host.options = [
        "--hang-timeout-s",
        0,
    ]  # So its heartbeats stay unread, and the end of the supervisor resets its stdin.
    host.start(1)
    host.process.end(signal.SIGKILL)
    until(lambda: " stopped clean=True" in host.log.read_text(), "a clean stop")
    assert "transport_failed" not in host.log.read_text()


def test_more_processes_join_and_surplus_ones_have_to_leave(host: Host) -> None:
    host.options = ["--replicas", "1"]  # with two copies, two members have to stay
    host.start(1)
    with host.own(1) as client:
        assert client.set("k", "v")
    assert host.end() == 0

    host.start(2)
    status = [RINGWISE, "status", "--watch", "--port", str(host.port)]
    subprocess.run(status, capture_output=True, timeout=PATIENCE_S, check=False)
    assert host.end() == 0
    assert "n2 must leave the cluster first: start it with --processes 2" in host.refused(1)

    host.start(2)
    with host.own(1) as client:
        client.execute_command("RW.MEMBERS", "LEAVE", "n2")
    host.wait_for("n2 left reason=")
    assert host.end() == 0
    host.start(1)
    with host.own(1) as client:
        assert client.get("k") == "v"
    assert host.end() == 0
    assert len(list(host.data.glob("n2-left-*"))) == 1


def test_the_autoscaler_measures_and_drains_processes_and_their_machine_stays_out(host: Host, tmp_path: Path) -> None:
    other = Machine(tmp_path, "other", "--replicas", "1", "--advertise", "localhost")
    other.start()
    try:
        with redis.Redis(port=other.port) as client:
            assert client.set("k", "v")
        host.options = ["--join", f"127.0.0.1:{other.port + 2000}", "--no-rejoin"]
        host.start(2)
        observer = Observer(NodeClient("127.0.0.1", other.port, Credentials()))
        until(lambda: len((state := observer.observe()).usage) == 3 and not state.changing, "three measured members")
        observer.leave_machine(observer.observe().machines["n3"])
        assert host.process.popen.wait(PATIENCE_S) == 0
        assert "all members of this machine have left" in host.refusal("--processes", 2, code=0)
        with redis.Redis(port=other.port) as client:
            assert client.get("k") == b"v"
    finally:
        other.stop()


def test_a_fault_that_all_processes_have_ends_the_supervisor(host: Host) -> None:
    (host.data / "p1").mkdir(parents=True)
    (host.data / "p1" / "identity").write_text("{}")
    assert "is not from Ringwise" in host.refused(2)
