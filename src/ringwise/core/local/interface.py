"""The interface between the core and storage.

Reads from memory return at once. Whatever needs the disk calls back in a later turn.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, Protocol, TypeAlias, TypeVar

from msgspec import Struct

from ringwise.core.budget import Budget
from ringwise.core.cluster.document import BucketRules
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.merging.field_times import Expired
from ringwise.core.data.record import CHECKSUM_BYTES
from ringwise.core.data.row_batch import RowBatch, Run
from ringwise.core.local.counts import Counts
from ringwise.core.local.lost_range import Losses

T = TypeVar("T")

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
        """Returns the number of slots whose summaries (Merkle tree, counts and expiry index) the scrub has to rebuild.

        That includes slots that the cluster does not use.
        """
        return self.unknown.count(1)


class SlotRoots(Protocol):
    @property
    def roots(self) -> Mapping[int, int]:
        """Returns the roots of a bucket's Merkle trees, for the slots that it uses."""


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
    """Stores the batches of one sender, past the log and the memtable (storage/bulk/ingestion.py).

    Reads find the rows at once, but a crash loses them until `Store.flush_taken` is true. So until then, the node must not
    count as one that has these rows.
    """

    @property
    def staged_roots(self) -> Mapping[int, int]:
        """Returns, by slot, what the large collections that `take_collections` has yet to return will add to the Merkle roots."""

    def prepare(self, batch: RowBatch, known_stamp: int) -> Callable[[], Any]:
        """Returns a function for a worker thread, which checks a batch of rows and computes its summaries for `commit`.

        That function raises RecordDamaged for a malformed batch. This method itself raises LogFailed if the log has failed.
        """

    def commit(self, prepared: Any, in_haste: bool) -> Ingested | None:
        """Stores a batch that `prepare` has prepared, and returns what has become of its rows.

        Returns None if the preparation is outdated, so that the batch has to be prepared again. With `in_haste`, no client
        waits for this node, so its flushes need no pauses.
        """

    @property
    def has_collections(self) -> bool:
        """Returns whether `take_collections` has more to give, now or after a flush."""

    def take_collections(self, limit: int) -> dict[bytes, bytes]:
        """Returns, by row key, up to `limit` received large collections whose pages are on the disk by now.

        No key refers to these pages yet (S10). The caller stores each collection as the record of its key; otherwise its
        pages are freed.
        """


class Store(Protocol):
    """The interface to this node's records, which are found by slot and row key. storage/store.py implements it."""

    sync_mode: str  # "periodic", "batch" or "off" (S3)
    budget: Budget  # of all background work of the node (S5)
    writes_pages: bool  # flushes store large collections as pages, which release 0.4.0 cannot read (S10)
    is_paced: bool  # It is `overloaded`, because writes wait for a compaction of the full disk (S12).

    @property
    def waits_for_sync(self) -> bool:
        """Returns whether writes are acknowledged only when they are on the disk.

        That holds in sync mode `batch`, and while the present sync takes too long (S3).
        """

    @property
    def slow_sync_ms(self) -> float:
        """Returns how many milliseconds a sync takes if the last syncs have all been slow, and otherwise 0 (R6)."""

    @property
    def position(self) -> int:
        """Returns the position of the end of the commit log."""

    @property
    def synced(self) -> int:
        """Returns the position in the commit log up to which everything is on the disk."""

    @property
    def removed_members(self) -> int:
        """Returns about how many removals from large collections have left a member tombstone since the start (V9)."""

    @property
    def written(self) -> int:
        """Returns the number of records that were logged since the start, without removals."""

    @property
    def failed(self) -> bool:
        """Returns whether the commit log has failed. It then takes no entries until there is room again, or a restart (S3)."""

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
        """Returns whether the memtable has no room even for the writes that other nodes have begun."""

    def find(self, slot: int, row_key: bytes, known: bytes = b"") -> bytes | None:
        """Returns the record of a key, b"" if it has none, or None if it is not in memory and has to be loaded by `load`.

        If `known` begins with the checksum of the record, it may return only that checksum.
        """

    def put(self, slot: int, row_key: bytes, base: bytes | None, record: bytes) -> None:
        """Puts a record into the memtable. The caller appends it to the log in the same turn.

        `base`: the checksum of the record that it replaces, or None if that one could not be read.
        """

    def peek_many(self, slots: Sequence[int], row_keys: Sequence[bytes]) -> list[bytes | None]:
        """Returns for each key what `find` would, but does not count as a use of the keys. It is meant for background work."""

    def remove_many(self, slots: Sequence[int], row_keys: Sequence[bytes], present: Sequence[bytes]) -> None:
        """Removes the `present` record of each key in the memtable. The caller logs the removals in the same turn.

        All rows are of one incarnation of one bucket.
        """

    def replace_many(
        self, slots: Sequence[int], row_keys: Sequence[bytes], bases: Sequence[bytes], records: Sequence[bytes]
    ) -> list[int]:
        """Puts each record whose base is the checksum of the present one, or whose key has no record.

        Returns the positions of all others: their keys have another record, or one that is not in memory.
        """

    def begin_ingestion(self) -> Ingestion:
        """Returns a new `Ingestion`, which stores one sender's batches of rows past the log. `writes_pages` must be true."""

    @property
    def ingested_share(self) -> float:
        """Returns how full the memory for ingested rows is. At 1, they are flushed, and senders have to wait."""

    def read_rows(self, slots: Sequence[int], start: bytes) -> Iterator[Run] | None:
        """Returns the records of all buckets in these ascending slots, from a storage key on, for a `BatchMaker`.

        Each record is at least as new as it is now. Only a worker may advance the result, which raises RowsUnreadable if the
        disk fails. None means that the caller has to ask again later.
        """

    def stage(
        self, slot: int, row_key: bytes, trees: Sequence[Tree], then: Callable[[list[Tree] | BaseException], None]
    ) -> None:
        """Writes the pages of a large collection to the disk before that collection becomes the key's record (S10).

        In a later turn, `then` gets the disk's error, or trees with the same content as `trees` that refer to the written
        pages, and so take next to no memory. The pages are freed when nothing refers to them any more. `writes_pages` must be
        true.
        """

    def put_absent(self, slots: Sequence[int], row_keys: Sequence[bytes], records: Sequence[bytes]) -> list[int]:
        """Puts those records of another owner whose keys are surely absent, and returns the positions of the other records.

        The caller appends the records in the same turn. They are of no `memory` bucket.
        """

    def flush_taken(self) -> bool:
        """Returns whether all records from `put_absent` and from ingestions are in the engine. If not, they are flushed soon."""

    def drop_slots(self, slots: Sequence[int], approve: DropApproval) -> None:
        """Removes all rows of some slots that the Merkle tree covers, unread (T4). Call it only if no drop is under way.

        `approve` gets those of the slots that the store can drop now, and returns those that it is to drop in the same step.
        """

    @property
    def is_dropping(self) -> bool:
        """Returns whether `drop_slots` is still at work. Once it has ended, no crash brings the dropped rows back."""

    def append(self, chunks: Sequence[bytes]) -> int:
        """Appends to the commit log, and returns its new end. Raises LogFailed, and then `failed` is set."""

    def sync_soon(self) -> None:
        """Starts a sync of the commit log up to its present end, in every sync mode but `off`. It does not wait for the sync."""

    def load(self, slot: int, row_key: bytes, then: Callable[[], None]) -> bool:
        """Loads a record from the disk, and then calls `then`. Calls for one key are answered in their order.

        Returns False, and loads nothing, if too many loads wait (B4).
        """

    def pin(self, row_key: bytes, user: object = None) -> None:
        """Keeps a key's record in memory once it is loaded, however small the cache is, until each user has unpinned it (R12,
        R17).
        """

    def unpin(self, row_key: bytes, user: object = None) -> None: ...

    def names(self, bucket: bytes, start: int, end: int, limit: int, then: NamesCallback) -> bool:
        """Lists the bucket's keys with start <= position < end (core/data/keys.py): about `limit` of them, deleted ones included.

        `then` is called at once or in a later turn. It gets pairs (position, key) in ascending order, and the position up to
        which the list is complete; keys of one position are never separated. It gets None in place of the list if the disk
        could not be read. Returns False if too many wait (B4).
        """

    @property
    def tree(self) -> HashTrees:
        """Returns the Merkle trees of all buckets. They lack the latest writes until `fold` has added these (R5)."""

    def fold(self, limit: int) -> bool:
        """Adds up to `limit` written keys to the tree, in about a microsecond each. Returns whether the tree has them all."""

    def digests(self, start: int, end: int, limit: int, wanted: bytes, then: DigestsCallback) -> bool:
        """Lists about `limit` rows of all buckets with start <= position < end. Returns False if too many listings wait (B4).

        `then` gets pairs (row key, checksum of the record) in any order, or None if the disk could not be read, and the
        position up to which the list is complete. `wanted` has a byte for each slot, 1 or 0. If it is empty, all slots are
        wanted, and the leaves of the Merkle tree that lie completely in the range are corrected.
        """

    def part_hashes(self, start: int, end: int, part_bits: int, limit: int, then: HashesCallback) -> bool:
        """Hashes the parts of a range within one slot, as the tree hashes its leaves. A part has 2 ** `part_bits` positions.

        `then` gets the hashes of the first parts, as far as about `limit` rows reach, and none if the disk could not be read.
        Returns False if too many wait (B4).
        """

    def records_in(self, slot: int) -> int:
        """Returns about how many records the tree of a slot stands for."""

    def cached(self, start: int, end: int, limit: int, wanted: bytes, then: DigestsCallback) -> bool:
        """Lists about `limit` rows of the `memory` buckets, which are in no Merkle tree, with start <= position < end (S7).

        `wanted` and `then` are as for `digests`. Returns False if too many listings wait (B4).
        """

    def read_range(
        self, start: int, end: int, limit: int, wanted: bytes, bytes_max: int, then: DigestsCallback
    ) -> bool:
        """Lists rows of all buckets with start <= position < end together with their records, about `bytes_max` bytes of
        them.

        The records are not checked. For a large collection, and a record above `bytes_max`, it lists only the checksum. The
        other arguments are as for `digests`. Returns False if too many listings wait (B4).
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
        """Lists the row keys and checksums of the records in a range of positions for which `accepts` is true.

        A worker may call `accepts`, and the records may have been replaced meanwhile. The other arguments are as for
        `digests`. Returns False if too many listings wait (B4).
        """

    def with_keys(self, bucket: bytes, start: int, end: int, limit: int) -> tuple[bytearray, int, dict[int, int]]:
        """Finds the slots that a scan of a bucket may skip, because they have no live key.

        Returns three things: a byte for each slot, which is 0 if it may be skipped; the position up to which that holds; and
        the Merkle roots of the slots that have only dead records. The bytes are empty unless most records are dead.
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
        """Lists about `limit` keys of a bucket with start <= position < end, each with the result of `verdict` for its
        record.

        `then` gets pairs (row key, verdict) in any order, without those whose verdict is b"", and the position up to which
        the list is complete. The list may also lack the slots that are not `wanted`, and the keys for which `matches` is
        false.

        A worker may call `verdict`. It gets None for a record that is damaged, and may for one too large to read along.
        Returns False if too many listings wait (B4).
        """

    def settle(self, limit: int) -> bool:
        """Adds up to `limit` written keys to the counts, for two milliseconds at most. Returns whether the counts are up to
        date.
        """

    def counts(self, bucket: bytes, wanted: bytes) -> Counts | None:
        """Returns the counts of a bucket in the `wanted` slots, or None while some of these slots are not ready (S9).

        Writes that `settle` has not added yet are missing. The call takes up to two milliseconds. If `wanted` is empty, it
        returns the counts of all slots at once, ready or not.
        """

    def counts_by_slot(self, bucket: bytes) -> tuple[Mapping[int, int], Mapping[int, int]]:
        """Returns two mappings by slot: a bucket's packed counts, and how many of the counted keys have expired.

        The second has the keys that `due` has found expired, and whose records stay for now.
        """

    def expired_bytes(self, bucket: bytes) -> Mapping[int, int]:
        """Returns, by slot, how many of a bucket's counted bytes belong to keys that have expired but are still stored."""

    def due(self, question: DueQuestion, then: DueCallback) -> None:
        """Looks in the expiry index for records that may be ready for collection, and passes them to `then` (S9).

        The records may have been replaced meanwhile. Ask one question at a time.
        """

    def remains(self, row_keys: Sequence[bytes]) -> list[Remains | None]:
        """Returns for each row key what tombstone collection needs to know of its record, without a read from the disk.

        An entry is None unless the store has lately found that record to be deleted or expired. The `record` in an entry may
        be shortened, but is enough for `remove_many`.
        """

    def read_remains(self, row_keys: Sequence[bytes], until_ms: int, then: Callable[[], None]) -> None:
        """Reads records from the disk, bypassing the cache, so that `remains` can answer for the deleted and expired ones.

        It calls `then` now or in a later turn.
        """

    def watch_expiries(self, buckets: frozenset[bytes]) -> None:
        """Turns `find_expired` on for the buckets with these numbers, and off for all others (R13)."""

    def find_expired(self, until_ms: int, then: ExpiredCallback) -> bool:
        """Looks for keys of the watched buckets that have expired by `until_ms`. Returns whether more work is waiting.

        Call it several times a second, and soon again if it returns True. `then` gets each key at most about a second after
        its expiry, and perhaps more than once.
        """

    def has_lost(self, slot: int, row_key: bytes) -> bool:
        """Returns whether the key's record counts as damaged now, after a read of one of its pages has failed (S4)."""

    def take_unpurged(self) -> list[tuple[int, bytes]]:
        """Returns the slot and row key of each collection whose read has raised Unpurged since the last call, and forgets
        them.

        Such a collection cannot be read in bounded memory until the node has dropped its ended members (S10).
        """

    def scrub(self, wall_ms: int) -> list[tuple[int, bytes]]:
        """Tells the scrub the time. Returns (slot, row key) of the records that it has found damaged since the last call, with
        an empty row key for a place that could not be listed."""

    @property
    def losses(self) -> Losses: ...

    @property
    def backlog(self) -> Backlog: ...

    @property
    def held(self) -> Collection[bytes]:
        """Returns the row key prefixes of the flushed or dropped buckets whose data must stay until a backup's snapshot has
        them (S13).

        That includes their Paxos votes and their late writes (late_writes.py).
        """

    def set_live_buckets(
        self, live: Collection[bytes], fresh: Collection[bytes], void: Sequence[tuple[bytes, bytes]]
    ) -> None:
        """Sets the incarnations of buckets that exist. From now on, only their rows and the hints count.

        An incarnation is named by the six bytes with which its row keys begin. `fresh` has those that have just begun, and
        have no rows yet. `void` has ascending ranges of other prefixes (low <= prefix < high), whose rows are removed in the
        background.
        """

    def set_memory_buckets(self, rules: Mapping[bytes, BucketRules], fresh: Collection[bytes]) -> None:
        """Sets the buckets that have the engine `memory`, by their prefixes, with their rules (S7). `fresh` ones have no rows
        yet.
        """

    @property
    def memory_keys(self) -> int:
        """Returns the number of keys in `memory` buckets."""

    def spill(self, slot: int, row_key: bytes) -> None:
        """Turns a record that `victim` has chosen into an ordinary row, which goes to the disk, instead of evicting it."""

    def victim(self) -> tuple[int, bytes, bytes] | None:
        """Returns the slot, row key and record to evict next, or None if all `memory` buckets are within their limits."""

    def read_pages(self, job: Callable[[], T], then: Callable[[T | BaseException], None]) -> None:
        """Runs a job that mostly waits for pages in a worker. `then` gets its result, or its exception, in a later turn.

        Many such jobs wait for the disk side by side, and one computes at a time.
        """

    def checkpoint(self, job: Callable[[], T], then: Callable[[T | BaseException], None]) -> None:
        """Flushes all writes so far, and then runs a job in a worker. `then` gets its result, or the error of either."""

    def compute(self, job: Callable[[], T], then: Callable[[T | BaseException], None]) -> None:
        """Runs a long job in a worker. `then` gets its result, or its exception, in a later turn."""

    def end_turn(self) -> bool:
        """Starts the work for the disk that the turn has collected. Returns whether its background work should run soon."""
