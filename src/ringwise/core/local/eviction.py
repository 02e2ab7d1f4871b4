"""Evicts records of `memory` buckets that are above their limit (S7). storage/engines/memory.py chooses them.

An eviction is no deletion: it leaves no tombstone, and other owners hear only of outdated records. So a node also evicts the
slots in which it may have missed writes, and remembers for each slot the greatest stamp that it has evicted: an older record may
be overwritten. What was evicted before its start, or by other nodes, it knows only by the mark of the bucket (eviction_marks.py).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import partial
from itertools import chain, product
from math import inf

from ringwise.core import turn_end
from ringwise.core.cluster.formats import Format
from ringwise.core.data.keys import BUCKET_BYTES, POSITION_BITS, is_memory_row
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.linearizable import is_evictable, is_linearizable
from ringwise.core.data.record import CHECKSUM_BYTES, state_of
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.local.shared_state import SharedState, TopologyChange
from ringwise.core.peers.link import Link
from ringwise.core.peers.messages import EvictedCopy, NodeId, encode
from ringwise.core.timers import SOON

EVICTIONS_MAX = 256  # in a turn, beside one for each key that the turn has added: three milliseconds
STALE_SLOTS_MAX = 8  # at once
RETIRED_BYTES_MAX = 8 * 1024 * 1024  # a bit for each of 64 million new keys


@dataclass(eq=False, slots=True)
class _StaleSlot:
    prefix: bytes
    slot: int
    position: int  # the keys before it are evicted
    then: Callable[[], None]


class Eviction:
    """Keeps the `memory` buckets within their limits, and evicts *stale* slots, in which this node may have missed writes."""

    def __init__(self, shared: SharedState, hints_of: Callable[[bytes], list[NodeId]], started_ms: int) -> None:
        self._shared = shared
        self._peers = shared.peers
        self._topology = shared.topology
        self._buckets = shared.buckets
        self._live = shared.buckets.live
        self._store = shared.store
        self._dots = shared.dots
        self._clock = shared.clock
        self._turn = shared.turn
        self._rng = shared.rng
        self._journal = shared.journal
        self._loader = shared.loader
        self._hints_of = hints_of
        self._marks = shared.eviction_marks
        self.has_buckets = False
        self.evicted = 0  # keys since the start
        self._keys = 0  # the number of keys in `memory` buckets after the last turn
        self._stamps: dict[int, int] = {}  # by slot: the greatest stamp that was evicted
        # This covers what was evicted before the start, or by earlier owners. With the log off, the clock has lost those stamps.
        self._unknown_upto = max(self._clock.last, stamp_at(started_ms))
        self._stale: deque[_StaleSlot] = deque()
        self._owner_counts: dict[int, int] = {}  # by slot of a `memory` bucket
        self.compared: set[NodeId] = set()  # peers whose copies repair has compared since a write could be missed (R5)
        self._timer = shared.timers.add(self._evict_stale)
        self.apply_rules(())
        self._follow_owner_counts()
        self._turn.on(turn_end.EVICTION, self.end_turn)

    def apply_topology(self, change: TopologyChange) -> None:
        if change.moved:
            self._unknown_upto = self._clock.last
            self.doubt()
            # If slots get fewer owners, these need the marks before the move ends.
            for link in self._peers.links.values():
                self._marks.tell(link)
        self._follow_owner_counts()

    def _follow_owner_counts(self) -> None:
        """Evicts the slots that have got fewer owners, in the buckets that have evicted anything. The owners that lack a stale
        copy may no longer be a majority there, so repair would keep that copy.
        """
        caches = [bucket for bucket in self._buckets if bucket.evicts]
        before = self._owner_counts
        slots = chain.from_iterable({bucket.slots for bucket in caches})
        topology = self._topology
        of_set = [len(each.owners) + each.gives_up for each in topology.sets]
        counts = self._owner_counts = {slot: of_set[topology.owner_set[slot]] for slot in slots}
        shrunk = [slot for slot, count in counts.items() if count < before.get(slot, 0)]
        for bucket, slot in product(caches, shrunk):
            if slot in bucket.slots and self._marks.upto(bucket.prefix) and topology.stores(self._peers.me, slot):
                self.evict_slot(bucket.prefix, slot, lambda: None)

    def doubt(self) -> None:
        """Makes repair compare the `memory` buckets with all peers again (R5). Call it when this node may have missed a write
        for which no hint exists, for example because its coordinator has died.
        """
        self.compared = set()

    def may_lack_upto(self, slot: int, row_key: bytes) -> int:
        """Returns an upper bound for the timestamps of all records that were evicted from this slot of the key's bucket."""
        # V7: the clock may have been set back.
        upto = max(self._stamps.get(slot, 0), min(self._unknown_upto, self._clock.last))
        # A donor may still evict a later write before a new owner has copied it.
        return min(upto, self._marks.upto(row_key)) if self._peers.me in self._topology.serving[slot] else upto

    def may_be_overwritten(self, slot: int, row_key: bytes, record: bytes) -> bool:
        """Returns whether this node may have evicted a later write of the key. That is never so for a linearizable key."""
        upto = self.may_lack_upto(slot, row_key)
        return bool(state_of(record)) and is_evictable(record) and versions.max_stamp(record) < upto

    def evict(self, slot: int, row_key: bytes, record: bytes) -> None:
        self._dots.retire(record)  # V2: an older copy may come back from another owner
        stamp = versions.max_stamp(record)
        self._stamps[slot] = max(self._stamps.get(slot, 0), stamp)
        self._marks.note_eviction(row_key, stamp)
        self.evicted += bool(record)
        self._journal.store(slot, row_key, record[:CHECKSUM_BYTES], b"")

    def evict_outdated(self, slot: int, row_key: bytes, record: bytes) -> None:
        """Evicts a record that lacks a write, and tells the other owners to evict it, too, since an update may have spread
        it.

        An owner that cannot be reached compares its keys when the link is back.
        """
        self.evict(slot, row_key, record)
        if record and self._topology.allows(Format.EVICTION_MARKS):
            frame = encode(EvictedCopy(slot, row_key, record[:CHECKSUM_BYTES]))
            for link in filter(None, map(self._peers.links.get, self._topology.serving[slot])):
                self._peers.post(link, frame)

    def evict_copy(self, _link: Link, message: EvictedCopy) -> None:
        """Evicts this node's record of a cached key if it is the one that another owner has found outdated."""
        row_key = message.row_key
        if self._store.failed or row_key[:BUCKET_BYTES] not in self._live or not is_memory_row(row_key):
            return
        record = self._store.find(message.slot, row_key)
        if not record or record[:CHECKSUM_BYTES] != message.checksum:
            return
        if not (is_linearizable(record) or row_key in self._shared.guarded):
            self.evict(message.slot, row_key, record)

    def has_evicted_missed_write(self, row_key: bytes) -> bool:
        """Returns whether this node may have evicted a write that another owner has missed. The key must have no record here.

        That is so if the key still has a hint, and its bucket has evicted anything.
        """
        return is_memory_row(row_key) and bool(self._hints_of(row_key) and self._marks.upto(row_key))

    def evict_slot(self, prefix: bytes, slot: int, then: Callable[[], None]) -> None:
        """Evicts a bucket's keys in a slot, except linearizable ones. `then` is called in the turn that logs the last
        eviction.
        """
        self._stale.append(_StaleSlot(prefix, slot, slot << POSITION_BITS, then))
        self._timer.wake()

    def limit_retired_dots(self) -> None:
        if len(self._dots.retired) > RETIRED_BYTES_MAX:  # by evictions, and by all other removals (V2)
            self._dots.renew(self._rng.randbytes(4))

    def _evict_stale(self) -> float:
        for _ in range(min(len(self._stale), STALE_SLOTS_MAX)):
            stale = self._stale.popleft()
            end = stale.slot + 1 << POSITION_BITS
            listed = partial(self._evict_page, stale)
            if not self._store.cached(stale.position, end, EVICTIONS_MAX // STALE_SLOTS_MAX, b"", listed):
                self._stale.append(stale)
                self._timer.wake()
        return SOON if self._stale else inf

    def _evict_page(self, stale: _StaleSlot, page: list[tuple[bytes, bytes]] | None, end: int) -> None:
        """Evicts the listed keys of a stale slot, and then queues the slot's next page, or reports that the slot is done."""
        if page is None or self._store.failed:
            return  # the sender of the hint asks again
        for at, row_key in [(at, row_key) for at, (row_key, _) in enumerate(page) if row_key.startswith(stale.prefix)]:
            record = self._store.find(stale.slot, row_key)
            if record is None:  # after a start, or a linearizable key. The cache need not hold two of them at once
                rest = partial(self._evict_page, stale, page[at:], end)
                self._loader.load(stale.slot, row_key, rest, lambda _error: None)
                return
            if record and not is_linearizable(record):
                self.evict(stale.slot, row_key, record)
        stale.position = end
        if end >> POSITION_BITS == stale.slot:
            self._stale.append(stale)
            self._timer.wake()
        else:
            self.doubt()  # a read may bring an old copy back from an owner that has not got its hint yet
            stale.then()

    def apply_rules(self, fresh: Collection[bytes]) -> None:
        """Tells the store the `memory` buckets and their limits. `fresh` has the prefixes of new or emptied buckets."""
        rules = self._buckets.memory_rules()
        if rules or self.has_buckets:
            self._store.set_memory_buckets(rules, fresh)
            self._marks.apply_rules(rules, fresh)
        self.has_buckets = bool(rules)
        if rules:
            self._turn.asked |= turn_end.EVICTION

    def end_turn(self) -> None:
        """Evicts a bounded number of records while a bucket is above its limit. It runs after the turn's writes are logged, so
        the log has each eviction after the write that it evicts.
        """
        store = self._store
        keys = store.memory_keys
        allowed = 0 if store.failed else EVICTIONS_MAX + max(0, keys - self._keys)
        while allowed and (victim := store.victim()):
            allowed -= 1
            keys -= 1
            if self._topology.stores(self._peers.me, victim[0]) and victim[1] not in self._shared.guarded:
                self.evict(*victim)
                if self._shared.has_key_events:
                    self._shared.note_vanished(*victim[1:])
            else:  # It may be a late write to a key that is or becomes linearizable, whose old value cannot be evicted (V10).
                store.spill(*victim[:2])
        self._keys = keys
        if self.has_buckets:
            self._turn.next |= turn_end.EVICTION
        if not (allowed or store.failed):
            self._timer.wake()  # for another turn
