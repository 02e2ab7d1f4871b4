"""Caches, sessions and containers."""

from contextlib import suppress
from functools import partial
from itertools import cycle
from tempfile import NamedTemporaryFile

from racing import count_under, django_with, gathered, together
from redis import ConnectionPool, Redis, asyncio


def django_cache(urls, backend="django.core.cache.backends.redis.RedisCache"):
    from django.core.cache import caches

    names = django_with(urls, backend)
    added = together(lambda name: caches[name].add(backend, 0), names)
    counts = together(lambda name: caches[name].incr(backend), names, 25)
    deleted = together(lambda name: caches[name].delete(backend), names)
    return {"added": sum(added), "distinct counts": len(set(counts)), "deleted": sum(deleted)}


def django_redis(urls):
    from django.conf import settings
    from django.core.cache import caches

    result = django_cache(urls, "django_redis.cache.RedisCache")
    locks = [partial(caches[name].lock, "report", timeout=60, sleep=0.01) for name in settings.CACHES]
    counts = together(lambda name: caches[name].incr("unchecked", ignore_key_check=True), settings.CACHES, 10)
    return {**result, "under a lock": count_under(locks), "distinct unchecked counts": len(set(counts))}


def django_waffle(urls):
    names = django_with(urls, "django_redis.cache.RedisCache")
    import waffle
    from django.conf import settings
    from django.core.management import call_command
    from waffle.models import Switch

    def ask(name):
        settings.WAFFLE_CACHE_NAME = name
        return waffle.switch_is_active("beta")

    call_command("migrate", verbosity=0)
    switch = Switch.objects.create(name="beta", active=True)
    ask("default")
    Switch.objects.update(active=False)
    cached = together(ask, names)
    switch.flush()
    return {"cached": sum(cached), "flushed": sum(map(ask, names))}


def django_cacheops(urls):
    import django
    from django.conf import settings
    from django.core.management import call_command
    from django.db import connection

    pools = cycle([ConnectionPool.from_url(url) for url in urls])

    class Spread(ConnectionPool):
        """The library has one client. Each of its connections goes to the next node."""

        def make_connection(self):
            return next(pools).make_connection()

    def names(**conditions):
        """With the number of queries that have reached the database."""
        before = len(connection.queries)
        found = sorted(group.name for group in Group.objects.filter(**conditions).cache(lock=True))
        return found, len(connection.queries) - before

    def rename(group):
        names(pk=group.pk)
        group.name += "+"
        group.save()
        return [names(pk=group.pk), names(pk=group.pk)] == [([group.name], 1), ([group.name], 0)]

    with NamedTemporaryFile() as database:
        settings.configure(
            DEBUG=True,
            DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": database.name}},
            INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "cacheops"],
            CACHEOPS_REDIS={"connection_pool": Spread()},
            CACHEOPS={"auth.group": {"timeout": 600}},
        )
        django.setup()
        from django.contrib.auth.models import Group

        call_command("migrate", verbosity=0)
        groups = [Group.objects.create(name=f"group{number}") for number in range(len(urls))]
        queries = sum(together(lambda _: names()[1], urls))
        return {"queries": queries, "fresh, then cached": sum(together(rename, groups, 5)), "all": names()}


def flask_session(urls):
    from flask import Flask, session
    from flask_session import Session

    def visit():
        session["visits"] = session.get("visits", 0) + 1
        return str(session["visits"])

    apps = [Flask(__name__) for _ in urls]
    for app, url in zip(apps, urls, strict=True):
        app.config.update(SESSION_TYPE="redis", SESSION_REDIS=Redis.from_url(url))
        Session(app)
        app.get("/")(visit)

    def wander(_):
        cookie = ""
        for app in apps * 2:
            response = app.test_client(use_cookies=False).get("/", headers={"Cookie": cookie})
            cookie = response.headers["Set-Cookie"].partition(";")[0]
        return response.text

    return {"visits": together(wander, urls)}


def cachelib(urls):
    from cachelib import RedisCache

    caches = [RedisCache(Redis.from_url(url), key_prefix="cachelib:") for url in urls]
    added = together(lambda cache: cache.add("k", "v"), caches)
    return {"added": sum(added), "distinct counts": len(set(together(lambda cache: cache.inc("hits"), caches, 25)))}


def redis_dict(urls):
    from redis_dict import RedisDict

    dicts = [RedisDict(redis=Redis.from_url(url, decode_responses=True)) for url in urls]
    tokens = {f"token{number}": number for number in range(1, 31)}
    dicts[0].update(tokens)
    size = len(dicts[1])
    return {"size": size, "popped": sum(together(lambda each: sum(bool(each.pop(key, 0)) for key in tokens), dicts))}


async def aiocache(urls):
    from aiocache import Cache
    from aiocache.lock import OptimisticLock, OptimisticLockError, RedLock

    async def add(cache):
        while True:
            with suppress(OptimisticLockError):
                async with OptimisticLock(cache, "aiocache") as lock:
                    return await lock.cas(await cache.get("aiocache") + 1)

    caches = [Cache.from_url(url) for url in urls]
    await caches[0].set("aiocache", 0)
    await gathered(add, caches, 5)
    async with RedLock(caches[0], "job", lease=600):
        held = await caches[1].exists("job-lock")
    return {"total": await caches[2].get("aiocache"), "held": [held, await caches[1].exists("job-lock")]}


async def fastapi_cache2(urls):
    from fastapi_cache import FastAPICache
    from fastapi_cache.backends.redis import RedisBackend
    from fastapi_cache.decorator import cache

    backends, calls = [RedisBackend(asyncio.Redis.from_url(url)) for url in urls], []
    FastAPICache.init(backends[0], prefix="api")

    @cache(namespace="pages", expire=600)
    async def page(number):
        calls.append(number)
        return number

    await gathered(page, range(10), 3)
    await backends[0].set("api:other", b"kept")
    await gathered(lambda backend: backend.clear("api:pages"), backends[1:])
    await gathered(page, range(10))
    return {"calls": len(calls), "other": (await backends[2].get("api:other")).decode()}


def pottery(urls):
    from pottery import (
        BloomFilter,
        HyperLogLog,
        NextID,
        RedisCounter,
        RedisDeque,
        RedisDict,
        RedisList,
        RedisSet,
        Redlock,
    )

    def each(kind, **options):
        return [kind(redis=client, key=kind.__name__, **options) for client in clients]

    def retried(change):
        """The library leaves a lost race to its caller."""
        from redis import WatchError

        def run(container):
            while True:
                with suppress(WatchError):
                    return change(container)

        return run

    clients = [Redis.from_url(url) for url in urls]
    dicts, sets, lists, deques, counters, logs = map(
        each, (RedisDict, RedisSet, RedisList, RedisDeque, RedisCounter, HyperLogLog)
    )
    filters = each(BloomFilter, num_elements=100, false_positives=0.001)
    for group, change in (
        (dicts, lambda it: it.update({str(id(it)): 1})),
        (sets, lambda it: it.add(id(it))),
        (lists, lambda it: it.append(1)),
        (deques, lambda it: it.appendleft(1)),
        (counters, lambda it: it.update("ab")),
        (logs, lambda it: it.update("abc")),
        (filters, lambda it: it.update(range(20))),
    ):
        together(retried(change), group, 3)
    lists[0][3:5] = [7, 8]
    locks = [partial(Redlock, key="pottery", masters={client}, auto_release_time=60) for client in clients]
    ids = together(next, [NextID(key=f"ids{number}", masters={client}) for number, client in enumerate(clients)], 3)
    return {
        "sizes": [len(group[1]) for group in (dicts, sets, lists, deques, logs, filters)],
        "list": [lists[1].pop(4), lists[2][:4]],
        "counter": counters[1]["a"],
        "in the filter": sum(number in filters[2] for number in range(40)),
        "ids": sum(ids),
        "under a lock": count_under(locks, 2),
    }
