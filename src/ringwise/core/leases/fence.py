"""The fence of a key (R11): an update succeeds only if a majority of the owners confirms that no other one ran beside it.

An owner confirms the lease after a majority has the write, in one of two ways:

* Its grant still stands. So the next leaseholder will read after this moment, and see the write.
* It has exactly the written record. Then it ends the grant of any other leaseholder, which may have read before.

With three owners, the granting owner's acknowledgement of the write says the first. In all other cases, the owners are asked.
tests/core/leases/test_late_leaseholder_model.py checks these rules.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from math import inf
from typing import NamedTuple, TypeAlias

from ringwise.core.consistency import MAJORITY
from ringwise.core.errors import Failure, Overtaken, UnknownOutcome
from ringwise.core.leases.acquirer import Lease
from ringwise.core.leases.granter import Granter
from ringwise.core.leases.poll import Poll, Polls
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import Answer, ConfirmLease, ConfirmReply, encode

Then: TypeAlias = Callable[[Failure | None], None]


class _Write(NamedTuple):
    """A write that W owners have stored, and whose lease is not confirmed yet."""

    lease: Lease
    checksum: bytes
    stored_ms: float
    then: Then


class Fences:
    """Checks that this node's leases have lasted until their writes were stored."""

    def __init__(self, shared: SharedState, polls: Polls, local: Granter) -> None:
        self._peers = shared.peers
        self._now = shared.now
        self._polls = polls
        self._local = local
        self._awaiting: dict[Lease, _Write] = {}  # the writes that their granting owner has not acknowledged yet
        self._deadlines = shared.timers.watch(self._awaiting, shared.config.hedge_ms, self._check_granter)

    def check(self, lease: Lease, checksum: bytes, then: Then) -> None:
        """Calls `then`, now or later, with None if the lease has lasted until W owners stored the write with this checksum, and
        otherwise with the Failure for the client.
        """
        # hot path
        if lease.is_safe():
            then(None)
        elif lease.is_confirmed is None:
            write = self._awaiting[lease] = _Write(lease, checksum, self._now.now_ms, then)
            lease.wait_for_granter(partial(self._go_on, write))
            self._deadlines.note_new()
        else:
            _Question(self._polls, lease, self._local, checksum, then)

    def _check_granter(self, write: _Write) -> float:
        """Stops waiting for the granting owner's acknowledgement of a write if it is overdue. All owners are then asked to
        confirm the lease. Returns when to check next.
        """
        if self._now.now_ms < (due_ms := write.stored_ms + self._peers.hedge_ms(write.lease.owners)):
            return due_ms
        write.lease.give_up_granter()
        return inf

    def _go_on(self, write: _Write) -> None:
        del self._awaiting[write.lease]
        self.check(write.lease, write.checksum, write.then)


class _Question(Poll):
    """Asks the owners of a key to confirm that this node's lease on the key has lasted until its write was stored."""

    def __init__(self, polls: Polls, lease: Lease, local: Granter, checksum: bytes, then: Then) -> None:
        super().__init__(polls, lease.slot, lease.level)
        question = ConfirmLease(self.id, lease.slot, lease.row_key, checksum)
        self.frame = encode(question)
        self._then = then
        if self.replicas.is_majority([lease.peer, *self._peers.up(self.replicas.writers)]):
            self.ask(lease.owners)
        else:  # Some owners that count as late have just acknowledged the write.
            self.ask(filter(self.replicas.has_vote, self.replicas.writers), even_late=True)
        self.note(lease.peer, local.confirm_lease(lease.peer, question))

    def answer(self, link: Link, message: Answer) -> None:
        self._peers.answered(link.peer, self.id)
        self.note(link.peer, isinstance(message, ConfirmReply) and message.confirms)

    def end(self, is_won: bool) -> None:
        kind = Overtaken if False in self.answers.values() else UnknownOutcome
        needed = self.replicas.needed(MAJORITY)
        self._then(None if is_won else kind(needed, len(self.agreed), "its reservation has ended early"))
