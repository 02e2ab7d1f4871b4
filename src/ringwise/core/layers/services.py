"""The protocols that serve clients and operators beside reads and writes."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ringwise.core.gossip.readiness import Readiness
from ringwise.core.gossip.ready_probes import ReadyProbes
from ringwise.core.leases.mutex import Mutexes
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import messages
from ringwise.core.peers.link import Link, Receivers
from ringwise.core.peers.member_clients import MemberClients
from ringwise.core.peers.scripts import Scripts
from ringwise.core.pubsub.broker import Broker
from ringwise.core.pubsub.publishing_order import PublishingOrder
from ringwise.core.pubsub.sentinel import Sentinel
from ringwise.core.undo.kept_rows import KeptRowSender, KeptSnapshot
from ringwise.core.undo.restorer import Restorer
from ringwise.core.undo.writer import Means


class Services:
    def __init__(
        self,
        shared: SharedState,
        broker: Broker,
        mutexes: Mutexes,
        undo_means: Means,
        kept_snapshot: Callable[[int], KeptSnapshot | None],
    ) -> None:
        peers = shared.peers
        topology = shared.topology
        self.undo = Restorer(shared, undo_means)
        kept_rows = KeptRowSender(shared, kept_snapshot)
        self.scripts = Scripts(peers, topology, shared.now, shared.turn.later)
        self.member_clients = MemberClients(
            peers, topology, partial(shared.timers.after, shared.config.request_timeout_ms)
        )
        self.publishing_order = PublishingOrder(mutexes.enter, broker)
        self.readiness = Readiness(peers.me, topology, shared.conditions, shared.config, peers.is_up)
        self.ready_probes = ReadyProbes(peers, self.readiness, shared.conditions)
        self.sentinel = Sentinel(peers, topology, shared.now, broker, self.readiness)
        self.receivers: Receivers = {
            messages.GetKeptContents: kept_rows.send_contents,
            messages.GetKeptRows: kept_rows.send_rows,
            messages.ShareScripts: self.scripts.receive,
            messages.AskClients: self.member_clients.receive,
            messages.ReadyProbe: self._receive_probe,
        }

    def _receive_probe(self, link: Link, message: messages.ReadyProbe) -> None:
        self.ready_probes.receive(link, message)
        self.sentinel.receive(link, message)
