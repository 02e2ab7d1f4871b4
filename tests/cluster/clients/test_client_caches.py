"""The caches of real libraries see each write of another node, also across a kill and a partition (R18)."""

import subprocess
from contextlib import contextmanager

import pytest
import redis
from harness.go import GO_BUILD
from redis.cache import CacheConfig
from tests.cluster.backup_commands import running
from tests.cluster.conftest import until
from tests.cluster.languages import install

KEYS = [*(f"k{number}" for number in range(12)), "{tag}a", "{tag}b"]


@contextmanager
def redis_py(port):
    """Yields a function that returns whether the cache had a key, and its value."""

    def read(key):
        cached = len(client.get_cache().collection)
        try:
            value = client.get(key)
        except redis.RedisError as error:
            return False, f"error: {error}"
        return cached == len(client.get_cache().collection), value

    with redis.Redis(port=port, protocol=3, cache_config=CacheConfig(), decode_responses=True) as client:
        yield read


@contextmanager
def rueidis(port):
    def read(key):
        print(key, file=process.stdin, flush=True)
        is_hit, value = process.stdout.readline().strip().split(" ", 1)
        return is_hit == "true", value

    program = install("rueidis", "go", [*GO_BUILD, "-o", "reader", "."]) / "reader"
    with subprocess.Popen(
        [program, f"127.0.0.1:{port}"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        yield read


def write(cluster, node, value):
    def is_written():
        try:
            return client.mset(dict.fromkeys(KEYS, value))
        except redis.ResponseError:  # the others have not yet noticed the fault
            return False

    with cluster.client(node) as client:
        until(is_written, f"{value} to be written")


def expect_cached(read, value):
    until(lambda: [read(key) for key in KEYS] == [(True, value)] * len(KEYS), f"the cache to have {value}")


@pytest.mark.parametrize(
    "library", [redis_py, pytest.param(rueidis, marks=[pytest.mark.long, pytest.mark.timeout(900)])]
)
def test_a_cache_sees_each_write_across_a_kill_and_a_partition(library, tmp_path):
    with running(tmp_path, 5) as cluster, library(cluster.port) as read:
        for number in range(10):
            write(cluster, 2 + number % 4, f"round{number}")
            expect_cached(read, f"round{number}")

        cluster.command("dev", "partition", "1")
        write(cluster, 2, "apart")
        until(
            lambda: all(read(key)[1] != "round9" for key in KEYS), "the cache of a node that is cut off to be dropped"
        )
        cluster.command("dev", "heal")
        expect_cached(read, "apart")

        cluster.kill(3)
        for value in ("killed", "still"):
            write(cluster, 4, value)
            expect_cached(read, value)
