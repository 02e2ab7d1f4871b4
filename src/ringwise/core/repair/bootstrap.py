"""Bootstrap: a node copies the data of slots that it is to own from their present owners, the donors (T4).

A newcomer, a member that gets more slots, and an empty node in the place of a lost one all do the same:

    for each round of slots, one donor after another gives its rows (donor.py)
    enough donors are done, and everything is on this node's disk ─▶ scheduler.py proposes that this node answers reads

Why no write is lost
* The donor is the owner that leaves the slot. If it is down, or cannot read some records, a majority of the owners takes its
  place: together they have every write that a majority acknowledged.
* A donor answers only under an epoch in which this node gets the writes, too. From then on, it refuses writes of earlier epochs
  (T5). So its rows have everything that it acknowledged without this node.
* Ingested rows are in no log. A crash loses those that are not flushed, and this node counts for nothing until all are.

This node sends no records: anti-entropy repairs the donors (R5).

The slots of the donors lie between one another. So the node copies in *rounds* of consecutive slots, and flushes between two
rounds. Otherwise its SSTables would overlap, and the engine would have to merge them.

One batch is under way at a time, and requests come first (pauses.py). The progress is not on disk. After a restart, the node
leaves out the slots whose Merkle roots equal the donor's.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import compress
from math import inf

from ringwise.core.cluster.quorum import Replicas
from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.consistency import QUORUM
from ringwise.core.data.record import CHECKSUM
from ringwise.core.jobs.job import never
from ringwise.core.local.eviction import Eviction
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId
from ringwise.core.repair.donor import RETRY_MS, CopyContext, Donor
from ringwise.core.repair.doubtful_copies import DoubtfulCopies
from ringwise.core.repair.hash_responder import HashResponder
from ringwise.core.repair.pauses import Pace
from ringwise.core.timers import SOON
from ringwise.core.transfer.catch_up import CatchUp

ROUND_SLOTS_FIRST = 32
ROUND_SLOTS_MAX = 4_096
ROUND_GROWTH_MAX = 16  # A round has at most so many times the slots of the one before, because few keys tell little.
ROUNDS_IN_MEMTABLE = 16  # A round should bring one of so many parts of the memtable's limit.
FLUSHED_FROM = 0.85  # With such an `ingested_share`, the next round might not fit, so a flush comes first.
COLLECTIONS_AT_ONCE = 16  # To store so many takes the event loop one or two milliseconds.


class Bootstrap:
    """Copies the slots that this node is to own, for as long as the topology has such slots."""

    def __init__(self, shared: SharedState, responder: HashResponder, catch_up: CatchUp, eviction: Eviction) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._buckets = shared.buckets
        self._store = shared.store
        self._now = shared.now
        self._config = shared.config
        self._conditions = shared.conditions
        self._journal = shared.journal
        self.donors: dict[NodeId, Donor] = {}
        self.received = 0  # keys, since the start of the node
        self.received_bytes = 0  # the size of the received records
        self.unreadable = 0
        self._epoch = 0  # `_slots` was computed for this epoch.
        self._slots: dict[Replicas, list[int]] = {}  # the slots to copy, by the nodes that store them
        self._since = 0  # the epoch from which on this node gets all writes to `_slots`
        # Once all is copied and flushed, this is the log offset behind the merged records.
        self._synced_from: int | None = None
        # Its records are of slots that move, of which nothing is collected (T4).
        self.job = shared.jobs.plan(self._plan, holds_records=never)
        self.timer = self.job.timer
        pace = Pace(shared, self._keys_per_s)
        self._doubtful = DoubtfulCopies(shared, self.job, eviction)
        self._context = CopyContext(
            self.job, responder, catch_up, pace, self._doubtful, self._count, self._report_unreadable
        )

    def _keys_per_s(self) -> int:
        document = self._topology.document
        return (document.copy_keys_per_s if document else 0) or self._config.bootstrap_keys_per_s

    # -- progress

    @property
    def slots(self) -> dict[Replicas, list[int]]:
        """Returns the slots whose data this node has to copy, grouped by the set of nodes that stores them."""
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
        """Returns whether this node has slots to take over, and has all their data on its disk."""
        store = self._store
        if not self.active or self._synced_from is None or store.failed or self.job.purpose != self._purpose:
            return False
        return store.sync_mode == "off" or store.synced >= self._synced_from

    @property
    def share(self) -> float:
        """Returns the progress of the present copying, from 0 to 1. It is 1 if there is nothing to copy."""
        if not self.active:
            return 1.0
        shares = [donor.share for donor in self.donors.values()]
        return sum(shares) / len(shares) if shares else 0.0

    @property
    def waits_for(self) -> list[NodeId]:
        """Returns the donors that are down, and without which the copying cannot finish."""
        unreachable = [peer for peer, donor in self.donors.items() if not (self._peers.is_up(peer) or donor.done)]
        return unreachable if unreachable and self.active and not self._has_enough() else []

    def _count(self, keys: int, size_bytes: int) -> None:
        self.received += keys
        self.received_bytes += size_bytes

    def _report_unreadable(self) -> None:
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
        """Returns a value whose change starts the copying again. That happens if the slots change, if a bucket is flushed
        (T5), or if the slots belonged to other nodes for a while, so that this node has missed writes.
        """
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
        self.donors = {}
        self._synced_from = None
        self._doubtful.clear()
        while self._store.is_dropping:  # The slots may have come back before their old rows are gone.
            self.job.sleep(RETRY_MS)
        round_slots = ROUND_SLOTS_FIRST
        while not self._has_enough():
            for replicas, slots in self.slots.items():
                self._choose_donors(replicas, slots)
            donors = [
                each for peer, each in self.donors.items() if each.has_work(ALL_SLOTS) and self._peers.is_up(peer)
            ]
            if donors and self._store.ingested_share < FLUSHED_FROM:
                round_slots = self._copy_round(donors, round_slots)
                self._doubtful.evict(min(each.copied_until for each in donors))
            elif not self._store_collections():
                self._store.flush_taken()
                waits_for_flush = donors or self._has_staged_collections()
                self.job.pause(SOON if waits_for_flush and not self._store.failed else self._now.now_ms + RETRY_MS)
        self._doubtful.evict(ALL_SLOTS)
        while self._journal.entries or self._store.failed:
            self.job.pause(self._now.now_ms + RETRY_MS if self._store.failed else SOON)
        log_offset = self._store.log_offset
        while not self._store.flush_taken():
            self.job.pause(self._now.now_ms + RETRY_MS if self._store.failed else SOON)
        self._synced_from = log_offset

    def _copy_round(self, donors: Sequence[Donor], slots: int) -> int:
        """Copies one round, the next `slots` consecutive slots, from these donors. Returns how many slots the next round
        gets.
        """
        end_slot = min(ALL_SLOTS, min(each.next_slot for each in donors) + slots)
        before_bytes = sum(each.sent_bytes for each in donors)
        for donor in donors:
            if donor.has_work(end_slot):
                donor.copy_slots(end_slot, self._staged_roots(), self._store_collections)
        size_bytes = sum(each.sent_bytes for each in donors) - before_bytes
        growth = min(ROUND_GROWTH_MAX, self._config.memtable_bytes / ROUNDS_IN_MEMTABLE / max(1, size_bytes))
        return max(1, min(ROUND_SLOTS_MAX, int(slots * growth)))

    def _staged_roots(self) -> dict[int, int]:
        """Returns, by slot, what the received large collections will add to the Merkle root once they are stored."""
        roots: dict[int, int] = {}
        for donor in self.donors.values():
            for slot, root in donor.ingestion.staged_roots.items():
                roots[slot] = roots.get(slot, 0) ^ root
        return roots

    def _store_collections(self) -> bool:
        """Stores the large collections whose pages are on the disk by now, and returns whether there were any.

        A collection that cannot be stored is fetched again from every donor. This node may have skipped its slot at the other
        donors, because the slot's Merkle root already counted that collection.
        """
        has_stored = False
        for donor in self.donors.values():
            while not self._store.failed and (staged := donor.ingestion.take_collections(COLLECTIONS_AT_ONCE)):
                has_stored = True
                for row_key, record in donor.store_collections(staged).items():
                    for each in self.donors.values():
                        each.fetch_later(row_key, record[CHECKSUM])
                donor.let_requests_pass()
        return has_stored

    def _choose_donors(self, replicas: Replicas, slots: Sequence[int]) -> None:
        """Chooses the donors from which to copy these slots, whose owners are `replicas`.

        The owner that leaves the slots is the only donor. If there is none, or it is down or damaged, all owners are donors.
        """
        leaving = replicas.leaving
        peers = replicas.serving
        if leaving is not None and self._peers.is_up(leaving):
            donor = self.donors.get(leaving)
            peers = (leaving,) if donor is None or not donor.unreadable else peers
        for peer in self._peers.nearest(peers):
            if peer == self._peers.me:
                continue
            donor = self.donors.get(peer)
            if donor is None:
                donor = self.donors[peer] = Donor(self._shared, self._context, peer)
            if replicas not in donor.gives:
                donor.add(replicas, slots)

    def _has_enough(self) -> bool:
        """Returns whether each slot is copied from enough donors, and all received large collections are stored."""
        return not self._has_staged_collections() and all(map(self._is_copied, self.slots))

    def _has_staged_collections(self) -> bool:
        return any(each.ingestion.has_collections for each in self.donors.values())

    def _is_copied(self, replicas: Replicas) -> bool:
        done = {peer for peer, donor in self.donors.items() if donor.done and replicas in donor.gives}
        whole = {peer for peer in done if not self.donors[peer].unreadable}
        local = self._topology.part(replicas, self._topology.datacenter)
        return self._are_enough(replicas, done, whole) and self._are_enough(local, done, whole)  # T7

    def _are_enough(self, replicas: Replicas, done: set[NodeId], whole: set[NodeId]) -> bool:
        """Returns whether slots with the owners `replicas` are copied from enough donors.

        `done` has the finished donors, and `whole` those of them that could read all their records. It is enough if `whole`
        has the leaving owner or a majority, or if all other owners are done.
        """
        count = len(replicas.owners)
        # A majority, and not only as many as see each acknowledged write. Otherwise N could grow twice while a majority of the
        # first owners still follows an older document.
        needed = QUORUM.needed_writes(count)
        if replicas.leaving in whole or len(whole.intersection(replicas.serving)) >= needed:
            return True
        return done.issuperset(peer for peer in replicas.serving if peer != self._peers.me)
