"""What an owner has promised and accepted for the steps of each group (R12). acceptor.py answers the leaseholders.

    promised ─▶ accepted: its changes are *pending*, in a row of the log ─▶ *settled*: a majority has them as ordinary records
        ─▶ no owner can have changes pending that were dropped ─▶ forgotten (recovery.py)

The rules are those of CASPaxos, whose state is the changes of the last step. A step without changes is settled at once.
From its promise until it is settled, a step is *open*.
Steps at local levels are agreed in a *lane* of their own, because a majority in one data centre need not meet one of all owners.

Invariants
* The keys of a linearizable step (R7) are *guarded* while it is open: they take no plain SET.
* A promise is in memory only. The log has a *ceiling* above all of them, and after a start the node takes no lower ballot.
* Before a leaseholder may propose changes, the row of the group says that a step is open. So it is still open after a start. The
  leaseholder's own node needs no such row, because it logs the changes before anybody else gets them.
* A grant brings a promise only while no step is open. So a leaseholder that proposes nothing can withdraw it without a trace.
* A group that this node does not remember has promised the *floor*, which is above the ballots of all forgotten groups.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from enum import Enum
from itertools import chain, compress, filterfalse
from math import inf

from msgspec import Struct

from ringwise.core.cluster.ring import slot_of
from ringwise.core.consensus.joint_votes import JointVote, JointVotes, Proposal
from ringwise.core.consensus.phantoms import Phantoms
from ringwise.core.consensus.vote_loader import VoteLoader
from ringwise.core.consistency import EVERYWHERE, LOCAL
from ringwise.core.data import record as records
from ringwise.core.data.ballots import NO_BALLOT, ballot_of, node_in, stamp_of
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.leases.granter import Granter
from ringwise.core.local.shared_state import SharedState
from ringwise.core.local.step_rows import JOINT, STEPS, StoredStep, encode_row, row_key_of
from ringwise.core.peers.chunks import Chunk, Row, decode_chunk, encode_chunk, has_several_rows, row_keys_in
from ringwise.core.peers.messages import (
    BulkGroup,
)
from ringwise.core.timers import Signal

CEILING_LEAD = stamp_at(1_000)  # so the ceiling is logged once a second
LOCAL_LANE = b"l"  # behind the row key of the name

Standing = Enum("Standing", "SETTLED PROMISED ACCEPTED")
SETTLED, PROMISED, ACCEPTED = Standing


class GroupVotes(Struct, eq=False, gc=False):
    """What an owner has promised and accepted in one lane of a group."""

    name: bytes  # its row key
    lane: bytes
    slot: int
    scope: int  # the scope of the steps' levels (R10)
    promised: bytes
    used_ms: float = 0.0
    asked: bytes = NO_BALLOT  # the greatest ballot of a leaseholder that has asked this owner
    near: bytes = NO_BALLOT  # the greatest such ballot of a leaseholder in this data centre
    accepted: bytes = NO_BALLOT
    settled: bytes = NO_BALLOT
    changes: bytes = b""  # the pending changes, as an encoded chunk
    epoch: int = 0  # the topology epoch since which changes are pending
    since_ms: float = -inf  # the time since which changes are pending
    settled_ms: float = -inf
    must_tell: bool = False  # all other owners must hear that it is settled before it is forgotten
    is_known: bool = False  # all other owners have acknowledged the ballot `settled`
    row: bytes = b""  # the checksum of its row, if it has one
    row_key: bytes = b""  # of that row
    is_row_old: bool = False  # the row has an earlier ballot, or changes that are settled
    is_row_open: bool = False
    may_change: bool = False  # the leaseholder of an open step may propose changes
    is_synced: bool = False  # it has had a linearizable step
    guarded: set[bytes] | None = None  # the row keys that such steps have used, until none is open
    used: tuple[list[bytes], ...] | None = ()  # the row keys in the prepares of the open step; None after a start

    @property
    def is_open(self) -> bool:
        """Whether a leaseholder has begun a ballot in this lane that this owner does not know to be settled."""
        return self.asked > self.settled

    @property
    def standing(self) -> Standing:
        return ACCEPTED if self.changes else PROMISED if self.is_open else SETTLED


def lane_of(name: bytes, scope: int) -> bytes:
    return name + LOCAL_LANE if scope == LOCAL else name


def other_scope(scope: int) -> int:
    return EVERYWHERE if scope == LOCAL else LOCAL


def flagged_in(changes: bytes) -> Iterable[bytes]:
    """Decodes a list of changed records, and returns the row keys of the linearizable ones."""
    chunk = decode_chunk(changes) if changes else Chunk([], [], [], [])
    return compress(chunk.row_keys, map(is_linearizable, chunk.records))


class _AllNames:
    def __contains__(self, name: object) -> bool:
        return True


class VoteTable:
    """The part of `StepAcceptor` that remembers its votes, and logs those of each lane in one row."""

    # Python finds only 29 attributes quickly without slots.
    __slots__ = (
        "_ceiling", "_clock", "_config", "_dots", "_early", "_floor", "_greatest", "_joint_votes", "_journal", "_now",
        "_open", "_peers", "_pending_groups", "_rng", "_shared", "_slot", "_store", "_topology", "being_checked",
        "checks", "got_groups", "granter", "groups", "joint", "load", "logged_ms", "pending", "phantoms", "to_check",
        "voted_epoch",
    )  # fmt: skip

    def __init__(self, shared: SharedState, granter: Granter) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._dots = shared.dots
        self._clock = shared.clock
        self._now = shared.now
        self._config = shared.config
        self._rng = shared.rng
        self._journal = shared.journal
        self._pending_groups = shared.pending_rows.groups
        self._slot = slot_of(STEPS)  # The rows of votes lie in this slot.
        self.granter = granter
        self.groups: dict[bytes, GroupVotes] = {}  # by lane
        self.joint = JointVotes(shared)
        self._joint_votes = self.joint.all  # Hot paths first test whether there are any.
        self.pending: dict[bytes, GroupVotes] = {}  # the groups with pending changes, by lane
        # The lanes whose row has changes, pending or settled, and when the row was logged. The oldest come first.
        self.logged_ms: dict[bytes, float] = {}
        self._open: set[bytes] = set()  # the names of the groups with an open step
        # The names of the groups on which this node runs a read-only check. It forgets none of them meanwhile.
        self.being_checked: set[bytes] = set()
        # Transactions check groups since these times, the oldest first. No group that was used since is forgotten.
        self.checks: dict[object, float] = {}
        granter.open_groups = _AllNames()  # until the rows are loaded
        shared.pending_rows.begin_loading()
        self.to_check: deque[GroupVotes] = deque()  # each group once, unless it is being checked (recovery.py)
        self.got_groups = Signal()  # fires when the table gets a group after it had none
        self._floor = NO_BALLOT
        self._greatest = NO_BALLOT  # of all ballots that this node has seen
        self._ceiling = GroupVotes(b"", b"", 0, 0, NO_BALLOT)
        # The latest topology epoch in which this node voted before its start. It may have lost that topology document, and
        # must not judge by an older one.
        self.voted_epoch = 0
        self._early: list[Callable[[], None]] | None = []  # calls that wait until the rows are loaded
        self.load = VoteLoader(shared, self._restore_row, self._end_loading).load
        self.phantoms = Phantoms()

    @property
    def is_loaded(self) -> bool:
        return self._early is None

    def when_loaded(self, then: Callable[[], None]) -> None:
        if self._early is None:
            then()
        else:
            self._early.append(then)
            self.load()

    def is_open(self, name: bytes) -> bool:
        return name in self.granter.open_groups

    def lanes(self, name: bytes) -> list[GroupVotes]:
        self._separate(name)
        return [self.groups[lane] for lane in (name, name + LOCAL_LANE) if lane in self.groups]

    def votes_on(self, name: bytes, scope: int = EVERYWHERE) -> GroupVotes | None:
        # hot path
        if self._joint_votes:
            self._separate(name)
        return self.groups.get(name + LOCAL_LANE if scope == LOCAL else name)

    def pending_slots(self) -> list[int]:
        """Returns the slot of each lane with pending changes."""
        return [each.slot for each in self.pending.values()] + [each.slot for each in self.joint.pending()]

    def voted_slots(self) -> list[int] | None:
        """Returns the slot of each lane with votes or pending changes, or None while the votes are being loaded."""
        return [each.slot for each in self.groups.values()] + self.pending_slots() if self.is_loaded else None

    def keys_in_use(self) -> list[bytes] | None:
        """Returns the row keys that the open steps use, as far as their leaseholders have named them. Returns None if some are
        unknown, because the votes are being loaded, or a step is from before this node's start.
        """
        groups = [each for name in sorted(self._open - self.joint.open.keys()) for each in self.lanes(name)]
        if not self.is_loaded or any(each.used is None for each in groups):
            return None
        pending = [row_keys_in(each.changes) for each in self.pending.values()]
        pending += map(JointVote.row_keys, self.joint.by_ballot.values())
        return [*chain(*pending, *(row_keys for each in groups for row_keys in each.used or ()))]

    def settled(self, name: bytes, scope: int) -> bytes:
        """Returns the last ballot that this node knows to be settled in the group's lane for `scope`, or NO_BALLOT."""
        if self._joint_votes and scope != LOCAL and (vote := self.joint.settled.get(name)):
            return vote.proposal.ballot
        return group.settled if (group := self.groups.get(lane_of(name, scope))) else NO_BALLOT

    def scope_at(self, slot: int, scope: int) -> int:
        """Returns the scope, such as LOCAL, whose owners vote on a slot's steps.

        That is `scope` itself, except that LOCAL becomes EVERYWHERE if all owners of the slot are in this data centre.
        """
        is_whole = scope == LOCAL and not self._topology.in_scope(self._topology.owner_set[slot], LOCAL).distant
        return EVERYWHERE if is_whole else scope

    def new_ballot(self) -> bytes:
        self._greatest = ballot_of(max(stamp_of(self._greatest), self._clock.last) + 1, self._dots.prefix)
        return self._greatest

    def note_ballot(self, ballot: bytes) -> None:
        self._greatest = max(self._greatest, ballot)

    # -- votes

    def _open_step(self, group: GroupVotes, ballot: bytes, is_near: bool = True) -> None:
        group.asked = ballot
        group.near = ballot if is_near else group.near
        if ballot > group.settled:
            self._open.add(group.name)
        self._promise(group, ballot)

    def _guard(self, group: GroupVotes, row_keys: Iterable[bytes]) -> None:
        """Keeps plain SETs away from these keys while the group's linearizable step is open (R7)."""
        # hot path
        if not group.is_synced:
            group.is_synced = True
            self._shared.synced_log.note()
        guarded = group.guarded = group.guarded or set()
        for row_key in row_keys if group.asked > group.settled else ():
            if row_key not in guarded:
                guarded.add(row_key)
                self._shared.guarded.add(row_key)

    def accept(self, group: GroupVotes, ballot: bytes, epoch: int, changes: bytes) -> None:
        if group.is_synced:
            self._shared.synced_log.note()
        if not changes:
            self._settle(group, ballot)
        elif ballot > group.accepted:
            if not group.changes:
                group.epoch = epoch
                group.since_ms = self._now.now_ms
            group.accepted = ballot
            group.changes = changes
            self.pending[group.lane] = group
            if has_several_rows(changes):
                self._pending_groups[group.lane] = changes
            if self.phantoms.watches:
                self.phantoms.note(row_keys_in(changes))
        assert group.settled <= group.accepted <= group.promised, "it accepts only what it has promised"
        assert bool(group.changes) is (group.accepted > group.settled), "changes are pending until they are settled"
        self._log(group)

    def _group(self, name: bytes, slot: int, scope: int) -> GroupVotes:
        if self._joint_votes:
            self._separate(name)
        group = self.groups.get(name + LOCAL_LANE if scope == LOCAL else name) or self._add(name, slot, scope)
        if scope != group.scope:
            group.scope = scope
            group.is_known = False
            group.is_row_old = bool(group.row)
        return group

    def _add(self, name: bytes, slot: int, scope: int) -> GroupVotes:
        group = GroupVotes(name, lane_of(name, scope), slot, scope, self._floor, self._now.now_ms)
        self.groups[group.lane] = group
        if not self.to_check:
            self.got_groups.notify()
        self.to_check.append(group)
        return group

    def _promise(self, group: GroupVotes, ballot: bytes) -> None:
        group.used_ms = self._now.now_ms
        if ballot > group.promised:
            group.promised = ballot
        if ballot > self._greatest:
            self._greatest = ballot
        if ballot > self._ceiling.accepted:
            self._raise_ceiling(ballot)

    def _raise_ceiling(self, ballot: bytes) -> None:
        if not self._store.failed:
            self._ceiling.accepted = ballot_of(stamp_of(ballot) + CEILING_LEAD, self._dots.prefix)
            self._log(self._ceiling)

    # -- votes without a prepare of their own (fast_path.py, transactions/voter.py)

    def is_calm(self, name: bytes, ballot: bytes, settled: bytes | None = None) -> bool:
        """Returns whether a group has no open step here, and `ballot` is above all that this node has promised for the group.
        If `settled` is given, this node must also not have accepted a ballot later than `settled`.
        """
        # hot path
        if name in self.granter.open_groups or name + LOCAL_LANE in self.groups:
            return False
        if (group := self.votes_on(name)) is None:
            return ballot > self._floor
        return ballot > group.promised and (settled is None or group.accepted <= settled)

    def promise_with_grant(self, name: bytes, slot: int, ballot: bytes, row_key: bytes, is_synced: bool) -> bool:
        """Promises a ballot that came with a request for a lease, for steps on `row_key`. Returns False if the leaseholder has to
        send a separate prepare instead. The caller must send the promise by `after_log`.
        """
        # hot path
        if self._store.failed or not self.is_calm(name, ballot):
            return False
        self.log_open(self.promise(name, slot, ballot, [row_key], is_synced))
        return True

    def log_open(self, group: GroupVotes) -> None:
        if not group.is_row_open:
            self._log(group)

    def can_promise(self, name: bytes, ballot: bytes) -> bool:
        """Returns whether the ballot is above all that this node has promised for a group that has no open step."""
        # hot path
        if (local := self.groups.get(name + LOCAL_LANE)) is not None and ballot <= local.near:
            return False
        if (vote := self.joint.settled.get(name)) is not None:
            return ballot > vote.proposal.ballot
        return ballot > (group.promised if (group := self.groups.get(name)) else self._floor)

    def has_promised(self, name: bytes, ballot: bytes) -> bool:
        """Returns whether the group has an open step at this node, and that step has this ballot."""
        # hot path
        if (vote := self.joint.open.get(name)) is not None:
            return vote.proposal.ballot == ballot
        group = self.groups.get(name)
        return group is not None and group.settled < ballot == group.asked == group.promised

    def promise(
        self,
        name: bytes,
        slot: int,
        ballot: bytes,
        row_keys: list[bytes],
        is_synced: bool,
        scope: int = EVERYWHERE,
        is_near: bool = True,
    ) -> GroupVotes:
        """Promises a ballot in a group that has no other open step, and returns the group's votes. It logs nothing."""
        # hot path
        self._open_step(group := self._group(name, slot, scope), ballot, is_near)
        if len(self._topology.owners[slot]) > 3:  # The reason is in `StepAcceptor.vote`.
            group.must_tell = True
        if is_synced:
            self._guard(group, row_keys)
        group.used = (row_keys,)
        group.may_change = True
        if self.phantoms.watches:
            self.phantoms.note(row_keys)
        return group

    def withdraw(self, name: bytes, ballot: bytes) -> None:
        """Takes back the promise of a ballot, under which the leaseholder has proposed nothing and never will."""
        if (group := self.votes_on(name)) is not None and group.asked == ballot > group.accepted:
            group.asked = group.near = group.settled
            self._end_step(group)

    def accept_row(
        self, name: bytes, ballot: bytes, epoch: int, row: Row, is_synced: bool = False, receipt: Row | None = None
    ) -> None:
        """Accepts and logs the change of one key, and its `receipt` if any. The caller has checked that no greater ballot is
        promised.
        """
        # hot path
        slot, row_key, base, record = row
        if (group := self.votes_on(name)) is None or group.asked != ballot:  # else its grant has done this
            self._open_step(group := self._group(name, slot, EVERYWHERE), ballot)
            if is_synced:
                self._guard(group, (row_key,))
        if receipt is None:
            changes = encode_chunk((slot,), (row_key,), (base,), (record,))
        else:
            changes = encode_chunk((slot, slot), (row_key, receipt[1]), (base, receipt[2]), (record, receipt[3]))
        self.accept(group, ballot, epoch, changes)

    # -- the same votes on the groups of a transaction (joint_votes.py)

    def promise_all(self, proposal: Proposal, groups: list[BulkGroup]) -> JointVote:
        """Promises a transaction's ballot for groups that have no other open step. A repeated call returns the same vote."""
        # hot path
        if (vote := self.joint.by_ballot.get(ballot := proposal.ballot)) is not None:
            return vote
        if not self._joint_votes:
            self.got_groups.notify()
        vote = self.joint.begin(proposal, groups)
        self._open.update(vote.groups)
        # R21: a lone voter checks the reads before the leaseholder accepts, so readers wait from now on.
        self._pending_groups.update({each.name: each.intent or b"" for each in groups})
        self.note_ballot(ballot)
        if ballot > self._ceiling.accepted:
            self._raise_ceiling(ballot)
        if self.phantoms.watches:
            self.phantoms.note(vote.row_keys())
        return vote

    def accept_all(self, proposal: Proposal, groups: list[BulkGroup]) -> None:
        """Accepts and logs a transaction's intents in one joint vote. With more than three owners, each group gets its own vote
        instead, because the owners then have to acknowledge for each group that it is settled.
        """
        # hot path
        if (vote := self.promise_all(proposal, groups)).is_accepted:
            return
        vote.accepted_ms = self._now.now_ms
        if vote.must_tell:
            self.take_apart(vote)
            return
        self.joint.log(vote)
        if self.phantoms.watches:
            self.phantoms.note(vote.row_keys())

    def settle_all(self, vote: JointVote, may_lack: bool) -> None:
        """Settles a joint vote in all its groups. `may_lack` says that this node may not have stored the changes yet. Reads here
        then still wait for them, for up to a request timeout (R21).
        """
        # hot path
        pending = self._pending_groups
        ballot = vote.proposal.ballot
        self.joint.close(vote)
        self._open.difference_update(vote.groups)
        end_pending = self._shared.pending_rows.settle if may_lack else pending.pop
        for name in filter(pending.__contains__, vote.groups):
            end_pending(name)
        for name in filter(self.groups.__contains__, vote.groups):
            group = self._group(name, vote.groups[name].slot, vote.proposal.scope)
            self._open_step(group, ballot, vote.is_near)
            self._settle(group, ballot)
        self.joint.keep_settled(vote, filterfalse(self.groups.__contains__, vote.groups))

    def forget_all(self, vote: JointVote) -> None:
        """Forgets a settled joint vote. A group that is leased or being checked keeps the ballot in a vote of its own."""
        # hot path
        for name in sorted((vote.groups.keys() & self.being_checked) | (vote.groups.keys() & self.granter.names)):
            self._copy_settled(name)
        self._floor = max(self._floor, vote.proposal.ballot)
        self.joint.drop(vote)

    def take_apart(self, vote: JointVote) -> None:
        """Replaces an open joint vote by a separate vote with the same ballot for each of its groups."""
        proposal = vote.proposal
        ballot = vote.proposal.ballot
        self.joint.close(vote)
        for name, each in vote.groups.items():
            group = self.promise(
                name, each.slot, ballot, each.row_keys, proposal.is_synced, proposal.scope, vote.is_near
            )
            group.promised = ballot  # The floor may have risen meanwhile.
            group.used_ms = vote.used_ms
            group.must_tell |= vote.must_tell
            if vote.is_accepted:
                self.accept(group, ballot, proposal.epoch, each.intent or b"")
                group.since_ms = min(group.since_ms, vote.accepted_ms)
        self.joint.drop(vote)

    def _separate(self, name: bytes) -> None:
        """Gives a group a vote of its own if a joint vote covers it, so that `groups` has all that is known of the group."""
        self._copy_settled(name)
        if (vote := self.joint.open.get(name)) is not None:
            self.take_apart(vote)

    def _copy_settled(self, name: bytes) -> None:
        if (vote := self.joint.settled.pop(name, None)) is not None:
            assert name not in self.groups, "a group of a settled joint vote has no votes of its own"
            group = self._add(name, vote.groups[name].slot, vote.proposal.scope)
            ballot = vote.proposal.ballot
            group.promised = group.asked = group.accepted = group.settled = ballot
            group.near = ballot if vote.is_near else NO_BALLOT
            group.settled_ms = vote.used_ms

    # -- the end of a step

    def settle(self, name: bytes, slot: int, scope: int, ballot: bytes) -> GroupVotes:
        """Notes that a majority has stored the changes of this ballot, and drops the pending changes of this and earlier
        ballots. Returns the votes of the group's lane.
        """
        group = self._group(name, slot, scope)
        self._settle(group, ballot)
        return group

    def _settle(self, group: GroupVotes, ballot: bytes) -> None:
        # hot path
        if ballot <= group.settled:
            return
        group.settled = ballot
        group.is_known = False
        group.settled_ms = group.used_ms = self._now.now_ms
        if ballot > group.promised:
            self._promise(group, ballot)
        if ballot >= group.asked:
            self._end_step(group)
            group.may_change &= group.is_row_open
        if ballot >= group.accepted:
            group.accepted = ballot
            group.changes = b""
            group.is_row_old = bool(group.row)
            self.pending.pop(group.lane, None)
            if group.lane in self._pending_groups:
                self._shared.pending_rows.settle(group.lane)

    def _end_step(self, group: GroupVotes) -> None:
        """Notes that no step is open in this lane any more, and lets plain SETs reach its keys again."""
        # hot path
        other = self.groups.get(group.name if group.scope == LOCAL else group.name + LOCAL_LANE)
        if other is None or not other.is_open:
            self._open.discard(group.name)
        group.used = ()
        if group.guarded:
            self._shared.guarded.remove(group.guarded)
            group.guarded = None

    def shrink(self, group: GroupVotes) -> None:
        """Logs the group's row again if it is outdated, so that it no longer holds changes that are settled."""
        if group.is_row_old:
            self._log(group)

    def forget(self, group: GroupVotes) -> None:
        for each in (self.groups, self.logged_ms, self.pending, self._pending_groups):
            each.pop(group.lane, None)
        self._end_step(group)
        self._floor = max(self._floor, group.promised)
        if group.row:
            self._journal.store(self._slot, group.row_key, group.row, b"")

    # -- rows

    def _log(self, group: GroupVotes) -> None:
        if not self._store.failed:
            lane = group.lane
            epoch = self._topology.epoch
            is_open = group.asked > group.settled
            row = encode_row(
                StoredStep(group.slot, group.scope, group.epoch, epoch, group.accepted, group.changes, is_open)
            )
            row_key = group.row_key = group.row_key or row_key_of(lane)
            self._journal.store(self._slot, row_key, group.row, row)
            group.row = row[records.CHECKSUM]
            group.is_row_old = False
            group.is_row_open = group.may_change = is_open
            if not lane or (group.is_synced and is_open):
                self._shared.synced_log.note()
            self.logged_ms.pop(lane, None)
            if group.changes:
                self.logged_ms[lane] = self._now.now_ms

    def log_lost_rows(self) -> None:
        """Logs again each vote whose row may have been in a damaged block of the disk (S4)."""
        for group in (self._ceiling, *self.groups.values()):
            if (group.row or group is self._ceiling) and self._is_row_lost(group.lane):
                self._log(group)
        for vote in self.joint.all:
            if vote.row and self._is_row_lost(JOINT + vote.proposal.ballot):
                self.joint.log(vote)

    def _is_row_lost(self, lane: bytes) -> bool:
        return self._store.losses.covers(self._slot, row_key_of(lane))

    def _end_loading(self) -> None:
        if not self._ceiling.row and self._is_row_lost(b""):  # ballots follow the clocks of their leaseholders
            latest = self._clock.last + stamp_at(self._config.max_clock_offset_ms) + CEILING_LEAD
            self._ceiling.accepted = ballot_of(latest, self._dots.prefix)
        self._floor = self._ceiling.accepted
        self.note_ballot(self._floor)
        for group in self.groups.values():
            group.promised = self._floor
            if group.is_row_open:  # the ballot may have been any below the ceiling
                group.asked = group.near = max(group.asked, self._floor)
                group.used = None
            if flagged := [*flagged_in(group.changes)]:
                self._guard(group, flagged)
        self._open.update(group.name for group in self.groups.values() if group.is_open)
        self.granter.open_groups = self._open
        self._shared.pending_rows.end_loading()
        early = self._early or []
        self._early = None
        for then in early:
            then()

    def _restore_row(self, lane: bytes, stored: StoredStep, checksum: bytes) -> None:
        name = lane.removesuffix(LOCAL_LANE) if stored.scope == LOCAL else lane
        self.voted_epoch = max(self.voted_epoch, stored.logged_epoch)
        group = self._group(name, stored.slot, stored.scope) if name else self._ceiling
        group.accepted = stored.ballot
        group.changes = stored.changes
        group.epoch = stored.epoch
        group.asked = stored.ballot
        group.row = checksum
        group.is_row_open = stored.is_open
        group.must_tell = True
        group.may_change = stored.is_open
        group.row_key = row_key_of(lane)
        if not stored.changes:
            group.settled = stored.ballot
            return
        self.pending[lane] = group
        self.logged_ms[lane] = -inf
        self._pending_groups[lane] = stored.changes
        if node_in(stored.ballot) == self._peers.me:
            self._dots.renew(self._rng.randbytes(4))  # V2: after a clean stop, it would issue these dots again
