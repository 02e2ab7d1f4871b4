"""Copies a peer's records page by page, where a range sync has found that much differs (R5).

It cannot take the way of a new owner (donor.py). That one stores rows past the log, so their node may count in no quorum until
they are flushed. It also sends each large collection whole, even if this node has an equal one.

Invariants
* A copy takes only records that are older than any write under way. These need no second check. Nor does a large collection, of
  which a page tells no age, if this node lacks it or most of its neighbours.
* A copy only brings records. If it is the peer that lacks many, the finding says so.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from itertools import filterfalse, islice

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.data.keys import BUCKET_BYTES, is_memory_row
from ringwise.core.data.merging.versions import max_stamp
from ringwise.core.data.plain_records import are_plain, have_own_checksums
from ringwise.core.data.record import CHECKSUM, is_intact
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.peers.messages import DigestsReply
from ringwise.core.repair.comparison import DifferingKey, Finding
from ringwise.core.repair.hash_responder import BULK_FRAMES, HashResponder
from ringwise.core.repair.ranges import Range
from ringwise.core.repair.record_fetch import RecordFetch

COPIED_FOR_ONE = 32  # records cost as much to copy as it costs to find one in the trees
RECORD_BYTES = 512  # a larger record counts as several of these
NEARLY_ALL = 0.9  # of a page. If an owner lacks less, to read its own range is cheaper than to look up the equal keys
LOOKUPS_MAX = 1000  # So many absent keys, a whole page, are stored between two pauses.
JOINS_MAX = 100  # So many keys that this node has are merged between two pauses, in some milliseconds.


class PageCopy:
    """The copying of one job from one peer. The methods may raise RemoteFailed."""

    def __init__(self, fetch: RecordFetch, responder: HashResponder) -> None:
        shared = fetch.remote.shared
        self._live = shared.buckets.live
        self._store = shared.store
        self._now = shared.now
        self._config = shared.config
        self._fetch = fetch
        self._remote = fetch.remote
        self._intake = fetch.intake
        self._pace = fetch.pace
        self._responder = responder
        self.is_copying = False  # It has asked for a page of records, and has not stored it yet (V8).
        self._lacks_most = False  # This node lacked nearly all records of the last page.
        self._has_paid = False  # To copy the last page was cheaper than to search it.
        self._were_absent = False  # Most of the keys that were stored last were new to this node.

    def while_it_pays(self, keys: Range) -> Iterator[Finding]:
        """Copies a range, and yields a finding for each page. It stops at the first page that brings too few new records."""
        while keys:
            asked_ms = self._fetch.wait_for_room()
            gained = self._intake.gained
            old = stamp_at(self._now.wall_ms - self._config.repair_confirm_ms)
            self.is_copying = True
            try:
                page, own = self._copy_old_records(keys, old)
            finally:
                self.is_copying = False
            gained = self._intake.gained - gained
            listed = len(page.row_keys)
            self._pace.pay(gained, asked_ms, sum(map(len, page.records)))
            self._lacks_most = gained > NEARLY_ALL * listed
            self._has_paid = _pays(gained, page.records)
            if not self._has_paid:
                yield Finding(keys.start, listed, (), gained, _pays(_count_newer(own, page, old), list(own.values())))
                return
            yield Finding(page.end, listed, (), gained)
            keys = keys.behind(page.end)

    def _copy_old_records(self, keys: Range, old: int) -> tuple[DigestsReply, dict[bytes, bytes]]:
        """Gets one page, and stores its differing records that are older than the stamp `old`. Large records are fetched by
        their keys. Returns the page, and the local records that were read for the comparison.
        """
        page, theirs = self._ask_for_records(keys, self._page_keys if self._has_paid else self._responder.page_keys)
        own = {} if self._lacks_most else self._own_records(keys._replace(end=page.end))
        rows = dict(row for row in theirs.items() if row[1] != own.get(row[0])) if own else theirs
        self._remote.check()
        while rows:
            count = LOOKUPS_MAX if self._were_absent else JOINS_MAX
            joins = self._intake.joins
            self._intake.store_page(dict(islice(rows.items(), count)) if len(rows) > count else rows, old)
            self._were_absent = (self._intake.joins - joins) * LOOKUPS_MAX < min(count, len(rows)) * JOINS_MAX
            if rows := dict(islice(rows.items(), count, None)):
                self._remote.pause()
        large = self._keys_of(
            page, [row_key for row_key in _unsent(page, theirs) if not (row_key in own or is_memory_row(row_key))]
        )
        while batch := self._fetch.next_batch(large):
            asked_ms = self._fetch.wait_for_room()
            self._fetch.fetch(batch)
            self._pace.pay(0, asked_ms)
            del large[: len(batch)]
        return page, own

    def _own_records(self, keys: Range) -> dict[bytes, bytes]:
        """Reads this node's first records of the range at once, past the cache. That saves a lookup for each equal key."""
        limit = 2 * self._page_keys
        bytes_max = 2 * self._page_bytes
        rows, _ = self._remote.job.list_rows(
            partial(self._store.read_range, keys.start, keys.end, limit, keys.wanted, bytes_max)
        )
        return {row_key: record for row_key, record in rows or () if not is_memory_row(row_key)}

    @property
    def _page_keys(self) -> int:
        keys = self._responder.page_keys if self._pace.has_clients else self._responder.bulk_keys
        return min(keys, self._pace.keys_at_once)

    @property
    def _page_bytes(self) -> int:
        return self._config.frame_bytes_max * (1 if self._pace.has_clients else BULK_FRAMES)

    def _ask_for_records(self, keys: Range, limit: int) -> tuple[DigestsReply, dict[bytes, bytes]]:
        """Returns a page of the peer, and its records by row key, without large (V4) and damaged ones (S4)."""
        limit = min(limit, self._page_keys)
        page = self._remote.page(keys.start, keys.end, limit, keys.wanted, records=True, bytes_max=self._page_bytes)
        self._pace.note_requests(self._remote.peer, page.requests)
        if len(page.records) != len(page.row_keys):
            return page, {}
        rows = zip(page.row_keys, page.records, strict=True)
        if are_plain(page.records) and have_own_checksums(page.records):
            return page, dict(rows)
        return page, {row_key: record for row_key, record in rows if record and is_intact(record)}

    def _keys_of(self, page: DigestsReply, row_keys: list[bytes]) -> list[DifferingKey]:
        """Returns a `DifferingKey` for each of `row_keys` whose checksum in the peer's page may differ from this node's.

        It leaves out the keys of flushed or dropped buckets.
        """
        digests = page.by_row() if row_keys else {}
        keys = []
        for row_key in sorted(row_key for row_key in row_keys if row_key[:BUCKET_BYTES] in self._live):
            slot = slot_of_row(row_key)
            local = (self._store.find(slot, row_key) or b"")[CHECKSUM]
            if local != digests[row_key]:
                keys.append(DifferingKey(slot, row_key, local, digests[row_key], self._now.now_ms))
        return keys


def _unsent(page: DigestsReply, intact: dict[bytes, bytes]) -> Iterable[bytes]:
    return filterfalse(intact.__contains__, page.row_keys) if len(intact) < len(page.row_keys) else ()


def _pays(needed: int, records: list[bytes]) -> bool:
    """Returns whether copying all these records is cheaper than searching the trees for the `needed` ones."""
    cost = max(1, len(records), sum(map(len, records)) // RECORD_BYTES)
    return 2 * needed > len(records) or needed * COPIED_FOR_ONE >= cost


def _count_newer(own: dict[bytes, bytes], page: DigestsReply, old: int) -> int:
    """Counts this node's records, older than the stamp `old`, that the peer's page lacks or has in an older version.

    The age of a large record is not known here, so it counts whenever the page lacks its key.
    """
    theirs = dict(zip(page.row_keys, page.records, strict=False))
    count = 0
    for row_key, record in own.items():
        other = theirs.get(row_key)
        if other is None:
            count += not is_intact(record) or max_stamp(record) < old
        elif other and other != record and is_intact(record) and is_intact(other):
            count += max_stamp(other) < max_stamp(record) < old
    return count
