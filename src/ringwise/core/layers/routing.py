"""The ways into a write or a step, for this node and for others that forward to it. Key events (R13) decide the way."""

from __future__ import annotations

from collections.abc import Callable

from ringwise.core.events.audience import Audience
from ringwise.core.events.expiry_reads import ExpiryReads
from ringwise.core.events.publisher import KeyEvents
from ringwise.core.events.routes import EventRoutes
from ringwise.core.layers.replication import Replication
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.table import Arguments, Step
from ringwise.core.peers import messages
from ringwise.core.peers.link import Receivers
from ringwise.core.pubsub.broker import Broker
from ringwise.core.replication.forward_receiver import ForwardReceiver
from ringwise.core.updates.updates import Updates


class Routing:
    def __init__(
        self,
        shared: SharedState,
        replication: Replication,
        updates: Updates,
        broker: Broker,
        commands: Callable[[Arguments], Step],
        changed: Callable[[], None],
    ) -> None:
        """Builds the protocols of this layer. `changed` is called when a bucket gains or loses its key events."""
        forwarding = replication.forwarding
        self.audience = Audience(shared, broker, forwarding, updates, changed)
        expiry_reads = ExpiryReads(shared, replication.reads, updates, replication.granter)
        self.events = KeyEvents(shared, broker, expiry_reads, shared.started_ms)
        self.event_routes = EventRoutes(
            shared, self.events, self.audience, forwarding, replication.writes, updates, replication.linearizable
        )
        self.routes = self.event_routes.routes
        self.forward_receiver = ForwardReceiver(
            shared, replication.reads, replication.writes, self.routes, forwarding.receipts, commands
        )
        forwarding.run_here = self.forward_receiver.coordinate
        self.receivers: Receivers = {
            messages.Forward: self.forward_receiver.receive,
            messages.StillWaiting: self.forward_receiver.receive_wait,
        }
