"""The holder's part in the agreement on the steps of a group (R12). The owners' part is in acceptor.py.

    prepare: a majority promises a ballot, compares the keys that the steps have used, and tells what is pending
        ─▶ accept: a majority logs the changes, so they are *chosen* ─▶ ordinary records on a majority ─▶ settled

Nothing here depends on the reservation, which only keeps two holders from disturbing each other. With three owners, the holder
logs first. So the other owner knows that the changes are chosen, and stores them at once.

Steps that change nothing first *look*: a prepare without a ballot. It leaves no trace, and disturbs nobody. It is enough if a
majority has the same records, and no open step. tests/core/leases/test_late_holder_model.py checks these rules.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from enum import Enum
from functools import partial
from typing import NamedTuple, Protocol

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.consensus.acceptor import StepAcceptor
from ringwise.core.consensus.hold import PROMISE, Hold
from ringwise.core.consensus.vote_table import other_scope
from ringwise.core.consistency import MAJORITY, Level
from ringwise.core.data.ballots import NO_BALLOT
from ringwise.core.data.collections import deltas
from ringwise.core.data.collections.collection_sync import has_all, is_stub
from ringwise.core.data.keys import BUCKET_BYTES, key_of
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.linearizable import is_linearizable, refuses
from ringwise.core.data.merging.validation import is_state, is_state_or_delta
from ringwise.core.data.record import head_of
from ringwise.core.errors import WHOLE_OR_NOT, Failure, QuorumNotReached, UnknownOutcome, WritesStopped
from ringwise.core.leases.poll import Poll, Polls
from ringwise.core.local.shared_state import SharedState
from ringwise.core.local.step_rows import as_late_write, with_change
from ringwise.core.operations.group import Drafts, OutOfReach
from ringwise.core.peers import messages
from ringwise.core.peers.chunks import decode_chunk
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import (
    AcceptStep,
    Answer,
    NodeId,
    PrepareStep,
    SettledStep,
    StepVote,
    WriteReply,
    encode,
)
from ringwise.core.peers.topology_sync import sync_topology
from ringwise.core.slices import paced
from ringwise.core.transfer.staged_copies import StagedCopies

Phase = Enum("Phase", "NEW LOOKING PREPARING PROMISED ACCEPTING CHOSEN ENDED")
NEW, LOOKING, PREPARING, PROMISED, ACCEPTING, CHOSEN, ENDED = Phase  # faster than the attributes


class Promise(NamedTuple):
    """What a majority has told."""

    pending: bytes  # changes that have to be finished before any other step
    unread: Container[int]  # the positions of the keys for which the checksums were no read
    is_crossed: bool  # a step of this data centre is open in the other lane


class Proposer(Protocol):
    """Gets one of these calls for each `prepare` and `accept` (proposer.py)."""

    def promised(self, promise: Promise) -> None: ...

    def chosen(self, stored_at: NodeId) -> None:
        """`stored_at`: an owner that has the changes as ordinary records already, or b""."""

    def not_agreed(self, failure: Failure | None) -> None:
        """None: nothing has happened, and the steps can begin again."""


class Unmerged(NamedTuple):
    """Pending changes that are not in the drafts, by row key."""

    late: dict[bytes, bytes]  # their keys have become linearizable since (V10)
    lacking: dict[bytes, bytes]  # the stubs of copies that this node has not staged (V11)
    passed: set[bytes]  # these are in the drafts, but have not seen the value that their key has


def merge_pending(drafts: Drafts, changes: bytes, staged: StagedCopies, evicted_upto: int) -> Unmerged:
    """Merges pending changes into the drafts. S7: an absent key gets none up to the stamp `evicted_upto`. It may pause."""
    chunk, unmerged = decode_chunk(changes), Unmerged({}, {}, set())
    for rkey, sent in paced(zip(chunk.rkeys, chunk.records, strict=True)):
        if not sent:  # it names the decision on an intent (R17)
            continue
        change = (is_stub(sent) and staged.resolve(rkey, sent)) or sent
        try:
            draft = drafts.open(key_of(rkey), False)
        except OutOfReach:
            draft = None
        if evicted_upto and draft is not None and not draft.record and _is_evictable(change, evicted_upto):
            continue
        if draft is not None and not refuses(draft.record, change):
            if _has_passed(change, draft.record):
                unmerged.passed.add(rkey)
            draft.record = with_change(draft.record, change)
            if is_stub(change) and not has_all(draft.record, change):
                unmerged.lacking[rkey] = change
        elif is_stub(change) and not staged.has_result(rkey, change):
            unmerged.lacking[rkey] = change
        elif state := as_late_write(change):
            unmerged.late[rkey] = state
    return unmerged


def _is_evictable(change: bytes, upto: int) -> bool:
    return is_state(change) and not is_linearizable(change) and versions.max_stamp(change) <= upto


def _has_passed(change: bytes, record: bytes) -> bool:
    if deltas.is_delta(change) and versions.is_hidden(record, record):  # an earlier race has left that value
        return False
    if not is_state_or_delta(change) or (value := versions.newest(head_of(record))) is None:
        return False
    return not (versions.seen_dots(change).has(*value.dot) or versions.has_seen_all(record, change))


class Voting(Poll):
    """Counts the votes on a prepare or an accept."""

    is_outbid = False
    stored_at = b""  # an owner that has stored the changes as ordinary records

    def __init__(self, polls: Polls, slot: int, level: Level, acceptor: StepAcceptor) -> None:
        super().__init__(polls, slot, level)
        self._acceptor, self._topology = acceptor, polls.topology
        self.votes: list[StepVote] = []

    def answer(self, link: Link, message: Answer) -> None:
        if not isinstance(message, StepVote):
            if isinstance(message, WriteReply) and not (message.positions or message.refused or message.hidden):
                self.stored_at = link.peer
            return
        self._peers.answered(link.peer, self.id)
        if message.refused:
            sync_topology(self._peers, self._topology, link, {message.refused})
        if message.refused == messages.BEHIND and self.is_open:  # it has got the topology now
            if not self._peers.ask(link.peer, self, self.frame):
                self.lost(link.peer)
        elif message.refused != messages.STALE:  # else this node is about to get it
            self.count(link.peer, message)

    def count(self, owner: NodeId, vote: StepVote) -> None:
        if vote.refused == messages.OUTBID:
            self.is_outbid = True
            self._acceptor.note_ballot(vote.ballot)
        elif not vote.refused:
            self.votes.append(vote)
            for rkey, record in vote.passed:
                self._acceptor.reservations.note_set_elsewhere(rkey, record)
        self.note(owner, not vote.refused)


class _Round(Voting):
    """A prepare or an accept, under one topology."""

    question: PrepareStep | AcceptStep

    def __init__(self, agreement: Agreement, ballot: bytes) -> None:
        hold = agreement.hold
        super().__init__(agreement.polls, hold.slot, hold.level, agreement.acceptor)
        self._agreement = agreement
        self.head = self.id, self._topology.epoch, hold.slot, agreement.scope, hold.rkey, ballot, hold.keeps

    def send(self) -> None:
        self.frame = encode(self.question)
        if not (isinstance(self.question, AcceptStep) and self.question.is_chosen):  # that is answered as a write, too
            self.shared = self.question
        self.ask(self._agreement.hold.owners)

    def check(self, is_slow: bool, is_late: bool) -> None:
        """A slow look gives way to a reservation, which learns to avoid the slow owner."""
        agreement = self._agreement
        if self.is_open and (agreement.has_moved(self.question.epoch) or (is_slow and agreement.hold.only_looks)):
            self.close()
            agreement.moved(self)
        elif self.frame or is_late:  # else it waits for this node's own log
            super().check(is_slow, is_late)

    def end(self, is_won: bool) -> None:
        self._agreement.ended(self, is_won)


class Agreement:
    """One ballot, for the steps that share a reservation. `scope` chooses the lane."""

    def __init__(
        self, shared: SharedState, polls: Polls, acceptor: StepAcceptor, hold: Hold, scope: int, proposer: Proposer
    ) -> None:
        self.polls, self.acceptor, self.hold, self._shared, self._proposer = polls, acceptor, hold, shared, proposer
        self._me, self._ballot, self.scope, self.phase = shared.peers.me, NO_BALLOT, scope, NEW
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

    @property
    def is_look(self) -> bool:
        return self.phase is LOOKING

    def look(self, rkeys: list[bytes], checksums: list[bytes]) -> None:
        """In the place of the first `prepare`. Nothing can follow it."""
        assert self.phase is NEW, "a look has no ballot"
        self.phase = LOOKING
        self.acceptor.looking.add(self.hold.rkey)
        self.prepare(rkeys, checksums, only_reads=True)

    def prepare(self, rkeys: list[bytes], checksums: list[bytes], only_reads: bool, promised_by: NodeId = b"") -> None:
        """It may be repeated, with other keys. `promised_by`: an owner that has answered it with its grant."""
        acceptor, hold = self.acceptor, self.hold
        if not acceptor.is_loaded:
            acceptor.when_loaded(partial(self.prepare, rkeys, checksums, only_reads))
            return
        if self.phase is NEW:
            self.phase, self._ballot = PREPARING, hold.take_ballot() or acceptor.new_ballot()
        elif self.phase is not LOOKING:
            assert self.phase in (PREPARING, PROMISED), "after an accept, a ballot reads nothing"
            self.phase = PREPARING
        poll, settled = _Round(self, self._ballot), acceptor.settled(hold.rkey, self.scope)
        is_synced = hold.level.synced
        poll.question = PrepareStep(*poll.head, settled, rkeys, checksums, only_reads, is_synced)
        if not hold.owners and not self.is_majority_up(self.scope):
            poll.close()
            self._proposer.not_agreed(QuorumNotReached(poll.replicas.needed(MAJORITY), 1))
            return
        own = acceptor.vote(self._me, PrepareStep(*poll.head, settled, rkeys, [], only_reads, is_synced))
        if promised_by:
            poll.count(promised_by, StepVote(poll.id))
        poll.send()
        acceptor.tell(own, partial(poll.count, self._me), only_reads, is_synced)

    def _replicas(self, scope: int) -> Replicas:
        topology = self._shared.topology
        return topology.in_scope(topology.owner_set[self.hold.slot], scope)

    def is_majority_up(self, scope: int) -> bool:
        replicas = self._replicas(scope)
        return replicas.is_majority([self._me, *self._shared.peers.up(replicas.writers)])

    def accept(self, changes: bytes, may_be_stored: bool = False) -> None:
        """`may_be_stored`: the other owners have the records from which the changes were made."""
        assert self.phase in (PROMISED, ACCEPTING), "only a majority of promises allows an accept"
        self.phase, hold, poll = ACCEPTING, self.hold, _Round(self, self._ballot)
        is_chosen = may_be_stored and self._is_any_other_enough(poll.replicas)
        # R7: the step that it finishes or drops may be a linearizable one.
        is_synced = hold.level.synced or self.has_doubt
        poll.question = AcceptStep(*poll.head, self._shared.clock.last, changes, is_chosen, self.has_doubt, is_synced)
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
        self.acceptor.tell(own, partial(self._logged, poll), False, is_synced)

    def _is_any_other_enough(self, replicas: Replicas) -> bool:
        """For a majority with this node."""
        if not replicas.special:
            return len(replicas.owners) <= 3 and self._me in replicas.owners
        others = [owner for owner in replicas.writers if owner != self._me and replicas.has_vote(owner)]
        return all(replicas.is_majority((self._me, owner)) for owner in others)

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
        self._proposer.not_agreed(UnknownOutcome(poll.replicas.needed(MAJORITY), len(poll.agreed), WHOLE_OR_NOT))

    def has_moved(self, epoch: int) -> bool:
        return self._shared.topology.changed[self.hold.slot] > epoch or self._is_flushed

    @property
    def _is_flushed(self) -> bool:
        return self.hold.rkey[:BUCKET_BYTES] not in self._shared.buckets.live

    def moved(self, poll: _Round) -> None:
        """T4: the present owners are asked to accept the same. They have the votes of the earlier ones (recovery.py)."""
        topology = self._shared.topology
        writers = topology.sets[topology.owner_set[self.hold.slot]].writers
        if not isinstance(poll.question, AcceptStep) or not self._is_sent:
            self._proposer.not_agreed(None)
        elif not self._is_flushed and (self._me in writers or {*writers} <= {*self._writers}):
            # No other node knows of all ballots that were forgotten.
            self.accept(poll.question.changes)
        else:
            self._unknown(poll)

    def ended(self, poll: _Round, is_won: bool) -> None:
        if is_won and isinstance(poll.question, PrepareStep):
            (self._looked if self.is_look else self._promised)(poll, poll.question)
        elif self._is_flushed and self._is_sent:  # T5: a reader may have seen the changes before the flush
            self._unknown(poll)
        elif self._is_flushed:
            self._proposer.not_agreed(None)
        elif is_won:
            assert self.phase is ACCEPTING, "changes are chosen once"
            self.phase = CHOSEN
            self._proposer.chosen(poll.stored_at if poll.stored_at in self._comparers else b"")
        elif self._is_sent:
            self._unknown(poll)
        elif poll.is_outbid or None in poll.answers.values():
            self._proposer.not_agreed(None)
        else:
            self._proposer.not_agreed(QuorumNotReached(poll.replicas.needed(MAJORITY), len(poll.agreed)))

    def _looked(self, poll: _Round, question: PrepareStep) -> None:
        """As in `_promised`, this node's own state counts as it is now."""
        own = self.acceptor.votes_on(self.hold.rkey, self.scope)
        newest, has_doubt, differs = own.accepted if own else NO_BALLOT, False, False
        for vote in poll.votes:
            if vote.ballot > newest:
                newest = vote.ballot
            has_doubt, differs = has_doubt or vote.has_doubt, differs or bool(vote.differing)
        if has_doubt or not self._is_read(poll, question, newest):
            self._proposer.not_agreed(None)
        elif differs:
            self.hold.require(PROMISE)
            self._proposer.not_agreed(None)
        else:
            self._proposer.promised(Promise(b"", (), False))

    def _is_read(self, poll: _Round, question: PrepareStep, newest: bytes) -> bool:
        """An owner may have compared its records just before it got a step that was not yet settled when this node asked."""
        replicas = poll.replicas
        is_enough = replicas.votes(poll.agreed, reading=True) >= replicas.needed(self.hold.level.r)
        return is_enough and newest <= question.settled and not replicas.moves

    def _promised(self, poll: _Round, question: PrepareStep) -> None:
        """All owners hear of a step that has dropped another before a majority forgets it. But one may have voted before it
        heard, and another after it forgot. So this node's own state counts as it is now, and changes count as pending only if a
        second prepare finds them."""
        own = self.acceptor.votes_on(self.hold.rkey, self.scope)
        if own is None:
            self._proposer.not_agreed(None)
            return
        newest, is_logged, crossing, differing = StepVote(0, 0, own.accepted, own.changes), True, NO_BALLOT, set[int]()
        for vote in poll.votes:
            if vote.ballot > newest.ballot or (vote.ballot == newest.ballot and not vote.changes):
                newest = vote
            self.has_doubt |= vote.has_doubt
            is_logged, crossing = is_logged and vote.is_logged, max(crossing, vote.crossing)
            differing.update(vote.differing)
        if newest.changes and newest.ballot != self._pending_ballot:
            self._pending_ballot = newest.ballot
            self.prepare(question.rkeys, question.checksums, only_reads=False)
            return
        assert self.phase is PREPARING
        self.phase, self._is_clear, self.may_accept = PROMISED, not newest.changes, is_logged
        self.may_change |= not question.only_reads
        self._comparers = {*poll.agreed} & (self._comparers or {*poll.agreed})
        if self._is_read(poll, question, newest.ballot):
            unread: Container[int] = differing
        else:
            unread = range(len(question.rkeys))
        self.acceptor.note_ballot(crossing)
        self._proposer.promised(Promise(newest.changes, unread, crossing > self._other_settled))

    def end(self, is_stored: bool) -> None:
        """Tells the owners if nothing is left open. `is_stored`: a majority has all that was accepted, as ordinary records."""
        phase, self.phase = self.phase, ENDED
        assert phase is not ENDED
        if phase is LOOKING:
            self.acceptor.looking.discard(self.hold.rkey)
            return
        has_ended = (
            is_stored and self.may_accept if self.has_doubt else is_stored or (self._is_clear and not self._is_sent)
        )
        if not has_ended or self._is_flushed:
            return
        hold = self.hold
        step = SettledStep(hold.rkey, hold.slot, self.scope, self._ballot)
        self.acceptor.settle(*step)
        replicas = self._replicas(self.scope)
        tell = partial(
            hold.reserving.tell_settled, step, [each for each in replicas.writers if each not in replicas.distant]
        )
        if hold.keeps:  # its next prepare tells it, too
            hold.reserving.before_release[hold.rkey] = tell
        else:
            tell()
