"""The nodes that store a slot, and whether those that have answered are enough (Dynamo, 4.5; R2).

Each owner has one vote. A read needs R votes, a write W, and by default both are a majority of the N owners. Two rarer cases
change how answers count, and have their sections at the end:

- While a slot moves from one node to another, both get every write. One is an owner, and the other is `extra`. They are
  *partners*: they share one vote, which counts when both have the write (T4, slot_moves.py). If N changes, a node comes or goes
  without a partner. That node is `extra`, and has no vote.
- A level may count only the owners in one data centre, or need a majority in each (R10). `Topology.in_scope` makes the
  `Replicas` for such a level.

`Replicas.votes` is the only way from nodes to votes, and `Replicas.outcome` says whether these are enough. Both are pure: they
depend on who has answered, and not on the order or the number of the answers.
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
    """The nodes that store a slot, with the rules by which their answers count."""

    owners: PreferenceList  # sorted; R and W are computed from their number
    serving: PreferenceList  # those of them that have all data: they answer reads, and coordinate writes

    # While the slot moves:
    extra: NodeId | None = None
    partner: NodeId | None = None  # the owner that shares its vote with `extra`; None: `extra` has no vote
    filling: NodeId | None = None  # a node that still copies the data, and counts for nothing alone

    # With several data centres:
    datacenter: str | None = None  # if all of the above are only the nodes of this data centre
    distant: PreferenceList = ()  # then the nodes in other data centres: they get the writes, and have no vote
    parts: tuple[Replicas, ...] = ()  # the replicas in each data centre, if each needs a majority of its own
    near: Replicas | None = None  # the replicas in this data centre, if a quorum must meet each of their majorities
    removed: PreferenceList = ()  # owners that are gone, while the survivors of a data centre share their records (T7)

    # `__post_init__` derives these:
    writers: PreferenceList = ()  # all that get the writes
    _voters: frozenset[NodeId] = frozenset()  # the nodes that have a vote of their own
    by_datacenter: bool = False  # whether it has `parts` or `near`, so that one owner cannot stand in for any other
    special: bool = False  # whether some acknowledgements are no votes of their own
    votes_add_up: bool = True  # whether the vote of a node is the same, whoever else has answered

    def needed(self, count: int) -> int:
        """Returns how many votes a read or write needs if its R or W is `count`: a number, or a constant such as MAJORITY."""
        if self.parts:
            return self._needed_in_all_datacenters()
        return needed(count, len(self.owners))

    def votes(self, nodes: Collection[NodeId], reading: bool = False) -> int:
        """Returns how many votes the answers of `nodes` are worth.

        With `reading`, each answer is one vote, even that of a fallback node, because each node has shown its copy.
        """
        # hot path
        if self.by_datacenter:
            return self._votes_by_datacenter(nodes, reading)
        if reading:
            return len(nodes)
        if self.partner is not None:
            return self._votes_with_partners(nodes)
        return len(self._voters.intersection(nodes))

    def outcome(self, agreed: Collection[NodeId], waiting: Collection[NodeId] = (), need: int = MAJORITY) -> Outcome:
        """Returns WON if the nodes that have `agreed` have `need` votes, PENDING if they can still get enough with the nodes
        that are `waiting`, and otherwise LOST.
        """
        if self.is_majority(agreed) if need == MAJORITY else self.votes(agreed) >= need:
            return WON
        return PENDING if waiting and self.outcome({*agreed, *waiting}, (), need) is WON else LOST

    def is_majority(self, nodes: Collection[NodeId]) -> bool:
        """Returns whether `nodes` have the votes of a majority of the owners.

        If an operator has removed so many owners that no majority is left, all the others together count as one. That is safe,
        because they overlap with every earlier majority of which any owner remains (T7).
        """
        if self.parts:
            return self._is_majority_in_each_datacenter(nodes)
        votes = self.votes(nodes)
        return votes > len(self.owners) // 2 or votes == len(self.owners) - len(self.removed)

    def __post_init__(self) -> None:
        writers = self.owners if self.extra is None else (*self.owners, self.extra)
        msgspec.structs.force_setattr(self, "writers", writers + self.distant)
        msgspec.structs.force_setattr(self, "_voters", frozenset(self.serving) - {self.partner})
        by_datacenter = bool(self.parts or self.near)
        msgspec.structs.force_setattr(self, "by_datacenter", by_datacenter)
        special = self.extra is not None or len(self.serving) < len(self.owners) or bool(self.distant) or by_datacenter
        msgspec.structs.force_setattr(self, "special", special)
        msgspec.structs.force_setattr(self, "votes_add_up", self.partner is None and not by_datacenter)

    # -- slots that move

    @property
    def moves(self) -> bool:
        return self.extra is not None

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

    def has_vote(self, node: NodeId) -> bool:
        """Returns whether the node's acknowledgement counts, alone or together with that of its partner."""
        return self.partner is not None if node == self.extra else node in self.serving or node == self.partner

    def _votes_with_partners(self, nodes: Collection[NodeId]) -> int:
        return len(self._voters.intersection(nodes)) + (self.partner in nodes and self.extra in nodes)

    # -- data centres

    @property
    def scope(self) -> int:
        if self.near:
            return NEAR
        return EACH if self.parts else EVERYWHERE if self.datacenter is None else LOCAL

    @property
    def groups(self) -> tuple[Replicas, ...]:
        """Returns the sets of replicas in each of which a quorum is needed: one set for each data centre if the level asks
        for that, and otherwise only this object.
        """
        return self.parts or (self,)

    def may_be_needed(self, node: NodeId) -> bool:
        """Returns whether the node's answer can affect `is_majority`."""
        return self.has_vote(node) or (node == self.extra and bool(self.parts))

    def _needed_in_all_datacenters(self) -> int:
        return sum(part.needed(MAJORITY) for part in self.parts)

    def _votes_by_datacenter(self, nodes: Collection[NodeId], reading: bool) -> int:
        """Returns the votes of `nodes` for a level that needs answers from particular data centres. The count is capped, so
        that extra answers from one data centre cannot make up for missing answers from another.
        """
        if (near := self.near) is not None:
            votes = len(nodes) if reading else self._votes_with_partners(nodes)
            to_meet_each_majority = len(near.owners) - near.needed(MAJORITY) + 1
            lacking = to_meet_each_majority - near.votes(set(filter(near.has_vote, nodes)), reading)
            return min(votes, self.needed(MAJORITY) - lacking) if lacking > 0 else votes
        votes = 0
        for part in self.parts:
            votes += min(part.needed(MAJORITY), part.votes(set(filter(part.has_vote, nodes)), reading))
        return votes

    def _is_majority_in_each_datacenter(self, nodes: Collection[NodeId]) -> bool:
        # The first owner of a data centre is in no part while it copies, but it is about to be a majority there.
        if self.moves and self.extra not in nodes and not any(part.moves for part in self.parts):
            return False
        return all(part.is_majority(nodes) for part in (*self.parts, msgspec.structs.replace(self, parts=())))
