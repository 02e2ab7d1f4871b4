"""What a restore costs: that of a whole backup, and that of a bucket with one key from the same backup.

    python -m bench.restore [--keys 300000] [--program OTHER/bin/ringwise]

Three nodes get strings of 300 bytes, and are backed up. Three new nodes are restored. The processor time of the nodes counts
until they are quiet again.
"""

from __future__ import annotations

import os
import time
from pathlib import Path

from harness import servers
from harness.clients import client_of
from harness.dev_cluster import DevCluster
from harness.generator import key_of
from harness.servers import BenchmarkError, Process
from harness.trials import Parser, Trial

from bench import capacity, pages

VALUE_BYTES = 300


def timed(cluster: DevCluster, program: Path, *words: object) -> list[str]:
    """The seconds that a command takes, and the processor time of the command, of the nodes, and of both."""
    system = cluster.system
    began_s, command_s, nodes_s = time.monotonic(), sum(os.times()[2:4]), system.cpu_seconds()
    process = Process([program, *words, "--port", cluster.port], cluster.directory / "command")
    if process.popen.wait():
        raise BenchmarkError(process.tail())
    took_s = time.monotonic() - began_s
    system.settle()
    command_s, nodes_s = sum(os.times()[2:4]) - command_s, system.cpu_seconds() - nodes_s
    return [f"{each:.1f}" for each in (took_s, command_s, nodes_s, command_s + nodes_s)]


def measure(trial: Trial, keys: int, program: Path) -> None:
    backups, options = trial.directory / "backups", ("--membership", "wan")
    fill, at_once = capacity.strings(lambda: capacity.text(VALUE_BYTES)), capacity.FILLED_AT_ONCE
    with DevCluster(trial.directory / "old", *options, program=program) as old:
        with client_of(old.port, db=1) as client:
            client.set("only", "one")
        pages.send(old.system, [fill(range(keys)[at : at + at_once]) for at in range(0, keys, at_once)], 4)
        rows = [["backup", *timed(old, program, "backup", backups)]]
    with DevCluster(trial.directory / "new", *options, program=program) as new:
        rows.append(["restore", *timed(new, program, "restore", backups)])
        rows.append(["restore of one key", *timed(new, program, "restore", backups, "--bucket", 1, "--as", 2)])
        trial.expect(servers.ask(new.port, "STRLEN", key_of(keys - 1).decode()) == VALUE_BYTES, "a key is missing")
    trial.table(f"{keys:,} keys, seconds", ["", "duration", "processor: command", "nodes", "both"], rows)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--keys", type=int, default=300_000)
    parser.add_argument("--program", type=Path, default=servers.RINGWISE, help="of another version")
    parser.run(measure)
