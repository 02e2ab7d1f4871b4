"""Finds out which members are up: SWIM (Das, Gupta, Motivala 2002) with Lifeguard (Dadgar, Phillips, Currey, arXiv 1707.00788).

                 missed probe              timeout, last ping missed
      ALIVE ---------------------> SUSPECT ---------------------------> DEAD
        ^                             |                                  |
        +------ a newer incarnation, which only the member itself makes -+---- LEFT, after a clean stop

In each interval, a node pings one member. If there is no answer, helpers ping the member, and the node pings it over the TCP
link, in case UDP is blocked. If there is still no answer, the member is suspect. Each packet to a suspect tells it so first (the
buddy system), and it refutes the suspicion with a higher incarnation. From time to time, a node pings a dead member, which finds
healed partitions, and compares all that it knows with another member (push-pull).

Invariants
- A node makes only its own incarnations. They start at the time of its start, and exceed all that others say about it.
- The state of a member is a join of updates (roster.py), so they may arrive in any order, late, or twice.
- After a pause, this process calls no member dead for answers that it may not have read yet (`_catch_up`).
- A member is its node id. Its address is the one in its newest incarnation.
- A member that a Sync calls dead becomes only suspect: after a partition, this is old news.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Mapping
from typing import NamedTuple

from ringwise.core.cluster.document import NodeId
from ringwise.core.gossip.awareness import Awareness
from ringwise.core.gossip.broadcasts import Broadcasts
from ringwise.core.gossip.packets import (
    DATAGRAM_BYTES_MAX,
    HOST_BYTES_MAX,
    INCARNATION_MAX,
    Ack,
    Address,
    BadPacket,
    Nack,
    Outgoing,
    Packet,
    Ping,
    PingRequest,
    State,
    Sync,
    Update,
    Updates,
    decode,
    encode,
    is_valid,
    size,
)
from ringwise.core.gossip.presets import Preset
from ringwise.core.gossip.probes import Probes
from ringwise.core.gossip.roster import Peer, Roster
from ringwise.core.gossip.suspicion import Suspicion

OUTBOX_MAX = 4_096  # packets; the caller empties the outbox after each call, and further packets are lost
CHANGES_MAX = 16_384  # if the caller does not take them, the oldest are lost
EARLY_SYNCS = 3  # after the start, one in each probe interval: the first may reach a member that is starting itself
FAREWELLS_MAX = 64  # members that a leaving node tells directly; the others hear it from them
HEADER_BYTES = 48  # a packet without its updates: tag, number, target and lengths
CORRECTION_MS = 100.0  # the least time between two corrections to the same member

Believes = Callable[[NodeId, tuple[str, int]], bool]  # It says whether a member may be at this host and peer port (T9).


class Change(NamedTuple):
    node: NodeId
    before: State
    after: State


class Membership:
    """One node's side of SWIM. It does no I/O and reads no clock, but fills `outbox` and `changes`."""

    def __init__(
        self,
        me: NodeId,
        address: Address,
        generation: int,
        preset: Preset,
        rng: random.Random,
        believes: Believes = lambda _node, _address: True,
    ) -> None:
        if len(address.host) > HOST_BYTES_MAX or not address.host.isascii():
            raise ValueError(f"the address to announce is no host name or address: {address.host[:80]}")
        assert 0 <= generation < INCARNATION_MAX
        self.me = me
        self.preset = preset
        self.outbox: list[Outgoing] = []
        self.changes: list[Change] = []
        self.garbage = 0  # payloads that are no packet
        self.strangers = 0  # packets from nodes that are no members, or may be copies of one
        self.overflowed = 0  # packets that did not fit into the outbox
        self.moves = 0  # changes of members' addresses
        self.broadcasts = Broadcasts()
        self.early_syncs = EARLY_SYNCS  # how many early syncs are still to come
        self._address = address
        self._believes = believes
        self._self = Update(me, generation, State.ALIVE, address if generation else None)
        self._rng = rng
        self._awareness = Awareness(preset.health_max)
        self._roster = Roster(me, rng)
        self._probes = Probes(preset, rng)
        self._suspects: dict[NodeId, Peer] = {}
        self._probe_ms = self._gossip_ms = self._sync_ms = self._dead_ms = math.inf  # until there are other members

    def set_members(self, members: Mapping[NodeId, Address], now_ms: float) -> None:
        """Replaces the members, and starts probing once there is another one. Packets from other nodes are ignored."""
        for node in self._roster.set_members(members):
            self._suspects.pop(node, None)
            self._probes.end(node)
            self.broadcasts.forget(node)
        if self._probe_ms == math.inf and self._roster.peers and self._self.state == State.ALIVE:
            interval = self.preset.probe_interval_ms
            self._probe_ms = now_ms + self._rng.uniform(0, interval)
            sync_ms = interval if self.early_syncs else self.preset.sync_ms(len(self._roster))
            self._sync_ms = now_ms + self._rng.uniform(0, sync_ms)
            self._dead_ms = now_ms + self._rng.uniform(0, self.preset.dead_interval_ms)
            self._gossip_ms = now_ms
            self._broadcast(self._self, now_ms)

    def handle_timer(self, now_ms: float) -> None:
        """Does the periodic work that is due."""
        self._catch_up(now_ms)
        self._continue_probes(now_ms)
        self._check_suspects(now_ms)
        if now_ms >= self._gossip_ms:
            self._gossip(now_ms)
        if self._self.state == State.LEFT:
            return
        if now_ms >= self._probe_ms:
            self._probe_ms = now_ms + self._awareness.scaled(self.preset.probe_interval_ms)
            target = self._roster.next_target()
            if target is not None:
                self._probe(target, now_ms)
        if now_ms >= self._dead_ms:
            self._dead_ms = now_ms + self.preset.dead_interval_ms
            if self._roster.departed:
                self._ping_both_ways(self._rng.choice(self._roster.departed))
        if now_ms >= self._sync_ms:
            self._sync(now_ms)

    def receive(self, payload: bytes, now_ms: float) -> None:
        """Merges the updates in a packet, and answers it. A malformed packet, or one from a stranger, is only counted."""
        self._catch_up(now_ms)
        try:
            packet = decode(payload)
        except BadPacket:
            self.garbage += 1
            return
        sender = self._roster.peers.get(packet.me.node)
        address = packet.me.address
        if sender is None or (address and not self._believes(sender.node, (address.host, address.peer_port))):
            self.strangers += 1
            return
        before = self._self
        had_departed = sender.departed
        self._merge(packet.me, now_ms)
        sender.outdated_address = packet.me.address if packet.me.incarnation < sender.incarnation else None
        for update in packet.updates:
            if isinstance(packet, Sync) and update.state == State.DEAD:
                update = Update(update.node, update.incarnation, State.SUSPECT, update.address, sender.node)
            self._merge(update, now_ms)
        self._answer(sender, packet, now_ms)
        if had_departed and not sender.departed:
            self._post_sync(sender, answer=False)
        if not isinstance(packet, Ping):  # the Ack carries the correction
            self._correct(sender, packet.me, self._self is not before, now_ms)

    def leave(self, now_ms: float) -> None:
        """Announces that this node is stopping cleanly, directly to as many members as possible, and stops probing."""
        self._announce(Update(self.me, self._self.incarnation, State.LEFT, self._self.address), now_ms)
        self._probes.clear()
        self._suspects.clear()
        self._probe_ms = self._sync_ms = self._dead_ms = math.inf
        for peer in self._roster.pick(FAREWELLS_MAX):
            self._post_updates(peer)
        for peer in self._roster.pick(self.preset.gossip_fanout):
            self._post_updates(peer, reliable=True)

    def link_broken(self, node: NodeId, now_ms: float) -> None:
        """Probes a member at once, because its link has broken."""
        peer = self._roster.peers.get(node)
        if peer is not None and not peer.departed and self._self.state == State.ALIVE:
            self._catch_up(now_ms)
            self._probe(peer, now_ms)

    def link_made(self, node: NodeId, now_ms: float) -> None:
        """Pings a member over its new link if it counts as dead or left, or was never heard of. The two nodes thereby learn
        each other's state and address.
        """
        peer = self._roster.peers.get(node)
        if peer is not None and (peer.departed or not peer.incarnation) and self._self.state == State.ALIVE:
            self._catch_up(now_ms)
            self._ping(peer, reliable=True)

    def state(self, node: NodeId) -> State:
        if node == self.me:
            return self._self.state
        peer = self._roster.peers.get(node)
        return State.DEAD if peer is None else peer.state

    def announced_address(self, node: NodeId) -> Address | None:
        """Returns the address that a member has announced for itself, or None if this node has heard of none."""
        if node == self.me:
            return self._address
        peer = self._roster.peers.get(node)
        return None if peer is None else peer.announced_address

    def incarnation(self, node: NodeId) -> int:
        """Returns the newest known incarnation number of a node, or 0 if nothing was heard of it."""
        if node == self.me:
            return self._self.incarnation
        peer = self._roster.peers.get(node)
        return 0 if peer is None else peer.incarnation

    @property
    def health(self) -> int:
        return self._awareness.score

    @property
    def next_due_ms(self) -> float:
        """Returns the time at which `handle_timer` next has work to do, unless a packet arrives earlier."""
        due_ms = min(self._probe_ms, self._sync_ms, self._dead_ms, self._probes.due_ms)
        if self.broadcasts:
            due_ms = min(due_ms, self._gossip_ms)
        for suspicion in self._suspicions() if self._suspects else ():
            due_ms = min(due_ms, suspicion.due_ms)
        return due_ms

    def _suspicions(self) -> list[Suspicion]:
        return [peer.suspicion for peer in self._suspects.values() if peer.suspicion]

    def _catch_up(self, now_ms: float) -> None:
        """Postpones the deadlines after a pause of this process, since answers may wait unread. A long pause drops the probes."""
        late_ms = now_ms - self.next_due_ms
        if late_ms <= self.preset.probe_timeout_ms / 4:
            return
        for suspicion in self._suspicions():
            suspicion.postpone(late_ms)
        if late_ms > self.preset.probe_interval_ms:
            self._probes.clear()
            self._awareness.worse()
        else:
            self._probes.postpone(late_ms)
        self._probe_ms = max(self._probe_ms, now_ms)
        self._sync_ms = max(self._sync_ms, now_ms)
        self._dead_ms = max(self._dead_ms, now_ms)
        self._gossip_ms = max(self._gossip_ms, now_ms)

    # -- probes

    def _probe(self, peer: Peer, now_ms: float) -> None:
        timeout_ms = self._awareness.scaled(self.preset.probe_timeout_ms)
        probe = self._probes.begin(peer.node, timeout_ms, self._awareness.scaled(self.preset.probe_interval_ms), now_ms)
        if probe is not None:
            self._ping(peer, probe.number)

    def _ping(self, peer: Peer, number: int | None = None, *, reliable: bool = False) -> None:
        """Pings a member, over its link if `reliable`. If the ping belongs to a probe, `number` is the number of that probe."""
        number = self._probes.next_number() if number is None else number
        self._post(peer, Ping(self._self, self._updates_for(peer), number, peer.node, reliable), reliable)

    def _ping_both_ways(self, peer: Peer) -> None:
        self._ping(peer)
        self._ping(peer, reliable=True)

    def _continue_probes(self, now_ms: float) -> None:
        """Handles overdue probes: asks helpers after a missed ping, and suspects the member if the helpers get no answer
        either. It also sends a Nack for each overdue ping that this node has made as a helper.
        """
        if now_ms < self._probes.due_ms:
            return
        for probe in self._probes.overdue(now_ms):
            peer = self._roster.peers[probe.target]
            if probe.helpers is None:
                helpers = self._roster.pick(self.preset.helpers, exclude=probe.target)
                probe.helpers = len(helpers)
                for helper in helpers:
                    request = PingRequest(self._self, self._updates_for(helper), probe.number, probe.target)
                    self._post(helper, request)
                self._ping(peer, probe.number, reliable=True)
            else:
                self._probes.end(probe.target)
                if not peer.departed:
                    # A helper without even a nack is a sign that this node has the trouble, and so is a lack of helpers.
                    self._awareness.worse(probe.helpers - len(probe.nacks) if probe.helpers else 1)
                    update = Update(peer.node, peer.incarnation, State.SUSPECT, peer.announced_address, self.me)
                    self._merge(update, now_ms)
        for relay in self._probes.overdue_relays(now_ms):
            requester = self._roster.peers.get(relay.requester)
            if requester is not None:
                self._post(requester, Nack(self._self, self._updates_for(requester), relay.number, relay.target))

    def _answer(self, sender: Peer, packet: Packet, now_ms: float) -> None:
        match packet:
            case Ping():
                if packet.target == self.me:
                    ack = Ack(self._self, self._updates_for(sender), packet.number, self.me)
                    self._post(sender, ack, packet.reliable)
            case PingRequest():
                target = self._roster.peers.get(packet.target)
                relay = None if target is None else self._probes.relay(sender.node, packet.number, target.node, now_ms)
                if target is not None and relay is not None:
                    self._ping(target, relay.ping_number)
            case Ack():
                self._receive_ack(packet)
            case Nack():
                probe = self._probes.find(packet.target, packet.number)
                if probe is not None:
                    probe.nacks.add(sender.node)
            case Sync():
                if not packet.answer and self._self.state == State.ALIVE:
                    self._post_sync(sender, answer=True)
            case Updates():
                pass

    def _receive_ack(self, ack: Ack) -> None:
        if self._probes.find(ack.target, ack.number) is not None:
            self._probes.end(ack.target)
            self._awareness.better()
            return
        relay = self._probes.end_relay(ack.target, ack.number)
        requester = None if relay is None else self._roster.peers.get(relay.requester)
        if relay is not None and requester is not None:
            self._post(requester, Ack(self._self, self._updates_for(requester), relay.number, relay.target))

    # -- states

    def _merge(self, update: Update, now_ms: float) -> None:
        """Applies an update, and passes it on if it is news or confirms a suspicion. A wrong one about this node is refuted."""
        peer = self._roster.peers.get(update.node)
        if peer is None:
            if update.node == self.me:
                self._refute(update, now_ms)
            return
        if not peer.is_news(update):
            confirms = update.state == State.SUSPECT and update.incarnation == peer.incarnation
            if confirms and peer.suspicion is not None and peer.suspicion.confirm(update.accuser):
                self._broadcast(peer.as_update(update.accuser), now_ms)
            return
        if not is_valid(update):
            return
        before = peer.state
        address = peer.address
        incarnation = peer.incarnation
        peer.apply(update)
        self.moves += peer.address != address
        if peer.state != State.SUSPECT:
            peer.suspicion = None
            self._suspects.pop(peer.node, None)
        elif before != State.SUSPECT or peer.incarnation > incarnation:
            self._suspect(peer, update.accuser, now_ms)
        if peer.state != before:
            if len(self.changes) >= CHANGES_MAX:
                del self.changes[0]
            self.changes.append(Change(peer.node, before, peer.state))
            if peer.departed != (before >= State.DEAD):
                self._roster.sort_departed()
        self._broadcast(peer.as_update(update.accuser), now_ms)

    def _suspect(self, peer: Peer, accuser: NodeId, now_ms: float) -> None:
        shortest_ms, longest_ms = self.preset.suspicion_ms(len(self._roster))
        needed = min(self.preset.confirmations, len(self._roster.present) - 1)
        peer.suspicion = Suspicion(accuser, needed, shortest_ms, longest_ms, now_ms)
        self._suspects[peer.node] = peer

    def _check_suspects(self, now_ms: float) -> None:
        """Sends a last ping to each suspect whose time is up, and declares it dead if that ping times out, too."""
        timeout_ms = self._awareness.scaled(self.preset.probe_timeout_ms)
        for peer in list(self._suspects.values()):
            suspicion = peer.suspicion
            if suspicion is None or suspicion.due_ms > now_ms:
                continue
            if suspicion.last_ping_ends_ms is None:
                suspicion.last_ping_ends_ms = now_ms + timeout_ms
                self._ping_both_ways(peer)
            else:
                self._merge(Update(peer.node, peer.incarnation, State.DEAD, peer.announced_address, self.me), now_ms)

    def _refute(self, update: Update, now_ms: float) -> None:
        """Announces this node as alive with a higher incarnation, if an update about it is wrong and not outdated."""
        mine = self._self
        if mine.state == State.LEFT or not mine.incarnation <= update.incarnation < INCARNATION_MAX or update == mine:
            return
        if update.incarnation == mine.incarnation and update.state == State.ALIVE and update.address == mine.address:
            return
        if update.state in (State.SUSPECT, State.DEAD):
            self._awareness.worse()
        self._announce(Update(self.me, update.incarnation + 1, State.ALIVE, self._address), now_ms)

    def _announce(self, mine: Update, now_ms: float) -> None:
        assert mine.node == self.me and mine.incarnation >= self._self.incarnation, "own incarnations never fall"
        self._self = mine
        self._broadcast(mine, now_ms)

    # -- packets

    def _broadcast(self, update: Update, now_ms: float) -> None:
        if not self.broadcasts:
            self._gossip_ms = max(self._gossip_ms, now_ms)  # nothing was due, so this is no pause
        self.broadcasts.add(update)

    def _gossip(self, now_ms: float) -> None:
        self._gossip_ms = now_ms + self.preset.gossip_interval_ms
        for peer in self._roster.pick(self.preset.gossip_fanout) if self.broadcasts else ():
            updates = self._updates_for(peer)
            if updates:
                self._post(peer, Updates(self._self, updates))

    def _sync(self, now_ms: float) -> None:
        interval_ms = self.preset.sync_ms(len(self._roster))
        if self.early_syncs > 1:
            interval_ms = self.preset.probe_interval_ms
        else:  # random, so that members that started together do not compare together
            interval_ms *= self._rng.random() if self.early_syncs else self._rng.uniform(0.75, 1.25)
        self.early_syncs = max(0, self.early_syncs - 1)
        self._sync_ms = now_ms + interval_ms
        for peer in self._roster.pick(1):
            self._post_sync(peer, answer=False)

    def _post_sync(self, peer: Peer, *, answer: bool) -> None:
        updates = [other.as_update() for other in self._roster.peers.values()]
        self._post(peer, Sync(self._self, updates, answer), reliable=True)

    def _correct(self, sender: Peer, announced: Update, refuted: bool, now_ms: float) -> None:
        """Sends updates to the `sender` of a packet at once if it has wrong beliefs. That is so if this node has just
        `refuted` a claim in the packet, or if the sender has `announced` itself as alive, but counts as suspect or dead, or
        has an old address.
        """
        unaware = announced.state == State.ALIVE and (sender.outdated_address or sender.state != State.ALIVE)
        if refuted or (unaware and now_ms - sender.corrected_ms >= CORRECTION_MS):
            sender.corrected_ms = now_ms
            self._post_updates(sender)

    def _updates_for(self, peer: Peer) -> list[Update]:
        """Takes the updates for the next packet to `peer`. If the peer has something to refute, that comes first."""
        room = DATAGRAM_BYTES_MAX - HEADER_BYTES - size(self._self)
        first = [peer.as_update(self.me)] if peer.state != State.ALIVE or peer.outdated_address else []
        room -= sum(map(size, first))
        return first + self.broadcasts.take(room, self.preset.transmissions(len(self._roster)))

    def _post_updates(self, peer: Peer, *, reliable: bool = False) -> None:
        self._post(peer, Updates(self._self, self._updates_for(peer)), reliable)

    def _post(self, peer: Peer, packet: Packet, reliable: bool = False) -> None:
        if len(self.outbox) >= OUTBOX_MAX:
            self.overflowed += 1
            return
        payload = encode(packet)
        assert reliable or len(payload) <= DATAGRAM_BYTES_MAX
        self.outbox.append(Outgoing(peer.node, peer.packet_address, payload, reliable))
