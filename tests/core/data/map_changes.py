"""Changes of hashes and sorted sets on one replica."""

from __future__ import annotations

from tests.core.changes import (
    Change,
)
from tests.core.data.replicas import NOW_MS, Replica
from tests.core.forms import both_forms as both_forms

MEGABYTE = 1 << 20


def change(node: Replica, what: Change, wall_ms: int = NOW_MS) -> None:
    node.state = what.apply(node.dots, node.state, node.next_stamp(), wall_ms)
