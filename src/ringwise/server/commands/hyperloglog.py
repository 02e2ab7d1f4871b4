"""HyperLogLogs (V9): about how many different elements were added, also by several clients at the same time."""

from __future__ import annotations

from ringwise.core.data import hyperloglog, versions
from ringwise.core.operations import hyperloglogs
from ringwise.server.errors import CommandError
from ringwise.server.parser import Data, Key
from ringwise.server.run import command
from ringwise.server.view import DONE, View
from ringwise.wire.replies import Value


def _estimate(record: bytes, wall_ms: int) -> bytes:
    return versions.hyperloglog_value(record, wall_ms) or hyperloglog.EMPTY


@command
def pfadd(view: View, key: Key, *elements: Data) -> Value:
    """1 if it may have changed the count, or the key is new."""
    return int(view.apply(key, hyperloglogs.estimate_add, hyperloglog.of_elements(elements)))


@command
def pfcount(view: View, *keys: bytes) -> Value:
    """Of several keys: of their union."""
    return hyperloglog.count(hyperloglog.union(view.each(_estimate, keys)))


@command
def pfmerge(view: View, target: Key, *sources: bytes) -> Value:
    view.send(target, hyperloglogs.estimate_add, hyperloglog.union(view.each(_estimate, [target, *sources])[1:]))
    return DONE


@command
def rw_pfload(view: View, key: Key, dense: bytes) -> Value:
    """As PFMERGE, but the source is given as the string that GET shows."""
    if not hyperloglog.is_redis_dense(dense):
        raise CommandError("ERR the value is no HyperLogLog in the dense encoding of Redis, which GET shows")
    view.send(key, hyperloglogs.estimate_add, hyperloglog.from_redis(dense))
    return DONE
