"""The first live owner of a slot: the first node of its preference list that is up, as one node sees it.

There is no primary. But clients in cluster mode want one node for each slot, and add up what these nodes say to DBSIZE, KEYS and
SCAN. So a node must answer for exactly the slots that it announces as its own (CLUSTER SLOTS). Both come from here.

While two nodes disagree about which members are up, a slot may be answered for twice, or by no node.
"""

from __future__ import annotations

from collections.abc import Callable

from ringwise.core.cluster.document import NodeId

IsUp = Callable[[NodeId], bool]


def live_first(owners: tuple[NodeId, ...], me: NodeId, is_up: IsUp) -> tuple[NodeId, ...]:
    """The owners in order of preference, but those that are up first. `me`, the node that asks, is up."""
    return tuple(sorted(owners, key=lambda owner: owner != me and not is_up(owner)))  # sorting is stable


def is_first(owners: tuple[NodeId, ...], me: NodeId, is_up: IsUp) -> bool:
    """Whether `me` is the first live one of these owners. HOT"""
    for owner in owners:
        if owner == me or is_up(owner):
            return owner == me
    return False
