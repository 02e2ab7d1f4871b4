"""Scripts on keys without hash tags, on real nodes: their cost is linear in their commands, and other clients are served.

    python -m checks.load.scripts [--nodes 3,7] [--items 10,100,1000] [--members 50000] [--crowd 1000]

Each loop runs through three nodes, and counts with its median. The processor time is that of all nodes. Before that, a crowd of
clients sends scripts at once, half of them on one key. It needs a quiet machine.
"""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import pairwise
from statistics import median

from harness.clients import client_of
from harness.dev_cluster import DevCluster
from harness.load import Load
from harness.servers import rss_bytes
from harness.trials import Parser, Trial, numbers
from redis import Redis

GROWTH_MAX, WAIT_S_MAX, CROWD_MB_MAX = 1.2, 0.25, 100
FRIENDS, TAGGED = 100, 2_000
WALK = """local count, from = 0, '-'
while true do
  local entry = redis.call('XRANGE', KEYS[1], from, '+', 'COUNT', 1)[1]
  if not entry then return count end
  count, from = count + redis.call('HSET', KEYS[2], entry[1], entry[2][2]), '(' .. entry[1]
end"""
DRAIN = "while redis.call('LMOVE', KEYS[1], KEYS[2], 'LEFT', 'RIGHT') do end return redis.call('LLEN', KEYS[2])"
PURGE = """local count = 0
for _, key in ipairs(redis.call('SMEMBERS', KEYS[1])) do count = count + redis.call('DEL', key) end
return count"""
INTERSECT = "return redis.call('ZINTERSTORE', KEYS[1], 2, KEYS[2], KEYS[3])"
RENAME = "redis.call('RENAME', KEYS[1], KEYS[2]) return redis.call('ZCARD', KEYS[2])"
COUNT_BOTH = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])"

# Gets a client, a new name and a number of items. It stores these, and returns the call that has to reply with their number.
Case = Callable[[Redis, str, int], Callable[[], object]]


def walk(client: Redis, name: str, items: int) -> Callable[[], object]:
    pipeline = client.pipeline(transaction=False)
    for number in range(items):
        pipeline.xadd(name, {"n": number})
    pipeline.execute()
    return partial(client.eval, WALK, 2, name, f"{name}:seen")


def drain(client: Redis, name: str, items: int) -> Callable[[], object]:
    client.rpush(name, *range(items))
    return partial(client.eval, DRAIN, 2, name, f"{name}:done")


def purge(client: Redis, name: str, items: int, in_script: bool = True) -> Callable[[], object]:
    client.mset(keys := {f"{name}:{number}": number for number in range(items)})
    client.sadd(name, *keys)
    return partial(client.eval, PURGE, 1, name) if in_script else partial(client.delete, *keys)


def intersect(client: Redis, name: str, items: int) -> Callable[[], object]:
    client.zadd(name, {f"player:{number}": 0 for number in range(items)})
    return partial(client.eval, INTERSECT, 3, f"{name}:ranks", name, "board")


def rename(client: Redis, _name: str, _items: int) -> Callable[[], object]:
    return partial(client.eval, RENAME, 2, *sorted(["board", "old board"], key=client.exists, reverse=True))


LOOPS: dict[str, Case] = {"XRANGE and HSET": walk, "LMOVE": drain, "DEL of each": purge}


def cost(trial: Trial, cluster: DevCluster, title: str, case: Case, items: int) -> tuple[float, float, float]:
    """Seconds: of the call, of the processor, and the longest that another key has waited."""
    runs, waits_s = [], [0.0]

    def bystander(client: Redis) -> None:
        began_s = time.monotonic()
        client.set("bystander", 1)
        waits_s.append(time.monotonic() - began_s)

    for node in (1, 2, 3):
        call = case(cluster.client(node), f"{title}:{items}:{node}", items)
        with Load([partial(bystander, cluster.client(node))], pause_s=0.05):
            before_s, began_s = cluster.system.cpu_seconds(), time.monotonic()
            trial.expect((reply := call()) == items, f"{title} of {items} has replied {reply}")
            runs.append((time.monotonic() - began_s, cluster.system.cpu_seconds() - before_s))
    trial.expect(max(waits_s) < WAIT_S_MAX, f"during {title} of {items}, another key has waited {max(waits_s):.2f} s")
    return *map(median, zip(*runs, strict=True)), max(waits_s)


def check_crowd(trial: Trial, cluster: DevCluster, crowd: int) -> None:
    pid, clients = cluster.pid(1), [client_of(cluster.port, 120.0) for _ in range(crowd)]
    sizes_mb = [rss_bytes([pid]) / 1e6]

    def call(number: int) -> float:
        began_s = time.monotonic()
        clients[number].eval(COUNT_BOTH, 2, f"own:{number}", f"other:{number}" if number % 2 else "hot")
        return time.monotonic() - began_s

    with Load([lambda: sizes_mb.append(rss_bytes([pid]) / 1e6)], pause_s=0.05), ThreadPoolExecutor(crowd) as pool:
        longest_s = max(pool.map(call, range(crowd)))
    grown_mb = max(sizes_mb) - sizes_mb[0]
    trial.note(
        f"{crowd} clients at once: their node grew by {grown_mb:.0f} MB, and the last one waited {longest_s:.1f} s."
    )
    trial.expect(int(clients[0].get("hot")) == (crowd + 1) // 2, "the crowd has miscounted")
    trial.expect(grown_mb < CROWD_MB_MAX, f"the crowd has taken {grown_mb:.0f} MB")


def check_cluster(trial: Trial, cluster: DevCluster, items: list[int], members: int) -> None:
    costs = {(title, each): cost(trial, cluster, title, case, each) for title, case in LOOPS.items() for each in items}
    for title in LOOPS:
        for few, many in pairwise(items):
            is_linear = costs[title, many][1] <= GROWTH_MAX * many / few * costs[title, few][1]
            trial.expect(is_linear, f"{title} is dearer for each of {many} items than of {few}")
    cluster.client(1).zadd("board", {f"player:{number}": number for number in range(members)})
    for title, case, count in (
        ("DEL of each", purge, TAGGED),
        ("a plain DEL", partial(purge, in_script=False), TAGGED),
        ("ZINTERSTORE with the board", intersect, FRIENDS),
        ("RENAME of the board", rename, members),
    ):
        costs[title, count] = cost(trial, cluster, title, case, count)
    rows = [[*name, *(f"{1000 * each:,.0f}" for each in seconds)] for name, seconds in costs.items()]
    trial.table(
        f"Milliseconds on {cluster.nodes} nodes", ["script", "items", "reply", "processor", "another key"], rows
    )


def check(trial: Trial, nodes: list[int], items: list[int], members: int, crowd: int) -> None:
    for count in nodes:
        with trial.part(f"{count} nodes") as part:
            cluster = DevCluster.of(part, nodes=count)
            check_crowd(trial, cluster, crowd)  # first, while the node has no freed memory to use again
            check_cluster(trial, cluster, items, members)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--nodes", type=numbers, default=[3, 7])
    parser.add_argument("--items", type=numbers, default=[10, 100, 1000])
    parser.add_argument("--members", type=int, default=50_000, help="of the board")
    parser.add_argument("--crowd", type=int, default=1_000)
    parser.run(check)
