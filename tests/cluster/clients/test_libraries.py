"""Libraries that need `SET NX` or a script on one key, unmodified. Each runs in a process of its own, and uses two nodes."""

from __future__ import annotations

import subprocess
import sys

import pytest
from tests.cluster.conftest import PATIENCE_S, Cluster

DJANGO = """
import django
from django.conf import settings

cache = {"BACKEND": "django_redis.cache.RedisCache"}
settings.configure(
    CACHES={name: {**cache, "LOCATION": f"redis://127.0.0.1:{port}"} for name, port in zip(("default", "other"), PORTS)},
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "waffle"],
)
django.setup()
"""
RATELIMIT = """
from django.test import RequestFactory
from django_ratelimit.core import is_ratelimited

limited = []
for name in ("default", "other") * 4:
    settings.RATELIMIT_USE_CACHE = name
    limited.append(is_ratelimited(RequestFactory().get("/"), "login", key="ip", rate="5/365d", increment=True))
assert limited == [False] * 5 + [True] * 3, limited
"""
WAFFLE = """
import waffle
from django.core.management import call_command
from waffle.models import Switch

call_command("migrate", verbosity=0)
switch = Switch.objects.create(name="beta", active=True)
assert waffle.switch_is_active("beta")
Switch.objects.update(active=False)
settings.WAFFLE_CACHE_NAME = "other"
assert waffle.switch_is_active("beta"), "the cache answers, and not the database"
switch.flush()
assert not waffle.switch_is_active("beta")
"""
CACHELIB = """
from cachelib import RedisCache

first, second = (RedisCache(port=port, key_prefix="cachelib:") for port in PORTS)
assert first.add("k", "a") and not second.add("k", "b")
assert second.get("k") == "a"
"""
AIOCACHE = """
import asyncio
import pytest
from aiocache import RedisCache
from aiocache.lock import OptimisticLock, OptimisticLockError, RedLock

async def main():
    first, second = (RedisCache(port=port, namespace="aiocache") for port in PORTS)
    await first.add("k", "a")
    with pytest.raises(ValueError):
        await second.add("k", "b")
    async with RedLock(first, "job", lease=600):
        assert await second.exists("job-lock")
    assert not await second.exists("job-lock")
    async with OptimisticLock(first, "k") as lock:
        await lock.cas("c")
    async with OptimisticLock(first, "k") as lock:
        await second.set("k", "d")
        with pytest.raises(OptimisticLockError):
            await lock.cas("e")
    assert await first.get("k") == "d"

asyncio.run(main())
"""
PROGRAMS = {
    "django-ratelimit": DJANGO + RATELIMIT,
    "django-waffle": DJANGO + WAFFLE,
    "cachelib": CACHELIB,
    "aiocache": AIOCACHE,
}


@pytest.mark.parametrize("library", PROGRAMS)
def test_it_works(library: str, shared: Cluster) -> None:
    program = f"PORTS = {shared.port}, {shared.port + 1}\n{PROGRAMS[library]}"
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=PATIENCE_S, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
