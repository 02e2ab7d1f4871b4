"""Anti-entropy: replicas that should be equal find their differences, and repair them (Dynamo, section 4.7; R5).

    every repair_interval_ms, with one peer after another:

    root ─ equal? done
      └─ groups that differ ─ slots that differ ─ leaves that differ ─ keys and digests of those ranges ─▶ key_exchange.py
         1 message             8 groups each       16 slots each        a page each

It repairs what nothing else does: old copies that no hint and no read has repaired. The node that begins a round asks, and its
peers remember nothing, so a crash leaves nothing behind. Both nodes of a pair begin rounds, and each exchanges records both ways.

The keys of `memory` buckets are in no tree, because owners evict different ones (S7). They are listed and compared on request,
and once after each event by which a write may have been missed.

Invariants
* Only slots that both nodes own are compared, in all buckets at once, and under one epoch (T5). A change of the topology ends the
  comparison.
* If one of the nodes has no complete tree of a slot, a round that an operator has asked for lists the slot's keys. Other rounds
  leave the slot to a later one.
* A round that was asked for reports all that it has not compared (report.py).
* Hashes that differ are only a reason to look at the keys. Listing the keys corrects the leaves, so a wrong tree causes no loop.
* Requests come first: one question at a time, none while the link is full, and a late answer does not make the peer look dead. It
  ends the comparison, and the next round tries again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import replace
from itertools import compress
from math import inf

from ringwise.core.budget import URGENT, cost_ms
from ringwise.core.cluster.ring import ALL_SLOTS, POSITIONS_END
from ringwise.core.data.keys import POSITION_BITS, slots_of_range
from ringwise.core.data.merging.linearizable import is_linearizable
from ringwise.core.peers import messages
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import NodeId
from ringwise.core.repair.comparison import GROUPS_AT_ONCE, Comparison, DifferingKey, are_near, position_ranges
from ringwise.core.repair.hash_responder import FOLDED_AT_ONCE, FOLDS_MAX, HashResponder
from ringwise.core.repair.key_exchange import KeyExchange
from ringwise.core.repair.merkle_tree import GROUP_SLOTS, LEAF_BITS, LEAF_SHIFT, LEAVES
from ringwise.core.repair.report import Reason, RoundReport, reason_of
from ringwise.core.repair.tally import RepairTally
from ringwise.core.store.eviction import Eviction
from ringwise.core.store.shared_state import NodeProtocol, SharedState
from ringwise.core.timers import SOON
from ringwise.core.transfer.catch_up import CatchUp

SLOTS_AT_ONCE = 16  # of 64 leaves: an answer of 9 KB
STEPS_AT_ONCE = 8  # questions
QUESTION_MS = 1.0  # what one costs both nodes, beside its keys
GAP_KEYS = 8  # between two leaves that differ: to list so many more is cheaper than another question
ANSWER_DEADLINES = 5  # request timeouts that a question may take: a listing may wait for the disk


class PeerRepair(NodeProtocol):
    """Anti-entropy with one peer, from the root of the trees down to the keys."""

    def __init__(self, shared: SharedState, repair: AntiEntropy, link: Link) -> None:
        super().__init__(shared)
        self.link = link
        self._responder = repair.responder
        self._tally = repair.tally
        self._account, self._before = repair.account, (self._store.written, repair.tally.exchanged)
        self._slot = repair.slot
        self._is_requested = repair.is_requested
        self._leave_out = repair.leave_out
        self._peer_lacks = repair.peer_lacks
        self._done = repair.end_peer
        self._epoch = self._topology.epoch
        self._comparison = Comparison(shared, repair.responder, link.peer, self)
        self.exchange = KeyExchange(
            shared, repair.catch_up, link.peer, repair.tally, self._go_on, self._not_repaired, repair.settle_register
        )
        self._started = False
        self._folds = 0
        self._steps_left = 0
        self._groups: deque[int] = deque()  # to be compared more closely, as the slots and the ranges of positions
        self._slots: deque[int] = deque()
        self._ranges: deque[tuple[int, int, bytes]] = deque()  # with the wanted slots, as for `compare_keys`
        self._listing = 0, 0, b""  # the last range that was asked about
        self._lacks_trees = False
        self.reached = 0  # the slots are compared in ascending order, and this is the present one
        self._compared = repair.eviction.compared  # after another doubt, this set counts no more
        is_due = repair.eviction.has_buckets and self._slot is None and link.peer not in self._compared
        self._caches = (0, POSITIONS_END) if is_due else None  # the positions that are left
        self._is_at_caches = False

    def resume(self) -> None:
        """Takes a step, and more of them if the answers come before the next call."""
        self._steps_left = STEPS_AT_ONCE
        self._step()

    @property
    def due_ms(self) -> float:
        is_comparing = self._asking or self._ranges or self._slots or self._groups or self._caches
        return SOON if is_comparing else self.exchange.due_ms

    def close(self) -> None:
        self._comparison.cancel()
        self.exchange.close()

    @property
    def _asking(self) -> bool:
        return self._comparison.question is not None or self.exchange.busy

    def _not_repaired(self, slot: int, reason: Reason) -> None:
        self._leave_out(self.link.peer, reason, [slot])

    def _go_on(self, refusal: Reason | None = None) -> None:
        """The peer has answered, or has refused."""
        if refusal is not None:
            self._done(refusal)
        elif self._steps_left and not self._asking:
            self._step()

    def _step(self) -> None:
        self._steps_left -= 1
        if self._peers.links.get(self.link.peer) is not self.link:
            self._done(Reason.DOWN)
        elif self._epoch != self._topology.epoch:
            self._done(Reason.TOPOLOGY_CHANGED)
        elif self._store.failed or self._store.overloaded:
            self._done(Reason.OVERLOADED)
        elif self._asking:
            asked_ms = max(self._comparison.asked_ms, self.exchange.asked_ms)
            if self._now.now_ms - asked_ms > ANSWER_DEADLINES * self._config.request_timeout_ms:
                self._done(Reason.NO_ANSWER)
        elif not self.link.ready():
            return  # requests first
        elif self.exchange.due:
            self.exchange.send_next(self.link)
        elif not self._started:
            self._start()
        elif not self.exchange.full and self._pays():  # if it is full, the first keys are due soon
            self._compare_next()

    def _pays(self) -> bool:
        """For one more question (S5). Under writes, trees always differ, and mostly for no lasting reason."""
        written, exchanged = self._before
        is_urgent = self._is_requested or self._store.written == written or self._tally.exchanged > exchanged
        self._account.extra = URGENT if is_urgent else 0.0
        if may_work := self._account.may_work:
            self._account.spend(QUESTION_MS)
        return may_work

    def _start(self) -> None:
        self._folds += 1
        if not self._store.fold(FOLDED_AT_ONCE) and self._folds < FOLDS_MAX:
            return
        self._started = True
        if self._slot is not None:
            self._slots.append(self._slot)
        elif self._store.tree.all_ready(self._responder.shared_with(self.link.peer)):
            self._comparison.compare_hashes(self.link, messages.ROOT, [])
        else:
            self._compare_by_slots()

    def _compare_by_slots(self) -> None:
        """Some slots have no complete tree, so there is no hash of all slots, and none of the groups."""
        wanted = self._responder.shared_with(self.link.peer) if self._is_requested else self._store.tree.ready
        starts = range(0, self._topology.slots, GROUP_SLOTS)
        self._groups.extend(start // GROUP_SLOTS for start in starts if any(wanted[start : start + GROUP_SLOTS]))

    def _compare_next(self) -> None:
        if self._ranges:
            self._listing = self._ranges.popleft()
            self.reached = max(self.reached, self._listing[0] >> POSITION_BITS)
            self._comparison.compare_keys(self.link, *self._listing)
        elif self._slots:
            self._comparison.compare_hashes(self.link, messages.LEAVES, _take(self._slots, SLOTS_AT_ONCE))
        elif self._groups:
            self.reached = self._groups[0] * GROUP_SLOTS
            self._comparison.compare_hashes(self.link, messages.SLOTS, _take(self._groups, GROUPS_AT_ONCE))
        elif self._caches:
            self._is_at_caches, self._steps_left = True, 0  # a page takes a millisecond or two
            shared = self._responder.shared_with(self.link.peer).ljust(ALL_SLOTS, b"\0")
            self._comparison.compare_keys(self.link, *self._caches, shared, caches=True)
        elif not self.exchange:
            if self._is_at_caches:
                self._compared.add(self.link.peer)
            self._done(None)

    def trees_lacking(self, slots: list[int]) -> None:
        self._lacks_trees = True
        if self._is_requested:
            wanted = bytearray(ALL_SLOTS)
            for slot in slots:
                wanted[slot] = 1
            self._ranges.extend((*each, bytes(wanted)) for each in position_ranges(slots, POSITION_BITS, are_near))

    def hashes_compared(self, level: int, differing: list[int]) -> None:
        if not (differing or self._lacks_trees) and (level == messages.ROOT or self._slot is not None):
            self._tally.equal += 1
        elif level == messages.ROOT:
            self._comparison.compare_hashes(self.link, messages.GROUPS, [])
        elif level == messages.GROUPS:
            self._groups.extend(differing)
        elif level == messages.SLOTS:
            self._slots.extend(differing)
        else:
            self._ranges.extend((*each, b"") for each in position_ranges(differing, LEAF_SHIFT, self._is_near))
        self._go_on()

    def _is_near(self, last: int, leaf: int) -> bool:
        """Whether two leaves of a slot have few keys between them on this node. Other leaves there are equal, so the peer has no
        more."""
        if last + 1 == leaf or last >> LEAF_BITS != leaf >> LEAF_BITS:
            return last + 1 == leaf
        leaves_between = self._store.tree.leaves_of(leaf >> LEAF_BITS)[last % LEAVES + 1 : leaf % LEAVES]
        return sum(map(bool, leaves_between)) <= GAP_KEYS

    def keys_compared(self, differing: list[DifferingKey], listed: int, rest: tuple[int, int] | None) -> None:
        self._account.spend(cost_ms(listed))
        if unlisted := self._comparison.unlisted_slots:
            self._leave_out(self.link.peer, Reason.UNREADABLE, unlisted)
        for key in differing:
            self.exchange.add(key)
            if self._is_at_caches and not key.remote:
                self._peer_lacks(self.link.peer, key)
        if self._is_at_caches:
            self._caches = rest
        elif rest is not None:
            self._ranges.appendleft((*rest, self._listing[2]))
        self._go_on()

    def not_compared(self, reason: int) -> None:
        if reason == messages.NOT_READY:
            self._compare_by_slots()
        elif self._is_at_caches or reason not in (messages.DAMAGED, messages.OVERLOADED):
            self._done(reason_of(reason))
        else:  # only this range waits
            start, end, wanted = self._listing
            slots = (slot for slot in range(*slots_of_range(start, end)) if not wanted or wanted[slot])
            self._leave_out(self.link.peer, reason_of(reason), slots)


class AntiEntropy(NodeProtocol):
    """The rounds that this node begins: each is a comparison with every peer, one after another."""

    def __init__(
        self,
        shared: SharedState,
        catch_up: CatchUp,
        eviction: Eviction,
        holds_up: Callable[[NodeId], bool],
        settle_register: Callable[[bytes], None],
    ) -> None:
        """`settle_register` gets the row key of a linearizable key whose owners cannot be repaired (V10)."""
        super().__init__(shared)
        self.catch_up = catch_up
        self.eviction = eviction
        self.settle_register = settle_register
        self.tally = RepairTally()
        self.account = self._store.budget.account(lambda: self._now.now_ms)
        self.responder = HashResponder(shared, self.tally, holds_up)
        self._due_ms: float | None = None  # the next round
        self.slot: int | None = None  # the only one that this round compares
        self.report: RoundReport | None = None  # of the last round that was asked for
        self._waiting: list[NodeId] = []  # peers that the round has still to come to
        self._peer_count = 0  # of the round
        self._current: PeerRepair | None = None
        self._lacking: dict[bytes, tuple[NodeId, ...]] = {}  # by digest of a cached record: peers without its key
        self._timer = self._timers.add(self._go_on)

    def begin(self, slot: int | None = None) -> None:
        """Begins a round now, of all slots or of one. It takes the place of a round that is under way."""
        self.eviction.doubt()
        self.report = RoundReport(slot, before=replace(self.tally))
        self._begin_round(slot)
        self._timer.wake()

    def _begin_round(self, slot: int | None = None) -> None:
        self._close_current()
        self._lacking.clear()
        self.slot = slot
        me, bootstrapping = self._peers.me, self._topology.bootstrapping  # these get their data in another way (T4)
        peers = self._topology.members.keys() - {me}
        self._waiting = [] if me in bootstrapping else sorted(peers - bootstrapping)
        self._peer_count = len(self._waiting)
        for peer in sorted(peers.difference(self._waiting)):
            self.leave_out(peer, Reason.FILLING)
        self._rng.shuffle(self._waiting)
        if not self.is_requested:  # a report also has to cover the members that get shared slots during its round
            partners = {owner for each in self._topology.sets if me in each.owners for owner in each.owners}
            self._waiting = [peer for peer in self._waiting if peer in partners]
        if not self._waiting:
            self._end_round()

    @property
    def running(self) -> bool:
        """A round is under way."""
        return bool(self._waiting) or self._current is not None

    @property
    def is_requested(self) -> bool:
        """The round under way was asked for."""
        return self.report is not None and not self.report.is_over

    @property
    def percent(self) -> int:
        """How far the last round that was asked for has come: 100 only when it is over."""
        if not self.is_requested:
            return 100
        done: float = self._peer_count - len(self._waiting)
        if self._current is not None:
            done -= 1 - self._current.reached / self._topology.slots
        return min(99, int(100 * done / self._peer_count))

    @property
    def with_peer(self) -> NodeId | None:
        """The peer with which this node compares itself at the moment."""
        return None if self._current is None else self._current.link.peer

    @property
    def ready(self) -> int:
        """The number of slots with a complete tree, which can be compared."""
        return sum(self._store.tree.ready[: self._topology.slots])

    @property
    def is_quiescent(self) -> bool:
        """No record is on its way to a peer, or waits for the disk (V8)."""
        return self._current is None or self._current.exchange.is_quiescent

    @property
    def left(self) -> int:
        """Keys that differ, and are not exchanged yet."""
        return 0 if self._current is None else len(self._current.exchange)

    def _go_on(self) -> float:
        if self._current is not None:
            self._current.resume()
        elif self._waiting:
            self._compare_next_peer()
        elif self._due_ms is None:
            self._schedule()
        elif self._config.repair_interval_ms and self._now.now_ms >= self._due_ms and self._topology.formed:
            self._begin_round()
        if self._current is not None:
            return self._current.due_ms
        if self.running or self._due_ms is None:
            return SOON
        return self._due_ms if self._config.repair_interval_ms and self._topology.formed else inf

    def _schedule(self) -> None:
        """The next round is at a random time. Else all nodes of a cluster that was started at once would ask at once for ever."""
        self._due_ms = self._now.now_ms + self._config.repair_interval_ms * self._rng.uniform(0.5, 1.5)

    def _compare_next_peer(self) -> None:
        peer = self._waiting.pop()
        link = self._peers.links.get(peer)
        shared = self.responder.shared_with(peer)
        has_slots = any(shared) if self.slot is None else shared[self.slot]
        able = self._topology.formed and not (self._store.failed or self._store.overloaded)
        if link is not None and self._peers.is_up(peer) and able and has_slots:
            self.tally.comparisons += 1
            self._current = PeerRepair(self._shared, self, link)
            return
        self.leave_out(peer, Reason.DOWN if able else Reason.OVERLOADED)
        if not self._waiting:
            self._end_round()

    def leave_out(self, peer: NodeId, reason: Reason, slots: Iterable[int] | None = None) -> None:
        """Reports slots that were not compared with a peer. Without `slots`: all of the round that both nodes own."""
        if self.report is None or self.report.is_over:
            return
        if slots is None:
            shared = self.responder.shared_with(peer)
            slots = [slot for slot in compress(range(len(shared)), shared) if self.slot in (None, slot)]
            if not slots and reason is not Reason.TOPOLOGY_CHANGED:
                return
        self.report.leave_out(peer, reason, slots)

    def _close_current(self) -> None:
        if self._current is not None:
            self._current.close()
            self._current = None

    def peer_lacks(self, peer: NodeId, key: DifferingKey) -> None:
        """Evicts a cached key that a quorum of owners lacks. They may have evicted a later write, and lost its hint (S7)."""
        lacking = self._lacking[key.local] = (*self._lacking.get(key.local, ()), peer)
        if self._topology.may_be_alone(key.slot, lacking):
            record = self._store.find(key.slot, key.rkey)
            if record and record[: messages.DIGEST_BYTES] == key.local and not is_linearizable(record):
                self.eviction.evict(key.slot, key.rkey, record)

    def end_peer(self, reason: Reason | None) -> None:
        """The comparison with a peer is complete, or has ended early for a `reason`."""
        if reason is not None and self._current is not None:
            self.tally.unanswered += 1
            self.leave_out(self._current.link.peer, reason)
        self._close_current()
        if not self._waiting:
            self._end_round()

    def _end_round(self) -> None:
        self._lacking.clear()
        self.tally.rounds += 1
        if self.report is not None and not self.report.is_over:
            self.report.is_over, self.report.tally = True, self.tally.since(self.report.before)
        self._schedule()


def _take(numbers: deque[int], count: int) -> list[int]:
    return [numbers.popleft() for _ in range(min(count, len(numbers)))]
