"""Decides when a cluster gets more nodes, or fewer. The policy has no clock and no sockets.

The *load* is the mean use of the fullest nodes (layout.py), as a share of a node's capacity. Without racks, these are all nodes.
The scarcest of three resources counts. It is a mean, because another node does not help a single busy node.

Hysteresis: the cluster grows above `GROW_ABOVE`, and shrinks only if the load would stay below `SHRINK_BELOW` afterwards. So
under a steady load no change is taken back.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import NamedTuple

from ringwise.admin.autoscaling.layout import Layout

GROW_ABOVE = 0.8
GROW_TO = 0.65  # the load that new nodes are to bring about
SHRINK_BELOW = 0.5


class Resources(NamedTuple):
    """What one node uses, or its capacity."""

    requests_per_s: float
    cores: float
    disk_bytes: float


RESOURCE_NAMES = ("requests", "processor time", "disk space")


@dataclass(frozen=True)
class Limits:
    """The options of `ringwise autoscale`."""

    nodes_min: int
    nodes_max: int
    capacity: Resources
    grow_after_s: float
    shrink_after_s: float
    cool_down_s: float


class Decision(NamedTuple):
    """What the policy has decided, and why. `change` is the number of nodes to add; -1 drains one, and 0 changes nothing."""

    change: int
    reason: str
    load: str = ""  # the load in words, kept apart from the reason because it differs in each round


class Policy:
    """Decides on the number of nodes, by the load and by how long it has been high or low. Times are monotonic seconds."""

    def __init__(self, limits: Limits, now_s: float) -> None:
        self._limits = limits
        self.start_cool_down(now_s)  # an earlier autoscaler may have changed the cluster a moment ago

    def start_cool_down(self, now_s: float) -> None:
        """Starts a period in which no change is decided. Call it while the cluster changes, because copying data is load."""
        self._cool_until_s = now_s + self._limits.cool_down_s
        self._direction = 0
        self._since_s = now_s

    def decide(
        self, now_s: float, layout: Layout, usage: Mapping[int, Resources], copies: int, down: Sequence[str]
    ) -> Decision:
        """Returns how many nodes to add or drain now, and why. No change of the members may be under way.

        `usage` has the load of the nodes that could be measured, by their indexes in the `layout`. `copies` is the largest N of
        any bucket. No node is drained while `down` names a member.
        """
        limits = self._limits
        if not usage:
            self._direction = 0
            return Decision(0, "the load is not measured yet")
        nodes = len(layout.racks)
        shares = {
            node: [used / most for used, most in zip(usage[node], limits.capacity, strict=True)] for node in usage
        }
        fullest = [shares[node] for node in layout.fullest([*usage])]
        load, resource = max(zip(map(fmean, zip(*fullest, strict=True)), RESOURCE_NAMES, strict=True))
        change, reason = self._wanted(layout, load, max(map(max, shares.values())), copies)
        if change < 0 and layout.needs_last_node:
            change = 0
            reason = f"{reason}, but the last node is the only one in its rack"
        elif change < 0 and down:
            change = 0
            reason = f"no node is drained while a member is down ({', '.join(down)})"
        elif change < 0 and len(usage) < nodes:
            change = 0
            reason = "the load of some nodes is not measured yet"
        change, reason = self._delayed(now_s, change, reason)
        who = f"{nodes} nodes" if len(fullest) == len(usage) else f"the fullest {len(fullest)} of {nodes} nodes"
        return Decision(change, reason, f"{who} use {load:.0%} of their capacity for {resource}")

    def _wanted(self, layout: Layout, load: float, busiest: float, copies: int) -> tuple[int, str]:
        """Returns the change in the number of nodes that the load and the limits call for, before any delay, and the reason.
        `busiest` is the greatest share of its capacity that any single node uses.
        """
        nodes = len(layout.racks)
        least = self._limits.nodes_min
        most = self._limits.nodes_max
        if nodes < least:
            return least - nodes, f"--min is {least}"
        if nodes > max(most, copies):
            return -1, f"--max is {most}"
        if load > GROW_ABOVE:
            if nodes >= most:
                return 0, f"the load is high, but --max is {most}"
            # If none of these numbers of new nodes is enough, the result is the next greater number.
            allowed = range(min(most - nodes, nodes))
            more = bisect_left(allowed, True, key=lambda more: load * layout.load_with(more) <= GROW_TO)
            return more, f"the load is above {GROW_ABOVE:.0%}"
        if busiest > GROW_ABOVE:
            return 0, "only some nodes are busy: spread the clients, or see 'ringwise hot'"
        if nodes == 1 or load * layout.load_with(-1) >= SHRINK_BELOW:
            return 0, "the cluster has the right size"
        if nodes <= least:
            return 0, f"the load is low, but --min is {least}"
        if nodes <= copies:
            return 0, f"the load is low, but keys have {copies} copies"
        return -1, f"the load would be below {SHRINK_BELOW:.0%} with one node less"

    def _delayed(self, now_s: float, change: int, reason: str) -> tuple[int, str]:
        """Returns `change` and `reason` if the change has been wanted for long enough and the cool-down is over, and then
        starts a new cool-down. Otherwise it returns 0, with a reason that says what the change waits for.
        """
        limits = self._limits
        direction = min(change, 1)
        if direction != self._direction:
            self._direction = direction
            self._since_s = now_s
        if not change:
            return 0, reason
        if now_s < self._cool_until_s:
            return 0, f"{reason}, but the cool-down of {limits.cool_down_s:g} s is not over"
        needed_s = limits.grow_after_s if change > 0 else limits.shrink_after_s
        if now_s - self._since_s < needed_s:
            return 0, f"{reason}, but this has not lasted {needed_s:g} s yet"
        self.start_cool_down(now_s)
        return change, reason
