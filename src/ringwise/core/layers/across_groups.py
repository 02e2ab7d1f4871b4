"""The protocols of transactions across groups of keys (R17)."""

from __future__ import annotations

from collections.abc import Callable

from ringwise.core.cluster.forming import Forming
from ringwise.core.layers.routing import Routing
from ringwise.core.layers.steps import Steps
from ringwise.core.local.shared_state import SharedState
from ringwise.core.operations.group import WorkingCopies
from ringwise.core.peers import messages
from ringwise.core.peers.link import Receivers
from ringwise.core.transactions.coordinator import Transactions
from ringwise.core.transactions.listings import Watcher
from ringwise.core.transactions.lock_manager import LockManager
from ringwise.core.transactions.locking import Locking
from ringwise.core.transactions.orders import ItemRunner
from ringwise.core.transactions.participants import Participants
from ringwise.core.transactions.requests import ParticipantRequests
from ringwise.core.transactions.voter import Voter
from ringwise.core.transactions.voting import Tools


class AcrossGroups:
    def __init__(
        self,
        shared: SharedState,
        forming: Forming,
        steps: Steps,
        routing: Routing,
        runner_for: Callable[[WorkingCopies], ItemRunner],
    ) -> None:
        self.voter = voter = Voter(shared, steps.acceptor)
        tools = Tools(shared, steps.keys, steps.updates, voter)
        self.participants = Participants(tools, routing.routes, routing.events, runner_for)
        self.requests = ParticipantRequests(shared, self.participants)
        Watcher(shared, steps.acceptor, self.requests)
        self.lock_manager = LockManager(shared, steps.updates, steps.keys.granter)
        locking = Locking(shared, self.lock_manager)
        steps.keys.delay_sets = locking.delay_sets
        self.transactions = Transactions(
            shared, forming, routing.routes, self.participants, self.requests, locking, shared.turn.later
        )
        self.receivers: Receivers = {
            messages.ParticipantRequest: self.requests.receive,
            messages.LockGroups: voter.receive,
            messages.RenewGroups: voter.receive_renewal,
            messages.UnlockGroups: voter.receive_unlock,
            messages.TakeLock: self.lock_manager.receive,
            messages.EndLock: self.lock_manager.receive_end,
            messages.LockStands: locking.receive,
        }
