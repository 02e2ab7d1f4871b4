"""The *bulk part* of a step across groups (R17): the groups that this node owns, and in which nothing is unusual. The step has
run on this node's own records. One other owner, the *partner*, makes a majority for each set of owners.

    this node locks ─▶ the partner checks, locks and accepts the intents ─▶ this node checks again, and accepts them
        ─▶ it accepts the decision ─▶ so does the partner, which stores the changes at once ─▶ this node stores them ─▶ unlock

The ballots, intents and decisions are those of any part (consensus/part.py). So the next holder finishes or drops what is left.

Invariants (tests/core/transactions/test_bulk_model.py)
* A partner accepts only what this node has promised, and neither had a step open. That is a prepare which has found nothing.
* A group that was only read is checked after all locks: at the partner no earlier than its last one, and then here.
* An attempt has one bulk part. Otherwise its decision could commit the intents of an earlier run.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from math import inf

from msgspec import Struct, structs

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.agreement import Voting
from ringwise.core.consensus.held_keys import HeldKeys
from ringwise.core.consensus.hold import HeldKey
from ringwise.core.consensus.intents import Intent
from ringwise.core.consensus.part import CHANGED
from ringwise.core.consensus.recovery import FORGET_SHARE
from ringwise.core.consensus.step_records import first_expiry_ms, revives, small_row
from ringwise.core.consistency import EVERYWHERE, QUORUM, STRONG, Level
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.merging.lifetime import quick_lifetime
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.merging.register import NO_BALLOT
from ringwise.core.data.record import CHECKSUM
from ringwise.core.data.strings.large_string import LargeString
from ringwise.core.errors import Busy, Failure
from ringwise.core.fibers import Future, wait
from ringwise.core.operations.decision import decide
from ringwise.core.operations.draft import Draft
from ringwise.core.peers.chunks import Row, encode_chunk, encode_rows
from ringwise.core.peers.messages import (
    AcceptSteps,
    BulkGroup,
    LockGroups,
    NodeId,
    SettledStep,
    StepVote,
    UnlockGroups,
    encode,
)
from ringwise.core.sink import NULL_SINK
from ringwise.core.slices import paced_if_many
from ringwise.core.store.proposals import withdraw
from ringwise.core.store.shared_state import NodeProtocol, SharedState
from ringwise.core.transactions.bulk_locks import BulkLock, BulkLocks
from ringwise.core.updates.updates import Updates

FRAME_KEYS_MAX = 100  # a few milliseconds


class Conflict(Busy):
    """Another attempt has to follow. `names`: the groups that were in use or have changed; none if the cause was another."""

    def __init__(self, names: Sequence[bytes] = ()) -> None:
        super().__init__(CHANGED)
        self.names = names


class _Change(Struct, HeldKey, eq=False):
    """Of one key, and the sink of its write."""

    _part: BulkPart
    key: bytes
    slot: int
    rkey: bytes
    bucket: Bucket
    level: Level
    record: bytes
    after: bytes
    floor: int
    row: Row = (0, b"", b"", b"")
    expiry_ms: float = inf  # the first one in `record`
    stored_at: NodeId = b""
    is_stored: bool = False

    def hides(self, record: bytes, written: bytes) -> None:
        self._part.keys.racing_sets.raise_set(self, record, written)

    def stored(self, index: int, record: bytes) -> None:
        self.is_stored = True
        self._part.write_ended()

    def failed(self, index: int, error: Failure) -> None:
        self._part.write_ended()


class _Group(Struct, eq=False):
    name: bytes
    sent: BulkGroup
    changes: list[_Change]
    accepted: bytes = NO_BALLOT  # the last ballot here, when the partner was asked


class _Frame(Struct, eq=False):
    partner: NodeId
    groups: list[_Group]
    keys: int = 0
    size: int = 0


class _Question(Voting):
    """To the partner, in the name of this node's own vote. Only on a decision may the third owner vote in its place."""

    differing: Sequence[int] = ()
    is_hasty = False  # another attempt is cheap
    for_third: AcceptSteps | None = None  # without the changes, since that owner may not own their keys
    has_asked_third = False

    def put_to(self, partner: NodeId, message: LockGroups | AcceptSteps) -> bool:
        """Waits, and returns whether a majority has agreed."""
        self.frame, self._epoch, self._outcome = encode(message), message.epoch, Future()
        self.ask([partner])
        self.note(self._peers.me, True)
        return bool(self._outcome.get())

    def count(self, owner: NodeId, vote: StepVote) -> None:
        self.differing = vote.differing
        super().count(owner, vote)

    def _ask_all(self) -> None:
        if self.for_third is not None:
            self.frame, self.has_asked_third = encode(self.for_third), True
            super()._ask_all()

    def check(self, is_slow: bool, is_late: bool) -> None:
        """The next attempt reserves its groups, and so learns to avoid a slow partner. T4: one that has a newer topology
        does not answer."""
        super().check(is_slow, is_late or self._topology.epoch != self._epoch or (is_slow and self.is_hasty))

    def end(self, is_won: bool) -> None:
        self._outcome.set(is_won)


class BulkParts(NodeProtocol):
    """Tells where this node can hold one."""

    def __init__(self, shared: SharedState, keys: HeldKeys, updates: Updates, locks: BulkLocks) -> None:
        super().__init__(shared)
        self.keys, self.updates, self.locks = keys, updates, locks

    def allows(self, bucket: Bucket, level: Level) -> bool:
        is_usual = not (bucket.evicts or bucket.has_events or level.synced or self._topology.spans_datacenters)
        return is_usual and self.locks.can_vote

    def new(self, bucket: Bucket, level: Level, decision: bytes) -> BulkPart | None:
        return BulkPart(self._shared, self, bucket, level, decision) if self.allows(bucket, level) else None

    def may_have_all(self, bucket: Bucket, level: Level, keys: Iterable[bytes]) -> bool:
        """As far as that is quick to tell. HOT"""
        for key in keys:
            owners = self._topology.serving[slot := bucket.slot_of(key)]
            if self._peers.me not in owners or not 1 < len(owners) <= 3:
                return False
            if is_linearizable(self._store.find(slot, bucket.row_key(key)) or b""):
                return False
        return level in (QUORUM, STRONG) and self.allows(bucket, level)


class BulkPart:
    """Its methods wait. The caller has to `end` it."""

    def __init__(self, shared: SharedState, parts: BulkParts, bucket: Bucket, level: Level, decision: bytes) -> None:
        self._shared, self._bucket, self._level, self._decision_key = shared, bucket, level, decision
        self.keys, self._locks, self._acceptor = parts.keys, parts.locks, parts.keys.acceptor
        self._updates, self._reserving = parts.updates, parts.updates.reserving
        self._intent_row = Intent(bucket.slot_of(decision), bucket.row_key(decision), False).as_row()
        self._partners: dict[int, NodeId] = {}  # by set of owners
        self._lock = BulkLock(shared.peers.me, b"", shared.topology.epoch)
        self._locked: list[_Frame] = []
        self._decision: _Change | None = None  # if this part has its promise
        self._voters: Sequence[NodeId] = ()  # beside the partner, that were asked for the decision
        self._locked_ms, self._writes, self._all_written = 0.0, 0, Future()
        self.clear()

    def clear(self) -> None:
        """A run begins."""
        assert not self._locked
        self._to_lock: dict[NodeId, list[_Group]] = {}
        self._to_check: dict[NodeId, list[_Group]] = {}
        self.changes: list[_Change] = []
        self._wall_ms = self._shared.now.wall_ms
        self._expiry_ms = inf  # the first one of what the run has found alive
        self._inquiries = self.keys.inquiries

    @property
    def holds_groups(self) -> bool:
        return bool(self._locked)

    def partner_for(self, slot: int) -> NodeId:
        """b"" if its groups cannot be in this part. HOT"""
        topology = self._shared.topology
        if (partner := self._partners.get(number := topology.owner_set[slot])) is None:
            is_owner = self._lock.peer in topology.serving[slot]
            partner = self._partners[number] = self._reserving.partner_for(slot, self._level) if is_owner else b""
        return partner

    def add(self, name: bytes, used: Sequence[tuple[bytes, bytes, Draft]], writes: bool = True) -> bool:
        """Takes a group, unless it is unusual or in use. `used`: keys, with the records and the drafts of the run. Unless the
        step `writes`, its changes are dropped. Raises PageUnreadable. HOT"""
        bucket, changes, rkeys, checksums, needs_ballot = self._bucket, [], [], [], False
        slot, reserved = bucket.slot_of(used[0][0]), bucket.row_key(name)
        if not (partner := self.partner_for(slot)) or len(used) > FRAME_KEYS_MAX or self._acceptor.is_open(reserved):
            return False
        for key, record, draft in used:
            rkeys.append(rkey := reserved if key == name else bucket.row_key(key))
            checksums.append(record[CHECKSUM])
            if (life := quick_lifetime(record)) is None:
                return False
            expiry_ms = first_expiry_ms(life)
            needs_ballot |= expiry_ms <= draft.wall_ms
            if draft.wall_ms < (next_ms := expiry_ms if expiry_ms > draft.wall_ms else life.ends_ms) < self._expiry_ms:
                self._expiry_ms = next_ms
            if (after := draft.whole()) is record or not writes:
                continue
            changes.append(change := _Change(self, key, slot, rkey, bucket, self._level, record, after, draft.stamp))
            if type(record) is LargeString or (row := small_row(change, after)) is None:
                return False
            change.row, change.expiry_ms = row, expiry_ms
        intent = None
        if changes or needs_ballot:
            intent = encode_chunk(*zip(self._intent_row, *[each.row for each in changes], strict=True))
            if len(intent) > self._shared.config.frame_bytes_max or not self._acceptor.reservations.is_free(
                slot, reserved
            ):
                return False
        group = _Group(name, BulkGroup(reserved, slot, rkeys, checksums, intent), changes)
        (self._to_lock if intent else self._to_check).setdefault(partner, []).append(group)
        self.changes += changes
        return True

    # -- lock and check

    def lock_and_check(self) -> None:
        """Afterwards its intents are chosen. Raises Conflict."""
        self._lock.ballot, self._locked_ms = self._acceptor.new_ballot(), self._shared.now.now_ms
        if self.changes:
            self._admit_writes(self.changes[0])
            self._add_decision()
        checks = sorted(self._to_check.items(), key=lambda item: item[0] != next(reversed(self._to_lock), b""))
        for frame in self._in_frames([*self._to_lock.items(), *checks]):
            self._ask_partner(frame)
        if self._expiry_ms <= self._shared.now.wall_ms:  # another step may have found that gone, and none of the locks
            raise Conflict

    def _admit_writes(self, first: _Change) -> None:
        """After the decision it is too late to refuse them. An ordinary part tells the client why it cannot write."""
        pause, batch_for = self.keys.pause, self.keys.writes.batch_for
        if pause.is_on or not batch_for(
            first.slot, first.rkey, self._level, False, lambda: None, NULL_SINK, 0, self._bucket
        ):
            raise Conflict
        pause.enter(self)

    def _add_decision(self) -> None:
        shared, key, (slot, rkey, _, _) = self._shared, self._decision_key, self._intent_row
        if partner := self.partner_for(slot):
            decide(draft := Draft(b"", self._wall_ms, self._wall_ms, shared.dots, shared.clock, self._bucket), True)
            self._decision = _Change(self, key, slot, rkey, self._bucket, self._level, b"", draft.record, 0)
            self._decision.row = slot, rkey, b"", draft.record
            self._to_lock.setdefault(partner, []).append(_Group(key, BulkGroup(rkey, slot, [rkey], [b""], b""), []))

    def _in_frames(self, by_partner: Iterable[tuple[NodeId, list[_Group]]]) -> list[_Frame]:
        frames, size_max = list[_Frame](), self._shared.config.frame_bytes_max
        for partner, groups in by_partner:
            for group in groups:
                last = frames[-1] if frames else None
                if last is None or last.partner != partner or last.keys >= FRAME_KEYS_MAX or last.size > size_max:
                    frames.append(last := _Frame(partner, []))
                last.groups.append(group)
                last.keys += len(group.sent.rkeys)
                last.size += len(group.sent.intent or group.name)
        return frames

    def _ask_partner(self, frame: _Frame) -> None:
        """HOT"""
        lock, locks, groups, sent = self._lock, self._locks, frame.groups, [each.sent for each in frame.groups]
        locks.load(sent)
        self._go_on_unless([each.name for each in groups if not self._is_untouched(each)])
        self._lock_here(frame)
        forgets_ms = self._shared.now.now_ms + self._shared.config.request_timeout_ms * FORGET_SHARE
        self._wait_for_log()
        question = _Question(self.keys.polls, sent[0].slot, self._level, self._acceptor)
        question.is_hasty = len(self.changes) < FRAME_KEYS_MAX
        if not question.put_to(
            frame.partner, LockGroups(question.id, lock.epoch, self._shared.clock.last, lock.ballot, sent)
        ):
            raise Conflict([groups[at].name for at in question.differing])
        locks.load(sent)
        if self._shared.now.now_ms >= forgets_ms:  # a step may have come in between, and have left no trace
            raise Conflict
        self._go_on_unless([each.name for each in groups if not self._still_counts(each)])
        for each in sent:
            if each.intent:
                self._acceptor.accept(self._acceptor.groups[each.name], lock.ballot, lock.epoch, each.intent)

    def _is_untouched(self, group: _Group) -> bool:
        """V2: another step of this node may have the same dots. HOT"""
        if group.changes and self._updates.runs_unreserved(group.sent.name):
            return False
        locked = self._shared.locked
        if group.changes and locked.locks and locked.is_locked_by_other(self._decision_key, group.sent.name):
            return False
        for each in group.changes:
            if each.rkey in self._shared.proposals or self.keys.inquiries != self._inquiries:
                return False
        return self._locks.is_available(group.sent, self._lock.ballot) and self._locks.has_same(group.sent)

    def _lock_here(self, frame: _Frame) -> None:
        locked = []
        for group in frame.groups:
            if group.sent.intent is None:
                group.accepted = votes.accepted if (votes := self._acceptor.groups.get(group.sent.name)) else NO_BALLOT
                continue
            locked.append(group)
            self._locks.lock(self._lock, group.sent)
            for each in group.changes:  # V2: a plain SET must not issue the same dots
                self._shared.proposals[each.rkey] = each.record, each.after
        if locked:
            self._locked.append(_Frame(frame.partner, locked))

    def _still_counts(self, group: _Group) -> bool:
        """The partner may have compared its records just before it got the write of a step that has ended since. HOT"""
        votes = self._acceptor.groups.get(group.sent.name)
        if group.sent.intent is None:
            is_calm = votes is None or (votes.accepted <= group.accepted and not votes.is_open)
        else:
            is_calm = votes is not None and votes.promised == self._lock.ballot
        return is_calm and self._locks.has_same(group.sent)

    def _go_on_unless(self, conflicting: list[bytes]) -> None:
        if conflicting or not self.is_usable:
            raise Conflict(conflicting)

    @property
    def is_usable(self) -> bool:
        return self._locks.can_vote and not (self._has_moved or self._lock.has_lapsed or self._bucket.has_events)

    def _wait_for_log(self) -> None:
        wait(self._acceptor.after_log)
        if self._shared.store.failed:
            raise Conflict

    @property
    def _has_moved(self) -> bool:
        return self._shared.topology.epoch != self._lock.epoch

    # -- commit

    def confirm(self) -> None:
        """Just before a commit is proposed. Raises Conflict."""
        then_ms, now_ms = self._wall_ms, self._shared.now.wall_ms
        expired = [each for each in self.changes if each.expiry_ms <= now_ms]
        revived = (revives(each.record, each.after, then_ms, now_ms) for each in paced_if_many(expired))
        try:
            is_late = self._shared.slices.run(any, revived)
        except PageUnreadable:  # an ordinary part meets it again, and has the record repaired
            raise Conflict from None
        if is_late or not self.is_usable:
            raise Conflict

    def decide(self, may_propose: bool) -> bool | None:
        """Proposes the commit. Returns True if that is chosen, and None if the outcome is unknown. After False, which it also
        returns unless it `may_propose`, the caller has to propose it."""
        decision, lock, acceptor = self._decision, self._lock, self._acceptor
        if decision is None:
            return False
        partner, votes = self.partner_for(decision.slot), acceptor.groups.get(decision.rkey)
        if not (may_propose and votes is not None and votes.promised == lock.ballot):
            self._unlock(partner, [decision.rkey], is_settled=True)
            return False
        acceptor.accept_row(decision.rkey, lock.ballot, lock.epoch, decision.row)
        self.changes.insert(0, decision)
        wait(acceptor.after_log)
        if not self._shared.store.failed and self._is_chosen(decision, partner):
            return True
        self._shared.dots.retire(self.changes.pop(0).after)
        return None

    def _is_chosen(self, decision: _Change, partner: NodeId) -> bool:
        frame, lock = next(each for each in self._locked if each.partner == partner), self._lock
        along = [decision, *[each for group in frame.groups for each in group.changes]]
        chunk = encode_chunk(*zip(*[each.row for each in along], strict=True))
        question = _Question(self.keys.polls, decision.slot, self._level, self._acceptor)
        message = AcceptSteps(question.id, lock.epoch, self._shared.clock.last, [decision.rkey], [lock.ballot], chunk)
        question.for_third = structs.replace(message, chunk=encode_rows([decision.row]))
        is_chosen = question.put_to(partner, message)
        self._voters = sorted(question.awaited.union(question.answers) - {lock.peer, partner})
        for each in along if question.stored_at == partner and not question.has_asked_third else ():
            each.stored_at = partner
        return is_chosen

    def store(self) -> bool:
        """After the commit. Returns whether a majority has all changes as ordinary records."""
        for at in range(0, len(self.changes), FRAME_KEYS_MAX):
            some = self.changes[at : at + FRAME_KEYS_MAX]
            self._shared.loader.wait_for_all([(each.slot, each.rkey) for each in some])
            if self._has_moved:
                return False
            self._writes, self._all_written = len(some), Future()
            for each in some:
                self.keys.store_chosen(each, each.after, each.stored_at, self._locked_ms)
            self._all_written.get()
        return all(each.is_stored for each in self.changes)

    def write_ended(self) -> None:
        self._writes -= 1
        if not self._writes:
            self._all_written.set()

    def end(self, is_settled: bool) -> None:
        """`is_settled`: its changes are stored, or will never commit. Otherwise they stay pending. It may take turns (B6)."""
        ended = 0
        while self._locked and ended < FRAME_KEYS_MAX:
            ended += len(self._locked[-1].groups)
            self._end_frame(self._locked.pop(), is_settled)
        if self._locked:
            self._shared.peers.timers.after(0, partial(self.end, is_settled))
            return
        self.keys.pause.leave(self)
        self._decision = None  # the changes refer to this object
        self.clear()

    def _end_frame(self, frame: _Frame, is_settled: bool) -> None:
        proposals, ballot = self._shared.proposals, self._lock.ballot
        for group in frame.groups:
            for each in group.changes:
                if not (is_settled or each.is_stored):  # V2: another holder may still store these dots
                    self._shared.dots.retire(each.after)
                withdraw(proposals, each.rkey, each.after)
        if is_settled and self._voters and (decision := self._decision) and decision.is_stored:
            self._reserving.tell_settled(SettledStep(decision.rkey, decision.slot, EVERYWHERE, ballot), self._voters)
        self._unlock(frame.partner, [each.sent.name for each in frame.groups], is_settled)

    def _unlock(self, partner: NodeId, names: list[bytes], is_settled: bool) -> None:
        if (link := self._shared.peers.links.get(partner)) is not None:
            self._shared.peers.post(link, encode(UnlockGroups(self._lock.ballot, names, is_settled)))
        self._locks.unlock(self._lock, names, is_settled)
