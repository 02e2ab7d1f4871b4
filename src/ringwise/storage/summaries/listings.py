"""Lists the rows of a range of positions with their digests, for repair (R5) and for the scrub (S9).

    row keys, by a walk ─▶ their records, from memory or a worker ─▶ entries

A listing is exact, though it takes many turns: at its end, its rows are those of the summaries. Rows that were written meanwhile
are looked up again. If a flush has ended meanwhile, the worker may have read an older record, and the listing begins again.

The hashes of a leaf's parts need not be exact, and take no such turn: a walk computes them (walks/part_hashes.py).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES, POSITION_BITS, is_memory_row, key_of, position_of, storage_key
from ringwise.core.data.merging.lifetime import NEVER, lifetime, quick_lifetime
from ringwise.core.data.record import CHECKSUM_BYTES, UNDECODABLE, is_intact
from ringwise.core.local import counts
from ringwise.core.local.interface import UNREADABLE, DigestsCallback, HashesCallback
from ringwise.core.repair.bucket_tree import LEAF_BITS, LEAVES
from ringwise.core.repair.merkle_tree import LEAF_SHIFT, leaf_of, term
from ringwise.storage.bulk.ingested import IngestedLayers
from ringwise.storage.engine import Engine, Worker, read_each
from ringwise.storage.summaries.bucket import SlotSummary
from ringwise.storage.summaries.summaries import Summaries, Tables
from ringwise.storage.walks.part_hashes import PartHashes
from ringwise.storage.walks.walk import Walk, Walks

LISTINGS_MAX = 100  # that wait; each takes some milliseconds
TRIES_MAX = 8  # flushes are seconds apart


class Entry(NamedTuple):
    """One row of a listing. The last three fields are reliable only if the listing was asked to compute them (`counted`)."""

    slot: int
    row_key: bytes
    digest: bytes
    counts: int = 0
    due_ms: int = NEVER
    is_damaged: bool = False


@dataclass(slots=True)
class Listing:
    """A request to list the rows with start <= position < end, and its progress.

    `then` gets the entries, or None if they cannot be listed, and the position below which they are complete.
    """

    start: int
    end: int
    limit: int
    wanted: bytes  # a byte for each slot; empty: all
    then: Callable[[list[Entry] | None, int], None]
    counted: bool = False
    is_unreadable: bool = False  # It tells why `then` got None: a failed read, or else a busy store.
    tries: int = 0
    live: frozenset[bytes] = frozenset()  # the live buckets when the listing began
    flushes: int = 0  # how many flushes had ended then
    upto: int = 0
    rows: list[tuple[int, bytes]] = field(default_factory=list)  # (slot, row key)
    older: dict[bytes, Entry] = field(default_factory=dict)  # of records that were not in the memtable


class Listings:
    """The listings of one store, which run one at a time."""

    def __init__(
        self,
        summaries: Summaries,
        engine: Engine,
        worker: Worker,
        layers: Callable[[], list[Tables]],
        walks: Walks,
        flushes: Callable[[], int],
        ingested: IngestedLayers,
    ) -> None:
        self._ingested = ingested
        self._summaries = summaries
        self._engine = engine
        self._worker = worker
        self._layers = layers  # the tables of memory, newest first
        self._walks = walks
        self._flushes = flushes
        self._waiting: deque[Listing] = deque()
        self.is_busy = False

    def digests(self, start: int, end: int, limit: int, wanted: bytes, then: DigestsCallback) -> bool:
        """Queues a listing of (row key, checksum) pairs for `Store.digests`, or returns False if too many listings wait.

        A listing of all slots may also correct wrong Merkle leaves.
        """
        if len(self._waiting) >= LISTINGS_MAX:
            return False
        self.add(Listing(start, end, limit, wanted, partial(self._answer, start, not wanted, then)))
        return True

    def part_hashes(self, start: int, end: int, part_bits: int, limit: int, then: HashesCallback) -> bool:
        live = {prefix for prefix in self._summaries.live if not is_memory_row(prefix)}
        page = PartHashes(start, end, part_bits)
        return self._walks.add(Walk(live, start, end, limit, b"", partial(page.answer, then), page=page))

    def records_in(self, slot: int) -> int:
        """Returns the number of records in a slot, from the summaries' counts. Only the buckets in the Merkle tree count."""
        buckets = map(self._summaries.buckets.__getitem__, self._summaries.tree.buckets)
        return counts.unpack(sum(each.counts[slot] for each in buckets if slot in each.entries)).records

    def add(self, listing: Listing) -> None:
        self._waiting.append(listing)
        self._next()

    def _next(self) -> None:
        while not self.is_busy and self._waiting:
            self.is_busy = True
            self._begin(self._waiting.popleft())

    def _begin(self, listing: Listing) -> None:
        self._summaries.folded = set()
        listing.tries += 1
        listing.live = self._summaries.live
        listing.flushes = self._flushes()
        listed = partial(self._read_records, listing)
        walk = Walk(listing.live, listing.start, listing.end, listing.limit, listing.wanted, listed)
        if listing.tries > TRIES_MAX or not self._walks.add(walk):
            self._end(listing, None)

    def _read_records(self, listing: Listing, names: list[tuple[int, bytes]] | None, upto: int) -> None:
        if names is None:
            listing.is_unreadable = True
            self._end(listing, None)
            return
        listing.upto = upto
        listing.rows = [(position >> POSITION_BITS, row_key) for position, row_key in names]
        listing.older = {}
        memtable, *frozen = self._layers()
        cold: list[tuple[int, bytes]] = []
        for slot, row_key in listing.rows:
            if row_key in memtable[slot]:
                continue
            record = next((layer[slot][row_key] for layer in frozen if row_key in layer[slot]), None)
            if record is None:
                cold.append((slot, row_key))
            elif self._waits_for_pages(listing, record):
                return
            else:  # it may leave memory before the listing ends, after a flush that is counted already
                listing.older[row_key] = _entry(slot, row_key, record, listing.counted)
        if cold:
            self._worker.submit(partial(_read, self._engine, cold, listing.counted), partial(self._complete, listing))
        else:
            self._complete(listing, [])

    def _complete(self, listing: Listing, read: list[Entry] | BaseException) -> None:
        if isinstance(read, BaseException):
            raise read  # a bug: `_read` raises nothing
        summaries = self._summaries
        has_new_rows = self._ingested.has_rows(listing.start, listing.upto, listing.wanted)
        if has_new_rows or (listing.live, listing.flushes) != (summaries.live, self._flushes()):
            self._begin(listing)
            return
        listing.older.update((entry.row_key, entry) for entry in read)
        rows = listing.rows
        wanted = listing.wanted
        summaries.fold()
        for row_key in sorted((summaries.folded or set()).difference(row_key for _, row_key in rows)):
            slot = slot_of_row(row_key)
            is_wanted = row_key[:BUCKET_BYTES] in listing.live and (not wanted or wanted[slot])
            if is_wanted and listing.start <= position_of(slot, key_of(row_key)) < listing.upto:
                rows.append((slot, row_key))
        if listing.counted:
            summaries.settle_rows([row_key for _, row_key in rows])
        layers = self._layers()
        entries: list[Entry] = []
        for slot, row_key in rows:
            record = next((layer[slot][row_key] for layer in layers if row_key in layer[slot]), None)
            if record is not None and self._waits_for_pages(listing, record):
                return
            entries.append(listing.older[row_key] if record is None else _entry(slot, row_key, record, listing.counted))
        self._end(listing, [entry for entry in entries if entry.digest])

    def _waits_for_pages(self, listing: Listing, record: bytes) -> bool:
        """Returns whether a listing that computes counts has to wait for the disk, to learn when a large collection expires.

        If so, a worker reads the collection's pages, and the listing then begins again (S10).
        """
        if not listing.counted or type(record) is bytes or quick_lifetime(record) is not None:
            return False
        self._worker.submit(partial(lifetime, record), partial(self._begin_again, listing))
        return True

    def _begin_again(self, listing: Listing, found: object) -> None:
        if isinstance(found, BaseException):
            raise found  # a bug: `lifetime` raises nothing
        self._begin(listing)

    def _end(self, listing: Listing, entries: list[Entry] | None) -> None:
        self.is_busy = False
        self._summaries.folded = None
        listing.then(entries, listing.start if entries is None else listing.upto)
        del listing.then  # It may refer to the listing, and that cycle would keep all the rows.
        self._next()

    def _answer(self, start: int, has_all: bool, then: DigestsCallback, entries: list[Entry] | None, upto: int) -> None:
        if entries is None:
            then(None, start)
            return
        first, end = -(-start >> LEAF_SHIFT), upto >> LEAF_SHIFT
        # Otherwise nearly all leaves are empty, and the listing has another purpose.
        if has_all and 0 < end - first <= 4 * max(1, len(entries)) + 64:
            self._correct_leaves(range(first, end), entries)
        then([(entry.row_key, entry.digest) for entry in entries], upto)

    def _correct_leaves(self, numbers: range, entries: list[Entry]) -> None:
        """Corrects the Merkle leaves with these numbers where they differ from `entries`, which must have all their rows."""
        summaries = self._summaries
        tree = self._summaries.tree
        wrong: dict[tuple[bytes, int], int] = {}  # by bucket and leaf: the difference between the rows and the tree
        for slot, row_key, digest, *_ in entries:
            name = row_key[:BUCKET_BYTES], leaf_of(slot, key_of(row_key))
            wrong[name] = wrong.get(name, 0) ^ term(row_key, digest)
        for slot in range(numbers.start >> LEAF_BITS, -(-numbers.stop >> LEAF_BITS)):
            for prefix, bucket in tree.buckets.items():
                for leaf, hashed in bucket.leaves_of(slot).items() if slot in bucket.entries else ():
                    name = prefix, slot << LEAF_BITS | leaf
                    wrong[name] = wrong.get(name, 0) ^ hashed
        for (prefix, leaf), terms in wrong.items():
            if terms and leaf in numbers and tree.ready[leaf >> LEAF_BITS] and not is_memory_row(prefix):
                summaries.add(leaf >> LEAF_BITS, prefix, SlotSummary(terms << 64 * (leaf % LEAVES), terms))
                summaries.mended += 1


def _entry(slot: int, row_key: bytes, record: bytes, counted: bool) -> Entry:
    if not counted:
        return Entry(slot, row_key, record[:CHECKSUM_BYTES])
    life = lifetime(record)
    return Entry(slot, row_key, record[:CHECKSUM_BYTES], counts.pack(row_key, record, life), life.look_ms)


def _read(engine: Engine, rows: Sequence[tuple[int, bytes]], counted: bool) -> list[Entry]:
    """Reads these rows from the engine, and returns their entries. A damaged record counts as one key, as most records do."""
    entries = []
    for (slot, row_key), record in zip(rows, read_each(engine, [storage_key(*row) for row in rows]), strict=True):
        entry = Entry(
            slot, row_key, UNREADABLE if record is None else record[:CHECKSUM_BYTES], counts.PLAIN_KEY, NEVER, True
        )
        if record is not None and (not counted or is_intact(record)):
            with suppress(*UNDECODABLE):
                entry = _entry(slot, row_key, record, counted)
        entries.append(entry)
    return entries
