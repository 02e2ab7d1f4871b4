"""A Redis moves into three nodes while it is written to. After a last catch-up, no key may differ.

The check shares no code with `ringwise import`: redis-py reads both sides with ordinary commands. It also runs before the last
catch-up, where it has to find differences.
"""

from __future__ import annotations

import json
import random
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import redis
from harness import report, servers
from harness.dev_cluster import DevCluster
from harness.trials import Parser, Trial

DATABASES = (0, 3)
KINDS = {"string": 700, "counter": 100, "hash": 80, "set": 55, "zset": 55, "hll": 5, "list": 4, "stream": 1}
DAY_S = 86_400

Contents = dict[bytes, tuple[bytes, Any, int]]  # by key: type, value, expiry in wall ms or -1


def create(pipe: Any, key: str, chance: random.Random) -> None:
    """Gives the key a new value of any type."""
    pipe.delete(key)
    names = [chance.randbytes(8) for _ in range(chance.randint(1, 8))]
    match chance.choices(list(KINDS), list(KINDS.values()))[0]:
        case "string":
            pipe.set(key, chance.randbytes(chance.randrange(200)))
        case "counter":
            pipe.incrby(key, chance.randrange(1000))
        case "hash":
            pipe.hset(key, mapping={name: chance.randbytes(20) for name in names})
        case "set":
            pipe.sadd(key, *names)
        case "zset":
            pipe.zadd(key, {name: chance.uniform(-1e6, 1e6) for name in names})
        case "hll":
            pipe.pfadd(key, *names, *range(chance.choice((0, 100, 3000))))
        case "list":
            pipe.rpush(key, *names)
        case "stream":
            pipe.xadd(key, {"event": names[0]})
    if chance.random() < 0.3:
        pipe.expire(key, DAY_S + chance.randrange(DAY_S))


def add_members(pipe: Any, number: int, chance: random.Random) -> None:
    pipe.sadd("large:set", number).hset("large:hash", number, chance.random())
    pipe.zadd("large:zset", {number: chance.random()}).lpush("large:list", number)


def fill(client: redis.Redis, keys: int, chance: random.Random) -> None:
    pipe = client.pipeline(transaction=False)
    for number in range(keys):
        create(pipe, f"key:{number}", chance)
        if number < keys // 4:
            add_members(pipe, number, chance)
        if number % 1000 == 0:
            pipe.execute()
    pipe.execute()


def write(clients: list[redis.Redis], keys: int, stop: threading.Event) -> int:
    """Creates, replaces, deletes and expires keys, and once more after `stop`. Returns the number of commands."""
    chance, count, is_last = random.Random(2), 0, False
    while not is_last:
        is_last = stop.wait(0.05)
        pipe: Any = chance.choice(clients).pipeline(transaction=False)
        names = [f"key:{chance.randrange(keys * 11 // 10)}" for _ in range(12)]
        for name in names[3:]:
            create(pipe, name, chance)
        pipe.delete(names[0])
        pipe.persist(names[1])
        pipe.expire(names[2], 3 * DAY_S + 10 * count)
        add_members(pipe, chance.randrange(keys), chance)
        for command, key in (("SREM", "large:set"), ("HDEL", "large:hash"), ("ZREM", "large:zset")):
            pipe.execute_command(command, key, chance.randrange(keys // 4))
        count += len(pipe.execute())
    return count


def contents(client: Any) -> Contents:
    """All keys of a database or a bucket. The value of a HyperLogLog is its count."""
    keys = list(set(client.scan_iter(count=500)))
    result: Contents = {}
    pipe = client.pipeline(transaction=False)
    reads = {b"string": pipe.get, b"hash": pipe.hgetall, b"set": pipe.smembers}
    reads[b"zset"] = lambda key: pipe.zrange(key, 0, -1, withscores=True)
    reads[b"list"] = lambda key: pipe.lrange(key, 0, -1)
    reads[b"stream"] = pipe.xrange
    for start in range(0, len(keys), 200):
        page = keys[start : start + 200]
        for key in page:
            pipe.type(key)
        kinds = pipe.execute()
        for key, kind in zip(page, kinds, strict=True):
            reads.get(kind, pipe.exists)(key).pexpiretime(key)
        replies = pipe.execute()
        for key, kind, value, expiry_ms in zip(page, kinds, replies[::2], replies[1::2], strict=True):
            is_estimate = kind == b"string" and value.startswith(b"HYLL") and len(value) > 16
            result[key] = (kind, client.pfcount(key) if is_estimate else value, expiry_ms)
    return result


def differences(source: Contents, target: Contents) -> set[bytes]:
    """The keys that only one side has, or whose type, value or expiry (by over a second) differs."""
    return (source.keys() ^ target.keys()) | {
        key
        for key in source.keys() & target.keys()
        if source[key][:2] != target[key][:2] or abs(source[key][2] - target[key][2]) > 1000
    }


def run_import(directory: Path, source_port: int, port: int) -> Any:
    began = time.monotonic()
    command = [sys.executable, "-m", "ringwise.cli", "import", f"redis://127.0.0.1:{source_port}", "--port", str(port)]
    done = subprocess.run([*command, "--json"], cwd=directory, stdout=subprocess.PIPE, check=False)
    if done.returncode not in (0, 3, 4):
        raise servers.BenchmarkError(f"the import ended with status {done.returncode}")
    result = json.loads(done.stdout) | {"exit_code": done.returncode, "seconds": round(time.monotonic() - began)}
    report.say(", ".join(f"{name} {count:,}" for name, count in result.items() if isinstance(count, int)))
    return result


def run(directory: Path, source_port: int, ports: list[int], keys: int) -> None:
    """Needs an empty Redis and an empty cluster. Raises BenchmarkError if the promise is broken."""
    with ExitStack() as stack:
        sources = [stack.enter_context(redis.Redis(port=source_port, db=db)) for db in DATABASES]
        targets = [stack.enter_context(redis.Redis(port=ports[-1], db=db, socket_timeout=60)) for db in DATABASES]
        chance, stop = random.Random(1), threading.Event()
        for client in sources:
            fill(client, keys // len(sources), chance)
        writer = stack.enter_context(ThreadPoolExecutor(1)).submit(write, sources, keys // len(sources), stop)
        try:
            run_import(directory, source_port, ports[0])
        finally:
            stop.set()
        report.say(f"Redis got {writer.result():,} writes meanwhile")
        wanted = [contents(client) for client in sources]

        def count_different() -> int:
            count = sum(len(differences(each, contents(client))) for each, client in zip(wanted, targets, strict=True))
            report.say(f"redis-py finds that {count:,} of {sum(map(len, wanted)):,} keys differ")
            return count

        if not count_different():
            raise servers.BenchmarkError("the check is blind: it finds no difference before the catch-up")
        last = run_import(directory, source_port, ports[0])
        if count_different() or last["different"]:
            raise servers.BenchmarkError("keys differ after the last catch-up")
    if last["keys"]:
        raise servers.BenchmarkError(f"wrongly listed: {last['keys'][:10]}")


def check(trial: Trial, keys: int) -> None:
    source = servers.redis_alone(trial, trial.directory / "redis")
    ports = DevCluster.of(trial, "--membership=lan").system.ports
    servers.ask(ports[0], "FLUSHALL")
    run(trial.directory, source.ports[0], ports, keys)


if __name__ == "__main__":
    parser = Parser(__doc__)
    parser.add_argument("--keys", type=int, default=200_000)
    parser.run(check)
