"""Bootstrap: a node copies the data of slots that it is to own from their present owners, the donors (T4).

A newcomer, a member that gets more slots, and an empty node in the place of a lost one all do the same:

    for each window of slots (copy_window.py), with one donor after another:
        leave out the slots with equal trees ─▶ copy the others, page by page (bulk_copy.py)
        if this node has most of a page, the next page lists only keys ─▶ fetch the records that it lacks
    enough donors are done, and everything is on this node's disk ─▶ scheduler.py proposes that this node answers reads

Why no write is lost
* The donor is the owner that leaves the slot. If it is down, or cannot read some records, a majority of the owners takes its
  place: together they have every write that a majority acknowledged.
* A donor answers only under an epoch in which this node gets the writes, too. From then on, it refuses writes of earlier epochs
  (T5). So its list has everything that it acknowledged without this node.
* Copied records are in no log. A crash loses those that are not flushed, and this node counts for nothing until all are.

This node sends no records: anti-entropy repairs the donors (R5).

Limits: one page and one batch at a time. If one of the two nodes has served clients since the last page, pages are small, and the
node pauses after each: requests come first (pauses.py). The topology document limits the keys a second, which an operator can
change meanwhile, or else `bootstrap_keys_per_s`. The progress is not on disk: after a restart, the node lists its keys again.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import compress
from math import inf

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.consistency import QUORUM
from ringwise.core.data.keys import POSITION_BITS
from ringwise.core.data.merging import versions
from ringwise.core.data.record import size_of
from ringwise.core.peers import messages
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import NodeId
from ringwise.core.repair.anti_entropy import ANSWER_DEADLINES
from ringwise.core.repair.bulk_copy import BulkCopy
from ringwise.core.repair.comparison import DifferingKey
from ringwise.core.repair.copy_window import CopyWindow
from ringwise.core.repair.hash_responder import HashResponder
from ringwise.core.repair.pauses import Pauses
from ringwise.core.repair.record_fetch import RecordFetch
from ringwise.core.store.shared_state import NodeProtocol, SharedState
from ringwise.core.timers import SOON
from ringwise.core.transfer.catch_up import CatchUp

DIFFERING_MAX = 4_000  # keys that are listed and not yet fetched: some pages ahead
IDLE_REQUESTS = 2  # during a page: somebody looks at the status
IDLE_REQUESTS_PER_S = 50  # more, while it is the turn of other donors
RETRY_MS = 500.0
AHEAD_MS = 20.0  # of the limit on the keys a second, because a pause ends some milliseconds late
TRIES_MAX = 20  # for a record that the donor cannot read; after that, it is left to the other donors, and reported
SKIP_DOUBLINGS_MAX = 14  # 2^14 slots are all there are


class Donor(RecordFetch):
    """Another owner, and the progress of the copy from it."""

    def __init__(self, shared: SharedState, bootstrap: Bootstrap, peer: NodeId) -> None:
        super().__init__(shared, bootstrap.catch_up, peer)
        self._bootstrap = bootstrap
        self._comparison = BulkCopy(shared, bootstrap.responder, peer, self)
        self.gives: list[Replicas] = []  # the sets of nodes whose slots it is to give
        self.slots = 0
        self._wanted = bytearray(ALL_SLOTS)  # by slot: 1 if it is to give it
        self._position = 0  # the keys before it are listed
        self.keys = 0  # listed
        self.received = 0
        self.unreadable = 0
        self._list_tries = 0  # of the next page
        self._skips = 0  # of unreadable places, one after another
        self._pause_until_ms = 0.0
        self._list_from_ms = 0.0
        self._fetch_from_ms = 0.0
        self._lacks_most = True  # of the last page
        self._compared_upto = 0  # slot: the roots before it were compared
        self._has_clients = True  # one of the two nodes, during the last page
        self._requests = 0  # of both nodes, at the last page
        self._page_ms = self._now.now_ms  # when that came
        self._list_pauses = Pauses()
        self._fetch_pauses = Pauses()

    def add(self, replicas: Replicas, slots: Sequence[int]) -> None:
        """It is to give these slots, too."""
        self._comparison.cancel()
        self.gives.append(replicas)
        self.slots += len(slots)
        for slot in slots:
            self._wanted[slot] = 1
        self._position = self._compared_upto = 0

    @property
    def next_slot(self) -> int:
        """The first one that is still to be listed, or ALL_SLOTS."""
        slot = self._wanted.find(1, self._position >> POSITION_BITS)
        return ALL_SLOTS if slot < 0 else slot

    @property
    def left(self) -> int:
        """Slots that are still to be listed."""
        return self._wanted.count(1, self._position >> POSITION_BITS)

    @property
    def done(self) -> bool:
        return self.next_slot == ALL_SLOTS and not self.has_work

    @property
    def has_work(self) -> bool:
        """In the present window."""
        return bool(self.next_slot < self._bootstrap.window.end or self.differing or self.busy)

    @property
    def share(self) -> float:
        """The progress, from 0 to 1."""
        return 1.0 if self.done else 0.95 * (1 - min(self.left, self.slots) / max(1, self.slots))

    def resume(self) -> None:
        """Asks for whatever comes next."""
        late_ms = self._now.now_ms - ANSWER_DEADLINES * self._config.request_timeout_ms
        asking = self._comparison.question is not None
        if (asking and self._comparison.asked_ms < late_ms) or (self.request_id and self.asked_ms < late_ms):
            self.retry()
        self._ask()

    def _ask(self) -> None:
        now_ms, link = self._now.now_ms, self._peers.links.get(self.peer)
        may_ask = now_ms >= max(self._pause_until_ms, self._bootstrap.paid_until_ms - AHEAD_MS)
        if not may_ask or link is None or not link.ready() or self._store.failed or self._store.overloaded:
            return
        if self.differing and not self.busy and now_ms >= self._fetch_from_ms:
            self.fetch(link, self.take_batch())
        has_room = len(self.differing) < DIFFERING_MAX and not self.loading
        if has_room and self._comparison.question is None and now_ms >= self._list_from_ms:
            self._ask_for_page(link, self.next_slot, self._bootstrap.window.end)

    def _ask_for_page(self, link: Link, first: int, last: int) -> None:
        """Of the slots first <= slot < last."""
        if first >= last:
            return
        start, end = max(self._position, first << POSITION_BITS), last << POSITION_BITS
        roots = self._store.tree.roots
        if self._compared_upto < last and not any(compress(roots[first:last], self._wanted[first:last])):
            self._compared_upto = last  # this node has nothing there yet
        if self._compared_upto < last:
            self._comparison.compare_roots(link, start, end)
        elif not self._lacks_most:
            self._comparison.compare_keys(link, start, end, bytes(self._wanted))
        elif self._store.pressure < 1:  # the rest of the memtable is for clients
            responder, in_haste = self._bootstrap.responder, not self._has_clients
            keys = min(responder.bulk_keys if in_haste else responder.page_keys, self._keys_per_s // 10)
            self._comparison.copy_records(link, start, end, bytes(self._wanted), keys, in_haste)

    @property
    def _keys_per_s(self) -> int:
        document = self._topology.document
        return (document.copy_keys_per_s if document else 0) or self._config.bootstrap_keys_per_s

    def _pay(self, count: int, since_ms: float) -> None:
        bootstrap = self._bootstrap
        bootstrap.paid_until_ms = max(bootstrap.paid_until_ms, since_ms) + 1000.0 * count / self._keys_per_s

    def retry(self) -> None:
        """The donor has not answered, or refuses: the same questions are asked again after a pause."""
        self._comparison.cancel()
        self.give_up_batch()
        self._pause_until_ms = self._now.now_ms + RETRY_MS

    def close(self) -> None:
        self._comparison.cancel()
        super().close()

    def keys_compared(self, differing: list[DifferingKey], listed: int, rest: tuple[int, int] | None) -> None:
        self._list_tries = self._skips = 0
        now_ms, comparison = self._now.now_ms, self._comparison
        before, self._requests = self._requests, self._shared.requests + comparison.peer_requests
        idle, self._page_ms = IDLE_REQUESTS + IDLE_REQUESTS_PER_S * (now_ms - self._page_ms) / 1000, now_ms
        self._has_clients = self._requests - before > idle
        pause_ms = self._list_pauses.after(now_ms - comparison.asked_ms)
        self._list_from_ms = now_ms + pause_ms if self._has_clients else 0.0
        self._pay(comparison.brought, comparison.asked_ms)
        self.keys += listed
        lacking = [key for key in differing if key.remote]
        self.differing.extend(lacking)
        if listed:
            self._lacks_most = 2 * (len(lacking) + comparison.brought) > listed
        self._go_on(rest[0] if rest else comparison.asked_upto)

    def roots_compared(self, same: list[int]) -> None:
        self._compared_upto = self._comparison.asked_upto >> POSITION_BITS
        for slot in same:
            self._wanted[slot] = 0
        self._go_on(self._position)

    def _go_on(self, position: int) -> None:
        self._position = position
        if not self._has_clients:
            self._bootstrap.timer.run()

    def hashes_compared(self, level: int, differing: list[int]) -> None:
        """The slots whose roots differ are listed: one that is written all the time never has equal hashes."""

    def trees_lacking(self, slots: list[int]) -> None:
        """The lists of keys need no trees."""

    def not_compared(self, reason: int) -> None:
        if reason == messages.DAMAGED:
            self._list_tries += 1
            if self._list_tries >= (1 if self._skips else TRIES_MAX):
                self._skip()
        self.retry()

    def _skip(self) -> None:
        """Leaves a place that a disk does not give back to the other donors. Each time, twice as many slots are left out."""
        self._position = self.next_slot + (1 << self._skips) << POSITION_BITS
        self._list_tries, self._skips = 0, min(self._skips + 1, SKIP_DOUBLINGS_MAX)
        self._report_unreadable()

    def _report_unreadable(self) -> None:
        self.unreadable += 1
        self._bootstrap.report_unreadable()

    def refused(self) -> None:
        self.retry()

    def not_fetched(self, key: DifferingKey) -> None:
        """The donor repairs a damaged record by itself if it can (S4): for that, it needs others, but not this node."""
        if key.tries < TRIES_MAX:
            self.differing.append(key._replace(tries=key.tries + 1))
            self._pause_until_ms = max(self._pause_until_ms, self._now.now_ms + RETRY_MS)
        else:
            self._report_unreadable()

    def merge(self, key: DifferingKey, record: bytes) -> None:
        if self._store.failed and not self.closed:  # a full disk may get room again (S3)
            self.differing.append(key)
        else:
            super().merge(key, record)

    def join(self, local: bytes, record: bytes) -> bytes:
        return versions.copy_merge(local, record)

    def merged(self, key: DifferingKey, record: bytes, state: bytes, *, changed: bool) -> None:
        self.count(changed, size_of(record))

    def count(self, keys: int, size_bytes: int) -> None:
        self.received += keys
        self._bootstrap.received += keys
        self._bootstrap.received_bytes += size_bytes
        self._bootstrap.window.count(keys, size_bytes)

    def batch_ended(self, count: int) -> None:
        self._pay(count, self.asked_ms)
        self._fetch_from_ms = self._now.now_ms + self._fetch_pauses.after(self._now.now_ms - self.asked_ms)


class Bootstrap(NodeProtocol):
    """Copies the data of slots that this node is to own, as long as the topology says so."""

    def __init__(self, shared: SharedState, responder: HashResponder, catch_up: CatchUp) -> None:
        super().__init__(shared)
        self.responder = responder
        self.catch_up = catch_up
        self.donors: dict[NodeId, Donor] = {}
        self._current: Donor | None = None
        self.window = CopyWindow(self._store, self._config.memtable_bytes)
        self.received = 0  # keys, since the start of the node
        self.received_bytes = 0  # of records
        self.paid_until_ms = 0.0  # when the keys so far are within the limit
        self.unreadable = 0
        self._epoch = 0  # of `_slots`
        self._slots: dict[Replicas, list[int]] = {}  # to be copied
        self._since = 0  # the epoch from which on this node gets all writes to `_slots`
        # When the copying began: the flushes, `_since` and the slots.
        self._begun: tuple[int, int, dict[Replicas, list[int]]] | None = None
        self._synced_from: int | None = None  # the log position up to which the merged records reach
        self._is_flushed = False  # the others
        self.timer = self._timers.add(self._go_on)

    # -- progress

    @property
    def slots(self) -> dict[Replicas, list[int]]:
        """The slots whose data this node has to copy, by the nodes that store them."""
        topology = self._topology
        if self._epoch != topology.epoch:
            self._epoch = topology.epoch
            copies = [replicas.filling == self._peers.me for replicas in topology.sets]
            self._slots = {replicas: [] for replicas in compress(topology.sets, copies)}
            if self._slots:
                for slot in compress(range(ALL_SLOTS), map(copies.__getitem__, topology.owner_set)):
                    self._slots[topology.sets[topology.owner_set[slot]]].append(slot)
            changed = list(topology.changed) if self._slots else []
            self._since = max((changed[slot] for slots in self._slots.values() for slot in slots), default=0)
        return self._slots

    @property
    def active(self) -> bool:
        return bool(self.slots)

    @property
    def is_done(self) -> bool:
        """Whether this node has all data of the present slots on its disk."""
        store = self._store
        if not self.active or self._synced_from is None or store.failed or not self._has_enough():
            return False
        return self._is_flushed and (store.sync_mode == "off" or store.synced >= self._synced_from)

    @property
    def share(self) -> float:
        """The progress with the present slots, from 0 to 1."""
        if not self.active:
            return 1.0
        shares = [donor.share for donor in self.donors.values()]
        return sum(shares) / len(shares) if shares else 0.0

    @property
    def waits_for(self) -> list[NodeId]:
        """Donors that are needed and cannot be reached."""
        return self._unreachable() if self.active and not self._has_enough() else []

    def _unreachable(self) -> list[NodeId]:
        return [peer for peer, donor in self.donors.items() if not (donor.done or self._peers.is_up(peer))]

    def report_unreadable(self) -> None:
        self.unreadable += 1
        self._conditions.set(
            "fill_unreadable",
            f"{self.unreadable} records could not be copied to this node, because another owner could not read them",
            "check the disks of the other owners; if no copy is left, write the keys again. A restart ends this note",
        )

    def _report_waiting(self) -> None:
        names = ", ".join(map(self._topology.name_of, self._unreachable()))
        if names:
            text = f"this node copies its data from other owners, and waits for {names}"
            self._conditions.set(
                "fill_waits", text, f"start {names} again; if that is impossible, run 'ringwise recover'"
            )
        else:
            self._conditions.clear("fill_waits")

    # -- steps

    def _go_on(self) -> float:
        if not self.active:
            if self.donors:
                self._conditions.clear("fill_waits")
                self._close()
                self._store.flush_taken()
            return inf
        # The data from before a flush are void (T5). And if the slots were other nodes' for a while, this one has missed writes.
        if self._begun != (self._buckets.void_count, self._since, self.slots):
            self._begin()
        if self._has_enough():
            self._conditions.clear("fill_waits")
            is_logged = not (self._journal.entries or self._store.failed)
            if self._synced_from is None and is_logged:
                self._synced_from = self._store.position
            self._is_flushed = self._store.flush_taken()
            return self._now.now_ms + RETRY_MS if self._store.failed else SOON
        self._report_waiting()
        donor = self._current
        if donor is None or not (donor.has_work and self._peers.is_up(donor.peer)):
            if donor is not None and donor.has_work:
                donor.retry()
            donor = self._current = self._next_donor()
        if donor is not None and not (self._store.failed or self._store.overloaded):
            donor.resume()
        is_waiting = self._store.failed or (donor is None and not self._has_enough())
        return self._now.now_ms + RETRY_MS if is_waiting else SOON

    def _next_donor(self) -> Donor | None:
        for replicas, slots in self.slots.items():
            self._choose_donors(replicas, slots)
        left = [each for peer, each in self.donors.items() if not each.done and self._peers.is_up(peer)]
        if left and not any(each.has_work for each in left):
            self.window.move(min(each.next_slot for each in left))
        return next((each for each in left if each.has_work), None)

    def _begin(self) -> None:
        self._close()
        self._begun = self._buckets.void_count, self._since, self.slots

    def _choose_donors(self, replicas: Replicas, slots: Sequence[int]) -> None:
        """The owner that leaves gives the slots. If it is down, or cannot read all of them, the others do."""
        leaving, peers = replicas.leaving, replicas.serving
        if leaving is not None and self._peers.is_up(leaving):
            donor = self.donors.get(leaving)
            peers = (leaving,) if donor is None or not donor.unreadable else peers
        for peer in self._nearest(peers):
            if peer == self._peers.me:
                continue
            donor = self.donors.get(peer)
            if donor is None:
                donor = self.donors[peer] = Donor(self._shared, self, peer)
            if replicas not in donor.gives:
                donor.add(replicas, slots)

    def _close(self) -> None:
        for donor in self.donors.values():
            donor.close()
        self.donors, self._current, self._begun = {}, None, None
        self._synced_from, self._is_flushed = None, False
        self.window = CopyWindow(self._store, self._config.memtable_bytes)

    def _has_enough(self) -> bool:
        """Whether enough donors of each slot are done: together they have every write that a majority acknowledged."""
        return self._begun is not None and all(map(self._is_copied, self.slots))

    def _is_copied(self, replicas: Replicas) -> bool:
        done = {peer for peer, donor in self.donors.items() if donor.done and replicas in donor.gives}
        whole = {peer for peer in done if not self.donors[peer].unreadable}
        local = self._topology.part(replicas, self._topology.datacenter)
        return self._are_enough(replicas, done, whole) and self._are_enough(local, done, whole)  # T7

    def _are_enough(self, replicas: Replicas, done: set[NodeId], whole: set[NodeId]) -> bool:
        """`whole`: those of the donors in `done` that could read all records."""
        count = len(replicas.owners)
        # A majority, and not only as many as see each acknowledged write. Otherwise N could grow twice while a majority of the
        # first owners still follows an older document.
        needed = QUORUM.needed_writes(count)
        if replicas.leaving in whole or len(whole.intersection(replicas.serving)) >= needed:
            return True
        return done.issuperset(peer for peer in replicas.serving if peer != self._peers.me)
