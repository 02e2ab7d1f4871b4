"""The hand-over of a queue, beside Redis with two replicas in one run.

    python -m bench.lists [--handovers 2000]

That is the time from an LPUSH at one node until a client that is blocked in BRPOP at another node has the element. On Redis, both
use the primary.
"""

from __future__ import annotations

import time

import redis
from harness import servers
from harness.dev_cluster import DevCluster
from harness.latency import Histogram
from harness.servers import BenchmarkError, System
from harness.trials import Parser, Trial

BLOCK_S = 0.003  # for a BRPOP to begin its wait


def hand_over(system: System, count: int) -> Histogram:
    ports = system.ports if system.key.startswith("ringwise") else system.ports[:1]
    connections = [redis.Connection(port=port, socket_timeout=10) for port in ports * 2]
    times = Histogram()
    for number in range(count):
        producer, consumer = connections[number % len(ports)], connections[number % len(ports) + 1]
        consumer.send_command("BRPOP", "handed", 0)
        time.sleep(BLOCK_S)
        began = time.perf_counter()
        producer.send_command("LPUSH", "handed", number)
        _, element = consumer.read_response()
        times.add(time.perf_counter() - began)
        if producer.read_response() != 1 or int(element) != number:
            raise BenchmarkError(f"{system.title} handed over {element!r} in the place of {number}")
    for each in connections:
        each.disconnect()
    return times


def measure(trial: Trial, handovers: int) -> None:
    systems = (
        servers.redis_replicated(trial, trial.directory / "redis"),
        DevCluster.of(trial, "--membership=lan").system,
    )
    rows = [[system.title, *map(hand_over(system, handovers).percentile_ms, (50, 99))] for system in systems]
    trial.table("Hand-over of BRPOP", ("system", "p50 ms", "p99 ms"), rows)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--handovers", type=int, default=2_000)
    parser.run(measure)
