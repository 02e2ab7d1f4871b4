"""RW.HOT [count]: the keys that the clients of this node use most."""

from __future__ import annotations

from typing import Annotated

from ringwise.server.execute.arguments import NOT_AN_INTEGER
from ringwise.server.execute.call import Call
from ringwise.server.execute.parser import integer
from ringwise.server.execute.planned import planned
from ringwise.wire.replies import Double, Value

SHOWN = 10


@planned
def rw_hot(call: Call, count: Annotated[int, integer(NOT_AN_INTEGER, 1)] = SHOWN, *_others: bytes) -> Value:
    most_used = call.client.clients.hot_keys.most_used(count, call.node.now.wall_ms, call.client.login.rights.buckets)
    return [
        {
            "bucket": hot.use.bucket,
            "key": hot.use.key,
            "kind": hot.use.kind,
            "per_second": Double(round(hot.per_second, 1)),
            "share": Double(round(hot.share, 4)),
        }
        for hot in most_used
    ]
