"""Kvrocks with two replicas, as a peer for data beyond memory."""

from __future__ import annotations

import subprocess
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from harness import servers
from harness.ports import free_ports
from harness.servers import BenchmarkError, Process, System

ROOT = Path(__file__).parent.parent


def kvrocks(stack: ExitStack, directory: Path, memtable_mb: int = 0, cache_mb: int = 0) -> System:
    """The first port is the primary's. It does not wait for its replicas. Without sizes, it has its defaults."""
    if subprocess.run([ROOT / "scripts/install-kvrocks"], check=False).returncode:
        raise BenchmarkError("Kvrocks cannot be installed")
    first = free_ports(range(servers.NODES))
    ports = list(range(first, first + servers.NODES))
    for port in ports:
        (place := directory / str(port)).mkdir(parents=True)
        lines = ["bind 127.0.0.1", f"port {port}", f"dir {place}", "workers 2"]
        if memtable_mb:
            lines += [f"rocksdb.write_buffer_size {memtable_mb}", f"rocksdb.block_cache_size {cache_mb}"]
        lines += [f"slaveof 127.0.0.1 {first}", "slave-read-only no"] * (port != first)  # or it refuses to flush
        (place / "conf").write_text("\n".join(lines) + "\n")
        process = Process([str(ROOT / "build/kvrocks/bin/kvrocks"), "-c", str(place / "conf")], place / "output")
        stack.callback(process.stop)
        servers.wait_until_ready(partial(servers.answers, port), process, f"Kvrocks on port {port}")
    servers.until(lambda: "connected_slaves:2" in str(servers.ask(first, "INFO", "replication")), "Kvrocks replicates")
    return servers.running("kvrocks", "Kvrocks", ports)
