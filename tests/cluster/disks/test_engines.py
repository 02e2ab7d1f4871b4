"""The three engines on real nodes (S6, S7)."""

from __future__ import annotations

import random
from typing import Any

import pytest
import redis
from bench import engines
from harness.trials import Trial
from tests.cluster.conftest import Cluster, until

BUCKETS = {"lsm": [], "btree": [], "memory": [], "unlogged": ["LOG", "off"]}


def connect(cluster: Cluster, node: int, bucket: str) -> Any:
    client: Any = redis.Redis(port=cluster.port + node - 1, single_connection_client=True)
    client.execute_command("SELECT", bucket)
    return client


def create(cluster: Cluster, name: str, *rules: str) -> None:
    with connect(cluster, 1, "0") as client:
        client.execute_command("RW.BUCKET", "CREATE", name, *rules)


def fill(client: Any, text: bytes) -> None:
    client.mset({b"%b:%d" % (text, number): text * number for number in range(300)})
    client.set("changed", text)
    client.hset("hash", mapping={b"%b:%d" % (text, number): text for number in range(300)})
    client.incr("counter")
    client.set(b"lock:" + text, text, nx=True)


def contents(client: Any) -> dict[bytes, Any]:
    keys = [key for key in client.scan_iter(count=1000) if key != b"hash"]
    return dict(zip(keys, client.mget(keys), strict=True)) | {b"hash": client.hgetall("hash")}


def test_every_engine_keeps_its_keys_through_a_stop_and_a_crash_of_all_nodes(cluster: Cluster) -> None:
    for name, rules in BUCKETS.items():
        create(cluster, name, "ENGINE", "memory" if rules else name, "W", "all", *rules)
        with connect(cluster, 1, name) as client:
            fill(client, b"old")
            flushed = contents(client)
    assert len(flushed) == 304
    with connect(cluster, 1, "0") as client:
        assert client.save() and (cluster.directory / "data/n1/btree/data.mdb").exists()
    cluster.stop()
    cluster.start()
    assert len(list(cluster.directory.glob("data/*/btree/data.mdb"))) == 3
    for name in BUCKETS:
        with connect(cluster, 2, name) as client:
            assert contents(client) == flushed
            fill(client, b"new")
            client.delete("old:7")
            latest = contents(client)
    cluster.kill(1, 2, 3)
    cluster.abandon()
    cluster.start()
    unchanged = {key: value for key, value in latest.items() if key.startswith((b"old:", b"lock:"))} | {b"hash": {}}
    for name, rules in BUCKETS.items():
        with connect(cluster, 3, name) as client:
            assert contents(client) == (unchanged if rules else latest)
            client.flushdb()
            assert not client.keys()


def test_a_cache_keeps_its_limit_and_its_used_keys_and_repair_brings_nothing_back(cluster: Cluster) -> None:
    port = str(cluster.port)
    cluster.command("bucket", "create", "pages", "--engine", "memory", "--max-mb", "1", "--w", "all", "--port", port)
    rng = random.Random(1)

    def usage() -> list[tuple[int, int, int]]:
        figures = []
        for node in (1, 2, 3):
            with connect(cluster, node, "0") as other:
                info = other.info()
                figures.append((info["bucket_pages"]["bytes"], info["bucket_pages"]["keys"], info["evicted_keys"]))
        return figures

    with connect(cluster, 1, "pages") as client:
        assert client.set("lock", "mine", nx=True) and client.set("used", "often")
        for turn in range(60):
            client.mset({f"page:{turn}:{number}": rng.randbytes(1000) for number in range(50)})
            assert client.get("used") == b"often"
        until(lambda: all(size <= 1 << 20 for size, _, _ in usage()), "the limit to hold")
        before = usage()
        assert all(keys > 700 and keys + evicted >= 3001 for _, keys, evicted in before)
        cluster.command("repair", "--port", port)
        assert usage() == before
        assert client.get("page:0:0") is None and client.get("page:59:0") is not None
        assert not client.set("lock", "yours", nx=True)
        assert client.set("too large", rng.randbytes(1_048_500))
        assert client.get("page:59:0") is not None
        assert client.hset("in parts", mapping={number: rng.randbytes(900) for number in range(1100)}) == 1100
        assert client.hlen("in parts") == 0


def test_the_short_form_of_the_benchmarks(capsys: pytest.CaptureFixture[str]) -> None:
    with Trial() as trial:
        engines.run(trial, ["bloom"], 0.05)
        engines.run(trial, ["start"], 0.002)
    printed = capsys.readouterr().out
    assert "block reads saved" in printed and printed.count("first answer") == 4


def test_a_numbered_bucket_becomes_a_cache_that_evicts_sessions_and_durable_again(cluster):
    url = f"redis://127.0.0.1:{cluster.port}/"
    for number, copies in ((0, 3), (2, 2)):
        with redis.from_url(f"{url}{number}") as client:
            client.execute_command(f"RW.BUCKET SET {number} ENGINE memory MAX_MB 1 CONDITIONS ordered N {copies}")
            assert all(client.set(f"session:{each}", random.randbytes(50_000), nx=True) for each in range(100))
            assert 0 < client.dbsize() < 70
            until(lambda number=number, client=client: f"db{number}" in client.info("keyspace"), "INFO to list it")
            client.flushdb()
            client.execute_command(f"RW.BUCKET SET {number} ENGINE lsm")
            client.set("kept", number)
    cluster.stop()
    cluster.start()
    for number in (0, 2):
        with redis.from_url(f"{url}{number}") as client:
            assert client.keys() == [b"kept"] and client.get("kept") == b"%d" % number
