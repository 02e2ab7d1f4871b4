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
    """The progress of a store's background work: that of the scrub, and the bytes that wait for compaction."""

    scrubbed_ms: int = 0  # by the wall clock, when the last pass of the scrub ended; 0 if none has
    scrub_share: float = 0.0  # of the pass that is under way
    unknown: bytes = b""  # by slot: 1 if the scrub has to make its summary anew. The last slots exist in few clusters
    compaction_bytes: int = 0


class SlotRoots(Protocol):
    @property
    def roots(self) -> Mapping[int, int]:
        """Returns the root hash of one bucket's Merkle tree, by slot."""


class HashTrees(Protocol):
    """A read-only view of the Merkle trees (repair/merkle_tree.py), which the store keeps up to date."""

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
    """The result of bulk-loading a batch: how many rows were stored, and which ones the caller still has to merge.

    Rows that equal the store's own records are not mentioned.
    """

    rows: int  # So many rows were new, and are stored now.
    size_bytes: int  # Their records have this size.
    stamps: list[int]  # These are their stamps above the given one, ascending. The node's clock has to follow them.
    # The caller has to merge these records, by row key, or to read those that are only a checksum.
    others: dict[bytes, bytes]


class Ingestion(Protocol):
    """Bulk-loads the rows that one other node sends, past the commit log and the memtable (storage/bulk/ingestion.py).

    Reads find the rows at once, but a crash loses them until `Store.flush_taken` is true, so until then the node must not
    count as having them. A large collection arrives as pages, and gets its key only after `take_collections`.
    """

    @property
    def staged_roots(self) -> Mapping[int, int]:
        """Returns, by slot, how the Merkle root will change by the collections that `take_collections` has yet to return."""

    def prepare(self, batch: RowBatch, known_stamp: int) -> Callable[[], Any]:
        """Returns a worker's job, which checks, hashes and counts a batch, and whose result goes to `commit`. The job raises
        RecordDamaged for a malformed batch. `prepare` itself raises LogFailed if the commit log has failed.
        """

    def commit(self, prepared: Any, in_haste: bool) -> Ingested | None:
        """Stores a prepared batch. Returns None if a flush or a change of the buckets has outdated it, so that it has to be
        prepared again. With `in_haste`, the rows are flushed without the pauses that leave time for clients.
        """

    @property
    def has_collections(self) -> bool:
        """Returns whether `take_collections` has more to give, now or after a flush."""

    def take_collections(self, limit: int) -> dict[bytes, bytes]:
        """Returns, by row key, up to `limit` received collections whose pages are on the disk. The caller has to store each as
        the record of its key, or the store frees its pages (S10).
        """


class Store(Protocol):
    """This node's records (storage/store.py).

    A *listing* looks at about `limit` keys with start <= position < end. It returns False if too many listings wait (B4), and
    otherwise calls `then`, at once or in a later turn. `then` gets a list, or None if the disk could not be read, and the
    position up to which the list is complete. `wanted` has a byte for each slot, 1 if it is to be listed, or is empty for all.
    """

    sync_mode: str  # "periodic", "batch" or "off" (S3)
    sync_ms: float  # how long the last sync has taken
    budget: Budget  # of all background work of the node (S5)
    writes_pages: bool  # flushes store large collections as pages, which release 0.4.0 cannot read (S10)
    is_paced: bool  # It is `overloaded`, because writes wait for a compaction of the full disk (S12).

    @property
    def awaited(self) -> int:
        """Returns the offset up to which the log must be synced before this node acknowledges what it has logged. It follows
        the end of the log in sync mode `batch`, and while the present sync takes too long (S3).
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
        """Returns about how many removals of members from large collections have left a tombstone since the start (V9)."""

    @property
    def written(self) -> int:
        """Returns the number of records that were appended to the commit log since this node started. Removals do not count."""

    @property
    def failed(self) -> bool:
        """Returns whether the commit log has failed. It then takes no entries until the disk has room, or until a restart
        (S3).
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
        """Returns whether the memtable is so full that this node has to refuse even the writes of other nodes."""

    def find(self, slot: int, row_key: bytes, known: bytes = b"") -> bytes | None:
        """Returns the record of a key, b"" if it has none, or None if the caller has to `load` it. `known` is a record that
        the caller has, or its checksum. If the stored record is the same, the result may be just that checksum.
        """

    def put(self, slot: int, row_key: bytes, base: bytes | None, record: bytes) -> None:
        """Puts a record into the memtable. The caller has to log it in the same turn. `base` is the checksum of the key's
        previous record, or None if that could not be read.
        """

    def peek_many(self, slots: Sequence[int], row_keys: Sequence[bytes]) -> list[bytes | None]:
        """Returns what `find` would for each key, but does not mark the keys as recently used. It is for background work."""

    def remove_many(self, slots: Sequence[int], row_keys: Sequence[bytes], present: Sequence[bytes]) -> None:
        """Removes the `present` records of these keys, all of one bucket. The caller has to log that in the same turn."""

    def replace_many(
        self, slots: Sequence[int], row_keys: Sequence[bytes], bases: Sequence[bytes], records: Sequence[bytes]
    ) -> list[int]:
        """Puts each record into the memtable if its key has none, or has one whose checksum is its base. Returns the ordinals
        of the others, whose key has a different record, or one that is not in memory.
        """

    def begin_ingestion(self) -> Ingestion:
        """Begins to bulk-load the rows of one other node. `writes_pages` must be true."""

    @property
    def ingested_share(self) -> float:
        """Returns how full the buffer for bulk-loaded rows is. At 1, it is flushed, and the senders of such rows have to wait."""

    def read_rows(self, slots: Sequence[int], start: bytes) -> Iterator[Run] | None:
        """Returns an iterator over the records in the ascending `slots` for a bulk transfer, or None if they cannot be read
        yet.

        It yields sorted lists of (key on the disk, record) from the key `start` on, each record at least as new as at this
        call. Only a worker may advance it. It raises RowsUnreadable if the disk fails.
        """

    def stage(
        self, slot: int, row_key: bytes, trees: Sequence[Tree], then: Callable[[list[Tree] | BaseException], None]
    ) -> None:
        """Writes the pages of a large collection to the disk before it becomes the key's record. `writes_pages` must be true.

        In a later turn, `then` gets the disk's error, or equal trees that refer to the written pages, and so take next to no
        memory. The pages are freed when nothing refers to them any more (S10).
        """

    def put_absent(self, slots: Sequence[int], row_keys: Sequence[bytes], records: Sequence[bytes]) -> list[int]:
        """Puts records into the memtable for the keys that certainly have none here, and returns the ordinals of the others.
        The caller has to log them in the same turn. No record may belong to a `memory` bucket.
        """

    def flush_taken(self) -> bool:
        """Returns whether all records from `put_absent` and from ingestions are flushed. If they are not, it requests a flush."""

    def drop_slots(self, slots: Sequence[int], approve: DropApproval) -> None:
        """Begins to remove the rows of these slots that the Merkle tree covers, without reading them (T4). It calls `approve`
        with the slots that it can drop now, and at once drops those that are returned. `is_dropping` must be false.
        """

    @property
    def is_dropping(self) -> bool:
        """Returns whether `drop_slots` is still at work. Once that work is done, no crash brings the dropped rows back."""

    def append(self, chunks: Sequence[bytes]) -> int:
        """Appends encoded chunks to the commit log, and returns its new end. On failure, it sets `failed` and raises
        LogFailed.
        """

    def sync_soon(self) -> None:
        """Starts a sync of the commit log up to its present end, in every sync mode but `off`. It does not wait for the sync."""

    def load(self, slot: int, row_key: bytes, then: Callable[[], None]) -> bool:
        """Loads a record from the disk, and then calls `then`. Calls for one key are answered in their order. Returns False,
        and loads nothing, if too many loads wait (B4).
        """

    def pin(self, row_key: bytes, user: object = None) -> None:
        """Keeps a key's record in memory once it is loaded, until each `user` that has pinned it has called `unpin` (R12,
        R17).
        """

    def unpin(self, row_key: bytes, user: object = None) -> None: ...

    def names(self, bucket: bytes, start: int, end: int, limit: int, then: NamesCallback) -> bool:
        """Lists (position, key) for a bucket, ascending and with deleted keys. Keys with one position stay in one list."""

    @property
    def tree(self) -> HashTrees:
        """Returns the Merkle trees of all buckets. They lack the latest writes until `fold` has added those (R5)."""

    def fold(self, limit: int) -> bool:
        """Adds up to `limit` recent writes to the Merkle trees, in about a microsecond each. Returns whether none is left."""

    def digests(self, start: int, end: int, limit: int, wanted: bytes, then: DigestsCallback) -> bool:
        """Lists (row key, checksum) for all buckets, in no order. With an empty `wanted`, it also corrects the Merkle leaves
        that lie completely in the range.
        """

    def part_hashes(self, start: int, end: int, part_bits: int, limit: int, then: HashesCallback) -> bool:
        """Hashes the records of a range within one slot as a Merkle leaf does, in parts of 2 ** `part_bits` positions. It is a
        listing, but `then` gets only the hashes of the finished parts, or none if the disk could not be read.
        """

    def records_in(self, slot: int) -> int:
        """Returns about how many records the Merkle tree covers in this slot."""

    def cached(self, start: int, end: int, limit: int, wanted: bytes, then: DigestsCallback) -> bool:
        """Lists (row key, checksum) for the `memory` buckets, which no Merkle tree covers (S7)."""

    def read_range(
        self, start: int, end: int, limit: int, wanted: bytes, bytes_max: int, then: DigestsCallback
    ) -> bool:
        """Lists (row key, record) for all buckets, up to about `bytes_max` bytes, without verifying the checksums. A large
        collection, or a record above `bytes_max`, is given by its checksum alone.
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
        """Lists (row key, checksum) of the records for which `accepts` is true. That may run in a worker, and a listed record
        may have been replaced by the time `then` is called.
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
        """Lists (row key, `verdict(record)`) for a bucket, in no order, and without the keys whose verdict is b"". It may also
        omit slots that are not `wanted`, and keys for which `matches` is false.

        `verdict` may run in a worker. It gets None for a damaged record, and may get None for a very large one.
        """

    def settle(self, limit: int) -> bool:
        """Counts up to `limit` recent writes, for two milliseconds at most. Returns whether the counts are up to date now."""

    def counts(self, bucket: bytes, wanted: bytes) -> Counts | None:
        """Returns a bucket's counts in the `wanted` slots, or None while those of one of them are being rebuilt (S9).

        They lack the writes that `settle` has not counted yet. The call takes up to two milliseconds. If `wanted` is empty, it
        returns the total of all slots at once, even during a rebuild.
        """

    def counts_by_slot(self, bucket: bytes) -> tuple[Mapping[int, int], Mapping[int, int]]:
        """Returns two mappings by slot: a bucket's packed counts, and how many of the counted keys `due` has found expired."""

    def expired_bytes(self, bucket: bytes) -> Mapping[int, int]:
        """Returns, by slot, how many bytes of a bucket belong to keys that have expired but are still stored."""

    def due(self, question: DueQuestion, then: DueCallback) -> None:
        """Passes to `then` the tombstones and expired records that may be ready for collection (S9). A record may have been
        replaced by then. Do not call this again before `then` has run.
        """

    def remains(self, row_keys: Sequence[bytes]) -> list[Remains | None]:
        """Returns the remains of each key that the store has lately found deleted or expired, and None for the others. It does
        not read the disk. `Remains.record` is enough for `remove_many`.
        """

    def read_remains(self, row_keys: Sequence[bytes], until_ms: int, then: Callable[[], None]) -> None:
        """Reads these records past the cache, so that `remains` knows the dead ones. Calls `then` at once or in a later turn."""

    def watch_expiries(self, buckets: frozenset[bytes]) -> None:
        """Turns `find_expired` on for the buckets with these numbers, and off for all others (R13)."""

    def find_expired(self, until_ms: int, then: ExpiredCallback) -> bool:
        """Looks in the watched buckets for keys that have expired by `until_ms`. Call it several times a second, and soon
        again if it returns True. `then` gets each key within about a second of its expiry, perhaps more than once.
        """

    def has_lost(self, slot: int, row_key: bytes) -> bool:
        """Returns whether the key's record counts as damaged now, after a read of one of its pages has failed (S4)."""

    def take_unpurged(self) -> list[tuple[int, bytes]]:
        """Returns (slot, row key) of each collection whose read has raised Unpurged since the last call. The caller has to get
        its dead members removed, which are too many to read in bounded memory (S10).
        """

    def scrub(self, wall_ms: int) -> list[tuple[int, bytes]]:
        """Tells the scrub the time, and returns (slot, row key) of each record that it has found damaged since the last call.
        An empty row key means that the keys of that slot could not be listed.
        """

    @property
    def losses(self) -> Losses: ...

    @property
    def backlog(self) -> Backlog: ...

    @property
    def held(self) -> Collection[bytes]:
        """Returns the prefixes of the emptied or dropped buckets whose old data must stay until a snapshot has saved it (S13).
        That includes the votes on their keys, and their late writes.
        """

    def set_live_buckets(
        self, live: Collection[bytes], fresh: Collection[bytes], void: Sequence[tuple[bytes, bytes]]
    ) -> None:
        """Makes the store ignore all rows except hints and those with a prefix in `live`. `fresh` has the prefixes without
        rows yet. `void` has ascending ranges of obsolete prefixes (low <= prefix < high), whose rows go in the background.
        """

    def set_memory_buckets(self, rules: Mapping[bytes, BucketRules], fresh: Collection[bytes]) -> None:
        """Gives the store the rules of the `memory` buckets by prefix (S7). `fresh` has the prefixes that have no rows yet."""

    @property
    def memory_keys(self) -> int:
        """Returns the number of keys in `memory` buckets."""

    def spill(self, slot: int, row_key: bytes) -> None:
        """Keeps a record that `victim` has chosen, by turning it into an ordinary row that is flushed to the disk."""

    def victim(self) -> tuple[int, bytes, bytes] | None:
        """Returns the slot, row key and record to evict next, or None if all `memory` buckets are within their limits."""

    def read_pages[T](self, job: Callable[[], T], then: Callable[[T | BaseException], None]) -> None:
        """Runs `job`, which mostly waits for pages, in a worker. `then` gets its result or its exception in a later turn. Many
        such jobs can wait for the disk at once, but only one of them computes at a time.
        """

    def checkpoint[T](self, job: Callable[[], T], then: Callable[[T | BaseException], None]) -> None:
        """Flushes all writes so far, and then runs `job` in a worker. `then` gets its result, or the error of either."""

    def compute[T](self, job: Callable[[], T], then: Callable[[T | BaseException], None]) -> None:
        """Runs a long job in a worker. `then` gets its result, or its exception, in a later turn."""

    def end_turn(self) -> bool:
        """Starts the disk operations that this turn has requested. Returns whether background work should run soon."""
