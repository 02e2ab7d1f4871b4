"""TIME. It comes from the hybrid logical clock, so it grows from each step of a key to the next, on whichever nodes (R11)."""

from __future__ import annotations

from ringwise.server.execute.call import Call
from ringwise.server.node_interface import Node
from ringwise.wire.replies import Value


def time_of(node: Node) -> Value:
    """Returns the seconds and microseconds of the clock. No two calls on a node return the same time."""
    return [b"%d" % part for part in divmod(node.clock.next_us(node.now.wall_ms), 1_000_000)]


def time_(call: Call) -> None:
    call.answer(time_of(call.node))
