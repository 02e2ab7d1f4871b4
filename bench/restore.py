"""What a restore costs: that of a whole backup, and that of a bucket with one key from the same backup.

    python -m bench.restore [--keys 300000] [--cases short,long,hashes] [--engine lsm] [--against OTHER/src]

Three nodes get the data of a case, and are backed up. Three new nodes are restored from that backup, and with --against, three of
another version before them. The processor time of a node is that of the busiest one, until all are quiet again.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from harness import servers
from harness.clients import client_of
from harness.dev_cluster import DevCluster
from harness.generator import command, key_of
from harness.servers import BenchmarkError, Process, processor_seconds, rss_bytes
from harness.trials import Parser, Trial

from bench import capacity, pages
from bench.processor_time import program_of

OPTIONS = "--membership", "wan"
HASH_FIELDS = 10_000
SAMPLE_S = 0.05  # The memory is read so often.


def expiring(items: range) -> bytes:
    return command(b"SET", key_of(items[0]), capacity.text(100), b"EX", b"9000")


def fields(items: range) -> bytes:
    words = (word for item in items for word in (key_of(item), capacity.text(20)))
    return command(b"HSET", b"hash%d" % (items[0] // HASH_FIELDS), *words)


# Each function returns the command that writes some keys or fields.
CASES: dict[str, Callable[[range], bytes]] = {
    "short": capacity.strings(lambda: capacity.text(100)),
    "long": capacity.strings(lambda: capacity.text(1_000)),
    "expiring": expiring,
    "hashes": fields,
}


def timed(cluster: DevCluster, program: Path, *words: object) -> list[str]:
    """Returns the seconds of a command, the processor seconds of it and of the busiest node, and its peak memory in MB."""
    system = cluster.system
    began_s = time.monotonic()
    command_s = sum(os.times()[2:4])
    nodes_s = list(map(processor_seconds, system.pids))
    process = Process([program, *words, "--port", cluster.port], cluster.directory / "command")
    peak_bytes = 0
    while process.popen.poll() is None:
        with suppress(FileNotFoundError, ProcessLookupError):  # One of the processes has just ended.
            peak_bytes = max(peak_bytes, rss_bytes(family_of(process.popen.pid)))
        time.sleep(SAMPLE_S)
    if process.popen.returncode:
        raise BenchmarkError(process.tail())
    took_s = time.monotonic() - began_s
    system.settle()
    node_s = max(processor_seconds(pid) - before for pid, before in zip(system.pids, nodes_s, strict=True))
    seconds = took_s, sum(os.times()[2:4]) - command_s, node_s
    return [*(f"{each:.2f}" for each in seconds), str(peak_bytes >> 20)]


def family_of(pid: int) -> list[int]:
    """Returns the ids of a process and of its children."""
    return [
        pid,
        *(int(child) for file in Path(f"/proc/{pid}/task").glob("*/children") for child in file.read_text().split()),
    ]


def measure_case(trial: Trial, case: str, keys: int, engine: str, programs: dict[str, Path]) -> list[list[str]]:
    backups = trial.directory / f"{case}-backups"
    at_once = 1 if case == "expiring" else capacity.FILLED_AT_ONCE
    with DevCluster(trial.directory / f"{case}-saved", *OPTIONS) as saved:
        saved.command("bucket", "set", 0, "--engine", engine, "--port", saved.port)
        with client_of(saved.port, db=1) as client:
            client.set("only", "one")
        commands = [CASES[case](range(keys)[at : at + at_once]) for at in range(0, keys, at_once)]
        pages.send(saved.system, commands, connections=4 if at_once > 1 else 50)
        saved.command("backup", backups, "--port", saved.port, timeout_s=600)
        count = servers.ask(saved.port, "DBSIZE")
    rows = []
    for title, program in programs.items():
        with DevCluster(trial.directory / f"{case}-{title}", *OPTIONS, program=program) as new:
            rows.append([case, title, "restore", *timed(new, program, "restore", backups)])
            trial.expect(servers.ask(new.port, "DBSIZE") == count, "a key is missing")
            one_key = timed(new, program, "restore", backups, "--bucket", 1, "--as", 2)
            rows.append([case, title, "restore of one key", *one_key])
    return rows


def measure(trial: Trial, keys: int, cases: str, engine: str, against: Path | None) -> None:
    programs = {"other": program_of(trial, "other", against, sys.executable)} if against else {}
    programs["this"] = servers.RINGWISE
    rows = [row for case in cases.split(",") for row in measure_case(trial, case, keys, engine, programs)]
    columns = ["case", "version", "", "seconds", "processor: command", "a node", "MB of the command"]
    trial.table(f"{keys:,} keys or fields", columns, rows)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--keys", type=int, default=300_000)
    parser.add_argument("--cases", default="short", help=f"some of {', '.join(CASES)}")
    parser.add_argument("--engine", choices=["lsm", "btree"], default="lsm")
    parser.add_argument("--against", type=Path, help="the source of another version")
    parser.run(measure)
