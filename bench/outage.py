"""What expired keys cost the survivors while a node is dead: disk space, and the processor time of `KEYS *`.

    python -m bench.outage [--other OTHER/src] [--nodes 3] [--keys 20000] [--sessions 4200]

One node is killed. Then come sessions of 12 KB, small strings, and as many fields in hashes of 100, which all expire after two
seconds, and three keys that stay. `--other` measures another version, too.
"""

from __future__ import annotations

import json
import random
import time
from pathlib import Path
from statistics import median

from harness.dev_cluster import DevCluster
from harness.servers import cpu_seconds
from harness.trials import Parser, Trial

from bench.processor_time import PYTHON, program_of

SESSION_BYTES, FIELDS, LIFE_MS = 12_000, 100, 2_000
LIVE = ["a", "b", "c"]
PIPELINED, SCANS = 100, 5


def fill(cluster: DevCluster, keys: int, sessions: int) -> None:
    fields = [word for number in range(FIELDS) for word in (number, "v")]
    lines = [("SET", f"session:{at}", random.randbytes(SESSION_BYTES), "PX", LIFE_MS) for at in range(sessions)]
    lines += [("SET", f"key:{at}", "v", "PX", LIFE_MS) for at in range(keys)]
    lines += [("HSETEX", f"hash:{at}", "PX", LIFE_MS, "FIELDS", FIELDS, *fields) for at in range(keys // FIELDS)]
    lines += [("SET", key, "v") for key in LIVE]
    with cluster.client(1) as client, client.pipeline(transaction=False) as pipeline:
        client.flushdb()  # The start of the cluster has left a key.
        for at in range(0, len(lines), PIPELINED):
            for line in lines[at : at + PIPELINED]:
                pipeline.execute_command(*line)
            pipeline.execute()


def row_of(trial: Trial, cluster: DevCluster) -> list[object]:
    survivors, seconds = range(1, cluster.nodes), []
    pids = list(map(cluster.pid, survivors))
    with cluster.client(1) as client:
        for _ in range(SCANS):
            before = cpu_seconds(pids)
            trial.expect(len(client.keys()) == len(LIVE), "KEYS shows other keys than the live ones")
            seconds.append(cpu_seconds(pids) - before)
    waiting = sum(trial.enter_context(cluster.client(node)).info("ringwise")["reap_waiting"] for node in survivors)
    sizes = json.loads(
        cluster.command("compact", *(f"n{node}" for node in survivors), "--json", "--port", cluster.port)
    )
    return [waiting, f"{max(each['bytes'] for each in sizes.values()) / 1e6:.1f}", round(1000 * median(seconds))]


def measure(trial: Trial, other: Path | None, nodes: int, keys: int, sessions: int, wait_s: float) -> None:
    sources, clusters = ({"other": other} if other else {}) | {"this": Path(__file__).parents[1] / "src"}, {}
    for title, source in sources.items():
        clusters[title] = DevCluster.of(
            trial, name=title, program=program_of(trial, title, source, PYTHON), nodes=nodes
        )
        clusters[title].kill(nodes)
        fill(clusters[title], keys, sessions)
    time.sleep(wait_s)
    trial.table(
        f"{sessions + keys + keys // FIELDS:,} keys have expired, with {sessions * SESSION_BYTES / 1e6:.0f} MB of sessions",
        ("version", "records that wait, by status", "MB on a compacted disk", "processor ms of KEYS"),
        [[title, *row_of(trial, cluster)] for title, cluster in clusters.items()],
    )


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--other", type=Path, help="the folder src of another version")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--keys", type=int, default=20_000)
    parser.add_argument("--sessions", type=int, default=4_200)
    parser.add_argument("--wait-s", type=float, default=45.0, help="from the last write to the measurement")
    parser.run(measure)
