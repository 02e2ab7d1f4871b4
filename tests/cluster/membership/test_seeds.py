"""Real nodes with the same seeds: they wait for each other, and take new passwords while they run."""

import shutil
import signal
import socket
from contextlib import ExitStack

import pytest
import redis
from tests.cluster.conftest import free_base, until
from tests.cluster.served import Machine

pytestmark = pytest.mark.long


class Nodes:
    def __init__(self, directory, stack, seeds=3):
        self.base, self.directory, self._stack = free_base(3), directory, stack
        self._seeds = ",".join(f"127.0.0.1:{self.base + 2000 + number}" for number in range(seeds))
        self.processes = {}
        self.password = directory / "password"
        self.password.write_text("old\n")

    def start(self, number, *options):
        options += "--expect=3", f"--join={self._seeds}", f"--password-file={self.password}"
        node = self.processes[number] = Machine(self.directory, str(number), *options, port=self.base + number)
        self._stack.callback(node.stop)
        node.launch()

    def logs(self, number, text, times=1):
        self.processes[number].wait_for(text, times)
        assert self.processes[number].ended() is None

    def ask(self, number, *words, password="old"):
        with redis.Redis(port=self.base + number, password=password, decode_responses=True) as client:
            return client.execute_command(*words)

    def wait_for_links(self, password="old"):
        for number in range(3):
            self.logs(number, " ready ")
            until(lambda n=number: self.ask(n, "INFO", "ringwise", password=password)["members_up"] == 3, "all links")

    def reload(self, text):
        self.password.write_text(text)
        for process in self.processes.values():
            process.send_signal(signal.SIGHUP)


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.mark.parametrize("seeds", [1, 3])
def test_a_first_node_with_an_empty_disk_waits_for_its_place(tmp_path, stack, seeds):
    nodes = Nodes(tmp_path, stack, seeds)
    nodes.start(2)
    nodes.logs(2, f"127.0.0.1:{nodes.base + 2000} (Connection refused)")
    nodes.start(1)
    nodes.start(0)
    nodes.wait_for_links()
    assert nodes.ask(1, "SET", "k", "v")
    info = nodes.ask(0, "INFO", "ringwise")

    nodes.processes[0].stop()
    shutil.rmtree(tmp_path / "0")
    nodes.start(0)
    nodes.logs(0, f"the name {info['node']} belongs to another data directory")
    nodes.ask(1, "RW.REPLACE", info["node"])
    nodes.wait_for_links()
    assert nodes.ask(0, "INFO", "ringwise")["cluster_id"] == info["cluster_id"] and nodes.ask(0, "GET", "k") == "v"


def test_hosts_with_several_processes_found_one_cluster_and_pass_sighup_on(tmp_path, stack):
    base, password = free_base(8), tmp_path / "password"
    password.write_text("old")
    options = ["--processes=2", "--expect=4", f"--password-file={password}"]
    options += [f"--join=127.0.0.1:{base + 2000},127.0.0.1:{base + 2004}"]
    hosts = []
    for port in (base, base + 4):
        hosts.append(Machine(tmp_path, str(port), *options, port=port))
        hosts[-1].launch()
        stack.callback(hosts[-1].stop)
    until(lambda: all(host.log.read_text().count(" ready ") == 2 for host in hosts), "all four to be members")
    password.write_text("old\nnew")
    hosts[0].send_signal(signal.SIGHUP)
    until(lambda: hosts[0].log.read_text().count("passwords_reloaded") == 2, "both processes to read the file")
    with redis.Redis(port=base, password="new") as client:
        until(lambda: client.info("ringwise")["members_up"] == 4, "all links")


def test_sighup_changes_the_password_of_clients_and_peers(tmp_path, stack, monkeypatch):
    systemd = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
    systemd.bind(str(tmp_path / "notify"))
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    nodes = Nodes(tmp_path, stack)
    for number in range(3):
        nodes.start(number)
    until(lambda: b"READY=1" in systemd.recv(1000), "a node to tell systemd")
    systemd.close()
    nodes.wait_for_links()

    nodes.reload("")
    nodes.logs(0, "the earlier passwords stay in use")
    assert nodes.ask(0, "SET", "k", "v")
    for times, text in enumerate(("old\nnew\n", "new\n"), 1):
        nodes.reload(text)
        for number in range(3):
            nodes.logs(number, "passwords_reloaded", times)
        nodes.wait_for_links("new")
    assert nodes.ask(2, "GET", "k", password="new") == "v"
    with pytest.raises(redis.AuthenticationError):
        nodes.ask(0, "PING")
