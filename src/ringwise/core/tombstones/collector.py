"""Tombstone collection: deleted and expired records are removed by proof, and not after some time (V8).

The first owner of a slot finds its dead records in the store's index of deaths (S9), and removes thousands at a time:

    CHECK     all N owners have exactly this record on their disks, or none    no owner can bring back an old value
    QUIESCE   this node notes a stamp, and every member answers when all       nor can a node that has read the old value,
              that it had under way at that time has ended                     has a hint for it, or was about to write it
              and all have stored a later mark of its disk (T9)                nor can an earlier copy of a disk
    CHECK     again                                                            an owner without a record may have got it since
    DROP      the owners drop the record, if it is still the same, and         nor can a frame that was long on its way
              refuse frames from before the stamp

This waits for a member that is away, however long: it may have a hint, or the last copy of the old value. Meanwhile the
dead records go to reclaimer.py, which gets most of their space back, and `status` names the member.

A key that is written meanwhile is no longer the same, and stays. If a lost frame leaves the record on one owner, repair brings it
back to the others, and it is collected again.

It works within the budget (S5), to which writes add: each one pays for its own collection, and makes the next page and the next
frames larger. So the collection keeps up with keys that expire as fast as they are written, and a million that expire at one
moment take only the time that the clients leave. A member that is removed from a collection pays in the same way.

Every owner goes through its index, because it may be the first owner later. It reads a dead record once, when that is due
(storage/summaries/remains.py). So the work follows the dead keys, and not the living ones.

Each record is checked by itself, because the Merkle trees of a slot that is written all the time are never equal. The stamp needs
no disk: a frame from before it can only come on a connection from before a restart.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from enum import Enum
from functools import partial
from math import ceil, inf
from operator import and_

from ringwise.core.budget import URGENT, cost_ms
from ringwise.core.cluster.first_live_owner import is_first
from ringwise.core.cluster.ring import slot_of_row
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.collections.replaced_types import replaced_types
from ringwise.core.data.keys import extra_room_of
from ringwise.core.local.interface import DueCallback
from ringwise.core.local.shared_state import NodeProtocol, SharedState
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import (
    Answer,
    CheckReply,
    CheckTombstones,
    DropReply,
    DropTombstones,
    NodeId,
    Quiesce,
    encode,
)
from ringwise.core.peers.topology_sync import sync_topology
from ringwise.core.timers import SOON
from ringwise.core.tombstones.backlog import DeadBacklog
from ringwise.core.tombstones.expired_fields import ExpiredFields
from ringwise.core.tombstones.local_tombstones import DeadRecord, LocalTombstones
from ringwise.core.tombstones.reclaimer import Candidate, Reclaimer
from ringwise.core.tombstones.removed_members import RemovedMembers
from ringwise.core.transfer.purges import Purges

PAGE_NAMES = 256  # of a page, and of a frame to an owner: a millisecond or two of the event loop
PAGE_NAMES_MIN, PAGE_NAMES_MAX = 32, 2_048  # while clients are served
NAMES_PER_WRITE = 2  # more in both, for each write since the last step: a round has four phases, and waits between them
USUAL_OWNERS = 3  # with fewer, a write counts for more, because this node is the first owner of more of its keys
# A removed member counts as so many writes: dead keys have different first owners, but the members of a key have only one.
WRITES_PER_MEMBER = 6
SPREAD_MS = 500.0  # over which it counts, because one command can remove more members than a frame takes
SAVED_KEYS = 1_000
KEY_READS = 5  # the collection of a record costs each owner as much as so many reads
IDLE_MS = 500.0  # a node that has served no client for so long makes next to no pauses
CALM_MS = 100.0  # until it asks again, if nothing is due
CALM_SHARE = 0.1  # or up to so much of `collect_after_ms`, since few new records are due earlier
STEP_MS = 10.0  # between two steps while it has work
FORGET_INTERVALS = 40  # without a dead record: then none waits (storage/summaries/due_records.py)
PAGES_AT_ONCE = 2  # in a step
# A round takes some seconds however small it is, because it waits for the disks twice. Writes during these waits make room for
# more keys. Those during its work do not, or each round would be larger than the last, until its remains outgrew the cache.
ROUND_KEYS_MIN, ROUND_KEYS_MAX = 5_000, 100_000
ROUND_WAIT_MS = 1_000.0  # for more records, after the first
DROPS_IN_FLIGHT = 2  # frames to one owner; checks have no such limit, because their answers wait for a sync
PHASE_MS = 500.0  # the frames of a phase are spread over so long, and a few over less
DEADLINES = 10  # request timeouts that a phase of a round may take after its last frame
PAUSE_MS = 2_000.0  # after a round that failed


class Phase(Enum):
    """What the present round does."""

    IDLE = "no round"
    CHECK = "asks the owners for their records"
    QUIESCE = "waits until all members are quiescent"
    DROP = "has the records dropped"


class Candidates:
    """The dead records of a round, which were found under one epoch."""

    def __init__(self, epoch: int) -> None:
        self.epoch = epoch
        self.records: set[DeadRecord] = set()  # to which no owner has objected
        self.by_owner: dict[NodeId, list[DeadRecord]] = {}  # also the others
        self.room = ROUND_KEYS_MIN  # that is left, in usual keys

    def add(self, record: DeadRecord, owners: Iterable[NodeId]) -> None:
        self.records.add(record)
        self.room -= 1 + extra_room_of(record[0])
        for owner in owners:
            self.by_owner.setdefault(owner, []).append(record)


class TombstoneCollector(NodeProtocol):
    """Collects the tombstones of the slots of which this node is the first owner."""

    def __init__(
        self,
        shared: SharedState,
        local: LocalTombstones,
        fields: ExpiredFields,
        purges: Purges,
        reclaimer: Reclaimer,
        rng: random.Random,
    ) -> None:
        super().__init__(shared)
        self.collected = 0  # records, for which this node was the first owner
        self.rounds = 0
        self.failed = 0  # rounds that ended early
        self.suspended = False  # no round begins
        self._waits_for: list[NodeId] = []  # The last round has failed, or could not begin, because of these members.
        self.behind_ms = 0  # for so long the next entry of the index has been due
        self._local = local
        self._fields = fields
        self._members = RemovedMembers(shared)
        self._purges = purges
        self._reclaimer = reclaimer
        self._rng = rng
        self.backlog = DeadBacklog(shared, self._live_slots)
        # Finding dead records.
        self._is_finding = False
        self._is_members_turn = False  # the last page was one of the index
        self._next_page_ms = 0.0
        self._found_ms = 0.0  # the last dead record
        self._given_up = 0  # the records of the last round, if it has failed or could not begin
        self._looks_left = 0  # entries of the index, in this step
        self._account = self._store.budget.account(lambda: self._now.now_ms)
        self._written = self._requests = 0  # of the store and the node, at the last step
        self._member_writes = 0  # as which removed members have counted so far
        self._served_ms = 0.0  # when a client last was
        self._slept_ms = 0.0  # by choice, before this step
        self._portion = PAGE_NAMES  # names in a page or a frame, in this step
        self._next = Candidates(0)  # for the next round
        self._first_ms = 0.0  # when the first of them was found
        self._not_before_ms = 0.0  # for the next round
        # The round.
        self._phase = Phase.IDLE
        self._number = 0  # of the round: late answers to an earlier one are ignored
        self._candidates = Candidates(0)
        self._after_check: Callable[[], None] = self._wait_for_quiescence
        self._stamp = 0
        self._phase_ms = 0.0  # when the phase began
        self._sent_ms = 0.0  # and when it has sent its last frame
        self._is_sending = False  # the last step has sent frames, and left some for this one
        self._to_send: dict[NodeId, int] = {}  # by owner: how many of its records were sent; only if some are left
        self._asked: dict[tuple[NodeId, int], list[DeadRecord]] = {}  # by owner and request
        self._not_quiescent: set[NodeId] = set()
        self._drops_own = False  # the other owners have dropped the records
        self._slots: tuple[int, bytes] = -1, b""  # an epoch, and the result of `_own_slots` for it
        self._first_live: tuple[object, bytes] = None, b""  # It keeps the last result of `_live_slots`.
        self._timer = self._timers.add(self._go_on)

    @property
    def expired(self) -> int:
        """Those of the collected records that had expired."""
        return self._local.expired

    @property
    def waiting(self) -> int:
        """About how many dead records wait for this node: those that it has found, or its share of all its tombstones."""
        if (held_up := self.backlog.present) is not None:
            return max(held_up.records, self._given_up)
        counted = [each for prefix in self._live if (each := self._store.counts(prefix, b""))]
        tombstones = sum(each.records - each.keys for each in counted) // max(1, len(self._topology.owners[0]))
        return max(tombstones, self._given_up, len(self._next.records) + len(self._candidates.records))

    @property
    def waits_for(self) -> list[NodeId]:
        """Returns the members without which the waiting records cannot be collected."""
        return away if (away := self._away()) and self.waiting else self._waits_for

    @property
    def running(self) -> bool:
        """A round is under way."""
        return self._phase is not Phase.IDLE

    def _go_on(self) -> float:
        topology = self._topology
        if not topology.formed or self._peers.me in topology.former or not self._config.collect_after_ms:
            return inf
        now_ms = self._now.now_ms
        if self._next.epoch != topology.epoch:  # they may have other owners now; they are due again later
            self._forget_found()
        if self._fields.rkeys and not self.suspended:
            self._fields.begin_some()
        self._allow()
        self._find()
        if self._phase is Phase.IDLE:
            found = len(self._next.records)
            enough = self._next.room <= 0 or now_ms >= self._first_ms + ROUND_WAIT_MS
            if found and enough and now_ms >= self._not_before_ms and not self.suspended:
                self._begin()
        elif self._candidates.epoch != topology.epoch or self._is_late() or self._store.failed:
            self._give_up({*self._not_quiescent, *(peer for peer, _ in self._asked), *self._to_send})
        else:
            for owner in list(self._to_send):
                self._send(owner)
        self._is_sending = bool(self._to_send) and self._sent_ms == now_ms
        due_ms = self._due_ms()
        self._slept_ms = min(due_ms, self._next_find_ms) - now_ms
        return due_ms

    def _due_ms(self) -> float:
        if self._to_send or (self._fields.rkeys and not self.suspended):
            return SOON
        if self.suspended:
            return self._now.now_ms + CALM_MS
        page_ms = inf if self._is_finding or self._next.room <= 0 else self._next_find_ms
        if self.running:
            return min(page_ms, self._deadline_ms())
        enough_ms = SOON if self._next.room <= 0 else self._first_ms + ROUND_WAIT_MS
        return min(page_ms, max(enough_ms, self._not_before_ms)) if self._next.records else page_ms

    # -- finding dead records

    def _forget_found(self) -> None:
        self._next = Candidates(self._topology.epoch)
        self._members.waiting.clear()

    def _take_member_writes(self) -> int:
        """This step's share of the writes as which removed members count."""
        uncounted = WRITES_PER_MEMBER * self._store.removed_members - self._member_writes
        writes = ceil(uncounted * min(1.0, max(STEP_MS, self._slept_ms) / SPREAD_MS))
        self._member_writes += writes
        return writes

    def _allow(self) -> None:
        # Until the removals of a turn are logged, the count of the store is too low by these.
        self._written += (writes := max(0, self._store.written - self._written))
        if writes or self._requests != self._shared.requests:
            self._served_ms, self._requests = self._now.now_ms, self._shared.requests
        is_idle = self._now.now_ms > self._served_ms + IDLE_MS
        self._account.extra = URGENT if is_idle else URGENT * self._store.budget.spare
        owners = min(len(self._topology.owners[0]), USUAL_OWNERS) or 1
        writes = ceil(writes * USUAL_OWNERS / owners) + self._take_member_writes()
        if writes:
            self._account.grant(cost_ms(KEY_READS * writes), cost_ms(KEY_READS * (SAVED_KEYS + 10 * writes)))
            if (found := self._next).records and not self._is_sending:
                found.room = min(found.room + writes, ROUND_KEYS_MAX - len(found.records))
        writes = int(writes * STEP_MS / max(STEP_MS, self._slept_ms))
        self._portion = PAGE_NAMES if is_idle else min(PAGE_NAMES_MAX, PAGE_NAMES_MIN + NAMES_PER_WRITE * writes)
        self._looks_left = PAGES_AT_ONCE * self._portion

    @property
    def _next_find_ms(self) -> float:
        return SOON if self._members.waiting else self._next_page_ms

    def _find(self) -> None:
        """Asks for the next page, if it is time: of the index, or of the members of collections that it has named."""
        is_full = self._next.room <= 0 or not self._account.may_work or self._fields.is_full
        is_early = self._now.now_ms < self._next_find_ms or self._looks_left <= 0
        if self.suspended or self._is_finding or is_full or is_early:
            return
        self._is_finding = True
        limit, epoch = PAGE_NAMES if self._waits_for else self._portion, self._topology.epoch
        index_waits = self._is_members_turn or self._members.is_full or self._now.now_ms < self._next_page_ms
        self._is_members_turn = not (self._members.waiting and index_waits)
        if self._members.waiting and index_waits:
            self._members.find(limit, partial(self._add_members, epoch))
        else:
            then, on_living = partial(self._add_page, epoch), partial(self._add_collection, epoch)
            if self._away():
                self._find_in_outage(limit, then, on_living)
            else:
                self._local.find_due(limit, self._own_slots(), bool(self._waits_for), then, on_living)

    def _find_in_outage(
        self, limit: int, then: DueCallback, on_living: Callable[[bytes, IndexedCollection], None]
    ) -> None:
        """No round can begin, so the dead records of the page go to the reclaimer."""
        candidates, since_ms = list[Candidate | None](), self._now.wall_ms - self._config.collect_after_ms

        def found(_page: list[tuple[bytes, bytes]], looked: int, next_ms: int) -> None:
            self._reclaimer.add(list(filter(None, candidates)))
            then([], looked, next_ms)

        def on_dead(rkey: bytes, record: bytes) -> None:
            candidates.append(Candidate.of(rkey, record, since_ms))

        self._local.find_due(min(limit, PAGE_NAMES // 2), self._live_slots(), True, found, on_living, on_dead)

    def _add_collection(self, epoch: int, rkey: bytes, state: IndexedCollection) -> None:
        """It lives, but may have parts that do not."""
        if 0 < state.totals.first_expiry_ms <= self._now.wall_ms - self._config.collect_after_ms:
            self._fields.add(rkey)
        if state.removed.size and epoch == self._next.epoch:
            self._members.add(rkey, state)
        if replaced_types(state):
            self._purges.drop_replaced_types(slot_of_row(rkey), rkey)

    def _own_slots(self) -> bytes:
        """A byte for each slot: 1 if this node collects its dead records, because it is the first owner. Of a slot that moves,
        nothing is collected (T4)."""
        topology, me = self._topology, self._peers.me
        if self._slots[0] != topology.epoch:
            still = topology.slots_where(lambda replicas: not replicas.moves)
            first = topology.owners.where(lambda owners: owners[0] == me)
            self._slots = topology.epoch, bytes(map(and_, first, still)) if 0 in still else first
        return self._slots[1]

    def _live_slots(self) -> bytes:
        """Returns a byte for each slot: 1 if this node is its first live owner."""
        if self._first_live[0] != (state := (self._topology.epoch, self._away())):
            me, is_up = self._peers.me, self._peers.is_up
            self._first_live = state, self._topology.serving.where(lambda owners: is_first(owners, me, is_up))
        return self._first_live[1]

    def _add_found(self, epoch: int, records: list[tuple[int, DeadRecord]], looked: int) -> None:
        """`records`: each with its slot."""
        self._is_finding = False
        self._looks_left -= max(looked, self._portion)
        now_ms, found, before = self._now.now_ms, self._next, len(self._next.records)
        owners, in_round = self._topology.owners, self._candidates.records
        for slot, record in records if epoch == found.epoch == self._topology.epoch else ():
            self._found_ms = now_ms
            if record not in in_round and record not in found.records:
                found.add(record, owners[slot])
        if not before:
            self._first_ms = now_ms
        if now_ms > self._found_ms + FORGET_INTERVALS * self._config.collect_interval_ms + 1000:
            self._waits_for, self._given_up = [], 0
        # For each record that it finds, the other owners find one that it has to drop. Stale entries are cheap.
        self._account.spend(cost_ms(KEY_READS * len(owners[0]) * (len(found.records) - before) or looked / 2))

    def _add_members(self, epoch: int, records: list[tuple[int, DeadRecord]], looked: int) -> None:
        self._add_found(epoch, records, looked)
        if records and self._away():  # these are enough for `status` to name that member
            self._members.waiting.clear()
        self._find()
        self._timer.at(self._due_ms())

    def _add_page(self, epoch: int, page: list[tuple[bytes, bytes]], looked: int, next_ms: int) -> None:
        self._add_found(epoch, [(slot_of_row(rkey), (rkey, digest, None)) for rkey, digest in page], looked)
        now_ms = self._now.now_ms
        late_ms = self._now.wall_ms - self._config.collect_after_ms - next_ms
        self.behind_ms = max(0, late_ms)
        calm_ms = max(CALM_MS, min(-late_ms, CALM_SHARE * self._config.collect_after_ms)) if late_ms < 0 else 0.0
        self._next_page_ms = now_ms + calm_ms
        self._find()
        self._timer.at(self._due_ms())

    def _away(self) -> list[NodeId]:
        """The members without which no round begins."""
        return self._reclaimer.absent or sorted(self._topology.bootstrapping)

    # -- a round

    def _begin(self) -> None:
        topology, waits_for = self._topology, self._away()
        if waits_for or self._store.failed or self._store.overloaded or self._shared.keeps_records:
            self._waits_for, self._given_up = waits_for, len(self._next.records)
            self._forget_found()  # they are due again later
            self._not_before_ms = self._now.now_ms + PAUSE_MS
            return
        self._number += 1
        self._candidates, self._next = self._next, Candidates(topology.epoch)
        self._check(self._wait_for_quiescence)

    def _check(self, then: Callable[[], None]) -> None:
        self._after_check = then
        self._enter(Phase.CHECK)
        self._to_send = dict.fromkeys(sorted(self._candidates.by_owner), 0)

    def _enter(self, phase: Phase) -> None:
        self._phase = phase
        self._phase_ms = self._sent_ms = self._now.now_ms
        for owner, request_id in self._asked:
            self._peers.end_in_background(owner, request_id)
        self._asked, self._to_send = {}, {}
        self._timer.wake()

    def _is_late(self) -> bool:
        return self._now.now_ms > self._deadline_ms()

    def _deadline_ms(self) -> float:
        """The next round would need new marks, so a round waits as long as the slowest disk needs for them (T9)."""
        marks_ms = self._local.publish_ms if self._phase is Phase.QUIESCE else 0.0
        return self._sent_ms + DEADLINES * self._config.request_timeout_ms + marks_ms

    def _take_frame(self, owner: NodeId) -> list[DeadRecord]:
        """The next records for an owner, if they are due."""
        sent, records = self._to_send[owner], self._candidates.by_owner[owner]
        if sent > max(ROUND_KEYS_MIN // 2, len(records)) * (self._now.now_ms - self._phase_ms) / PHASE_MS:
            return []
        if self._phase is Phase.DROP and sum(asked == owner for asked, _ in self._asked) >= DROPS_IN_FLIGHT:
            return []
        self._sent_ms = self._now.now_ms
        self._to_send[owner] = end = sent + self._portion
        if end >= len(records):
            del self._to_send[owner]
        return [record for record in records[sent:end] if record in self._candidates.records]

    def _send(self, owner: NodeId) -> None:
        """Asks an owner about the next records: a frame for a peer, a call for this node. Once in a step, so that turns stay
        short."""
        link = self._peers.links.get(owner)
        if owner not in self._to_send or (owner != self._peers.me and (link is None or not link.ready())):
            return
        records = self._take_frame(owner)
        if not records:
            self._end_phase()
            return
        request_id, epoch = self._peers.next_id(), self._candidates.epoch
        self._asked[owner, request_id] = records
        floor = self._stamp if self._after_check == self._drop else 0
        if link is None:
            if self._phase is Phase.CHECK:
                self._local.check(records, partial(self._checked, owner, request_id), floor)
            else:
                self._local.drop(records, self._stamp, partial(self._dropped, owner, request_id))
            return
        rkeys, digests = [rkey for rkey, _, _ in records], b"".join([digest for _, digest, _ in records])
        members = [member for _, _, member in records]
        if members.count(None) == len(members):
            members = []
        if self._phase is Phase.CHECK:
            frame = encode(CheckTombstones(request_id, epoch, rkeys, digests, members, floor))
        else:
            frame = encode(DropTombstones(request_id, epoch, self._stamp, rkeys, digests, members))
        self._peers.ask_in_background(link, request_id, self, frame)

    def answer(self, link: Link, message: Answer) -> None:
        if isinstance(message, CheckReply | DropReply) and message.refused:
            if (link.peer, message.id) in self._asked:
                sync_topology(self._peers, self._topology, link, {message.refused})
                self._give_up({link.peer})
        elif isinstance(message, CheckReply):
            self._checked(link.peer, message.id, message.positions)
        elif isinstance(message, DropReply):
            self._dropped(link.peer, message.id)
        elif self._take_answer(link.peer, message.id, Phase.QUIESCE) is not None:
            self._member_quiescent(self._number, link.peer)

    def _take_answer(self, owner: NodeId, request_id: int, phase: Phase) -> list[DeadRecord] | None:
        """The records of a request, or None if nothing waits for its answer."""
        self._peers.end_in_background(owner, request_id)
        return self._asked.pop((owner, request_id), None) if self._phase is phase else None

    def _checked(self, owner: NodeId, request_id: int, positions: Iterable[int]) -> None:
        """The owner agrees to drop the records at these positions."""
        records = self._take_answer(owner, request_id, Phase.CHECK)
        if records is not None:
            for position in set(range(len(records))).difference(positions):
                self._candidates.records.discard(records[position])
            self._end_phase()

    def _end_phase(self) -> None:
        """Goes on if the owners have answered all questions."""
        if self._asked or self._to_send:
            return
        if self._phase is Phase.CHECK and self._candidates.records:
            self._after_check()
        elif self._phase is Phase.DROP and not self._drops_own:
            self._drops_own = True
            self._enter(Phase.DROP)
            self._to_send = {self._peers.me: 0}
        else:
            self.collected += len(self._candidates.records)
            self._end(succeeded=True)

    def _wait_for_quiescence(self) -> None:
        self._enter(Phase.QUIESCE)
        self._stamp = self._clock.issue()
        self._not_quiescent = set(self._topology.members)
        request_id = self._peers.next_id()
        frame = encode(Quiesce(request_id, self._candidates.epoch, self._stamp))
        for peer in sorted(self._not_quiescent):
            link = self._peers.links.get(peer)
            if link is not None:
                self._asked[peer, request_id] = []
                self._peers.ask_in_background(link, request_id, self, frame)
        self._local.quiesce(partial(self._member_quiescent, self._number, self._peers.me), self._peers.me)

    def _member_quiescent(self, number: int, member: NodeId) -> None:
        if number == self._number and self._phase is Phase.QUIESCE:
            self._not_quiescent.discard(member)
            if not self._not_quiescent:
                self._check(self._drop)

    def _drop(self) -> None:
        """Has the records dropped, by this node last: so it finds a record again if another owner does not get the frame."""
        self._enter(Phase.DROP)
        self._clock.floor = max(self._clock.floor, min(self._stamp, self._clock.last))  # V7: it may have been set back
        self._to_send = dict.fromkeys(sorted(self._candidates.by_owner.keys() - {self._peers.me}), 0)
        self._end_phase()

    def _dropped(self, owner: NodeId, request_id: int) -> None:
        if self._take_answer(owner, request_id, Phase.DROP) is not None:
            self._end_phase()

    def _give_up(self, waits_for: set[NodeId]) -> None:
        self._waits_for = sorted(waits_for & set(self._topology.members) - {self._peers.me})
        self._end(succeeded=False)

    def _end(self, *, succeeded: bool) -> None:
        self.rounds += succeeded
        self.failed += not succeeded
        self._given_up = 0 if succeeded else len(self._candidates.records)
        if succeeded:
            self._waits_for = []
        else:
            self._not_before_ms = self._now.now_ms + PAUSE_MS * self._rng.uniform(0.5, 1.5)
        self._enter(Phase.IDLE)
        self._number += 1
        self._candidates, self._not_quiescent, self._drops_own = Candidates(0), set(), False
