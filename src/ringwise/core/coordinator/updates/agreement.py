"""The holder's part in the agreement on the steps of a group (R12). The owners' part is in replica/step_acceptor.py.

    prepare: a majority promises a ballot, compares the keys that the steps have used, and tells what is pending
        ─▶ accept: a majority logs the changes, so they are *chosen* ─▶ ordinary records on a majority ─▶ settled

Nothing here depends on the reservation, which only keeps two holders from disturbing each other. With three owners, the holder
logs first. So the other owner knows that the changes are chosen, and stores them at once.
tests/core/replica/test_late_holder_model.py checks these rules.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import NamedTuple, Protocol

from msgspec import structs

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.consistency import MAJORITY
from ringwise.core.coordinator.updates.hold import Hold
from ringwise.core.coordinator.updates.poll import Poll, Polls
from ringwise.core.data.keys import BUCKET_BYTES, key_of
from ringwise.core.data.register import NO_BALLOT
from ringwise.core.errors import Failure, QuorumNotReached, UnknownOutcome, WritesStopped
from ringwise.core.operations.group import Drafts, NeedsMore
from ringwise.core.peers import messages
from ringwise.core.peers.chunks import decode_chunk
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import (
    AcceptStep,
    Answer,
    NodeId,
    PrepareStep,
    Settled,
    SettledStep,
    StepVote,
    WriteReply,
    encode,
)
from ringwise.core.peers.topology_sync import sync_topology
from ringwise.core.replica.shared_state import SharedState
from ringwise.core.replica.step_acceptor import StepAcceptor, lane_of, other_scope
from ringwise.core.replica.step_rows import as_late_write, with_change
from ringwise.core.slices import paced


class Promise(NamedTuple):
    """What a majority has told."""

    pending: bytes  # changes that have to be finished before any other step
    unread: Sequence[int]  # the positions of the keys for which the checksums were no read
    is_crossed: bool  # a step of this data centre is open in the other lane


class Proposer(Protocol):
    """Gets one of these calls for each `prepare` and `accept` (group_hold.py)."""

    def promised(self, promise: Promise) -> None: ...

    def chosen(self, stored_at: NodeId) -> None:
        """`stored_at`: an owner that has the changes as ordinary records already, or b""."""

    def not_agreed(self, failure: Failure | None) -> None:
        """None: nothing has happened, and the steps can begin again."""


def merge_pending(drafts: Drafts, changes: bytes) -> dict[bytes, bytes]:
    """Merges pending changes into the drafts. Returns those whose keys have become linearizable since, by row key (V10).
    Raises Later."""
    chunk, late = decode_chunk(changes), {}
    for rkey, change in paced(zip(chunk.rkeys, chunk.records, strict=True)):
        try:
            draft = drafts.open(key_of(rkey), False)
        except NeedsMore:
            if state := as_late_write(change):
                late[rkey] = state
        else:
            draft.record = with_change(draft.record, change)
    return late


class _Round(Poll):
    """A prepare or an accept, under one topology."""

    def __init__(self, agreement: Agreement, question: PrepareStep | AcceptStep) -> None:
        super().__init__(agreement.polls, agreement.hold)
        self._agreement, self._topology = agreement, agreement.polls.topology
        self.question = structs.replace(question, id=self.id, epoch=self._topology.epoch)
        self.votes: list[StepVote] = []
        self.is_outbid = False
        self.stored_at = b""

    def send(self) -> None:
        self.frame = encode(self.question)
        self.ask(self._agreement.hold.owners)

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, WriteReply) and not (message.positions or message.refused):
            self.stored_at = link.peer
        if not isinstance(message, StepVote):
            return
        self._peers.answered(link.peer, self.id)
        sync_topology(self._peers, self._topology, link, {message.refused})
        if message.refused == messages.BEHIND and self.is_open:  # it has got the topology now
            if not self._peers.ask(link.peer, self, self.frame):
                self.lost(link.peer)
        elif message.refused != messages.STALE:  # else this node is about to get it
            self.count(link.peer, message)

    def count(self, owner: NodeId, vote: StepVote) -> None:
        if vote.refused == messages.OUTBID:
            self.is_outbid = True
            self._agreement.acceptor.note_ballot(vote.ballot)
        elif not vote.refused:
            self.votes.append(vote)
        self.note(owner, not vote.refused)

    def tick(self, is_slow: bool, is_late: bool) -> None:
        if self.is_open and self._agreement.has_moved(self.question.epoch):
            self.close()
            self._agreement.moved(self)
        elif self.frame or is_late:  # else it waits for this node's own log
            super().tick(is_slow, is_late)

    def end(self, is_won: bool) -> None:
        self._agreement.ended(self, is_won)


class Agreement:
    """One ballot, for the steps that share a reservation. `scope` chooses the lane."""

    def __init__(
        self, shared: SharedState, polls: Polls, acceptor: StepAcceptor, hold: Hold, scope: int, proposer: Proposer
    ) -> None:
        self.polls, self.acceptor, self.hold, self._shared, self._proposer = polls, acceptor, hold, shared, proposer
        self._me, self._ballot, self.scope = shared.peers.me, NO_BALLOT, scope
        self._other_settled = acceptor.settled(hold.rkey, other_scope(scope))
        # An earlier holder may have left changes at another owner. Unless a step is accepted, they can take effect later.
        self.has_doubt = False
        self.may_accept = False  # a majority has logged its promise
        self.may_change = False  # and that a step is open
        self._is_clear = False  # a majority has promised, and had nothing pending
        self._pending_ballot = NO_BALLOT  # of the changes that the last prepare has found
        self._comparers: set[NodeId] = set()  # the owners that have answered each prepare
        self._writers: Sequence[NodeId] = ()  # of the slot, when this node accepted the changes
        self._is_sent = False  # an owner may have accepted the changes

    def prepare(self, rkeys: list[bytes], checksums: list[bytes], only_reads: bool) -> None:
        """It may be repeated, with other keys."""
        acceptor, hold = self.acceptor, self.hold
        if not acceptor.is_loaded:
            acceptor.when_loaded(partial(self.prepare, rkeys, checksums, only_reads))
            return
        if self._ballot == NO_BALLOT:
            self._ballot = acceptor.new_ballot()
        settled = acceptor.settled(hold.rkey, self.scope)
        head = 0, 0, hold.slot, self.scope, hold.rkey, self._ballot, hold.keeps
        poll = _Round(self, PrepareStep(*head, settled, rkeys, checksums, only_reads))
        if not hold.owners and not self.is_majority_up(self.scope):
            poll.close()
            self._proposer.not_agreed(QuorumNotReached(poll.replicas.needed(MAJORITY), 1))
            return
        own = acceptor.vote(self._me, structs.replace(poll.question, checksums=[]))
        poll.send()
        acceptor.tell(own, partial(poll.count, self._me), only_reads)

    def _replicas(self, scope: int) -> Replicas:
        topology = self._shared.topology
        return topology.in_scope(topology.owner_set[self.hold.slot], scope)

    def is_majority_up(self, scope: int) -> bool:
        replicas = self._replicas(scope)
        return replicas.is_majority([self._me, *self._shared.peers.up(replicas.writers)])

    def accept(self, changes: bytes, may_be_stored: bool = False) -> None:
        """`may_be_stored`: the other owners have the records from which the changes were made."""
        hold = self.hold
        head = 0, 0, hold.slot, self.scope, hold.rkey, self._ballot, hold.keeps
        # Of more than three owners, one could compare its records before this step, and another one when it has forgotten it.
        must_tell = self.has_doubt or len(self._replicas(self.scope).owners) > 3
        poll = _Round(self, AcceptStep(*head, self._shared.clock.last, changes, False, must_tell))
        others = [owner for owner in poll.replicas.writers if owner != self._me and poll.replicas.has_vote(owner)]
        if may_be_stored and all(poll.replicas.is_majority((self._me, owner)) for owner in others):
            poll.question = structs.replace(poll.question, is_chosen=True)
        if not self._shared.topology.stores(self._me, hold.slot):
            poll.send()
            poll.note(self._me, None)
            return
        self._writers = poll.replicas.writers
        own = self.acceptor.vote(self._me, poll.question)
        if own.refused:
            poll.close()
            self._refused(poll, own)
            return
        self._is_sent |= bool(changes)
        self.acceptor.tell(own, partial(self._logged, poll))

    def _refused(self, poll: _Round, own: StepVote) -> None:
        """By this node. So no other one is asked."""
        if self._is_sent:
            self._unknown(poll)
        elif own.refused == messages.NOT_WRITING:
            self._proposer.not_agreed(WritesStopped(self._shared.store.failure or "the memtable is full; try again"))
        else:
            self._proposer.not_agreed(None)

    def _logged(self, poll: _Round, own: StepVote) -> None:
        if poll.is_open and own.refused:
            poll.close()
            self._unknown(poll)
        elif poll.is_open:
            poll.send()
            poll.count(self._me, own)

    def _unknown(self, poll: _Round) -> None:
        detail = "it takes effect as a whole or not at all"
        self._proposer.not_agreed(UnknownOutcome(poll.replicas.needed(MAJORITY), len(poll.agreed), detail))

    def has_moved(self, epoch: int) -> bool:
        return self._shared.topology.changed[self.hold.slot] > epoch or self._is_flushed

    @property
    def _is_flushed(self) -> bool:
        return self.hold.rkey[:BUCKET_BYTES] not in self._shared.buckets.live

    def moved(self, poll: _Round) -> None:
        """T4: the present owners are asked to accept the same. They have the votes of the earlier ones (settling.py)."""
        topology = self._shared.topology
        writers = topology.sets[topology.owner_set[self.hold.slot]].writers
        if not isinstance(poll.question, AcceptStep) or not self._is_sent or self._is_flushed:
            self._proposer.not_agreed(None)
        elif self._me in writers or {*writers} <= {
            *self._writers
        }:  # no other one knows of all ballots that were forgotten
            self.accept(poll.question.changes)
        else:
            self._unknown(poll)

    def ended(self, poll: _Round, is_won: bool) -> None:
        if is_won and isinstance(poll.question, PrepareStep):
            self._promised(poll, poll.question)
        elif self._is_flushed:
            self._proposer.not_agreed(None)
        elif is_won:
            self._proposer.chosen(poll.stored_at if poll.stored_at in self._comparers else b"")
        elif self._is_sent:
            self._unknown(poll)
        elif poll.is_outbid or None in poll.answers.values():
            self._proposer.not_agreed(None)
        else:
            self._proposer.not_agreed(QuorumNotReached(poll.replicas.needed(MAJORITY), len(poll.agreed)))

    def _promised(self, poll: _Round, question: PrepareStep) -> None:
        """All owners hear of a step that has dropped another before a majority forgets it. But one may have voted before it
        heard, and another after it forgot. So this node's own state counts as it is now, and changes count as pending only if a
        second prepare finds them."""
        own = self.acceptor.groups.get(lane_of(self.hold.rkey, self.scope))
        if own is None:
            self._proposer.not_agreed(None)
            return
        votes = [*poll.votes, StepVote(0, 0, own.accepted, own.changes)]
        newest = max(votes, key=lambda vote: (vote.ballot, not vote.changes))
        self.has_doubt |= any(vote.has_doubt for vote in votes)
        if newest.changes and newest.ballot != self._pending_ballot:
            self._pending_ballot = newest.ballot
            self.prepare(question.rkeys, question.checksums, only_reads=False)
            return
        self._is_clear, self.may_accept = not newest.changes, all(vote.is_logged for vote in votes)
        self.may_change |= not question.only_reads
        replicas = poll.replicas
        self._comparers = {*poll.agreed} & (self._comparers or {*poll.agreed})
        # An owner may have compared its records just before it got a step that was not yet settled when this node asked.
        is_read = newest.ballot <= question.settled and not replicas.moves
        if is_read and replicas.votes(poll.agreed, reading=True) >= replicas.needed(self.hold.level.r):
            unread: Sequence[int] = sorted({at for vote in votes for at in vote.differing if at < len(question.rkeys)})
        else:
            unread = range(len(question.rkeys))
        crossing = max([vote.crossing for vote in votes])
        self.acceptor.note_ballot(crossing)
        self._proposer.promised(Promise(newest.changes, unread, crossing > self._other_settled))

    def end(self, is_stored: bool) -> None:
        """Tells the owners if nothing is left open. `is_stored`: a majority has all that was accepted, as ordinary records."""
        has_ended = (
            is_stored and self.may_accept if self.has_doubt else is_stored or (self._is_clear and not self._is_sent)
        )
        if not has_ended or self._is_flushed:
            return
        hold = self.hold
        step = SettledStep(hold.rkey, hold.slot, self.scope, self._ballot)
        self.acceptor.settle(*step)
        tell = partial(_tell_settled, self._shared, step)
        if hold.keeps:  # its next prepare tells it, too
            hold.reserving.before_release[hold.rkey] = tell
        else:
            tell()


def _tell_settled(shared: SharedState, step: SettledStep) -> None:
    peers, topology, frame = shared.peers, shared.topology, encode(Settled(0, [step]))
    replicas = topology.in_scope(topology.owner_set[step.slot], step.scope)
    for owner in peers.up(replicas.writers):
        if owner not in replicas.distant and (link := peers.links[owner]).ready():
            peers.post(link, frame)
