"""Upgrades a cluster from the last release, node by node, while clients write: one command that finds any loss.

    python -m checks.upgrades.upgrade [--from RELEASE] [--processes N] [--tls] [--passwords same|hashes]
                                      [--rate OPERATIONS/S] [--logs DIRECTORY]

Five nodes run the earlier version, which `git archive` takes from the history of this clone. They get keys of all types. Client
processes (checks.workloads.keys, "mixed") use every node at `quorum`: GET, SET, DEL and INCR. At each step, the keys of
checks.upgrades.releases change through a node of each version, and have to read as on a lone node that keeps the earlier version.
Then a client of each node updates the same keys at once, so that updates are forwarded from either version to the other.
All the time, transfers race in a grouped bucket, on a hash tag and across groups (checks.workloads.bank).

    for each node:  its clients end ─▶ it stops ─▶ the clients of the others go on ─▶ it starts with this version ─▶ new clients

With `--processes`, each node is a machine: one `ringwise serve --processes N`, which stops and starts as a whole. Its clients use
the shared port. With `--tls`, all clients, commands and peers use TLS, with a certificate that is made for this run.
With `--passwords`, all need a password. With `hashes`, which needs TLS, each node has another hash of it. `status` then has to
say that the upgrade cannot end, and the check follows its advice under load (P1).

Exits with 1 if a client gets an error, if something acknowledged is lost, if a deleted value is back, or if a key of the earlier
version reads differently. So it does if members that run the earlier version get a topology that they cannot read (T6).
A backup has to succeed after each node, and no process may crash.
"""

from __future__ import annotations

import argparse
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from itertools import permutations
from pathlib import Path
from typing import Any

import redis
from harness import login, report, servers, tls
from harness.clients import client_of
from harness.ledger import Ledger, Operation
from harness.load import Load
from harness.ports import CLUSTER_PORT_OFFSET
from harness.servers import Node
from redis.lock import Lock

from checks.upgrades import releases
from checks.upgrades.releases import GROUPED_NUMBER, RELEASES, VERSIONS, changes, creations, differences, reads, run
from checks.workloads.bank import Bank
from checks.workloads.keys import ClientProcess
from ringwise import __version__
from ringwise.admin.node_client import Credentials, NodeClient
from ringwise.cli.authority import make_authority, make_certificate
from ringwise.cli.jobs import document_at
from ringwise.core.cluster.formats import FORMAT
from ringwise.runtime.passwords import HASHER

RELEASE = RELEASES[-1]  # the only one that runs beside this version
NODES = 5
SHARED_KEYS = 40  # of each kind, so that each node is the first owner of some
# All clients together make so many operations a second. With the banks, that has to leave two slow cores some idle time: on a
# saturated machine, requests miss their timeouts whatever the versions are.
RATE = 120.0
OPERATIONS_MIN = 100  # by the clients of each node in each phase, however slow the machine
PHASE_S_MAX = 90.0
READABLE_S = 30.0
PASSWORD = "upgrade-check"
UNPROVED = "the upgrade cannot end"
BANK_PAUSE_S = 0.5  # between two requests of a client


class Banks:
    """Banks whose clients use any of the nodes in `ports`."""

    def __init__(self, ports: list[int]) -> None:
        self.ports = ports
        clients = {(port, db): client_of(port, db=db) for port in ports for db in (0, int(GROUPED_NUMBER))}

        def connect(db: int) -> redis.Redis:
            return clients[random.choice(self.ports), db]

        self._banks = [
            Bank("grouped bank", partial(connect, int(GROUPED_NUMBER)), "bank", "script"),
            Bank("bank on a hash tag", partial(connect, 0), "{bank}", "SETs"),
            Bank("bank across groups", partial(connect, 0), "account", "script", "WATCH", is_one_group=False),
        ]
        for bank in self._banks:
            servers.until(bank.open, f"the {bank.title} is open")
        self._load = Load([role for bank in self._banks for role in bank.roles], pause_s=BANK_PAUSE_S)

    def leave(self, port: int) -> None:
        """Returns when no request to this node is under way."""
        self.ports = [each for each in self.ports if each != port]
        self._load.drain()

    def stop(self) -> None:
        self._load.stop()

    def failures(self) -> list[str]:
        self.stop()
        for bank in self._banks:
            bank.finish()
            bank.judge()
            # Transfers race, so an EXEC may rightly find that a watched account has changed.
            if errors := Counter(code for code in bank.outcomes if code and code != "changed"):
                bank.wrong.append(f"errors of clients: {dict(errors)}")
        return [f"{bank.title}: {text}" for bank in self._banks for text in bank.wrong]


class Upgrade:
    """The nodes and their clients. `hash_files` are their password files, if these have no line in common."""

    def __init__(self, nodes: list[Node], witness: Node, rate: float, processes: int, hash_files: list[Path]) -> None:
        # Contexts name the nodes that wrote, so they differ between two clusters.
        self.reads = [each for each in reads(RELEASE, "changed:") if " RW." not in each]
        self._nodes = nodes
        self._witness = witness
        self._processes = processes
        self._hash_files = hash_files
        self._changes = 0
        self._rate = rate / len(nodes)
        self._loads: dict[str, ClientProcess] = {}  # by node
        self._started = 0
        self._phases = [(0.0, "the start")]  # Each has its beginning, by the monotonic clock.
        self._banks = Banks([node.port for node in nodes])
        self.story = Ledger()
        self.failures: list[str] = []

    def run(self) -> None:
        expected = run(self._nodes[0].port, reads(RELEASE, "kept:"))
        for node in self._nodes:
            self._start_load(node)
        self._wait_for_clients()
        for number, node in enumerate(self._nodes, 1):
            report.say(f"upgrade {node.name}")
            self.story.add(self._loads.pop(node.name).stop())
            self._banks.leave(node.port)
            self._begin(f"the stop of {node.name}")
            node.stop()
            self._begin(f"the absence of {node.name}")
            self._wait_for_clients()
            self._begin(f"the start of {node.name}")
            node.start()
            servers.until(node.takes_writes, f"{node.name} takes writes")
            if self._hash_files and node is self._nodes[-1]:
                self._share_a_line()
            servers.until(lambda: self._command("status").returncode == 0, "status is content")
            self._start_load(node)
            self._banks.ports.append(node.port)
            self._wait_for_clients()
            self._check_versions(number)
            self._begin(f"the updates after {node.name}")
            self._change_keys()
            self._update_at_once(f"shared{number}:")
            self._begin(f"the backup after {node.name}")
            backup = self._command("backup", str(node.data.with_name("backups")))
            if backup.returncode:
                self.failures.append(f"backup after {node.name}: {backup.stderr}")
        self._wait_for_clients()
        for load in self._loads.values():
            self.story.add(load.stop())
        self.failures += self._banks.failures()
        self._verify(expected)

    def abandon(self) -> None:
        self._banks.stop()
        for load in self._loads.values():
            load.abandon()

    def _share_a_line(self) -> None:
        """Waits until `status` asks for a common line, and gives one to all nodes. That must not cost a link."""
        servers.until(lambda: UNPROVED in self._command("status").stdout, f"status says that {UNPROVED}")
        self._wait_for_clients()
        members = self._members(self._nodes)
        if any(_format(each) == FORMAT for each in members):
            self.failures.append("the upgrade has ended without a common line")
        self._begin("the change of the password files")
        lost = self._lost_links()
        line = self._hash_files[0].read_text()
        for node, file in zip(self._nodes, self._hash_files, strict=True):
            file.write_text(line)
            node.send_signal(signal.SIGHUP)
        servers.until(lambda: all(_format(each) == FORMAT for each in members), "the upgrade ends")
        self._wait_for_clients()
        if self._lost_links() != lost:
            self.failures.append("the end of the upgrade has closed links")

    def _lost_links(self) -> int:
        return sum(node.log.read_text().count(" link_down ") for node in self._nodes)

    def _begin(self, phase: str) -> None:
        self._phases.append((time.monotonic(), phase))

    def _timing(self, operation: Operation) -> str:
        """Returns its outcome, its duration, and the phase in which it ended."""
        _, phase = max(each for each in self._phases if each[0] <= operation.began_s + operation.seconds)
        return f"{operation.error or 'answered'} after {operation.seconds:.2f} s, during {phase}"

    def _start_load(self, node: Node) -> None:
        self._started += 1
        self._loads[node.name] = ClientProcess("mixed", [node.port], self._rate, f"{node.name}:{self._started}:")

    def _wait_for_clients(self) -> None:
        """Until the clients of each node have got something done."""
        starts = {name: load.answered() for name, load in self._loads.items()}
        servers.until(
            lambda: all(load.answered() - starts[name] >= OPERATIONS_MIN for name, load in self._loads.items()),
            f"the clients of {', '.join(starts)} get something done",
            PHASE_S_MAX,
        )

    def _command(self, *words: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "ringwise.cli", *words, f"--port={self._nodes[0].port}"]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def _members(self, nodes: list[Node]) -> list[NodeClient]:
        """Returns a client for each process of these nodes. It uses the cluster port, which processes do not share."""
        numbers = range(self._processes or 1)
        return [_admin_client(node.port + CLUSTER_PORT_OFFSET + number) for node in nodes for number in numbers]

    def _check_versions(self, upgraded: int) -> None:
        """Checks the topology format of each member, and the versions in `status`, after so many nodes are upgraded."""
        members = self._members(self._nodes)
        older = ", ".join(sorted(member.info("ringwise")["node"] for member in self._members(self._nodes[upgraded:])))
        if not older:
            servers.until(lambda: all(_format(each) == FORMAT for each in members), "all have the newest format")
        elif any(_format(each) != _format(_admin_client(self._witness.port)) for each in members):
            self.failures.append(f"{older} run the earlier version, and the topology has another format")
        status = self._command("status").stdout
        earlier = VERSIONS[RELEASE]
        lines = [f"version {__version__}"]
        if older and earlier != __version__:  # the number is raised only after a release
            lines.append(f"version {earlier}: {older}")
        if not all(line in status for line in lines):
            self.failures.append(f"status does not tell the versions apart:\n{status}")

    def _change_keys(self) -> None:
        for writer, reader in permutations((self._nodes[0], self._nodes[-1])):
            self._changes += 1
            for node in (writer, self._witness):
                run(node.port, changes(RELEASE, "changed:", self._changes))
            self.failures += differences(reader.port, run(self._witness.port, self.reads))

    def _update_at_once(self, prefix: str) -> None:
        keys, names = [f"{prefix}{n}" for n in range(SHARED_KEYS)], [node.name for node in self._nodes]
        run(self._nodes[0].port, [f"0 SADD {key}:pool {' '.join(names)}" for key in keys])
        together = threading.Barrier(NODES, timeout=READABLE_S)

        def update(node: Node, key: str) -> list[Any]:
            me = node.name
            commands = [f"INCR {key}:count", f"SET {key}:lock {me} NX", f"SPOP {key}:pool", f"HSET {key}:hash {me} 1"]
            commands += [f"SADD {key}:{me} old", f"DEL {key}:{me}", f"SADD {key}:{me} new"]
            together.wait()
            return list(run(node.port, [f"0 {each}" for each in commands]).values())

        def release(node: Node, key: str) -> int:
            with client_of(node.port, READABLE_S) as client:
                client.set(f"{key}:released", "token", nx=True)
                together.wait()
                return client.register_script(Lock.LUA_RELEASE_SCRIPT)([f"{key}:released"], ["token"])

        expected: dict[str, Any] = {}
        with ThreadPoolExecutor(NODES) as pool:
            for key in keys:
                counts, locks, popped, *others = zip(*pool.map(update, self._nodes, [key] * NODES), strict=True)
                holders = [name for name, reply in zip(names, locks, strict=True) if reply]
                in_order = sorted(counts) == list(range(1, NODES + 1)) and set(popped) == set(names)
                if not in_order or len(holders) != 1 or set(others) != {(1,) * NODES}:
                    self.failures.append(f"{key}: INCR {counts}, SET NX {locks}, SPOP {popped}, the others {others}")
                if sum(released := list(pool.map(release, self._nodes, [key] * NODES))) != 1:
                    self.failures.append(f"{key}: the script that releases a lock has answered {released}")
                expected |= {f"0 GET {key}:count": str(NODES), f"0 GET {key}:lock": ",".join(holders)}
                expected |= {f"0 HLEN {key}:hash": NODES, f"0 SMEMBERS {key}:pool": sorted(set(names) - set(popped))}
                expected |= {f"0 SMEMBERS {key}:{name}": ["new"] for name in names}
        for node in (self._nodes[0], self._nodes[-1]):
            self.failures += differences(node.port, expected)

    def _verify(self, expected: dict[str, Any]) -> None:
        if failed := [each for each in self.story.operations if each.error]:
            errors = Counter(f"{each.kind} {each.error}" for each in failed)
            examples = [*self.story.errors[:5], *map(self._timing, failed[:5])]
            self.failures.append(f"errors of clients: {dict(errors)}: {'; '.join(examples)}")
        slowest = max(self.story.operations, key=lambda each: each.seconds)
        report.say(f"the slowest request: {self._timing(slowest)}")
        wrong = self.story.wrong
        for node in self._nodes:
            with client_of(node.port) as client:
                wrong += Ledger(self.story.keys).lost(client, patience_s=READABLE_S).values()
                wrong += Ledger(counters=self.story.counters).lost(client).values()
            wrong += differences(node.port, expected)
            # A supervisor restarts a process that crashes, so the clients may not notice.
            wrong += [f"{node.name}: {line}" for line in node.log.read_text().splitlines() if " process_ended " in line]
        self.failures += wrong


def _admin_client(port: int) -> NodeClient:
    return NodeClient("127.0.0.1", port, Credentials(login.password(), tls.context()))


def _format(member: NodeClient) -> int:
    return document_at(member).format


def _set_up_tls(directory: Path) -> list[str]:
    """Makes an authority and a certificate there, and switches all clients to TLS. Returns the options of `ringwise serve`."""
    make_authority(directory)
    make_certificate(directory, "node", ["127.0.0.1"])
    tls.trust(directory / "ca.pem")
    return [f"--tls-cert={directory}/node.pem", f"--tls-key={directory}/node-key.pem", f"--tls-ca={directory}/ca.pem"]


def _set_up_password(directory: Path) -> list[str]:
    """Writes a password file there, and makes all clients log in. Returns the options of `ringwise serve`."""
    (directory / "password").write_text(PASSWORD)
    login.use(PASSWORD)
    return [f"--password-file={directory}/password"]


def _hash_apart(nodes: list[Node], earlier: Sequence[str]) -> list[Path]:
    """Restarts the nodes of the earlier version, each with its own hash of the password. Returns their password files."""
    files = [node.data.with_suffix(".password") for node in nodes]
    for node, file in zip(nodes, files, strict=True):
        file.write_text(HASHER.hash(PASSWORD))
        node.options.append(f"--password-file={file}")  # The last one counts.
        node.stop()
        node.start(earlier)
        servers.until(node.takes_writes, f"{node.name} takes writes")
    return files


def _start_witness(stack: ExitStack, data: Path, earlier: Sequence[str], security: Sequence[str]) -> Node:
    port = servers.free_base(1)
    options = [f"--port={port}", f"--http-port={port + 1000}", f"--peer-port={port + 2000}", f"--data-dir={data}"]
    witness = Node("witness", port, data, data.with_suffix(".log"), [*options, *security])
    stack.callback(witness.stop)
    witness.start(earlier)
    servers.until(witness.takes_writes, "the witness takes writes")
    return witness


def work(given: argparse.Namespace, failures: list[str]) -> None:
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringwise-upgrade-")))
        earlier = releases.check_out(RELEASE)
        data = directory / "data"
        if given.logs:
            stack.callback(_keep_logs, data, given.logs)
        security = _set_up_tls(directory) if given.tls else []
        security += _set_up_password(directory) if given.passwords else []
        report.say(f"start {_title(given)} of {RELEASE}")
        nodes = servers.serve(
            stack, data, "--memtable-mb", "1", *security, behind=earlier, count=NODES, processes=given.processes
        )
        hash_files = _hash_apart(nodes, earlier) if given.passwords == "hashes" else []
        witness = _start_witness(stack, data / "witness", earlier, security)
        for node in (nodes[0], witness):
            releases.set_up(node.port, RELEASE)
            run(node.port, creations(RELEASE, "kept:") + creations(RELEASE, "changed:") + changes(RELEASE, "kept:", 1))
        upgrade = Upgrade(nodes, witness, given.rate, given.processes, hash_files)
        stack.callback(upgrade.abandon)
        upgrade.run()
    story = upgrade.story
    failures += upgrade.failures
    print(
        f"{_title(given)} upgraded from {RELEASE} under {len(story.operations):,} operations, "
        f"{len(story.keys) + len(story.counters) + len(upgrade.reads):,} keys read back: {len(failures)} failures"
    )
    for failure in failures[:10]:
        print(f"FAILED {failure}")


def _title(given: argparse.Namespace) -> str:
    """Returns what is upgraded, such as "5 nodes (--processes 2 --tls)"."""
    options = ([f"--processes {given.processes}"] if given.processes else []) + (["--tls"] if given.tls else [])
    options += [f"--passwords {given.passwords}"] if given.passwords else []
    return f"{NODES} nodes ({' '.join(options)})" if options else f"{NODES} nodes"


def _keep_logs(data: Path, kept: Path) -> None:
    kept.mkdir(parents=True, exist_ok=True)
    for log in data.glob("*.log"):
        shutil.copy(log, kept)


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m checks.upgrades.upgrade", description=(__doc__ or "").partition("\n")[0]
    )
    parser.add_argument("--from", choices=[RELEASE], help="only the last release runs beside this version")
    parser.add_argument("--processes", type=int, default=0, metavar="N", help="each node is a machine of N processes")
    parser.add_argument("--tls", action="store_true", help="clients and peers use TLS")
    parser.add_argument("--passwords", choices=["same", "hashes"], help="the nodes have one password, or hashes of it")
    parser.add_argument("--rate", type=float, default=RATE, help="operations a second (default %(default)s)")
    parser.add_argument("--logs", type=Path, help="keep the nodes' logs in this directory")
    given = parser.parse_args()
    if given.passwords == "hashes" and not given.tls:
        parser.error("--passwords hashes needs --tls, because nodes without TLS have always needed a common line")
    return given


def main() -> int:
    failures: list[str] = []
    code = servers.run_to_the_end(lambda: work(parse(), failures))
    return code or int(bool(failures))


if __name__ == "__main__":
    sys.exit(main())
