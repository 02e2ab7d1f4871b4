"""Unmodified libraries get the results of one Redis, while six threads use one key through three nodes (R11)."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor

import cachelib
import pytest
import redis
from django.core.cache.backends.redis import RedisCache
from huey import PriorityRedisHuey
from redis_dict import RedisDict
from tests.cluster.conftest import PATIENCE_S

THREADS = 6


@pytest.fixture(autouse=True)
def _close_connections(monkeypatch):
    """The libraries leave that to the garbage collector, whose warning would fail a later test."""
    made, make = [], redis.ConnectionPool.make_connection

    def make_and_note(pool):
        made.append(connection := make(pool))
        return connection

    monkeypatch.setattr(redis.ConnectionPool, "make_connection", make_and_note)
    yield
    for connection in made:
        connection.disconnect()


def ports(cluster):
    return [cluster.port + number % cluster.nodes for number in range(THREADS)]


def together(work, clients):
    """All results of the threads, sorted."""
    barrier = threading.Barrier(THREADS, timeout=PATIENCE_S)

    def run(client):
        barrier.wait()
        return work(client)

    with ThreadPoolExecutor(THREADS) as pool:
        return sorted(each for results in pool.map(run, clients) for each in results)


def test_djangos_cache_repeats_no_number(shared):
    caches = [RedisCache(f"redis://127.0.0.1:{port}", {}) for port in ports(shared)]
    caches[0].set("visits", 0)
    assert together(lambda cache: [cache.incr("visits") for _ in range(50)], caches) == [*range(1, 301)]
    assert sum(together(lambda cache: [cache.delete("visits")], caches)) == 1


def test_cachelib_repeats_no_number(shared):
    caches = [cachelib.RedisCache("127.0.0.1", port) for port in ports(shared)]
    assert together(lambda cache: [cache.inc("hits") for _ in range(50)], caches) == [*range(1, 301)]


def test_redis_dict_pops_each_key_once(shared):
    dicts = [RedisDict(host="127.0.0.1", port=port) for port in ports(shared)]
    tokens = {f"token{number}": number for number in range(1, 31)}
    dicts[0].update(tokens)
    popped = together(lambda each: [value for key in tokens if (value := each.pop(key, None))], dicts)
    assert popped == [*tokens.values()]


def test_hueys_priority_queue_runs_each_task_once(shared):
    def echo(number):
        return number

    def consume(queue):
        numbers = []
        while (task := queue.dequeue()) is not None:
            numbers.append(queue.execute(task))
        assert numbers == sorted(numbers, reverse=True), "by priority"
        return numbers

    queues = [PriorityRedisHuey(blocking=False, host="127.0.0.1", port=port) for port in ports(shared)]
    tasks = [queue.task()(echo) for queue in queues]
    results = [tasks[number % THREADS](number, priority=number) for number in range(100)]
    assert together(consume, queues) == [result.get() for result in results] == [*range(100)]


def test_redis_pys_transaction_loses_no_update(shared):
    def add_one(pipe):
        number = int(pipe.get("watched") or 0) + 1
        pipe.multi()
        pipe.set("watched", number)
        return number

    def work(client):
        with client:
            return [client.transaction(add_one, "watched", value_from_callable=True) for _ in range(10)]

    assert together(work, [shared.client(number % 3 + 1) for number in range(THREADS)]) == [*range(1, 61)]


def test_one_worker_claims_each_job_by_rename(shared):
    def work(client):
        with client:
            replies = [
                client.pipeline(False).rename(f"job{n}", f"job{n}:{id(client)}").execute(False) for n in range(20)
            ]
        return [number for number, reply in enumerate(replies) if reply == [True]]

    clients = [shared.client(number % 3 + 1) for number in range(THREADS)]
    clients[0].mset({f"job{number}": number for number in range(20)})
    assert together(work, clients) == [*range(20)]
