"""The interface between the core and storage.

Reads from memory return at once. Whatever needs the disk calls back in a later turn.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, Protocol, TypeAlias

from msgspec import Struct

from ringwise.core.budget import Budget
from ringwise.core.cluster.document import BucketRules
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.merging.field_times import Expired
from ringwise.core.data.record import CHECKSUM_BYTES
from ringwise.core.data.row_batch import RowBatch, Run
from ringwise.core.local.counts import Counts
from ringwise.core.local.lost_range import Losses

# Of records, and of pages. At a millisecond each, an event loop asks for no more (bench/slow_disk.py).
READS_AT_ONCE = 8

NamesCallback: TypeAlias = Callable[[list[tuple[int, bytes]] | None, int], None]
DropApproval: TypeAlias = Callable[[Sequence[int]], Sequence[int]]
DigestsCallback: TypeAlias = Callable[[list[tuple[bytes, bytes]] | None, int], None]
HashesCallback: TypeAlias = Callable[[list[int]], None]
# (row key, checksum) of the accepted records, the number of entries that were looked at, and the time of the next one.
DueCallback: TypeAlias = Callable[[list[tuple[bytes, bytes]], int, int], None]
# (expiry, row key, what has expired) of keys or their fields, and the time up to which all were told before.
ExpiredCallback: TypeAlias = Callable[[list[tuple[int, bytes, Expired]], int], None]


UNREADABLE = bytes(CHECKSUM_BYTES)  # the digest of a record that cannot be read: no other replica has it


class DueQuestion(NamedTuple):
    """Asks for the records that may have something to collect (V8). Times are wall milliseconds."""

    until_ms: int  # they are due by then
    limit: int  # about so many are looked at
    wanted: bytes  # a byte for each slot: 1 if its records may be accepted
    accepts: Callable[[bytes], bool]  # it has to accept dead records, and need not get them. A worker may call it
    pause_ms: int  # a record that stays is due again after so long, at the earliest
    is_held_up: bool = False  # nothing can be collected at present
    # While a member is away, this gets the row key and the record of each dead one in the wanted slots, perhaps in a worker.
    # Those that can only wait are then parked, and are due again at the first question without it.
    on_dead: Callable[[bytes, bytes], None] | None = None


class Remains(Struct, gc=False):
    """What tombstone collection needs to know of a deleted or expired record (V8)."""

    slot: int
    record: bytes  # with its checksum and its dots, but perhaps without its values
    counted: int  # its packed counts
    dead_ms: int  # it was dead by this time of the wall clock
    has_expired: bool  # False: it was deleted


class Backlog(NamedTuple):
    """How far the background work of a store is."""

    scrubbed_ms: int = 0  # by the wall clock, when the last pass of the scrub ended; 0 if none has
    scrub_share: float = 0.0  # of the pass that is under way
    unknown: bytes = b""  # by slot: 1 if the scrub has to make its summary anew. The last slots exist in few clusters
    compaction_bytes: int = 0

    @property
    def unknown_slots(self) -> int:
        """Returns the number of slots whose Merkle tree, key counts and expiry index the background scrub has yet to rebuild
        from the records.

        The number includes slots that the cluster does not use.
        """
        return self.unknown.count(1)


class SlotRoots(Protocol):
    @property
    def roots(self) -> Mapping[int, int]:
        """Returns the root hash of one bucket's Merkle tree in each slot that the bucket uses, by slot."""


class HashTrees(Protocol):
    """Protocols only read the Merkle trees (repair/merkle_tree.py), which the store keeps up to date."""

    ready: bytearray

    @property
    def roots(self) -> Sequence[int]: ...
    @property
    def buckets(self) -> Mapping[bytes, SlotRoots]: ...
    def all_ready(self, shared: bytes) -> bool: ...
    def root(self, shared: bytes) -> int: ...
    def groups(self, shared: bytes) -> list[int]: ...
    def slots(self, group: int, shared: bytes) -> list[int | None]: ...
    def leaves_of(self, slot: int) -> list[int]: ...


class RowsUnreadable(Exception):
    """The disk has not given the rows that a reader has asked for (S4)."""


class LogFailed(Exception):
    """An append to the commit log has failed (S3)."""


class Ingested(NamedTuple):
    """Tells what has become of the rows of a batch. Those that equal the store's own records are not mentioned."""

    rows: int  # So many rows were new, and are stored now.
    size_bytes: int  # Their records have this size.
    stamps: list[int]  # These are their stamps above the given one, ascending. The node's clock has to follow them.
    # The caller has to merge these records, by row key, or to read those that are only a checksum.
    others: dict[bytes, bytes]


class Ingestion(Protocol):
    """Bulk-loads the batches of rows that one other node sends, bypassing the commit log and the memtable
    (storage/bulk/ingestion.py).

    Reads find the rows at once, but a crash loses them until `Store.flush_taken` is true. So until then, the node must not
    count as one that has these rows. A large collection arrives as *pages*, the disk blocks of its members, and is not stored
    under its key until the caller has fetched it by `take_collections`.
    """

    @property
    def staged_roots(self) -> Mapping[int, int]:
        """Returns, by slot, a hash of the received large collections that `take_collections` has not returned yet. The slot's
        Merkle root will change by that hash when these collections are stored.
        """

    def prepare(self, batch: RowBatch, known_stamp: int) -> Callable[[], Any]:
        """Returns a function for a worker thread to call. That function checks a batch of rows, and computes the batch's
        Merkle hashes and key counts. Pass its result to `commit`.

        The function raises RecordDamaged for a malformed batch. `prepare` itself raises LogFailed if the commit log has
        failed.
        """

    def commit(self, prepared: Any, in_haste: bool) -> Ingested | None:
        """Stores a batch that `prepare` has checked. Returns how many rows were new, and which rows the caller still has to
        merge.

        Returns None if a flush or a change of the buckets has outdated `prepared`. The caller then prepares the batch again.
        With `in_haste`, the store flushes the rows at full speed, without the pauses that leave time for clients.
        """

    @property
    def has_collections(self) -> bool:
        """Returns whether `take_collections` has more to give, now or after a flush."""

    def take_collections(self, limit: int) -> dict[bytes, bytes]:
        """Returns, by row key, up to `limit` received large collections whose pages are on the disk by now.

        The caller has to store each collection as the record of its key. Otherwise nothing refers to the collection's pages,
        and the store frees them (S10).
        """


class Store(Protocol):
    """The interface to this node's records. storage/store.py implements it.

    A record is found by its slot and its *row key*, which is the key behind a prefix that names the bucket. A key's
    *position* is a number made of its slot and its hash, and orders the keys for scans (core/data/keys.py). A large
    collection keeps its members in *pages*, disk blocks that are read on demand. A `memory` bucket is a cache whose records
    may be evicted. A *turn* is one iteration of the event loop, and a *worker* is a background thread.
    """

    sync_mode: str  # "periodic", "batch" or "off" (S3)
    sync_ms: float  # how long the last sync has taken
    budget: Budget  # of all background work of the node (S5)
    writes_pages: bool  # flushes store large collections as pages, which release 0.4.0 cannot read (S10)
    is_paced: bool  # It is `overloaded`, because writes wait for a compaction of the full disk (S12).

    @property
    def awaited(self) -> int:
        """Returns the byte offset up to which the commit log must be synced before this node acknowledges what it has logged.

        It follows the end of the log in sync mode `batch`, and while the present sync takes too long (S3).
        """

    @property
    def slow_sync_ms(self) -> float:
        """Returns how many milliseconds a sync takes if the last syncs have all been slow, and otherwise 0 (R6)."""

    @property
    def log_offset(self) -> int:
        """Returns the byte offset of the end of the commit log."""

    @property
    def synced(self) -> int:
        """Returns the byte offset up to which the commit log is synced to the disk."""

    @property
    def removed_members(self) -> int:
        """Returns about how many removals of members from large collections have left a tombstone since this node started
        (V9).
        """

    @property
    def written(self) -> int:
        """Returns the number of records that were appended to the commit log since this node started. Removals do not count."""

    @property
    def failed(self) -> bool:
        """Returns whether the commit log has failed. A failed log accepts no entries until the disk has room again, or the
        node restarts (S3).
        """

    @property
    def failure(self) -> str:
        """Returns a text that says why the commit log has failed, and what an operator can do."""

    @property
    def pressure(self) -> float:
        """Returns how full the memtable is, as a share. At 1, a flush is due (S5)."""

    @property
    def overloaded(self) -> bool:
        """Returns whether the memtable is too full for new writes of clients, because flushes do not keep up (S5)."""

    @property
    def is_full(self) -> bool:
        """Returns whether the memtable is so full that this node has to refuse even the writes that other nodes replicate to
        it.
        """

    def find(self, slot: int, row_key: bytes, known: bytes = b"") -> bytes | None:
        """Returns the record of a key, or b"" if the key has none. Returns None if the record is not in memory, so that the
        caller has to `load` it.

        `known` is a record that the caller has already, or its checksum. If the stored record has the same checksum, the
        result may be just that checksum.
        """

    def put(self, slot: int, row_key: bytes, base: bytes | None, record: bytes) -> None:
        """Puts a record into the memtable. The caller has to append it to the commit log in the same turn.

        `base` is the checksum of the key's previous record, or None if the previous record could not be read.
        """

    def peek_many(self, slots: Sequence[int], row_keys: Sequence[bytes]) -> list[bytes | None]:
        """Returns for each key what `find` would return, but does not mark the keys as recently used in the cache. It is
        meant for background work.
        """

    def remove_many(self, slots: Sequence[int], row_keys: Sequence[bytes], present: Sequence[bytes]) -> None:
        """Removes the records of these keys by a write to the memtable. `present` has the record that each key has now.

        The caller has to log the removals in the same turn. All row keys must have the same bucket prefix.
        """

    def replace_many(
        self, slots: Sequence[int], row_keys: Sequence[bytes], bases: Sequence[bytes], records: Sequence[bytes]
    ) -> list[int]:
        """Puts each of the `records` into the memtable if its key has no record, or has one whose checksum is the matching
        item of `bases`.

        Returns the indexes of the records that were not put, because their key has a different record, or one that is not in
        memory.
        """

    def begin_ingestion(self) -> Ingestion:
        """Returns a new `Ingestion`, which bulk-loads rows from one other node, bypassing the commit log. `writes_pages` must
        be true.
        """

    @property
    def ingested_share(self) -> float:
        """Returns how full the buffer for bulk-loaded rows is, as a share. At 1, the buffer is flushed, and the nodes that
        send such rows have to wait.
        """

    def read_rows(self, slots: Sequence[int], start: bytes) -> Iterator[Run] | None:
        """Returns an iterator over the records of all buckets in `slots`, for a bulk transfer to another node. The slots must
        ascend.

        The iterator yields sorted lists of (key on the disk, record), beginning at the key `start`. Each record is at least
        as new as at the time of this call. Only a worker may advance the iterator, which raises RowsUnreadable if the disk
        fails. Returns None if the slots cannot be read yet, so that the caller has to ask again later.
        """

    def stage(
        self, slot: int, row_key: bytes, trees: Sequence[Tree], then: Callable[[list[Tree] | BaseException], None]
    ) -> None:
        """Writes the pages of a large collection to the disk before that collection becomes the key's record (S10).

        `trees` are the B-trees that hold the collection's members. In a later turn, `then` gets equal trees that refer to the
        written pages, and so take next to no memory. If the disk fails, `then` gets the error instead. The pages are freed
        when nothing refers to them any more. `writes_pages` must be true.
        """

    def put_absent(self, slots: Sequence[int], row_keys: Sequence[bytes], records: Sequence[bytes]) -> list[int]:
        """Puts records from another owner into the memtable, but only for the keys that certainly have no record here.
        Returns the indexes of the records that were not put.

        The caller has to append the stored records to the commit log in the same turn. No record may belong to a `memory`
        bucket.
        """

    def flush_taken(self) -> bool:
        """Returns whether all records that `put_absent` or an `Ingestion` has stored are flushed to the storage engine. If
        they are not, it requests a flush.
        """

    def drop_slots(self, slots: Sequence[int], approve: DropApproval) -> None:
        """Begins to remove the rows of these slots without reading them (T4). It removes only rows of the buckets that are in
        the Merkle tree.

        The store calls `approve` with the slots that it can drop now, and at once drops those that `approve` returns. Call
        this method only while `is_dropping` is false.
        """

    @property
    def is_dropping(self) -> bool:
        """Returns whether `drop_slots` is still at work. Once that work is done, no crash brings the dropped rows back."""

    def append(self, chunks: Sequence[bytes]) -> int:
        """Appends encoded batches of rows to the commit log, and returns the byte offset of the log's new end. If the append
        fails, it sets `failed` and raises LogFailed.
        """

    def sync_soon(self) -> None:
        """Starts a sync of the commit log up to its present end, in every sync mode but `off`. It does not wait for the sync."""

    def load(self, slot: int, row_key: bytes, then: Callable[[], None]) -> bool:
        """Loads a record from the disk, and then calls `then`. Calls for one key are answered in their order.

        Returns False, and loads nothing, if too many loads wait (B4).
        """

    def pin(self, row_key: bytes, user: object = None) -> None:
        """Keeps a key's record in memory once it is loaded, however small the cache is (R12, R17).

        `user` identifies the caller. The pin lasts until each user that has pinned the key has called `unpin`.
        """

    def unpin(self, row_key: bytes, user: object = None) -> None: ...

    def names(self, bucket: bytes, start: int, end: int, limit: int, then: NamesCallback) -> bool:
        """Lists about `limit` keys of a bucket with start <= position < end, deleted keys included. Returns False if too many
        listings wait (B4).

        It calls `then` with two arguments, at once or in a later turn. The first is an ascending list of (position, key), or
        None if the disk could not be read. The second is the position up to which the list is complete. Keys with the same
        position are never split between two lists.
        """

    @property
    def tree(self) -> HashTrees:
        """Returns the Merkle trees of all buckets. The trees lack the latest writes until the method `fold` has added those
        writes (R5).
        """

    def fold(self, limit: int) -> bool:
        """Updates the Merkle trees for up to `limit` recently written keys, in about a microsecond each. Returns whether the
        trees are up to date now.
        """

    def digests(self, start: int, end: int, limit: int, wanted: bytes, then: DigestsCallback) -> bool:
        """Lists the checksums of about `limit` records of all buckets with start <= position < end. Returns False if too many
        listings wait (B4).

        `then` gets two arguments. The first is an unordered list of (row key, checksum), or None if the disk could not be
        read. The second is the position up to which the list is complete.

        `wanted` has a byte for each slot, which is 1 if the slot is to be listed. An empty `wanted` lists all slots. In that
        case the listing also corrects the Merkle leaves that lie completely in the range.
        """

    def part_hashes(self, start: int, end: int, part_bits: int, limit: int, then: HashesCallback) -> bool:
        """Splits the positions from `start` to `end` into parts of 2 ** `part_bits` positions, and hashes the records of each
        part as a Merkle leaf does. The range must lie within one slot.

        It stops after about `limit` records, and passes the hashes of the finished parts to `then`. That list is empty if the
        disk could not be read. Returns False if too many listings wait (B4).
        """

    def records_in(self, slot: int) -> int:
        """Returns about how many records the Merkle tree covers in this slot."""

    def cached(self, start: int, end: int, limit: int, wanted: bytes, then: DigestsCallback) -> bool:
        """Lists the checksums of about `limit` records of the `memory` buckets with start <= position < end. No Merkle tree
        covers these buckets (S7).

        `wanted` selects slots, and `then` gets pairs (row key, checksum), both as for `digests`. Returns False if too many
        listings wait (B4).
        """

    def read_range(
        self, start: int, end: int, limit: int, wanted: bytes, bytes_max: int, then: DigestsCallback
    ) -> bool:
        """Lists (row key, record) for the keys of all buckets with start <= position < end, until it has about `bytes_max`
        bytes of records.

        It does not verify the records' checksums. A large collection, or a record above `bytes_max`, is represented by its
        checksum alone. The other arguments are as for `digests`. Returns False if too many listings wait (B4).
        """

    def search(
        self,
        start: int,
        end: int,
        limit: int,
        wanted: bytes,
        accepts: Callable[[bytes], bool],
        then: DigestsCallback,
    ) -> bool:
        """Lists (row key, checksum) for each record with start <= position < end for which `accepts(record)` is true.

        `accepts` may run in a worker. A listed record may have been replaced by the time `then` gets the list. The other
        arguments are as for `digests`. Returns False if too many listings wait (B4).
        """

    def with_keys(self, bucket: bytes, start: int, end: int, limit: int) -> tuple[bytearray, int, dict[int, int]]:
        """Finds the slots that a scan of a bucket may skip, because all their keys are deleted or expired, or they have none.

        Returns three things. The first has a byte for each slot, which is 0 if the slot may be skipped. The second is the
        position up to which the slots were examined. The third has the Merkle roots of the skipped slots that have records.
        Unless most records of the bucket are deleted or expired, the first is empty and no slot may be skipped.
        """

    def judge(
        self,
        bucket: bytes,
        start: int,
        end: int,
        limit: int,
        verdict: Callable[[bytes | None], bytes],
        then: DigestsCallback,
        wanted: bytes = b"",
        matches: Callable[[bytes], object] | None = None,
    ) -> bool:
        """Calls `verdict` on the records of about `limit` keys of a bucket with start <= position < end, and lists the
        results. Returns False if too many listings wait (B4).

        `then` gets an unordered list of (row key, result), and the position up to which the list is complete. The list omits
        the keys whose result is b"". It may also omit the slots whose byte in `wanted` is 0, and the keys for which `matches`
        is false.

        `verdict` may run in a worker. It gets None in place of a damaged record, and may get None in place of a very large
        one.
        """

    def settle(self, limit: int) -> bool:
        """Updates the buckets' counts of keys and bytes for up to `limit` recently written keys, for two milliseconds at
        most. Returns whether the counts are up to date now.
        """

    def counts(self, bucket: bytes, wanted: bytes) -> Counts | None:
        """Returns how many records, keys and bytes a bucket has in the slots whose byte in `wanted` is 1. Returns None while
        the counts of one of these slots are being rebuilt (S9).

        The result lacks the recent writes that the method `settle` has not counted yet. The call takes up to two
        milliseconds. If `wanted` is empty, it returns the total of all slots at once, even during a rebuild.
        """

    def counts_by_slot(self, bucket: bytes) -> tuple[Mapping[int, int], Mapping[int, int]]:
        """Returns two mappings by slot for one bucket.

        The first has the counts of records, keys and bytes, as one integer that `counts.unpack` decodes. The second tells how
        many of the counted keys the method `due` has found expired, although their records are still stored.
        """

    def expired_bytes(self, bucket: bytes) -> Mapping[int, int]:
        """Returns, by slot, how many bytes of a bucket belong to keys that have expired but are still stored."""

    def due(self, question: DueQuestion, then: DueCallback) -> None:
        """Looks in the index of expiry times for tombstones and expired records that may be ready for garbage collection, and
        passes their row keys and checksums to `then` (S9).

        A record may have been replaced by the time `then` runs. Do not call this again before `then` has run.
        """

    def remains(self, row_keys: Sequence[bytes]) -> list[Remains | None]:
        """Returns a `Remains` for each row key: what tombstone collection needs to know of the key's record. It does not read
        from the disk.

        An item is None unless the store has lately found the record to be deleted or expired. `Remains.record` may lack the
        record's values, but is enough to pass to `remove_many`.
        """

    def read_remains(self, row_keys: Sequence[bytes], until_ms: int, then: Callable[[], None]) -> None:
        """Reads the records of these keys from the disk, bypassing the cache. Afterwards the method `remains` can describe
        those that are deleted or expired.

        It calls `then` when it is done, at once or in a later turn.
        """

    def watch_expiries(self, buckets: frozenset[bytes]) -> None:
        """Turns `find_expired` on for the buckets with these numbers, and off for all others (R13)."""

    def find_expired(self, until_ms: int, then: ExpiredCallback) -> bool:
        """Looks for keys that have expired by `until_ms`, in the buckets that `watch_expiries` has named. Returns whether
        more work is waiting.

        Call it several times a second, and soon again if it returns True. `then` gets each key at most about a second after
        the key's expiry, and perhaps more than once.
        """

    def has_lost(self, slot: int, row_key: bytes) -> bool:
        """Returns whether the key's record counts as damaged now, after a read of one of its pages has failed (S4)."""

    def take_unpurged(self) -> list[tuple[int, bytes]]:
        """Returns the slot and row key of each collection whose read has raised Unpurged since the last call.

        Such a collection has so many deleted or expired members that it cannot be read in bounded memory. The caller has to
        get those members removed (S10).
        """

    def scrub(self, wall_ms: int) -> list[tuple[int, bytes]]:
        """Passes the wall-clock time to the *scrub*, which checks all stored records in the background. Returns (slot, row
        key) of each record that the scrub has found damaged since the last call.

        An empty row key means that the scrub could not list the keys of that slot.
        """

    @property
    def losses(self) -> Losses: ...

    @property
    def backlog(self) -> Backlog: ...

    @property
    def held(self) -> Collection[bytes]:
        """Returns the row key prefixes of the emptied or dropped buckets whose old data must stay until a snapshot has saved
        it (S13).

        That data includes the Paxos votes on the buckets' keys, and the writes that still wait to be merged into linearizable
        keys (late_writes.py).
        """

    def set_live_buckets(
        self, live: Collection[bytes], fresh: Collection[bytes], void: Sequence[tuple[bytes, bytes]]
    ) -> None:
        """Tells the store which row key prefixes are in use. A bucket gets a new prefix whenever it is emptied.

        From now on, the store ignores all rows except hints and the rows with a prefix in `live`. `fresh` has the prefixes
        that are new, and have no rows yet. `void` has ascending ranges of obsolete prefixes (low <= prefix < high), whose
        rows the store removes in the background.
        """

    def set_memory_buckets(self, rules: Mapping[bytes, BucketRules], fresh: Collection[bytes]) -> None:
        """Tells the store which buckets are `memory` buckets (S7). `rules` maps the row key prefix of each to its settings,
        such as its size limit. `fresh` has the prefixes that have no rows yet.
        """

    @property
    def memory_keys(self) -> int:
        """Returns the number of keys in `memory` buckets."""

    def spill(self, slot: int, row_key: bytes) -> None:
        """Keeps a record that the method `victim` has chosen for eviction, by turning it into an ordinary row that is flushed
        to the disk.
        """

    def victim(self) -> tuple[int, bytes, bytes] | None:
        """Returns the slot, row key and record to evict next, or None if all `memory` buckets are within their limits."""

    def read_pages[T](self, job: Callable[[], T], then: Callable[[T | BaseException], None]) -> None:
        """Runs `job`, which mostly waits for pages from the disk, in a worker. `then` gets the job's result, or its
        exception, in a later turn.

        Many such jobs can wait for the disk at the same time, but only one of them computes at a time.
        """

    def checkpoint[T](self, job: Callable[[], T], then: Callable[[T | BaseException], None]) -> None:
        """Flushes all writes so far, and then runs `job` in a worker. `then` gets the job's result, or the error with which
        the flush or the job has failed.
        """

    def compute[T](self, job: Callable[[], T], then: Callable[[T | BaseException], None]) -> None:
        """Runs a long job in a worker. `then` gets its result, or its exception, in a later turn."""

    def end_turn(self) -> bool:
        """Starts the disk operations that were requested during this turn. Returns whether the store has background work that
        should run soon.
        """
