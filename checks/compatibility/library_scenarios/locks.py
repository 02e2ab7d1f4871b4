"""Locks."""

from contextlib import contextmanager
from functools import partial

from racing import count_under, together
from redis import Redis


def redis_py(urls):
    @contextmanager
    def extended(client):
        with client.lock("redis-py", timeout=60, sleep=0.01) as lock:
            lock.extend(5)
            lock.reacquire()
            yield

    return {"under a lock": count_under([partial(extended, Redis.from_url(url)) for url in urls])}


def python_redis_lock(urls):
    import redis_lock

    clients = [Redis.from_url(url) for url in urls]
    total = count_under([partial(redis_lock.Lock, client, "job", expire=60) for client in clients])
    redis_lock.Lock(clients[0], "stuck").acquire()
    redis_lock.reset_all(clients[1])
    return {"under a lock": total, "free after a reset": redis_lock.Lock(clients[2], "stuck").acquire(blocking=False)}


def walrus(urls):
    from walrus import Database

    databases = [Database.from_url(url) for url in urls]
    together(lambda each: each.Array("array").append("x"), databases, 5)
    together(lambda counter: counter.incr(), [each.counter("counter") for each in databases], 5)
    databases[0].set("swapped", "old")
    index = databases[0].autocomplete()
    for title in ("ring buffer", "ring of nodes", "hinted handoff"):
        index.store(title)
    return {
        "under a lock": count_under([partial(each.lock, "walrus", ttl=60_000) for each in databases]),
        "array": len(databases[1].Array("array")),
        "counter": databases[2].counter("counter").value(),
        "swaps": sum(together(lambda each: each.cas("swapped", "old", "new"), databases)),
        "found": sorted(databases[1].autocomplete().search("ring")),
    }
