"""Lists and a script, beside Redis with two replicas in one run.

    python -m bench.lists [--repetitions 5] [--seconds 2] [--handovers 2000]

`redis-benchmark` sends each load to one node, on 50 connections. The hand-over is the time from an LPUSH at one node until a
client that is blocked in BRPOP at another node has the element. On Redis, both use the primary.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial

import redis
from harness import redis_benchmark, servers
from harness.dev_cluster import DevCluster
from harness.latency import Histogram
from harness.repetitions import Repetitions, Result, table
from harness.servers import BenchmarkError, System
from harness.trials import Parser, Trial

from bench.cost import LIMITER

CONNECTIONS = 50
ELEMENT = "e" * 20
LIST, LIMITED = "list:__rand_int__", "limit:__rand_int__"
LISTS, LIMITED_KEYS, NEW_KEYS = 1_000, 10_000, 10**9
FILL_MAX = 500  # elements in a command
BLOCK_S = 0.003  # for a BRPOP to begin its wait


def _measured(client: redis.Redis, words: list[str], keys: int, requests: int) -> Result:
    port = client.connection_pool.connection_kwargs["port"]
    return redis_benchmark.run_command(port, words, requests=requests, numbers=keys, connections=CONNECTIONS)


def _fill(client: redis.Redis, keys: int, length: int) -> None:
    client.flushdb()
    for number in range(keys):
        for at in range(0, length, FILL_MAX):
            client.rpush(f"list:{number:012}", *[ELEMENT] * min(FILL_MAX, length - at))


def push(keys: int, client: redis.Redis, requests: int) -> Result:
    _fill(client, keys, 0)
    return _measured(client, ["LPUSH", LIST, ELEMENT], keys, requests)


def pop(keys: int, client: redis.Redis, requests: int) -> Result:
    """The lists are so long that hardly a pop finds one empty."""
    mean = requests // keys + 1
    _fill(client, keys, mean + 3 * round(mean**0.5))
    return _measured(client, ["LPOP", LIST], keys, requests)


def _limited(keys: int, client: redis.Redis, requests: int) -> Result:
    return _measured(client, ["EVALSHA", str(client.script_load(LIMITER)), "1", LIMITED, "600", "1"], keys, requests)


def limit(keys: int, client: redis.Redis, requests: int) -> Result:
    """All windows have begun. Otherwise the slower system would begin more of them for each request."""
    if not client.exists(f"limit:{keys - 1:012}"):
        script = client.register_script(LIMITER)
        with client.pipeline(transaction=False) as pipeline:
            for number in range(keys):
                script([f"limit:{number:012}"], [600, 1], pipeline)
            pipeline.execute()
    return _limited(keys, client, requests)


LOADS: dict[str, Callable[[redis.Redis, int], Result]] = {
    "LPUSH, one list": partial(push, 1),
    "LPOP, one list": partial(pop, 1),
    f"LPUSH, {LISTS:,} lists": partial(push, LISTS),
    f"LPOP, {LISTS:,} lists": partial(pop, LISTS),
    "rate limiter's script, one key": partial(limit, 1),
    f"rate limiter's script, {LIMITED_KEYS:,} keys": partial(limit, LIMITED_KEYS),
    "rate limiter's script, new keys": partial(_limited, NEW_KEYS),
}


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


def measure(trial: Trial, repetitions: int, seconds: float, handovers: int, only: str) -> None:
    systems = servers.redis_replicated(trial, trial.directory / "redis"), DevCluster(trial, membership="lan").system
    clients = [trial.enter_context(redis.Redis(port=each.ports[0], socket_timeout=60)) for each in systems]
    rows = [[system.title, *map(hand_over(system, handovers).percentile_ms, (50, 99))] for system in systems]
    trial.table("Hand-over of BRPOP", ("system", "p50 ms", "p99 ms"), rows)
    found = []
    for title, load in LOADS.items():
        if only in title:
            loads = [(system, partial(load, client)) for system, client in zip(systems, clients, strict=True)]
            found.append(Repetitions(repetitions, seconds).compare(title, CONNECTIONS, loads))
    trial.note(table(found, "of Redis"))


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--repetitions", "--turns", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2.0, help="of one run")
    parser.add_argument("--handovers", type=int, default=2_000)
    parser.add_argument("--only", default="", help="the loads whose title has this text")
    parser.run(measure)
