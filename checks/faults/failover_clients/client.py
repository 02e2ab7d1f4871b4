"""redis-py and django-redis for checks/faults/failover.py, which describes the lines: client.py KIND TIMEOUT_MS PORT..."""

import sys
import time
from collections.abc import Callable
from itertools import count
from typing import Any

import redis
from django.conf import settings
from django.core.cache import caches

Write = Callable[[int], object]


def with_sentinel(timeout_s: float, addresses: list[tuple[str, int]]) -> tuple[Any, Write]:
    sentinel: Any = redis.Sentinel
    client = sentinel(addresses, socket_timeout=timeout_s, socket_connect_timeout=timeout_s).master_for("ringwise")
    return client, lambda number: client.set(f":1:{number}", number)


def with_one_address(timeout_s: float, addresses: list[tuple[str, int]]) -> tuple[Any, Write]:
    client = redis.Redis(*addresses[0], socket_timeout=timeout_s, socket_connect_timeout=timeout_s)
    return client, lambda number: client.set(f":1:{number}", number)


def with_django(timeout_s: float, addresses: list[tuple[str, int]]) -> tuple[Any, Write]:
    """It reads on connections of their own, to a replica. So each write is followed by a read."""
    options = {
        "CLIENT_CLASS": "django_redis.client.SentinelClient",
        "CONNECTION_FACTORY": "django_redis.pool.SentinelConnectionFactory",
        "SENTINELS": addresses,
        "SOCKET_TIMEOUT": timeout_s,
        "SOCKET_CONNECT_TIMEOUT": timeout_s,
    }
    backend = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": "redis://ringwise/0", "OPTIONS": options}
    settings.configure(CACHES={"default": backend})
    cache: Any = caches["default"]
    return cache.client.get_client(), lambda number: (cache.set(number, number, timeout=None), cache.get(number))


def main() -> None:
    kind, timeout_ms, *ports = sys.argv[1:]
    connect = {"redis-py": with_sentinel, "django-redis": with_django, "haproxy": with_one_address}[kind]
    client, write = connect(int(timeout_ms) / 1000, [("127.0.0.1", int(port)) for port in ports])
    print("node", client.info("server")["process_id"], flush=True)
    for number in count():
        try:
            write(number)
            print("ack", number, time.time(), flush=True)
        except redis.RedisError as error:
            print("error", repr(error), flush=True)
        time.sleep(0.01)


if __name__ == "__main__":
    main()
