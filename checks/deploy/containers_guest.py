"""The steps that containers.py runs as root in its guest. They change the system, so nothing else may call them."""

from __future__ import annotations

import json
import os
import re
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from harness.clients import call, info_if_up

from checks.deploy import virtual_machine_guest as unit
from checks.deploy.compose import PASSWORD, check_clients
from checks.deploy.deployed_writer import DeployedWriter
from checks.deploy.guest import blocks_of_manual, report, run_steps, shell, until

BUILD_TIMEOUT_S = 1_800
START_TIMEOUT_S = 300
COMPOSE = "docker compose -f deploy/compose.yaml"
IMAGE = "ringwise:compose"
SINGLE_NODE_OPTIONS = (
    "--volume single:/var/lib/ringwise --publish 127.0.0.1:7379:7379 "
    "--volume /etc/password:/password:ro --env RINGWISE_SERVE_PASSWORD_FILE=/password"
)
NODES = ("ringwise-n1-1", "ringwise-n2-1", "ringwise-n3-1")
PUBLISHED = {port: [("127.0.0.1", port + offset) for offset in range(3)] for port in (7379, 8379, 10379)}
USER = 10001
WATCHDOG_S = 60  # as in deploy/ringwise.service


def inspect(container: str) -> dict[str, Any]:
    return json.loads(shell(f"docker container inspect {container}"))[0]


def log(container: str) -> str:
    """Returns what the container has logged since its last start."""
    return shell(f"docker logs --since {inspect(container)['State']['StartedAt']} {container} 2>&1")


def wait_until_ready(*containers: str) -> None:
    for container in containers:
        until(lambda container=container: " ready " in log(container))


def assert_unprivileged(container: str) -> None:
    status = Path(f"/proc/{inspect(container)['State']['Pid']}/status").read_text()
    fields = {name: values for name, *values in map(str.split, status.splitlines())}
    assert {*fields["Uid:"], *fields["Gid:"]} == {str(USER)}, status
    assert int(fields["CapEff:"][0], 16) == 0, status


def assert_stopped_cleanly(container: str) -> None:
    assert inspect(container)["State"]["ExitCode"] == 0
    assert "stopped clean=True" in log(container)


@contextmanager
def single_node() -> Iterator[None]:
    """Starts a new container of the image, always with the same volume, and removes it afterwards."""
    try:
        shell(f"docker run --detach --name single {SINGLE_NODE_OPTIONS} {IMAGE}")
        yield
    finally:
        shell("docker rm --force single")


@contextmanager
def writes() -> Iterator[DeployedWriter]:
    """Writes to all nodes of the Compose file. Afterwards, each node must show all writes that were acknowledged."""
    with ExitStack() as stack:
        writer = DeployedWriter(stack, lambda: PUBLISHED[7379], password=PASSWORD)
        writer.wait_for_writes()
        yield writer
        wait_until_ready(*NODES)
        report(f"       {writer.verify()}")


def starts_docker() -> None:
    """Does what the scripts of Debian's packages would have done, and imports the base image."""
    base_image = re.findall(r"^FROM (\S+)", Path("deploy/Containerfile").read_text(), re.MULTILINE)[0]
    script = f"""
        depmod
        rm -r /var/run
        ln -s /run /var/run
        groupadd --system docker
        ln -s iptables-nft /usr/sbin/iptables
        systemctl start docker
        docker import /root/base-image.tar {base_image}
    """
    shell(script, START_TIMEOUT_S)
    report(f"       {shell('docker --version')}")


def builds_the_image() -> None:
    shell(f"{COMPOSE} build", BUILD_TIMEOUT_S)


def image_runs_without_root_and_stops_cleanly() -> None:
    Path("/etc/password").write_text(PASSWORD)
    with single_node():
        wait_until_ready("single")
        assert_unprivileged("single")
        call(7379, "SET", "kept", "grün", password=PASSWORD)
        shell("docker stop --time 60 single")
        assert_stopped_cleanly("single")


def image_stops_while_it_starts() -> None:
    """The kernel drops a signal for which the first process of a container has no handler yet."""
    with single_node():
        maps = Path(f"/proc/{inspect('single')['State']['Pid']}/maps")
        while "site-packages" not in maps.read_text():  # Python has begun to import the libraries.
            time.sleep(0.01)
        shell("docker stop --time 30 single")
        assert inspect("single")["State"]["ExitCode"] != 128 + signal.SIGKILL


def new_container_has_the_data_of_its_volume() -> None:
    with single_node():
        wait_until_ready("single")
        assert call(7379, "GET", "kept", password=PASSWORD) == "grün"


def compose_forms_a_cluster() -> None:
    """Runs the manual's commands, except the first, which makes a password."""
    shell(blocks_of_manual("With Docker Compose")[0].partition("\n")[2], START_TIMEOUT_S)
    for node in NODES:
        assert inspect(node)["State"]["Health"]["Status"] == "healthy"
        assert_unprivileged(node)
    status = json.loads(shell(f"{COMPOSE} run --rm ringwise status --json"))
    with writes() as writer:
        check_clients(status, PUBLISHED, writer.acknowledged[:20])


def cluster_serves_while_a_container_is_killed() -> None:
    with writes() as writer:
        shell(f"docker kill {NODES[1]}")
        writer.wait_for_writes(100)
        assert not inspect(NODES[1])["State"]["Running"]
        shell(f"docker start {NODES[1]}")


def docker_restarts_nodes_that_all_crash_at_once() -> None:
    with writes():
        for process in [inspect(node)["State"]["Pid"] for node in NODES]:
            os.kill(process, signal.SIGKILL)
        until(lambda: all(inspect(node)["RestartCount"] == 1 for node in NODES))


def cluster_comes_back_with_docker() -> None:
    """A reboot stops and starts Docker in the same way."""
    with writes():
        shell("systemctl restart docker", START_TIMEOUT_S)


def cluster_keeps_its_data_in_new_containers() -> None:
    with writes():
        shell(f"{COMPOSE} stop", START_TIMEOUT_S)
        for node in NODES:
            assert_stopped_cleanly(node)
        assert_no_errors()
        shell(f"{COMPOSE} down; {COMPOSE} up --wait", START_TIMEOUT_S)


def assert_no_errors() -> None:
    errors = re.findall(r".*(?:Traceback| error |syncs_in_threads).*", shell(f"{COMPOSE} logs"))
    assert not errors, errors


def compose_removes_the_cluster() -> None:
    assert_no_errors()
    shell(f"{COMPOSE} down --volumes; systemctl stop docker docker.socket containerd", START_TIMEOUT_S)
    assert not info_if_up(7379)


def watchdog_restarts_only_a_node_that_hangs() -> None:
    unit.start()
    unit.client().set("kept", "grün")
    time.sleep(WATCHDOG_S + 5)
    assert unit.show("NRestarts") == "0"
    os.kill(int(unit.show("MainPID")), signal.SIGSTOP)
    until(lambda: unit.show("NRestarts") == "1" and unit.show("SubState") == "running")
    journal = shell("journalctl -o cat -u ringwise")
    assert "Failed with result 'watchdog'" in journal
    assert "most recent call first" in journal, "the node logs where it hangs"
    assert unit.client().get("kept") == "grün"
    unit.stop()


STEPS = (
    starts_docker,
    builds_the_image,
    image_runs_without_root_and_stops_cleanly,
    image_stops_while_it_starts,
    new_container_has_the_data_of_its_volume,
    compose_forms_a_cluster,
    cluster_serves_while_a_container_is_killed,
    docker_restarts_nodes_that_all_crash_at_once,
    cluster_comes_back_with_docker,
    cluster_keeps_its_data_in_new_containers,
    compose_removes_the_cluster,
    unit.waits_for_its_seeds,
    watchdog_restarts_only_a_node_that_hangs,
)


def main() -> None:
    os.environ["RINGWISE_PASSWORD"] = PASSWORD  # for the Compose file
    run_steps(STEPS)
