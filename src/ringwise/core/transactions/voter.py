"""An owner's votes on the participants of transactions (R17), at their leaseholder and at its voters. The protocol is in
voting.py.

A transaction's lease on some groups is their ordinary lease (R11) together with a promise (R12). So other steps wait for it,
and take the groups over if it lapses. It never queues, and all its groups share one lease.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import filterfalse
from math import inf

from ringwise.core.consensus.acceptor import StepAcceptor
from ringwise.core.data.record import CHECKSUM
from ringwise.core.errors import Failure
from ringwise.core.fibers import wait
from ringwise.core.leases.granter import BULK_ID
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import refusals
from ringwise.core.peers.chunks import decode_chunk
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import BulkGroup, LockGroups, NodeId, RenewGroups, StepVote, UnlockGroups, encode

RENEWAL_SHARE = 0.25  # A lease is renewed after this share of a request timeout.


@dataclass(eq=False, slots=True)
class TransactionLease:
    """One lease and one Paxos ballot, under which a transaction holds several groups of keys at an owner."""

    peer: NodeId
    ballot: bytes
    epoch: int
    scope: int
    is_synced: bool
    renewed_ms: float
    names: dict[bytes, None] = field(default_factory=dict)
    id: int = BULK_ID

    def granted(self, slot: int, row_key: bytes) -> None:
        raise AssertionError("it takes only free groups")

    def lapse(self) -> None:
        """Ignores the loss of the lease. The Paxos promises stay, and they alone decide whether the transaction can commit."""


class Voter:
    """This owner's side of the vote on a transaction. It checks by checksums that it has the same records as the transaction
    has read, promises the transaction's ballot, and accepts its intents.
    """

    def __init__(self, shared: SharedState, acceptor: StepAcceptor) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._clock = shared.clock
        self._now = shared.now
        self._timers = shared.timers
        self._config = shared.config
        self._loader = shared.loader
        self._pending_groups = shared.pending_rows.groups
        self._long_steps = shared.long_steps
        self._acceptor = acceptor
        self._granter = acceptor.granter
        self._loading: set[bytes] = set()  # These ballots have requests that wait for the disk, and are still wanted.
        self.leases: dict[bytes, TransactionLease] = {}  # the leases that other nodes hold, by ballot
        self._deadlines = self._timers.watch(self.leases, self._config.request_timeout_ms, self._check)

    def unfit(self, groups: Sequence[BulkGroup], ballot: bytes) -> list[int]:
        """Returns the ordinals of the groups that another step uses here, or whose checksums differ. It may wait, or raise a
        Failure.

        A new owner skips the checksums of a slot that it is still copying. That is safe because its vote then counts only
        together with the vote of the owner that it replaces (T4).
        """
        # hot path
        if not self._acceptor.is_loaded:
            wait(self._acceptor.when_loaded)
        records = self._loader.records_of([(group.slot, row_key) for group in groups for row_key in group.row_keys])
        checksums = [record[CHECKSUM] for record in records]
        end = 0
        unfit = []
        taken = vote.groups if (vote := self._acceptor.joint.by_ballot.get(ballot)) else ()
        for at, group in enumerate(groups):
            start, end = end, end + len(group.row_keys)
            is_same = checksums[start:end] == group.checksums or self._is_filling(group.slot)
            if not (is_same and (group.name in taken or self._is_available(group, ballot))):
                unfit.append(at)
        return unfit

    def _is_filling(self, slot: int) -> bool:
        return self._topology.sets[self._topology.owner_set[slot]].filling == self._peers.me

    def _is_available(self, group: BulkGroup, ballot: bytes) -> bool:
        # hot path
        if group.name in self._granter.open_groups:
            return group.intent is not None and self._acceptor.has_promised(group.name, ballot)
        return group.intent is None or (
            self._granter.is_free(group.name) and self._acceptor.can_promise(group.name, ballot)
        )

    def take(self, lease: TransactionLease, groups: list[BulkGroup]) -> None:
        """Promises the lease's ballot for the written groups, and adds them to the lease. None of `groups` may be `unfit`.

        The key of the decision comes as a group with an empty intent. It gets the promise but is not leased, so that a node which
        has to find out the decision need not wait for the lease.
        """
        # hot path
        acceptor = self._acceptor
        is_near = lease.peer not in self._topology.distant
        lease.names.update({each.name: None for each in groups if each.intent is not None})
        for each in groups:
            if each.intent == b"" and not acceptor.is_open(each.name):
                terms = lease.ballot, each.row_keys, lease.is_synced, lease.scope, is_near
                votes = acceptor.promise(each.name, each.slot, *terms)
                if lease.peer != self._peers.me:
                    acceptor.log_open(votes)
        if with_intents := [each for each in groups if each.intent]:
            self._granter.lock(lease, with_intents)
            acceptor.promise_all(lease, with_intents)

    def accept(self, lease: TransactionLease, groups: list[BulkGroup]) -> None:
        if with_intents := [each for each in groups if each.intent]:
            self._acceptor.accept_all(lease, with_intents)

    def let_go(self, lease: TransactionLease | None, message: UnlockGroups) -> None:
        # hot path
        acceptor = self._acceptor
        names = message.names
        if (vote := acceptor.joint.by_ballot.get(message.ballot)) and not vote.groups.keys().isdisjoint(names):
            if message.is_settled and vote.is_accepted:
                acceptor.settle_all(vote, message.may_lack)
                names = [*filterfalse(vote.groups.__contains__, names)]
            else:
                acceptor.take_apart(vote)
        for name in names if message.is_settled else ():
            self._settle(name, message)
        if lease is not None:
            for name in message.names:
                lease.names.pop(name, None)
            self._granter.unlock(lease, message.names)

    def _settle(self, name: bytes, message: UnlockGroups) -> None:
        """Settles a transaction's ballot on one group. If this node has only promised the ballot, it withdraws the promise
        instead. Settling would drop the pending changes of earlier ballots, and perhaps no majority has confirmed that there are
        none.
        """
        acceptor = self._acceptor
        ballot = message.ballot
        if (votes := acceptor.votes_on(name)) is not None and votes.asked == ballot:
            if not message.may_lack:
                self._pending_groups.pop(name, None)
            if votes.accepted == ballot:
                acceptor.settle(name, votes.slot, votes.scope, ballot)
                if votes.since_ms < acceptor.logged_ms.get(name, -inf):  # V8: its changes are older than its row.
                    acceptor.shrink(votes)
            else:
                acceptor.withdraw(name, ballot)

    def renew(self, leases: Sequence[TransactionLease]) -> None:
        """Renews these leases. The steps that wait for their groups do not time out before the next renewal (B6). The first group
        of a lease may have a promise without an intent, which is renewed too, so that it does not count as abandoned.
        """
        for lease in leases:
            lease.renewed_ms = self._now.now_ms
            if vote := self._acceptor.joint.by_ballot.get(lease.ballot):
                vote.used_ms = lease.renewed_ms
            if (first := self._acceptor.groups.get(next(iter(lease.names), b""))) and first.asked == lease.ballot:
                first.used_ms = lease.renewed_ms
        for slot in self._granter.slots_awaiting({*leases}):
            self._timers.after(RENEWAL_SHARE * self._config.request_timeout_ms, self._long_steps.keep_busy(slot))

    # -- for the leaseholders at other nodes

    def receive(self, link: Link, message: LockGroups) -> None:
        self._shared.requests += 1
        self._clock.follow(message.stamp, self._now.wall_ms)
        self._shared.fibers.start(self._answer, link, message)

    def _answer(self, link: Link, message: LockGroups) -> None:
        only_reads = all(each.intent is None for each in message.groups)
        self._loading.add(message.ballot)
        try:
            vote = self._vote(link.peer, message, only_reads)
        except Failure:  # A record cannot be loaded, so another owner has to vote.
            vote = StepVote(message.id, refusals.OVERLOADED)
        self._loading.discard(message.ballot)
        self._acceptor.tell(vote, lambda told: self._peers.post(link, encode(told)), only_reads, message.is_synced)

    def _vote(self, leaseholder: NodeId, message: LockGroups, only_reads: bool) -> StepVote:
        # hot path
        acceptor = self._acceptor
        ballot = message.ballot
        groups = message.groups
        unfit = self.unfit(groups, ballot)
        if self._store.failed and not only_reads:
            return StepVote(message.id, refusals.NOT_WRITING)
        if not (groups and ballot in self._loading) or (self._store.is_full and not only_reads):
            return StepVote(message.id, refusals.OVERLOADED)
        latest = self._topology.moved_last([each.slot for each in groups], message.epoch)
        if refusal := acceptor.refusal(leaseholder, message.epoch, groups[0].name, latest):
            return StepVote(message.id, refusal)
        if unfit:
            return StepVote(message.id, refusals.OUTBID, acceptor.new_ballot(), differing=unfit)
        if not only_reads:
            self._take_all(leaseholder, message)
        return StepVote(message.id)

    def _take_all(self, leaseholder: NodeId, message: LockGroups) -> None:
        new = TransactionLease(
            leaseholder, message.ballot, message.epoch, message.scope, message.is_synced, self._now.now_ms
        )
        lease = self.leases.setdefault(message.ballot, new)
        self._deadlines.note_new()
        for group in message.groups:
            if group.intent:
                decode_chunk(group.intent)  # Bad bytes close the link now, and do not wait in the log.
        self.take(lease, message.groups)
        self.accept(lease, message.groups)

    def receive_renewal(self, _link: Link, message: RenewGroups) -> None:
        self.renew([*filter(None, map(self.leases.get, message.ballots))])

    def receive_unlock(self, _link: Link, message: UnlockGroups) -> None:
        self._loading.discard(message.ballot)
        self.let_go(lease := self.leases.get(message.ballot), message)
        if lease is not None and not lease.names:
            del self.leases[message.ballot]

    def _check(self, lease: TransactionLease) -> float:
        if self._now.now_ms < (due_ms := lease.renewed_ms + self._peers.timeout_ms):
            return due_ms
        del self.leases[lease.ballot]
        self._granter.lapse(lease, lease.names)
        return inf
