"""The leaseholder's part in the agreement on the steps of one group (R12). The owners' part is in acceptor.py.

    prepare: a majority promises a ballot, compares the keys that the steps have used, and tells what is pending
        ─▶ accept: a majority logs the changes, so they are *chosen* ─▶ ordinary records on a majority ─▶ settled

Nothing here depends on the lease, which only keeps two proposers from disturbing each other. With three owners, the proposer
logs first. So the other owner knows that the changes are chosen, and stores them at once.

Steps that change nothing begin with a *read-only check*: a prepare without a ballot. It leaves no trace, and disturbs nobody.
It is enough if a majority has the same records, and no open step. tests/core/leases/test_late_leaseholder_model.py checks
these rules.
"""

from __future__ import annotations

from collections.abc import Container, Sequence
from enum import Enum
from functools import partial
from typing import NamedTuple, TypeAlias

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.consensus.key_queue import PROMISE, KeyQueue
from ringwise.core.consensus.rounds import Round, Rounds
from ringwise.core.consensus.vote_table import other_scope
from ringwise.core.consistency import MAJORITY
from ringwise.core.data.ballots import NO_BALLOT
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.errors import WHOLE_OR_NOT, Busy, Failure, QuorumNotReached, UnknownOutcome, WritesStopped
from ringwise.core.fibers import Future, wait
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import refusals
from ringwise.core.peers.messages import AcceptStep, NodeId, PrepareStep, SettledStep, StepVote

Phase = Enum("Phase", "NEW CHECKING PREPARING PROMISED ACCEPTING CHOSEN ENDED")
NEW, CHECKING, PREPARING, PROMISED, ACCEPTING, CHOSEN, ENDED = Phase  # These are faster than the attributes.

_Head: TypeAlias = tuple[int, int, int, int, bytes, bytes, bool]  # A prepare and an accept begin with these fields.


class LeaseLost(Busy):
    """The steps need another lease. Nothing has happened, and no client hears of it."""


class Promise(NamedTuple):
    """What a majority of the owners has answered to a prepare."""

    pending: bytes  # These changes have to be finished before any other step.
    unread: Container[int]  # The keys at these ordinals still have to be read.
    is_crossed: bool  # A step of this data centre is open in the other lane.


class Agreement:
    """One Paxos ballot, which this node proposes for the running steps of a queue. `scope` says whose majority counts.

    `check`, `prepare` and `accept` wait on a fiber. They raise LeaseLost if the steps can begin again, or another Failure.
    """

    def __init__(self, shared: SharedState, rounds: Rounds, queue: KeyQueue, scope: int) -> None:
        self._shared = shared
        self._rounds = rounds
        self._acceptor = rounds.acceptor
        self._queue = queue
        self._lease = queue.lease
        self._me = shared.peers.me
        self._ballot = NO_BALLOT
        self.scope = scope
        self.phase = NEW
        self._other_settled = rounds.acceptor.settled(queue.row_key, other_scope(scope))
        # An earlier proposer may have left changes at another owner. Unless a step is accepted, they can take effect later.
        self.has_doubt = False
        self.may_accept = False  # A majority has logged its promise.
        self.may_change = False  # It has also logged that a step is open.
        self._is_clear = False  # A majority has promised, and had nothing pending.
        self._pending_ballot = NO_BALLOT  # The last prepare has found pending changes with this ballot.
        self._comparers: set[NodeId] = set()  # These owners have answered each prepare.
        self._writers: Sequence[NodeId] = ()  # These stored the slot when this node accepted the changes.
        self._is_sent = False  # An owner may have accepted the changes.

    @property
    def is_check(self) -> bool:
        return self.phase is CHECKING

    # -- promise

    def check(self, row_keys: list[bytes], checksums: list[bytes]) -> Promise:
        """Runs a read-only check in place of the first `prepare`. Returns an empty promise if a majority has these checksums and
        no open step, and raises LeaseLost otherwise. No prepare or accept can follow.
        """
        assert self.phase is NEW, "a read-only check has no ballot"
        self.phase = CHECKING
        self._acceptor.being_checked.add(self._queue.row_key)
        self._wait_for_old_votes()
        round_, question = self._ask_for_promises(row_keys, checksums, True, b"")
        own = self._acceptor.votes_on(self._queue.row_key, self.scope)  # It counts as it is now; see `prepare`.
        votes = _agreeing(round_)
        newest = max([own.accepted if own else NO_BALLOT, *(vote.ballot for vote in votes)])
        if any(vote.has_doubt for vote in votes) or not self._is_read(round_, question, newest):
            raise LeaseLost
        if any(vote.differing for vote in votes):
            self._queue.require_again(PROMISE)
            raise LeaseLost
        return Promise(b"", (), False)

    def prepare(
        self, row_keys: list[bytes], checksums: list[bytes], only_reads: bool, promised_by: NodeId = b""
    ) -> Promise:
        """Asks a majority to promise the ballot, and to compare their records of these keys with `checksums`. The call may be
        repeated with other keys. `promised_by` is an owner whose promise came with its grant.
        """
        assert self.phase in (NEW, PREPARING, PROMISED), "after an accept, a ballot reads nothing"
        if self._wait_for_old_votes():
            promised_by = b""
        if self.phase is NEW:
            self._ballot = self._lease.take_ballot() or self._acceptor.new_ballot()
        self.phase = PREPARING
        round_, question = self._ask_for_promises(row_keys, checksums, only_reads, promised_by)
        newest = self._newest_vote(round_)
        # A later step may have dropped the pending changes. All owners hear of that step before a majority forgets it, but
        # in a single round one owner may have voted before it heard, and another after it forgot. So a second prepare has
        # to find the changes again. For the same reason, this node's own state counts as it is after the round.
        if newest.changes and newest.ballot != self._pending_ballot:
            self._pending_ballot = newest.ballot
            return self.prepare(row_keys, checksums, only_reads=False)
        is_logged = True
        crossing = NO_BALLOT
        differing = set[int]()
        for vote in _agreeing(round_):
            is_logged = is_logged and vote.is_logged
            crossing = max(crossing, vote.crossing)
            differing.update(vote.differing)
        self.phase = PROMISED
        self._is_clear = not newest.changes
        self.may_accept = is_logged
        self.may_change |= not only_reads
        self._comparers = {*round_.agreed} & (self._comparers or {*round_.agreed})
        self._acceptor.note_ballot(crossing)
        unread = differing if self._is_read(round_, question, newest.ballot) else range(len(row_keys))
        return Promise(newest.changes, unread, crossing > self._other_settled)

    def _wait_for_old_votes(self) -> bool:
        """Waits until this node has loaded the votes from before its start, and returns whether it has had to wait."""
        if self._acceptor.is_loaded:
            return False
        wait(self._acceptor.when_loaded)
        return True

    def _ask_for_promises(
        self, row_keys: list[bytes], checksums: list[bytes], only_reads: bool, promised_by: NodeId
    ) -> tuple[Round, PrepareStep]:
        """Sends the prepare, adds this node's own vote, and waits for a majority. Raises a Failure if no majority agrees.

        A read-only check that runs without a lease asks only the owners chosen at first, and raises LeaseLost if they do not
        agree. The steps then request a lease, because that request can turn to other owners.
        """
        acceptor = self._acceptor
        lease = self._lease
        ended = Future()
        round_, head = self._new_round(ended, has_fixed_voters=lease.has_no_grants)
        if not lease.owners and not self.is_majority_up(self.scope):
            round_.close()
            raise QuorumNotReached(round_.replicas.needed(MAJORITY), 1)
        settled = acceptor.settled(lease.row_key, self.scope)
        is_synced = lease.level.synced
        question = PrepareStep(*head, settled, row_keys, checksums, only_reads, is_synced)
        own = acceptor.vote(self._me, PrepareStep(*head, settled, row_keys, [], only_reads, is_synced))
        if promised_by:
            round_.count(promised_by, StepVote(round_.id))
        round_.send(question, lease.owners)
        acceptor.tell(own, partial(round_.count, self._me), only_reads, is_synced)
        ended.get()
        if not round_.is_won:
            raise LeaseLost if lease.has_no_grants else self._failure_of(round_)
        return round_, question

    def _newest_vote(self, round_: Round) -> StepVote:
        """Returns the vote with the greatest accepted ballot, this node's own included. Among equal ballots, one without pending
        changes wins. Sets `has_doubt` if an owner reports an earlier step that is still open.
        """
        if (own := self._acceptor.votes_on(self._queue.row_key, self.scope)) is None:
            raise LeaseLost
        newest = StepVote(0, 0, own.accepted, own.changes)
        for vote in _agreeing(round_):
            if vote.ballot > newest.ballot or (vote.ballot == newest.ballot and not vote.changes):
                newest = vote
            self.has_doubt |= vote.has_doubt
        return newest

    def _is_read(self, round_: Round, question: PrepareStep, newest: bytes) -> bool:
        """Returns whether this prepare counts as a quorum read of the keys whose checksums were equal.

        For that, `newest`, the greatest ballot that a voter has accepted, must have been settled when this node asked.
        Otherwise an owner may have compared its records just before it stored the changes of that ballot.
        """
        replicas = round_.replicas
        is_enough = replicas.votes(round_.agreed, reading=True) >= replicas.needed(self._lease.level.r)
        return is_enough and newest <= question.settled and not replicas.moves

    # -- accept

    def accept(self, changes: bytes, may_be_stored: bool = False) -> NodeId:
        """Asks a majority to accept the changes, and waits until they are chosen. Returns another owner that has already stored
        them, or b"". `may_be_stored` says that the other owners have the records from which the changes were made.
        """
        assert self.phase is PROMISED, "only a majority of promises allows an accept"
        self.phase = ACCEPTING
        round_ = self._ask_to_accept(changes, may_be_stored)
        while round_.has_moved and self._may_ask_new_owners():
            round_ = self._ask_to_accept(changes, may_be_stored=False)
        if not round_.is_won or self._is_flushed:  # T5: a reader may have seen the changes before the flush.
            raise self._failure_of(round_)
        self.phase = CHOSEN
        return round_.stored_at if round_.stored_at in self._comparers else b""

    def _ask_to_accept(self, changes: bytes, may_be_stored: bool) -> Round:
        """Logs this node's own vote, asks the other owners, and returns the round when it has ended, whether won or not."""
        lease = self._lease
        shared = self._shared
        ended = Future()
        round_, head = self._new_round(ended)
        is_chosen = may_be_stored and self._is_any_other_enough(round_.replicas)
        is_synced = lease.level.synced or self.has_doubt  # R7: the step that it finishes or drops may be linearizable.
        question = AcceptStep(*head, shared.clock.last, changes, is_chosen, self.has_doubt, is_synced)

        def send(own: StepVote) -> None:
            if round_.is_open and own.refused:
                round_.close()
                ended.set(_unknown(round_))
            elif round_.is_open:
                round_.send(question, lease.owners)
                round_.count(self._me, own)

        if shared.topology.stores(self._me, lease.slot):
            self._acceptor.tell(self._accept_here(round_, question), send, False, is_synced)
        else:
            round_.send(question, lease.owners)
            round_.note(self._me, None)
        ended.get()
        return round_

    def _accept_here(self, round_: Round, question: AcceptStep) -> StepVote:
        """Returns this node's vote on the accept. If that is a refusal, it closes the round and raises a Failure instead."""
        self._writers = round_.replicas.writers
        own = self._acceptor.vote(self._me, question)
        if not own.refused:
            self._is_sent |= bool(question.changes)
            return own
        round_.close()
        if self._is_sent:
            raise _unknown(round_)
        if own.refused == refusals.NOT_WRITING:
            raise WritesStopped(self._shared.store.failure or "the memtable is full; try again")
        raise LeaseLost

    def _is_any_other_enough(self, replicas: Replicas) -> bool:
        """Returns whether this node and any single other owner together are a majority."""
        if not replicas.special:
            return len(replicas.owners) <= 3 and self._me in replicas.owners
        others = [owner for owner in replicas.writers if owner != self._me and replicas.has_vote(owner)]
        return all(replicas.is_majority((self._me, owner)) for owner in others)

    def _may_ask_new_owners(self) -> bool:
        """Returns whether an accept may be repeated at the slot's present owners, after a move of the slot has interrupted it
        (T4).

        It may if this node is still an owner, or if no owner was added. A new owner learns only the ballots that the earlier
        owners still remembered (recovery.py), so it might accept a ballot that they would have refused.
        """
        topology = self._shared.topology
        writers = topology.sets[topology.owner_set[self._queue.slot]].writers
        return self._is_sent and not self._is_flushed and (self._me in writers or {*writers} <= {*self._writers})

    # -- settle

    def end(self, is_stored: bool) -> None:
        """Ends the agreement, and settles its ballot here and at the owners in this data centre, unless changes may still be
        pending. `is_stored` says that a majority has stored the accepted changes.
        """
        phase = self.phase
        self.phase = ENDED
        assert phase is not ENDED
        queue = self._queue
        if phase is CHECKING:
            self._acceptor.being_checked.discard(queue.row_key)
            return
        is_untouched = self._is_clear and not self._is_sent
        is_settled = (is_stored and self.may_accept) if self.has_doubt else (is_stored or is_untouched)
        if is_settled and not self._is_flushed:
            replicas = self._replicas(self.scope)
            nearby = [each for each in replicas.writers if each not in replicas.distant]
            step = SettledStep(queue.row_key, queue.slot, self.scope, self._ballot)
            self._rounds.settle(step, nearby, at_release=self._lease.keeps)  # The next prepare tells it, too.

    # -- what all phases use

    def _new_round(self, ended: Future, has_fixed_voters: bool = False) -> tuple[Round, _Head]:
        lease = self._lease
        epoch = self._shared.topology.epoch
        round_ = Round(self._rounds, lease.row_key, (lease.slot,), epoch, lease.level, ended.set, has_fixed_voters)
        return round_, (round_.id, epoch, lease.slot, self.scope, lease.row_key, self._ballot, lease.keeps)

    def _failure_of(self, round_: Round) -> Failure:
        """Returns the failure for a lost round: an unknown outcome if an owner may have accepted the changes, LeaseLost if
        another try may help, and otherwise QuorumNotReached.
        """
        if self._is_sent:
            return _unknown(round_)
        is_outbid = any(vote.refused == refusals.OUTBID for vote in round_.votes.values())
        if round_.has_moved or self._is_flushed or is_outbid or None in round_.answers.values():
            return LeaseLost()
        return QuorumNotReached(round_.replicas.needed(MAJORITY), len(round_.agreed))

    def _replicas(self, scope: int) -> Replicas:
        topology = self._shared.topology
        return topology.in_scope(topology.owner_set[self._queue.slot], scope)

    def is_majority_up(self, scope: int) -> bool:
        replicas = self._replicas(scope)
        return replicas.is_majority([self._me, *self._shared.peers.up(replicas.writers)])

    @property
    def _is_flushed(self) -> bool:
        return self._queue.row_key[:BUCKET_BYTES] not in self._shared.buckets.live


def _agreeing(round_: Round) -> list[StepVote]:
    return [vote for vote in round_.votes.values() if not vote.refused]


def _unknown(round_: Round) -> UnknownOutcome:
    return UnknownOutcome(round_.replicas.needed(MAJORITY), len(round_.agreed), WHOLE_OR_NOT)
