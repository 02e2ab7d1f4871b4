"""Clients whose node is killed or paused, with Redis and Sentinel beside it in the same run.

    python -m checks.faults.failover [--clients redis-py,…] [--faults kill,pause] [--systems ringwise,redis] [--timeout-ms 2000]

Each case has three new servers and one unmodified client, which is given the addresses of the sentinels and a timeout. It writes
a new key every 10 ms. The fault hits the process that its connection leads to. A paused process goes on when the client has
recovered. At the end, every acknowledged key is read. `haproxy` is redis-py with one address, behind deploy/haproxy.cfg.

The check fails if a client of Ringwise has no acknowledgement for longer than its timeout and two seconds, or if a write is lost.
Redis has a primary, two replicas, and three sentinels that wait one second for the primary. The fault spares its sentinels.

The programs of checks/faults/failover_clients/ are built in build/failover/. They print "node PID", and then "ack NUMBER TIME" or
"error TEXT" for each write.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from itertools import pairwise, product
from pathlib import Path

import redis
from harness import report, servers
from harness.go import GO_BUILD
from harness.ledger import Ledger
from harness.ports import free_ports
from harness.servers import BenchmarkError, Process, until
from harness.trials import Parser, Trial

ROOT = Path(__file__).parents[2]
BUILD = ROOT / "build" / "failover"
CLIENTS = ("redis-py", "django-redis", "ioredis", "go-redis", "haproxy")
SLACK_S = 2.0
ACKS = 50  # before the fault, after it, and after a paused process has gone on
RECOVERY_S_MAX = 30.0
SENTINEL_CONF = """port {port}
bind 127.0.0.1
dir {folder}
sentinel monitor ringwise 127.0.0.1 {primary} 2
sentinel down-after-milliseconds ringwise 1000
sentinel failover-timeout ringwise 5000
"""


@dataclass(frozen=True)
class Servers:
    ports: list[int]  # that clients are given
    pids: list[int]
    reader: Callable[[], int]  # the port at which the keys are read at the end


@dataclass(frozen=True)
class Outcome:
    pause_s: float  # the longest time without an acknowledgement
    errors: int
    acknowledged: int
    lost: int


class Client:
    """A running program, and what it has printed."""

    def __init__(self, stack: ExitStack, command: list[str], log: Path) -> None:
        self.process = Process(command, log)
        stack.callback(self.process.stop)

    def lines(self, kind: str) -> list[list[str]]:
        whole = self.process.log.read_text(errors="replace").split("\n")[:-1]
        return [line.split()[1:] for line in whole if line.startswith(kind + " ")]

    def gets_acknowledgements(self) -> bool:
        """Waits for some more."""
        needed, deadline = len(self.lines("ack")) + ACKS, time.monotonic() + RECOVERY_S_MAX
        while len(self.lines("ack")) < needed:
            if self.process.popen.poll() is not None:
                raise BenchmarkError(f"the client has ended:\n{self.process.tail()}")
            if time.monotonic() > deadline:
                return False
            time.sleep(0.1)
        return True


def install(client: str) -> list[str]:
    """The command that starts the client, without timeout and ports."""
    shutil.copytree(Path(__file__).with_name("failover_clients"), BUILD, dirs_exist_ok=True)
    steps = {
        "ioredis": ["npm", "install", "--no-package-lock", "--no-audit", "--no-fund", "--loglevel=error"],
        "go-redis": [*GO_BUILD, "-o", "go-client", "."],
        "haproxy": [str(ROOT / "scripts" / "debian-packages"), "haproxy"],
    }
    if client in steps and subprocess.run(steps[client], cwd=BUILD, stdout=sys.stderr, check=False).returncode:
        raise BenchmarkError(f"{' '.join(steps[client])} has failed")
    commands = {"ioredis": ["node", str(BUILD / "client.js")], "go-redis": [str(BUILD / "go-client")]}
    return commands.get(client, [sys.executable, str(BUILD / "client.py"), client])


def start_ringwise(stack: ExitStack, folder: Path) -> Servers:
    ports = [node.port for node in servers.serve(stack, folder / "nodes", "--membership", "lan")]
    return Servers(ports, servers.pids_listening(ports), lambda: next(filter(servers.answers, ports)))


def start_redis(stack: ExitStack, folder: Path) -> Servers:
    system = servers.redis_replicated(stack, folder / "redis")
    first = free_ports(range(3))
    ports = [first, first + 1, first + 2]
    for port in ports:
        conf = folder / f"sentinel-{port}.conf"
        conf.write_text(SENTINEL_CONF.format(port=port, folder=folder, primary=system.ports[0]))
        process = Process(["redis-server", str(conf), "--sentinel"], conf.with_suffix(".log"))
        stack.callback(process.stop)
        servers.wait_until_ready(partial(servers.answers, port), process, "a sentinel")

    def state(port: int) -> dict[str, int]:
        with redis.Redis("127.0.0.1", port) as sentinel:
            return dict(sentinel.execute_command("SENTINEL MASTER", "ringwise"))  # type: ignore[no-untyped-call]

    def knows_all(port: int) -> bool:
        return (known := state(port))["num-other-sentinels"] == known["num-slaves"] == 2

    def primary() -> int:
        """Sentinels learn of a failover one after another."""
        until(lambda: len({state(port)["port"] for port in ports}) == 1, "the sentinels agree")
        return state(first)["port"]

    until(lambda: all(map(knows_all, ports)), "the sentinels know each other")
    return Servers(ports, system.pids, primary)


def haproxy() -> str | None:
    return shutil.which("haproxy") or shutil.which("haproxy", path="/usr/sbin")


def start_haproxy(stack: ExitStack, folder: Path, ports: list[int]) -> int:
    """With the example, in which only the addresses are changed."""
    port, text = free_ports(), (ROOT / "deploy" / "haproxy.cfg").read_text()
    text = text.replace("127.0.0.1:6379", f"127.0.0.1:{port}")
    for number, node in enumerate(ports, 1):
        text = text.replace(f"10.0.0.{number}:7379 port 8379", f"127.0.0.1:{node} port {node + 1000}")
    if "10.0.0." in text:
        raise BenchmarkError("deploy/haproxy.cfg has an address that this check does not replace")
    (folder / "haproxy.cfg").write_text(text)
    if (program := haproxy()) is None:
        raise BenchmarkError("haproxy is not installed")
    process = Process([program, "-db", "-n", "100", "-f", str(folder / "haproxy.cfg")], folder / "haproxy.log")
    stack.callback(process.stop)
    servers.wait_until_ready(partial(servers.answers, port), process, "HAProxy")
    return port


def resume(pid: int) -> None:
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGCONT)


def run_case(
    system: str, name: str, command: list[str], fault: str, timeout_ms: int, logs: Path | None = None
) -> Outcome:
    with Trial(logs) as trial:
        folder = trial.directory
        started = (start_ringwise if system == "ringwise" else start_redis)(trial, folder)
        ports = [start_haproxy(trial, folder, started.ports)] if name == "haproxy" else started.ports
        client = Client(trial, [*command, str(timeout_ms), *map(str, ports)], folder / "client.log")
        if not client.gets_acknowledgements():
            raise BenchmarkError(f"{name} cannot write to {system}:\n{client.process.tail()}")
        victim = int(client.lines("node")[0][0])
        if victim not in started.pids:
            raise BenchmarkError(f"{name} is connected to process {victim}, which is none of the servers")
        before = len(client.lines("ack")) - 1
        os.kill(victim, signal.SIGKILL if fault == "kill" else signal.SIGSTOP)
        trial.callback(resume, victim)
        recovered = client.gets_acknowledgements()
        if fault == "pause":
            resume(victim)
            recovered &= client.gets_acknowledgements()
        client.process.stop()
        acks = client.lines("ack")
        times = [float(at) for _, at in acks[before:]]
        pause_s = max(later - earlier for earlier, later in pairwise(times)) if recovered else float("inf")
        with redis.Redis("127.0.0.1", started.reader(), decode_responses=True) as reader:
            lost = len(Ledger.of({f":1:{number}": number for number, _ in acks}).lost(reader))
        return Outcome(pause_s, len(client.lines("error")), len(acks), lost)


def check(trial: Trial, clients: list[str], faults: list[str], systems: list[str], timeout_ms: int) -> None:
    commands = {name: install(name) for name in clients}
    limit_s, rows = timeout_ms / 1000 + SLACK_S, []
    for name, fault, system in product(clients, faults, systems):
        if (name, system) == ("haproxy", "redis"):
            continue
        case = f"{name}-{fault}-{system}"
        outcome = run_case(system, name, commands[name], fault, timeout_ms, trial.logs and trial.logs / case)
        report.say(f"{case}: {outcome}")
        rows.append([name, fault, system, f"{outcome.pause_s:.2f}", outcome.errors, outcome.acknowledged, outcome.lost])
        if system == "ringwise":
            trial.expect(not outcome.lost, f"{case}: writes are lost")
            trial.expect(outcome.pause_s <= limit_s, f"{case}: a pause of more than {limit_s:.1f} s")
    headings = "client", "fault", "system", "longest pause, s", "errors", "acknowledged", "lost"
    trial.table(f"Clients with a timeout of {timeout_ms} ms", headings, rows, 3)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_some_of("--clients", CLIENTS)
    parser.add_some_of("--faults", ("kill", "pause"))
    parser.add_some_of("--systems", ("ringwise", "redis"))
    parser.add_argument("--timeout-ms", type=int, default=2000, help="of the clients")
    parser.run(check)
