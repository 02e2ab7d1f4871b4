"""The nodes that store a slot, and how their answers count (R2, R10, T4).

`Replicas.votes` is the only function that turns nodes into votes, and `Replicas.outcome` says whether these are enough. Both are
pure: they depend on who has answered, and not on the order or the number of the answers.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum

import msgspec

from ringwise.core.cluster.document import NodeId, PreferenceList
from ringwise.core.consistency import EACH, EVERYWHERE, LOCAL, MAJORITY, NEAR, needed

Outcome = Enum("Outcome", "WON LOST PENDING")
WON, LOST, PENDING = Outcome


class Replicas(msgspec.Struct, frozen=True, cache_hash=True):
    """The nodes that store a slot, and the rules by which their answers count as votes in a quorum (T1, T4).

    Normally, each owner of the slot has one vote. While the slot moves from one node to another, one of the two nodes is an
    owner, and the other is `extra`. Both get every write. They are *partners*: they share one vote, which counts when both
    have the write (slot_moves.py). If the replication factor N changes, a node comes or goes without a partner. That node is
    `extra`, and has no vote.

    A consistency level may count only the owners in one data centre, or demand a majority in each data centre.
    `Topology.in_scope` builds a `Replicas` for such a level (R10).
    """

    owners: PreferenceList  # sorted; R and W are computed from their number
    serving: PreferenceList  # those of them that have all data: they answer reads, and coordinate writes
    extra: NodeId | None = None
    partner: NodeId | None = None  # the owner that shares its vote with `extra`; None: `extra` has no vote
    filling: NodeId | None = None  # a node that still copies the data, and counts for nothing alone
    datacenter: str | None = None  # if all of the above are only the nodes of this data centre
    distant: PreferenceList = ()  # then the nodes in other data centres: they get the writes, and have no vote
    parts: tuple[Replicas, ...] = ()  # the replicas in each data centre, if each needs a majority of its own
    near: Replicas | None = None  # the replicas in this data centre, if a quorum must meet each of their majorities
    removed: PreferenceList = ()  # owners that are gone, while the survivors of a data centre share their records (T7)
    writers: PreferenceList = ()  # all that get the writes
    _voters: frozenset[NodeId] = frozenset()  # the nodes that have a vote of their own
    by_datacenter: bool = False  # whether it has `parts` or `near`, so that one owner cannot stand in for any other
    special: bool = False  # whether some acknowledgements are no votes of their own
    votes_add_up: bool = True  # whether the vote of a node is the same, whoever else has answered

    def __post_init__(self) -> None:
        writers = self.owners if self.extra is None else (*self.owners, self.extra)
        msgspec.structs.force_setattr(self, "writers", writers + self.distant)
        msgspec.structs.force_setattr(self, "_voters", frozenset(self.serving) - {self.partner})
        by_datacenter = bool(self.parts or self.near)
        msgspec.structs.force_setattr(self, "by_datacenter", by_datacenter)
        special = self.extra is not None or len(self.serving) < len(self.owners) or bool(self.distant) or by_datacenter
        msgspec.structs.force_setattr(self, "special", special)
        msgspec.structs.force_setattr(self, "votes_add_up", self.partner is None and not by_datacenter)

    @property
    def scope(self) -> int:
        if self.near:
            return NEAR
        return EACH if self.parts else EVERYWHERE if self.datacenter is None else LOCAL

    def needed(self, count: int) -> int:
        """Returns how many votes a read or write needs if its R or W is `count`, which is a number or a constant such as
        MAJORITY.

        If each data centre needs a majority of its own, the result is the sum of those majorities.
        """
        if self.parts:
            return sum(part.needed(MAJORITY) for part in self.parts)
        return needed(count, len(self.owners))

    @property
    def arriving(self) -> NodeId | None:
        """Returns the node to which the slot is moving, or None."""
        return self.extra if self.extra == self.filling else self.partner

    @property
    def leaving(self) -> NodeId | None:
        """Returns the node from which the slot is moving, or None."""
        return self.partner if self.extra == self.filling else self.extra

    @property
    def gives_up(self) -> bool:
        """Returns whether an owner is leaving the slot without a successor, because N is being lowered."""
        return self.extra is not None and self.arriving is None

    @property
    def moves(self) -> bool:
        """Returns whether the slot is moving, so that a node which is no owner gets the writes, too."""
        return self.extra is not None

    @property
    def groups(self) -> tuple[Replicas, ...]:
        """Returns the groups of replicas that must each reach a quorum.

        If the consistency level demands a majority in each data centre, each data centre is a group. Otherwise the result is
        `(self,)`.
        """
        return self.parts or (self,)

    def votes(self, nodes: Collection[NodeId], reading: bool = False) -> int:
        """Returns how many votes the answers of `nodes` are worth.

        The two partners of a move have one vote, which counts only if both have answered. `reading` says that the answers are
        to a read. Each answer is then one vote, even from a node that stands in for an owner, because each node has shown its
        copy.

        If each data centre needs its own majority, only owners and their partners count. A data centre then adds no more
        votes than its majority. With `near`, distant nodes cannot make up for the votes that this data centre lacks.
        """
        # hot path
        if not self.parts:
            if reading:
                votes = len(nodes)
            else:
                votes = len(self._voters.intersection(nodes)) + (self.partner in nodes and self.extra in nodes)
            if (near := self.near) is None:
                return votes
            to_meet_each_majority = len(near.owners) - near.needed(MAJORITY) + 1
            lacking = to_meet_each_majority - near.votes(set(filter(near.has_vote, nodes)), reading)
            return min(votes, self.needed(MAJORITY) - lacking) if lacking > 0 else votes
        votes = 0
        for part in self.parts:
            votes += min(part.needed(MAJORITY), part.votes(set(filter(part.has_vote, nodes)), reading))
        return votes

    def outcome(self, agreed: Collection[NodeId], waiting: Collection[NodeId] = (), need: int = MAJORITY) -> Outcome:
        """Returns whether a quorum of `need` votes is reached (WON), can still be reached (PENDING), or cannot be reached
        (LOST).

        `agreed` are the nodes that have said yes. `waiting` are the nodes that have not answered yet.
        """
        if self.is_majority(agreed) if need == MAJORITY else self.votes(agreed) >= need:
            return WON
        return PENDING if waiting and self.outcome({*agreed, *waiting}, (), need) is WON else LOST

    def is_majority(self, nodes: Collection[NodeId]) -> bool:
        """Returns whether `nodes` have the votes of a majority of the slot's owners.

        If each data centre needs its own majority, `nodes` must have those majorities too.

        An operator may have removed so many owners that no majority is left. All remaining owners together then count as a
        majority. That is safe, because they overlap with every earlier majority of which any owner remains (T7).
        """
        if self.parts:
            # The first owner of a data centre is in no part while it copies, but it is about to be a majority there.
            if self.moves and self.extra not in nodes and not any(part.moves for part in self.parts):
                return False
            return all(part.is_majority(nodes) for part in (*self.parts, msgspec.structs.replace(self, parts=())))
        votes = self.votes(nodes)
        return votes > len(self.owners) // 2 or votes == len(self.owners) - len(self.removed)

    def may_be_needed(self, node: NodeId) -> bool:
        """Returns whether the node's answer can affect `is_majority`.

        That holds for a node with a vote, and for the extra node of a move if each data centre needs its own majority.
        """
        return self.has_vote(node) or (node == self.extra and bool(self.parts))

    def has_vote(self, node: NodeId) -> bool:
        """Returns whether the node's acknowledgement counts in a quorum, alone or together with that of its partner in a move."""
        return self.partner is not None if node == self.extra else node in self.serving or node == self.partner
