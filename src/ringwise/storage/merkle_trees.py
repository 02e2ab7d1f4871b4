"""Keeps the Merkle tree of a store true to its records (R5).

    put ─▶ journal: slot, row key, digest before, record       four appends for a write, four extends for a frame of writes
    fold ─▶ tree.apply(digest before, digest now)              in every tick, before a flush, and before a comparison
    digests ─▶ rows of a range ─▶ their digests, from memory or a worker ─▶ the leaves of this range are set from the data

To fold a change takes a microsecond while the record is still in the processor's cache, and later two or three. So a tick
folds the changes since the last one. That is as much work as the write itself, so the rate is limited. Further changes wait:
their row keys are *dirty*, each once, however often it is written. If more than DIRTY_MAX rows are dirty, the trees are
dropped, and built again when fewer writes come. Repair waits, requests do not.

Invariants
* The journal has every change of a record. So the changes of one row follow upon one another. A dirty row is folded once,
  from the digest that the tree has to the present one, and its later changes in the journal are skipped.
* A dirty row is in the memtable. For this, a flush begins only when no row is dirty; apart from that, only void rows leave the
  memtable.
* A listing is exact, though it takes many turns. For a row that is dirty at its end, the tree has the digest from before.
  Rows that were folded meanwhile are looked up again. If a flush has ended meanwhile, the worker may have read an older
  record, and the listing begins again.
* When an incarnation ends, its rows leave the tree: the trees are emptied if they have no other rows, and else built again.
  So FLUSHDB costs nothing if one bucket is in use.
* Rows of `memory` buckets are in listings, so that they move with their slots, but in no tree (S7).
* A rebuild goes in the order of positions. The tree of the slot under way has the rows before `_built_upto`, and no others.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple, TypeAlias

from xxhash import xxh3_64_intdigest

from ringwise.core.cluster.ring import ALL_SLOTS, POSITIONS_END, slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES, KEY_AT, POSITION_BITS, is_memory_row, key_of, position_of, storage_key
from ringwise.core.data.record import CHECKSUM_BYTES
from ringwise.core.replica.merkle_tree import HASH_SHIFT, LEAF_BITS, LEAF_SHIFT, MerkleTree, leaf_of, term
from ringwise.core.replica.store_interface import DigestsCallback, NamesCallback
from ringwise.storage.engine import Engine, Worker, read_each

DIRTY_MAX = 32_768  # some MiB, and 60 ms of work, in slices, before a flush
FOLD_RUN = 256  # half a millisecond
FOLD_AT_ONCE = 1_024  # in a tick: a millisecond
FOLD_KEYS_PER_S = 50_000  # 5% of a core
CALM_MS = 2_000.0  # with fewer writes than that, before the trees are built again
LISTINGS_MAX = 100  # that wait; each takes some milliseconds
REBUILD_KEYS = 512  # in a step of the rebuild: a millisecond of the event loop
REBUILD_PAUSE_MS = 10.0  # between two steps: 50,000 keys a second, a tenth of a core
REBUILD_AGAIN_MS = 60_000.0  # for slots that could not be read
UNREADABLE = bytes(CHECKSUM_BYTES)  # the digest of a record that cannot be read: no other replica has it
TRIES_MAX = 8  # flushes are seconds apart

ListRows: TypeAlias = Callable[[Collection[bytes], int, int, int, bytes, NamesCallback], bool]
Tables: TypeAlias = list[dict[bytes, bytes]]


class Entry(NamedTuple):
    slot: int
    rkey: bytes
    digest: bytes
    digest_in_tree: bytes  # differs while the row is dirty


@dataclass(slots=True)
class _Listing:
    """The rows of a range of positions, with their digests. `then` gets None if they cannot be listed."""

    start: int
    end: int
    limit: int
    wanted: bytes  # a byte for each slot; empty: all
    then: Callable[[list[Entry] | None, int], None]
    tries: int = 0
    generation: int = 0  # of the live buckets, when it began
    flushes: int = 0  # that had ended then
    upto: int = 0
    rows: list[tuple[int, bytes]] = field(default_factory=list)  # (slot, row key)
    digests: dict[bytes, bytes] = field(default_factory=dict)  # of records that were not in the memtable


class MerkleTrees:
    """The Merkle tree of one store, over the rows of all live buckets."""

    def __init__(
        self,
        engine: Engine,
        worker: Worker,
        layers: Callable[[], list[Tables]],
        list_rows: ListRows,
        flushes: Callable[[], int],
        clock_ms: Callable[[], float],
    ) -> None:
        self.tree = MerkleTree()
        # The journal, to which the store appends. Records stay until the next tick and not longer, because the next writes are
        # faster in memory that was just freed.
        self.written_slots: list[int] = []
        self.written_rkeys: list[bytes] = []
        self.written_bases: list[bytes] = []  # the digests before
        self.written_records: list[bytes] = []
        self._dirty: dict[bytes, bytes] = {}  # row key -> the digest in the tree
        self.mended = 0  # leaves that a listing found wrong; more than 0 means that changes of records were missed
        self._engine = engine
        self._worker = worker
        self._layers = layers  # the tables of memory, newest first
        self._list_rows = list_rows
        self._flushes = flushes
        self._clock_ms = clock_ms
        self._folded_ms = clock_ms()
        self._live: frozenset[bytes] = frozenset()
        self._used: set[bytes] = set()  # incarnations that may have rows in the tree
        self._generation = 0  # counts the changes of `_live`; work from before is void
        self._waiting: deque[_Listing] = deque()
        self._listing: _Listing | None = None
        self._folded: set[bytes] = set()  # row keys, since the listing began
        self._dropped = False  # the trees, until a rebuild begins
        self._rebuilding = False
        self._built_upto = 0  # position
        self._has_doubts = False  # about a slot that the rebuild may have passed
        self._due_ms = 0.0  # the next step of the rebuild

    def set_live_buckets(self, live: frozenset[bytes], fresh: Collection[bytes]) -> None:
        """Only the rows of these incarnations count. The `fresh` ones have none yet."""
        ended, self._live = self._live - live, live
        if self._rebuilding and self._built_upto < POSITIONS_END:
            self.tree.forget(self._built_upto >> POSITION_BITS)  # it has a part of the rows
        self._generation += 1
        self._rebuilding = False
        if not self._dropped:
            self._due_ms = 0.0
        if live.issubset(fresh):
            self._clear_journal()
            self._dirty.clear()
            self._dropped = False
            self.tree.clear()
            self._used.clear()
        elif self._used & ended:
            ready = bytes(self.tree.ready) if self._used <= ended else bytes(ALL_SLOTS)
            self.tree.clear()
            self.tree.ready[:] = ready
            self._used.clear()

    def doubt(self, slot: int) -> None:
        """An unknown record of the slot was replaced, so its tree has to be built again."""
        self.tree.forget(slot)
        self._has_doubts = True
        if self._rebuilding and self._built_upto >> POSITION_BITS == slot:
            self._built_upto = slot << POSITION_BITS

    # -- folding

    @property
    def unfolded(self) -> int:
        """The number of changes that the tree lacks, at most."""
        return len(self._dirty) + len(self.written_rkeys)

    def _mark_dirty(self, end: int | None = None) -> dict[bytes, bytes]:
        """Move the journal, up to entry `end`, to the dirty rows, and return these. The first digest of a row is in the tree."""
        for rkey, base in zip(self.written_rkeys[:end], self.written_bases[:end], strict=True):
            self._dirty.setdefault(rkey, base)
        self._clear_journal(end)
        return self._dirty

    def _clear_journal(self, end: int | None = None) -> None:
        for column in (self.written_slots, self.written_rkeys, self.written_bases, self.written_records):
            del column[:end]

    def keep_up(self) -> None:
        """Fold changes at the limited rate. Called in every tick."""
        now_ms = self._clock_ms()
        allowed = int((now_ms - self._folded_ms) * FOLD_KEYS_PER_S / 1000)
        if not allowed:
            return
        self._folded_ms = now_ms
        if self._dropped:
            if len(self.written_rkeys) > allowed:
                self._due_ms = now_ms + CALM_MS
            self._clear_journal()
            return
        self.fold(min(allowed, FOLD_AT_ONCE))
        if len(self._dirty) > DIRTY_MAX:
            self._dropped, self._rebuilding = True, False
            self._dirty = {}
            self.tree.forget_all()
            self._used.clear()
            self._due_ms = now_ms + CALM_MS

    def fold(self, limit: int) -> bool:
        """Fold up to `limit` changes into the tree, the latest first. Returns whether the tree now has all of them."""
        written = len(self.written_rkeys)
        if written > limit:
            self._mark_dirty(written - limit)
            written = limit
        if written:
            self._apply(self.written_slots, self.written_rkeys, self.written_bases, self.written_records)
            self._clear_journal()
        dirty, memtable = self._dirty, self._layers()[0]
        slots: list[int] = []
        rkeys: list[bytes] = []
        bases: list[bytes] = []
        for _ in range(min(limit - written, len(dirty))):
            rkey, base = dirty.popitem()
            if rkey[:BUCKET_BYTES] in self._live:
                slots.append(slot_of_row(rkey))
                rkeys.append(rkey)
                bases.append(base)
        if rkeys:
            self._apply(slots, rkeys, bases, [memtable[slot][rkey] for slot, rkey in zip(slots, rkeys, strict=True)])
        return not dirty

    def _apply(
        self, slots: Sequence[int], rkeys: Sequence[bytes], bases: Sequence[bytes], records: Sequence[bytes]
    ) -> None:
        """Fold the changes of rows that are not dirty. HOT: `MerkleTree.apply` and `key_of`, written out."""
        tree, dirty, live = self.tree, self._dirty, self._live
        ready, leaves, roots, hashed = tree.ready, tree.leaves, tree.roots, xxh3_64_intdigest
        last_prefix = b""
        listing = self._listing is not None
        slot_in_work = self._built_upto >> POSITION_BITS if self._rebuilding else ALL_SLOTS
        for slot, rkey, base, record in zip(slots, rkeys, bases, records, strict=True):
            prefix = rkey[:BUCKET_BYTES]
            if prefix != last_prefix:
                if prefix not in live or is_memory_row(prefix):
                    continue
                last_prefix = prefix
                self._used.add(prefix)
            if dirty and rkey in dirty:
                continue
            key = rkey[KEY_AT : KEY_AT + (rkey[BUCKET_BYTES] << 8 | rkey[BUCKET_BYTES + 1])]
            if listing:
                self._folded.add(rkey)
            if ready[slot] or (slot == slot_in_work and position_of(slot, key) < self._built_upto):
                terms = hashed(rkey + record[:CHECKSUM_BYTES]) if record else 0
                if base:
                    terms ^= hashed(rkey + base)
                leaves[slot << LEAF_BITS | hashed(key) >> HASH_SHIFT] ^= terms
                roots[slot] ^= terms

    # -- listings

    def digests(self, start: int, end: int, limit: int, wanted: bytes, then: DigestsCallback) -> bool:
        """List (row key, digest) of a range of positions, and correct the leaves in it if all its slots are wanted. False if too
        many listings wait."""
        if len(self._waiting) >= LISTINGS_MAX:
            return False
        self._list(start, end, limit, wanted, partial(self._answer, start, not wanted, then))
        return True

    def _list(
        self, start: int, end: int, limit: int, wanted: bytes, then: Callable[[list[Entry] | None, int], None]
    ) -> None:
        self._waiting.append(_Listing(start, end, limit, wanted, then))
        self._next_listing()

    def _next_listing(self) -> None:
        while self._listing is None and self._waiting:
            self._listing = self._waiting.popleft()
            self._begin_listing(self._listing)

    def _begin_listing(self, listing: _Listing) -> None:
        self._folded.clear()
        listing.tries += 1
        listing.generation, listing.flushes = self._generation, self._flushes()
        listed = partial(self._read_digests, listing)
        if listing.tries > TRIES_MAX or not self._list_rows(
            self._live, listing.start, listing.end, listing.limit, listing.wanted, listed
        ):
            self._end_listing(listing, None)

    def _read_digests(self, listing: _Listing, names: list[tuple[int, bytes]] | None, upto: int) -> None:
        if names is None or listing.generation != self._generation:
            self._end_listing(listing, None)
            return
        listing.upto = upto
        listing.rows = [(position >> POSITION_BITS, rkey) for position, rkey in names]
        listing.digests = {}
        memtable, *frozen = self._layers()
        cold: list[tuple[int, bytes]] = []
        for slot, rkey in listing.rows:
            if rkey in memtable[slot]:
                continue
            record = next((layer[slot][rkey] for layer in frozen if rkey in layer[slot]), None)
            if record is None:
                cold.append((slot, rkey))
            else:  # it may leave memory before the listing ends, after a flush that is counted already
                listing.digests[rkey] = record[:CHECKSUM_BYTES]
        done = partial(self._complete_listing, listing, [rkey for _, rkey in cold])
        if cold:
            self._worker.submit(partial(_read, self._engine, [storage_key(*row) for row in cold]), done)
        else:
            done([])

    def _complete_listing(self, listing: _Listing, cold: list[bytes], digests: list[bytes] | BaseException) -> None:
        if isinstance(digests, BaseException):
            raise digests  # a bug: `_read` raises nothing
        if listing.generation != self._generation:
            self._end_listing(listing, None)
            return
        if listing.flushes != self._flushes():
            self._begin_listing(listing)
            return
        listing.digests.update(zip(cold, digests, strict=True))
        rows, wanted = listing.rows, listing.wanted
        for rkey in self._folded.difference(rkey for _, rkey in rows):
            slot = slot_of_row(rkey)
            if listing.start <= position_of(slot, key_of(rkey)) < listing.upto and (not wanted or wanted[slot]):
                rows.append((slot, rkey))
        layers, dirty = self._layers(), self._mark_dirty()
        entries: list[Entry] = []
        for slot, rkey in rows:
            record = next((layer[slot][rkey] for layer in layers if rkey in layer[slot]), None)
            digest = listing.digests[rkey] if record is None else record[:CHECKSUM_BYTES]
            entries.append(Entry(slot, rkey, digest, dirty.get(rkey, digest)))
        self._end_listing(listing, entries)

    def _end_listing(self, listing: _Listing, entries: list[Entry] | None) -> None:
        self._listing = None
        listing.then(entries, listing.start if entries is None else listing.upto)
        self._next_listing()

    def _answer(self, start: int, has_all: bool, then: DigestsCallback, entries: list[Entry] | None, upto: int) -> None:
        if entries is None:
            then(None, start)
            return
        first, end = -(-start >> LEAF_SHIFT), upto >> LEAF_SHIFT
        # Otherwise nearly all leaves are empty, and the listing has another purpose.
        if has_all and end - first <= 4 * max(1, len(entries)) + 64:
            self._correct_leaves(range(first, end), entries)
        then([(rkey, digest) for _, rkey, digest, _ in entries if digest], upto)

    def _correct_leaves(self, numbers: range, entries: list[Entry]) -> None:
        """`entries` has all rows of these leaves."""
        leaves = dict.fromkeys(numbers, 0)
        for slot, rkey, _, digest_in_tree in entries:
            leaf = leaf_of(slot, key_of(rkey))
            if leaf in leaves and not is_memory_row(rkey):
                leaves[leaf] ^= term(rkey, digest_in_tree)
        self._used.update(entry.rkey[:BUCKET_BYTES] for entry in entries if not is_memory_row(entry.rkey))
        for leaf, value in leaves.items():
            if self.tree.ready[leaf >> LEAF_BITS]:
                self.mended += self.tree.set_leaf(leaf, value)

    # -- the rebuild

    def rebuild(self) -> None:
        """Build the next part of the slots that are not ready, at a limited rate. Called in every tick."""
        if self._listing is not None or not self._live:
            return
        now_ms = self._clock_ms()
        if now_ms < self._due_ms:
            return
        ready = self.tree.ready
        if not self._rebuilding:
            if 0 not in ready:
                return
            self._rebuilding, self._built_upto = True, 0
            self._dropped = self._has_doubts = False
        self._due_ms = now_ms + REBUILD_PAUSE_MS
        slot = ready.find(0, self._built_upto >> POSITION_BITS)
        if slot < 0:
            self._rebuilding = False
            unreadable = 0 in ready and not self._has_doubts
            self._due_ms = now_ms + REBUILD_AGAIN_MS if unreadable else 0.0
            return
        self._built_upto = start = max(self._built_upto, slot << POSITION_BITS)
        end = ready.find(1, slot)
        listed = partial(self._add_entries, self._generation, start)
        self._list(start, POSITIONS_END if end < 0 else end << POSITION_BITS, REBUILD_KEYS, b"", listed)

    def _add_entries(self, generation: int, start: int, entries: list[Entry] | None, upto: int) -> None:
        if generation != self._generation or not self._rebuilding or start != self._built_upto:
            return
        slot, tree = start >> POSITION_BITS, self.tree
        if entries is None:
            tree.forget(slot)
            self._built_upto = (slot + 1) << POSITION_BITS
            return
        for row_slot, rkey, _, digest_in_tree in entries:
            if not is_memory_row(rkey):
                tree.add(leaf_of(row_slot, key_of(rkey)), term(rkey, digest_in_tree))
                self._used.add(rkey[:BUCKET_BYTES])
        end = upto >> POSITION_BITS
        tree.ready[slot:end] = b"\x01" * (end - slot)
        self._built_upto = upto


def _read(engine: Engine, keys: Sequence[bytes]) -> list[bytes]:
    """The digests of records on disk."""
    return [UNREADABLE if record is None else record[:CHECKSUM_BYTES] for record in read_each(engine, keys)]
