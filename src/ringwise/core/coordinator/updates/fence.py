"""The fence of a key (R11): an update succeeds only if a majority of the owners *vouches* that no other one ran beside it.

An owner vouches after a majority has the write, in one of two ways:

* Its grant still stands. So the next holder will read after this moment, and see the write.
* It has exactly the written record. Then it ends the grant of any other holder, which may have read before.

With three owners, the acknowledgement of the write says the first (hold.py). This module asks in all other cases.
tests/core/replica/test_late_holder_model.py checks these rules.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from ringwise.core.cluster.quorum import PENDING, WON
from ringwise.core.coordinator.updates.reserving import Claim
from ringwise.core.errors import Failure, Overtaken, UnknownOutcome
from ringwise.core.peers.link import Link, Request
from ringwise.core.peers.messages import Answer, NodeId, Vouch, Vouched, encode
from ringwise.core.replica.reservations import Reservations
from ringwise.core.replica.shared_state import NodeProtocol, SharedState


class Fence(NodeProtocol, Request):
    """Asks the owners about one write. `then` gets None if it has succeeded."""

    def __init__(self, shared: SharedState, claim: Claim, written: bytes, then: Callable[[Failure | None], None]):
        super().__init__(shared)
        self._claim, self._then = claim, then
        self._replicas = self._topology.in_scope(self._topology.owner_set[claim.slot], claim.level.read_scope)
        self.id, self.started_ms = self._peers.next_id(), self._now.now_ms
        self._question = Vouch(self.id, claim.slot, claim.rkey, written)
        self._answers: dict[NodeId, bool | None] = {}  # None: there will be none
        self._awaited: set[NodeId] = set()
        self._has_ended = False

    def begin(self, local: Reservations) -> None:
        self._answers[self._peers.me] = local.vouch(self._peers.me, self._question)
        self._ask(self._claim.owners)
        self._count()

    def _ask(self, owners: Iterable[NodeId]) -> None:
        for owner in self._peers.up(owners):
            is_new = owner not in self._answers and owner not in self._awaited
            if is_new and self._peers.ask(owner, self, encode(self._question)):
                self._awaited.add(owner)

    def _ask_all(self) -> None:
        """Not at first, because it may end the grants of the next holder."""
        self._ask(filter(self._replicas.has_vote, self._replicas.writers))

    def answer(self, link: Link, message: Answer) -> None:
        self._peers.answered(link.peer, self.id)
        self._note(link.peer, isinstance(message, Vouched) and message.vouches)

    def lost(self, peer: NodeId) -> None:
        self._note(peer, None)

    def _note(self, peer: NodeId, vouches: bool | None) -> None:
        self._awaited.discard(peer)
        self._answers[peer] = vouches
        self._count()

    def _count(self, is_late: bool = False) -> None:
        if self._has_ended:
            return
        vouching = [owner for owner, vouches in self._answers.items() if vouches]
        if self._replicas.outcome(vouching, self._awaited) not in (WON, PENDING):
            self._ask_all()
        outcome = self._replicas.outcome(vouching, () if is_late else self._awaited)
        if outcome is not PENDING:
            self._has_ended = True
            needed = self._replicas.needed(self._claim.level.w)
            kind = Overtaken if False in self._answers.values() else UnknownOutcome
            self._then(None if outcome is WON else kind(needed, len(vouching), "its reservation has ended early"))

    def tick(self) -> None:
        waited_ms = self._now.now_ms - self.started_ms
        if waited_ms >= self._hedge_ms(self._awaited):
            self._ask_all()
            self._count(is_late=waited_ms >= self._timeout_ms)
