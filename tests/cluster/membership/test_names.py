"""Nodes that are started without `--name`, each in a working directory of its own, as on machines of their own."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis
from tests.cluster.conftest import PATIENCE_S, RINGWISE, free_base, until
from tests.cluster.served import Served, ports, serve

# A node whose save of the topology lasts until the file `go` appears, as a sync may on a busy machine.
SLOW_DISK = """
import pathlib, time
from ringwise.cli import main
from ringwise.storage.disk import OsDisk

def replace(disk, name, data, replace=OsDisk.replace):
    if name == "topology":
        pathlib.Path("saving").touch()
        while not pathlib.Path("go").exists():
            time.sleep(0.01)
    replace(disk, name, data)

OsDisk.replace = replace
main()
"""


def ringwise(*arguments: str) -> str:
    return subprocess.run([RINGWISE, *arguments], capture_output=True, text=True, timeout=PATIENCE_S, check=True).stdout


class Machines:
    """Up to five of them; the first one runs the node that founds the cluster."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.base = free_base(5)
        self.seed = f"127.0.0.1:{self.base + 2000}"
        self.running: dict[int, Served] = {}

    def cwd(self, number: int) -> Path:
        directory = self._directory / str(number)
        directory.mkdir(exist_ok=True)
        return directory

    def start(self, number: int, *options: str) -> None:
        self.running[number] = Served(self.cwd(number), self.base + number, *options)

    def join(self, *numbers: int) -> None:
        """Starts nodes at the same moment."""
        with ThreadPoolExecutor(len(numbers)) as pool:
            list(pool.map(lambda number: self.start(number, "--join", self.seed), numbers))

    def stop(self, number: int) -> None:
        self.running.pop(number).stop()

    def client(self, number: int) -> redis.Redis:
        return redis.Redis(port=self.base + number, decode_responses=True)

    def name(self, number: int) -> str:
        with self.client(number) as client:
            return str(client.info("ringwise")["node"])


@pytest.fixture
def machines(tmp_path: Path) -> Iterator[Machines]:
    machines = Machines(tmp_path)
    try:
        yield machines
    finally:
        for served in machines.running.values():
            served.end(signal.SIGKILL)


def test_nodes_that_join_at_once_get_a_name_each_and_keep_it(machines: Machines) -> None:
    machines.start(0)
    machines.join(1, 2, 3)
    names = [machines.name(number) for number in range(4)]
    assert names[0] == "n1" and sorted(names) == ["n1", "n2", "n3", "n4"]
    assert all(f" {name} ready " in machines.running[number].log.read_text() for number, name in enumerate(names))

    machines.stop(2)
    line = serve(machines.cwd(2), "--name", "n9", "--data-dir", "data/n1", base=machines.base + 2)
    assert f"belongs to node {names[2]}, not to n9" in line
    machines.start(2)
    assert machines.name(2) == names[2]


@pytest.mark.parametrize("name", ["n1", "n2"], ids=["it founds the cluster", "it joins"])
def test_a_node_is_ready_only_when_its_disk_has_its_membership_and_name(machines: Machines, name: str) -> None:
    command = [sys.executable, "-c", SLOW_DISK, "serve", *ports(machines.base + 1), "--data-dir=data"]
    if name == "n2":
        machines.start(0)
        command.append(f"--join={machines.seed}")
    data, log, saving = (machines.cwd(1) / each for each in ("data", "log", "saving"))
    with log.open("wb") as file, subprocess.Popen(command, cwd=machines.cwd(1), stderr=file) as node:
        try:
            until(saving.exists, "the node to save the topology")
            with machines.client(1) as client:
                began = client.info("server")["uptime_in_seconds"]
                until(lambda: client.info("server")["uptime_in_seconds"] > began + 1, "the node to run on")
            assert " ready " not in log.read_text()
            saving.with_name("go").touch()
            until(lambda: " ready " in log.read_text(), "the node to be ready")
        finally:
            node.kill()
    assert f" {name} ready " in log.read_text()
    assert json.loads((data / "identity").read_text())["name"] == name and (data / "topology").exists()


def test_a_crash_before_the_name_is_written_down(machines: Machines) -> None:
    machines.start(0)
    machines.join(1)
    machines.stop(1)
    identity = machines.cwd(1) / "data" / "n1" / "identity"
    topology = identity.with_name("topology")
    assert json.loads(identity.read_text())["name"] == "n2"
    forgotten = {**json.loads(identity.read_text()), "name": "", "cluster": ""}
    del forgotten["checksum"], forgotten["durable"]

    identity.write_text(json.dumps(forgotten))  # the document was stored, the name was not
    machines.join(1)
    assert machines.name(1) == "n2"
    machines.stop(1)
    assert json.loads(identity.read_text())["name"] == "n2"

    identity.write_text(json.dumps(forgotten))  # the cluster had decided, and the answer was lost
    topology.unlink()
    machines.join(1, 2)
    assert [machines.name(number) for number in (1, 2)] == ["n2", "n3"]


def test_a_node_takes_the_place_that_replace_has_freed(machines: Machines) -> None:
    machines.start(0)
    machines.join(1, 2)
    lost = machines.name(1)
    with machines.client(0) as client:
        assert client.set("k", "v")
        machines.stop(1)
        until(lambda: client.info("ringwise")["members_up"] == 2, f"{lost} to be down")
        assert f"the place of {lost} is free" in ringwise("replace", lost, "--port", str(machines.base))
        machines.join(4)
        assert machines.name(4) == lost
        until(lambda: not client.execute_command("RW.REPLACE", "STATUS")["filling"], f"{lost} to be filled")
    with machines.client(4) as client:
        client.execute_command("RW.CONSISTENCY", "one")
        assert client.get("k") == "v"
