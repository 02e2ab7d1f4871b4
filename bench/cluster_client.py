"""The processor time of three nodes for a command on ten busy keys, by the way in which clients reach the nodes.

    python -m bench.cluster_client [--only counters,queues] [--clients 48] [--requests 5000] [--pairs 3]

Each client is a thread of redis-py, which chooses a key at random and waits for the reply. The clients are spread over all
nodes, or all use one node, or use RedisCluster, which sends each command to the primary of its key. The three ways take
turns, and a ratio is the median of the ratios within the turns.
"""

import random
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from statistics import median

import redis
from harness.dev_cluster import DevCluster
from harness.repetitions import SETTLE_SECONDS, alternating
from harness.servers import System
from harness.trials import Parser, Trial

KEYS = 10
JOB = "j" * 1_000
BACKLOG = 1_000  # jobs in each queue, so that no pop finds it empty
SPREAD = "spread over the nodes"

Client = redis.Redis | redis.RedisCluster
Request = Callable[
    [Client, int], object
]  # gets the number of the request, and returns a true value if it has succeeded


def count(client: Client, _: int) -> object:
    return client.incr(f"counter:{random.randrange(KEYS)}")


def push_or_pop(client: Client, number: int) -> object:
    key = f"queue:{random.randrange(KEYS)}"
    return client.rpop(key) if number % 2 else client.lpush(key, JOB)


LOADS: dict[str, Request] = {"counters": count, "queues": push_or_pop}


def microseconds(trial: Trial, system: System, clients: Sequence[Client], request: Request, requests: int) -> float:
    """Returns the processor time of all nodes for one request."""
    share = max(1, requests // len(clients))
    before_s = system.cpu_seconds()
    with ThreadPoolExecutor(len(clients)) as pool:
        replies = list(pool.map(lambda client: [request(client, number) for number in range(share)], clients))
    time.sleep(SETTLE_SECONDS)
    trial.expect(all(map(all, replies)), "a request got an empty reply")
    return 1e6 * (system.cpu_seconds() - before_s) / (share * len(clients))


def compare(trial: Trial, only: list[str], clients: int, requests: int, pairs: int) -> None:
    system = DevCluster.of(trial).system
    plain = [trial.enter_context(redis.Redis("127.0.0.1", port)) for port in system.ports]
    in_cluster_mode = trial.enter_context(redis.RedisCluster("127.0.0.1", system.ports[0]))
    ways = {
        SPREAD: [plain[number % len(plain)] for number in range(clients)],
        "RedisCluster": [in_cluster_mode] * clients,
        "all at one node": [plain[0]] * clients,
    }
    for number in range(KEYS):
        plain[0].lpush(f"queue:{number}", *[JOB] * BACKLOG)
    rows = []
    for name in only:
        for each in ways.values():  # opens the connections, and warms the nodes up
            microseconds(trial, system, each, LOADS[name], requests // 5)
        times_us: dict[str, list[float]] = {way: [] for way in ways}
        for _, way in alternating(pairs, list(ways)):
            times_us[way].append(microseconds(trial, system, ways[way], LOADS[name], requests))
        for way, own_us in times_us.items():
            ratios = sorted(own / spread for own, spread in zip(own_us, times_us[SPREAD], strict=True))
            ratio = f"{median(ratios):.2f} ({ratios[0]:.2f} to {ratios[-1]:.2f})"
            rows.append([name, way, f"{median(own_us):.0f}", ratio])
    trial.table(f"{clients} clients on {KEYS} keys", ["load", "clients", "µs of all nodes", "ratio"], rows, left=2)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_some_of("--only", LOADS)
    parser.add_argument("--clients", type=int, default=48)
    parser.add_argument("--requests", type=int, default=5_000, help="in one run")
    parser.add_argument("--pairs", type=int, default=3)
    parser.run(compare)
