"""Tombstone collection: deleted and expired records are removed by proof, and not after some time (V8).

The first owner of a slot searches it for dead records, and removes thousands at a time:

    CHECK     all N owners have exactly this record on their disks, or none    no owner can bring back an old value
    QUIESCE   this node notes a stamp, and every member answers when all       nor can a node that has read the old value,
              that it had under way at that time has ended                     has a hint for it, or was about to write it
    CHECK     again                                                            an owner without a record may have got it since
    DROP      the owners drop the record, if it is still the same, and         nor can a frame that was long on its way
              refuse frames from before the stamp

This waits for a member that is away, however long: it may have a hint, or the last copy of the old value. That costs only
space, and `status` names the member.

A key that is written meanwhile is no longer the same, and stays. If a lost frame leaves the record on one owner, repair brings it
back to the others, and it is collected again.

Writes pay for the collection: each one allows one more record, and makes the next page and the next frames larger. An idle node
collects KEYS_PER_S. So the collection keeps up with keys that expire as fast as they are written, and a million that expire at
one moment do not crowd out the clients.

Dead records pay for the search: each one that is found allows a look at ROWS_PER_DEAD more. So the search costs little for each
key, and however fast keys expire, at most half of those that it meets are dead.

Each record is checked by itself, because the Merkle trees of a slot that is written all the time are never equal. The stamp needs
no disk: a frame from before it can only come on a connection from before a restart.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from enum import Enum
from functools import partial
from operator import and_

from ringwise.core.cluster.ring import POSITIONS_END
from ringwise.core.data.keys import POSITION_BITS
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
from ringwise.core.replica.shared_state import NodeProtocol, SharedState
from ringwise.core.tombstones.local_tombstones import DeadRecord, LocalTombstones
from ringwise.core.tombstones.quiescence import QuiescenceBarrier

PAGE_NAMES = 256  # of a page, and of a frame to an owner: a millisecond or two of the event loop
PAGE_NAMES_MAX = 2_048
NAMES_PER_WRITE = 3  # more in both, for each write since the last tick: a round has four steps, and waits between them
CALM_PAGE_MS = 100.0  # for a page without dead records: 2,500 names a second, one or two percent of a core
# Or so many times as long as the page took. A worker that reads it from the disk has the interpreter lock, for which every system
# call of the event loop has to wait.
CALM_PAUSES = 20
CALM_PAGE_MS_MAX = 1_000.0
ROWS_PER_DEAD = 2
MANY = 8  # dead records in a page: then a node without requests hastens
HASTE_PAGE_MS = 20.0
MANY_IN_ALL = 1_000  # in the last pass: then the next one begins at once
PAGES_AT_ONCE = 2  # in a tick
KEYS_PER_S = 2_500  # some percent of a core on each owner
SAVED_S = 4  # an idle node saves up for so long
ROUND_KEYS = 100_000  # a round takes some seconds however small it is, because it waits for the disks twice
ROUND_WAIT_MS = 1_000.0  # for more records, after the first
DROPS_IN_FLIGHT = 2  # frames to one owner; checks have no such limit, because their answers wait for a sync
STEP_MS = 500.0  # the frames of a step are spread over so long, and a few over less
DEADLINES = 10  # request timeouts that a step of a round may take after its last frame
PAUSE_MS = 2_000.0  # after a round that failed


class Step(Enum):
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

    def add(self, record: DeadRecord, owners: Iterable[NodeId]) -> None:
        self.records.add(record)
        for owner in owners:
            self.by_owner.setdefault(owner, []).append(record)


class TombstoneCollector(NodeProtocol):
    """Collects the tombstones of the slots of which this node is the first owner."""

    def __init__(
        self, shared: SharedState, local: LocalTombstones, barrier: QuiescenceBarrier, rng: random.Random
    ) -> None:
        super().__init__(shared)
        self.collected = 0  # records, for which this node was the first owner
        self.rounds = 0
        self.failed = 0  # rounds that ended early
        self.suspended = False  # no round begins
        self.waits_for: list[NodeId] = []  # members without which nothing can be collected
        self._local = local
        self._barrier = barrier
        self._rng = rng
        # The search.
        self._dead = 0  # records, in this pass over all keys
        self._dead_before = 0  # in the last pass
        self._position = 0
        self._searching = False
        self._next_page_ms = 0.0
        self._is_behind = False  # the last page has paid for the next one
        self._pages_left = 0  # in this tick
        self._allowed = 0.0  # records that it may still find
        self._allowed_at = 0.0, 0, 0  # the time, the writes of the store, and the requests
        self._portion = PAGE_NAMES  # names in a page or a frame, in this tick
        self._is_idle = True  # no request has come since the last tick
        self._next = Candidates(0)  # for the next round
        self._first_ms = 0.0  # when the first of them was found
        self._not_before_ms = 0.0  # for the next round
        # The round.
        self._step = Step.IDLE
        self._number = 0  # of the round: late answers to an earlier one are ignored
        self._candidates = Candidates(0)
        self._after_check: Callable[[], None] = self._wait_for_quiescence
        self._stamp = 0
        self._step_ms = 0.0  # when the step began
        self._sent_ms = 0.0  # and when it has sent its last frame
        self._to_send: dict[NodeId, int] = {}  # by owner: how many of its records were sent; only if some are left
        self._asked: dict[tuple[NodeId, int], list[DeadRecord]] = {}  # by owner and request
        self._not_quiescent: set[NodeId] = set()
        self._own_turn = False  # the other owners have dropped the records
        self._slots: tuple[int, bytes] = -1, b""  # an epoch, and the result of `_own_slots` for it

    @property
    def expired(self) -> int:
        """Those of the collected records that had expired."""
        return self._local.expired

    @property
    def waiting(self) -> int:
        """The number of dead records that wait, as far as this node has searched."""
        return max(self._dead, self._dead_before)

    @property
    def running(self) -> bool:
        """A round is under way."""
        return self._step is not Step.IDLE

    def tick(self) -> None:
        topology = self._topology
        if not topology.formed or self._peers.me in topology.former or not self._config.collect_after_ms:
            return
        now_ms = self._now.now_ms
        if self._next.epoch != topology.epoch:  # they may have other owners now; the search finds them again
            self._next = Candidates(topology.epoch)
        self._allow()
        self._search()
        if self._step is Step.IDLE:
            found = len(self._next.records)
            enough = found >= ROUND_KEYS or now_ms >= self._first_ms + ROUND_WAIT_MS
            if found and enough and now_ms >= self._not_before_ms and not self.suspended:
                self._begin()
        elif self._candidates.epoch != topology.epoch or self._is_late() or self._store.failed:
            self._give_up({*self._not_quiescent, *(peer for peer, _ in self._asked), *self._to_send})
        else:
            for owner in list(self._to_send):
                self._send(owner)

    # -- the search

    def _allow(self) -> None:
        then_ms, written, requests = self._allowed_at
        self._allowed_at = self._now.now_ms, self._store.written, self._shared.requests
        writes = max(0, self._store.written - written)
        more = (self._now.now_ms - then_ms) * KEYS_PER_S / 1000 + writes
        self._allowed = min(SAVED_S * KEYS_PER_S, self._allowed + more)
        self._portion = min(PAGE_NAMES_MAX, PAGE_NAMES + NAMES_PER_WRITE * writes)
        self._is_idle = requests == self._shared.requests
        self._pages_left = PAGES_AT_ONCE

    def _search(self) -> None:
        """Asks for the next page, if it is time."""
        now_ms = self._now.now_ms
        is_full = len(self._next.records) >= ROUND_KEYS or self._allowed <= 0
        if self.suspended or self._searching or is_full or now_ms < self._next_page_ms or not self._pages_left:
            return
        self._searching = True
        self._pages_left -= 1
        # Only a search that is behind needs large pages.
        limit = self._portion if self._is_behind else PAGE_NAMES
        then = partial(self._add_page, self._topology.epoch, limit, now_ms)
        if not self._local.search(self._position, limit, self._own_slots(), then):
            self._searching = False
            self._next_page_ms = now_ms + CALM_PAGE_MS

    def _own_slots(self) -> bytes:
        """A byte for each slot: 1 if this node collects its dead records, because it is the first owner. Of a slot that moves,
        nothing is collected (T4)."""
        topology, me = self._topology, self._peers.me
        if self._slots[0] != topology.epoch:
            still = topology.slots_where(lambda replicas: not replicas.moves)
            first = topology.owners.where(lambda owners: owners[0] == me)
            self._slots = topology.epoch, bytes(map(and_, first, still))
        return self._slots[1]

    def _add_page(
        self, epoch: int, limit: int, asked_ms: float, page: list[tuple[bytes, bytes]] | None, end: int
    ) -> None:
        self._searching = False
        now_ms = self._now.now_ms
        if epoch != self._topology.epoch:
            return
        if page is None:  # a damaged place, which the next read repairs: the search goes on behind it
            end = (self._position >> POSITION_BITS) + 1 << POSITION_BITS
        found, before = self._next, len(self._next.records)
        owners, in_round = self._topology.owners, self._candidates.records
        for slot, record in self._local.dead_in(page or ()):
            self._dead += 1
            if record not in in_round and record not in found.records and len(found.records) < ROUND_KEYS:
                found.add(record, owners[slot])
        if not before:
            self._first_ms = now_ms
        added = len(found.records) - before
        self._allowed -= added
        paid = 0 if self.waits_for else added
        unpaid = max(0, limit - ROWS_PER_DEAD * paid) / limit
        pause_ms = unpaid * min(
            CALM_PAGE_MS_MAX, max(CALM_PAGE_MS * limit / PAGE_NAMES, CALM_PAUSES * (now_ms - asked_ms))
        )
        self._is_behind = not unpaid
        self._next_page_ms = now_ms + (min(pause_ms, HASTE_PAGE_MS) if self._is_idle and paid >= MANY else pause_ms)
        self._position = end
        if end >= POSITIONS_END:
            self._end_pass()
        else:
            self._search()

    def _end_pass(self) -> None:
        self._position = 0
        self._dead_before, self._dead = self._dead, 0
        if not self._dead_before:
            self.waits_for = []
        # After many, the next pass begins at once: some records did not fit into the rounds.
        if self._dead_before < MANY_IN_ALL or self.waits_for:
            pause_ms = self._config.collect_interval_ms * self._rng.uniform(0.5, 1.5)
            self._next_page_ms = self._now.now_ms + pause_ms

    # -- a round

    def _begin(self) -> None:
        topology, me = self._topology, self._peers.me
        away = [node for node in topology.members if node != me and not self._peers.is_up(node)]
        waits_for = sorted(away or topology.bootstrapping)
        if waits_for or self._store.failed or self._store.overloaded or self._shared.keeps_records:
            self.waits_for = waits_for
            self._next = Candidates(topology.epoch)  # the search finds them again
            self._not_before_ms = self._now.now_ms + PAUSE_MS
            return
        self._number += 1
        self._candidates, self._next = self._next, Candidates(topology.epoch)
        self._check(self._wait_for_quiescence)

    def _check(self, then: Callable[[], None]) -> None:
        self._after_check = then
        self._enter(Step.CHECK)
        self._to_send = dict.fromkeys(sorted(self._candidates.by_owner), 0)

    def _enter(self, step: Step) -> None:
        self._step = step
        self._step_ms = self._sent_ms = self._now.now_ms
        for owner, request_id in self._asked:
            self._peers.end_in_background(owner, request_id)
        self._asked, self._to_send = {}, {}

    def _is_late(self) -> bool:
        return self._now.now_ms > self._sent_ms + DEADLINES * self._config.request_timeout_ms

    def _take_frame(self, owner: NodeId) -> list[DeadRecord]:
        """The next records for an owner, if they are due."""
        sent, records = self._to_send[owner], self._candidates.by_owner[owner]
        if sent > max(KEYS_PER_S, len(records)) * (self._now.now_ms - self._step_ms) / STEP_MS:
            return []
        if self._step is Step.DROP and sum(asked == owner for asked, _ in self._asked) >= DROPS_IN_FLIGHT:
            return []
        self._sent_ms = self._now.now_ms
        self._to_send[owner] = end = sent + self._portion
        if end >= len(records):
            del self._to_send[owner]
        return [record for record in records[sent:end] if record in self._candidates.records]

    def _send(self, owner: NodeId) -> None:
        """Asks an owner about the next records: a frame for a peer, a call for this node. Once in a tick, so that turns stay
        short."""
        link = self._peers.links.get(owner)
        if owner not in self._to_send or (owner != self._peers.me and (link is None or not link.ready())):
            return
        records = self._take_frame(owner)
        if not records:
            self._end_step()
            return
        request_id, epoch = self._peers.next_id(), self._candidates.epoch
        self._asked[owner, request_id] = records
        floor = self._stamp if self._after_check == self._drop else 0
        if link is None:
            if self._step is Step.CHECK:
                self._local.check(records, partial(self._checked, owner, request_id), floor)
            else:
                self._local.drop(records, self._stamp, partial(self._dropped, owner, request_id))
            return
        rkeys, digests = [rkey for rkey, _, _ in records], b"".join([digest for _, digest, _ in records])
        members = [member for _, _, member in records]
        if members.count(None) == len(members):
            members = []
        if self._step is Step.CHECK:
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
        elif self._take_answer(link.peer, message.id, Step.QUIESCE) is not None:
            self._member_quiescent(self._number, link.peer)

    def _take_answer(self, owner: NodeId, request_id: int, step: Step) -> list[DeadRecord] | None:
        """The records of a request, or None if nothing waits for its answer."""
        self._peers.end_in_background(owner, request_id)
        return self._asked.pop((owner, request_id), None) if self._step is step else None

    def _checked(self, owner: NodeId, request_id: int, positions: Iterable[int]) -> None:
        """The owner agrees to drop the records at these positions."""
        records = self._take_answer(owner, request_id, Step.CHECK)
        if records is not None:
            for position in set(range(len(records))).difference(positions):
                self._candidates.records.discard(records[position])
            self._end_step()

    def _end_step(self) -> None:
        """Goes on if the owners have answered all questions."""
        if self._asked or self._to_send:
            return
        if self._step is Step.CHECK and self._candidates.records:
            self._after_check()
        elif self._step is Step.DROP and not self._own_turn:
            self._own_turn = True
            self._enter(Step.DROP)
            self._to_send = {self._peers.me: 0}
        else:
            self.collected += len(self._candidates.records)
            self._dead = max(0, self._dead - len(self._candidates.records))
            self._end(succeeded=True)

    def _wait_for_quiescence(self) -> None:
        self._enter(Step.QUIESCE)
        self._stamp = self._clock.issue()
        self._not_quiescent = set(self._topology.members)
        request_id = self._peers.next_id()
        frame = encode(Quiesce(request_id, self._candidates.epoch, self._stamp))
        for peer in sorted(self._not_quiescent):
            link = self._peers.links.get(peer)
            if link is not None:
                self._asked[peer, request_id] = []
                self._peers.ask_in_background(link, request_id, self, frame)
        self._barrier.ask(partial(self._member_quiescent, self._number, self._peers.me))

    def _member_quiescent(self, number: int, member: NodeId) -> None:
        if number == self._number and self._step is Step.QUIESCE:
            self._not_quiescent.discard(member)
            if not self._not_quiescent:
                self._check(self._drop)

    def _drop(self) -> None:
        """Has the records dropped, by this node last: so it finds a record again if another owner does not get the frame."""
        self._enter(Step.DROP)
        self._clock.floor = max(self._clock.floor, min(self._stamp, self._clock.last))  # V7: it may have been set back
        self._to_send = dict.fromkeys(sorted(self._candidates.by_owner.keys() - {self._peers.me}), 0)
        self._end_step()

    def _dropped(self, owner: NodeId, request_id: int) -> None:
        if self._take_answer(owner, request_id, Step.DROP) is not None:
            self._end_step()

    def _give_up(self, waits_for: set[NodeId]) -> None:
        self.waits_for = sorted(waits_for & set(self._topology.members) - {self._peers.me})
        self._end(succeeded=False)

    def _end(self, *, succeeded: bool) -> None:
        self.rounds += succeeded
        self.failed += not succeeded
        if succeeded:
            self.waits_for = []
        else:
            self._not_before_ms = self._now.now_ms + PAUSE_MS * self._rng.uniform(0.5, 1.5)
        self._enter(Step.IDLE)
        self._number += 1
        self._candidates, self._not_quiescent, self._own_turn = Candidates(0), set(), False
