"""redis-py, as the checks use it: it repeats no command, so that every error is seen."""

from collections.abc import Sequence
from functools import cache
from typing import Any

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from harness import login, tls

PIPELINE = 500

# Each new client would read the version of redis-py from the disk. That doubles the cost of a test that polls a node.
redis.utils.get_lib_version = cache(redis.utils.get_lib_version)


def client_of(port: int, timeout_s: float = 30.0, **options: Any) -> redis.Redis:
    """It speaks RESP3 and returns text, unless the `options` of `redis.Redis` say otherwise."""
    defaults = {"host": "127.0.0.1", "protocol": 3, "decode_responses": True, "retry": Retry(NoBackoff(), 0)}
    defaults["password"] = login.password()
    return redis.Redis(port=port, socket_timeout=timeout_s, **defaults | tls.redis_options() | options)


def call(port: int, *words: str, **options: Any) -> Any:
    """One command on a connection of its own. Raises RedisError."""
    with client_of(port, **options) as client:
        return client.execute_command(*words)


def info_if_up(port: int) -> dict[str, Any]:
    """The fields of INFO; none if the node does not answer."""
    try:
        return call(port, "INFO", "ringwise")
    except redis.RedisError:
        return {}


def total(ports: Sequence[int], *names: str) -> int:
    """The sum of these fields of INFO on these nodes."""
    return sum(call(port, "INFO", "ringwise")[name] for port in ports for name in names)


def for_each_key(client: redis.Redis, command: Sequence[str], keys: Sequence[str], *arguments: str) -> list[Any]:
    """The replies to a command for each key, in pipelines. Raises RedisError."""
    replies: list[Any] = []
    for start in range(0, len(keys), PIPELINE):
        pipeline = client.pipeline(transaction=False)
        for key in keys[start : start + PIPELINE]:
            pipeline.execute_command(*command, key, *arguments)
        replies += pipeline.execute()
    return replies


def differing(client: redis.Redis, keys: Sequence[str]) -> list[str]:
    """The keys of which an owner does not answer, or has not seen all that another has. This repairs nothing."""
    explained = zip(keys, for_each_key(client, ["RW.EXPLAIN"], keys), strict=True)
    return [key for key, reply in explained if any(owner["compared"] != "current" for owner in reply["owners"])]
