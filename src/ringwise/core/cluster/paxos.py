"""Paxos: the voters of topology document e decide on document e+1 (T3).

Each epoch is one instance of single-decree Paxos (Lamport, "Paxos Made Simple", 2001). Any member may propose, even if it is no
voter. An instance ends when a node learns document e+1: it then answers late messages with this document.

      proposer                     voters of e                        all members
         |--- Prepare(ballot) -------->|  promise to ignore lower ballots  |
         |<-- Promise(accepted?) ------|                                   |
         |   value = the one accepted at the highest ballot, or my own     |
         |--- Accept(ballot, value) -->|  unless a higher one was promised |
         |<-- Accepted ----------------|                                   |
         |   majority: decided                                             |
         |--- Learn(document e+1) ---------------------------------------->|
         |<-- EpochReport(e+1) --------------------------------------------|   asked for until all members have sent it

Invariants
- Stored before sent: while `dirty`, the node must store state() before it sends `outbox`, and then clear `dirty`. Votes for this
  node's own proposal wait for the disk, too (`_own_votes`). Otherwise a crash could break a promise that was counted.
- A ballot has one value only. So its round is stored before the first message with it, and rounds only rise.
- An acceptor keeps the accepted value until it has document e+1. So at any time, a majority of the voters of e can tell the
  result, or a majority of the voters of e+1 has it.
- A change is a function of the newest document. It returns None if the document contains it already.
- No document is proposed that a member cannot read, because it runs an older version of the program (T6).
"""

import random
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from math import inf

import msgspec
from xxhash import xxh3_64_digest

from ringwise.core.cluster.applicants import Applicants
from ringwise.core.cluster.document import BucketRules, Document, Member, NodeId, TopologyTooNew, epoch_of
from ringwise.core.cluster.document_changes import ChangeRefused, first_document, join, raise_format
from ringwise.core.cluster.formats import Format
from ringwise.core.cluster.joining import Joining
from ringwise.core.cluster.paxos_messages import (
    Accept,
    Accepted,
    Applicant,
    Ballot,
    EpochReport,
    Join,
    JoinRefused,
    Learn,
    PaxosMessage,
    Prepare,
    Promise,
    Rejected,
    Vote,
)
from ringwise.core.cluster.restoring import check_restoring
from ringwise.core.cluster.topology import Topology
from ringwise.core.errors import START_MEMBERS, OlderMembers
from ringwise.core.timers import SOON, Signal
from ringwise.wire.frame import MALFORMED

FORMAT = 1
PROPOSALS_MAX = 64  # waiting changes; the voters decide on one at a time, and operators are not that fast
DEADLINE_MS = 10_000
RETRY_MS = 100  # the first pause after a lost message or a rejection; each further pause is twice as long, up to:
RETRY_MS_MAX = 5_000
IMPOSED_EPOCHS = 1_000_000  # more than the lost voters can have decided by themselves

Change = Callable[[Document], Document | None]
Done = Callable[["Document | ProposalFailed"], None]


class ProposalFailed(Exception):
    """A change was not decided. If `unknown` is set, voters have received it, so it may still be decided later."""

    def __init__(
        self, reason: str, *, unknown: bool = False, refused: bool = False, again: bool = True, answered: int = 0
    ) -> None:
        super().__init__(reason)
        self.reason = reason
        self.unknown = unknown
        self.refused = refused  # the change makes no sense on the present document
        self.again = again  # another try may succeed
        self.answered = answered  # how many voters answered


class PaxosStateDamaged(Exception):
    """The saved state is damaged. A voter without its promises must not vote, but it can join again with an empty directory."""


class _Head(msgspec.Struct, array_like=True):
    format: int


class _Saved(msgspec.Struct, array_like=True, frozen=True):
    format: int
    document: bytes
    round: int
    promised: Ballot | None
    accepted: Ballot | None
    accepted_document: bytes


class _Proposal(msgspec.Struct):
    change: Change
    done: Done
    deadline_ms: float
    sent: bytes = b""  # the document last sent in an Accept. If it is decided, by any proposer, so is this change
    may_be_decided: bool = False  # `sent` was for an epoch whose document this node never saw


class _Attempt(msgspec.Struct):
    """One ballot of this proposer."""

    ballot: Ballot | None  # None during the pause after a rejection
    own: bytes  # the value to propose unless a voter has accepted another one
    value: bytes = b""  # the value to accept, after a majority has promised
    promises: dict[NodeId, Promise] = {}
    accepted: set[NodeId] = set()


class Pace:
    """Schedules retries. The pauses double and are partly random, so that two proposers do not collide for ever."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._pause_ms = float(RETRY_MS)
        self.at_ms: float = 0.0

    def is_due(self, now_ms: float) -> bool:
        """Returns whether the current pause is over. If so, it begins the next, longer pause."""
        if now_ms < self.at_ms:
            return False
        self.at_ms = now_ms + self._pause_ms * self._rng.uniform(0.5, 1.5)
        self._pause_ms = min(2 * self._pause_ms, RETRY_MS_MAX)
        return True


class Paxos:
    """One node's proposer, acceptor and learner. A *proposal* is a change that waits for a decision."""

    def __init__(
        self,
        me: NodeId,
        topology: Topology,
        rng: random.Random,
        saved: bytes | None,
        is_up: Callable[[NodeId], bool] = lambda _: False,
    ) -> None:
        """Resumes from `saved`, the last result of `state`, if any. Raises the errors of `saved_document`."""
        self.me = me
        self.topology = topology
        self.dirty = False
        self.changed = Signal()  # `handle_timer` may have something to do
        self.outbox: list[tuple[NodeId, PaxosMessage]] = []
        self.refused: JoinRefused | None = None  # the last answer to this node's own Join
        self.joining = Joining(me)  # until this node has a document
        self.applicants = Applicants()  # from then on
        self._is_up = is_up
        self._rng = rng
        self._document = b""  # the present document, encoded
        self._round = 0
        self._promised: Ballot | None = None
        self._accepted: Ballot | None = None
        self._accepted_document = b""
        self._finish_ms = 0.0  # when to propose the accepted document again; 0: not known yet
        self._own_votes: list[Vote] = []  # for this node's own proposal; they count once state() is stored
        self._proposals: list[_Proposal] = []
        self._attempt: _Attempt | None = None  # for the first proposal
        self._retry: Pace
        self._joining: dict[NodeId, Member] = {}  # the nodes whose admission is being proposed
        self._epochs: dict[NodeId, int] = {}  # the newest epoch that each member is known to have stored
        self._epoch_requests: dict[NodeId, Pace] = {}  # members that may lack the present document
        self._document_paces: dict[NodeId, Pace] = {}  # when a peer that is behind may get the document again
        if saved is not None:
            self._restore(saved)

    def state(self) -> bytes:
        """Returns the bytes that this node must keep on its disk to resume after a restart."""
        saved = _Saved(FORMAT, self._document, self._round, self._promised, self._accepted, self._accepted_document)
        body = _encoder.encode(saved)
        return xxh3_64_digest(body) + body

    def has_document(self, node: NodeId, epoch: int) -> bool:
        """Returns whether a node is known to have the topology document of this epoch, or a later one, on its disk."""
        if node == self.me:
            return self.topology.epoch >= epoch and not self.dirty
        return self._epochs.get(node, 0) >= epoch

    @property
    def voters_up(self) -> int:
        """Returns how many voters this node believes to be up, including itself if it is a voter."""
        document = self.topology.document
        return sum(node == self.me or self._is_up(node) for node in document.voters) if document is not None else 0

    def create_cluster(self, member: Member, cluster: bytes, replicas: int = 3, others: Sequence[Member] = ()) -> None:
        """Founds a cluster with N = `replicas`. Up to two of the `others` that wait to join are members from the start, so that
        the cluster can go on if this node is lost.
        """
        assert self.topology.document is None and member.id == self.me
        document = first_document(cluster, member, [BucketRules(n=replicas)])
        for other in [each for each in others if each.dc == member.dc][:2]:
            with suppress(ChangeRefused):  # it asks again, and is then told why
                document = join(document, other) or document
        self._install(document)

    def propose(self, change: Change, done: Done, now_ms: float, deadline_ms: float | None = None) -> None:
        """Queues a change for a vote. Calls `done` once, with a document that contains the change, or with ProposalFailed."""
        if len(self._proposals) >= PROPOSALS_MAX:
            done(ProposalFailed(f"{PROPOSALS_MAX} topology changes are waiting already"))
            return
        self.changed.notify()
        self._proposals.append(_Proposal(change, done, now_ms + DEADLINE_MS if deadline_ms is None else deadline_ms))
        self._start_proposal(now_ms)

    def impose(self, change: Change, now_ms: float) -> Document:
        """Applies a change without a vote, because most voters are lost for good (T7, T8). Returns the new document.

        Its epoch jumps far ahead, so lost voters that come back adopt it, whatever they have decided among themselves. Raises
        ChangeRefused if a member that is up has not confirmed the present epoch, or if a member could not read the new format.
        """
        document = self.topology.document
        assert document is not None
        others = [node for node in self.topology.members if node != self.me and self._is_up(node)]
        if unknown := [node for node in others if self._epochs.get(node) != document.epoch]:
            self.outbox += [(node, EpochReport(document.epoch, True)) for node in unknown]
            raise ChangeRefused("the members that are up compare their topologies: try again", again=True)
        changed = change(msgspec.structs.replace(document, epoch=document.epoch + IMPOSED_EPOCHS))
        if changed is not None:
            if older := self.topology.older_members(changed, changed.format):
                raise ChangeRefused(str(OlderMembers(older)))
            self._decided(changed, now_ms)
        return changed or document

    def handle_timer(self, now_ms: float) -> float:
        """Fails overdue proposals, repeats unanswered messages, and makes due proposals. Returns when to run again at the
        latest.
        """
        self._count_own_votes(now_ms)
        self._expire(now_ms)
        if self._proposals and self._retry.is_due(now_ms):
            assert self._attempt is not None, "there is an attempt as long as there is a proposal"
            if self._attempt.ballot is None:
                self._prepare(self._attempt.own)
            else:
                self._ask_voters()
        self._finish_abandoned(now_ms)
        for node in [node for node, pace in self._epoch_requests.items() if pace.is_due(now_ms)]:
            self.outbox.append((node, EpochReport(self.topology.epoch, True)))
        self._raise_format(now_ms)
        deadlines_ms = [each.deadline_ms for each in self._proposals]
        paces: list[Pace] = [*self._epoch_requests.values(), *([self._retry] if self._proposals else ())]
        if self._own_votes and not self.dirty:
            return SOON
        return min([self._finish_ms or inf, *deadlines_ms, *(pace.at_ms for pace in paces)])

    def observe_epoch(self, peer: NodeId, epoch: int, now_ms: float) -> None:
        """Records that `peer` has the document of this epoch, and helps whichever of the two nodes is behind to catch up."""
        self.changed.notify()
        is_member = peer in self.topology.members
        if is_member:
            self._epochs[peer] = max(epoch, self._epochs.get(peer, 0))
        if epoch < self.topology.epoch:
            if is_member or epoch:  # another node without a document has to ask for admission first (Join)
                self._send_document(peer, now_ms)
            return
        self._document_paces.pop(peer, None)
        if epoch > self.topology.epoch:
            self.outbox.append((peer, EpochReport(self.topology.epoch, False)))
        else:
            self._epoch_requests.pop(peer, None)

    def receive(self, sender: NodeId, message: PaxosMessage, now_ms: float) -> None:
        self._count_own_votes(now_ms)
        self.changed.notify()
        match message:
            case Join() if self.topology.document is None and sender == message.member.id:
                self.joining.count(message, now_ms)
            case Join():
                self._admit(sender, message, now_ms)
            case JoinRefused():
                self.refused = message
                self.joining.note_refusal(sender)
            case Applicant():
                if sender in self.topology.members:
                    self.applicants.note(message, now_ms)
            case Learn():
                if self.topology.document is not None or self.joining.trusts(sender):
                    self._learn(sender, message, now_ms)
            case EpochReport():
                if message.ask and message.epoch == self.topology.epoch:
                    self.outbox.append((sender, EpochReport(self.topology.epoch, False)))
                self.observe_epoch(sender, message.epoch, now_ms)
            case Prepare() | Accept():
                self.observe_epoch(sender, message.epoch, now_ms)
                document = self.topology.document
                if document is not None and document.epoch == message.epoch and self.me in document.voters:
                    self.outbox.append((sender, self._vote(message)))
            case _:
                self.observe_epoch(sender, message.epoch, now_ms)
                self._count_vote(sender, message, now_ms)

    # -- acceptor

    def _vote(self, message: Prepare | Accept) -> Vote:
        epoch = message.epoch
        ballot = message.ballot
        if not self._permits(ballot):
            assert self._promised is not None
            return Rejected(epoch, ballot, self._promised)
        if self._promised != ballot:
            self._promised = ballot
            self.dirty = True
        if isinstance(message, Prepare):
            return Promise(epoch, ballot, self._accepted, self._accepted_document)
        if self._accepted != ballot:
            self._accepted = ballot
            self._accepted_document = message.document
            self.dirty = True
        return Accepted(epoch, ballot)

    def _permits(self, ballot: Ballot) -> bool:
        return self._promised is None or ballot >= self._promised

    @property
    def has_undecided(self) -> bool:
        """Returns whether this voter has accepted a document of which it does not know yet whether it is chosen."""
        return self._accepted is not None

    def _finish_abandoned(self, now_ms: float) -> None:
        """Proposes the document that this voter has accepted again, if no decision has come for long. A majority may have
        accepted it while only its proposer knew that, and that node may have died (T4).
        """
        document = self.topology.document
        if self._accepted is None or self._proposals or document is None:
            self._finish_ms = 0.0
        elif not self._finish_ms:  # one voter after another, so that they do not collide
            self._finish_ms = now_ms + DEADLINE_MS * (1 + document.voters.index(self.me))
        elif now_ms >= self._finish_ms:
            accepted = Document.decode(self._accepted_document)
            self.propose(lambda newest: accepted if newest.epoch < accepted.epoch else None, lambda _: None, now_ms)

    # -- proposer

    def _start_proposal(self, now_ms: float) -> None:
        """Starts a ballot for the first queued proposal, unless a ballot is running. A proposal that changes nothing, or is
        refused, ends at once, and the next takes its place.
        """
        while self._proposals and self._attempt is None:
            proposal = self._proposals[0]
            document = self.topology.document
            result: Document | ProposalFailed
            if document is None:
                result = ProposalFailed("this node is not a member of a cluster yet")
            else:
                proposal.may_be_decided |= bool(proposal.sent) and epoch_of(proposal.sent) < document.epoch
                proposal.sent = b""
                try:
                    changed = proposal.change(document)
                    check_restoring(document, changed or document)
                    if changed is not None and (older := self.topology.older_members(changed, changed.format)):
                        raise ChangeRefused(str(OlderMembers(older)), again=True)
                except ChangeRefused as refusal:
                    unknown = proposal.may_be_decided
                    again = refusal.again or unknown
                    result = ProposalFailed(refusal.reason, unknown=unknown, refused=not unknown, again=again)
                else:
                    if changed is not None:
                        assert changed.epoch == document.epoch + 1 and changed.cluster == document.cluster
                        self._retry = Pace(self._rng)
                        self._retry.is_due(now_ms)
                        self._prepare(changed.encode())
                        return
                    result = document
            self._proposals.pop(0)
            proposal.done(result)

    def _raise_format(self, now_ms: float) -> None:
        """Proposes a newer format if all members can read it (T6). Only the first member that is up does so."""
        document = self.topology.document
        if document is None or self._proposals or (changed := raise_format(document)) is None:
            return
        is_first = next(filter(self._is_up, self.topology.members), None) == self.me
        may_propose = is_first and self.voters_up >= document.majority()
        if may_propose and not self.topology.older_members(changed, changed.format):
            self.propose(raise_format, lambda _: None, now_ms)

    def _prepare(self, own: bytes) -> None:
        self._round += 1
        self.dirty = True  # after a restart, this ballot must not be used for another value
        self._attempt = _Attempt((self._round, self.me), own)
        self._ask_voters()

    def _ask_voters(self) -> None:
        """Sends Prepare, or Accept once a majority has promised, to each voter that has not answered it yet."""
        attempt = self._attempt
        document = self.topology.document
        assert attempt is not None and attempt.ballot is not None and document is not None
        message: Prepare | Accept = Prepare(document.epoch, attempt.ballot)
        if attempt.value:
            message = Accept(document.epoch, attempt.ballot, attempt.value)
        answered = attempt.accepted if attempt.value else attempt.promises
        for node in document.voters:
            if node == self.me:
                self._own_votes.append(self._vote(message))
            elif node not in answered:
                self.outbox.append((node, message))

    def _count_own_votes(self, now_ms: float) -> None:
        if not self.dirty:
            votes = self._own_votes
            self._own_votes = []
            for vote in votes:
                self._count_vote(self.me, vote, now_ms)

    def _count_vote(self, voter: NodeId, vote: Vote, now_ms: float) -> None:
        attempt = self._attempt
        document = self.topology.document
        if attempt is None or vote.epoch != self.topology.epoch or vote.ballot != attempt.ballot:
            return
        assert document is not None and voter in document.voters, "only voters are asked"
        match vote:
            case Rejected():
                # Another proposer has a higher ballot. After a pause, `handle_timer` tries again with one above it.
                self._round = max(self._round, vote.promised[0])
                self._attempt = _Attempt(None, attempt.own)
            case Promise() if not attempt.value:
                attempt.promises[voter] = vote
                if len(attempt.promises) >= document.majority():
                    self._choose_value(attempt)
                    self._ask_voters()
            case Accepted() if attempt.value:
                attempt.accepted.add(voter)
                if len(attempt.accepted) >= document.majority():
                    self._decided(Document.decode(attempt.value), now_ms)

    def _choose_value(self, attempt: _Attempt) -> None:
        """Chooses the document for Accept: the one that the promises report with the highest ballot, or else this node's own."""
        promises = attempt.promises.values()
        accepted = [(promise.accepted, promise.document) for promise in promises if promise.accepted is not None]
        if accepted:
            _, attempt.value = max(accepted)
        else:
            attempt.value = self._proposals[0].sent = attempt.own

    def _expire(self, now_ms: float) -> None:
        late = [proposal for proposal in self._proposals if proposal.deadline_ms <= now_ms]
        if not late:
            return
        attempt = self._attempt
        document = self.topology.document
        assert attempt is not None and document is not None, "there is an attempt as long as there is a proposal"
        answered = max(len(attempt.promises), len(attempt.accepted))
        if self._proposals[0] in late:
            self._attempt = None
        self._proposals = [proposal for proposal in self._proposals if proposal.deadline_ms > now_ms]
        for proposal in late:
            reason = f"no majority of the voters agreed in time: {document.majority()} needed, {answered} answered"
            unknown = bool(proposal.sent) or proposal.may_be_decided
            proposal.done(ProposalFailed(reason, unknown=unknown, answered=answered))
        self._start_proposal(now_ms)

    # -- learner

    def _decided(self, document: Document, now_ms: float) -> None:
        """Installs a decided document, sends it to all earlier and present members, and goes on with the proposals."""
        present = self.topology.document
        assert present is not None
        self._install(document)
        members = (member.id for member in (*present.members, *document.members))
        for node in dict.fromkeys([*present.voters, *members]):
            if node != self.me:
                self._send_document(node, now_ms)
        self._resume_proposals(document, now_ms)

    def _learn(self, sender: NodeId, message: Learn, now_ms: float) -> None:
        epoch = epoch_of(message.document)
        if epoch >= self.topology.epoch + IMPOSED_EPOCHS // 2 and sender in self.topology.former:
            return  # T7: two data centres have removed each other
        if epoch > self.topology.epoch:
            document = Document.decode(message.document)
            present = self.topology.document
            # A node without a document accepts only one that has it as a member. Other nodes stay in their cluster.
            if document.member(self.me) is None if present is None else document.cluster != present.cluster:
                return
            self._install(document)
            self.outbox.append((sender, EpochReport(self.topology.epoch, False)))
            self._resume_proposals(document, now_ms)
        self.observe_epoch(sender, epoch, now_ms)

    def _install(self, document: Document) -> None:
        self.changed.notify()
        installed = self.topology.install(document)
        assert installed
        self.dirty = True
        self._document = document.encode()
        self._promised = self._accepted = None
        self._accepted_document = b""
        self._attempt = None
        self.refused = None
        self._request_epochs(document)

    def _request_epochs(self, document: Document) -> None:
        """Schedules a request for its epoch to each node that may still lack `document`. If this node is a voter, it asks any
        such member. Otherwise it asks only voters.
        """
        self._document_paces.clear()
        self._epochs = {member.id: self._epochs.get(member.id, 0) for member in document.members}
        nodes = self._epochs if self.me in document.voters else document.voters
        behind = [node for node in nodes if node != self.me and self._epochs[node] < document.epoch]
        self._epoch_requests = {node: Pace(self._rng) for node in behind}

    def tell_former(self, peer: NodeId, now_ms: float) -> None:
        """Sends the document to a former member, so that it learns of its removal. Repeated calls send at growing intervals."""
        self._send_document(peer, now_ms)

    def _send_document(self, peer: NodeId, now_ms: float) -> None:
        if self._document_paces.setdefault(peer, Pace(self._rng)).is_due(now_ms):
            self.outbox.append((peer, Learn(self._document)))

    def _resume_proposals(self, document: Document, now_ms: float) -> None:
        """Completes the first queued proposal if the decided `document` is the one that it proposed, and starts the next
        ballot.
        """
        if self._proposals and self._proposals[0].sent == self._document:
            self._proposals.pop(0).done(document)
        self._start_proposal(now_ms)

    # -- admission of new members

    def _admit(self, sender: NodeId, request: Join, now_ms: float) -> None:
        """Proposes to admit a node, and ignores its further requests until it has got the new document or a refusal."""
        member = request.member
        if sender != member.id:
            self.outbox.append((sender, JoinRefused("a node can ask to join for itself only", False)))
            return
        if sender in self._joining:
            return
        self._joining[sender] = member
        asking = [*request.followers, Applicant(member, request.nodes)]

        def change(document: Document) -> Document | None:
            return self._join(document, member, partial(self.applicants.check, document, member, asking, now_ms))

        def answer(result: Document | ProposalFailed) -> None:
            del self._joining[sender]
            if isinstance(result, ProposalFailed):
                document = self.topology.document
                reason = result.reason
                if result.again and document is not None and self.voters_up < document.majority():
                    reason = f"most voters are down, so no node can join: {START_MEMBERS}"
                if result.again and document is not None and member.dc not in document.present_datacenters:
                    self._share_applicants(asking, now_ms)
                self.outbox.append((sender, JoinRefused(reason, result.again)))
            else:
                self.outbox.append((sender, Learn(self._document)))

        self.propose(change, answer, now_ms)

    def _share_applicants(self, applicants: Sequence[Applicant], now_ms: float) -> None:
        """Records that these nodes wait, and tells the other members, which further nodes of that data centre may ask (T7)."""
        for applicant in applicants:
            if self.applicants.note(applicant, now_ms) and self.topology.allows(Format.SHARED_APPLICANTS):
                others = [node for node in self.topology.members if node != self.me and self._is_up(node)]
                self.outbox += [(node, applicant) for node in others]

    def _join(self, document: Document, member: Member, check_datacenter: Callable[[], None]) -> Document | None:
        """Applies `document_changes.join`, but refuses to replace a member that was declared lost and is up again (T4)."""
        formats = self.topology.formats
        needed = document.successor().format
        # T6: a node of an older version would have the whole document refused.
        waiting = [each for each in self._joining.values() if formats.get(each.id, needed) >= needed]
        changed = join(document, member, waiting, check_datacenter)
        for node in set(document.lost).difference(changed.lost) if changed is not None else ():
            if self._is_up(node):
                raise ChangeRefused(
                    f"{self.topology.name_of(node)} was given up for lost, but it is up again, with its data; "
                    "stop it, if this directory is to take its place",
                    again=True,
                )
        return changed

    def _restore(self, saved: bytes) -> None:
        state = _decode_state(saved)
        self._round = state.round
        self._promised = state.promised
        self._accepted = state.accepted
        self._accepted_document = state.accepted_document
        self._document = state.document
        if state.document:
            document = Document.decode(state.document)
            self.topology.install(document)
            self._request_epochs(document)


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(_Saved)
_head_decoder = msgspec.msgpack.Decoder(_Head)


def saved_document(saved: bytes) -> Document | None:
    """Returns the document in a result of `Paxos.state`, if any. Raises PaxosStateDamaged, TopologyDamaged or TopologyTooNew."""
    document = _decode_state(saved).document
    return Document.decode(document) if document else None


def _decode_state(saved: bytes) -> _Saved:
    body = saved[8:]
    if xxh3_64_digest(body) != saved[:8]:
        raise PaxosStateDamaged("the saved topology fails its checksum")
    try:
        if (saved_format := _head_decoder.decode(body).format) > FORMAT:
            raise TopologyTooNew(saved_format)
        return _decoder.decode(body)
    except MALFORMED as error:
        raise PaxosStateDamaged(f"the saved topology cannot be read: {error}") from error
