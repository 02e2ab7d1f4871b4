"""Clients that work at the same time."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor


def together(work, clients, times=1):
    """All results of threads that each call `work` so many times with their client."""
    barrier = threading.Barrier(len(clients))

    def run(client):
        barrier.wait()
        return [work(client) for _ in range(times)]

    with ThreadPoolExecutor(len(clients)) as pool:
        return [each for results in pool.map(run, clients) for each in results]


async def gathered(work, clients, times=1):
    """The same with tasks."""

    async def run(client):
        return [await work(client) for _ in range(times)]

    return [each for results in await asyncio.gather(*map(run, clients)) for each in results]


def count_under(locks, times=5):
    """Each lock is a function that returns a context. An addition is lost if two hold it at once."""
    total = [0]

    def add(lock):
        with lock():
            before = total[0]
            time.sleep(0.002)
            total[0] = before + 1

    together(add, locks, times)
    return total[0]


def django_with(urls, backend):
    """Returns the names of its caches: one for each URL."""
    import django
    from django.conf import settings

    names = ["default", *(f"cache{number}" for number in range(1, len(urls)))]
    settings.configure(
        CACHES={name: {"BACKEND": backend, "LOCATION": url} for name, url in zip(names, urls, strict=True)},
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "waffle"],
    )
    django.setup()
    return names
