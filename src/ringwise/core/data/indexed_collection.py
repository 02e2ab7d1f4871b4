"""Large collections, indexed by member (V3, V4). So the cost of a change does not depend on the size of the collection.

A record of 4 KiB or more with members or fields is decoded once, and kept as an `IndexedCollection`: a hash array mapped trie
with the versions of each member, or the chunks of a list (core/data/list_rows.py). It is never changed. A write makes the next
state, which shares nearly all of it, and a *delta* (core/data/deltas.py). The log and the other owners get only the delta:

    SADD k m   state ──▶ state'   delta: dot 7, m          the hash of the new version is added to the checksum (record.py)
    SREM k m   state' ─▶ state''  delta: dot 7, dot 8, m   the version with dot 7 goes; dot 8 is the mark of the removal

If a change arrives before one that it covers, the earlier one is *missing* until it comes, too (core/data/causal_context.py).

collection_changes.py applies deltas, collection_merge.py joins states, and collection_excerpts.py sends single members.

As bytes, such a record is its checksum and its form. So most code need not know about it; disks get `record.encoded`. It
behaves as the bytes of the same state do: tests/core/data/test_indexed_collection.py holds both to it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from importlib.util import find_spec
from itertools import chain
from typing import TYPE_CHECKING, TypeAlias

import msgspec
from xxhash import xxh3_64_intdigest

from ringwise.core.data import or_map as maps
from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Progress
from ringwise.core.data.counter import EXPIRY, cut_in
from ringwise.core.data.deltas import Revisions
from ringwise.core.data.list_rows import ListRows
from ringwise.core.data.or_map import Field, Kind
from ringwise.core.data.or_set import MARK, MEMBER
from ringwise.core.data.record import (
    CHECKSUM_BYTES,
    FORM_AT,
    REGISTER_BASE_AT,
    ROWS,
    ROWS_BODY_AT,
    WITH_MISSING,
    Dot,
    Indexed,
    LargeRegister,
    Record,
    Sibling,
    is_row,
)
from ringwise.core.data.sorted_index import ScoredMember, SortedIndex, sorted_in_runs

if TYPE_CHECKING or find_spec("immutables") is None:
    from ringwise.core.data.shared_map import SharedMap as Map
else:
    from immutables import Map

INDEX_FROM_BYTES_DEFAULT = 4096  # with fewer bytes, a look at all members is faster than an index
INDEX_FROM_BYTES = INDEX_FROM_BYTES_DEFAULT  # the simulator and the tests change it
OTHERS_MAX = 64  # versions that belong to no member: marks, registers, values that were written at the same time
ROLE_CHARS = (
    2  # of the content type of a member or an entry; contributions and removals have a third (core/data/or_map.py)
)
ROW_BYTES = 200  # of memory for each member, beside its versions as bytes
ORDERED_FROM = 500  # members of a sorted set: from here on it has a sorted index
ENCODED_MAX = 4  # encoded states that are kept
DECODED_MAX = 4  # indexed collections that are kept, of records that the store has as bytes
_WITH_MISSING = WITH_MISSING[0]
_NEVER = 1 << 64  # above any stamp
_VERSION_BYTES_MIN = 40
CONTRIBUTIONS = {kind.contribution for kind in maps.KINDS.values()}
ELEMENT = maps.LIST.entry

Rows: TypeAlias = "Map[tuple[Sibling, ...]] | ListRows"


class Totals(msgspec.Struct):
    """Sums and limits over all versions of a collection, which a change updates without a look at the other versions."""

    hash: int = 0  # XOR of the hashes of all versions
    size: int = 0  # of all versions as bytes
    stamp: int = 0  # the greatest stamp, which is also the greatest ever seen
    oldest_stamp: int = _NEVER  # no member has a smaller one
    baseless: int = 0  # contributions that name a cut (core/data/or_map.py)
    oldest_cut: int = _NEVER  # none of them names a smaller one

    def add(self, version: Sibling) -> None:
        code, stamp = records.pack(version), version.stamp
        self.hash ^= xxh3_64_intdigest(code)
        self.size += len(code)
        if stamp > self.stamp:
            self.stamp = stamp
        if stamp < self.oldest_stamp and is_row(version):
            self.oldest_stamp = stamp
        if version.content_type in CONTRIBUTIONS and (cut := _cut_of(version)) is not None:
            self.baseless += 1
            self.oldest_cut = min(self.oldest_cut, cut)

    def remove(self, version: Sibling) -> None:
        code = records.pack(version)
        self.hash ^= xxh3_64_intdigest(code)
        self.size -= len(code)
        if version.content_type in CONTRIBUTIONS and _cut_of(version) is not None:
            self.baseless -= 1


def _cut_of(contribution: Sibling) -> int | None:
    return cut_in(maps.unpack_field(contribution.value)[1])


class IndexedCollection(Indexed):
    """One state of a set, a hash, a sorted set or a list."""

    content_type: str  # of its members or entries
    kind: Kind | None  # of a hash or a sorted set
    rows: Rows  # the versions of each member or field
    others: tuple[Sibling, ...]  # the versions that belong to none
    totals: Totals
    progress: Progress
    world: int
    partial: int
    # Fields that do not exist, but of which a removal has left versions: the greatest stamp of these.
    removed: Map[int]
    sorted_index: SortedIndex | None
    revisions: Revisions
    question: bytes = b""  # of a reader with this state that asks about all members (core/data/collection_sync.py)
    confirmation: bytes = (
        b""  # the versions that `with_confirmation` sends again: a delta, or an excerpt if there are none
    )
    unconfirmed: IndexedCollection | None = None  # this state without `confirmation`
    outline: bytes = b""  # of a state that was loaded from the disk (core/data/outline.py)

    @property
    def vector(self) -> Mapping[bytes, int]:
        return self.progress.vector

    @property
    def cloud(self) -> frozenset[Dot]:
        return self.progress.cloud

    @property
    def oldest_stamp(self) -> int:
        return self.totals.oldest_stamp

    @property
    def baseless(self) -> int:
        return self.totals.baseless

    @property
    def oldest_cut(self) -> int:
        return self.totals.oldest_cut

    @property
    def is_pure(self) -> bool:
        """Whether the key has nothing but this collection."""
        return all(each.content_type in (MARK, EXPIRY) for each in self.others)

    def versions(self) -> Iterator[Sibling]:
        return chain(chain.from_iterable(self.rows.values()), self.others)

    def versions_of(self, names: Iterable[bytes]) -> list[Sibling]:
        """The versions of these members, and those that belong to none."""
        return [*(each for name in set(names) for each in self.rows.get(name, ())), *self.others]

    def has_version(self, version: Sibling) -> bool:
        return version in (self.rows.get(name_of(version), ()) if is_row(version) else self.others)

    def state(self) -> Record:
        siblings = [*self.versions()]
        records.sort_siblings(siblings)
        return self.with_siblings(siblings)

    def with_siblings(self, siblings: list[Sibling]) -> Record:
        """A state that has seen the same, with these siblings."""
        vector, cloud, _ = self.progress.lists()
        return Record(vector, cloud, siblings, self.world, self.partial)

    def encoded(self) -> bytes:
        """The bytes of the record. The last ones are kept, since each owner and the disk asks for them. They are kept by
        checksum: to keep a state of a sorted set would keep all later differences, too (core/data/sorted_index.py)."""
        checksum = self[:CHECKSUM_BYTES]
        record = _encoded.get(checksum)
        if record is None:
            if len(_encoded) >= ENCODED_MAX:
                del _encoded[next(iter(_encoded))]
            record = records.encode_rows(checksum, self.state(), sorted(self.progress.missing))
            _encoded[checksum] = record
        return record

    def in_order(self) -> Sequence[ScoredMember]:
        """The members of a sorted set, not to be kept (core/data/sorted_index.py)."""
        self.sort_members()
        assert self.sorted_index is not None
        members: Sequence[ScoredMember] = self.sorted_index.members()
        return members

    def sort_members(self) -> None:
        """Makes their index. With 100,000 members this takes a quarter of a second. So the worker that loads such
        a set does it, and others get their index when they are made, or while they are small."""
        if self.sorted_index is None and self.kind is maps.SORTED:
            self.sorted_index = SortedIndex.of(chain.from_iterable(self.ordered(*row) for row in self.rows.items()))

    def ordered(self, name: bytes, versions: tuple[Sibling, ...]) -> list[ScoredMember]:
        """A member as the index has it; nothing if it does not exist."""
        if not versions:
            return []
        if self._is_simple(versions):
            return [(maps.score_in(versions[0]), name)]
        assert self.kind is not None
        field = Field(self.kind, versions, 0)
        return [(field.score, name)] if field.exists else []

    def _is_simple(self, versions: tuple[Sibling, ...]) -> bool:
        """Whether a field has an entry and nothing else, as most have."""
        return len(versions) == 1 and versions[0].content_type == self.content_type

    def update_removed(self, removed: Map[int], changed: Mapping[bytes, tuple[Sibling, ...]]) -> None:
        """Sets `removed` from that of an earlier state, and the versions of the fields that have changed since."""
        for name, versions in changed.items():
            if versions and not self._is_simple(versions) and self.kind and not Field(self.kind, versions, 0).exists:
                removed = removed.set(name, max(each.stamp for each in versions))
            elif name in removed:
                removed = removed.delete(name)
        self.removed = removed


_encoded: dict[bytes, bytes] = {}


def name_of(row: Sibling) -> bytes:
    """The member or field that a version belongs to."""
    value = row.value
    return value if row.content_type[:ROLE_CHARS] == MEMBER else value[4 : 4 + int.from_bytes(value[:4], "big")]


def as_indexed(record: bytes) -> IndexedCollection | None:
    """A record as an indexed collection; None if it is small, or something else. HOT: several times for each write of a
    member."""
    if type(record) is not bytes:
        return record if isinstance(record, IndexedCollection) else None
    size = len(record)
    # With missing changes, it is indexed at any size, since other code does not know about them.
    if size <= ROWS_BODY_AT or (size < INDEX_FROM_BYTES and record[ROWS_BODY_AT] != _WITH_MISSING):
        return None
    return _decode(record) if record[FORM_AT] == ROWS else None


@lru_cache(maxsize=DECODED_MAX)
def _decode(record: bytes) -> IndexedCollection | None:
    return index_state(*records.decode_rows(record)) if records.is_intact(record) else None


def indexed_if_large(record: bytes) -> bytes:
    """A record from a disk or a peer in the form in which the store keeps it."""
    if isinstance(record, LargeRegister):
        return record
    if record[FORM_AT : FORM_AT + 1] == b"\x08":  # a linearizable key
        state = records.state_in_register(record)
        collection = indexed_if_large(state)
        head = record[: len(record) - len(state)]
        has_base = len(head) > REGISTER_BASE_AT
        return records.with_collection(head, collection) if isinstance(collection, Indexed) and not has_base else record
    indexed = as_indexed(record)
    if indexed is None:
        return record
    own = copy_of(indexed)  # `_decode` keeps the other one, and must not keep the sorted index with it
    own.sorted_index = None
    own.sort_members()
    return own


def index_state(state: Record, missing: Iterable[Dot] = ()) -> IndexedCollection | None:
    """The state as an indexed collection; None if it has no collection, or several. If changes are missing, it may have no
    members yet: as bytes, such a state could not list them."""
    types = {each.content_type[:ROLE_CHARS] for each in state.siblings if is_row(each)} or ({""} if missing else set())
    others = [each for each in state.siblings if not is_row(each)]
    if len(types) != 1 or len(others) > OTHERS_MAX:
        return None
    rows: dict[bytes, tuple[Sibling, ...]] = {}
    totals = Totals()
    for each in state.siblings:
        totals.add(each)
        if is_row(each):
            name = name_of(each)
            rows[name] = tuple(sorted((*rows[name], each), key=records.order)) if name in rows else (each,)
    others.sort(key=records.order)
    progress = Progress.of(state, missing)
    role = types.pop()
    by_name = ListRows.of(list(sorted_in_runs(rows.items()))) if role == ELEMENT else Map(rows)
    indexed = create(role, by_name, tuple(others), totals, progress, state.world, state.partial)
    indexed.update_removed(Map(), rows)
    indexed.sorted_index, indexed.revisions = None, Revisions()
    return indexed


def create(
    content_type: str,
    rows: Rows,
    others: tuple[Sibling, ...],
    totals: Totals,
    progress: Progress,
    world: int,
    partial: int,
) -> IndexedCollection:
    """A collection that still lacks `removed`, `sorted_index` and `revisions`."""
    vector, cloud = sorted(progress.vector.items()), sorted(progress.cloud) if progress.cloud else []
    checksum = totals.hash ^ records.head_hash(vector, cloud, world, partial)
    created = IndexedCollection(checksum.to_bytes(CHECKSUM_BYTES, "big") + b"\x03")
    created.content_type, created.kind = content_type, maps.KINDS.get(content_type)
    created.rows, created.others, created.totals = rows, others, totals
    created.progress, created.world, created.partial = progress, world, partial
    created.encoded_size = totals.size + 64 + records.ENTRY_BYTES * (len(vector) + len(cloud))
    created.memory_size = created.encoded_size + ROW_BYTES * len(rows)
    return created


def copy_of(state: IndexedCollection) -> IndexedCollection:
    same = IndexedCollection(bytes(state))
    same.__dict__.update(state.__dict__)
    return same


def encode(state: Record, missing: Collection[Dot] = ()) -> bytes:
    """A state, with its siblings in any order, in the form in which the store keeps it."""
    state.siblings.sort(key=records.order)
    return encode_sorted(state, missing)


def encode_sorted(state: Record, missing: Collection[Dot] = (), rows_checksum: bytes = b"") -> bytes:
    record = b""
    if not missing and len(state.siblings) * _VERSION_BYTES_MIN < INDEX_FROM_BYTES:
        record = records.encode(state, rows_checksum)
        if len(record) < INDEX_FROM_BYTES:
            return record
    indexed = index_state(state, missing)
    if indexed is not None and len(indexed.rows) >= ORDERED_FROM:
        indexed.sort_members()
    return indexed or record or records.encode(state)
