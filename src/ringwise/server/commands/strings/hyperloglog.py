"""HyperLogLogs (V9): about how many different elements were added, also by several clients at the same time."""

from __future__ import annotations

from ringwise.core.data.merging import reading
from ringwise.core.data.types import hyperloglog
from ringwise.core.operations import hyperloglogs
from ringwise.server.errors import CommandError
from ringwise.server.execute.parser import Data, Key
from ringwise.server.execute.shapes import plan, read, step
from ringwise.server.execute.view import DONE, View
from ringwise.wire.replies import Value


def _estimate(record: bytes, wall_ms: int) -> bytes:
    return reading.hyperloglog_value(record, wall_ms) or hyperloglog.EMPTY


@step
def pfadd(view: View, key: Key, *elements: Data) -> Value:
    return int(view.apply(key, hyperloglogs.estimate_add, hyperloglog.of_elements(elements)))


@read(outlines=True)
def pfcount(view: View, *keys: bytes) -> Value:
    return hyperloglog.count(hyperloglog.union(view.each(_estimate, keys)))


@plan(stores=True)
def pfmerge(view: View, target: Key, *sources: bytes) -> Value:
    view.fetch_outlines([target, *sources])
    view.send(target, hyperloglogs.estimate_add, hyperloglog.union(view.each(_estimate, [target, *sources])[1:]))
    return DONE


@plan
def rw_pfload(view: View, key: Key, dense: bytes) -> Value:
    """Merges a string in the dense encoding of Redis, as GET shows it, into a key."""
    if not hyperloglog.is_redis_dense(dense):
        raise CommandError("ERR the value is no HyperLogLog in the dense encoding of Redis, which GET shows")
    view.send(key, hyperloglogs.estimate_add, hyperloglog.from_redis(dense))
    return DONE
