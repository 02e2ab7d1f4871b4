"""Ringwise beside Redis, Cassandra and etcd: three servers each on this machine, three copies, 100 bytes, 50 clients.

    python -m bench.databases [--repetitions 5] [--linearizable]

All systems run at the same time and are loaded one after another (harness/repetitions.py).
At the end, one node of each is killed, while clients write to the other two.

With `--linearizable`, only Ringwise and etcd run, and Ringwise agrees on each change as etcd does: the state is on the disks of a
majority. One more row has writes of a single key by all clients.

The first run gets Cassandra from Maven Central and etcd from the Go module proxy, and keeps them in build/databases. It needs
Maven, Java 17 and Go. As root on Debian it installs these too; elsewhere it says which one is missing.
"""

import argparse
import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cache, partial
from pathlib import Path

from harness import generator, report, servers
from harness.repetitions import REQUESTS_MIN, Compared, Repetitions, Result, others_share, table
from harness.servers import BenchmarkError, Process, System

from bench.cassandra import JARS, POM, Cassandra, warm_up

ETCD_VERSION = "3.7.3"
ROOT = Path(__file__).parent.parent
PROGRAMS = ROOT / "build" / "databases"
PACKAGES = {"redis-server": "redis-server", "redis-benchmark": "redis-tools"}  # Debian's, by the program that is needed
PACKAGES |= {"mvn": "maven", "javac": "default-jdk-headless", "go": "golang-go"}
CLIENTS, VALUE_BYTES = 50, 100
WARMING_REQUESTS = 20_000
ALL_NODES = range(servers.NODES)
KILL_AFTER_SECONDS, KILL_TEST_SECONDS = 3.0, 12.0
RUN_SECONDS_MAX = 3600.0  # a busy machine takes long to build etcd
CONTENDED = "SET of one key"


@dataclass(frozen=True)
class Database:
    system: System  # its process ids are in the order of its nodes
    # "SET", "GET" or CONTENDED, the nodes that clients connect to, the number of clients, and that of requests.
    run: Callable[[str, Sequence[int], int, int], Result]
    leader: Callable[[], int] = lambda: 0  # the node to kill; without a leader, any


def output_of(*arguments: str, cwd: str | None = None, env: Mapping[str, str] | None = None) -> str:
    """What a command prints; raises BenchmarkError with its last lines if it fails."""
    ended = subprocess.run(arguments, capture_output=True, text=True, timeout=RUN_SECONDS_MAX, cwd=cwd, env=env)
    if ended.returncode:
        raise BenchmarkError(f"{' '.join(arguments)} failed:\n{(ended.stdout + ended.stderr)[-1500:]}")
    return ended.stdout


def install(names: Sequence[str]) -> None:
    if missing := [package for program, package in PACKAGES.items() if shutil.which(program) is None]:
        subprocess.run([ROOT / "scripts" / "debian-packages", *missing], check=True)
    if missing := [program for program in PACKAGES if shutil.which(program) is None]:
        raise BenchmarkError(f"install these programs first: {', '.join(missing)}")
    with tempfile.TemporaryDirectory(prefix="ringwise-install-") as scratch:
        if "cassandra" in names and not JARS.exists():
            report.say("getting Cassandra")
            Path(scratch, "pom.xml").write_text(POM)
            options = ["-q", "-B", f"-Dmaven.repo.local={scratch}/repository", f"-DoutputDirectory={scratch}/jars"]
            output_of("mvn", *options, "dependency:copy-dependencies", cwd=scratch)
            shutil.copytree(f"{scratch}/jars", JARS)
        if "etcd" in names and not (PROGRAMS / "etcd").exists():
            report.say(f"building etcd {ETCD_VERSION}, which takes some minutes")
            environment = os.environ | {"GOPATH": f"{scratch}/go", "GOFLAGS": "-modcacherw"}
            go = partial(output_of, "go", cwd=scratch, env=environment)
            packages = ["go.etcd.io/etcd/server/v3", "go.etcd.io/etcd/v3/tools/benchmark"]
            go("mod", "init", "bench")
            go("get", *(f"{package}@v{ETCD_VERSION}" for package in packages))
            go("build", "-o", f"{scratch}/programs/", *packages)
            shutil.copytree(f"{scratch}/programs", PROGRAMS / "etcd")


def etcd(stack: ExitStack, directory: Path, keys: int) -> Database:
    first = servers.free_ports(range(6))  # three for clients, three for the other servers
    ports = [first, first + 1, first + 2]
    cluster = ",".join(f"n{port}=http://127.0.0.1:{port + 3}" for port in ports)
    processes = []
    for port in ports:
        home = directory / str(port)
        home.mkdir(parents=True)
        options = {"name": f"n{port}", "data-dir": home / "data", "initial-cluster": cluster}
        options |= dict.fromkeys(("listen-client-urls", "advertise-client-urls"), f"http://127.0.0.1:{port}")
        options |= dict.fromkeys(("listen-peer-urls", "initial-advertise-peer-urls"), f"http://127.0.0.1:{port + 3}")
        server = [f"{PROGRAMS}/etcd/server", *(f"--{name}={value}" for name, value in options.items())]
        processes.append(Process(server, home / "log"))
        stack.callback(processes[-1].stop)

    def leads(port: int) -> bool:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/v3/maintenance/status", b"{}", timeout=5) as reply:
            status = json.load(reply)
        return bool(status.get("leader") == status["header"]["member_id"])

    def run(operation: str, nodes: Sequence[int], clients: int, requests: int) -> Result:
        # The tool writes binary keys, and reads one key again and again: here the only one that begins with a B.
        count = 1 if operation == CONTENDED else keys
        put = ["put", "--sequential-keys", f"--key-space-size={count}", f"--val-size={VALUE_BYTES}"]
        words = ["range", "B", "C"] if operation == "GET" else put
        words += [f"--total={requests}", f"--clients={clients}", f"--conns={clients}", "--precise"]
        # Writes are fastest on the leader: the others pass them on to it.
        chosen = filter(leads, ports) if len(nodes) == len(ports) else (ports[node] for node in nodes)
        words += [f"--endpoints={','.join(f'127.0.0.1:{port}' for port in chosen)}"]
        text, _, errors = output_of(f"{PROGRAMS}/etcd/benchmark", *words).partition("Error distribution:")
        rate, p50, p99 = re.findall(r"(?:Requests/sec:|50% in|99% in)\s+([\d.]+)", text)
        failures = sum(map(int, re.findall(r"\[(\d+)\]", errors)))
        return Result(requests, float(rate), float(p50) * 1000, float(p99) * 1000, failures)

    servers.wait_until_ready(lambda: any(map(leads, ports)), processes[0], "etcd")
    system = System("etcd", f"etcd {ETCD_VERSION}", ports, [process.popen.pid for process in processes])
    return Database(system, run, lambda: [*map(leads, ports)].index(True))


def cassandra(stack: ExitStack, directory: Path, keys: int) -> Database:
    cluster = Cassandra(stack, directory, [keys], VALUE_BYTES)
    client = cache(partial(cluster.client, keys))

    def run(operation: str, nodes: Sequence[int], clients: int, requests: int) -> Result:
        numbers = [random.randrange(keys) for _ in range(requests)]
        return client(tuple(nodes))(clients, numbers if operation == "GET" else [~number for number in numbers])

    warm_up(lambda: sum(run(operation, ALL_NODES, CLIENTS, WARMING_REQUESTS).rate for operation in ("SET", "GET")) / 2)
    return Database(cluster.system, run)


def redis(system: System, keys: int) -> Database:
    """Redis, or Ringwise."""

    def run(operation: str, nodes: Sequence[int], clients: int, requests: int) -> Result:
        count = 1 if operation == CONTENDED else keys
        size = {"requests": requests, "keys": count, "value_bytes": VALUE_BYTES, "connections": clients}
        if len(nodes) < servers.NODES:
            return Result.of(generator.measure([system.ports[node] for node in nodes], generator.SET, **size))
        chosen = [generator.key_of(random.randrange(count)) for _ in range(requests)]
        name, value = operation[:3].encode(), [] if operation == "GET" else [b"x" * VALUE_BYTES]
        commands = [generator.command(name, key, *value) for key in chosen]
        return Result.of(generator.measure_all(system.ports[:1], generator.ANY, commands, clients))

    system.pids = [servers.pids_listening([port])[0] for port in system.ports]
    generator.preload(system.ports[0], keys, VALUE_BYTES)
    return Database(system, run)


def measure(databases: Sequence[Database], operation: str, clients: int, repetitions: Repetitions) -> Compared:
    loads = [(each.system, partial(each.run, operation, ALL_NODES, clients)) for each in databases]
    return repetitions.compare(operation, clients, loads)


def kill_a_node(database: Database, rate: float) -> None:
    """While clients write to the other two. They go on until the node has been dead for some seconds."""
    victim = database.leader()
    others = [node for node in ALL_NODES if node != victim]
    database.run("SET", others, CLIENTS, REQUESTS_MIN)
    timer = threading.Timer(KILL_AFTER_SECONDS, os.kill, (database.system.pids[victim], signal.SIGKILL))
    results, until = [], time.monotonic() + KILL_TEST_SECONDS
    timer.start()
    try:
        while time.monotonic() < until:
            results.append(database.run("SET", others, CLIENTS, max(REQUESTS_MIN, int(rate * KILL_TEST_SECONDS))))
    finally:
        timer.cancel()  # after an error, the servers are stopped before it is due
    errors, writes = sum(each.failures for each in results), sum(each.requests for each in results)
    print(f"{database.system.title}, one node killed: {errors} errors in {writes:,} writes")


def show_fairness(database: Database, requests: int) -> None:
    """Clients of all nodes write one key."""
    ports, size = database.system.ports, {"value_bytes": VALUE_BYTES, "connections": CLIENTS}
    found = generator.measure(ports, generator.SET, requests=requests, keys=1, **size)
    print(f"One key: of {CLIENTS} clients of all nodes, one got {found.most:,} writes done and one {found.fewest:,}")


def compare_all(repetitions: int, seconds: float, keys: int, linearizable: bool) -> None:
    install(["etcd"] if linearizable else ["cassandra", "etcd"])
    with ExitStack() as stack:
        data = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringwise-bench-")))
        level = "linearizable" if linearizable else "quorum"
        killed = [redis(servers.ringwise(stack, data / "ringwise", level), keys), etcd(stack, data / "etcd", keys)]
        databases = list(killed)
        if not linearizable:
            killed.append(cassandra(stack, data / "cassandra", keys))
            databases = [*killed, redis(servers.redis_replicated(stack, data / "redis"), keys)]
        operations = ("SET", "GET", *([CONTENDED] if linearizable else []))
        found = [measure(databases, operation, CLIENTS, Repetitions(repetitions, seconds)) for operation in operations]
        print(table(found, "÷ Ringwise"))
        print(report.machine_text(report.machine()))
        print(f"Other processes, idle systems included, took {others_share(found):.0%} of the machine.")
        if linearizable:
            show_fairness(killed[0], found[-1].results[killed[0].system.title][-1].requests)
        for database in killed:  # the replicas of Redis refuse writes anyway
            kill_a_node(database, found[0].median(database.system.title, "rate"))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.databases", description=__doc__.partition("\n")[0])
    parser.add_argument(
        "--repetitions", "--turns", type=int, default=5, help="how often each system is measured (default 5)"
    )
    parser.add_argument("--linearizable", action="store_true", help="only etcd and linearizable keys")
    parser.add_argument("--seconds", type=float, default=5.0, help="of one run (default 5)")
    parser.add_argument("--keys", type=int, default=100_000)
    return servers.run_to_the_end(partial(compare_all, **vars(parser.parse_args())))


if __name__ == "__main__":
    sys.exit(main())
