"""Three nodes of Cassandra on this machine, and a client at QUORUM (CassandraLoad.java).

They have the default settings, except for heaps of 1 GB, and a start without the pauses that a cluster with data needs. Their
keys come as one SSTable, as after a full compaction.
"""

from __future__ import annotations

import json
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from harness import report, servers
from harness.repetitions import Result
from harness.servers import BenchmarkError, Process, System

VERSION = "5.0.9"
JARS = Path(__file__).parent.parent / "build" / "databases" / "cassandra"
POM = f"""<project>
  <modelVersion>4.0.0</modelVersion><groupId>bench</groupId><artifactId>bench</artifactId><version>1</version>
  <dependencies><dependency>
    <groupId>org.apache.cassandra</groupId><artifactId>cassandra-all</artifactId><version>{VERSION}</version>
  </dependency></dependencies>
</project>"""
LOGGING = """<configuration>
  <appender name="errors" class="ch.qos.logback.core.ConsoleAppender">
    <target>System.err</target><encoder><pattern>%msg %ex{2}%n</pattern></encoder>
  </appender>
  <root level="ERROR"><appender-ref ref="errors"/></root>
</configuration>"""
# Packages of Java's own library that Cassandra uses although they are closed to programs.
OPENED = "java.io java.lang java.math java.nio java.util java.util.concurrent java.util.concurrent.atomic"
OPENED += " jdk.internal.misc jdk.internal.ref sun.nio.ch"
ADDRESSES = "127.0.0.1", "127.0.0.2", "127.0.0.3"
WARM_RUNS, WARM_GAIN = 4, 1.03

Client = Callable[[int, Sequence[int]], Result]  # so many at once; keys to read, and the complements of keys to write


def install() -> None:
    """Gets Cassandra with Maven, once. As root on Debian, it installs Maven and Java 17, too. Raises BenchmarkError."""
    subprocess.run(
        [Path(__file__).parents[1] / "scripts" / "debian-packages", "maven", "default-jdk-headless"], check=True
    )
    if missing := [program for program in ("mvn", "javac") if shutil.which(program) is None]:
        raise BenchmarkError(f"install these programs first: {', '.join(missing)}")
    if JARS.exists():
        return
    report.say("getting Cassandra")
    with tempfile.TemporaryDirectory(prefix="ringwise-install-") as scratch:
        Path(scratch, "pom.xml").write_text(POM)
        options = ["-q", "-B", f"-Dmaven.repo.local={scratch}/repository", f"-DoutputDirectory={scratch}/jars"]
        if subprocess.run(["mvn", *options, "dependency:copy-dependencies"], cwd=scratch, check=False).returncode:
            raise BenchmarkError("Maven could not get Cassandra")
        shutil.copytree(f"{scratch}/jars", JARS)


class Cassandra:
    """It has a table for each number of keys."""

    def __init__(self, stack: ExitStack, directory: Path, sizes: Sequence[int], value_bytes: int) -> None:
        self._stack, self._directory, self._value_bytes = stack, directory, value_bytes
        self._port = servers.free_ports([0, 1])
        directory.mkdir()
        (directory / "logback.xml").write_text(LOGGING)
        self._java = ["java", f"-Djava.io.tmpdir={directory}", f"-Dlogback.configurationFile={directory}/logback.xml"]
        self._java += [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in OPENED.split()]
        self._java += ["-cp", f"{JARS}/*"]
        for keys in sizes:
            self._fill(keys)
        self.system = System("cassandra", f"Cassandra {VERSION}", [self._port], list(map(self._start, ADDRESSES)))

    def client(self, keys: int, nodes: Sequence[int] = range(3)) -> Client:
        """Keep it, so that Java compiles its code once."""
        line = self._load(keys, str(self._port), *(ADDRESSES[node] for node in nodes))
        load = subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self._stack.enter_context(load)
        self._stack.callback(load.kill)

        def run(clients: int, numbers: Sequence[int]) -> Result:
            assert load.stdin is not None and load.stdout is not None
            print(clients, *numbers, file=load.stdin, flush=True)
            if not (figures := load.stdout.readline()):
                raise BenchmarkError(f"the client of Cassandra ended with status {load.wait()}")
            rate, p50, p99, errors = figures.split()
            return Result(len(numbers), float(rate), float(p50), float(p99), int(errors))

        return run

    def _load(self, keys: int, *words: str) -> list[str]:
        return [
            *self._java,
            str(Path(__file__).with_name("CassandraLoad.java")),
            str(keys),
            str(self._value_bytes),
            *words,
        ]

    def _fill(self, keys: int) -> None:
        (table := self._directory / "table").mkdir()
        ended = subprocess.run(self._load(keys, str(table)), capture_output=True, text=True, check=False)
        if ended.returncode:
            raise BenchmarkError(f"Cassandra's SSTable was not written:\n{ended.stderr[-1500:]}")
        for address in ADDRESSES:  # no links, or the nodes would share their page cache
            shutil.copytree(table, self._directory / address / "data" / "bench" / ended.stdout.split()[-1])
        shutil.rmtree(table)

    def _start(self, address: str) -> int:
        home = self._directory / address
        seeds = {
            "class_name": "org.apache.cassandra.locator.SimpleSeedProvider",
            "parameters": [{"seeds": ADDRESSES[0]}],
        }
        settings: dict[str, object] = {"num_tokens": 16, "allocate_tokens_for_local_replication_factor": 3}
        settings |= {"partitioner": "org.apache.cassandra.dht.Murmur3Partitioner", "endpoint_snitch": "SimpleSnitch"}
        settings |= {"commitlog_sync": "periodic", "commitlog_sync_period": "10000ms", "seed_provider": [seeds]}
        settings |= {"storage_port": self._port + 1, "native_transport_port": self._port, "auto_bootstrap": False}
        settings |= {"listen_address": address, "rpc_address": address, "storage_compatibility_mode": "NONE"}
        (home / "cassandra.yaml").write_text(json.dumps(settings))  # JSON is YAML
        options = ["-Xms1g", "-Xmx1g", f"-javaagent:{next(JARS.glob('jamm-*.jar'))}"]
        options += ["-Dcassandra.ring_delay_ms=2000", "-Dcassandra.skip_wait_for_gossip_to_settle=0"]
        options += ["-Dcassandra.allow_unsafe_join=true"]  # or a seed that answers late would end the start
        options += [f"-Dcassandra.storagedir={home}", f"-Dcassandra.config=file://{home}/cassandra.yaml"]
        process = Process([*self._java, *options, "org.apache.cassandra.service.CassandraDaemon"], home / "log")
        self._stack.callback(process.stop)
        self._stack.callback(process.popen.kill)  # a clean stop would flush its data first
        servers.wait_until_ready(partial(_accepts, address, self._port), process, f"Cassandra on {address}", 300)
        return process.popen.pid


def _accepts(address: str, port: int) -> bool:
    socket.create_connection((address, port), timeout=5).close()
    return True


def warm_up(rate: Callable[[], float]) -> None:
    """Java takes minutes to compile all code. Runs a load until its `rate` has not risen for some runs."""
    best, level = 0.0, 0
    while level < WARM_RUNS:
        report.say(f"Cassandra warms up: {(now := rate()):,.0f} requests a second")
        best, level = (now, 0) if now > WARM_GAIN * best else (best, level + 1)
