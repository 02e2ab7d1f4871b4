"""Rate limiters. Each admits 10 of 60 requests."""

import asyncio
import time
from contextlib import suppress

from racing import django_with, gathered, together
from redis import Redis

STRATEGIES = "fixed-window", "moving-window", "sliding-window-counter"


def django_ratelimit(urls):
    names = django_with(urls, "django_redis.cache.RedisCache")
    from django.conf import settings
    from django.test import RequestFactory
    from django_ratelimit.core import is_ratelimited

    def admits(name):
        settings.RATELIMIT_USE_CACHE = name
        return not is_ratelimited(RequestFactory().get("/"), "login", key="ip", rate="10/365d", increment=True)

    return {"admitted": sum(together(admits, names, 10))}


async def cashews(urls):
    from cashews import Cache, RateLimitError

    caches, total = [Cache() for _ in urls], [0]
    for cache, url in zip(caches, urls, strict=True):
        cache.setup(url, suppress=False)

    async def admit():
        return True

    async def admits(function):
        with suppress(RateLimitError):
            return await function()
        return False

    async def add(cache):
        async with cache.lock("cashews:lock", expire=60):
            before = total[0]
            await asyncio.sleep(0.002)
            total[0] = before + 1

    fixed, sliding = (
        [getattr(cache, kind)(limit=10, period="1h", key=kind)(admit) for cache in caches]
        for kind in ("rate_limit", "slice_rate_limit")
    )
    result = {"rate_limit": sum(await gathered(admits, fixed, 10))}
    # The script counts no hit after the caller's time. So a late caller gets in, on Redis too, unless they take turns.
    result["slice_rate_limit"] = sum([await admits(function) for function in sliding * 10])
    await gathered(lambda cache: cache.incr_bits("cashews:bits", 1, 5, size=8), caches, 5)
    await gathered(add, caches, 3)
    return {**result, "bits": await caches[1].get_bits("cashews:bits", 0, 1, 5, size=8), "under a lock": total[0]}


def pyrate_limiter(urls):
    from pyrate_limiter import Duration, Limiter, Rate, RedisBucket

    began_ms = time.time_ns() // 10**6

    class Bucket(RedisBucket):
        """The script counts no hit after the caller's time. So with a running clock, a late caller gets in, on Redis too."""

        def now(self):
            return began_ms

    limiters = [Limiter(Bucket.init([Rate(10, Duration.HOUR)], Redis.from_url(url), "pyrate")) for url in urls]
    return {"admitted": sum(together(lambda limiter: limiter.try_acquire("ada", blocking=False), limiters, 10))}


def limits(urls):
    from limits import parse, storage, strategies

    result, limit = {}, parse("10/day")
    for name in STRATEGIES:
        limiters = [strategies.STRATEGIES[name](storage.storage_from_string(url)) for url in urls]
        admitted = sum(together(lambda limiter: limiter.hit(limit, type(limiter).__name__), limiters, 10))
        key = type(limiters[0]).__name__
        left = limiters[1].get_window_stats(limit, key).remaining
        limiters[2].clear(limit, key)
        result[name] = admitted, left, limiters[0].test(limit, key)
    return result


def flask_limiter(urls):
    from flask import Flask
    from flask_limiter import Limiter

    def client(url):
        app = Flask(__name__)
        app.limiter = Limiter(
            lambda: "flask", app=app, default_limits=["10/day"], storage_uri=url, strategy="moving-window"
        )
        app.get("/")(lambda: "ok")
        return app.test_client()

    codes = together(lambda each: each.get("/").status_code, [*map(client, urls)], 10)
    return {code: codes.count(code) for code in sorted(set(codes))}


def slowapi(urls):
    from slowapi import Limiter
    from slowapi.errors import RateLimitExceeded
    from starlette.requests import Request

    def admits(endpoint):
        with suppress(RateLimitExceeded):
            return endpoint(request=Request({"type": "http", "path": "/", "method": "GET", "headers": []}))
        return False

    def page(request):
        return request.method == "GET"

    endpoints = [Limiter(lambda: "slowapi", storage_uri=url).limit("10/day")(page) for url in urls]
    return {"admitted": sum(together(admits, endpoints, 10))}


def throttled_py(urls):
    from throttled import RedisStore, Throttled, per_week

    result = {}
    for kind in ("fixed_window", "sliding_window", "token_bucket", "leaking_bucket", "gcra"):
        limiters = [Throttled(using=kind, quota=per_week(10), store=RedisStore(server=url)) for url in urls]
        result[kind] = sum(together(lambda each: not each.limit("ada").limited, limiters, 10))
    return result
