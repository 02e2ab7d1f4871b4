"""The first live owner of a slot: the first node of its preference list that is up, as one node sees it.

It proposes the states of linearizable keys (R7). While two nodes disagree about which members are up, a slot may
have two, or none.
"""

from __future__ import annotations

from collections.abc import Callable

from ringwise.core.cluster.document import NodeId

IsUp = Callable[[NodeId], bool]


def is_first(owners: tuple[NodeId, ...], me: NodeId, is_up: IsUp) -> bool:
    """Returns whether `me` is the first of these owners that is up. `me` always counts as up."""
    # hot path
    for owner in owners:
        if owner == me or is_up(owner):
            return owner == me
    return False
