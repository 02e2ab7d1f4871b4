"""The other members as this node knows them, in the order in which it probes them.

The knowledge of a member is a join of all updates, so their order does not matter: the highest incarnation wins, then the
greatest state. If the clock of a member was set back, it may use an incarnation twice. Then the greatest address wins until the
member takes a higher incarnation.
"""

from __future__ import annotations

import math
import random
from collections.abc import Mapping

import msgspec

from ringwise.core.cluster.document import NodeId
from ringwise.core.gossip.packets import Address, State, Update
from ringwise.core.gossip.suspicion import Suspicion


class Peer(msgspec.Struct):
    """What this node's gossip knows about one other member."""

    node: NodeId
    document_address: Address
    incarnation: int = 0
    state: State = State.ALIVE
    announced_address: Address | None = None  # the member's own word, in its incarnation
    # Where the member is if it speaks with an old incarnation: it restarted, and its clock was set back.
    outdated_address: Address | None = None
    suspicion: Suspicion | None = None
    corrected_ms: float = -math.inf  # when this node last sent the member what it knows of it

    @property
    def address(self) -> Address:
        return self.announced_address or self.document_address

    @property
    def packet_address(self) -> Address:
        """Returns the address to which packets for this member are sent. That is its known address, unless its last packet
        had an outdated incarnation: then it is the address in that packet.
        """
        return self.outdated_address or self.address

    @property
    def departed(self) -> bool:
        return self.state >= State.DEAD

    def as_update(self, accuser: NodeId = b"") -> Update:
        return Update(self.node, self.incarnation, self.state, self.announced_address, accuser)

    def is_news(self, update: Update) -> bool:
        if update.incarnation != self.incarnation:
            return update.incarnation > self.incarnation
        if update.state == self.state and update.address == self.announced_address:
            return False  # nearly all updates of a Sync
        return update.state > self.state or _greater(self.announced_address, update.address) != self.announced_address

    def apply(self, update: Update) -> None:
        if update.incarnation > self.incarnation:
            self.state = update.state
            self.announced_address = update.address
        else:
            self.state = max(self.state, update.state)
            self.announced_address = _greater(self.announced_address, update.address)
        self.incarnation = update.incarnation


def _greater(one: Address | None, other: Address | None) -> Address | None:
    if one is None or other is None:
        return one or other
    return max(one, other)


class Roster:
    def __init__(self, me: NodeId, rng: random.Random) -> None:
        self.me = me
        self.peers: dict[NodeId, Peer] = {}
        self._rng = rng
        # The order of probes is shuffled. New members enter anywhere, so nodes probe them at different times (SWIM 4.3).
        self._order: list[Peer] = []
        self._next = 0
        self.present: list[Peer] = []  # alive or suspect
        self.departed: list[Peer] = []

    def __len__(self) -> int:
        """Returns the number of members, including this node."""
        return len(self.peers) + 1

    def set_members(self, members: Mapping[NodeId, Address]) -> list[NodeId]:
        """Adds and removes peers to match the members of the topology document. Returns the nodes that were removed."""
        removed = [node for node in self.peers if node not in members]
        for node in removed:
            del self.peers[node]
        self._order = [peer for peer in self._order if peer.node in self.peers]
        for node in sorted(members):
            if node in self.peers:
                self.peers[node].document_address = members[node]
            elif node != self.me:
                self.peers[node] = Peer(node, members[node])
                self._order.insert(self._rng.randint(0, len(self._order)), self.peers[node])
        self.sort_departed()
        return removed

    def sort_departed(self) -> None:
        """Rebuilds the lists `present` and `departed`. Call it after a member has died, left or come back."""
        self.present = [peer for peer in self.peers.values() if not peer.departed]
        self.departed = [peer for peer in self.peers.values() if peer.departed]

    def next_target(self) -> Peer | None:
        """Returns the next present member to probe, if any. The order is shuffled after each round, so each of n members is
        probed at least once in 2n - 1 probes.
        """
        for _ in range(len(self._order)):
            if self._next >= len(self._order):
                self._next = 0
                self._rng.shuffle(self._order)
            peer = self._order[self._next]
            self._next += 1
            if not peer.departed:
                return peer
        return None

    def pick(self, count: int, exclude: NodeId = b"") -> list[Peer]:
        """Returns up to `count` random members that are alive or suspect, other than `exclude`."""
        picked = self._rng.sample(self.present, min(count + 1, len(self.present)))
        return [peer for peer in picked if peer.node != exclude][:count]
