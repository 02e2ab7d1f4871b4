"""The scrub: reads every record slowly, to find damage and to check the summaries against the records (S4, S9).

It is the only work of a node that follows how much the node stores. A *pass* goes through all slots in order, and the next one
begins a day after it has ended. Slots whose summaries are unknown come first, and faster: those of a directory of release 0.3.0,
and those in which a damaged record was replaced.

A slot may take many pages. Meanwhile `Summaries.scrubbed` has the summaries of its rows so far, and follows their changes. At
the end of the slot they take the place of the present ones.
"""

from __future__ import annotations

from collections.abc import Callable

from ringwise.core.budget import URGENT, Account, cost_ms
from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.collections import head as heads
from ringwise.core.data.keys import BUCKET_BYTES, POSITION_BITS
from ringwise.core.data.merging.lifetime import NEVER
from ringwise.core.local import counts
from ringwise.core.local.interface import Backlog
from ringwise.core.repair.merkle_tree import term
from ringwise.storage.summaries.bucket import SlotSummary
from ringwise.storage.summaries.listings import Entry, Listing, Listings
from ringwise.storage.summaries.rows import Head
from ringwise.storage.summaries.summaries import Summaries

PAGE_KEYS = 256  # a millisecond of the event loop
PAGE_BYTES = 512 * 1024  # about, by the page before. Other listings wait behind it
PAGE_SLOTS = 512
UNREADABLE_AGAIN_MS = 60_000.0  # for an unknown slot that could not be read
SET_BACK_MS = 60_000  # of the wall clock: the expiry index may have entries in the future, so a pass begins
WORTH_A_FLUSH = 10_000  # records of unknown slots: their summaries should not be made again after a restart


class Scrub:
    def __init__(
        self,
        summaries: Summaries,
        listings: Listings,
        head: Head,
        interval_ms: int,
        account: Account,
        clock_ms: Callable[[], float],
    ) -> None:
        self._wall_ms = 0  # the passes wait until it is known
        self.damaged: list[tuple[int, bytes]] = []  # (slot, row key); the row key is empty if it could not be read
        self.pages_due: set[tuple[int, bytes]] = set()  # (slot, bucket) that may have pages (pages/scrub.py)
        self._summaries = summaries
        self._listings = listings
        self._interval_ms = interval_ms
        self._clock_ms = clock_ms
        self._slot = head.scrub_slot % ALL_SLOTS  # the next slot of the pass, or 0 between passes
        self._ended_ms = head.scrubbed_ms
        self._is_wanted = False  # A pass is wanted before its time.
        self._account = account
        self._page_keys = 1
        self._unreadable_upto = 0  # unknown slots before this one wait
        self._again_ms = 0.0  # They wait until this time.
        self._healings = 0  # a listing that began before the last one may have failed in vain
        self._damaged_slots: set[int] = set()  # slots with damage that are not yet read to their end
        self._unflushed = 0  # records of unknown slots that were read since the last flush

    @property
    def backlog(self) -> Backlog:
        return Backlog(self._ended_ms, self._slot / ALL_SLOTS, bytes(self._summaries.unknown))

    @property
    def needs_flush(self) -> bool:
        return self._unflushed >= WORTH_A_FLUSH and 1 not in self._summaries.unknown

    @property
    def is_running(self) -> bool:
        if self._is_pass_due() and self._account.may_work:
            return True
        return self._summaries.unknown.find(1, self._unreadable_upto) >= 0

    def set_time(self, wall_ms: int) -> None:
        self._is_wanted |= wall_ms < self._wall_ms - SET_BACK_MS
        self._wall_ms = wall_ms

    def try_unreadable(self) -> None:
        """Ends the pause before the scrub retries the slots that it could not read. Call it when their damage may be repaired."""
        self._again_ms = 0.0
        self._healings += 1

    def freeze(self, log_offset: int) -> Head:
        """Returns the summaries' header (rows.py) for the flush up to `log_offset`, with the scrub's progress in it."""
        self._unflushed = 0
        return Head(log_offset, scrub_slot=self._slot, scrubbed_ms=self._ended_ms)

    def step(self) -> None:
        """Begins to read the next rows, if a pass is due or a summary is unknown, and the budget allows it."""
        summaries = self._summaries
        now_ms = self._clock_ms()
        if self._listings.is_busy or not summaries.live:
            return
        if now_ms >= self._again_ms:
            self._unreadable_upto = 0
        unknown = summaries.unknown
        (slot, done) = divmod(summaries.scrubbed_upto, 1 << POSITION_BITS)
        first_unknown = unknown.find(1, self._unreadable_upto)
        self._account.extra = URGENT if first_unknown >= 0 else 0.0
        has_work = done or first_unknown >= 0 or self._is_pass_due()
        if not (has_work and self._account.may_work):
            return
        if not done:
            slot = self._slot if first_unknown < 0 else first_unknown
            summaries.scrubbed = {}
            summaries.scrubbed_upto = slot << POSITION_BITS
        end = min(ALL_SLOTS, slot + PAGE_SLOTS)
        if (other := unknown.find(1 - unknown[slot], slot, end)) >= 0:
            end = other
        begun = summaries.scrubbed
        healings = self._healings

        def listed(entries: list[Entry] | None, upto: int) -> None:
            if begun is not summaries.scrubbed:  # the slot was doubted meanwhile
                return
            if entries is not None:
                self._add_page(now_ms, entries, upto)
            elif listing.is_unreadable and healings == self._healings:
                self._skip(slot)

        listing = Listing(summaries.scrubbed_upto, end << POSITION_BITS, self._page_keys, b"", listed, counted=True)
        self._listings.add(listing)

    def _is_pass_due(self) -> bool:
        """Returns whether a pass is under way or should begin, as it also should after the clock was set back."""
        return bool(
            self._wall_ms
            and (self._slot or self._is_wanted or abs(self._wall_ms - self._ended_ms) >= self._interval_ms)
        )

    def _add_page(self, asked_ms: float, entries: list[Entry], upto: int) -> None:
        summaries = self._summaries
        first = summaries.scrubbed_upto >> POSITION_BITS
        last = upto >> POSITION_BITS
        is_unknown = summaries.unknown[first]
        found = {first: summaries.scrubbed}
        overdue_ms = 0 if summaries.expiry_index.is_parking else self._wall_ms
        for entry in entries:
            prefix = entry.row_key[:BUCKET_BYTES]
            of_slot = found.setdefault(entry.slot, {})
            row = SlotSummary.of(entry.row_key, term(entry.row_key, entry.digest), entry.counts)
            of_slot[prefix] = of_slot[prefix].plus(row) if prefix in of_slot else row
            if summaries.unknown[entry.slot] or counts.unpack(entry.counts).size_bytes > heads.INLINE_BYTES_MAX:
                self.pages_due.add((entry.slot, prefix))
            if entry.due_ms < (NEVER if summaries.unknown[entry.slot] else overdue_ms):  # it may have lost its entry
                summaries.expiry_index.add(entry.row_key, entry.due_ms)
        self.damaged += [(entry.slot, entry.row_key) for entry in entries if entry.is_damaged]
        self._damaged_slots.update(entry.slot for entry in entries if entry.is_damaged)
        self._replace(range(first, last), found)
        summaries.scrubbed = found.get(last, {})
        summaries.scrubbed_upto = upto
        self._pass_on(first, last)
        self._unflushed += len(entries) * is_unknown
        size_bytes = counts.unpack(sum(entry.counts for entry in entries)).size_bytes
        took_ms = 0.0 if is_unknown else self._clock_ms() - asked_ms  # collections take long to decode
        self._account.spend(max(took_ms, cost_ms(len(entries), size_bytes)))
        fitting = PAGE_BYTES * len(entries) // size_bytes if size_bytes else PAGE_KEYS
        self._page_keys = max(1, min(PAGE_KEYS, fitting, 4 * self._page_keys))

    def _replace(self, slots: range, found: dict[int, dict[bytes, SlotSummary]]) -> None:
        """Replaces the summaries of these slots by those that the scrub has `found` in the records, and marks the slots as
        ready.

        A slot with a damaged record keeps its summary, unless that is unknown: it has the hash and counts from before the
        damage.
        """
        summaries = self._summaries
        unknown = self._summaries.unknown
        names = {(slot, prefix) for slot in found if slot in slots for prefix in found[slot]}
        wanted = dict.fromkeys(slots).keys()  # An intersection of two such views walks only the smaller one.
        for prefix, bucket in summaries.buckets.items():
            for slot in bucket.entries.keys() & wanted:
                names.add((slot, prefix))
        for slot, prefix in sorted(names):
            if prefix not in summaries.live or (slot in self._damaged_slots and not unknown[slot]):
                continue
            present = summaries.buckets[prefix].of(slot) if prefix in summaries.buckets else SlotSummary()
            change = found.get(slot, {}).get(prefix, SlotSummary()).minus(present)
            if any(change):
                summaries.add(slot, prefix, change)
                summaries.mended += not unknown[slot] and bool(change.leaves or not counts.are_equal(change.counts, 0))
        self._damaged_slots.difference_update(slots)
        unknown[slots.start : slots.stop] = bytes(len(slots))
        summaries.tree.ready[slots.start : slots.stop] = b"\1" * len(slots)

    def _skip(self, slot: int) -> None:
        """Reports an unreadable slot as damaged, and moves past it. If its summary is unknown, the slot is tried again later."""
        summaries = self._summaries
        self.damaged.append((slot, b""))
        self._account.spend(cost_ms(PAGE_KEYS))
        summaries.scrubbed = {}
        summaries.scrubbed_upto = 0
        if summaries.unknown[slot]:
            self._unreadable_upto = slot + 1
            self._again_ms = self._clock_ms() + UNREADABLE_AGAIN_MS
        self._pass_on(slot, slot + 1)

    def _pass_on(self, first: int, end: int) -> None:
        """Advances the pass to the slot `end`, if its next slot is among the slots first <= slot < end, which were just read."""
        if first <= self._slot < end and self._is_pass_due():
            self._is_wanted &= bool(self._slot)
            self._slot = end % ALL_SLOTS
            self._ended_ms = self._ended_ms if self._slot else self._wall_ms
