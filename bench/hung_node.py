"""How long the clients of the other nodes wait when one node hangs.

    python -m bench.hung_node [--nodes 3,5] [--hangs 5] [--warm-up 20] [--rate 1] [--share 0.5]

One node after another gets SIGSTOP, so its links stand. Each other node has two clients for each workload. One of them
uses the same keys as those of the other nodes, and one takes new keys in every round. The nodes have the default settings.
A node that is short of processor time prolongs its timeouts, so the result depends on the other work of the machine.
With `--share`, each node gets up to that share of a core before other processes do. That needs root.
"""

import random
import time
from collections import Counter, defaultdict
from functools import partial
from itertools import product

import redis
from harness.dev_cluster import DevCluster
from harness.load import Load
from harness.shares import cap_each
from harness.trials import Parser, Trial, numbers

# The requests of a round. Commands with ";" between them are a MULTI, and "@" stands for the prefix of the keys.
WORKLOADS = {
    "GET": ["GET @"],
    "SET": ["SET @ v"],
    "SET and GET": ["SET @ v", "GET @"],
    "INCR": ["INCR @"],
    "HSET": ["HSET @ f v"],
    "lock": ["SET @ token NX PX 10000", "EVAL unlock 1 @ token"],
    "queue": ["LPUSH @ job", "BRPOP @ 0.1"],
    "script": ["EVAL count 1 @"],
    "MULTI across groups": ["INCR @a;INCR @b;INCR @c"],
    "script across groups": ["EVAL count 3 @a @b @c"],
}
SCRIPTS = {
    "unlock": "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end",
    "count": "for _, key in ipairs(KEYS) do redis.call('incr', key) end",
}
HANG_S = 4.0  # of further requests. The node hangs until all are answered
KEYS = ("own", "shared")
SHARED_KEYS = 4  # of each workload, so that the node that hangs is likely to be the first owner of one


def requests_of(workload: str, keys: str) -> list[list[list[str]]]:
    """Returns the requests of one round, each as a list of commands."""
    prefix = f"{workload}:{random.randrange(SHARED_KEYS) if keys == 'shared' else random.getrandbits(64)}"
    return [
        [[SCRIPTS.get(word, word.replace("@", prefix)) for word in line.split()] for line in request.split(";")]
        for request in WORKLOADS[workload]
    ]


class Waits:
    def __init__(self) -> None:
        self.seconds: defaultdict[tuple[str, str], list[float]] = defaultdict(list)
        self.errors: defaultdict[str, list[str]] = defaultdict(list)

    def send_round(self, client: redis.Redis, workload: str, keys: str) -> None:
        for commands in requests_of(workload, keys):
            pipeline, began_s = client.pipeline(transaction=len(commands) > 1), time.monotonic()
            for words in commands:
                pipeline.execute_command(*words)
            try:
                pipeline.execute()
            except redis.ResponseError as error:
                code = str(error).rpartition("caused error: ")[2].split()[0]
                self.errors[workload].append(code if code.isupper() else type(error).__name__)
            self.seconds[workload, keys].append(time.monotonic() - began_s)

    def row(self, workload: str) -> list[str]:
        errors = ", ".join(f"{count} {code}" for code, count in Counter(self.errors[workload]).items())
        return [workload, *(f"{max(self.seconds[workload, keys]):.2f}" for keys in KEYS), errors or "none"]


def hang(trial: Trial, nodes: int, victim: int, warm_up: float, rate: float, share: float, waits: Waits) -> None:
    """Each hang has a new cluster, because a node that was paused has longer timeouts for a while."""
    cluster = DevCluster.of(trial, nodes=nodes)
    cap_each(trial, cluster.system.pids, share)
    clients = [trial.enter_context(cluster.client(node)) for node in cluster.ports if node != victim]
    with Load([partial(waits.send_round, *each) for each in product(clients, WORKLOADS, KEYS)], pause_s=1 / rate):
        time.sleep(warm_up)
        cluster.pause(victim)
        time.sleep(HANG_S)


def measure(trial: Trial, nodes: list[int], hangs: int, warm_up: float, rate: float, share: float) -> None:
    for count in nodes:
        waits = Waits()
        for number in range(hangs):
            with trial.part(f"{count}-nodes-{number}") as part:
                hang(part, count, 1 + number % count, warm_up, rate, share, waits)
        headings = "workload", *(f"{keys} keys" for keys in KEYS), "errors"
        trial.table(f"The longest wait with {count} nodes, in seconds", headings, [*map(waits.row, WORKLOADS)])


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--nodes", type=numbers, default=[3, 5])
    parser.add_argument("--hangs", type=int, default=5)
    parser.add_argument(
        "--warm-up", type=float, default=20.0, help="seconds of load in which nodes forget a slow start"
    )
    parser.add_argument("--rate", type=float, default=1.0, help="rounds a second of each client, at most")
    parser.add_argument("--share", type=float, default=0.0, help="of a core for each node (default: no cap)")
    parser.run(measure)
