"""A *participant* has all groups of a transaction that one owner holds for its coordinator (R17). That owner may be the
coordinator itself.

    FETCH, RUN   items run on the leaseholder's records. Nothing is leased, and no other node hears of it
    LOCK         a majority of each written group compares the records, and accepts the changes as an intent
    CHECK        so it does, unless that has happened. Then a majority compares the groups that were only read
    DECIDE       one participant writes the commit, and goes on with
    COMMIT       the changes become ordinary records

Invariant: once it has intents, it drops them only if the transaction will never commit.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.chosen import Change, Writer
from ringwise.core.consensus.intents import Intent, Placement
from ringwise.core.consistency import EACH_QUORUM, LINEARIZABLE, SYNCED_IN_EACH, Level, covering, level_named, with_sync
from ringwise.core.data.collections.collection_sync import SENT_WHOLE_MAX
from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.data.record import CHECKSUM, encoded, size_of
from ringwise.core.errors import Busy, Failure
from ringwise.core.events.publisher import Announcement, KeyEvents
from ringwise.core.fibers import wait
from ringwise.core.operations.group import Aborted, WorkingCopies
from ringwise.core.peers.chunks import encode_chunk
from ringwise.core.sink import NULL_SINK, Then
from ringwise.core.slices import paced_if_many
from ringwise.core.transactions.changes import KEYS_AT_ONCE, UsedSet, store_changes
from ringwise.core.transactions.copies import OwnCopies
from ringwise.core.transactions.deciding import Decision, can_decide
from ringwise.core.transactions.orders import (
    ABORTED,
    CHECK,
    COMMIT,
    DECIDE,
    FETCH,
    LOCK,
    OVER_LIMIT,
    PAUSED,
    PLACE,
    PROMISE,
    REPLIES_BYTES_MAX,
    STEP_ASIDE,
    TOO_LONG,
    ItemRunner,
    Order,
    Report,
    Terms,
)
from ringwise.core.transactions.repair import repair
from ringwise.core.transactions.voting import Frame, ParticipantVoting, Tools

FETCHED_BYTES_MAX = 2 * 1024 * 1024  # The commands on further keys run at their leaseholder.
LOADED_BYTES_MAX = 32 * 1024 * 1024  # So much is loaded for keys that the run may never use.


class Participant:
    """This node's share of a transaction. It serves one order of the coordinator at a time, on a fiber."""

    intent: Intent | None = None  # It is set once the run has ended, as are the next three.
    _used: UsedSet
    _writer: Writer
    _voting: ParticipantVoting | None = None
    # This is for the group that gets a large copy, which no intent can promise.
    _placing: ParticipantVoting | None = None
    _decision: Decision | None = None
    _announcement: Announcement | None = None
    _is_locked = has_changes = has_ended = False

    def __init__(
        self,
        tools: Tools,
        events: KeyEvents,
        runner_for: Callable[[WorkingCopies], ItemRunner],
        attempt: bytes,
        bucket: Bucket,
        terms: Terms,
    ) -> None:
        self._tools = tools
        self._shared = tools.shared
        self._attempt = attempt
        self.bucket = bucket
        self.terms = terms
        self._events = events
        self.since_ms = tools.shared.now.now_ms
        self._fetched_bytes = 0
        self.copies = OwnCopies(tools.shared, tools.keys, bucket, terms, partial(repair, tools, bucket, terms))
        self.runner = runner_for(self.copies)
        if bucket.has_events:
            self.runner.announcement = self._announcement = Announcement(events, bucket, NULL_SINK)
            self._announcement.begin()

    def serve(self, order: Order) -> Report:
        """Carries out one order, and returns the report, or raises a Failure."""
        # hot path
        report = Report()
        at_length = self._shared.slices.run
        try:
            if order.kind == FETCH:
                report.copies = at_length(self._fetch, order.keys)
            elif order.keys or order.items:
                report.replies = at_length(self._run, order)
            if order.kind in (PROMISE, LOCK, CHECK):
                self._prepare(self._voting or at_length(self._end_run, order), order, report)
            elif order.kind == PLACE:
                self._place()
            elif order.kind == DECIDE:
                self._decide()
            elif order.kind == STEP_ASIDE:
                self.step_aside()
            elif order.kind == COMMIT:
                self.commit()
        except Aborted as aborted:
            raise aborted.failure from None
        except PageUnreadable as fault:
            self._shared.loader.wait_for_repair(fault)
            raise Busy(ABORTED) from None
        report.has_ended = self.has_ended
        return report

    # -- the run

    def _fetch(self, keys: list[bytes]) -> dict[bytes, bytes]:
        """Loads these keys, and returns the small records among them, on which the coordinator then runs commands itself.

        Only the leaseholder can judge the expiry of a linearizable key (R7), or publish that a key is missing (R13). So such keys
        are left out, and all keys are if misses are published.
        """
        self.copies.fetch(paced_if_many(keys), LOADED_BYTES_MAX)
        copies: dict[bytes, bytes] = {}
        if self._announcement and self._events.tells_misses:
            return copies
        for key in filter(self.copies.rows.__contains__, paced_if_many(keys)):
            size = size_of(record := self.copies.rows[key][2])
            if size <= min(SENT_WHOLE_MAX, FETCHED_BYTES_MAX - self._fetched_bytes) and not is_linearizable(record):
                copies[key] = encoded(record)
                self._fetched_bytes = self._fetched_bytes + size
        return copies

    def _run(self, order: Order) -> list[bytes]:
        # hot path
        copies = self.copies
        runner = self.runner
        replies = []
        room = REPLIES_BYTES_MAX
        if self._voting is not None:
            raise Busy(ABORTED)
        copies.fetch(paced_if_many(order.keys))
        for _, item, runner.seed in order.items:
            reply = runner.reply_to(item)
            replies.append(reply if len(reply) <= room else OVER_LIMIT + TOO_LONG.encode())
            room -= len(replies[-1])
        for key in paced_if_many(order.keys):
            if key not in copies.working_copies:
                copies.open(key, False)
        return replies

    def _end_run(self, order: Order) -> ParticipantVoting:
        bucket = self.bucket
        level = self._level()
        key = order.decision or self._attempt
        self.intent = Intent(bucket.slot_of(key), bucket.row_key(key), level.synced, order.placement)
        self._writer = Writer(self._tools.keys.chosen, self._shared.now.now_ms)
        self._used = UsedSet(self.copies, level, self._tools.keys, self._writer)
        self._used.gather(self.intent.as_row(), keeps_changes=bool(order.decision))
        if self._announcement is not None:  # R13: its events follow those of all writes that the run has seen.
            self._events.enqueue(self._announcement)
        self._voting = self._new_voting(level)
        return self._voting

    def _new_voting(self, level: Level) -> ParticipantVoting:
        return ParticipantVoting(self._tools, self._attempt, self.terms, level, self.copies.inquiries)

    def _level(self) -> Level:
        """Returns the consistency level at which this participant commits. If a key is linearizable, the level waits for the
        disk. If the transaction makes a key linearizable, the level also needs a quorum in each data centre, because the key
        may have writes that only one data centre knows (V10).
        """
        level = level_named(self.terms.level)
        topology = self._shared.topology
        owners = len(topology.owners[self.bucket.slots[0]])
        if self.copies.flags_some and topology.spans_datacenters and self.bucket.level is not LINEARIZABLE:
            return (
                SYNCED_IN_EACH
                if level.linearizable
                else with_sync(covering((level, EACH_QUORUM), owners, True), owners)
            )
        return with_sync(level, owners) if level.synced or self.copies.is_linearizable else level

    # -- the first phase

    def _prepare(self, voting: ParticipantVoting, order: Order, report: Report) -> None:
        # hot path
        used = self._used
        to_lock = []
        if self.bucket.has_events and self._announcement is None:
            raise Busy(ABORTED)
        if order.kind == PROMISE and order.placement is not None:
            self._promise_place(order.placement, voting.level)
            return
        if not self._is_locked:
            self._is_locked = True
            to_lock = [*used.to_lock.values()]
            self.has_changes = self._admit([each.changes[0] for each in to_lock if each.changes])
            if self.has_changes and self.copies.needs_barrier:
                self._pass_barrier({each.sent.slot for each in to_lock})
            is_decider = self.has_changes and order.decides
            if is_decider and can_decide(self._tools, voting, self.bucket.slot_of(order.decision)):
                self._decision = Decision(self._tools, voting, self._writer, self.bucket, order.decision)
                to_lock.insert(0, self._decision.group)
            # Other participants may still run. Only a decision proves that a lock without changes has outlasted them.
            self.has_changes |= order.kind == LOCK and bool(to_lock)
        voting.prepare(to_lock, used.to_check if order.kind == CHECK else [])
        passed_ms = round(self._shared.now.now_ms - self.since_ms)
        self._shared.slices.run(used.check_fields, self.terms.wall_ms - self.terms.lead_ms + passed_ms)
        report.expiry_ms = float(used.expiry_ms)
        report.is_checked = order.kind == CHECK or not used.to_check
        report.has_changes = self.has_changes
        report.is_synced = voting.level.synced
        report.can_decide = self._decision is not None
        if self.terms.tells_checksums:
            changes = (each for group in used.to_lock.values() for each in group.changes)
            report.checksums = {each.row_key: bytes(each.after[CHECKSUM]) for each in changes}
        if report.is_checked and not (voting.frames or self._placing or self._announcement):
            self.end(is_settled=True)

    def _pass_barrier(self, slots: set[int]) -> None:
        """Waits until this node has the other owners' earlier SETs in these slots, so that the comparison finds them (R11)."""
        join = self._tools.keys.write_barriers.join
        level = level_named(self.terms.level)
        barriers = dict.fromkeys(join(slot, level, self.bucket) for slot in paced_if_many(sorted(slots)))
        for barrier in filter(None, barriers):
            if not barrier.is_over:
                wait(barrier.waiting.append)

    def _admit(self, changes: list[Change]) -> bool:
        """Checks that this node could write the changes now, and raises a Failure if not, as during a backup. Returns False
        if `changes` is empty.

        The check comes before the decision, because a committed change cannot be refused.
        """
        keys = self._tools.keys
        refusals = list[Failure]()
        if not changes:
            return False
        if keys.pause.is_on:
            raise Busy(PAUSED)
        if not keys.admits(changes[0], lambda: None, Then(bool, refusals.append)):
            raise refusals[0] if refusals else Busy(ABORTED)
        keys.pause.enter(self)
        return True

    def _promise_place(self, placement: Placement, level: Level) -> None:
        """Gets a Paxos promise for the group that receives a large copy (V11), before any intent is written.

        A node that finds an abandoned intent asks this group whether the copy was stored. The ballot of that question is then
        greater than the promised one, so the copy cannot be stored after a "no".
        """
        group = self._used.to_lock.pop(self.bucket.group_of(placement.key))
        group.sent.intent = encode_chunk(*zip(*[each.row for each in group.changes], strict=True))
        self._admit(group.changes)
        self._placing = self._new_voting(level)
        self._placing.promise(group)

    # -- the second phase

    def _place(self) -> None:
        placing = self._placing
        is_stored = False
        if placing is None:
            raise Busy(ABORTED)
        try:
            placing.accept_promised()
            self._store(placing)
            is_stored = True
        finally:
            self._placing = None
            placing.end(is_stored)

    def _decide(self) -> None:
        if self._decision is None:
            raise Busy(ABORTED)
        try:
            self._decision.commit()
        except Failure:
            self.step_aside()
            raise
        self.commit()

    def step_aside(self) -> None:
        """Lets other nodes decide the transaction, or find out its decision. For that, it releases the key of the decision,
        and the group that receives a large copy.
        """
        decision = self._decision
        placing = self._placing
        self._decision = None
        self._placing = None
        if decision is not None and self._voting is not None and self._voting.frames:
            decision.hand_over()
        if placing is not None:
            placing.end(is_settled=True)

    def commit(self) -> None:
        """Stores the changes at W owners, and ends the participant. After a Failure, the next leaseholders finish the intents."""
        try:
            if self._voting is not None:
                self._store(self._voting)
        except Failure:
            self.end(is_settled=False, has_committed=True)
            raise
        if self._decision is not None:
            self._decision.tell_others()
        self.end(is_settled=True, has_committed=True)

    def _store(self, voting: ParticipantVoting) -> None:
        changes = [each for frame in voting.frames for group in frame.groups for each in group.changes]
        for at in range(0, len(changes), KEYS_AT_ONCE):
            voting.check_topology()
            store_changes(self._shared, self._writer, changes[at : at + KEYS_AT_ONCE])

    def frames(self) -> list[Frame]:
        """Returns the groups that this participant holds, in one `Frame` for each ballot. The caller renews their leases."""
        return [frame for voting in (self._voting, self._placing) if voting for frame in voting.frames]

    def end(self, is_settled: bool, has_committed: bool = False) -> None:
        """Releases the groups. `is_settled` says that the changes are stored or will never commit; otherwise the intents stay
        pending. Keyspace notifications are published only if `has_committed`.
        """
        if self.has_ended:
            return
        self.has_ended = True
        for voting in filter(None, (self._voting, self._placing)):
            voting.end(is_settled)
        self._tools.keys.pause.leave(self)
        if self._announcement is not None:
            (self._events.acknowledge if has_committed else self._events.drop)(self._announcement)
