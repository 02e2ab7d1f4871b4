"""Ringwise beside Redis, Cassandra and etcd: three servers each on this machine, three copies, 100 bytes, 50 clients.

    python -m bench.databases [--turns 5] [--linearizable]

All systems run at the same time and are loaded in turn; every other turn reverses the order. Medians are shown, and a ratio
is taken inside a turn. At the end, one node of each is killed, while clients write to the other two.

With `--linearizable`, only Ringwise and etcd run, and Ringwise agrees on each change as etcd does: the state is on the disks of a
majority. One more row has writes of a single key by all clients.

The first run gets Cassandra from Maven Central and etcd from the Go module proxy, and keeps them in build/databases. It needs
Maven, Java 17 and Go. As root on Debian it installs these too; elsewhere it says which one is missing.
"""

import argparse
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median

from harness import generator, redis_benchmark, report, servers
from harness.redis_benchmark import Figures
from harness.servers import BenchmarkError, Process, System

from bench import compare

CASSANDRA_VERSION, ETCD_VERSION = "5.0.9", "3.7.3"
ROOT = Path(__file__).parent.parent
PROGRAMS = ROOT / "build" / "databases"
PACKAGES = {"redis-server": "redis-server", "redis-benchmark": "redis-tools"}  # Debian's, by the program that is needed
PACKAGES |= {"mvn": "maven", "javac": "default-jdk-headless", "go": "golang-go"}
POM = f"""<project>
  <modelVersion>4.0.0</modelVersion><groupId>bench</groupId><artifactId>bench</artifactId><version>1</version>
  <dependencies><dependency>
    <groupId>org.apache.cassandra</groupId><artifactId>cassandra-all</artifactId><version>{CASSANDRA_VERSION}</version>
  </dependency></dependencies>
</project>"""
# Packages of Java's own library that Cassandra uses although they are closed to programs.
OPENED = "java.io java.lang java.math java.nio java.util java.util.concurrent java.util.concurrent.atomic"
OPENED += " jdk.internal.misc jdk.internal.ref sun.nio.ch"
CLIENTS, KEYS, VALUE_BYTES = 50, 100_000, 100
KILL_AFTER_SECONDS = 10.0
RUN_SECONDS_MAX = 900.0
CONTENDED = "SET of one key"
HEADINGS = ("", "system", "a second", "lowest to highest", "÷ Ringwise", "p50 ms", "p99 ms", "load generator's CPU")


@dataclass(frozen=True)
class Database:
    system: System  # its process ids are in the order of its nodes
    requests: int  # of one run, so that it takes some seconds
    # "SET", "GET" or CONTENDED, the number of requests, the nodes that clients connect to; returns the number of errors too.
    run: Callable[[str, int, Sequence[int]], tuple[Figures, int]]
    leader: Callable[[], int] = lambda: 0  # the node to kill; without a leader, any


@dataclass(frozen=True)
class Run:
    figures: Figures
    generator_share: float  # of all processors
    others_share: float  # of all processors, by processes that have no part in this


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
        if "cassandra" in names and not (PROGRAMS / "cassandra").exists():
            report.say(f"getting Cassandra {CASSANDRA_VERSION}")
            Path(scratch, "pom.xml").write_text(POM)
            options = ["-q", "-B", f"-Dmaven.repo.local={scratch}/repository", f"-DoutputDirectory={scratch}/jars"]
            output_of("mvn", *options, "dependency:copy-dependencies", cwd=scratch)
            shutil.copytree(f"{scratch}/jars", PROGRAMS / "cassandra")
        if "etcd" in names and not (PROGRAMS / "etcd").exists():
            report.say(f"building etcd {ETCD_VERSION}, which takes some minutes")
            environment = os.environ | {"GOPATH": f"{scratch}/go", "GOFLAGS": "-modcacherw"}
            go = partial(output_of, "go", cwd=scratch, env=environment)
            packages = ["go.etcd.io/etcd/server/v3", "go.etcd.io/etcd/v3/tools/benchmark"]
            go("mod", "init", "bench")
            go("get", *(f"{package}@v{ETCD_VERSION}" for package in packages))
            go("build", "-o", f"{scratch}/programs/", *packages)
            shutil.copytree(f"{scratch}/programs", PROGRAMS / "etcd")


def etcd(stack: ExitStack, directory: Path) -> Database:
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

    def run(operation: str, requests: int, nodes: Sequence[int]) -> tuple[Figures, int]:
        # The tool writes binary keys, and reads one key again and again: here the only one that begins with a B.
        keys = 1 if operation == CONTENDED else KEYS
        put = ["put", "--sequential-keys", f"--key-space-size={keys}", f"--val-size={VALUE_BYTES}"]
        words = ["range", "B", "C"] if operation == "GET" else put
        words += [f"--total={requests}", f"--clients={CLIENTS}", f"--conns={CLIENTS}", "--precise"]
        # Writes are fastest on the leader: the others pass them on to it.
        chosen = filter(leads, ports) if len(nodes) == len(ports) else (ports[node] for node in nodes)
        words += [f"--endpoints={','.join(f'127.0.0.1:{port}' for port in chosen)}"]
        text, _, errors = output_of(f"{PROGRAMS}/etcd/benchmark", *words).partition("Error distribution:")
        rate, p50, p99 = re.findall(r"(?:Requests/sec:|50% in|99% in)\s+([\d.]+)", text)
        figures = Figures(float(rate), float(p50) * 1000, float(p99) * 1000)
        return figures, sum(map(int, re.findall(r"\[(\d+)\]", errors)))

    servers.wait_until_ready(lambda: any(map(leads, ports)), processes[0], "etcd")
    system = System("etcd", f"etcd {ETCD_VERSION}", ports, [process.popen.pid for process in processes])
    return Database(system, 20_000, run, lambda: [*map(leads, ports)].index(True))


def cassandra(stack: ExitStack, directory: Path) -> Database:
    """The defaults, except for heaps of 1 GB, and a start without the pauses that a cluster with data needs."""
    first = servers.free_ports([0, 1])
    addresses = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]
    jars = PROGRAMS / "cassandra"
    directory.mkdir()
    (directory / "logback.xml").write_text('<configuration><root level="OFF"/></configuration>')
    java = ["java", f"-Djava.io.tmpdir={directory}", f"-Dlogback.configurationFile={directory}/logback.xml"]
    java += ["-cp", f"{jars}/*"]
    options = [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in OPENED.split()]
    options += ["-Xms1g", "-Xmx1g", f"-javaagent:{next(jars.glob('jamm-*.jar'))}"]
    options += ["-Dcassandra.ring_delay_ms=2000", "-Dcassandra.skip_wait_for_gossip_to_settle=0"]
    seeds = {"class_name": "org.apache.cassandra.locator.SimpleSeedProvider", "parameters": [{"seeds": addresses[0]}]}
    settings: dict[str, object] = {"num_tokens": 16, "allocate_tokens_for_local_replication_factor": 3}
    settings |= {"partitioner": "org.apache.cassandra.dht.Murmur3Partitioner", "endpoint_snitch": "SimpleSnitch"}
    settings |= {"commitlog_sync": "periodic", "commitlog_sync_period": "10000ms", "seed_provider": [seeds]}
    settings |= {"storage_port": first, "native_transport_port": first + 1, "auto_bootstrap": False}

    def accepts(address: str) -> bool:
        socket.create_connection((address, first + 1), timeout=5).close()
        return True

    pids = []
    for address in addresses:
        home = directory / address
        home.mkdir()
        own = settings | {"listen_address": address, "rpc_address": address}
        (home / "cassandra.yaml").write_text(json.dumps(own))  # JSON is YAML
        places = [f"-Dcassandra.storagedir={home}", f"-Dcassandra.config=file://{home}/cassandra.yaml"]
        process = Process([*java, *options, *places, "org.apache.cassandra.service.CassandraDaemon"], home / "log")
        stack.callback(process.stop)
        servers.wait_until_ready(partial(accepts, address), process, f"Cassandra on {address}", 300)
        pids.append(process.popen.pid)

    def run(operation: str, requests: int, nodes: Sequence[int]) -> tuple[Figures, int]:
        arguments = [operation, *map(str, (KEYS, requests, first + 1)), *(addresses[node] for node in nodes)]
        rate, p50, p99, errors = output_of(*java, f"{ROOT}/bench/CassandraLoad.java", *arguments).split()
        return Figures(float(rate), float(p50), float(p99)), int(errors)

    return Database(System("cassandra", f"Cassandra {CASSANDRA_VERSION}", [first + 1], pids), 20_000, run)


def redis(system: System, requests: int = 300_000) -> Database:
    """Redis, or Ringwise."""

    def run(operation: str, requests: int, nodes: Sequence[int]) -> tuple[Figures, int]:
        keys = 1 if operation == CONTENDED else KEYS
        size = {"requests": requests, "keys": keys, "value_bytes": VALUE_BYTES, "connections": CLIENTS}
        if len(nodes) < servers.NODES:  # redis-benchmark ends at the first error
            found = generator.measure([system.ports[node] for node in nodes], generator.SET, **size)
            return Figures(found.rps, found.p50_ms, found.p99_ms), found.failures
        return redis_benchmark.run(system.ports[0], operation[:3].lower(), pipeline=1, **size), 0

    system.pids = [servers.pids_listening([port])[0] for port in system.ports]
    generator.preload(system.ports[0], KEYS, VALUE_BYTES)
    return Database(system, requests, run)


def measure(database: Database, operation: str) -> Run:
    system = database.system
    system.prepare()
    system.settle()
    began, own, others = time.monotonic(), sum(os.times()[:4]), compare.others_cpu_seconds(system)
    figures, errors = database.run(operation, database.requests, range(servers.NODES))
    if errors:
        raise BenchmarkError(f"{system.title} refused {errors} requests")
    machine = (time.monotonic() - began) * (os.cpu_count() or 1)
    own, others = sum(os.times()[:4]) - own, compare.others_cpu_seconds(system) - others
    report.say(f"{operation}  {system.title}: {figures.rps:,.0f}/s")
    return Run(figures, own / machine, others / machine)


def row(operation: str, title: str, runs: Sequence[Run], ringwise: Sequence[Run]) -> list[str]:
    rates = [run.figures.rps for run in runs]
    return [
        operation,
        title,
        f"{median(rates):,.0f}",
        f"{min(rates):,.0f} to {max(rates):,.0f}",
        f"{median(rate / other.figures.rps for rate, other in zip(rates, ringwise, strict=True)):.2f}",
        f"{median(run.figures.p50_ms for run in runs):.2f}",
        f"{median(run.figures.p99_ms for run in runs):.2f}",
        f"{median(run.generator_share for run in runs):.0%}",
    ]


def kill_a_node(database: Database) -> None:
    """While clients write to the other two."""
    victim = database.leader()
    timer = threading.Timer(KILL_AFTER_SECONDS, os.kill, (database.system.pids[victim], signal.SIGKILL))
    timer.start()
    others = [node for node in range(servers.NODES) if node != victim]
    _, errors = database.run("SET", 3 * database.requests, others)
    if timer.is_alive():
        timer.cancel()
        raise BenchmarkError(f"{database.system.title}: the load ended before the node was killed")
    print(f"{database.system.title}, one node killed: {errors} errors in {3 * database.requests:,} writes")


def show_fairness(database: Database) -> None:
    """Clients of all nodes write one key."""
    ports, size = database.system.ports, {"value_bytes": VALUE_BYTES, "connections": CLIENTS}
    found = generator.measure(ports, generator.SET, requests=database.requests, keys=1, **size)
    ratio = f"{found.most / found.fewest:.2f}"
    print(
        f"One key: of {CLIENTS} clients of all nodes, one got {found.most:,} writes done and one {found.fewest:,}, {ratio} to 1"
    )


def compare_all(turns: int, linearizable: bool) -> None:
    install(["etcd"] if linearizable else ["cassandra", "etcd"])
    with ExitStack() as stack:
        data = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ringwise-bench-")))
        if linearizable:
            ringwise = redis(servers.ringwise(stack, data / "ringwise", "linearizable"), 60_000)
            others = [etcd(stack, data / "etcd")]
            databases = [ringwise, *others]
        else:
            ringwise = redis(servers.ringwise(stack, data / "ringwise", "quorum"))
            others = [cassandra(stack, data / "cassandra"), etcd(stack, data / "etcd")]
            databases = [ringwise, redis(servers.redis_replicated(stack, data / "redis")), *others]
        runs: dict[tuple[str, str], list[Run]] = {}
        for turn in range(turns + 1):
            for operation in ("SET", "GET", *([CONTENDED] if linearizable else [])):
                for database in databases if turn % 2 else reversed(databases):
                    run = measure(database, operation)
                    if turn:  # the first one warms everything up
                        runs.setdefault((operation, database.system.title), []).append(run)
        in_order = sorted(runs.items(), key=lambda item: item[0][0], reverse=True)  # SET before GET
        body = [row(*key, own, runs[key[0], ringwise.system.title]) for key, own in in_order]
        print(report.markdown_table(HEADINGS, body))
        print(report.machine_text(report.machine()))
        busy = median(run.others_share for own in runs.values() for run in own)
        print(f"Other processes, idle systems included, took {busy:.0%} of the machine.")
        if linearizable:
            show_fairness(ringwise)
        for database in (ringwise, *others):  # the replicas of Redis refuse writes anyway
            kill_a_node(database)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench.databases", description=__doc__.partition("\n")[0])
    parser.add_argument("--turns", type=int, default=5, help="how often each system is measured (default 5)")
    parser.add_argument("--linearizable", action="store_true", help="only etcd and linearizable keys")
    given = parser.parse_args()
    return servers.run_to_the_end(lambda: compare_all(given.turns, given.linearizable))


if __name__ == "__main__":
    sys.exit(main())
