"""RW.HOT [count]: the keys that the clients of this node use most."""

from __future__ import annotations

from ringwise.server.execute.arguments import integer_of
from ringwise.server.execute.call import Call
from ringwise.wire.replies import Double, Value

SHOWN = 10


def rw_hot(call: Call) -> None:
    count = integer_of(call.arguments[1], least=1) if len(call.arguments) > 1 else SHOWN
    most_used = call.client.clients.hot_keys.most_used(count, call.node.now.wall_ms)
    rows: list[Value] = [
        {
            "bucket": hot.use.bucket,
            "key": hot.use.key,
            "kind": hot.use.kind,
            "per_second": Double(round(hot.per_second, 1)),
            "share": Double(round(hot.share, 4)),
        }
        for hot in most_used
    ]
    call.answer(rows)
