"""Three machines with one command line, from their first start to the loss of two: no acknowledged write is lost.

    python -m checks.deploy.deployment [--steps STEP,…] [--order 312] [--ipv6] [--logs DIRECTORY]

It needs root. Each machine is a network namespace with a volume of its own (harness/machines.py). It runs the command of
deploy/ringwise.service from an installed wheel, as an unprivileged user, behind a wildcard listener. A client writes all the time
(deployed_writer.py). After each step `ringwise status` must be content, and every node must show every acknowledged write.
"""

from __future__ import annotations

import json
import random
import re
import shlex
import signal
import socket
import time
from contextlib import suppress
from itertools import permutations
from pathlib import Path
from string import Template
from typing import Any

from harness import machines
from harness.machines import Machine, Site, check
from harness.servers import until
from harness.trials import Parser, Trial

from checks.deploy.deployed_writer import PATIENCE_S, DeployedWriter
from ringwise.client.routing import parse_address

UNIT = machines.ROOT / "deploy" / "ringwise.service"
BACKUP_UNIT = UNIT.with_name("ringwise-backup.service")
STEPS = ("swap", "restart", "reload", "empty_disk", "backup", "lose_two", "grow", "restore")
CONFIG = """
host = "{host}"
join = {seeds}
expect = 3
password-file = "/run/ringwise/password"
"""
PASSWORD = "correct horse"
PORT = 7379


def command_of(unit: Path) -> str:
    (command,) = re.findall(r"^ExecStart=(.*)$", unit.read_text(), re.MULTILINE)
    return command


def verify_unit() -> str:
    units = UNIT, BACKUP_UNIT, BACKUP_UNIT.with_suffix(".timer")
    complaints = machines.run(
        *machines.mounted({}, hides_checkout=False), "sh", "-c", 'systemd-analyze verify "$0" "$@" 2>&1', *units
    )
    check(not complaints, f"systemd-analyze has no complaint: {complaints}")
    return machines.run("systemd-analyze", "security", "--offline=true", UNIT).splitlines()[-1].strip("→ ")


class Cluster:
    """Each method of STEPS does something to the three machines."""

    def __init__(self, site: Site) -> None:
        self._site = site
        site.set_names({f"seed{number}": site.address_of(number) for number in (1, 2, 3)})
        seeds = [f"seed{number}:9379" if site.ipv6 else f"10.0.0.{number}:9379" for number in (1, 2, 3)]
        config = CONFIG.format(host="::" if site.ipv6 else "0.0.0.0", seeds=json.dumps(seeds))
        self._files = site.volume({"ringwise.toml": config.encode(), "password": PASSWORD.encode()})
        self._systemd = site.stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        self._systemd.bind(str(self._files / "notify"))
        self._systemd.setblocking(False)
        (self._files / "notify").chmod(0o666)
        self._readies = 0
        self._command = shlex.split(command_of(UNIT).replace("/etc/ringwise/", "/run/ringwise/"))
        self.machines = [Machine(site, f"machine{number}", number) for number in (1, 2, 3)]
        self._operator = Machine(site, "operator", 100)
        for machine in (*self.machines, self._operator):
            machine.variables = {
                "NOTIFY_SOCKET": "/run/ringwise/notify",
                "RINGWISE_PASSWORD_FILE": "/run/ringwise/password",
                "RINGWISE_PORT": "tcp://10.0.0.99:7379",  # as Kubernetes sets it
            }
            machine.mounts = {"/run/ringwise": self._files, "/var/lib/ringwise": site.volume()}
        self._serving: list[Machine] = []
        self.writer = DeployedWriter(
            site.stack, lambda: [(each.address, PORT) for each in self._serving], password=PASSWORD
        )
        self._id = ""
        self._backed_up: list[str] = []

    def start(self, order: str) -> None:
        *early, last = (self.machines[int(digit) - 1] for digit in order)
        for machine in early:
            machine.start(self._command)
            self._wait_for(machine, " waiting ")
        check(not any(self._info(machine)["epoch"] for machine in early), "two nodes found no cluster")
        last.start(self._command)
        self._wait_for_members(*self.machines)
        until(lambda: self._count_readies() == 3, "each node has told systemd that it is ready", PATIENCE_S)
        self._id = self._info(last)["cluster_id"]

    def swap(self) -> None:
        """Two members take each other's address."""
        first, second, third = self.machines
        self._serving = [third]
        for machine, number in ((first, second.number), (second, first.number)):
            machine.process.stop()
            check(machine.process.popen.returncode == 0, "it stops cleanly")
            machine.move(number)
        self._start(first, second)

    def restart(self) -> None:
        """All are killed, and each comes back at the address of the next."""
        numbers = [machine.number for machine in self.machines]
        self._kill(*self.machines)
        for machine, number in zip(self.machines, [*numbers[1:], numbers[0]], strict=True):
            machine.move(number)
        self._start(*self.machines)

    def reload(self) -> None:
        (self._files / "password").write_text(f"{PASSWORD}\nbattery staple")
        for machine in self.machines:
            machine.process.popen.send_signal(signal.SIGHUP)
            self._wait_for(machine, "passwords_reloaded")
            check(self.writer.ask((machine.address, PORT), "AUTH", "battery staple"), "the new password is valid")

    def empty_disk(self) -> None:
        """The founder comes back without its data."""
        (founder,) = (machine for machine in self.machines if self._info(machine)["node"] == "n1")
        self._lose(founder)
        founder.start(self._command)
        self._wait_for(founder, "the name n1 belongs to another data directory")
        check(not self._info(founder)["epoch"], "it founds no second cluster")
        self._ringwise("replace", "n1")
        self._wait_for_members(founder)

    def backup(self) -> None:
        """With the command that the timer starts."""
        self._backed_up = self.writer.acknowledged.copy()
        defaults = dict(re.findall(r"^Environment=(\w+)=(.*)$", BACKUP_UNIT.read_text(), re.MULTILINE))
        command = Template(command_of(BACKUP_UNIT)).substitute(defaults, BACKUP_URL="/var/lib/ringwise/backup")
        self._operator.run("env", f"RINGWISE_HOST={self._serving[0].address}", *shlex.split(command))

    def lose_two(self) -> str:
        """The survivor must have all writes from before a repair. Of later ones, it may lack those that were on their way."""
        safe = set(self.writer.acknowledged)
        self._ringwise("repair", "--watch")
        survivor, *lost = self.machines
        self._lose(*lost)
        until(lambda: self._info(survivor)["members_up"] == 1, "the survivor misses both", PATIENCE_S)
        check("ringwise recover" in self._ringwise("status", codes=(0, 3)), "status names the remedy")
        before = self.writer.acknowledged.copy()
        self._ringwise("recover", "--yes")
        missing = self.writer.missing((survivor.address, PORT), before)
        check(safe.isdisjoint(missing), f"the survivor has what it had got: it lacks {missing[:5]}")
        self.writer.forget(missing)
        return f"{len(missing)} of the last writes had not reached the survivor"

    def grow(self) -> None:
        self._start(*(machine for machine in self.machines if machine not in self._serving))

    def restore(self) -> None:
        """All disks are lost. The same command line founds a new cluster, which gets the backup."""
        self._lose(*self._serving)
        for machine in self.machines:
            machine.start(self._command)
        for machine in self.machines:
            self._wait_for(machine, " ready ")
        self._ringwise("restore", "/var/lib/ringwise/backup")
        self.writer.forget(set(self.writer.acknowledged) - set(self._backed_up))
        self._wait_for_members(*self.machines)
        self._id = self._info(self.machines[0])["cluster_id"]

    def verify(self) -> str:
        self.writer.wait_for_writes(1)
        until(self._is_settled, "all nodes know each other's addresses, and no slot moves", PATIENCE_S)
        check({self._info(each)["cluster_id"] for each in self._serving} == {self._id}, "there is one cluster")
        told = map(parse_address, self.writer.ask((self._serving[0].address, PORT), "RW.MEMBERS"))
        check({*told} == {(each.address, PORT) for each in self._serving}, "clients learn the addresses")
        deadline_s = time.monotonic() + PATIENCE_S
        while attention := self._attention():
            check(time.monotonic() < deadline_s, f"status is content: {attention}")
            time.sleep(1)  # each look starts an interpreter
        return self.writer.verify()

    def _attention(self) -> list[str]:
        lines = json.loads(self._ringwise("status", "--json", codes=(0, 3)))["attention"]
        return [line for line in lines if len(self._serving) == 3 or "for want of members" not in line]

    def _is_settled(self) -> bool:
        time.sleep(0.3)
        addresses = {self._info(each)["node"]: f"{each.address}:{PORT}" for each in self._serving}
        for machine in self._serving:
            info, status = self._info(machine), self.writer.ask((machine.address, PORT), "RW.MEMBERS", "STATUS")
            known = {member["node"]: member["address"] for member in status["members"]}
            if known != addresses or status["changing"] or info["filling"] or info["members_up"] != len(addresses):
                return False
        return True

    def _ringwise(self, *words: str, codes: tuple[int, ...] = (0,)) -> str:
        host = (self._serving or self.machines)[0].address
        return self._operator.run("ringwise", *words, "--host", host, codes=codes)

    def _info(self, machine: Machine) -> dict[str, Any]:
        return self.writer.ask((machine.address, PORT), "INFO", "ringwise")

    def _start(self, *some: Machine) -> None:
        for machine in some:
            machine.start(self._command)
        self._wait_for_members(*some)

    def _wait_for_members(self, *some: Machine) -> None:
        for machine in some:
            self._wait_for(machine, " ready ")
        self._serving = [machine for machine in self.machines if machine in (*self._serving, *some)]

    def _wait_for(self, machine: Machine, text: str) -> None:
        until(lambda: self._count_readies() >= 0 and text in machine.log(), f"{machine.name} logs {text!r}", PATIENCE_S)

    def _count_readies(self) -> int:
        with suppress(BlockingIOError):
            while True:
                self._readies += b"READY=1" in self._systemd.recv(4096)
        return self._readies

    def _kill(self, *some: Machine) -> None:
        for machine in some:
            machine.kill()
        self._serving = [machine for machine in self._serving if machine not in some]

    def _lose(self, *some: Machine) -> None:
        self._kill(*some)
        for machine in some:
            machine.mounts["/var/lib/ringwise"] = self._site.volume()


def deploy(trial: Trial, steps: list[str], order: str, ipv6: bool, installed: bool) -> None:
    if not installed:
        machines.install()
    trial.note(f"{'unit':<11} {verify_unit()}")
    cluster = Cluster(Site(trial, trial.logs, ipv6=ipv6))
    cluster.start(order)
    trial.note(f"{'start ' + order:<11} {cluster.verify()}")
    for step in steps:
        remark = getattr(cluster, step)()
        trial.note(f"{step:<11} {cluster.verify()}" + (f"; {remark}" if remark else ""))


if __name__ == "__main__":
    parser, orders = Parser(__doc__), list(map("".join, permutations("123")))
    parser.add_some_of("--steps", STEPS)
    parser.add_argument("--order", choices=orders, default=random.choice(orders), help="of the first starts")
    parser.add_argument("--ipv6", action="store_true", help="seeds are names that have only IPv6 addresses")
    parser.add_argument("--installed", action="store_true", help="use the installation of the last run")
    parser.run(deploy)
