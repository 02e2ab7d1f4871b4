"""Members that have DNS names, as in the Helm chart, while the name service is slow or fails."""

import os
import subprocess

import pytest
import redis
from tests.cluster.conftest import until
from tests.cluster.name_service import NameService
from tests.cluster.served import Machine

pytestmark = pytest.mark.long


class Pod(Machine):
    """A node that has a name, and an address of its own on loopback."""

    def __init__(self, directory, number, service):
        super().__init__(directory, f"n{number}")
        self.dns_name = f"n{number}.ringwise.test"
        self._service = service
        self.move_to(f"127.0.1.{number}")

    def move_to(self, address):
        self.address = self._service.addresses[self.dns_name] = address

    def run(self, seed, dead_s=0, host=None):
        options = ["--name", self.name, "--host", host or self.address, "--advertise", self.dns_name, "--expect", 3]
        join = f"{seed.dns_name}:{seed.port + 2000}"
        self.launch(*options, "--join", join, prefix=self._service.prefix(dead_s))

    def ask(self, *words):
        with redis.Redis(self.address, self.port, decode_responses=True) as client:
            return client.execute_command(*words)


def until_linked(pods):
    for pod in pods:
        pod.wait_for(" ready ")
    until(lambda: all(pod.ask("INFO", "ringwise")["members_up"] == len(pods) for pod in pods), "all links")


@pytest.fixture
def service(tmp_path):
    if os.geteuid() or subprocess.run(["sh", "-c", "unshare --mount true"], check=False).returncode:
        pytest.skip("it needs root and a mount namespace")
    service = NameService(tmp_path)
    yield service
    service.close()


@pytest.fixture
def pods(tmp_path, service):
    pods = [Pod(tmp_path, number, service) for number in (1, 2, 3)]
    try:
        for pod in pods:
            pod.run(pods[0])
        until_linked(pods)
        pods[0].ask("RW.AT", "all", "SET", "key", "value")
        yield pods
    finally:
        for pod in pods:
            pod.stop()


def test_slow_lookups_part_no_members_and_a_new_address_is_followed(pods, service):
    n1, _, n3 = pods
    service.delay_s = 1.2
    n3.end()
    n3.move_to("127.0.1.4")
    n3.run(n1)
    until_linked(pods)
    assert n1.ask("RW.AT", "all", "GET", "key") == "value"
    assert "dns_trouble host=n3.ringwise.test" in n1.log.read_text()


@pytest.mark.parametrize("trouble", [{"delay_s": 600.0}, {"fails": True}], ids=["hangs", "fails"])
def test_the_last_address_serves_while_the_name_service_is_away(pods, service, trouble):
    n1, _, n3 = pods
    links = n1.log.read_text().count("link_up peer=n3")
    vars(service).update(trouble)
    n3.end()
    n3.run(n1)
    n1.wait_for("link_up peer=n3", links + 1)
    until(lambda: n1.ask("INFO", "ringwise")["members_up"] == 3, "gossip to tell n1 that n3 is back")
    assert n1.ask("RW.AT", "all", "GET", "key") == "value"
    for pod in (n1, n3):
        pod.wait_for("DNS")
    assert n3.end() == 0


def test_a_restarted_node_gets_in_although_its_first_resolver_is_dead(pods):
    n1, _, n3 = pods
    n3.end()
    n3.run(n1, dead_s=2, host=n3.dns_name)
    n3.wait_for(" ready ")
    assert n3.ask("RW.AT", "all", "GET", "key") == "value"
    assert "dns_trouble" in n3.log.read_text()
    assert "no answer" not in n3.log.read_text()
