"""Finds the dead records for the next round of the collector (V8), page by page.

Every owner goes through its expiry index (S9), because it may be the first owner later. It reads a dead record once, when
that is due (storage/summaries/remains.py). So the work follows the dead keys, and not the living ones.

A record that is found and not collected is due again later. So the search may forget its finds at any time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from math import inf
from operator import and_

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.first_live_owner import is_first
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.collections.replaced_types import replaced_types
from ringwise.core.data.keys import extra_room_of
from ringwise.core.local.interface import DueCallback
from ringwise.core.local.shared_state import SharedState
from ringwise.core.peers.messages import NodeId
from ringwise.core.timers import SOON
from ringwise.core.tombstones.expired_fields import ExpiredFields
from ringwise.core.tombstones.local_tombstones import DeadRecord, LocalTombstones
from ringwise.core.tombstones.pace import PAGE_NAMES, CollectionPace
from ringwise.core.tombstones.reclaimer import Candidate, Reclaimer
from ringwise.core.tombstones.removed_members import RemovedMembers
from ringwise.core.transfer.purges import Purges

CALM_MS = 100.0  # If nothing is due, the search asks again after so long,
CALM_SHARE = 0.1  # or after up to this share of `collect_after_ms`, since few new records are due earlier
FORGET_INTERVALS = 40  # After so many without a dead record, none waits (storage/summaries/due_records.py)
PAGES_AT_ONCE = 2  # in a step
# A round takes some seconds however small it is, because it waits for the disks twice. Writes during these waits make room for
# more keys. Those during its work do not, or each round would be larger than the last, until its remains outgrew the cache.
ROUND_KEYS_MIN, ROUND_KEYS_MAX = 5_000, 100_000


class Candidates:
    """The dead records of one round, all of which were found under one epoch."""

    def __init__(self, epoch: int) -> None:
        self.epoch = epoch
        self.records: set[DeadRecord] = set()  # the records to which no owner has objected
        self.by_owner: dict[NodeId, list[DeadRecord]] = {}  # all records of each owner, even after an objection
        self.room = ROUND_KEYS_MIN  # how many more keys of usual length the round takes
        self.first_ms = 0.0  # when the first one was found

    def add(self, record: DeadRecord, owners: Iterable[NodeId]) -> None:
        self.records.add(record)
        self.room -= 1 + extra_room_of(record[0])
        for owner in owners:
            self.by_owner.setdefault(owner, []).append(record)

    def make_room(self, keys: int) -> None:
        """Lets the round take `keys` more records, up to ROUND_KEYS_MAX in all. It does nothing while the round is empty."""
        if self.records:
            self.room = min(self.room + keys, ROUND_KEYS_MAX - len(self.records))


class DeadRecordSearch:
    """Finds dead records in the slots whose first owner this node is, and calls `on_page` after each page."""

    def __init__(
        self,
        shared: SharedState,
        local: LocalTombstones,
        fields: ExpiredFields,
        purges: Purges,
        reclaimer: Reclaimer,
        pace: CollectionPace,
        on_page: Callable[[], None],
    ) -> None:
        self._peers = shared.peers
        self._topology = shared.topology
        self._now = shared.now
        self._config = shared.config
        self._local = local
        self._fields = fields
        self._purges = purges
        self._reclaimer = reclaimer
        self._pace = pace
        self._on_page = on_page
        self._members = RemovedMembers(shared)
        self.found = Candidates(0)  # for the next round
        self.taken = Candidates(0)  # by the present round
        self.postponed = 0  # the records of the last round, if it has failed or could not begin
        self.postponed_for: list[NodeId] = []  # These members were the reason.
        self.behind_ms = 0  # for so long the next entry of the index has been due
        self._is_finding = False
        self._was_index_last = False  # The last page was one of the index, and not of removed members.
        self._next_index_ms = 0.0
        self._found_ms = 0.0  # when the last dead record was found
        self._looks_left = 0  # how many more entries of the index this step may examine
        self._first_owned: tuple[int, bytes] = -1, b""  # an epoch, and the result of `_own_slots` for it
        self._first_live: tuple[object, bytes] = None, b""  # It keeps the last result of `live_slots`.

    # -- for the rounds

    @property
    def away(self) -> list[NodeId]:
        """Returns the members that keep a round from beginning: those that are down, or else those that still copy their data."""
        return self._reclaimer.absent or sorted(self._topology.bootstrapping)

    def take(self) -> Candidates:
        """Hands the records found so far to a round. The search skips them until `give_back` is called."""
        self.taken, self.found = self.found, Candidates(self._topology.epoch)
        return self.taken

    def give_back(self) -> None:
        self.taken = Candidates(0)

    def note_postponed(self, records: int, members: list[NodeId]) -> None:
        """Notes for `ringwise status` how many records could not be collected, and which members were the reason."""
        self.postponed = records
        self.postponed_for = members

    def forget(self) -> None:
        """Discards what was found for the next round. The expiry index lists it again later."""
        self.found = Candidates(self._topology.epoch)
        self._members.waiting.clear()

    # -- pages

    @property
    def next_page_ms(self) -> float:
        return SOON if self._members.waiting else self._next_index_ms

    @property
    def due_ms(self) -> float:
        """Returns when the search wants its next step, or infinity while a page is being read, or the next round is full."""
        return inf if self._is_finding or self.found.room <= 0 else self.next_page_ms

    def step(self, *, may_search: bool) -> None:
        self._looks_left = PAGES_AT_ONCE * self._pace.portion if may_search else 0
        self._find()

    def _find(self) -> None:
        """Begins the next page, if one is due and allowed. The expiry index and the removed members of collections take turns."""
        is_full = self.found.room <= 0 or not self._pace.may_work or self._fields.is_full
        is_early = self._now.now_ms < self.next_page_ms or self._looks_left <= 0
        if self._is_finding or is_full or is_early:
            return
        self._is_finding = True
        epoch = self._topology.epoch
        is_held_up = bool(self.postponed_for)
        limit = PAGE_NAMES if is_held_up else self._pace.portion
        index_waits = self._was_index_last or self._members.is_full or self._now.now_ms < self._next_index_ms
        self._was_index_last = not (self._members.waiting and index_waits)
        then = partial(self._add_page, epoch)
        on_living = partial(self._add_collection, epoch)
        if not self._was_index_last:
            self._members.find(limit, partial(self._add_members, epoch))
        elif self.away:
            self._find_in_outage(limit, then, on_living)
        else:
            self._local.find_due(limit, self._own_slots(), is_held_up, then, on_living)

    def _find_in_outage(
        self, limit: int, then: DueCallback, on_living: Callable[[bytes, IndexedCollection], None]
    ) -> None:
        """Reads a page of the expiry index while a member is away. The dead records go to the reclaimer, and `then` gets none."""
        candidates = list[Candidate | None]()
        since_ms = self._now.wall_ms - self._config.collect_after_ms

        def found(_page: list[tuple[bytes, bytes]], looked: int, next_ms: int) -> None:
            self._reclaimer.add(list(filter(None, candidates)))
            then([], looked, next_ms)

        def on_dead(row_key: bytes, record: bytes) -> None:
            candidates.append(Candidate.of(row_key, record, since_ms))

        self._local.find_due(min(limit, PAGE_NAMES // 2), self.live_slots(), True, found, on_living, on_dead)

    def _add_collection(self, epoch: int, row_key: bytes, state: IndexedCollection) -> None:
        """Queues the cleanup of a living collection: its expired fields, its removed members and its replaced types."""
        if 0 < state.totals.first_expiry_ms <= self._now.wall_ms - self._config.collect_after_ms:
            self._fields.add(row_key)
        if state.removed.size and epoch == self.found.epoch:
            self._members.add(row_key, state)
        if replaced_types(state):
            self._purges.drop_replaced_types(slot_of_row(row_key), row_key)

    def _add_page(self, epoch: int, page: list[tuple[bytes, bytes]], looked: int, next_ms: int) -> None:
        self._add_found(epoch, [(slot_of_row(row_key), (row_key, digest, None)) for row_key, digest in page], looked)
        late_ms = self._now.wall_ms - self._config.collect_after_ms - next_ms
        self.behind_ms = max(0, late_ms)
        calm_ms = max(CALM_MS, min(-late_ms, CALM_SHARE * self._config.collect_after_ms)) if late_ms < 0 else 0.0
        self._next_index_ms = self._now.now_ms + calm_ms
        self._find()
        self._on_page()

    def _add_members(self, epoch: int, records: list[tuple[int, DeadRecord]], looked: int) -> None:
        self._add_found(epoch, records, looked)
        if records and self.away:  # These are enough for `status` to name that member.
            self._members.waiting.clear()
        self._find()
        self._on_page()

    def _add_found(self, epoch: int, records: list[tuple[int, DeadRecord]], looked: int) -> None:
        """Adds the (slot, record) pairs of a page to the next round, unless the epoch has changed, and pays for the page."""
        self._is_finding = False
        self._looks_left -= max(looked, self._pace.portion)
        now_ms = self._now.now_ms
        found = self.found
        before = len(self.found.records)
        owners = self._topology.owners
        taken = self.taken.records
        for slot, record in records if epoch == found.epoch == self._topology.epoch else ():
            self._found_ms = now_ms
            if record not in taken and record not in found.records:
                found.add(record, owners[slot])
        if not before:
            found.first_ms = now_ms
        if now_ms > self._found_ms + FORGET_INTERVALS * self._config.collect_interval_ms + 1000:
            self.note_postponed(0, [])
        self._pace.pay(len(found.records) - before, looked)

    # -- slots

    def _own_slots(self) -> bytes:
        """Returns a byte for each slot, which is 1 if this node is its first owner and it is not moving (T4)."""
        topology = self._topology
        me = self._peers.me
        if self._first_owned[0] != topology.epoch:
            still = topology.slots_where(lambda replicas: not replicas.moves)
            first = topology.owners.where(lambda owners: owners[0] == me)
            self._first_owned = topology.epoch, bytes(map(and_, first, still)) if 0 in still else first
        return self._first_owned[1]

    def live_slots(self) -> bytes:
        """Returns a byte for each slot, which is 1 if this node is its first live owner."""
        if self._first_live[0] != (state := (self._topology.epoch, self.away)):
            me = self._peers.me
            is_up = self._peers.is_up
            self._first_live = state, self._topology.serving.where(lambda owners: is_first(owners, me, is_up))
        return self._first_live[1]
