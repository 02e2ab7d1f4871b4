"""One real node with its own data and a limit of memory, for the benchmarks of the engines."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import islice
from pathlib import Path

import hiredis
from harness import servers
from harness.generator import command
from harness.servers import BenchmarkError, ask

BUCKET = "bench"
PIPELINE = 500


class OneNode:
    """A cluster of one member, so that two cores are enough for the node and the load."""

    def __init__(self, directory: Path, *options: str, behind: Sequence[str] = ()) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._node = servers.Node.at(directory, "n1", "--replicas=1", *options, data=directory / "data")
        self.port, self.data, self.pid = self._node.port, self._node.data, 0
        self._behind = behind

    def start(self) -> None:
        self._node.start(self._behind)
        servers.until(self._node.takes_writes, "the node takes writes")
        self.pid = int(self.info()["process_id"])

    def close(self) -> None:
        """A clean stop, however long its flush takes."""
        self.end(signal.SIGTERM)

    def end(self, number: int) -> None:
        if self.pid and self._node.ended() is None:
            os.kill(self.pid, number)
            servers.until(lambda: self._node.ended() is not None, "the node ends", 600)
        self._node.stop()
        self.pid = 0

    def create(self, engine: str, *rules: str) -> None:
        if isinstance(answer := ask(self.port, "RW.BUCKET", "CREATE", BUCKET, "ENGINE", engine, *rules), Exception):
            raise BenchmarkError(str(answer))

    def info(self) -> dict[str, str]:
        return dict(line.split(":", 1) for line in str(ask(self.port, "INFO", "default")).splitlines() if ":" in line)

    def flush(self) -> None:
        if (answer := ask(self.port, "SAVE", timeout_seconds=600)) != "OK":
            raise BenchmarkError(str(answer))

    def compact(self) -> None:
        subprocess.run(
            [sys.executable, "-m", "ringwise.cli", "compact", f"--port={self.port}"], check=True, capture_output=True
        )

    def settle(self) -> None:
        """Waits until the Merkle trees are built, and flushes and compactions have ended."""
        servers.until(lambda: int(self.info()["repair_ready"]) >= 16384, "the Merkle trees are built", 900)
        servers.running("node", "the node", [self.port]).settle()

    def disk_io(self) -> tuple[int, int]:
        """Bytes that the process has read from the disk, and has written to it."""
        fields = dict(line.split(": ") for line in Path(f"/proc/{self.pid}/io").read_text().splitlines())
        return int(fields["read_bytes"]), int(fields["write_bytes"])

    def engine_bytes(self) -> int:
        """Space on the disk, without the commit log."""
        return sum(file.stat().st_blocks * 512 for file in self.data.glob("*/*") if file.suffix in (".sst", ".mdb"))


def send_all(port: int, bucket: str, requests: Iterable[bytes]) -> object:
    """Sends requests in pipelines, again if the node asks for that. Returns the last answer."""
    reader, rest = hiredis.Reader(), iter(requests)
    pending = [command(b"SELECT", bucket.encode())]
    with socket.create_connection(("127.0.0.1", port), 120) as connection:
        while pending:
            connection.sendall(b"".join(pending))
            refused = []
            for request in pending:
                while (answer := reader.gets()) is False:
                    if not (data := connection.recv(65536)):
                        raise BenchmarkError("the node has closed the connection")
                    reader.feed(data)
                if isinstance(answer, Exception):
                    if not str(answer).startswith("TRYAGAIN"):
                        raise BenchmarkError(str(answer))
                    refused.append(request)
            if refused:
                time.sleep(0.1)
            pending = refused or list(islice(rest, PIPELINE))
    return answer


@contextmanager
def memory_limit(limit_bytes: int, name: str = "node") -> Iterator[list[str]]:
    """A command behind which a process and its page cache have this limit. It needs root."""
    groups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().splitlines())
    if "memory" not in groups:  # version 2 of control groups belongs to systemd
        yield ["systemd-run", "--scope", "--quiet", "-p", f"MemoryMax={limit_bytes}", "-p", "MemorySwapMax=0"]
        return
    group = Path(f"/sys/fs/cgroup/memory{groups['memory']}") / f"ringwise-bench-{os.getpid()}-{name}"
    try:
        group.mkdir()
    except OSError as error:
        raise BenchmarkError(f"a limit of memory needs a control group, and so root: {error}") from error
    try:
        (group / "memory.limit_in_bytes").write_text(str(limit_bytes))
        yield ["sh", "-c", f'echo $$ > {group}/cgroup.procs && exec "$@"', "sh"]
    finally:
        with suppress(FileNotFoundError):
            group.rmdir()
