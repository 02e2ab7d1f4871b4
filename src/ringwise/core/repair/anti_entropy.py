"""Anti-entropy: replicas that should be equal find their differences, and repair them (Dynamo, section 4.7; R5).

    every repair_interval_ms, with one peer after another: range_sync.py ─▶ the keys that still differ ─▶ key_exchange.py

It repairs what nothing else does: old copies that no hint and no read has repaired. Both nodes of a pair begin rounds, and each
exchanges records both ways. But a peer that lacks much copies it far more cheaply by itself, so this node leaves that to the peer
as long as it makes progress.

The keys of `memory` buckets are in no tree, because owners evict different ones (S7). They are listed and compared on request,
and once after each event by which a write may have been missed.
A key that a peer lacks is sent only if it cannot have been evicted.

Invariants
* Only slots that both nodes own are compared, in all buckets at once, and under one epoch (T5). A change of the topology ends the
  comparison, and so does a late answer. The next round tries again.
* A round that an operator has asked for leaves nothing to the peer, and also lists the slots that have no complete tree. It
  reports all that it has not compared (report.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import closing
from dataclasses import replace
from functools import partial
from itertools import compress
from math import inf

from ringwise.core.budget import URGENT, cost_ms
from ringwise.core.cluster.ring import ALL_SLOTS, POSITIONS_END
from ringwise.core.data.keys import POSITION_BITS
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.jobs.remote import RemoteFailed
from ringwise.core.local.eviction import Eviction
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import DIGEST_BYTES, NodeId
from ringwise.core.repair.comparison import DifferingKey, Finding
from ringwise.core.repair.hash_responder import HashResponder
from ringwise.core.repair.intake import Intake
from ringwise.core.repair.key_exchange import KeyExchange
from ringwise.core.repair.page_copy import PageCopy
from ringwise.core.repair.pauses import Pace
from ringwise.core.repair.range_sync import RangeSync
from ringwise.core.repair.ranges import Range
from ringwise.core.repair.record_fetch import RecordFetch
from ringwise.core.repair.report import Reason, RoundReport
from ringwise.core.repair.sync_peer import SyncPeer, reason_for
from ringwise.core.repair.tally import RepairTally
from ringwise.core.transfer.catch_up import CatchUp

QUESTIONS_AT_ONCE = 8  # After so many questions, the round pauses until the next run of the timers.
QUESTION_MS = 1.0  # A question costs both nodes so much time, besides its keys.
HASHED_KEY_MS = 0.005  # A key that is only hashed costs so much time.
PATIENCE_ROUNDS = 6  # A peer that lacks much gets so many rounds to make progress by itself.


class Round:
    """One round of anti-entropy, which compares this node with its peers in random order."""

    def __init__(self, shared: SharedState, repair: AntiEntropy, report: RoundReport | None) -> None:
        """Sets up a round. `report` collects the slots that were not compared, and is None unless an operator has asked."""
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._store = shared.store
        self._repair = repair
        self._tally = repair.tally
        self._report = report
        self.slot = None if report is None else report.slot  # the only slot to compare, or None for all
        self.is_requested = report is not None
        self.current: PeerRepair | None = None
        self._lacking: dict[bytes, tuple[NodeId, ...]] = {}  # by digest of a cached record: peers without its key
        me = self._peers.me
        bootstrapping = self._topology.bootstrapping  # These nodes get their data in another way (T4).
        peers = self._topology.members.keys() - {me}
        self.waiting = [] if me in bootstrapping else sorted(peers - bootstrapping)
        self.peer_count = len(self.waiting)
        for peer in sorted(peers.difference(self.waiting)):
            self.leave_out(peer, Reason.FILLING)
        shared.rng.shuffle(self.waiting)
        if report is None:  # a report also has to cover the members that get shared slots during its round
            partners = {owner for each in self._topology.sets if me in each.owners for owner in each.owners}
            self.waiting = [peer for peer in self.waiting if peer in partners]

    def run(self) -> None:
        while self.waiting:
            self._compare_with(self.waiting.pop())
            if self.waiting:
                self._repair.job.pause()

    def _compare_with(self, peer: NodeId) -> None:
        shared = self._repair.responder.shared_with(peer)
        has_slots = any(shared) if self.slot is None else shared[self.slot]
        is_able = self._topology.formed and not (self._store.failed or self._store.overloaded)
        if not (is_able and has_slots and self._peers.is_up(peer)):
            self.leave_out(peer, Reason.DOWN if is_able else Reason.OVERLOADED)
            self._repair.behind.pop(peer, None)
            return
        self._tally.comparisons += 1
        try:
            self.current = PeerRepair(self._shared, self._repair, self, peer)
            with closing(self.current):
                self.current.run()
        except RemoteFailed as failure:
            self._tally.unanswered += 1
            self.leave_out(peer, reason_for(failure))
        finally:
            self.current = None

    def leave_out(self, peer: NodeId, reason: Reason, slots: Iterable[int] | None = None) -> None:
        """Reports that slots were not compared with a peer. By default, these are all shared slots of the round."""
        if self._report is None:
            return
        if slots is None:
            shared = self._repair.responder.shared_with(peer)
            slots = [slot for slot in compress(range(len(shared)), shared) if self.slot in (None, slot)]
            if not slots and reason is not Reason.TOPOLOGY_CHANGED:
                return
        self._report.leave_out(peer, reason, slots)

    def peer_lacks(self, peer: NodeId, key: DifferingKey) -> None:
        """Notes that a peer lacks a cached key, and evicts this node's copy once a majority of some data centre lacks it.

        That majority may have acknowledged a later write, evicted the key, and lost the hint for this node (S7). A
        linearizable key is never evicted, nor is a record that is newer than every record evicted from its bucket.
        """
        lacking = (*self._lacking.get(key.local, ()), peer)
        self._lacking[key.local] = lacking
        if self._topology.may_be_alone(key.slot, lacking):
            record = self._store.find(key.slot, key.row_key)
            is_listed = record and record[:DIGEST_BYTES] == key.local and not is_linearizable(record)
            if record and is_listed and self._shared.eviction_marks.may_be_remnant(key.row_key, record):
                self._repair.eviction.evict(key.slot, key.row_key, record)


class PeerRepair:
    """Runs the part of an anti-entropy round that concerns one peer."""

    def __init__(self, shared: SharedState, repair: AntiEntropy, round_: Round, peer: NodeId) -> None:
        self._topology = shared.topology
        self._store = shared.store
        self._config = shared.config
        self.peer = peer
        self._repair = repair
        self._round = round_
        self._tally = repair.tally
        self._epoch = self._topology.epoch
        self._before = self._store.written, repair.tally.exchanged
        self._remote = SyncPeer(shared, repair.job, peer, self._obstacle, repair.tally)
        intake = Intake(shared, repair.job, repair.catch_up, peer, self._count, is_new_owner=False)
        self._pace = Pace(shared, self._keys_per_s)
        fetch = RecordFetch(self._remote, intake, self._pace)
        self.copy = PageCopy(fetch, repair.responder)
        self._sync = RangeSync(self._remote, repair.responder, self.copy, is_thorough=round_.is_requested)
        self.exchange = KeyExchange(fetch, repair.tally, partial(round_.leave_out, peer), repair.convert)
        self.reached = 0  # the slots are compared in ascending order, and this is the present one

    def run(self) -> None:
        """Compares the shared slots and then the caches, and exchanges the records that differ. Raises RemoteFailed."""
        round_ = self._round
        eviction = self._repair.eviction
        compared = eviction.compared  # A later call of `doubt` makes this set void.
        has_caches = eviction.has_buckets and round_.slot is None and self.peer not in compared
        for count, found in enumerate(self._sync.of_shared_slots(round_.slot), 1):
            self.reached = max(self.reached, found.upto >> POSITION_BITS)
            self._take(found)
            if found.peer_lacks_much and not round_.is_requested and self._repair.catches_up(self.peer, found.upto):
                break
            if not count % QUESTIONS_AT_ONCE:
                self._remote.pause()
        else:
            self._repair.behind.pop(self.peer, None)
        self._tally.equal += self._sync.is_equal
        if has_caches:
            self._compare_caches()
        self.exchange.run(to_the_end=True)
        if has_caches:
            compared.add(self.peer)

    def close(self) -> None:
        """Breaks the reference cycles with the helper objects, because a node seldom runs the garbage collector."""
        del self._remote, self._pace, self.copy, self._sync, self.exchange

    def _compare_caches(self) -> None:
        shared = self._repair.responder.shared_with(self.peer).ljust(ALL_SLOTS, b"\0")
        for found in self._sync.comparison.pages(Range(0, POSITIONS_END, shared), caches=True):
            for key in found.differing:
                if not key.remote:
                    self._round.peer_lacks(self.peer, key)
            self._take(found)
            self._remote.pause()  # a page takes a millisecond or two

    def _take(self, found: Finding) -> None:
        """Queues the keys that a comparison has found to differ, and exchanges those that are due.

        It then waits until the budget of background work allows more (S5).
        """
        self._tally.differing += found.copied
        if found.left_out:
            self._round.leave_out(self.peer, *found.left_out)
        for key in found.differing:
            self.exchange.add(key)
        account = self._repair.account
        (written, exchanged) = self._before
        listed = found.listed - (0 if self._pace.has_clients else found.copied)
        account.spend(QUESTION_MS + cost_ms(listed) + HASHED_KEY_MS * found.hashed)
        while True:
            self.exchange.run()
            # Under writes, trees always differ, and mostly for no lasting reason.
            is_urgent = self._round.is_requested or self._store.written == written or self._tally.exchanged > exchanged
            account.extra = URGENT if is_urgent else 0.0
            if account.may_work:
                return
            self._remote.pause()

    def _keys_per_s(self) -> int:
        return self._config.repair_keys_per_s if self._pace.has_clients else self._config.bootstrap_keys_per_s

    def _obstacle(self) -> Reason | None:
        if self._epoch != self._topology.epoch:
            return Reason.TOPOLOGY_CHANGED
        return Reason.OVERLOADED if self._store.failed or self._store.overloaded else None

    def _count(self, keys: int, _size_bytes: int) -> None:
        self._tally.received += keys


class AntiEntropy:
    """Starts this node's rounds of anti-entropy, and reports their progress."""

    def __init__(
        self,
        shared: SharedState,
        catch_up: CatchUp,
        eviction: Eviction,
        holds_up: Callable[[NodeId], bool],
        convert: Callable[[bytes], None],
    ) -> None:
        """Sets up anti-entropy. `holds_up` tells whether a peer must not get keys yet (see `HashResponder`).

        `convert` gets the row key of a linearizable key whose copies cannot be merged, so that consensus makes them equal
        (V10).
        """
        self._shared = shared
        self._topology = shared.topology
        self._store = shared.store
        self._now = shared.now
        self._config = shared.config
        self._rng = shared.rng
        self.catch_up = catch_up
        self.eviction = eviction
        self.convert = convert
        self.tally = RepairTally()
        self.account = self._store.budget.account(lambda: self._now.now_ms)
        self.responder = HashResponder(shared, self.tally, holds_up)
        self.report: RoundReport | None = None  # of the last round that was asked for
        self.round: Round | None = None
        self.behind: dict[NodeId, tuple[int, float]] = {}  # from which position on a peer lacks much, and since when
        self._due_ms: float | None = None  # when the next round is due
        self.job = shared.jobs.plan(self._plan, holds_records=self._holds_records)
        self._timer = self.job.timer

    def begin(self, slot: int | None = None) -> None:
        """Begins a round for an operator, on all slots or on one, and cancels the round that is under way."""
        self.eviction.doubt()
        self.report = RoundReport(slot, before=replace(self.tally))
        self._begin_round(self.report)

    def _begin_round(self, report: RoundReport | None = None) -> None:
        self.job.cancel()
        self.round = Round(self._shared, self, report)
        self._timer.wake()

    def _plan(self) -> float:
        interval_ms = self._config.repair_interval_ms
        if self.round is not None:
            self.job.run(self.round, partial(self._run, self.round))
            return inf
        if self._due_ms is None:  # at random, or nodes that were started together would ask at the same time for ever
            self._due_ms = self._now.now_ms + interval_ms * self._rng.uniform(0.5, 1.5)
        if not (interval_ms and self._topology.formed):
            return inf
        if self._now.now_ms >= self._due_ms:
            self._begin_round()
        return self._due_ms

    def _run(self, round_: Round) -> None:
        round_.run()
        self.tally.rounds += 1
        self.round = self._due_ms = None
        if self.report is not None and not self.report.is_over:
            self.report.is_over = True
            self.report.tally = self.tally.since(self.report.before)

    def catches_up(self, peer: NodeId, position: int) -> bool:
        """Notes that a peer lacks many records from `position` on, and returns whether to leave their copying to that peer.
        The answer is False once the position has not advanced for PATIENCE_ROUNDS.
        """
        before, since_ms = self.behind.get(peer, (-1, self._now.now_ms))
        if self._now.now_ms - since_ms > PATIENCE_ROUNDS * self._config.repair_interval_ms:
            return False
        if position > before:
            self.behind[peer] = position, self._now.now_ms
        return True

    @property
    def _current(self) -> PeerRepair | None:
        return None if self.round is None else self.round.current

    @property
    def running(self) -> bool:
        return self.round is not None

    @property
    def is_requested(self) -> bool:
        return self.round is not None and self.round.is_requested

    @property
    def percent(self) -> int:
        """Returns the progress of the round that an operator has asked for. It is 100 only if none is under way."""
        if self.round is None or not self.is_requested:
            return 100
        done: float = self.round.peer_count - len(self.round.waiting)
        if self._current is not None:
            done -= 1 - self._current.reached / self._topology.slots
        return min(99, int(100 * done / max(1, self.round.peer_count)))

    @property
    def with_peer(self) -> NodeId | None:
        return None if self._current is None else self._current.peer

    @property
    def ready(self) -> int:
        """Returns how many slots have a complete Merkle tree, and so can be compared."""
        return self._store.tree.ready.count(1, 0, self._topology.slots)

    def _holds_records(self) -> bool:
        """Returns whether a record is in transit, which could bring a deleted key back after its tombstone is gone (V8)."""
        return self._current is not None and bool(self._current.exchange.batch or self._current.copy.is_copying)

    @property
    def left(self) -> int:
        """Returns how many differing keys are waiting to be exchanged with the present peer."""
        return 0 if self._current is None else len(self._current.exchange)
