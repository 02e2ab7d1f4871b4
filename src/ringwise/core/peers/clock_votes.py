"""The clocks of the members' machines, and what a vote among them says of this machine's clock (V7).

A clock is measured by a question and its answer, so the measurement is exact only to half of their round trip. A clock votes
against this one only if it differs even after that error is taken off. So no delay makes a right clock wrong.

The processes of a machine share its clock, so a machine has one vote. Fewer than three machines have no majority, and then each
member has a vote.
"""

from __future__ import annotations

from collections import defaultdict
from statistics import median_low
from typing import NamedTuple

from ringwise.core.cluster.machines import Machine, machine_of
from ringwise.core.cluster.topology import Topology
from ringwise.core.peers.messages import NodeId
from ringwise.core.peers.requests import Peers

STEP_MS = 50.0  # a clock that differs from the last comparison by more was set
DRIFT_MS = 2.0  # Between two measurements, clocks drift apart by less. This also covers the rounding to milliseconds.


class Reading(NamedTuple):
    """A measurement of a member's clock."""

    offset_ms: float  # its wall time minus this node's monotonic clock
    error_ms: float  # at most, in either direction
    node: NodeId

    def gap_ms(self, other: Reading) -> float:
        """Returns by how much the two clocks differ at least. The result is negative if they may be equal."""
        return abs(self.offset_ms - other.offset_ms) - self.error_ms - other.error_ms


class Vote(NamedTuple):
    """How the clocks of the voters differ from this machine's. A voter that was never measured is in no list."""

    voters: int
    behind: list[Reading]
    agreeing: list[Reading]  # with this machine itself
    ahead: list[Reading]

    @classmethod
    def of(cls, own: Reading, others: list[Reading], voters: int, limit_ms: float) -> Vote:
        """Sorts the `others` into clocks that are behind this machine's `own` clock, agree with it, or are ahead of it. A
        clock agrees unless it certainly differs by more than `limit_ms`.
        """
        vote = cls(voters, [], [own], [])
        for each in others:
            side = vote.behind if each.offset_ms < own.offset_ms else vote.ahead
            (side if each.gap_ms(own) > limit_ms else vote.agreeing).append(each)
        return vote

    def is_majority(self, side: list[Reading]) -> bool:
        return 2 * len(side) > self.voters

    @property
    def is_lost(self) -> bool:
        """Returns whether this machine's clock is outvoted: a majority of the clocks is behind it, or a majority is ahead of
        it.
        """
        return self.is_majority(self.behind) or self.is_majority(self.ahead)

    @property
    def is_ahead_of_half(self) -> bool:
        return 2 * len(self.behind) >= self.voters

    @property
    def middle_ms(self) -> float:
        """Returns the offset of the median clock. With an even number of clocks, that is the slower of the middle two."""
        return median_low([*self.behind, *self.agreeing, *self.ahead]).offset_ms


class ClockVotes:
    """Keeps the best measurement of the clock of each peer's machine, and holds votes among these clocks."""

    def __init__(self, peers: Peers, topology: Topology, far_ms: float) -> None:
        self._peers = peers
        self._topology = topology
        self._far_ms = far_ms
        self.readings: dict[NodeId, Reading] = {}
        self._doubtful: dict[NodeId, Reading] = {}

    def note(self, new: Reading) -> bool:
        """Records a new measurement of a peer's clock, and returns whether it was accepted.

        A jump of up to `far_ms` is accepted only when the next measurement confirms it. The peer may merely have been in a
        long turn, during which it tells the time at which that turn began.
        """
        old, doubtful = self.readings.get(new.node, new), self._doubtful.pop(new.node, None)
        gap_ms = new.gap_ms(old)
        if STEP_MS < gap_ms <= self._far_ms and (doubtful is None or new.gap_ms(doubtful) > STEP_MS):
            self._doubtful[new.node] = new
            return False
        if gap_ms <= DRIFT_MS and old.error_ms + DRIFT_MS < new.error_ms:  # a slow answer adds nothing to a quick one
            new = old._replace(error_ms=old.error_ms + DRIFT_MS)
        self.readings[new.node] = new
        return True

    def of_members(self, own_ms: float, limit_ms: float) -> Vote:
        """Returns the vote of all members on this machine's clock, which has the offset `own_ms`."""
        members = self._topology.members
        others = [each for node, each in self.readings.items() if node in members]
        return Vote.of(Reading(own_ms, 0.0, self._topology.me), others, max(1, len(members)), limit_ms)

    def of_machines(self, own_ms: float, limit_ms: float) -> Vote:
        """Returns the vote on this machine's clock with one vote for each machine, or for each member if there are fewer than
        three machines. The arguments are those of `of_members`.
        """
        machines = self.machines()
        if len(machines) < 3:
            return self.of_members(own_ms, limit_ms)
        me = self._topology.me
        others = [reading for nodes in machines if me not in nodes and (reading := self._reading_of(nodes))]
        return Vote.of(Reading(own_ms, 0.0, me), others, len(machines), limit_ms)

    def _reading_of(self, nodes: list[NodeId]) -> Reading | None:
        """Returns the median measurement of the members `nodes`, which share a machine, or None if none of them was measured.
        The result carries the id of the first member, which stands for the machine.
        """
        known = [self.readings[node] for node in nodes if node in self.readings]
        # The clock may have been set since other processes went down.
        running = [each for each in known if self._peers.is_up(each.node)]
        return median_low(running or known)._replace(node=nodes[0]) if known else None

    def machines(self) -> list[list[NodeId]]:
        """Returns the members of each machine."""
        machines: dict[Machine, list[NodeId]] = defaultdict(list)
        for node, member in self._topology.members.items():
            machines[machine_of(member)].append(node)
        return list(machines.values())
