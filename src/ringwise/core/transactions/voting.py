"""A leaseholder and its *voters*, with which it is a majority of each set of owners, agree on the groups of a participant (R17).

    the leaseholder promises a ballot ─▶ the voters compare their records, promise, and accept the intents
        ─▶ the leaseholder compares once more, and accepts them, too

The groups with the same voters share a frame and a ballot. Ballots and pending changes are those of any agreed step (R12), so the
next leaseholder of a group finishes or drops what is left.

Invariants (tests/core/transactions/test_participant_model.py)
* Nobody accepts before a majority has promised with no step open. So several voters are asked twice.
* A group that was only read is checked after all promises. Only a lone voter can do that in the frame of its last promise.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from functools import partial

from msgspec import Struct, structs

from ringwise.core.consensus.chosen import Change
from ringwise.core.consensus.leased_keys import LeasedKeys
from ringwise.core.consensus.rounds import Round
from ringwise.core.consistency import EACH, EVERYWHERE, Level
from ringwise.core.data.ballots import NO_BALLOT
from ringwise.core.errors import Busy, Flushed, TooLate, WritesStopped
from ringwise.core.fibers import Future, wait
from ringwise.core.local.proposals import withdraw
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers import refusals
from ringwise.core.peers.messages import BulkGroup, LockGroups, NodeId, RenewGroups, StepVote, UnlockGroups, encode
from ringwise.core.transactions.changes import KEYS_AT_ONCE, Group
from ringwise.core.transactions.orders import ABORTED, LOST, UNABLE, Conflict, Terms
from ringwise.core.transactions.voter import TransactionLease, Voter
from ringwise.core.updates.updates import Updates

MS_A_KEY = 1.0  # A slow voter gets so much more time for each key, because another attempt would cost more.


class Tools(Struct):
    """The parts of a node that its participants use, such as its `Voter`."""

    shared: SharedState
    keys: LeasedKeys
    updates: Updates
    voter: Voter


class Frame(Struct, eq=False):
    """The groups of a participant that go to the same voters in one message, under one ballot."""

    voters: tuple[NodeId, ...]
    lease: TransactionLease
    groups: list[Group] = []
    sent: list[BulkGroup] = []
    size: int = 0


class ParticipantVoting:
    """Gets the votes of a majority on the groups of a participant. The methods wait, and raise a Failure if the transaction
    cannot commit. The caller has to call `end`.
    """

    def __init__(self, tools: Tools, attempt: bytes, terms: Terms, level: Level, inquiries: int) -> None:
        self._tools = tools
        self._shared = tools.shared
        self._acceptor = tools.keys.acceptor
        self._voter = tools.voter
        self._attempt = attempt
        self._terms = terms
        self.level = level
        self._inquiries = inquiries
        self._epoch = tools.shared.topology.epoch
        self._keys = 0
        self._voters: dict[int, tuple[NodeId, ...]] = {}  # by the number of a set of owners
        self._slots: set[int] = set()
        self.frames: list[Frame] = []  # the frames for which this node has promised a ballot

    def voters_of(self, slot: int) -> tuple[NodeId, ...]:
        # hot path
        topology = self._shared.topology
        if (voters := self._voters.get(number := topology.owner_set[slot])) is None:
            if self._shared.peers.me not in topology.serving[slot]:
                raise Busy(ABORTED)
            avoided = self._terms.avoided
            unable = [node for node, count in avoided.items() if count >= UNABLE]
            voters = self._voters[number] = self._tools.keys.leases.voters(number, self.level, avoided, unable)
        return voters

    def check_topology(self) -> None:
        topology = self._shared.topology
        if self._terms.prefix not in self._shared.buckets.live:
            raise Flushed
        if topology.epoch != self._epoch:
            if any(topology.changed[slot] > self._epoch for slot in self._slots):
                raise Busy(ABORTED)
            self._epoch = topology.epoch
            self._voters = {}

    # -- the phases

    def prepare(self, to_lock: list[Group], to_check: list[Group]) -> None:
        """Has a majority accept the intents of `to_lock`, and then check that the groups `to_check` are unchanged. Raises
        Conflict if a group is in use, or if an owner has other records than the transaction has read.
        """
        # hot path
        groups = [*to_lock, *to_check]
        self._keys += len(groups)
        self.check_topology()
        self._slots.update([each.sent.slot for each in to_check])
        owner_set = self._shared.topology.owner_set
        slots = {owner_set[each.sent.slot]: each.sent.slot for each in groups}
        voters = {voter for slot in slots.values() for voter in self.voters_of(slot)}
        for some in (to_lock, to_check) if len(voters) > 1 else (groups,):
            for frames in self._in_frames(some):
                self._promise_here(frames)
                if first := [each for each in frames if len(each.voters) > 1]:
                    self._agree(first, with_intents=False)
                self._agree(frames, with_intents=True)
        self.wait_for_log(only_reads=not to_lock)

    def promise(self, group: Group) -> None:
        """Gets a majority's promise for the group that receives a large copy. Unlike an intent, the copy takes effect as soon as
        it is accepted. So the voters compare their records twice now, the second time when all of them have promised.
        """
        for frames in self._in_frames([group]):
            self._promise_here(frames)
            self._agree(frames, with_intents=False)
            self._agree(frames, with_intents=False)

    def accept_promised(self) -> None:
        """Has a majority accept the large copy for which `promise` was called. This node accepts first, so that its log has
        the new dots before another node gets them. Otherwise it could issue the same dots again after a crash (V2).
        """
        self._compare_here(self.frames[0], {}, accepts=True)
        self._agree(self.frames, with_intents=True)

    def differing(self, groups: list[Group]) -> list[Group]:
        """Returns the groups that are in use, or whose records differ, at this node or at one of its voters."""
        found = list[Group]()
        self._keys = len(groups)
        for frames in self._in_frames(groups):
            for frame, unfit in zip(frames, self._ask(frames, with_intents=False), strict=True):
                ordinals = {*self._voter.unfit(frame.sent, NO_BALLOT)}.union(*unfit.values())
                found += map(frame.groups.__getitem__, sorted(ordinals))
        return found

    def _in_frames(self, groups: list[Group]) -> Iterator[list[Frame]]:
        """Divides the groups into frames, and yields them in lists that are sent together. A list gets its ballots only when the
        caller asks for it, because a voter might refuse a ballot that was made at the start as too old.
        """
        # hot path
        shared = self._shared
        frames = dict[tuple[NodeId, ...], Frame]()
        keys = 0
        size = 0
        self._slots.update([each.sent.slot for each in groups])
        if not self._acceptor.is_loaded:
            wait(self._acceptor.when_loaded)
        for group in groups:
            if keys >= KEYS_AT_ONCE or size > shared.config.frame_bytes_max:
                yield [*frames.values()]
                if () in frames:  # Without voters, nothing else would let other clients in.
                    wait(shared.slices.later)
                frames = {}
                keys = 0
                size = 0
            if not frames:
                self.check_topology()
            if (frame := frames.get(voters := self.voters_of(group.sent.slot))) is None:
                frame = frames[voters] = Frame(voters, self._new_lease())
            frame.groups.append(group)
            frame.sent.append(group.sent)
            frame.size += (length := len(group.sent.intent or group.sent.name))
            keys = keys + len(group.sent.row_keys)
            size = size + length
        if frames:
            yield [*frames.values()]

    def _new_lease(self) -> TransactionLease:
        shared = self._shared
        scope = EACH if self.level.read_scope == EACH else EVERYWHERE
        return TransactionLease(
            shared.peers.me, self._acceptor.new_ballot(), self._epoch, scope, self.level.synced, shared.now.now_ms
        )

    def _promise_here(self, frames: list[Frame]) -> None:
        # hot path
        proposals = self._shared.proposals
        for frame in frames:
            changes = [each for group in frame.groups for each in group.changes]
            if self._voter.unfit(frame.sent, frame.lease.ballot) or self._is_in_use(frame, changes):
                raise Conflict
            self.check_topology()
            self._voter.take(frame.lease, frame.sent)
            for each in changes:  # V2: a plain SET must not issue the same dots.
                proposals[each.row_key] = each.record, each.after
            if frame.lease.names:
                self.frames.append(frame)

    def _is_in_use(self, frame: Frame, changes: list[Change]) -> bool:
        """Returns whether another transaction has locked one of the groups (R20), or another step here may have issued the same
        dots as `changes` (V2).
        """
        # hot path
        if changes and self._tools.keys.inquiries != self._inquiries:
            return True
        locked = self._shared.locked
        names = [each.name for each in frame.sent if each.intent]
        if locked.locks and any(locked.is_locked_by_other(self._attempt, name) for name in names):
            return True
        is_proposed = not self._shared.proposals.keys().isdisjoint([each.row_key for each in changes])
        return is_proposed or any(map(self._tools.updates.leaseholder.runs_without_lease, names))

    def _agree(self, frames: list[Frame], with_intents: bool) -> None:
        # hot path
        acceptor = self._acceptor
        avoided = self._terms.avoided
        read = [each.name for frame in frames for each in frame.sent if each.intent is None]
        last = {name: acceptor.settled(name, EVERYWHERE) for name in read}
        acceptor.checks[self] = self._shared.now.now_ms
        try:
            self.wait_for_log(only_reads=not self.frames)
            if refusing := [voter for unfit in self._ask(frames, with_intents) for voter in unfit]:
                if self._terms.repairs:  # A voter that still differs may be far behind.
                    avoided.update({voter: avoided.get(voter, 0) + 1 for voter in refusing})
                raise Conflict
            for frame in frames:
                self._compare_here(frame, last, with_intents)
        finally:
            del acceptor.checks[self]

    def _compare_here(self, frame: Frame, last: dict[bytes, bytes], accepts: bool) -> None:
        """Compares a frame's groups with this node's records once more. With `accepts`, it then accepts their intents.

        Raises Conflict if a group differs. It also does if a group that was only read has settled a later ballot than the one
        in `last`, because a voter may have compared its records just before it got the write of that ballot.
        """
        # hot path
        acceptor = self._acceptor
        lease = frame.lease
        if self._voter.unfit(frame.sent, lease.ballot):
            raise Conflict
        self.check_topology()
        for each in frame.sent:
            if each.intent is None and acceptor.settled(each.name, EVERYWHERE) > last[each.name]:
                raise Conflict
        if accepts:
            self._voter.accept(lease, frame.sent)

    def _ask(self, frames: list[Frame], with_intents: bool) -> list[dict[NodeId, list[int]]]:
        """Sends each frame to its voters, and waits for their votes. Raises Busy if a voter is silent, or cannot vote. Returns
        for each frame the voters that have objected, each with the ordinals of the groups that are unfit there.
        """
        # hot path
        patience_ms = partial(self._patience_with_queue_ms, self._patience_ms())
        endings = [self._begin_round(frame, with_intents, patience_ms) for frame in frames]
        rounds: list[Round] = [each.get() for each in endings]
        self.check_topology()
        return [self._unfit_in(frame.voters, each.votes) for frame, each in zip(frames, rounds, strict=True)]

    def _begin_round(self, frame: Frame, with_intents: bool, patience_ms: Callable[[], float]) -> Future:
        """Sends a frame to its voters, and returns a future for the ended `Round`. Without `with_intents`, they only promise. No
        other owner is asked in place of a silent voter, because no other owner has compared the groups.
        """
        sent = frame.sent
        lease = frame.lease
        if not with_intents:
            sent = [structs.replace(each, intent=each.intent and b"") for each in sent]
        ended = Future()
        slots = [each.slot for each in sent]
        round_ = Round(
            self._tools.keys.rounds, sent[0].name, slots, self._epoch, self.level, ended.set, True, patience_ms
        )
        head = round_.id, self._epoch, self._shared.clock.last
        round_.send(LockGroups(*head, lease.ballot, sent, lease.scope, lease.is_synced), frame.voters)
        round_.note(self._shared.peers.me, True)
        return ended

    def _patience_with_queue_ms(self, patience_ms: float) -> float:
        """Returns how long to wait for a voter: `patience_ms`, plus some time for each key that is leased at this node. The
        voter may serve the steps on those keys first.
        """
        return patience_ms + MS_A_KEY * len(self._acceptor.granter.names)

    def _patience_ms(self) -> float:
        """Returns how long to wait for a silent voter. The time grows with each earlier failure of a voter, and allows for a
        disk as slow as this node's. Linearizable votes always wait for the disk, so they get a whole request timeout.
        """
        shared = self._shared
        if self.level.synced:
            return float(shared.config.request_timeout_ms)
        hedge_ms = shared.config.hedge_ms * shared.now.slowness
        if shared.store.sync_mode == "batch":
            hedge_ms += shared.store.sync_ms
        return hedge_ms * 3.0 ** min(1 + sum(self._terms.avoided.values()), 4) + MS_A_KEY * self._keys

    def _unfit_in(self, voters: Sequence[NodeId], votes: dict[NodeId, StepVote]) -> dict[NodeId, list[int]]:
        avoided = self._terms.avoided
        unfit = {}
        is_lost = False
        for voter in voters:
            vote = votes.get(voter)
            if vote is not None and vote.refused == refusals.OUTBID:
                unfit[voter] = vote.differing
            elif vote is None or vote.refused:
                is_unable = vote is not None and vote.refused == refusals.NOT_WRITING
                is_lost = True
                avoided[voter] = avoided.get(voter, 0) + (UNABLE if is_unable else 1)
                self._tools.keys.leases.note_slow(voter)
        if is_lost:
            raise Busy(LOST)
        return unfit

    def wait_for_log(self, only_reads: bool, may_give_up: bool = True) -> None:
        """Waits until the log has this node's votes. With `may_give_up`, a disk that hangs raises TooLate, so that another owner
        takes this node's place.
        """
        shared = self._shared
        logged = Future()
        self._acceptor.after_log(logged.set, self.level.synced)
        if may_give_up and shared.store.sync_mode == "batch":
            timeout_ms = shared.config.request_timeout_ms * shared.now.timeout_factor
            patience_ms = min(timeout_ms, timeout_ms / 2 + 2 * shared.store.sync_ms)
            shared.peers.timers.after(patience_ms, lambda: logged.set(TooLate()))
        logged.get()
        if shared.store.failed and not only_reads:
            raise WritesStopped(shared.store.failure)

    # -- the end

    def end(self, is_settled: bool) -> None:
        """Releases all groups here and at the voters, over several turns if they are many. `is_settled` says that the changes are
        stored or will never commit; otherwise the intents stay pending.
        """
        # hot path
        shared = self._shared
        ended = 0
        while self.frames and ended < KEYS_AT_ONCE:
            frame = self.frames.pop()
            ended = ended + len(frame.groups)
            may_lack = False
            for group in frame.groups:
                for each in group.changes:
                    if each.is_stored:
                        may_lack = may_lack or not each.stored_at
                    else:
                        withdraw(shared.proposals, each.row_key, each.after)
                        if not is_settled:  # V2: another leaseholder may still store these dots.
                            shared.dots.retire(each.after)
            self.let_go(frame, [*frame.lease.names], is_settled, may_lack)
        if self.frames:
            shared.peers.timers.after(0, partial(self.end, is_settled))

    def let_go(self, frame: Frame, names: list[bytes], is_settled: bool, may_lack: bool = False) -> None:
        for voter in frame.voters:
            _tell(self._shared, voter, UnlockGroups(frame.lease.ballot, names, is_settled, may_lack))
        self._voter.let_go(frame.lease, UnlockGroups(frame.lease.ballot, names, is_settled, may_lack=False))


def renew(tools: Tools, frames: list[Frame]) -> None:
    """Renews the leases of these frames, at this node and by one message to each voter."""
    tools.voter.renew([each.lease for each in frames])
    ballots = defaultdict[NodeId, list[bytes]](list)
    for frame in frames:
        for voter in frame.voters:
            ballots[voter].append(frame.lease.ballot)
    for voter, some in ballots.items():
        _tell(tools.shared, voter, RenewGroups(some))


def _tell(shared: SharedState, voter: NodeId, message: RenewGroups | UnlockGroups) -> None:
    if (link := shared.peers.links.get(voter)) is not None:
        shared.peers.post(link, encode(message))
