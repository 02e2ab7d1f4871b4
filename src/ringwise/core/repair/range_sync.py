"""The range sync finds out where this node and a peer differ, and brings what this node lacks (R5, T4, S4).

    compare hashes ─ equal ─▶ done
       ├─ much differs ───▶ copy the peer's records, page by page, as long as that pays
       └─ little differs ─▶ descend: root, groups, slots, leaves, parts ─▶ compare keys and digests ─▶ fetch single records

It runs on the fiber of a job, and yields a `Finding` after each question. That has the keys that still differ, and the caller
decides what becomes of them. A new owner gets its rows in another way (donor.py), and only fetches single records here.

Invariants
* A copy takes only records that are older than any write under way. These need no second check. Nor does a
  large collection, of which a page tells no age, if this node lacks it or most of its neighbours.
* A copy only brings records. If it is the peer that lacks many, the finding says so.
* Hashes that differ are only a reason to look at the keys. Listing the keys corrects a small leaf, and the scrub a large one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from functools import partial
from itertools import filterfalse, islice, takewhile

from ringwise.core.cluster.bucket_slots import slot_of_row
from ringwise.core.cluster.ring import ALL_SLOTS
from ringwise.core.data.collections.collection_sync import FOR_PAGES
from ringwise.core.data.keys import BUCKET_BYTES, POSITION_BITS, is_memory_row, may_have_pages
from ringwise.core.data.merging.versions import max_stamp
from ringwise.core.data.plain_records import are_plain, have_own_checksums
from ringwise.core.data.record import CHECKSUM, is_intact
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.jobs.remote import RemoteFailed
from ringwise.core.peers.messages import GROUPS, LEAVES, ROOT, SLOTS, DigestsReply
from ringwise.core.peers.refusals import DAMAGED, NOT_READY, OVERLOADED
from ringwise.core.repair import merkle_tree
from ringwise.core.repair.comparison import Comparison, DifferingKey, Finding
from ringwise.core.repair.hash_responder import BULK_FRAMES, FOLDED_AT_ONCE, FOLDS_MAX, HashResponder
from ringwise.core.repair.intake import Intake, Merged
from ringwise.core.repair.merkle_tree import GROUP_SLOTS, LEAF_BITS, LEAF_SHIFT
from ringwise.core.repair.pauses import Pace
from ringwise.core.repair.ranges import Range, ranges_of, ranges_of_slots
from ringwise.core.repair.report import Reason
from ringwise.core.repair.sync_peer import SyncFailed, SyncPeer, reason_for

AT_ONCE = {SLOTS: 8, LEAVES: 16}  # groups or slots in a question: an answer has 1,024 hashes, or 9 KB
CHILDREN = {SLOTS: GROUP_SLOTS, LEAVES: merkle_tree.LEAVES}  # Each group or slot has so many hashes below it.
MUCH = 32  # differing hashes in an answer. To descend into them costs more than to try a page of records
COPIED_FOR_ONE = 32  # records cost as much to copy as it costs to find one in the trees
RECORD_BYTES = 512  # a larger record counts as several of these
GAP_KEYS = 8  # To list so many equal keys between two leaves that differ is cheaper than another question.
LARGE_SLOT_KEYS = 12_800  # with more, the keys of a leaf do not fit into a page, and its parts are compared first
NEARLY_ALL = 0.9  # of a page. If an owner lacks less, to read its own range is cheaper than to look up the equal keys
LOOKUPS_MAX = 1000  # So many absent keys, a whole page, are stored between two pauses.
JOINS_MAX = 100  # So many keys that this node has are merged between two pauses, in some milliseconds.
BATCH_KEYS_FIRST = 32  # the size of the records is not known yet
BATCH_KEYS_MAX = 100  # a key on the disk takes the event loop some twenty microseconds, during which requests wait
BATCH_BYTES = 512 * 1024  # if records vary, twice as much is under way, beside one value of any size: less than 1 MiB


class RangeSync:
    """Finds the keys in which this node and one peer differ, by their Merkle trees, and copies records that this node lacks.

    The levels of a tree are the root, groups of slots, slots and leaves. A large leaf can be divided further into equal
    *parts*. A *page* is as many keys as one reply of the peer lists, with their checksums and possibly their records. A
    *finding* is the result of one request to the peer, with the keys that differ.

    The methods run in a background job, and a wait suspends only that job. They may raise RemoteFailed.
    """

    def __init__(self, remote: SyncPeer, responder: HashResponder, intake: Intake, pace: Pace) -> None:
        self._topology = remote.shared.topology
        self._live = remote.shared.buckets.live
        self._store = remote.shared.store
        self._now = remote.shared.now
        self._config = remote.shared.config
        self.remote = remote
        self._job = remote.job
        self._peer = remote.peer
        self._responder = responder
        self._intake = intake
        self._pace = pace
        self.comparison = Comparison(remote, responder)
        self.is_equal = True  # no hash has differed, and no tree was missing
        self.is_copying = False  # an owner has asked for a page of records, and has not stored it yet (V8)
        self._batch_keys = BATCH_KEYS_FIRST
        self._lacks_most = False  # This node lacked nearly all records of the last page.
        self._has_paid = False  # To copy the last page was cheaper than to search it.
        self._were_absent = False  # Most of the keys that were stored last were new to this node.

    def of_shared_slots(self, only_slot: int | None, is_thorough: bool) -> Iterator[Finding]:
        """Compares the slots that both nodes own, and yields a finding after each request to the peer. Where much differs, it
        also copies the peer's records. If `only_slot` is not None, it compares only that slot.

        A slot without a complete Merkle tree is normally skipped. With `is_thorough`, the keys of such a slot are listed and
        compared one by one.
        """
        self.fold()
        if only_slot is not None:
            yield from self._descend(LEAVES, [only_slot], is_thorough)
            return
        try:
            groups = self._compare_hashes(ROOT, [])[0] and self._compare_hashes(GROUPS, [])[0]
        except RemoteFailed as failure:
            if failure.refusal != NOT_READY:
                raise
            self.is_equal = False
            slots = self._responder.shared_with(self._peer) if is_thorough else self._store.tree.ready
            starts = range(0, self._topology.slots, GROUP_SLOTS)
            groups = [start // GROUP_SLOTS for start in starts if any(slots[start : start + GROUP_SLOTS])]
        yield from self._descend(SLOTS, groups, is_thorough)

    def _descend(self, level: int, parents: list[int], is_thorough: bool) -> Iterator[Finding]:
        """Compares the Merkle hashes below `parents` with the peer's, descends into those that differ, and yields the
        findings. Where many differ, it first copies records in bulk.

        At the level SLOTS, the parents are groups of slots. At the level LEAVES, they are slots.
        """
        for at in range(0, len(parents), AT_ONCE[level]):
            some = parents[at : at + AT_ONCE[level]]
            yield Finding((some[0] * GROUP_SLOTS if level == SLOTS else some[0]) << POSITION_BITS)
            differing, treeless = self._compare_hashes(level, some)
            if len(differing) >= MUCH:
                slots = differing if level == SLOTS else sorted({leaf >> LEAF_BITS for leaf in differing})
                yield from self._as_far_as_readable(self._copy_while_it_pays, ranges_of_slots(slots, ALL_SLOTS))
                self.fold()
                differing, treeless = self._compare_hashes(level, some)
            if treeless and is_thorough:
                yield from self._as_far_as_readable(self.comparison.pages, ranges_of_slots(treeless))
            if level == SLOTS:
                yield from self._descend(LEAVES, differing, is_thorough)
            else:
                yield from self._compare_leaves(differing)

    def _compare_leaves(self, leaves: list[int]) -> Iterator[Finding]:
        """Finds the differing keys in these Merkle leaves, and yields the findings.

        For a small leaf, it lists all keys. For a large leaf, it compares the hashes of the parts, and lists only the keys of
        the parts that differ.
        """
        slots = {leaf >> LEAF_BITS for leaf in leaves}
        large = {slot for slot in slots if self._store.records_in(slot) > LARGE_SLOT_KEYS}
        small = ranges_of([leaf for leaf in leaves if leaf >> LEAF_BITS not in large], LEAF_SHIFT, self._are_near)
        yield from self._as_far_as_readable(self.comparison.pages, small)
        ranges = [Range(leaf << LEAF_SHIFT, leaf + 1 << LEAF_SHIFT) for leaf in leaves if leaf >> LEAF_BITS in large]
        yield from self._as_far_as_readable(self._descend_into_leaf, ranges)

    def _descend_into_leaf(self, leaf: Range) -> Iterator[Finding]:
        """Compares the parts of a large leaf with the peer, and yields the findings.

        It first checks that the leaf still differs. The difference may have vanished since it was found, because a write in
        flight or a repair has arrived.
        """
        slot, at = divmod(leaf.start >> LEAF_SHIFT, merkle_tree.LEAVES)
        self.fold()
        own, theirs = (hashes[at] for hashes in self._both_hashes(LEAVES, [slot]))
        difference = None if own is None or theirs is None else own ^ theirs
        yield Finding(leaf.start)
        yield from self.comparison.parts(leaf, self._store.records_in(slot) >> LEAF_BITS, difference)

    def _both_hashes(self, level: int, parents: list[int]) -> tuple[list[int | None], list[int | None]]:
        """Returns two lists of the Merkle hashes below `parents` at this level: this node's, and the peer's. Raises
        SyncFailed if the lists differ in length.
        """
        theirs = self.remote.hashes(level, parents)
        own = self._responder.hashes_of(level, parents, self._peer)
        if len(own) != len(theirs):
            raise SyncFailed(Reason.UNREADABLE)
        return own, theirs

    def _compare_hashes(self, level: int, parents: list[int]) -> tuple[list[int], list[int]]:
        """Compares the Merkle hashes below `parents` with the peer's. Returns the numbers of the groups, slots or leaves that
        differ, and the shared slots for which either node has no complete tree.
        """
        own, theirs = self._both_hashes(level, parents)
        shared = self._responder.shared_with(self._peer)
        if level <= GROUPS and not self._store.tree.all_ready(shared):
            raise SyncFailed(Reason.OVERLOADED, NOT_READY)
        count = CHILDREN.get(level, len(own))
        differing = []
        treeless = set()
        for at in [at for at, hashed in enumerate(own) if hashed != theirs[at] or hashed is None]:
            number = parents[at // count] * count + at % count if parents else at
            if own[at] is not None and theirs[at] is not None:
                differing.append(number)
            elif shared[slot := number >> LEAF_BITS if level == LEAVES else number]:
                treeless.add(slot)
        self.is_equal &= not (differing or treeless)
        return differing, sorted(treeless)

    def _copy_while_it_pays(self, keys: Range) -> Iterator[Finding]:
        """Copies the peer's records in a range page by page, and yields a finding for each page. It stops at the first page
        that brings this node too few new records, and leaves the rest to the comparison of hashes.

        Recent records are not copied, because their writes may still be under way.
        """
        while keys:
            asked_ms = self.wait_for_room()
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
        """Gets one page of the peer's records, and stores those that differ from this node's and were last written before the
        timestamp `old`. Large records, of which the page has only checksums, are fetched separately by their keys.

        Returns the page, and a dictionary by row key of the local records that were read for the comparison.
        """
        page, theirs = self._ask_for_records(keys, self._page_keys if self._has_paid else self._responder.page_keys)
        own = {} if self._lacks_most else self._own_records(keys._replace(end=page.end))
        rows = dict(row for row in theirs.items() if row[1] != own.get(row[0])) if own else theirs
        self.remote.check()
        while rows:
            count = LOOKUPS_MAX if self._were_absent else JOINS_MAX
            joins = self._intake.joins
            self._intake.store_page(dict(islice(rows.items(), count)) if len(rows) > count else rows, old)
            self._were_absent = (self._intake.joins - joins) * LOOKUPS_MAX < min(count, len(rows)) * JOINS_MAX
            if rows := dict(islice(rows.items(), count, None)):
                self.remote.pause()
        large = self._keys_of(
            page, [row_key for row_key in _unsent(page, theirs) if not (row_key in own or is_memory_row(row_key))]
        )
        while batch := self.next_batch(large):
            asked_ms = self.wait_for_room()
            self.fetch(batch)
            self._pace.pay(0, asked_ms)
            del large[: len(batch)]
        return page, own

    def _own_records(self, keys: Range) -> dict[bytes, bytes]:
        """Reads this node's first records in the range all at once, and returns them by row key. The caller can then skip the
        peer's equal records without looking up each key.

        The read bypasses the cache, and the result may be incomplete.
        """
        limit = 2 * self._page_keys
        bytes_max = 2 * self._page_bytes
        rows, _ = self._job.list_rows(
            partial(self._store.read_range, keys.start, keys.end, limit, keys.wanted, bytes_max)
        )
        return {row_key: record for row_key, record in rows or () if not is_memory_row(row_key)}

    def _as_far_as_readable(self, sync: Callable[[Range], Iterator[Finding]], ranges: list[Range]) -> Iterator[Finding]:
        """Runs `sync` on each range, and yields its findings. If the peer is overloaded or cannot read a range, it yields a
        finding that reports the rest of that range as left out, and goes on with the next range.
        """
        for keys in ranges:
            upto = keys.start
            try:
                for found in sync(keys):
                    upto = found.upto
                    yield found
            except RemoteFailed as failure:
                if failure.refusal not in (DAMAGED, OVERLOADED):
                    raise
                yield Finding(upto, left_out=(reason_for(failure), keys.behind(upto).slots))

    def _are_near(self, last: int, leaf: int) -> bool:
        """Returns whether the keys of two differing leaves, `last` and the later `leaf`, should be listed with one request.
        They should if the leaves are adjacent, or are in one slot with few keys between them.

        Only this node's tree is consulted. That is enough, because the leaves in between are equal on both nodes.
        """
        if last + 1 == leaf or last >> LEAF_BITS != leaf >> LEAF_BITS:
            return last + 1 == leaf
        leaves = self._store.tree.leaves_of(leaf >> LEAF_BITS)
        return sum(map(bool, leaves[last % len(leaves) + 1 : leaf % len(leaves)])) <= GAP_KEYS

    def fold(self) -> None:
        """Brings this node's Merkle tree up to date with the latest writes, which the store adds to it only with a delay.

        It adds the writes in portions, and pauses between the portions. It gives up after `FOLDS_MAX` portions.
        """
        for _ in range(FOLDS_MAX):
            if self._store.fold(FOLDED_AT_ONCE):
                return
            self.remote.pause()

    # -- pages of records

    @property
    def _page_keys(self) -> int:
        keys = self._responder.page_keys if self._pace.has_clients else self._responder.bulk_keys
        return min(keys, self._pace.keys_at_once)

    @property
    def _page_bytes(self) -> int:
        return self._config.frame_bytes_max * (1 if self._pace.has_clients else BULK_FRAMES)

    def wait_for_room(self) -> float:
        """Waits until the rate limits of copying allow the next request to the peer, and the memtable has room. Returns the
        time, in milliseconds, at which the wait has ended.
        """
        self.remote.wait_for_link(self._pace.due_ms)
        while self._store.pressure >= 1:  # the rest of the memtable is for clients
            self.remote.pause()
        return self._now.now_ms

    def _ask_for_records(self, keys: Range, limit: int) -> tuple[DigestsReply, dict[bytes, bytes]]:
        """Asks the peer for a page of at most `limit` keys with their records. Returns the page, and a dictionary of its
        intact records by row key.

        The dictionary lacks large records (V4) and damaged records (S4). The caller has to fetch those by their keys.
        """
        limit = min(limit, self._page_keys)
        page = self.remote.page(keys.start, keys.end, limit, keys.wanted, records=True, bytes_max=self._page_bytes)
        self._pace.note_requests(self._peer, page.requests)
        if len(page.records) != len(page.row_keys):
            return page, {}
        rows = zip(page.row_keys, page.records, strict=True)
        if are_plain(page.records) and have_own_checksums(page.records):
            return page, dict(rows)
        return page, {row_key: record for row_key, record in rows if record and is_intact(record)}

    def _keys_of(self, page: DigestsReply, row_keys: list[bytes]) -> list[DifferingKey]:
        """Returns a `DifferingKey`, with both nodes' checksums, for each of these row keys of the peer's page.

        It leaves out a key if this node is known to have an equal record, or if the key's bucket has been emptied or dropped.
        """
        digests = page.by_row() if row_keys else {}
        keys = []
        for row_key in sorted(row_key for row_key in row_keys if row_key[:BUCKET_BYTES] in self._live):
            slot = slot_of_row(row_key)
            local = (self._store.find(slot, row_key) or b"")[CHECKSUM]
            if local != digests[row_key]:
                keys.append(DifferingKey(slot, row_key, local, digests[row_key], self._now.now_ms))
        return keys

    # -- single records

    def next_batch(self, keys: Iterable[DifferingKey]) -> list[DifferingKey]:
        """Returns the first of these keys, as many as one call of `fetch` should take.

        The number is chosen so that their records have at most about `BATCH_BYTES`, judging by the last fetch. The batch also
        ends before a key of another bucket, or a key from before or after an emptying of the same bucket (T5).
        """
        batch = list(islice(keys, self._batch_keys))
        return list(takewhile(lambda key: key.row_key[:BUCKET_BYTES] == batch[0].row_key[:BUCKET_BYTES], batch))

    def fetch(self, batch: list[DifferingKey], only_unchanged: bool = False) -> list[Merged]:
        """Reads the keys in `batch` from the peer, and merges each record that still differs into this node's record. Returns
        the outcome of each merge.

        With `only_unchanged`, it skips a record whose checksum is no longer the one that `batch` gives for the peer.
        """
        merged: list[Merged] = []
        size = 0
        absent = FOR_PAGES if self._store.writes_pages and may_have_pages(batch[0].row_key) else b""
        with closing(self.remote):
            for part in self.remote.read([key.row_key for key in batch], [key.local or absent for key in batch]):
                records = {}
                for at, record in part.items():
                    size += len(record or b"")
                    if record is None:
                        merged.append(Merged(batch[at].row_key, b"", None))
                    elif not only_unchanged or record[CHECKSUM] == batch[at].remote:
                        records[batch[at].row_key] = record
                merged += self._intake.merge(records)
        bytes_max = BATCH_BYTES // (BULK_FRAMES if self._pace.has_clients else 1)
        self._batch_keys = max(1, min(BATCH_KEYS_MAX, bytes_max // (size // len(batch) + 1)))
        return merged


def _unsent(page: DigestsReply, intact: dict[bytes, bytes]) -> Iterable[bytes]:
    return filterfalse(intact.__contains__, page.row_keys) if len(intact) < len(page.row_keys) else ()


def _pays(needed: int, records: list[bytes]) -> bool:
    """Returns whether it is cheaper to copy all these records of a peer than to search the Merkle trees for those that this
    node lacks. `needed` is the number of records that this node lacks.
    """
    cost = max(1, len(records), sum(map(len, records)) // RECORD_BYTES)
    return 2 * needed > len(records) or needed * COPIED_FOR_ONE >= cost


def _count_newer(own: dict[bytes, bytes], page: DigestsReply, old: int) -> int:
    """Counts the records in `own`, which are this node's, that a peer lacks or has in an older version. `page` is the peer's
    list of its records in the same range of keys.

    A record counts only if it was last written before the timestamp `old`. For a large record, `own` has only a checksum,
    which tells no age. Such a record counts if `page` lacks its key.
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
