"""The nodes that store a slot, and how their answers count (R2, R10, T4).

`Replicas.votes` is the only function that turns nodes into votes, and `Replicas.outcome` says whether these are enough. Both are
pure: they depend on who has answered, and not on the order or the number of the answers.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import Enum

import msgspec

from ringwise.core.cluster.document import NodeId, PreferenceList
from ringwise.core.consistency import EACH, EVERYWHERE, LOCAL, MAJORITY, needed

Outcome = Enum("Outcome", "WON LOST PENDING")
WON, LOST, PENDING = Outcome


class Replicas(msgspec.Struct, frozen=True, cache_hash=True):
    """The nodes that store a slot, and the rules by which their answers count as votes in a quorum (T1, T4).

    While a slot moves from C to D, one of the two is an owner, and the other is `extra`. Both get every write, and share one
    vote, which counts when both have the write (slot_moves.py). If N changes, a node comes or goes alone; it is then `extra`,
    and has no vote.

    With several data centres, `Topology.in_scope` builds a `Replicas` in which only the owners that a level counts have votes
    (R10).
    """

    owners: PreferenceList  # sorted; R and W are computed from their number
    serving: PreferenceList  # those of them that have all data: they answer reads, and coordinate writes
    extra: NodeId | None = None
    partner: NodeId | None = None  # the owner that shares its vote with `extra`; None: `extra` has no vote
    filling: NodeId | None = None  # a node that still copies the data, and counts for nothing alone
    datacenter: str | None = None  # if all of the above are only the nodes of this data centre
    distant: PreferenceList = ()  # then the nodes in other data centres: they get the writes, and have no vote
    parts: tuple[Replicas, ...] = ()  # the replicas in each data centre, if each needs a majority of its own
    removed: PreferenceList = ()  # owners that are gone, while the survivors of a data centre share their records (T7)
    writers: PreferenceList = ()  # all that get the writes
    _voters: frozenset[NodeId] = frozenset()  # the nodes that have a vote of their own
    special: bool = False  # whether some acknowledgements are no votes of their own
    votes_add_up: bool = True  # whether the vote of a node is the same, whoever else has answered

    def __post_init__(self) -> None:
        writers = self.owners if self.extra is None else (*self.owners, self.extra)
        msgspec.structs.force_setattr(self, "writers", writers + self.distant)
        msgspec.structs.force_setattr(self, "_voters", frozenset(self.serving) - {self.partner})
        special = self.extra is not None or len(self.serving) < len(self.owners) or bool(self.distant or self.parts)
        msgspec.structs.force_setattr(self, "special", special)
        msgspec.structs.force_setattr(self, "votes_add_up", self.partner is None and not self.parts)

    @property
    def scope(self) -> int:
        return EACH if self.parts else EVERYWHERE if self.datacenter is None else LOCAL

    def needed(self, count: int) -> int:
        """Returns how many votes a level's R or W needs among these owners. `count` is a number, or a constant such as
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
        """Returns the sets of replicas that each need their own quorum: one for each data centre if the level asks for that,
        else only this set.
        """
        return self.parts or (self,)

    def votes(self, nodes: Collection[NodeId], reading: bool = False) -> int:
        """Returns how many votes the answers of these nodes are worth.

        The two nodes between which the slot moves have one vote, which counts only if both have answered. With `reading`,
        every node in `nodes` counts as one vote instead, even a fallback node, because each has shown its copy. If each data
        centre needs its own majority, no data centre counts for more than that majority.
        """
        # hot path
        if not self.parts:
            if reading:
                return len(nodes)
            return len(self._voters.intersection(nodes)) + (self.partner in nodes and self.extra in nodes)
        votes = 0
        for part in self.parts:
            votes += min(part.needed(MAJORITY), part.votes(set(filter(part.has_vote, nodes)), reading))
        return votes

    def outcome(self, agreed: Collection[NodeId], waiting: Collection[NodeId] = (), need: int = MAJORITY) -> Outcome:
        """Returns WON if the nodes that have agreed have `need` votes, PENDING if the nodes in `waiting` could still bring
        them, or else LOST.
        """
        if self.is_majority(agreed) if need == MAJORITY else self.votes(agreed) >= need:
            return WON
        return PENDING if waiting and self.outcome({*agreed, *waiting}, (), need) is WON else LOST

    def is_majority(self, nodes: Collection[NodeId]) -> bool:
        """Returns whether the votes of these nodes are a majority of the owners, and of each data centre if each needs its
        own.

        If so many owners were removed that no majority is left, all surviving owners together count as a majority. That is
        safe, because they overlap with every earlier majority that still has a surviving owner (T7).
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
