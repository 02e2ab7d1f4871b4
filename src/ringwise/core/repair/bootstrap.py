"""Bootstrap: a node copies the data of slots that it is to own from their present owners, the donors (T4).

A newcomer, a member that gets more slots, and an empty node in the place of a lost one all do the same:

    for each window of slots (copy_window.py), with one donor after another: range_sync.py ─▶ fetch the keys that are left
    enough donors are done, and everything is on this node's disk ─▶ scheduler.py proposes that this node answers reads

Why no write is lost
* The donor is the owner that leaves the slot. If it is down, or cannot read some records, a majority of the owners takes its
  place: together they have every write that a majority acknowledged.
* A donor answers only under an epoch in which this node gets the writes, too. From then on, it refuses writes of earlier epochs
  (T5). So its list has everything that it acknowledged without this node.
* Copied records are in no log. A crash loses those that are not flushed, and this node counts for nothing until all are.

This node sends no records: anti-entropy repairs the donors (R5).

Limits: one page or one batch at a time. If one of the two nodes has served clients since the last page, pages are small, and the
node pauses after each: requests come first (pauses.py). The topology document limits the keys a second, which an operator can
change meanwhile, or else `bootstrap_keys_per_s`. The progress is not on disk: after a restart, the node lists its keys again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from functools import partial
from itertools import compress
from math import inf

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.consistency import QUORUM
from ringwise.core.data.keys import POSITION_BITS
from ringwise.core.jobs.job import never
from ringwise.core.jobs.remote import RemoteFailed
from ringwise.core.local.shared_state import NodeProtocol, SharedState
from ringwise.core.peers import messages
from ringwise.core.peers.messages import NodeId
from ringwise.core.repair.comparison import DifferingKey
from ringwise.core.repair.copy_window import CopyWindow
from ringwise.core.repair.hash_responder import HashResponder
from ringwise.core.repair.intake import Intake
from ringwise.core.repair.pauses import Pace
from ringwise.core.repair.range_sync import RangeSync
from ringwise.core.repair.ranges import Range
from ringwise.core.repair.sync_peer import SyncPeer, cannot_copy
from ringwise.core.timers import SOON
from ringwise.core.transfer.catch_up import CatchUp

FAILED_MAX = 4_000  # keys that wait for another try
RETRY_MS = 500.0
TRIES_MAX = 20  # for a record that the donor cannot read; after that, it is left to the other donors, and reported
SKIP_DOUBLINGS_MAX = 14  # 2^14 slots are all there are


class Donor(NodeProtocol):
    """Another owner, and the progress of the copy from it."""

    def __init__(self, shared: SharedState, bootstrap: Bootstrap, peer: NodeId) -> None:
        super().__init__(shared)
        self.peer, self._bootstrap = peer, bootstrap
        self.gives: list[Replicas] = []  # the sets of nodes whose slots it is to give
        self.slots = 0
        self._wanted = bytearray(ALL_SLOTS)  # by slot: 1 if it is to give it
        self._position = 0  # the keys before it are listed
        self.keys = 0  # listed
        self.received = 0
        self.unreadable = 0
        self._list_tries = 0  # of the next page
        self._skips = 0  # of unreadable places, one after another
        self._differing: deque[DifferingKey] = deque()  # listed, and still to be fetched
        self._failed: list[DifferingKey] = []  # the same, after a pause
        self._tries: dict[bytes, int] = {}  # of these, by row key

    def add(self, replicas: Replicas, slots: Sequence[int]) -> None:
        """It is to give these slots, too."""
        self.gives.append(replicas)
        self.slots += len(slots)
        for slot in slots:
            self._wanted[slot] = 1
        self._position = 0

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
        return bool(self.next_slot < self._bootstrap.window.end or self._differing or self._failed)

    @property
    def share(self) -> float:
        """The progress, from 0 to 1."""
        return 1.0 if self.done else 0.95 * (1 - min(self.left, self.slots) / max(1, self.slots))

    def copy_window(self) -> None:
        """Copies its slots of the present window. If that fails, it returns after a pause, and the next call goes on."""
        bootstrap, job = self._bootstrap, self._bootstrap.job
        try:
            obstacle = partial(cannot_copy, self._shared, self.peer)
            remote = SyncPeer(self._shared, job, self.peer, obstacle, bootstrap.responder.tally)
            intake = Intake(self._shared, job, bootstrap.catch_up, self.peer, self._count, is_new_owner=True)
            sync = RangeSync(remote, bootstrap.responder, intake, bootstrap.pace)
            start = max(self._position, self.next_slot << POSITION_BITS)
            keys = Range(start, bootstrap.window.end << POSITION_BITS, bytes(self._wanted))
            for found in sync.of_new_slots(keys) if keys else ():
                self._position, self._list_tries, self._skips = found.upto, 0, 0
                self.keys += found.listed
                self._differing += found.differing
                self._fetch(sync, FAILED_MAX)
            self._fetch(sync, 0)
        except RemoteFailed as failure:
            if failure.refusal == messages.DAMAGED:
                self._list_tries += 1
                if self._list_tries >= (1 if self._skips else TRIES_MAX):
                    self._skip()
            if self._peers.is_up(self.peer):
                job.sleep(RETRY_MS)

    def _fetch(self, sync: RangeSync, failed_max: int) -> None:
        """Fetches the differing keys, until no more than so many wait for another try."""
        pace = self._bootstrap.pace
        while self._differing or len(self._failed) > failed_max:
            if not self._differing:  # the donor repairs a damaged record by itself if it can (S4)
                sync.remote.wait_for_link(self._now.now_ms + RETRY_MS)
                self._differing, self._failed = deque(self._failed), []
            asked_ms = sync.wait_for_room()
            batch = sync.next_batch(self._differing)
            failed = {each.rkey for each in sync.fetch(batch) if each.state is None}
            sync.remote.check()  # a full disk may get room again (S3), so this try does not count
            pace.pay(self.peer, "batch", len(batch), asked_ms)
            for key in batch:
                self._differing.popleft()
                tries = self._tries.pop(key.rkey, 0)
                if key.rkey in failed and tries < TRIES_MAX:
                    self._tries[key.rkey] = tries + 1
                    self._failed.append(key)
                elif key.rkey in failed:
                    self._report_unreadable()

    def _skip(self) -> None:
        """Leaves a place that a disk does not give back to the other donors. Each time, twice as many slots are left out."""
        self._position = self.next_slot + (1 << self._skips) << POSITION_BITS
        self._list_tries, self._skips = 0, min(self._skips + 1, SKIP_DOUBLINGS_MAX)
        self._report_unreadable()

    def _report_unreadable(self) -> None:
        self.unreadable += 1
        self._bootstrap.report_unreadable()

    def _count(self, keys: int, size_bytes: int) -> None:
        self.received += keys
        self._bootstrap.received += keys
        self._bootstrap.received_bytes += size_bytes
        self._bootstrap.window.count(keys, size_bytes)


class Bootstrap(NodeProtocol):
    """Copies the data of slots that this node is to own, as long as the topology says so."""

    def __init__(self, shared: SharedState, responder: HashResponder, catch_up: CatchUp) -> None:
        super().__init__(shared)
        self.responder = responder
        self.catch_up = catch_up
        self.donors: dict[NodeId, Donor] = {}
        self.window = CopyWindow(self._store, self._config.memtable_bytes)
        self.received = 0  # keys, since the start of the node
        self.received_bytes = 0  # of records
        self.pace = Pace(shared, self._keys_per_s)
        self.unreadable = 0
        self._epoch = 0  # of `_slots`
        self._slots: dict[Replicas, list[int]] = {}  # to be copied
        self._since = 0  # the epoch from which on this node gets all writes to `_slots`
        self._synced_from: int | None = (
            None  # once all is copied and flushed: the log position behind the merged records
        )
        # Its records are of slots that move, of which nothing is collected (T4).
        self.job = shared.jobs.plan(self._plan, holds_records=never)
        self.timer = self.job.timer

    def _keys_per_s(self) -> int:
        document = self._topology.document
        return (document.copy_keys_per_s if document else 0) or self._config.bootstrap_keys_per_s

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
        if not self.active or self._synced_from is None or store.failed or self.job.purpose != self._purpose:
            return False
        return store.sync_mode == "off" or store.synced >= self._synced_from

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
        unreachable = [peer for peer, donor in self.donors.items() if not (self._peers.is_up(peer) or donor.done)]
        return unreachable if unreachable and self.active and not self._has_enough() else []

    def report_unreadable(self) -> None:
        self.unreadable += 1
        self._conditions.set(
            "fill_unreadable",
            f"{self.unreadable} records could not be copied to this node, because another owner could not read them",
            "check the disks of the other owners; if no copy is left, write the keys again. A restart ends this note",
        )

    def _report_waiting(self) -> None:
        names = ", ".join(map(self._topology.name_of, self.waits_for))
        if names:
            text = f"this node copies its data from other owners, and waits for {names}"
            self._conditions.set("fill_waits", text)
        else:
            self._conditions.clear("fill_waits")

    # -- steps

    @property
    def _purpose(self) -> object:
        """The copying begins anew when this changes. The data from before a flush are void (T5). And if the slots were other
        nodes' for a while, this one has missed writes."""
        return self.slots, self._since, self._buckets.void_count

    def _plan(self) -> float:
        if self.active:
            self.job.run(self._purpose, self._copy)
        elif self.job.purpose is not None:
            self.job.cancel()
            self.donors = {}
            self._store.flush_taken()
        self._report_waiting()
        return inf

    def _copy(self) -> None:
        self.donors, self._synced_from = {}, None
        self.window = CopyWindow(self._store, self._config.memtable_bytes)
        while not self._has_enough():
            for replicas, slots in self.slots.items():
                self._choose_donors(replicas, slots)
            left = [each for peer, each in self.donors.items() if not each.done and self._peers.is_up(peer)]
            if left and not any(each.has_work for each in left):
                self.window.move(min(each.next_slot for each in left))
            if donor := next((each for each in left if each.has_work), None):
                donor.copy_window()
            else:  # it waits for a flush, or for a donor
                self.job.pause(SOON if left and not self._store.failed else self._now.now_ms + RETRY_MS)
        while self._journal.entries or self._store.failed:
            self.job.pause(self._now.now_ms + RETRY_MS if self._store.failed else SOON)
        position = self._store.position
        while not self._store.flush_taken():
            self.job.pause(self._now.now_ms + RETRY_MS if self._store.failed else SOON)
        self._synced_from = position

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

    def _has_enough(self) -> bool:
        """Whether enough donors of each slot are done: together they have every write that a majority acknowledged."""
        return all(map(self._is_copied, self.slots))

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
