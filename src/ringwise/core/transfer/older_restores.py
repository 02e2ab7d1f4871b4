"""Takes the batches of `RW.RESTORE LOAD`, which the commands of 0.8.0 and earlier send (S8, T6). This file can go with them.

Such a batch is a list of (row key, record), which goes on as any batch of rows (restore.py), or a chunk of a large collection:

    the head | the entries of each tree, ascending: rows, removed fields, the derived tree | the same for further types

The two last trees follow from the rows, but to derive them would touch their pages in no order. So they are sent, and the owner
compares their hash with that of the entries that its rows demand.

Invariant: the owner ends with the state that it would make of the whole record, or with RecordDamaged.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial, reduce
from itertools import chain, repeat
from operator import lt, xor
from typing import Annotated, Self, cast

from msgspec import Meta, Struct, msgpack, structs
from xxhash import xxh3_64_digest, xxh3_64_intdigest

from ringwise.core.cluster.ring import slot_of_row
from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Progress
from ringwise.core.data.collections.deltas import Revisions
from ringwise.core.data.collections.derived import DERIVATIONS
from ringwise.core.data.collections.head import collection_in, is_inline
from ringwise.core.data.collections.indexed_collection import (
    IN_ORDER,
    TREES,
    IndexedCollection,
    derived_class,
    following,
    name_of,
    of_bodies,
    without_content,
)
from ringwise.core.data.collections.pages import Leaf, Snapshot
from ringwise.core.data.collections.rows import ListRows, Row, Rows
from ringwise.core.data.collections.totals import Totals
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.keys import BUCKET_BYTES, KEY_AT, may_have_pages, storage_key
from ringwise.core.data.merging import conversion
from ringwise.core.data.merging.validation import check_record, check_versions, fits_collection
from ringwise.core.data.record import CHECKSUM, ROW_TYPES, Dot, Record, is_row, pack
from ringwise.core.data.row_batch import RowBatch
from ringwise.core.data.types.or_map import SORTED
from ringwise.core.errors import Failure, Overloaded, RecordDamaged, Refused
from ringwise.core.jobs.job import Job
from ringwise.core.local.shared_state import NodeProtocol, SharedState
from ringwise.core.transfer.restore import BATCH_BYTES_MAX, CheckedBatch, RestoreReceiver, check_batch
from ringwise.core.transfer.tree_transfer import LOGGED_BYTES_MAX

BATCH_ROWS_MAX = 1_000
STAGED_BYTES_MAX = 64 * 1024 * 1024  # Pages of this size are staged at once, while the command waits.
CHUNK_BYTES = 512 * 1024  # A chunk has so many bytes of keys and values, and at most one page more.

_decode_row = msgpack.Decoder(Row).decode


class _Head(Struct, array_like=True, frozen=True):
    row_key: bytes
    checksum: bytes  # of the whole record
    content_types: list[str]
    rest: bytes  # the record without the members
    missing: list[Dot]


class RestoredChunk(Struct, frozen=True):
    head: _Head | None  # Only the first chunk has it.
    runs: list[tuple[int, list[bytes], list[bytes]]]  # a tree, and its next keys and values
    is_last: bool


_decode_batch = msgpack.Decoder(
    Annotated[list[tuple[bytes, bytes]], Meta(max_length=BATCH_ROWS_MAX)] | RestoredChunk
).decode


class OlderRestoreReceiver(NodeProtocol):
    """Takes the batches of `RW.RESTORE LOAD`, with which the `ringwise restore` of releases up to 0.8.0 sends a backup, one
    at a time.

    A batch has whole records, or one *chunk* of a large collection.
    """

    def __init__(self, shared: SharedState, receiver: RestoreReceiver) -> None:
        super().__init__(shared)
        self._receiver = receiver
        self._pieces = bytearray()
        self._is_storing = False
        self._assembly: Assembly | None = None

    def load(self, backup: str, offset: int, size: int, piece: bytes, done: Callable[[Failure | None], None]) -> None:
        """Takes one `piece` of a batch. The batch has `size` bytes, and the piece begins at `offset` in it. After the last
        piece, the method checks and stores the batch. Calls `done` with a Failure, or with None after a success.
        """
        self._receiver.run(partial(self._load, backup, offset, size, piece), done)

    def _load(self, backup: str, offset: int, size: int, piece: bytes, job: Job) -> None:
        if not offset:
            self._pieces.clear()
        self._receiver.check_room(backup)
        if self._is_storing:
            raise Overloaded("restore", 1)
        if size > BATCH_BYTES_MAX:
            raise Refused(f"a batch has at most {BATCH_BYTES_MAX} bytes")
        if offset != len(self._pieces) or offset + len(piece) > size:
            raise Refused("this piece does not continue the batch; run only one 'ringwise restore' at a time")
        self._pieces += piece
        if len(self._pieces) < size:
            return
        data = self._pieces
        self._pieces = bytearray()
        self._is_storing = True
        try:
            batch = self._receiver.checked_by_worker(job, partial(checked, data, self._assembly))
            if isinstance(batch, CheckedBatch):
                self._receiver.store_batch(job, backup, self._store.begin_ingestion(), batch)
            else:
                self._take_chunk(job, backup, *batch)
        finally:
            self._is_storing = False

    def _take_chunk(self, job: Job, backup: str, assembly: Assembly, is_complete: bool) -> None:
        """Stores a restored collection if it `is_complete`, and otherwise keeps it until its next chunk comes.

        `assembly` has the part of the collection that has come so far, as B-trees. The pages of these trees are first written
        to the disk if they take too much memory.
        """
        row_key = assembly.head.row_key
        slot = slot_of_row(row_key)
        self._receiver.admit(backup, [slot], [row_key[:BUCKET_BYTES]], assembly.stamp)
        if not may_have_pages(row_key):
            raise Refused("this bucket stores no pages, so its collections have to come whole")
        bytes_max = min(self._config.memtable_bytes, LOGGED_BYTES_MAX if is_complete else STAGED_BYTES_MAX)
        if assembly.memory_bytes > bytes_max:
            trees = self._receiver.wait_for_disk(job, partial(self._store.stage, slot, row_key, assembly.trees))
            assembly = structs.replace(assembly, trees=trees)
        self._assembly = None if is_complete else assembly
        if is_complete:
            self._receiver.replace(backup, row_key, assembly.record())


def checked(data: bytearray, assembly: Assembly | None = None) -> CheckedBatch | tuple[Assembly, bool]:
    """Decodes and checks a batch of `RW.RESTORE LOAD`, which has either whole records or one part of a large collection.

    For whole records, returns a `CheckedBatch`. For a part, returns `assembly` with that part added, and whether the
    collection is now complete. `assembly` has the earlier parts. Raises RecordDamaged or msgspec.DecodeError for bad input,
    and PageUnreadable if an earlier part cannot be read from the disk.
    """
    batch = _decode_batch(data)
    if not isinstance(batch, RestoredChunk):
        rows = {storage_key(_slot_of(row_key), row_key): record for row_key, record in batch}
        keys = sorted(rows)
        return check_batch(RowBatch(keys, [rows[key] for key in keys]))
    if batch.head is not None:
        _slot_of(batch.head.row_key)
        assembly = Assembly.of(batch.head)
    if assembly is None:
        raise RecordDamaged("this node lacks the first chunks of a collection; has it restarted?")
    assembly = assembly.with_chunk(batch)
    return assembly, batch.is_last and bool(assembly.record())


def _slot_of(row_key: bytes) -> int:
    """Returns the slot of a row key that a client has sent. Raises RecordDamaged if the row key is malformed."""
    if len(row_key) < KEY_AT or len(row_key) != KEY_AT + int.from_bytes(row_key[BUCKET_BYTES:KEY_AT]):
        raise RecordDamaged("its row key has a wrong length")
    return slot_of_row(row_key)


def needs_chunks(row_key: bytes, record: bytes) -> bool:
    """Returns whether `RW.RESTORE LOAD` has to send this record in several parts. That is so for a collection that its owners
    store as the pages of a B-tree, rather than as one value.
    """
    state = collection_in(record)
    return state is not None and state.rows.size > 0 and not is_inline(state) and may_have_pages(row_key)


def chunks_of(row_key: bytes, record: bytes) -> Iterator[bytes]:
    """Splits a large collection into parts of about CHUNK_BYTES, and yields each part as an encoded batch for `RW.RESTORE
    LOAD`. Raises PageUnreadable if the collection cannot be read from the disk.
    """
    state = collection_in(record)
    assert state is not None
    if sorted_set := state.by_type.get(SORTED.entry):
        sorted_set.in_order()
    rest = conversion.with_state(record, records.encode(state.with_siblings(list(state.others))))
    head: _Head | None = _Head(row_key, record[CHECKSUM], list(state.by_type), rest, sorted(state.progress.missing))
    chunk = RestoredChunk(head, [], False)
    size = 0
    for number, tree in enumerate(state.trees):
        for keys, values in tree.runs(0, tree.size):
            if size >= CHUNK_BYTES:
                yield pack(chunk)
                chunk = RestoredChunk(None, [], False)
                size = 0
            if not chunk.runs or chunk.runs[-1][0] != number:
                chunk.runs.append((number, [], []))
            chunk.runs[-1][1].extend(keys)
            chunk.runs[-1][2].extend(values)
            size += sum(map(len, keys)) + sum(map(len, values))
    yield pack(structs.replace(chunk, is_last=True))


class Assembly(Struct, frozen=True):
    """Has the *chunks*, the successive parts of one large collection, that a restore has sent so far. The methods raise
    RecordDamaged if the chunks are invalid. An assembly never changes, so a chunk that was refused can come again.

    Each data type in the collection has three B-trees: the members, the removed fields, and an index that is derived from the
    members, such as the order by score.
    """

    head: _Head
    rest: Record
    ballots_stamp: int
    totals: Sequence[Totals]  # of each type
    trees: Sequence[Tree]
    lacking: int = 0  # the hash of the entries that the members need in the other trees, and that have not come yet

    @classmethod
    def of(cls, head: _Head) -> Self:
        stamp = check_record(head.rest)
        roles = head.content_types
        rest = records.unpack(head.rest)
        if not 0 < len(roles) == len({*roles} & {*ROW_TYPES}) or any(map(is_row, rest.siblings)):
            raise RecordDamaged("its head has members, or no type")
        if not fits_collection(head.rest):
            raise RecordDamaged("its head has no form that a large collection has")
        kinds = [kind for role in roles for kind in (ListRows if role in IN_ORDER else Rows, Tree, derived_class(role))]
        snapshot = Snapshot()
        trees = [kind.with_root(Leaf([], [], 0), snapshot) for kind in kinds]
        return cls(head, rest, stamp, [Totals() for _ in roles], trees)

    @property
    def stamp(self) -> int:
        """Returns the greatest timestamp in the chunks so far."""
        return max(
            self.ballots_stamp, *(each.stamp for each in self.totals), *(each.stamp for each in self.rest.siblings)
        )

    @property
    def memory_bytes(self) -> int:
        return sum(tree.memory_bytes for tree in self.trees)

    def with_chunk(self, chunk: RestoredChunk) -> Self:
        """Checks the next chunk, and returns a new assembly that includes that chunk. Call it in a worker thread. Raises
        PageUnreadable if an earlier chunk cannot be read from the disk.
        """
        trees = list(self.trees)
        totals = list(self.totals)
        lacking = self.lacking
        for number, keys, values in chunk.runs:
            if not 0 <= number < len(trees):
                raise RecordDamaged("its entries belong to no tree")
            tree = trees[number]
            (body, is_index) = divmod(number, TREES)
            is_run = keys and len(keys) == len(values) and all(map(lt, keys, keys[1:]))
            if not is_run or tree.count_before(keys[0]) != tree.size:
                raise RecordDamaged("its entries are out of order")
            if is_index:
                lacking ^= _hash_of(number, zip(keys, values, strict=True))
            for at in () if is_index else range(0, len(keys), records.PIECE):
                names, rows = self._rows_in(body, keys[at : at + records.PIECE], values[at : at + records.PIECE])
                totals[body] = totals[body].after([*chain.from_iterable(rows)], ())
                lacking ^= self._demanded(body, names, rows)
            trees[number] = tree.with_entries(dict(zip(keys, values, strict=True)))
        for body in range(len(totals)) if chunk.is_last else ():
            totals[body] = structs.replace(totals[body])
            totals[body].note_ends(trees[body * TREES + 2] or None)
        return structs.replace(self, trees=trees, totals=totals, lacking=lacking)

    def record(self) -> bytes:
        """Returns the record of the collection, once its last chunk has come.

        Raises RecordDamaged if the checksum is wrong, or the collection's indexes do not match its members.
        """
        bodies = list(map(self._body, range(len(self.totals))))
        rest = self.rest
        state = of_bodies(bodies, rest.siblings, Progress.of(rest, self.head.missing), rest.world, rest.partial)
        record = conversion.with_state(self.head.rest, state)
        if self.lacking or not all(body.rows.size for body in bodies) or record[CHECKSUM] != self.head.checksum:
            raise RecordDamaged("its parts do not add up")
        return record

    def _body(self, at: int) -> IndexedCollection:
        empty = self._empty(at)
        (rows, removed, derived) = self.trees[at * TREES : (at + 1) * TREES]
        index = derived if derived.size or empty.kind is SORTED else None
        return following(empty, cast("Rows", rows), (), self.totals[at], Progress({}), Revisions(), removed, index)

    def _empty(self, body: int) -> IndexedCollection:
        return without_content(self.head.content_types[body], 0, 0)

    def _rows_in(self, body: int, keys: list[bytes], values: list[bytes]) -> tuple[list[bytes], list[Row]]:
        """Decodes and checks entries of the B-tree of members. Returns the names of the members, and the versions of each
        member. `body` is the index of the members' data type in `head.content_types`.
        """
        role = self.head.content_types[body]
        rows = list(map(_decode_row, values))
        context = Progress.of(self.rest)
        names = keys if role in IN_ORDER else [key[Rows.hash_bytes :] for key in keys]
        if names is not keys and [xxh3_64_digest(name) + name for name in names] != keys:
            raise RecordDamaged("a member is not under its hash")
        if not all(rows) or list(map(pack, rows)) != values:
            raise RecordDamaged("a row is not in its canonical form")
        check_versions(chain.from_iterable(rows))
        for name, row in zip(names, rows, strict=True):
            for each in row:
                if not each.content_type.startswith(role) or name_of(each) != name:
                    raise RecordDamaged("a version is in the row of another member")
                if not context.has_seen((each.actor, each.counter)):
                    raise RecordDamaged("a version is not covered by its context")
            if len(row) > 1 and tuple(sorted(set(row), key=records.order)) != row:
                raise RecordDamaged("the versions of a member are out of order")
        return names, rows

    def _demanded(self, body: int, names: list[bytes], rows: list[Row]) -> int:
        """Computes the entries that these members require in the tree of removed fields and in the derived index. Returns the
        combined hash of those entries, against which the caller checks the entries that were sent.

        `rows` has the versions of each member. `body` is the index of the members' data type in `head.content_types`.
        """
        stamps = zip(names, map(self._empty(body).removal_stamp, rows), strict=True)
        derivation = DERIVATIONS.get(self.head.content_types[body])
        derived = filter(None, map(derivation.entry_of, names, rows)) if derivation else ()
        removed = [(name, stamp) for name, stamp in stamps if stamp]
        return _hash_of(body * TREES + 1, removed) ^ _hash_of(body * TREES + 2, derived)


def _hash_of(tree: int, entries: Iterable[tuple[bytes, bytes]]) -> int:
    return reduce(xor, map(xxh3_64_intdigest, map(pack, entries), repeat(tree)), 0)
