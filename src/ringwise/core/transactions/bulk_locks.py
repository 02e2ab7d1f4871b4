"""An owner's side of a bulk part (R17), at its holder and at its partner. The protocol is in bulk_part.py.

A lock is a reservation (R11) together with a promise (R12). So other steps wait for it, and take the group over if it lapses.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from ringwise.core.consensus.acceptor import GroupVotes, StepAcceptor
from ringwise.core.consistency import EVERYWHERE
from ringwise.core.data.record import CHECKSUM
from ringwise.core.leases.granter import BULK_ID
from ringwise.core.peers import messages
from ringwise.core.peers.chunks import decode_chunk
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import BulkGroup, LockGroups, NodeId, StepVote, UnlockGroups, encode
from ringwise.core.store.shared_state import NodeProtocol, SharedState


@dataclass(slots=True)
class BulkLock:
    """It holds the reservations of one part."""

    peer: NodeId
    ballot: bytes
    epoch: int = field(default=0, compare=False)
    has_lapsed: bool = field(default=False, compare=False)
    id: int = BULK_ID

    def granted(self, slot: int, rkey: bytes) -> None:
        raise AssertionError("it takes only free groups")

    def lapse(self) -> None:
        self.has_lapsed = True


class BulkLocks(NodeProtocol):
    def __init__(self, shared: SharedState, acceptor: StepAcceptor) -> None:
        super().__init__(shared)
        self._acceptor, self._reservations = acceptor, acceptor.reservations
        self._loading: set[bytes] = set()  # the ballots of requests that wait for the disk, and are still wanted

    @property
    def can_vote(self) -> bool:
        store = self._store
        return self._acceptor.is_loaded and not (store.failed or store.is_full or store.waits_for_sync)

    def is_available(self, group: BulkGroup, ballot: bytes) -> bool:
        """HOT"""
        if group.intent is None:
            return group.name not in self._reservations.open_groups
        return self._reservations.is_free(group.slot, group.name) and self._acceptor.is_calm(group.name, ballot)

    def has_same(self, group: BulkGroup) -> bool:
        """Whether this node has its records, in memory. HOT"""
        for rkey, checksum in zip(group.rkeys, group.checksums, strict=True):
            if (record := self._store.find(group.slot, rkey)) is None or record[CHECKSUM] != checksum:
                return False
        return True

    def load(self, groups: Iterable[BulkGroup]) -> None:
        """On a fiber. A record that cannot be loaded counts as different."""
        self._loader.wait_for_all([(group.slot, rkey) for group in groups for rkey in group.rkeys])

    def lock(self, lock: BulkLock, group: BulkGroup) -> GroupVotes:
        """One that `is_available`. HOT"""
        self._reservations.reserve(lock, group.slot, group.name)
        return self._acceptor.promise(group.name, group.slot, lock.ballot, group.rkeys)

    def unlock(self, lock: BulkLock, names: Sequence[bytes], is_settled: bool) -> None:
        """A mere promise is withdrawn, since no majority may have seen that nothing earlier is pending. HOT"""
        for name in names:
            if is_settled and (votes := self._acceptor.groups.get(name)) is not None and votes.asked == lock.ballot:
                if votes.accepted == lock.ballot:
                    self._acceptor.settle(name, votes.slot, EVERYWHERE, lock.ballot)
                else:
                    self._acceptor.withdraw(name, lock.ballot)
            self._reservations.unlock(lock, name)

    # -- at the partner

    def receive(self, link: Link, message: LockGroups) -> None:
        self._shared.requests += 1
        self._clock.follow(message.stamp, self._now.wall_ms)
        self._shared.fibers.start(self._answer, link, message)

    def _answer(self, link: Link, message: LockGroups) -> None:
        self._loading.add(message.ballot)
        self.load(message.groups)
        vote = self._vote(link.peer, message)
        self._loading.discard(message.ballot)
        self._acceptor.tell(vote, lambda told: self._peers.post(link, encode(told)))

    def _vote(self, holder: NodeId, message: LockGroups) -> StepVote:
        acceptor, ballot, groups = self._acceptor, message.ballot, message.groups
        if not (groups and self.can_vote and ballot in self._loading):
            return StepVote(message.id, messages.NOT_WRITING)
        latest = max([each.slot for each in groups], key=self._topology.changed.__getitem__)
        if refusal := acceptor.refusal(holder, message.epoch, groups[0].name, latest):
            return StepVote(message.id, refusal)
        if others := [
            at for at, each in enumerate(groups) if not (self.is_available(each, ballot) and self.has_same(each))
        ]:
            return StepVote(message.id, messages.OUTBID, acceptor.new_ballot(), differing=others)
        lock = BulkLock(holder, ballot, message.epoch)
        for group in groups:
            if group.intent:
                decode_chunk(group.intent)  # bad bytes close the link now, and do not wait in the log
                acceptor.accept(self.lock(lock, group), ballot, message.epoch, group.intent)
            elif group.intent is not None:
                acceptor.promise_with_grant(group.name, group.slot, ballot, group.name, is_synced=False)
        return StepVote(message.id)

    def receive_unlock(self, link: Link, message: UnlockGroups) -> None:
        self._loading.discard(message.ballot)
        self.unlock(BulkLock(link.peer, message.ballot), message.names, message.is_settled)
