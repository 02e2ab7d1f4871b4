"""The clients people have, unmodified."""

from __future__ import annotations

import asyncio
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import redis
import redis.asyncio
from redis.exceptions import LockNotOwnedError
from tests.cluster.conftest import Cluster, until

LOCKS = Path(__file__).parents[3] / "docs" / "use" / "locks.md"
needs_redis_tools = pytest.mark.skipif(shutil.which("redis-cli") is None, reason="redis-cli is not installed")


def cli(cluster: Cluster, node: int, *arguments: str) -> str:
    command = ["redis-cli", "-p", str(cluster.port + node - 1), *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=30, check=True).stdout.strip()


@needs_redis_tools
def test_redis_cli_writes_on_one_port_and_reads_on_another(shared: Cluster) -> None:
    assert cli(shared, 1, "SET", "cli:k", "v") == "OK"
    assert cli(shared, 2, "GET", "cli:k") == "v"
    assert cli(shared, 3, "DEL", "cli:k") == "1"
    assert cli(shared, 1, "GET", "cli:k") == ""
    assert cli(shared, 2, "-3", "SET", "cli:k", "w") == "OK"
    assert cli(shared, 3, "-c", "GET", "cli:k") == "w"


@needs_redis_tools
def test_redis_cli_watches_and_samples(shared: Cluster) -> None:
    with redis.Redis(port=shared.port) as client:
        client.flushall()
        client.set("cli:string", "x" * 100)
        client.hset("cli:hash", mapping={"a": 1, "b": 2})
        client.sadd("cli:set", "a", "b", "c")
        client.zadd("cli:sorted", {"a": 1})
        until(lambda: client.info("keyspace").get("db0", {}).get("keys") == 4, "the node to count the keys")
    assert sorted(cli(shared, 2, "--scan").split()) == ["cli:hash", "cli:set", "cli:sorted", "cli:string"]
    summary = cli(shared, 2, "--bigkeys")
    assert "Sampled 4 keys" in summary and "'\"cli:set\"' has 3 members" in summary
    assert "Sampled 4 keys" in cli(shared, 2, "--memkeys")
    watching = ["stdbuf", "-oL", "redis-cli", "-p", str(shared.port), "-i", "0.1", "--stat"]
    with subprocess.Popen(watching, stdout=subprocess.PIPE, text=True) as stat:
        assert stat.stdout is not None
        keys, memory, clients = [stat.stdout.readline() for _ in range(3)][2].split()[:3]
        stat.kill()
    assert (keys, memory[-1]) == ("4", "M") and int(clients) >= 1


def test_redis_py(shared: Cluster) -> None:
    with redis.Redis(port=shared.port) as first, redis.Redis(port=shared.port + 2, protocol=3) as third:
        assert first.set("py:k", b"\x00\r\n\xff" * 1000)
        assert third.get("py:k") == b"\x00\r\n\xff" * 1000
        assert first.mset({f"py:{number}": str(number) for number in range(300)})
        assert third.mget([f"py:{number}" for number in range(301)]) == [
            *(str(number).encode() for number in range(300)),
            None,
        ]
        with third.pipeline(transaction=False) as pipeline:
            for number in range(300):
                pipeline.get(f"py:{number}").set(f"py:{number}", "new").get(f"py:{number}")
            assert pipeline.execute() == [
                part for number in range(300) for part in (str(number).encode(), True, b"new")
            ]
        assert first.delete("py:0", "py:1", "py:none") == 2
        assert third.exists("py:0", "py:2") == 1
        large = b"x" * 1024 * 1024
        assert first.set("py:large", large)
        assert third.get("py:large") == large
        with pytest.raises(redis.ResponseError, match="16777216"):
            first.set("py:large", 16 * large + b"x")


def test_redis_py_asyncio(shared: Cluster) -> None:
    async def scenario() -> None:
        async with redis.asyncio.Redis(port=shared.port) as first, redis.asyncio.Redis(port=shared.port + 1) as second:
            await asyncio.gather(*(first.set(f"async:{number}", number) for number in range(50)))
            found = await asyncio.gather(*(second.get(f"async:{number}") for number in range(50)))
            assert found == [str(number).encode() for number in range(50)]

    asyncio.run(scenario())


def test_redis_py_cluster(shared: Cluster) -> None:
    with redis.RedisCluster(host="127.0.0.1", port=shared.port + 1) as client:
        assert {node.port for node in client.get_nodes()} == {shared.port + 3000 + node for node in range(3)}
        for number in range(200):
            assert client.set(f"rc:{number}", number)
        assert [client.get(f"rc:{number}") for number in range(200)] == [str(number).encode() for number in range(200)]
        with client.pipeline() as pipeline:
            for number in range(200):
                pipeline.get(f"rc:{number}")
            assert pipeline.execute() == [str(number).encode() for number in range(200)]


@needs_redis_tools
@pytest.mark.parametrize("options", [[], ["-P", "16"], ["-d", "10000"], ["--cluster"]], ids=" ".join)
def test_redis_benchmark(shared: Cluster, options: list[str]) -> None:
    command = ["redis-benchmark", "-p", str(shared.port), "-t", "set,get", "-r", "1000000", "-n", "3000", "-q"]
    done = subprocess.run([*command, *options], capture_output=True, text=True, timeout=120, check=True)
    assert "rror" not in done.stdout + done.stderr
    assert done.stdout.count("requests per second") == 2


def test_redis_pys_default_pipeline_is_a_batch_in_order(shared: Cluster) -> None:
    """`pipeline()` sends MULTI and EXEC unless it is told not to."""
    for node in (1, 2, 3):
        with shared.client(node) as client:
            assert client.pipeline().set("batch", node).append("batch", "2").get("batch").execute() == [
                True,
                2,
                f"{node}2",
            ]
            assert client.pipeline().set("batch", node).setnx("batch", "x").setnx(f"new{node}", "x").execute() == [
                True,
                0,
                1,
            ]
            with pytest.raises(redis.ResponseError, match="SWAPDB is not served"):
                client.pipeline().set("batch", "lost").swapdb(0, 1).execute()
            with client.pipeline() as watching, pytest.raises(redis.WatchError):
                watching.watch("batch", "other")
                client.set("other", node)
                watching.multi()
                watching.set("batch", "lost").execute()
            assert client.get("batch") == str(node)


def test_the_lock_of_redis_py_belongs_to_one_client_at_a_time(shared: Cluster) -> None:
    with redis.Redis(port=shared.port) as first, redis.Redis(port=shared.port + 2) as third:
        lock, other = first.lock("py:lock", timeout=60), third.lock("py:lock", timeout=60)
        assert lock.acquire() and not other.acquire(blocking=False)
        assert lock.extend(60) and lock.reacquire() and other.locked()
        lock.release()
        assert other.acquire(blocking=False)
        with pytest.raises(LockNotOwnedError):
            lock.local.token = b"an earlier one"
            lock.release()
        other.release()
        assert not first.exists("py:lock")


def test_the_python_on_the_page_about_locks(shared: Cluster) -> None:
    (block,) = re.findall(r"```python\n(.*?)```", LOCKS.read_text(), re.DOTALL)
    exec(compile(block.replace("7379", str(shared.port)), str(LOCKS), "exec"), {})


def test_cluster_mode_clients_learn_what_a_slot_holds(shared: Cluster) -> None:
    keys = {f"{{slot of its own}}{n}" for n in range(300)}
    with shared.client(1) as client:
        client.mset(dict.fromkeys(keys, "v"))
    for node in (1, 2, 3):
        with shared.client(node) as client:
            slot = client.cluster("KEYSLOT", "{slot of its own}")
            named = client.cluster("GETKEYSINSLOT", slot, 1000)  # other tests' keys may be in it as well
            assert set(named) >= keys and client.cluster("COUNTKEYSINSLOT", slot) == len(named)
            assert len(client.cluster("LINKS")) == 2
