"""Connects the membership protocol (membership.py) with the node: a dead member gets no requests (R6).

    members of the document ─▶ ┌────────────┐ ─ datagrams ─▶ the runtime sends them, and the network may lose them
    packets of other members ─▶│ Membership │ ─ reliable ──▶ Gossip, over any link to the member that is ready
    timer, links up or down ─▶ └────────────┘ ─ changes ───▶ Peers.dead, then the watchers

Each call takes out what the protocol has produced, so nothing waits for the timer.
"""

from __future__ import annotations

import random
from collections.abc import Callable

from ringwise.core.cluster.document import Member
from ringwise.core.cluster.topology import Topology
from ringwise.core.gossip.membership import Believes, Change, Membership
from ringwise.core.gossip.packets import Address, Outgoing, State
from ringwise.core.gossip.presets import Preset
from ringwise.core.peers.messages import Gossip, NodeId
from ringwise.core.peers.requests import Peers

Watcher = Callable[[NodeId, State, State], None]  # of a member: node, state before, state after

DATAGRAMS_MAX = 4_096  # So many datagrams may wait to be sent. Further datagrams are lost, as in a network.


class Liveness:
    def __init__(
        self,
        member: Member,
        started_ms: int,
        preset: Preset,
        peers: Peers,
        topology: Topology,
        rng: random.Random,
        believes: Believes,
    ) -> None:
        self.datagrams: list[Outgoing] = []  # to be sent by the runtime, which empties the list
        self.watchers: list[Watcher] = []  # called after each change, when `Peers.is_up` knows it already
        self.refused = 0  # datagrams that could not be decrypted, or were sent twice; the runtime counts them
        self.suspicions = 0
        self.deaths = 0
        self._me = member.id
        self._peers = peers
        self._topology = topology
        self._epoch = 0  # whose members the protocol has
        self._membership = Membership(member.id, _address(member), started_ms, preset, rng, believes)
        self.state = self._membership.state
        self.incarnation = self._membership.incarnation
        self._timer = peers.timers.add(self._handle_timer)

    def _handle_timer(self) -> float:
        now_ms = self._peers.now.now_ms
        self._update_members(now_ms)
        self._membership.handle_timer(now_ms)
        self._drain()
        return self._membership.next_due_ms

    def receive(self, payload: bytes, now_ms: float) -> None:
        """Processes a gossip packet that has arrived as a datagram or over a link. A damaged packet is counted and ignored."""
        self._update_members(now_ms)
        self._membership.receive(payload, now_ms)
        self._drain()

    def link_up(self, node: NodeId, now_ms: float) -> None:
        self._membership.link_made(node, now_ms)
        self._drain()

    def link_down(self, node: NodeId, now_ms: float) -> None:
        self._membership.link_broken(node, now_ms)
        self._drain()

    def leave(self, now_ms: float) -> None:
        """Tells the other members that this node is stopping cleanly."""
        self._membership.leave(now_ms)
        self._drain()

    @property
    def moves(self) -> int:
        """Returns how often gossip has changed an address. `addresses` changes only with this count, or with the topology."""
        return self._membership.moves

    def addresses(self) -> dict[NodeId, tuple[str, int]]:
        """Returns the host and peer port of each other member: those that it has announced, or else those in the topology."""
        addresses: dict[NodeId, tuple[str, int]] = {}
        for member in self._topology.members.values():
            if member.id != self._me:
                address = self._membership.announced_address(member.id) or member
                addresses[member.id] = address.host, address.peer_port
        return addresses

    def counters(self) -> dict[str, int]:
        """Returns the present health score, and counts of events since the start."""
        membership = self._membership
        return {
            "health": membership.health,
            "suspicions": self.suspicions,
            "deaths": self.deaths,
            "refused": self.refused,
            "garbage": membership.garbage,
            "strangers": membership.strangers,
            "overflowed": membership.overflowed,
        }

    def _update_members(self, now_ms: float) -> None:
        topology = self._topology
        # The others ignore a node that is no member yet.
        if topology.epoch == self._epoch or self._me not in topology.members:
            return
        self._epoch = topology.epoch
        members = {member.id: _address(member) for member in topology.members.values()}
        self._membership.set_members(members, now_ms)
        self._peers.set_dead(self._peers.dead.intersection(members))

    def _drain(self) -> None:
        """Handles the output of `Membership`: applies the changes of members' states, sends the packets, and sets the timer."""
        membership = self._membership
        if membership.changes:
            changes = membership.changes
            membership.changes = []
            for change in changes:
                self._apply(change)
        if membership.outbox:
            packets = membership.outbox
            membership.outbox = []
            for packet in packets:
                if packet.reliable:
                    self._peers.post_over_any_link(packet.to, Gossip(packet.payload))
                elif len(self.datagrams) < DATAGRAMS_MAX:
                    self.datagrams.append(packet)
        self._timer.at(membership.next_due_ms)

    def _apply(self, change: Change) -> None:
        self.suspicions += change.after == State.SUSPECT
        self.deaths += change.after == State.DEAD
        node = {change.node}
        self._peers.set_dead(self._peers.dead | node if change.after >= State.DEAD else self._peers.dead - node)
        for watcher in self.watchers:
            watcher(*change)


def _address(member: Member) -> Address:
    return Address(member.host, member.peer_port, member.port, member.http_port, member.cluster_port)
