"""Keys a second that a new node copies from idle donors, beside release 0.3.0 and beside `cp` (T4).

    python -m checks.membership.join_speed [--keys 400000] [--bytes 300] [--memtable-mb 16] [--buckets 1]

Three nodes have more keys than memory, and a fourth one joins. The time counts while it copies, without the pauses between two
steps of the change, which do not grow with the data. With several buckets, it compares with the same keys in one bucket, and not
with that release.
"""

from __future__ import annotations

import random
import subprocess
import time
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from bench.one_node import send_all
from harness import generator, servers
from harness.clients import total
from harness.trials import Parser, Trial

from checks.upgrades import releases

LOOK_S = 0.1
COPY_S_MAX = 600.0


class Copy(NamedTuple):
    keys_per_s: float
    processor_us: float  # of all nodes, for a key
    join_s: float  # processor time of all nodes, from the start of the new one to the end of its copy
    memory_bytes: int  # of the largest node at that time


def _load(port: int, keys: int, value_bytes: int, buckets: int) -> None:
    names, chance = ["0", *(f"b{number}" for number in range(1, buckets))], random.Random(1)
    send_all(port, "0", (generator.command(b"RW.BUCKET", b"CREATE", name.encode()) for name in names[1:]))
    for first, name in enumerate(names):
        values = ((generator.key_of(number), chance.randbytes(value_bytes)) for number in range(first, keys, buckets))
        send_all(port, name, (generator.command(b"SET", *pair) for pair in values))


def measure_copy(
    directory: Path, behind: Sequence[str], keys: int, value_bytes: int, memtable_mb: int, buckets: int = 1
) -> Copy:
    memory = f"--memtable-mb={memtable_mb}", f"--cache-mb={2 * memtable_mb}"
    with ExitStack() as stack:
        donors = servers.serve(stack, directory, *memory, behind=behind)
        first, ports = donors[0].port, [node.port for node in donors]
        _load(first, keys, value_bytes, buckets)
        for port in ports:
            servers.until(partial(_has_trees, port), "the trees are ready", COPY_S_MAX)
        servers.running("donors", "the donors", ports).settle()

        new = servers.Node.at(directory, "n4", f"--join=127.0.0.1:{first + 2000}", "--membership=local", *memory)
        port = new.port
        stack.callback(new.stop)
        new.start(behind)
        servers.until(new.answers, "n4 answers")
        nodes = servers.running("nodes", "the nodes", [*ports, port])

        def look() -> tuple[int, float, float]:
            time.sleep(LOOK_S)
            return total([port], "fill_received"), time.monotonic(), nodes.cpu_seconds()

        looks = [(0, time.monotonic(), nodes.cpu_seconds())]
        while looks[-1][0] < 0.73 * keys:  # its share is three quarters
            looks.append(look())
            if looks[-1][1] > looks[0][1] + COPY_S_MAX:
                raise servers.BenchmarkError(f"{looks[-1][0]:,} keys were copied in {COPY_S_MAX:.0f} s")
        memory_bytes = max(servers.rss_bytes([pid]) for pid in nodes.pids)
    copying = [[after - before for before, after in zip(*pair, strict=True)] for pair in pairwise(looks)]
    copied, seconds, processor_s = map(sum, zip(*(each for each in copying if each[0]), strict=True))
    return Copy(copied / seconds, 1e6 * processor_s / copied, looks[-1][2] - looks[0][2], memory_bytes)


def _has_trees(port: int) -> bool:
    return total([port], "repair_ready") >= 16384


def cp_bytes_per_s(directory: Path) -> float:
    """Of a node's SSTables, until they are on the disk."""
    tables, target = list((directory / "n1" / "engine").glob("*.sst")), directory / "cp"
    if not tables:
        raise servers.BenchmarkError("all keys fit into the memtable; take more --keys")
    target.mkdir()
    began = time.monotonic()
    subprocess.run(["cp", "--reflink=never", *tables, target], check=True)
    subprocess.run(["sync", *target.iterdir()], check=True)
    return sum(table.stat().st_size for table in tables) / (time.monotonic() - began)


def check(trial: Trial, keys: int, value_bytes: int, memtable_mb: int, buckets: int) -> None:
    release = releases.check_out(releases.THIRD, trial.directory / "release") if buckets == 1 else ()
    before = measure_copy(trial.directory / "before", release, keys, value_bytes, memtable_mb)
    now = measure_copy(trial.directory / "now", (), keys, value_bytes, memtable_mb, buckets)
    cp_rate = cp_bytes_per_s(trial.directory / "now")
    titles = (releases.THIRD, "now") if buckets == 1 else ("one bucket", f"{buckets:,} buckets")
    for title, (rate, processor_us, join_s, memory_bytes) in zip(titles, (before, now), strict=True):
        trial.note(
            f"{title}: {rate:,.0f} keys and {rate * value_bytes / 1e6:.0f} MB a second, {processor_us:.0f} µs a key, "
            f"{join_s:.1f} s of processor time in all; the largest node has {memory_bytes / 2**20:.0f} MiB"
        )
    trial.note(f"that is {now.keys_per_s / before.keys_per_s:.1f} times; cp and sync: {cp_rate / 1e6:.0f} MB a second")


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--keys", type=int, default=400_000)
    parser.add_argument("--bytes", dest="value_bytes", type=int, default=300, help="of a value")
    parser.add_argument("--memtable-mb", type=int, default=16, help="the cache is twice as large")
    parser.add_argument("--buckets", type=int, default=1, help="over which the keys are spread")
    parser.run(check)
