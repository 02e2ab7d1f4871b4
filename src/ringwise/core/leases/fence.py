"""The fence of a key (R11): an update succeeds only if a majority of the owners *vouches* that no other one ran beside it.

An owner vouches after a majority has the write, in one of two ways:

* Its grant still stands. So the next holder will read after this moment, and see the write.
* It has exactly the written record. Then it ends the grant of any other holder, which may have read before.

With three owners, the acknowledgement of the write says the first (consensus/hold.py). This module asks in all other cases.
tests/core/leases/test_late_holder_model.py checks these rules.
"""

from __future__ import annotations

from collections.abc import Callable

from ringwise.core.consistency import MAJORITY
from ringwise.core.errors import Failure, Overtaken, UnknownOutcome
from ringwise.core.leases.granter import Reservations
from ringwise.core.leases.holder import Claim
from ringwise.core.leases.poll import Poll, Polls
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Answer, Vouch, Vouched, encode


class Fence(Poll):
    """Asks the owners about one write. `then` gets None if it has succeeded."""

    def __init__(
        self, polls: Polls, claim: Claim, local: Reservations, written: bytes, then: Callable[[Failure | None], None]
    ) -> None:
        super().__init__(polls, claim.slot, claim.level)
        question = Vouch(self.id, claim.slot, claim.rkey, written)
        self.frame, self._then = encode(question), then
        if self.replicas.is_majority([claim.peer, *self._peers.up(self.replicas.writers)]):
            self.ask(claim.owners)
        else:  # some that count as late have just acknowledged the write
            self.ask(filter(self.replicas.has_vote, self.replicas.writers), even_late=True)
        self.note(claim.peer, local.vouch(claim.peer, question))

    def answer(self, link: Link, message: Answer) -> None:
        self._peers.answered(link.peer, self.id)
        self.note(link.peer, isinstance(message, Vouched) and message.vouches)

    def end(self, is_won: bool) -> None:
        kind = Overtaken if False in self.answers.values() else UnknownOutcome
        needed = self.replicas.needed(MAJORITY)
        self._then(None if is_won else kind(needed, len(self.agreed), "its reservation has ended early"))
