"""The longest keys and values on real nodes: each engine, HTTP, hints, a restart, a backup, an export, and twenty writers."""

from __future__ import annotations

import http.client
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import quote

import pytest
import redis
from tests.cluster.backup_commands import ringwise, running
from tests.cluster.conftest import PATIENCE_S, until

VALUE = bytes(range(256)) * 65536
KEYS = [(b"%d\xff" % number).rjust(16 * 1024, b"\xfe") for number in range(100)]  # only their ends differ
BUCKETS = {0: "lsm", 1: "btree", 2: "memory"}


def connect(port: int, bucket: int = 0) -> redis.Redis:
    return redis.Redis(port=port, db=bucket, socket_timeout=PATIENCE_S)


def expect_all(port: int, buckets=BUCKETS, patched=b"ab") -> None:
    for bucket in buckets:
        with connect(port, bucket) as client:
            assert sorted(client.scan_iter(count=1000)) == sorted(KEYS)
            assert client.mget(KEYS[2:]) == [b"small"] * 98
            assert client.get(KEYS[1]) == b"small".ljust(1_000_000, b"\0") + patched
            assert client.get(KEYS[0]) == VALUE


@pytest.mark.long
def test_they_pass_engines_hints_restarts_backups_and_exports(tmp_path: Path) -> None:
    with running(tmp_path, 3) as cluster:
        for bucket in (1, 2):
            ringwise("bucket", "set", bucket, "--engine", BUCKETS[bucket], "--port", cluster.port)
        cluster.kill(3)
        for bucket in BUCKETS:
            with connect(cluster.port, bucket) as client:
                client.mset(dict.fromkeys(KEYS[1:], "small"))
                client.set(KEYS[0], VALUE)
                client.setrange(KEYS[1], 1_000_000, "a")
                client.append(KEYS[1], "b")
        cluster.command("dev", "start", "n3")
        with connect(cluster.port) as client:
            until(lambda: not client.info()["hints_waiting"], "the hints are handed over")
        ringwise("backup", tmp_path / "backups", "--port", cluster.port)
        ringwise("export", tmp_path / "export.jsonl", "--port", cluster.port)
        cluster.stop()
        cluster.start()
        for bucket in BUCKETS:  # the log gets a patch of a record on the disk
            with connect(cluster.port + 2, bucket) as client:
                client.execute_command("RW.AT", "all", "APPEND", KEYS[1], "c")
        cluster.kill(1, 2, 3)
        for name in ("n1", "n2", "n3"):
            cluster.command("dev", "start", name)
        expect_all(cluster.port + 2, [0, 1], b"abc")
    (tmp_path / "second").mkdir()
    with running(tmp_path / "second", 1) as cluster:
        ringwise("restore", tmp_path / "backups", "--port", cluster.port)
        expect_all(cluster.port)
        with connect(cluster.port) as client:
            client.flushall()
        ringwise("import", tmp_path / "export.jsonl", "--port", cluster.port)
        expect_all(cluster.port, [0])


def test_http_takes_them(shared) -> None:
    connection = http.client.HTTPConnection("127.0.0.1", shared.port + 1000, timeout=PATIENCE_S)
    path = f"/api/v1/kv/{quote(KEYS[0])}"
    connection.request("PUT", path, VALUE, {"Content-Type": "application/octet-stream"})
    with connection.getresponse() as answer:
        assert answer.status == 200, answer.read(300)
        answer.read()
    connection.request("GET", f"{path}?raw")
    with connection.getresponse() as answer:
        assert answer.read() == VALUE
    connection.close()


@pytest.mark.long
@pytest.mark.alone
def test_twenty_writers_wait_for_each_other_but_a_bystander_does_not(cluster) -> None:
    """Its wait is compared with theirs, so that a busy machine does no harm. `checks.load.hostile` judges milliseconds."""

    def seconds_of(client: redis.Redis, key: str, value: bytes) -> float:
        began_s = time.monotonic()
        assert client.set(key, value)
        return time.monotonic() - began_s

    def write(number: int) -> float:
        with redis.Redis(port=cluster.port, socket_timeout=5 * PATIENCE_S) as client:
            return seconds_of(client, f"large:{number}", VALUE)

    with ThreadPoolExecutor(20) as pool, cluster.client(1) as bystander:
        writers, waits = [pool.submit(write, number) for number in range(20)], []
        while not all(each.done() for each in writers):
            waits.append(seconds_of(bystander, "small", b"v"))
            time.sleep(0.02)
        assert max(waits) < max(each.result() for each in writers) / 3
        assert bystander.info("memory")["used_memory_peak"] < 4 * 20 * len(VALUE)
