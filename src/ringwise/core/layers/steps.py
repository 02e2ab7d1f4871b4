"""The protocols that run the steps of one group of keys: leases (R11) and consensus (R12)."""

from __future__ import annotations

from ringwise.core.consensus.acceptor import StepAcceptor
from ringwise.core.consensus.leased_keys import LeasedKeys
from ringwise.core.consensus.recovery import Settling
from ringwise.core.layers.replication import Replication
from ringwise.core.leases.mutex import Mutexes
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import messages
from ringwise.core.peers.link import Receivers
from ringwise.core.transactions.recovery import resolve
from ringwise.core.updates.updates import Updates
from ringwise.core.updates.waiters import Waiters


class Steps:
    def __init__(self, shared: SharedState, replication: Replication) -> None:
        self.acceptor = acceptor = StepAcceptor(shared, replication.granter, replication.replica)
        self.waiters = Waiters(shared)
        self.keys = keys = LeasedKeys(
            shared,
            replication.reads,
            replication.writes,
            replication.scans,
            replication.eviction,
            acceptor,
            replication.transfer.copying,
            replication.linearizable,
        )
        self.updates = Updates(shared, replication.forming, replication.forwarding, keys, resolve)
        replication.linearizable.run = self.updates.run
        self.settling = Settling(shared, acceptor, replication.granter, keys.pause, self.updates.finish)
        self.leases = keys.leases
        self.mutexes = Mutexes(shared.peers.me, keys.leases, shared.timers, shared.config.request_timeout_ms)
        self.receivers: Receivers = {
            messages.Granted: keys.leases.receive,
            messages.Wanted: lambda _link, message: self.updates.leaseholder.give_up_lease(message.name),
            messages.BarrierRequest: keys.write_barriers.receive,
            messages.BarrierReply: keys.write_barriers.receive_reply,
            messages.PrepareStep: acceptor.receive,
            messages.AcceptStep: acceptor.receive,
            messages.AcceptSteps: acceptor.receive_several,
            messages.StepQuestions: acceptor.receive_questions,
            messages.Settled: acceptor.receive_settled,
            messages.Awaiting: self.waiters.receive,
            messages.Wake: self.waiters.woken,
            messages.BusySlots: shared.long_steps.receive,
        }
