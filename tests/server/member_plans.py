"""Plans and advances the moves of a fake node's topology."""

from __future__ import annotations

from typing import Any

from tests.server.fake import FakeNode

from ringwise.core.cluster.placement import plan
from ringwise.core.cluster.slot_moves import plan_moves


def advance(node: FakeNode, *changes: Any) -> None:
    for change in changes:
        node.topology_requests.change_buckets(change, lambda _: None)


def plan_all(document: Any) -> Any:
    members = [member for member in document.members if member.weight]
    return plan_moves(document, plan(members, document.replicas, document.owners()))
