"""The node that this one names when a client asks as it would ask Redis Sentinel (R15).

It names *another* node if it can. A client whose node hangs then asks one that does not, and waits for one timeout, not two.
The choice stays while that node is ready, because clients close their connections when it changes.

Nothing is sent until the first client asks, or subscribes to an event.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from math import inf

from ringwise.core.cluster.document import Member
from ringwise.core.cluster.topology import Topology
from ringwise.core.config import NodeConfig
from ringwise.core.gossip.readiness import PROBES_MISSED_MAX, Readiness
from ringwise.core.gossip.ready_probes import PROBE_INTERVAL_MS
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import NodeId, ReadyProbe
from ringwise.core.peers.requests import Peers
from ringwise.core.pubsub.broker import Broker
from ringwise.core.pubsub.subscriptions import CHANNEL
from ringwise.core.turn_clock import TurnClock

SERVICE_NAMES = (b"ringwise", b"mymaster")  # the second one is the default of many libraries
SWITCH_CHANNEL = b"+switch-master"
DOWN_CHANNEL = b"+sdown"
_TOPICS = (CHANNEL + SWITCH_CHANNEL, CHANNEL + DOWN_CHANNEL)
CANDIDATES = 2  # that are probed besides the named node, so that its successor is known at once


class Sentinel:
    """Chooses the master and the replica for Sentinel clients among a few probed *candidates*, and announces each change."""

    def __init__(self, peers: Peers, topology: Topology, now: TurnClock, broker: Broker, readiness: Readiness) -> None:
        self.switches = 0
        # For the subscribers at the sentinel port. It knows no members, so no message of the application gets there.
        self.events = Broker(peers, Topology(), now, NodeConfig(), 0)
        self._peers = peers
        self._topology = topology
        self._now = now
        self._broker = broker
        self._readiness = readiness
        self._is_in_use = False
        self._probe_ms = 0.0  # when the next probes are due
        self._missed: dict[NodeId, int] = {}  # by candidate: probes since its last answer
        self._ready: dict[NodeId, bool] = {}  # by candidate: whether its last answer said that it is ready
        self._named: Member | None = None  # the node that was last named as master
        self._replica: Member | None = None  # the node that was last named as replica
        self._askers: list[Callable[[Member | None], None]] = []
        self._timer = peers.timers.add(self._go_on, broker.subscriptions.changed, self.events.subscriptions.changed)

    def ask(self, done: Callable[[Member | None], None]) -> None:
        """Calls `done` with the master, or with None if no node is ready. It may first wait for the
        answers to the first probes.
        """
        self._askers.append(done)
        self._is_in_use = True
        self._timer.run()

    def replica_of(self, named: Member) -> Member:
        """Returns a ready node to present as the replica of the master `named`, and announces a previous choice as down.

        The replica differs from the master if possible, or a client would wait for two timeouts when that node hangs.
        """
        members = self._topology.members
        before = self._replica
        ready = [peer for peer in self._alive() if self._ready.get(peer) and peer != named.id]
        if ready:
            self._replica = members[before.id if before is not None and before.id in ready else ready[0]]
        else:
            self._replica = members[self._peers.me] if self._readiness.why_not() is None else named
        if before is not None and before.id not in (self._replica.id, named.id, self._peers.me):
            replica = b"slave %b %b" % (_address(before).replace(b" ", b":"), _address(before))
            for name in SERVICE_NAMES:
                self._publish(DOWN_CHANNEL, b"%b @ %b %b" % (replica, name, _address(named)))
        return self._replica

    def others(self) -> list[Member]:
        """Returns the other members in this data centre, beginning with the member that joined after this node."""
        members = [each for each in self._topology.members.values() if each.dc == self._topology.datacenter]
        at = next((at for at, each in enumerate(members) if each.id == self._peers.me), None)
        return [] if at is None else members[at + 1 :] + members[:at]

    def _go_on(self) -> float:
        """Probes the candidates if that is due, and chooses the master anew. Returns when to run again."""
        if not (self._is_in_use or self.events.subscriptions.counts or any(map(self._broker.has_subscribers, _TOPICS))):
            return inf
        if self._now.now_ms >= self._probe_ms:
            self._probe_ms = self._now.now_ms + PROBE_INTERVAL_MS
            self._probe()
        self._choose()
        return self._probe_ms

    def receive(self, link: Link, probe: ReadyProbe) -> None:
        if probe.ready is not None and link.peer in self._missed:
            self._missed[link.peer] = 0
            self._ready[link.peer] = probe.ready
            self._choose()

    def _probe(self) -> None:
        others = self.others()
        me = self._topology.members.get(self._peers.me)
        # With `--processes`, members share an address, and hang together.
        others.sort(key=lambda each: me is not None and _address(each) == _address(me))
        up = [each.id for each in others if each.weight and self._peers.is_up(each.id)]  # without weight, it leaves
        named = [peer for peer in up if self._named is not None and peer == self._named.id]
        candidates = [*named, *islice((peer for peer in up if peer not in named), CANDIDATES)]
        self._missed = {peer: self._missed.get(peer, 0) + 1 for peer in candidates}
        self._ready = {peer: ready for peer, ready in self._ready.items() if peer in candidates}
        for peer in candidates:
            self._peers.post_over_any_link(peer, ReadyProbe())

    def _alive(self) -> list[NodeId]:
        return [
            peer
            for peer, missed in self._missed.items()
            if missed <= PROBES_MISSED_MAX and peer in self._topology.members and self._peers.is_up(peer)
        ]

    def _choose(self) -> None:
        """Chooses the master, announces a change, and answers the waiting clients."""
        members = self._topology.members
        alive = self._alive()
        before = self._named
        ready = [peer for peer in alive if self._ready.get(peer)]
        if ready:
            chosen: Member | None = members[before.id if before is not None and before.id in ready else ready[0]]
        elif any(peer not in self._ready for peer in alive):
            return
        else:
            chosen = members.get(self._peers.me) if self._readiness.why_not() is None else None
        self._named = chosen or before
        if before is not None and chosen is not None and _address(before) != _address(chosen):
            self._announce(before, chosen)
        if chosen is not None and self._replica is not None:
            self.replica_of(chosen)
        askers = self._askers
        self._askers = []
        for done in askers:
            done(chosen)

    def _announce(self, before: Member, after: Member) -> None:
        """Publishes both `+switch-master`, to which most client libraries react, and `+sdown`, which node-redis needs."""
        self.switches += 1
        for name in SERVICE_NAMES:
            self._publish(DOWN_CHANNEL, b"master %b %b" % (name, _address(before)))
            self._publish(SWITCH_CHANNEL, b"%b %b %b" % (name, _address(before), _address(after)))

    def _publish(self, channel: bytes, message: bytes) -> None:
        """Delivers a Sentinel event to this node's subscribers only, because each node makes its own choice."""
        for broker in (self._broker, self.events):
            for topic in broker.subscriptions.matching(channel, False):
                broker.deliver(topic, channel, message)


def _address(member: Member) -> bytes:
    return f"{member.public_host} {member.port}".encode()
