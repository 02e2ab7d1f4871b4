"""HyperLogLogs (V9): about how many different elements were added, also by several clients at the same time.

This node hashes the elements; the owners get a HyperLogLog of them.
"""

from __future__ import annotations

from ringwise.core.data import hyperloglog, versions
from ringwise.core.data.hyperloglog import ESTIMATE
from ringwise.server.arguments import check_key, check_value
from ringwise.server.call import Call
from ringwise.server.errors import CommandError
from ringwise.server.gather import Gather, answer_ok, read_all_as, update, update_next


def _estimate(record: bytes, wall_ms: int) -> bytes:
    return versions.hyperloglog_value(record, wall_ms) or hyperloglog.EMPTY


def pfadd(call: Call) -> None:
    """1 if it may have changed the count, or the key is new."""
    elements = call.arguments[2:]
    for element in elements:
        check_value(call, element)
    added = hyperloglog.of_elements(elements)

    def answer(gather: Gather) -> None:
        record, wall_ms = gather.records[0], call.node.now.wall_ms
        live = versions.visible_version(record, wall_ms)
        is_new = live is None or live.content_type != ESTIMATE
        call.answer(int(is_new or not hyperloglog.covers(_estimate(record, wall_ms), added)))

    update(call, call.arguments[1], "estimate_add", (added,), answer)


def pfcount(call: Call) -> None:
    """Of several keys: of their union."""

    def answer(estimates: list[bytes]) -> None:
        call.answer(hyperloglog.count(hyperloglog.union(estimates)))

    read_all_as(call, _estimate, call.arguments[1:], answer)


def pfmerge(call: Call) -> None:
    """PFMERGE destination [source …]: adds the sources to the destination."""
    target = call.arguments[1]
    check_key(call, target)

    def write(estimates: list[bytes]) -> None:
        update_next(call, target, "estimate_add", (hyperloglog.union(estimates[1:]),), answer_ok)

    call.begin_update(list(dict.fromkeys(call.arguments[1:])))
    read_all_as(call, _estimate, call.arguments[1:], write)


def rw_pfload(call: Call) -> None:
    """RW.PFLOAD key value: as PFMERGE, but the source is given as the string that GET shows."""
    _, key, dense = call.arguments
    if not hyperloglog.is_redis_dense(dense):
        raise CommandError("ERR the value is no HyperLogLog in the dense encoding of Redis, which GET shows")
    update(call, key, "estimate_add", (hyperloglog.from_redis(dense),), answer_ok)
