"""Where conditions are agreed, a script that writes needs a majority of all owners, at any level (R11).

A script may be a lock, a compare-and-set or a ticket, and its commands do not tell. That it writes is known only when it has
run. So each one that may write asks for a majority. Without one, it runs again at the level of its client, and is refused if it
writes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from ringwise.core.consistency import QUORUM, STRONG, Level, covering
from ringwise.core.errors import Failure, QuorumNotReached
from ringwise.server.execute.view import Plan
from ringwise.server.node_interface import Node

T = TypeVar("T")


def level_to_write(node: Node, key: bytes, level: Level) -> Level:
    """For a script on the group of this key, whose client asks for `level`. HOT"""
    if node.bucket.rules.conditions == "ordered" or level.linearizable:
        return level
    if level is QUORUM:
        return STRONG
    topology = node.topology
    raised = covering((level, STRONG), len(topology.owners[node.bucket.slot_of(key)]), topology.spans_datacenters)
    return level if raised.code == level.code else raised


def run_scripts(node: Node, key: bytes, level: Level, run: Callable[..., Plan[T]]) -> Plan[T]:
    """For a step with a script that may write. `run` takes the `level`, and `scripts_may_write`."""
    raised = level_to_write(node, key, level)
    try:
        return (yield from run(level=raised))
    except Failure as failure:
        if raised is level or failure.code != QuorumNotReached.code:
            raise
    return (yield from run(level=level, scripts_may_write=False))
