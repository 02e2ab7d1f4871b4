"""An owner answers the prepares and accepts of the leaseholders of a group (R12). The leaseholder's part is in agreement.py.

Each answer is a *vote*, which vote_table.py remembers.

Invariant: a vote is told when the log has it, and in sync mode `batch` when the disk has it (S3). So it is in every mode but
`off` for a linearizable step (R7).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from itertools import compress, islice, takewhile

from msgspec import Struct, structs

from ringwise.core import turn_end
from ringwise.core.consensus.vote_table import LOCAL_LANE, GroupVotes, VoteTable, flagged_in
from ringwise.core.consistency import LOCAL
from ringwise.core.data import record as records
from ringwise.core.data.ballots import NO_BALLOT
from ringwise.core.data.keys import BUCKET_BYTES
from ringwise.core.data.merging.linearizable import is_set_aside
from ringwise.core.leases.granter import Granter
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import messages, refusals
from ringwise.core.peers.chunks import Chunk, decode_chunk
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import (
    AcceptStep,
    AcceptSteps,
    NodeId,
    PrepareStep,
    Settled,
    StepQuestions,
    StepVote,
    StepVotes,
    SyncedWrite,
    Wanted,
    Write,
    encode,
)
from ringwise.core.replication.replica import Replica


def _only_reads(question: PrepareStep | AcceptStep) -> bool:
    return isinstance(question, PrepareStep) and question.only_reads


def _unlogged(vote: StepVote, only_reads: bool) -> StepVote:
    """Returns the vote to send in place of `vote` when the commit log has failed.

    That is a refusal. But if the step only reads, it is the same vote, marked as not logged.
    """
    return structs.replace(vote, is_logged=False) if only_reads else StepVote(vote.id, refusals.NOT_WRITING)


class _AfterLog(Struct):
    then: Callable[[], None]
    log_offset: int = -1  # what the store awaits at the end of the callback's turn; -1 until then


class StepAcceptor(VoteTable):
    """This node's Paxos acceptor for the steps on keys. The leaseholder that it answers may be this node."""

    __slots__ = ("__dict__", "_live", "_replica", "_turn", "waiting")

    def __init__(self, shared: SharedState, granter: Granter, replica: Replica) -> None:
        super().__init__(shared, granter)
        self._live = shared.buckets.live
        self._turn = shared.turn
        self._replica = replica
        self.waiting: deque[_AfterLog] = deque()
        granter.votes = self
        self._turn.on(turn_end.VOTES, self.note_logged)

    def receive(self, link: Link, message: PrepareStep | AcceptStep) -> None:
        if self._early is not None:
            self.when_loaded(partial(self.receive, link, message))
            return
        vote = self._vote_for(link, message)
        self.tell(vote, lambda told: self._peers.post(link, encode(told)), _only_reads(message), message.is_synced)

    def receive_questions(self, link: Link, message: StepQuestions) -> None:
        if self._early is not None:
            self.when_loaded(partial(self.receive_questions, link, message))
            return
        votes = [self._vote_for(link, each) for each in message.questions]

        def logged() -> None:
            told = [*map(_unlogged, votes, map(_only_reads, message.questions))] if self._store.failed else votes
            self._peers.post(link, encode(StepVotes(message.id, told)))

        self.after_log(logged, any(each.is_synced for each in message.questions))

    def _vote_for(self, link: Link, message: PrepareStep | AcceptStep) -> StepVote:
        """Returns this node's vote on another node's prepare or accept. If that vote completes the majority for an accept,
        this node also stores the changes as ordinary records, unless they may hide a plain SET.
        """
        self._shared.requests += 1
        if isinstance(message, PrepareStep):
            vote = self.vote(link.peer, message)
        else:
            if message.changes and not message.is_chosen:
                decode_chunk(message.changes)  # bad bytes close the link now, and do not wait in the log
            vote = self.vote(link.peer, message)
            if self.granter.with_sets and message.changes and not vote.refused:
                vote = self._with_passed_sets(vote, decode_chunk(message.changes))
            if message.is_chosen and not (vote.refused or vote.passed):
                kind = SyncedWrite if message.is_synced else Write
                span = messages.ONE_DATACENTER if self.scope_at(message.slot, message.scope) == LOCAL else messages.WIDE
                self._replica.write(link, kind(message.id, message.epoch, message.stamp, message.changes, span=span))
        if message.keeps:
            self.granter.when_wanted(link.peer, message.slot, message.name, partial(self._want, link, message.name))
        return vote

    def receive_several(self, link: Link, message: AcceptSteps) -> None:
        """Answers the accepts of several single-key steps with one vote, and stores their changes as ordinary records. If the
        changes may hide a plain SET, they stay pending, and the vote reports that SET.
        """
        # hot path
        if self._early is not None:
            self.when_loaded(partial(self.receive_several, link, message))
            return
        chunk = decode_chunk(message.chunk)
        epoch = message.epoch
        rows = zip(chunk.slots, chunk.row_keys, chunk.bases, chunk.records, strict=True)
        steps = list(zip(message.names, message.ballots, islice(rows, len(message.names)), strict=True))
        vote = self._vote_on_all(link.peer, message, chunk)
        if not vote.refused:
            receipts = dict(zip(message.with_receipts, rows, strict=True)) if message.with_receipts else {}
            for at, (name, ballot, row) in enumerate(steps):
                self.accept_row(name, ballot, epoch, row, message.is_synced, receipts.get(at))
            vote = self._with_passed_sets(vote, chunk) if self.granter.with_sets else vote
        if not (vote.refused or vote.passed):
            kind = SyncedWrite if message.is_synced else Write
            self._replica.write(link, kind(message.id, epoch, message.stamp, message.chunk))
        self.tell(vote, lambda told: self._peers.post(link, encode(told)), False, message.is_synced)

    def receive_settled(self, link: Link, message: Settled) -> None:
        if self._early is not None:
            self.when_loaded(partial(self.receive_settled, link, message))
            return
        for name, slot, scope, ballot in message.steps:
            if name[:BUCKET_BYTES] in self._live and self._topology.stores(self._peers.me, slot):
                group = self.settle(name, slot, scope, ballot)
                group.must_tell |= message.hands_over
                if message.id and (group.is_row_old or (message.hands_over and not group.row)):
                    self._log(group)
        if message.id:
            self.tell(StepVote(message.id), lambda told: self._peers.post(link, encode(told)))

    def _with_passed_sets(self, vote: StepVote, chunk: Chunk) -> StepVote:
        """Returns `vote` with the plain SETs that have arrived here, and that the changes in `chunk` have not seen.

        The changes may hide these SETs, so the leaseholder has to learn of them before any owner stores the changes (R11).
        """
        rows = zip(chunk.slots, chunk.row_keys, chunk.bases, strict=True)
        passed = []
        room = self._config.frame_bytes_max
        for slot, row_key, base in compress(rows, map(self.granter.with_sets.__contains__, chunk.row_keys)):
            if room > 0 and (self._store.find(slot, row_key) or b"")[records.CHECKSUM] != base[records.CHECKSUM]:
                passed.append((row_key, record := records.encoded(self.granter.overlapping_set(row_key))))
                room -= len(record)
        return structs.replace(vote, passed=tuple(passed))

    def _vote_on_all(self, leaseholder: NodeId, message: AcceptSteps, chunk: Chunk) -> StepVote:
        """Returns one vote for all steps in `message`, which is a refusal if any of them must be refused. It changes no state."""
        if self._store.failed or self._store.is_full:
            return StepVote(message.id, refusals.NOT_WRITING)
        # All are of one incarnation, so the slot that has moved last stands for the others.
        latest = self._topology.moved_last(chunk.slots, message.epoch)
        if refusal := self.refusal(leaseholder, message.epoch, message.names[0], latest):
            return StepVote(message.id, refusal)
        for name, ballot, slot, row_key in zip(
            message.names, message.ballots, chunk.slots, chunk.row_keys, strict=False
        ):
            if ballot < (promised := group.promised if (group := self.votes_on(name)) else self._floor):
                return StepVote(message.id, refusals.OUTBID, promised)
            if message.is_synced and (group is None or group.asked != ballot) and self._would_hide(slot, [row_key]):
                return StepVote(message.id, refusals.OUTBID, promised)
        return StepVote(message.id)

    def _would_hide(self, slot: int, row_keys: Iterable[bytes]) -> bool:
        """Returns whether a linearizable step on these keys could hide a plain SET that the leaseholder has not seen, and that
        may still reach a majority (V10). A record that is not in memory cannot be checked, so it counts as such a SET.
        """
        return any((record := self._store.find(slot, row_key)) is None or is_set_aside(record) for row_key in row_keys)

    def _want(self, link: Link, name: bytes) -> None:
        self._peers.post(link, encode(Wanted(name)))

    def vote(self, leaseholder: NodeId, message: PrepareStep | AcceptStep) -> StepVote:
        """Promises the ballot of a prepare, or accepts the changes of an accept, and returns the vote, which may be a refusal.
        Pass the vote to `tell`, because it must not be counted before the commit log has it.
        """
        # hot path
        topology = self._topology
        name = message.name
        ballot = message.ballot
        if refusal := self.refusal(leaseholder, message.epoch, name, message.slot):
            return StepVote(message.id, refusal)
        if ballot == NO_BALLOT and isinstance(message, PrepareStep):
            return self._check_read_only(message)
        group = self._group(name, message.slot, message.scope)
        is_near = leaseholder not in topology.distant
        promised = group.promised
        crossing = NO_BALLOT
        if isinstance(message, PrepareStep):
            if message.settled > group.settled:
                self._settle(group, message.settled)
            if is_near and (other := self.groups.get(name + LOCAL_LANE if group.lane == name else name)):
                promised = max(promised, other.near)
                crossing = self._crossing(other)
            # R11: the leaseholder of a grant that has told of no open step may update the key with this name, and will not
            # prepare.
            if name in message.row_keys and self.granter.is_held_by_other(leaseholder, name):
                return StepVote(message.id, refusals.OUTBID, promised)
        elif (
            message.is_synced and group.asked != ballot and self._would_hide(message.slot, flagged_in(message.changes))
        ):
            return StepVote(message.id, refusals.OUTBID, promised)
        if ballot < promised:
            return StepVote(message.id, refusals.OUTBID, promised)
        has_doubt = group.is_open and group.asked != ballot
        # Of more than three owners, one could compare its records before this step, and another one when it has forgotten it.
        if not (group.must_tell or (isinstance(message, PrepareStep) and message.only_reads)):
            group.must_tell = len(topology.in_scope(topology.owner_set[message.slot], message.scope).owners) > 3
        self._open_step(group, ballot, is_near)
        if message.is_synced:
            self._guard(group, message.row_keys if isinstance(message, PrepareStep) else flagged_in(message.changes))
        if isinstance(message, AcceptStep):
            if self._store.failed or self._store.is_full:
                return StepVote(message.id, refusals.NOT_WRITING)
            group.must_tell |= message.must_tell
            self.accept(group, ballot, message.epoch, message.changes)
            return StepVote(message.id)
        if message.row_keys and group.used is not None and message.row_keys not in group.used:
            group.used += (message.row_keys,)
        if self.phantoms.watches:
            self.phantoms.note(message.row_keys)
        if not message.only_reads:
            if not (group.is_row_open or leaseholder == self._peers.me):
                self._log(group)
            group.may_change = True
        return StepVote(message.id, 0, group.accepted, group.changes, self._differing(message), has_doubt, crossing)

    def refusal(self, leaseholder: NodeId, epoch: int, name: bytes, slot: int) -> int:
        """Returns the code with which this node has to refuse a leaseholder's prepare or accept, or 0 if it may vote.

        BEHIND means that this node's topology is older than the leaseholder's `epoch`. STALE means that the slot has moved
        since, the bucket was flushed or dropped, or the leaseholder is no longer a member.
        """
        topology = self._topology
        if epoch > topology.epoch:
            return refusals.BEHIND
        is_void = name[:BUCKET_BYTES] not in self._live or leaseholder in topology.former
        return refusals.STALE if is_void or topology.changed[slot] > epoch else 0

    def _check_read_only(self, message: PrepareStep) -> StepVote:
        """Answers a prepare without a ballot. The vote lists the keys whose records differ here, and says if a step is open."""
        accepted = NO_BALLOT
        if (group := self.votes_on(message.name, message.scope)) is not None:
            self._settle(group, message.settled)
            accepted = group.accepted
        return StepVote(message.id, 0, accepted, b"", self._differing(message), message.name in self._open)

    def _differing(self, message: PrepareStep) -> list[int]:
        """Returns the ordinals of the keys whose records here differ from the leaseholder's, or are not in memory."""
        # hot path
        if not message.checksums:
            return []
        found = map(self._store.find, [message.slot] * len(message.row_keys), message.row_keys)
        own = [record and record[records.CHECKSUM] for record in found]
        if own == message.checksums:
            return []
        return [at for at, pair in enumerate(zip(own, message.checksums, strict=False)) if pair[0] != pair[1]]

    def _crossing(self, other: GroupVotes) -> bytes:
        """Returns the ballot of an open step in the group's `other` lane that must end before a new step begins, or
        NO_BALLOT.

        An open step that only reads need not end first, unless its lane is no longer used: then nobody else would finish it.
        """
        matters = other.may_change or self.scope_at(other.slot, other.scope) != other.scope
        return other.near if matters and other.near > other.settled else NO_BALLOT

    def tell(
        self, vote: StepVote, then: Callable[[StepVote], None], only_reads: bool = False, is_synced: bool = False
    ) -> None:
        """Calls `then` with the vote once the commit log has it, as `after_log` does. If the log has failed, `then` gets a
        refusal instead, unless the vote is for a step that `only_reads`.
        """
        self.after_log(lambda: then(_unlogged(vote, only_reads) if self._store.failed else vote), is_synced)

    def after_log(self, then: Callable[[], None], is_synced: bool = False) -> None:
        """Calls `then` once the commit log has all entries of this turn, and this turn's writes have been acknowledged. It also
        waits for the disk if `is_synced` is set, or if the sync mode demands that (S3).
        """
        self.waiting.append(_AfterLog(partial(self._shared.synced_log.after, then) if is_synced else then))
        self._turn.asked |= turn_end.VOTES

    def note_logged(self) -> None:
        """Runs the callbacks of `after_log` at the end of a turn. Those that still wait for the disk stay for a later turn."""
        store = self._store
        waiting = self.waiting
        if store.failed or store.awaited <= store.synced:
            due = [*waiting]
            waiting.clear()
        else:
            due = []
            for each in takewhile(lambda each: each.log_offset < 0, reversed(waiting)):
                each.log_offset = store.awaited
            while waiting and waiting[0].log_offset <= store.synced:
                due.append(waiting.popleft())
        for each in due:
            each.then()
        if waiting:
            self._turn.next |= turn_end.VOTES
