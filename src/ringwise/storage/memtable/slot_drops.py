"""Drops whole slots from the store without reading their rows (T4). core/rebalancing/slot_proofs.py says when that is allowed.

    WEIGHING    takes as many of the slots as one drop may have                    in slices
    WAITING     a flush empties the memtable of their rows, if it has some
    the drop    the next flush begins: the node approves, and the rows are hidden  one step of the event loop
    FLUSHING    that flush stores which rows are hidden (dropped_rows.py)
    PURGING     they leave the cache, the summaries and the engine (purge.py)      in slices, and in the worker
    afterwards  the engine rewrites its files, if that pays (reclaim.py)

To its readers and writers, the store has lost all rows of the slots in that one step. Later writes of the slots go into the
memtable as usual. Hints and the rows of `memory` buckets stay, because no Merkle root tells of them.

Invariants
* At the drop, the memtable has no row of the slots. So the log above the offset of that flush has none from before the drop,
  and a replay brings none back.
* The engine loses no row before that flush has ended. A crash until then undoes the whole drop. After a later one, the rows
  are still hidden, and the start goes on with the purge. So nobody sees a head whose pages are gone.
* While rows are hidden, no flush begins that has a new row among them. So the purge removes only rows from before the drop.
  A checkpoint waits, too, so no snapshot has a part of a slot.
* The summaries of the slots are unknown from the drop until they are emptied. If a write or a crash comes in between, the scrub
  makes them anew (S9). The expiry index may keep stale entries, and the free list absent pages. Neither does any harm.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import compress

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.keys import BUCKET_BYTES, HINTS, is_btree_row, is_memory_row
from ringwise.core.local.counts import SIZE_AT
from ringwise.core.local.interface import DropApproval
from ringwise.storage.engine import Engine, Worker
from ringwise.storage.memtable.cache import RecordCache
from ringwise.storage.memtable.dropped_rows import DroppedRows
from ringwise.storage.memtable.purge import RUN_ROWS, Purge, Ranges, Tables, VoidRows, rewrite_pays, void_test, without
from ringwise.storage.summaries.bucket import SlotSummary
from ringwise.storage.summaries.summaries import Summaries

SLOTS_MAX = 4096  # The step of the drop takes about a microsecond for each.
BTREE_BYTES_MAX = 256 * 1024 * 1024  # The B-tree deletes row by row, and a flush may have to wait for that.
QUIET_MS = 1_000.0  # Another drop may follow, and one rewrite of the files serves both.


@dataclass(slots=True)
class _Request:
    approve: DropApproval
    sizes: dict[int, int] = field(default_factory=dict)  # It has the bytes of each slot that was weighed.
    is_weighed: bool = False
    has_waited: bool = False  # The drop has already waited for one flush of its slots' rows.


class SlotDrops:
    """The drops of one store, of which one runs at a time."""

    def __init__(
        self,
        dropped: DroppedRows,
        summaries: Summaries,
        cache: RecordCache,
        engine: Engine,
        worker: Worker,
        memtable: Callable[[], Tables],
        restart_reads: Callable[[], None],
        on_failed: Callable[[BaseException], None],
        clock_ms: Callable[[], float],
    ) -> None:
        """Resumes the purge of a drop that a stop or a crash has interrupted."""
        self._dropped = dropped
        self._summaries = summaries
        self._cache = cache
        self._engine = engine
        self._worker = worker
        self._memtable = memtable
        self._restart_reads = restart_reads
        self._on_failed = on_failed
        self._clock_ms = clock_ms
        self._request: _Request | None = None
        self._steps: Iterator[None] = iter(())
        self._purge: Purge | None = None
        self.is_emptying = False  # The summaries of dropped slots are about to be emptied, so the scrub waits.
        self._ended_ms = clock_ms()
        self._reclaiming_bytes = 0  # The present rewrite of the files gives these back.
        if dropped.slots:
            self._begin_purge(self._forget_notes())

    @property
    def is_active(self) -> bool:
        return self._request is not None or self._purge is not None

    @property
    def needs_flush(self) -> bool:
        return self._request is not None and self._request.is_weighed

    def request(self, slots: Sequence[int], approve: DropApproval) -> None:
        """Begins to drop the first SLOTS_MAX of these slots, or fewer if they are large.

        Just before the drop, `approve` gets the slots that can be dropped, and returns those that are to be dropped.
        """
        assert not self.is_active
        self._request = _Request(approve)
        self._steps = self._weigh(self._request, slots[:SLOTS_MAX])

    def step(self) -> bool:
        """Does a little work, while no flush runs. Returns whether it has to be called again before the next flush begins."""
        for _ in self._steps:
            return True
        if (purge := self._purge) is None:
            return False
        if purge.step():
            return True
        purge.submit()
        if purge.ended:
            self._purge = None
            self._ended_ms = self._clock_ms()
            self._dropped.hide(b"", ())
            self._restart_reads()
        return False

    def holds_flush(self, is_checkpoint: bool, staged: Collection[int]) -> bool:
        """Returns whether the next flush has to wait until the hidden rows are purged.

        `staged` has the slots for which that flush writes rows that are not in the memtable.
        """
        slots = self._dropped.slots
        if not slots:
            return False
        if is_checkpoint or any(slots[slot] for slot in staged):
            return True
        return bool(self._slots_with_rows(compress(range(ALL_SLOTS), slots), self._dropped.ranges))

    def begin_flush(self, is_checkpoint: bool, staged: Collection[int]) -> None:
        """Carries out the requested drop as a flush begins, unless that flush is a checkpoint. The summaries must be up to
        date.

        If the memtable has rows of the requested slots, the drop waits for one more flush, and then leaves out the slots that
        still have some. It also leaves out the `staged` slots, which have unfinished writes outside the memtable.
        """
        request = self._request
        if request is None or not request.is_weighed or is_checkpoint:
            return
        ranges = self._hashed_ranges()
        written = self._slots_with_rows(iter(request.sizes), ranges)
        if written and not request.has_waited:
            request.has_waited = True
            return
        self._request = None
        slots = request.approve([slot for slot in request.sizes if slot not in written and slot not in staged])
        if slots:
            self._hide(slots, ranges)
            size_bytes = sum(map(request.sizes.__getitem__, slots))
            self._dropped.unreclaimed_bytes += size_bytes
            self._summaries.shrunk_bytes += size_bytes
            self.is_emptying = True
            self._begin_purge(self._empty_summaries(slots))

    # -- space

    @property
    def wants_space(self) -> bool:
        """Returns whether the engine should rewrite its files now, to free the space of dropped slots."""
        size_bytes = self._dropped.unreclaimed_bytes - self._reclaiming_bytes
        if not size_bytes or self.is_active or self._clock_ms() < self._ended_ms + QUIET_MS:
            return False
        return rewrite_pays(self._engine, size_bytes)

    def begin_reclaiming(self) -> None:
        self._reclaiming_bytes = 0 if self._purge is not None else self._dropped.unreclaimed_bytes

    def end_reclaiming(self, has_succeeded: bool) -> bool:
        """Notes that the engine's rewrite of its files has ended, and returns whether it has freed space of dropped slots.

        If so, the caller has to flush, which stores how much of their space is still to be freed.
        """
        size_bytes = self._reclaiming_bytes * has_succeeded
        self._reclaiming_bytes = 0
        self._dropped.unreclaimed_bytes -= size_bytes
        return size_bytes > 0

    # -- private

    def _weigh(self, request: _Request, slots: Sequence[int]) -> Iterator[None]:
        """Notes the size of one slot after another in `request.sizes`, and yields after each.

        It stops early once these slots together have BTREE_BYTES_MAX in buckets of the engine `btree`.
        """
        btree_bytes = 0
        for slot in slots:
            request.sizes[slot] = 0
            for prefix, bucket in self._summaries.buckets.items():
                if (entry := bucket.entries.get(slot)) is not None and not is_memory_row(prefix):
                    size_bytes = max(0, bucket.packed_counts[entry] >> SIZE_AT)
                    request.sizes[slot] += size_bytes
                    btree_bytes += size_bytes * is_btree_row(prefix)
            if btree_bytes >= BTREE_BYTES_MAX:
                break
            yield
        request.is_weighed = True

    def _hashed_ranges(self) -> Ranges:
        """Returns the ranges of all bucket prefixes but those of hints, of `memory` buckets and of buckets that the node does not
        know yet. The ranges are wide, so that a slot needs few range tombstones.
        """
        summaries = self._summaries
        future = [
            prefix for prefix, each in summaries.buckets.items() if not (each.is_void or prefix in summaries.live)
        ]
        return without([(bytes(BUCKET_BYTES), HINTS.prefix)], [*future, *filter(is_memory_row, summaries.live)])

    def _slots_with_rows(self, slots: Iterator[int], ranges: Ranges) -> set[int]:
        """Returns those of the slots in which the memtable has a row whose bucket prefix is in `ranges`."""
        tables = self._memtable()
        is_in_ranges = void_test(ranges)
        return {slot for slot in slots if tables[slot] and any(map(is_in_ranges, tables[slot]))}

    def _hide(self, slots: Sequence[int], ranges: Ranges) -> None:
        mask = bytearray(ALL_SLOTS)
        for slot in slots:
            mask[slot] = 1
            self._summaries.doubt(slot)
        self._dropped.hide(bytes(mask), ranges)
        for unwritten in self._summaries.remains.reading:
            unwritten.clear()
        self._restart_reads()

    def _begin_purge(self, steps: Iterator[None]) -> None:
        dropped = self._dropped
        rows = VoidRows()
        rows.slots[:] = dropped.slots
        self._steps = steps
        self._purge = Purge(
            list,  # The memtable has only rows from after the drop.
            self._cache,
            self._engine,
            self._worker,
            rows,
            dropped.ranges,
            lambda: None,
            self._on_failed,
            self._clock_ms,
            slots=dropped.slots,
        )

    def _forget_notes(self) -> Iterator[None]:
        """Removes the hidden rows from what the summaries remember of dead records and expired keys. Yields now and then."""
        remains = self._summaries.remains
        has = self._dropped.has
        row_keys = list(remains.by_row)
        for at in range(0, len(row_keys), RUN_ROWS):
            remains.strike_out(
                [row_key for row_key in row_keys[at : at + RUN_ROWS] if has(slot_of_row(row_key), row_key)]
            )
            yield
        yield from self._summaries.expired.clear_rows(has)

    def _empty_summaries(self, slots: Sequence[int]) -> Iterator[None]:
        """Empties the summaries of the dropped slots, and yields after each. No further flush begins until it has ended.

        It leaves a slot to the scrub if the slot was written since the drop, or if the engine has lost rows to damage.
        """
        yield from self._forget_notes()
        summaries = self._summaries
        is_hidden = self._dropped.has
        for slot in slots:
            is_written = any(not row_key.startswith(HINTS.prefix) for row_key in self._memtable()[slot])
            if not (is_written or self._engine.damage.lost):
                for prefix in filter(partial(is_hidden, slot), list(summaries.buckets)):
                    if slot in (bucket := summaries.buckets[prefix]).entries:
                        summaries.add(slot, prefix, SlotSummary().minus(bucket.of(slot)))
                summaries.unknown[slot] = 0
                summaries.tree.ready[slot] = 1
            yield
        self.is_emptying = False
