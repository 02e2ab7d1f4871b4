"""Predicts from the racks of the nodes how a change of their number changes the load.

With as many racks as copies, each rack has a copy of every slot. So a new node relieves only its own rack, and the nodes of the
smallest racks, which are the *fullest* ones, decide whether the cluster copes. The planner's shares cover all such cases (T1).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from ringwise.core.cluster.document import Member
from ringwise.core.cluster.placement import fair_shares


@dataclass(frozen=True)
class Layout:
    """The nodes of one data centre, which are taken to be alike."""

    racks: Sequence[str]  # the rack of each node, or "" if it has none; the last node is drained first
    copies: int  # This is the N of the default bucket.

    def fullest(self, among: Sequence[int]) -> list[int]:
        """Returns the indexes, out of `among`, of the nodes that have the greatest share of the slots."""
        shares = _shares(self.racks, self.copies)
        greatest = max(shares[node] for node in among)
        return [node for node in among if shares[node] == greatest]

    def load_with(self, change: int) -> float:
        """Returns the factor by which the load of the fullest nodes would change with `change` more nodes; -1 removes the
        last node. Each new node is assumed to join the smallest rack, where a spread constraint of Kubernetes would place it.
        """
        racks = list(self.racks[: len(self.racks) + change])
        sizes = Counter(self.racks)
        for _ in range(change):
            racks.append(min(sizes, key=sizes.__getitem__))
            sizes[racks[-1]] += 1
        copies = min(self.copies, len(self.racks), len(racks))
        return max(_shares(racks, copies)) / max(_shares(self.racks, copies))

    @property
    def needs_last_node(self) -> bool:
        """Returns whether the last node must stay, because it is alone in its rack, and each other rack has a copy of every
        slot already.
        """
        return self.racks.count(self.racks[-1]) == 1 and 1 < len({*self.racks}) <= self.copies


def _shares(racks: Sequence[str], copies: int) -> list[float]:
    """Returns each node's share of the slots, from 0 to 1."""
    members = [Member("", b"", str(node), 0, 0, 0, rack=rack) for node, rack in enumerate(racks)]
    return [round(share, 12) for share in fair_shares(members, min(copies, len(members)), 1)]
