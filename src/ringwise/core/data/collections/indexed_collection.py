"""Large collections, indexed by member (V3, V4). So the cost of a change does not depend on the size of the collection.

A record of 4 KiB or more with members or fields is kept as an `IndexedCollection`: a B+tree with the versions of each member
(rows.py), whose pages may be on the disk. A write is a *delta* (deltas.py), which copies the pages that
it changes. Whoever holds the state before still sees that, in any thread. The log and the other owners get only the delta:

    SADD k m   state ──▶ state'   delta: dot 7, m          the hash of the new version is added to the checksum (record.py)
    SREM k m   state' ─▶ state''  delta: dot 7, dot 8, m   the version with dot 7 goes; dot 8 is the member tombstone

If a change arrives before one that it covers, the earlier one is *missing* until it comes, too (core/data/causal_context.py).

Concurrent writes can give a key members of several types. Each type then has its own trees, in a *body*: a state that has
nothing but these members (bodies.py). `others` are the versions that belong to no member, such as the key's expiry. The tree
`removed` lists the deleted fields that still have versions, and the *revisions* are the last deltas that led to a state.

collection_changes.py applies deltas, collection_merge.py joins states, and collection_excerpts.py sends single members.

As bytes, such a record is its checksum and its form. So most code need not know about it; peers get `record.encoded`. It
behaves as the bytes of the same state do: tests/core/data/test_indexed_collection.py holds both to it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache, reduce
from itertools import chain
from operator import itemgetter, methodcaller
from struct import Struct
from typing import Any

from xxhash import xxh3_64_intdigest

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Progress
from ringwise.core.data.collections.deltas import Revisions, decode_delta
from ringwise.core.data.collections.derived import DERIVATIONS
from ringwise.core.data.collections.expiry_index import ExpiryIndex
from ringwise.core.data.collections.living_fields import living_names
from ringwise.core.data.collections.pages import Leaf, SharedSnapshot, Snapshot
from ringwise.core.data.collections.rows import ListRows, Row, Rows, columns_of
from ringwise.core.data.collections.score_index import ScoreIndex
from ringwise.core.data.collections.totals import Totals
from ringwise.core.data.collections.tree import Tree
from ringwise.core.data.record import (
    CHECKSUM_BYTES,
    FORM_AT,
    PAGED,
    REGISTER,
    ROW_TYPES,
    ROWS,
    ROWS_BODY_AT,
    WITH_MISSING,
    Dot,
    Indexed,
    LargeRegister,
    Record,
    Sibling,
    is_row,
    pack,
)
from ringwise.core.data.strings.large_string import as_large
from ringwise.core.data.types import or_map as maps
from ringwise.core.data.types.counter import EXPIRY
from ringwise.core.data.types.or_map import Field, Kind
from ringwise.core.data.types.or_set import MEMBER, MEMBER_TOMBSTONE

INDEX_FROM_BYTES_DEFAULT = 4096  # with fewer bytes, a look at all members is faster than an index
INDEX_FROM_BYTES = INDEX_FROM_BYTES_DEFAULT  # the simulator and the tests change it
SORTED_SHARE = 4  # the store indexes sorted sets from this part of that size on, since each range needs their order
# versions that belong to no member: member tombstones, registers, values that were written at the same time
OTHERS_MAX = 64
ROLE_CHARS = 2  # of the content type of a member or an entry; contributions and removals have a third (core/data/types/or_map.py)
TREES = 3  # of one type: its rows, its removed fields, and its derived tree
STATE_BYTES = 1500  # of memory for a collection without members
UNSORTED_BYTES_MAX = 32 * 1024  # of a sorted set that may lack its score index: to make it takes a millisecond or two
ENCODED_MAX = 4  # encoded states that are kept
DECODED_MAX = 4  # indexed collections that are kept, of records that the store has as bytes
_WITH_MISSING = WITH_MISSING[0]
_VERSION_BYTES_MIN = 40
_HEAD_BYTES = 56
NAME_LENGTH = slice(4)  # in the value of a version
_as_int = int.from_bytes
_as_bytes = Struct(">QB").pack
IN_ORDER = maps.LIST.entry, maps.STREAM.entry  # their rows are a `ListRows`
_SORTED_ROLE = maps.SORTED.entry.encode()  # the content types of a sorted set begin with it
# The end of a record tells a sorted set. One with longer members has too few of them to need an index early, and
# another collection with these bytes only gets its index early.
_find_sorted_role = methodcaller("rfind", _SORTED_ROLE, -192)
_form_of = itemgetter(slice(FORM_AT, FORM_AT + 1))
_PAGED_FORM = bytes([PAGED])
_INDEXED_FORMS = frozenset([bytes([ROWS]), bytes([REGISTER]), _PAGED_FORM])


class IndexedCollection(Indexed):
    """One state of a large set, hash, sorted set, list or stream."""

    content_type: str  # of its members or entries
    kind: Kind | None  # of a hash or a sorted set
    rows: Rows  # the versions of each member or field
    others: tuple[Sibling, ...]  # the versions that belong to none of these
    totals: Totals
    progress: Progress
    world: int
    partial: int
    # Fields that do not exist, but of which a removal has left versions: the greatest stamp of these, as u64.
    removed: Tree
    derived: Tree | None  # derived.py. A small sorted set has it only while it is read (`in_order`)
    unread_changes: int = 0  # the changes since the derived tree was last read
    # In a reader's copy, fields have expired up to this time, whatever the reader's clock says (R7).
    fields_ms: int | None = None
    # Empty unless the key has members of several types. The type and the trees above are those of the first body,
    # which is a hash whose fields expire, or else the largest.
    bodies: tuple[IndexedCollection, ...] = ()
    revisions: Revisions
    whole: bytes = b""  # its bytes, in a copy that waits for the log or a frame (`collection_sync.ready_to_send`)
    sent: tuple[bytes, bytes] = (b"", b"")  # a base, and the delta since (`collection_sync.as_sent`)
    question: bytes = b""  # caches the question of a reader that asks about all members (collection_sync.py)
    # The versions that `with_confirmation` sends again, as a delta, or as an excerpt if there are none.
    confirmation: bytes = b""
    is_placed: bool = False  # a step has just made it of a body that its owners have staged (V11)
    unconfirmed: IndexedCollection | None = None  # this state without `confirmation`

    @property
    def vector(self) -> Mapping[bytes, int]:
        return self.progress.vector

    @property
    def cloud(self) -> frozenset[Dot]:
        return self.progress.cloud

    @property
    def is_pure(self) -> bool:
        """Returns whether the key has only this collection, with its expiries and member tombstones."""
        # hot path
        for each in self.others:
            if each.content_type != MEMBER_TOMBSTONE and each.content_type != EXPIRY:
                return False
        return not self.bodies

    @property
    def by_type(self) -> dict[str, IndexedCollection]:
        """Returns the body of each content type. If the key has only one type, that is this object."""
        return {each.content_type: each for each in self.bodies or (self,)}

    @property
    def trees(self) -> list[Tree]:
        """Returns all trees of the collection: for each type, those of its members, of its removed fields, and of its second
        order (derived.py). They all share one `Snapshot`.
        """
        if self.bodies:
            return [tree for body in self.bodies for tree in all_trees_of(body)]
        return [self.rows, self.removed, *([] if self.derived is None else [self.derived])]

    @property
    def expiries(self) -> ExpiryIndex | None:
        """Returns the index of a hash's fields by their expiry, or None if this is no hash, or no field has an expiry."""
        return self.derived if type(self.derived) is ExpiryIndex else None

    @property
    def has_only_expiring_fields(self) -> bool:
        return self.expiries is not None and self.expiries.size + self.removed.size == self.rows.size

    def count_expired(self, wall_ms: int) -> int:
        """Returns how many fields have reached their own expiry. It reads pages only if some have, and others have not."""
        if (index := self.expiries) is None or wall_ms < self.totals.first_expiry_ms:
            return 0
        return index.size if wall_ms >= self.totals.last_expiry_ms else index.count_upto(wall_ms)

    def living_names(self, wall_ms: int) -> list[bytes]:
        return living_names(self, wall_ms)

    def recent_names(self) -> Iterator[bytes]:
        """Yields the names of the members of any type that the revisions have written, the latest first."""
        for revision in reversed(self.revisions):
            yield from map(name_of, filter(is_row, decode_delta(revision.delta).siblings))

    def any_row(self) -> tuple[bytes, Row]:
        """Returns the name and the versions of the first member in the tree. The collection must have rows."""
        return self.rows.at(0)

    def count_rows(self) -> int:
        return sum(each.rows.size for each in self.bodies) if self.bodies else self.rows.size

    def all_rows(self) -> Iterator[Row]:
        return chain.from_iterable(each.rows.values() for each in self.bodies or (self,))

    def versions(self) -> Iterator[Sibling]:
        return chain(chain.from_iterable(self.all_rows()), self.others)

    def versions_of(self, names: Iterable[bytes]) -> list[Sibling]:
        """Returns the versions of the members `names`, followed by the versions that belong to no member."""
        versions: list[Sibling] = []
        for name in set(names):
            for each in self.bodies or (self,):
                versions += each.rows.get(name, ())
        return [*versions, *self.others]

    def versions_beside(self, version: Sibling) -> Sequence[Sibling]:
        """Returns the versions of the member to which `version` belongs, or `others` if it belongs to none."""
        if not is_row(version):
            return self.others
        body = self.by_type.get(type_of(version))
        return () if body is None else body.rows.get(name_of(version), ())

    def has_version(self, version: Sibling) -> bool:
        return version in self.versions_beside(version)

    def state(self, may_pause: bool = False) -> Record:
        siblings = [*self.versions()]
        records.sort_siblings(siblings, may_pause)
        return self.with_siblings(siblings)

    def with_siblings(self, siblings: list[Sibling]) -> Record:
        """Returns a decoded record that has this collection's context, and only the given siblings."""
        vector, cloud, _ = self.progress.lists()
        return Record(vector, cloud, siblings, self.world, self.partial)

    def without_rows(self) -> Record:
        """Returns a decoded record that has this collection's context, and the versions that belong to no member."""
        return self.with_siblings(list(self.others))

    def encoded(self, may_pause: bool = False) -> bytes:
        """Returns the complete bytes of the record. With `may_pause`, other work may run meanwhile.

        A write needs the same bytes for each owner and for the disk, so the last few are cached. The cache is keyed by checksum,
        because a state as its key would keep its pages alive.
        """
        checksum = self[:CHECKSUM_BYTES]
        record = self.whole or _encoded.get(checksum)
        if record is None:
            for old in list(_encoded)[: 1 - ENCODED_MAX]:  # a worker may do the same meanwhile
                _encoded.pop(old, None)
            record = records.encode_rows(checksum, self.state(may_pause), sorted(self.progress.missing), may_pause)
            _encoded[checksum] = record
        return record

    def in_order(self) -> ScoreIndex:
        """Returns a sorted set's index by score, and builds it if it is missing. That takes a quarter of a second for 100,000
        members, so a worker builds the index of a large set when it decodes the set.
        """
        self.unread_changes = 0
        if self.derived is None:
            self.derived = DERIVATIONS[self.content_type].tree_of(self.rows.items(), self.rows.snapshot)
        return self.derived  # type: ignore[return-value]  # by its kind

    def removals_since(self, earlier: bytes) -> int:
        """Returns an upper bound for the number of fields removed since the state `earlier`, or 0 if `earlier` is no large
        collection. It counts writes, because the tree `removed` also shrinks when fields are collected.
        """
        if type(earlier) is not IndexedCollection or earlier.removed.root is self.removed.root:
            return 0
        return max(0, min(sum(self.vector.values()) - sum(earlier.vector.values()), self.removed.size))

    def removal_stamps(self, start: int, end: int) -> Iterator[tuple[bytes, int]]:
        """Yields the name and the stamp of each removed field whose rank in the tree `removed` is from `start` up to `end`."""
        for names, stamps in self.removed.runs(start, end):
            yield from zip(names, map(int.from_bytes, stamps), strict=True)

    def removal_stamp(self, row: Row) -> bytes | None:
        """Returns the value that the tree `removed` stores for a deleted field with the versions `row`: their greatest stamp,
        as bytes. Returns None if the field exists or has no versions.
        """
        # hot path
        for each in row:
            if each.content_type == self.content_type:
                return None
        if not row or self.kind is None or Field(self.kind, row, 0).exists:
            return None
        return max([each.stamp for each in row]).to_bytes(8)


_encoded: dict[bytes, bytes] = {}


def name_of(row: Sibling) -> bytes:
    """Returns the name of the member or field to which a version belongs."""
    value = row.value
    return value if row.content_type == MEMBER else value[4 : 4 + _as_int(value[NAME_LENGTH])]


def type_of(row: Sibling) -> str:
    """Returns the content type of the collection to which a version belongs."""
    return row.content_type[:ROLE_CHARS]


def as_indexed(record: bytes) -> IndexedCollection | None:
    """Returns the record as an `IndexedCollection`, and decodes it if necessary. Returns None if it is damaged, is no
    collection, or is small and has no missing changes.
    """
    # hot path: several times for each write of a member.
    if type(record) is not bytes:
        return record if isinstance(record, IndexedCollection) else None
    size = len(record)
    # With missing changes, it is indexed at any size, since other code does not know about them.
    if size <= ROWS_BODY_AT or (size < INDEX_FROM_BYTES and record[ROWS_BODY_AT] != _WITH_MISSING):
        return None
    return _decode(record) if record[FORM_AT] == ROWS else None


@lru_cache(maxsize=DECODED_MAX)
def _decode(record: bytes) -> IndexedCollection | None:
    return shared(_index_bytes(record))


def _index_bytes(record: bytes) -> IndexedCollection | None:
    return index_state(*records.decode_rows(record)) if records.is_intact(record) else None


def shared(state: IndexedCollection | None) -> IndexedCollection | None:
    """Returns a copy of a newly indexed collection that several keys with equal records can share through a cache. Each key
    gets a `Snapshot` of its own as soon as it changes or flushes the collection.
    """
    snapshot = SharedSnapshot()
    return state and with_trees(state, [tree.with_root(tree.root, snapshot) for tree in state.trees])


def is_worth_an_index(record: bytes) -> bool:
    """Returns whether the bytes are a collection that should be indexed: it has at least INDEX_FROM_BYTES, or has missing
    changes. For a sorted set, the limit is lower.
    """
    size = len(record)
    if size <= ROWS_BODY_AT or record[FORM_AT] != ROWS:
        return False
    if size >= INDEX_FROM_BYTES or record[ROWS_BODY_AT] == _WITH_MISSING:
        return True
    return size * SORTED_SHARE >= INDEX_FROM_BYTES and _find_sorted_role(record) >= 0


def may_be_large(chunk: Sequence[bytes]) -> bool:
    """Returns False if a quick check shows that none of these records is a large collection or a paged string, so that the
    caller can skip `indexed_if_large`.
    """
    # hot path
    longest = max(map(len, chunk))
    if longest * SORTED_SHARE < INDEX_FROM_BYTES or _INDEXED_FORMS.isdisjoint(forms := set(map(_form_of, chunk))):
        return False
    return longest >= INDEX_FROM_BYTES or _PAGED_FORM in forms or max(map(_find_sorted_role, chunk)) >= 0


def may_be_large_collection(stored: bytes) -> bool:
    """Returns whether the bytes of a record may be a large collection, judged only by their length and their form."""
    return len(stored) >= INDEX_FROM_BYTES_DEFAULT and stored[FORM_AT] in (ROWS, REGISTER)


def indexed_if_large(record: bytes) -> bytes:
    """Converts a record from a disk or a peer to the object that the store keeps in memory. A large collection gets its trees,
    and a paged string its pages, also inside a register.
    """
    if isinstance(record, LargeRegister):
        return record
    form = record[FORM_AT] if len(record) > FORM_AT else None
    if form == REGISTER:
        state = indexed_if_large(records.state_of(record))
        return records.with_indexed_state(record, state) if isinstance(state, Indexed) else record
    if form != ROWS:
        return as_large(record) or record
    indexed = _index_bytes(record) if type(record) is bytes and is_worth_an_index(record) else None
    return indexed or record


def index_state(state: Record, missing: Iterable[Dot] = ()) -> IndexedCollection | None:
    """Indexes a decoded record, or returns None if it has no members or `is_too_mixed`. With `missing` changes, even a record
    without members is indexed, because only an indexed collection can list them.
    """
    types: dict[str, list[Sibling]] = {}
    for each in state.siblings:
        types.setdefault(each.content_type[:ROLE_CHARS], []).append(each)
    members = {role: types.pop(role) for role in ROW_TYPES if role in types}
    snapshot = Snapshot()
    others = sorted(chain.from_iterable(types.values()), key=records.order)
    if not (members or missing) or is_too_mixed(sum(map(len, members.values())), len(members), others):
        return None
    bodies = [new_body(role, versions, snapshot) for role, versions in members.items() or [("", [])]]
    return of_bodies(bodies, others, Progress.of(state, missing), state.world, state.partial)


def new_body(role: str, versions: Sequence[Sibling], snapshot: Snapshot) -> IndexedCollection:
    """Builds the body for versions of members of the content type `role`."""
    rows: dict[bytes, tuple[Sibling, ...]] = {}
    for each in versions:
        name = name_of(each)
        rows[name] = tuple(sorted((*rows[name], each), key=records.order)) if name in rows else (each,)
    empty = without_content(role, 0, 0)
    totals = Totals().after(versions, ())
    empty.rows = (ListRows if role in IN_ORDER else Rows).of(rows, snapshot)
    stamps = zip(rows, map(empty.removal_stamp, rows.values()), strict=True)
    empty.removed = Tree.of_sorted(*columns_of((name, stamp) for name, stamp in stamps if stamp), snapshot)
    index: Tree | None = None
    if empty.kind is maps.SORTED:
        index = empty.in_order() if totals.size > UNSORTED_BYTES_MAX else None
    elif role in DERIVATIONS and (empty.kind is not maps.HASH or totals.count > len(rows)):
        index = DERIVATIONS[role].tree_of(rows.items(), snapshot) or None
        totals.note_ends(index)
    return following(empty, empty.rows, (), totals, Progress({}), Revisions(), empty.removed, index)


def of_bodies(
    bodies: Iterable[IndexedCollection], others: Sequence[Sibling], progress: Progress, world: int, partial: int
) -> IndexedCollection:
    """Builds the state of a key from its bodies, which must share one `Snapshot`, and the versions that belong to no member."""
    first, *rest = bodies = sorted(bodies, key=lambda body: (not body.expiries, -body.rows.size, body.content_type))
    totals = reduce(Totals.plus, [body.totals for body in bodies]).after(others, ())
    empty = without_content(first.content_type, world, partial)
    state = following(empty, first.rows, tuple(others), totals, progress, Revisions(), first.removed, first.derived)
    return having_bodies(state, bodies) if rest else state


def having_bodies(state: IndexedCollection, bodies: Sequence[IndexedCollection]) -> IndexedCollection:
    """Sets the `bodies` of a newly built state that has several types, and returns the state. Its own trees must be those of
    `bodies[0]`.
    """
    state.bodies = tuple(bodies)
    state.memory_size += sum(body.memory_size for body in bodies[1:])
    return state


def is_too_mixed(count: int, types: int, others: Sequence[Sibling]) -> bool:
    """Returns whether a key should stay an ordinary record instead of being indexed. It should if its members have only few
    versions (`count`), and it has several `types` or many versions that belong to no member (`others`).
    """
    return (types > 1 or len(others) > OTHERS_MAX) and count <= max(OTHERS_MAX, len(others))


def derived_class(role: str) -> type[Tree]:
    return DERIVATIONS[role].tree if role in DERIVATIONS else Tree


def all_trees_of(body: IndexedCollection) -> tuple[Tree, Tree, Tree]:
    """Returns the three trees of a body. If it has no derived tree, the third is empty."""
    empty = derived_class(body.content_type).with_root(Leaf([], [], 0), body.rows.snapshot)
    return body.rows, body.removed, body.derived or empty


def without_content(role: str, world: int, partial: int) -> IndexedCollection:
    """Returns a blank `IndexedCollection` with only a content type (`role`) and the record's flags. It serves as the previous
    state when `following` builds a new collection.
    """
    empty = IndexedCollection()
    empty.content_type = role
    empty.kind = maps.KINDS.get(role)
    empty.world = world
    empty.partial = partial
    empty.derived = None
    return empty


def following(
    state: IndexedCollection,
    rows: Rows,
    others: tuple[Sibling, ...],
    totals: Totals,
    progress: Progress,
    revisions: Revisions,
    removed: Tree,
    derived: Tree | None,
) -> IndexedCollection:
    """Builds the next state of a collection from these parts. It takes the content type and the record's flags from `state`."""
    # hot path: each attribute of a subclass of bytes takes a slow look-up, so they are set at once.
    vector = [*progress.vector.items()]
    world = state.world
    partial = state.partial
    vector.sort()
    head = pack((vector, sorted(progress.cloud) if progress.cloud else (), world, partial))  # as in `record.head_hash`
    memory_size = rows.memory_bytes + removed.memory_bytes + revisions.size + STATE_BYTES
    after = IndexedCollection(_as_bytes(totals.hash ^ xxh3_64_intdigest(head), ROWS))
    after.__dict__ = {
        "content_type": state.content_type,
        "kind": state.kind,
        "rows": rows,
        "others": others,
        "totals": totals,
        "progress": progress,
        "removed": removed,
        "derived": derived,
        "revisions": revisions,
        "world": world,
        "partial": partial,
        "encoded_size": totals.size + len(head) + _HEAD_BYTES,
        "memory_size": memory_size if derived is None else memory_size + derived.memory_bytes,
    }
    if derived is not None:
        after.unread_changes = state.unread_changes + 1
    return after


def copy_of(state: IndexedCollection) -> IndexedCollection:
    same = IndexedCollection(bytes(state))
    same.__dict__.update(state.__dict__)
    return same


def with_trees(state: IndexedCollection, trees: Sequence[Any]) -> IndexedCollection:
    """Returns the collection with `trees`, which have the entries and the order of `state.trees`, but may have other pages."""
    bodies = [
        with_trees(body, [*trees[at * TREES : at * TREES + 2], trees[at * TREES + 2] or None])
        for at, body in enumerate(state.bodies)
    ]
    padded: Sequence[Any] = (*trees, None)
    rows, removed, index = padded[:TREES]
    if bodies:
        index = bodies[0].derived
    same = following(state, rows, state.others, state.totals, state.progress, state.revisions, removed, index)
    return having_bodies(same, bodies) if bodies else same


def with_others(state: IndexedCollection, others: Sequence[Sibling]) -> IndexedCollection:
    """Returns a copy of the collection whose versions that belong to no member are `others`. The copy has no revisions."""
    other = copy_of(state)
    other.others = tuple(others)
    other.totals = state.totals.after(others, state.others)
    other.revisions = Revisions()
    return with_trees(other, other.trees)


def in_latest_snapshot(state: IndexedCollection) -> IndexedCollection:
    """Returns an equal collection that refers to the disk for each page that a flush has stored since `state` was made."""
    while (flushed := state.rows.snapshot.flushed) is not None:
        state = with_trees(state, [tree.after(flushed) for tree in state.trees])
    return state


def encode(state: Record, missing: Collection[Dot] = ()) -> bytes:
    """Returns the record that the store keeps for a decoded state, whose siblings it sorts in place. The result is indexed if it
    is a large collection, or has `missing` changes.
    """
    state.siblings.sort(key=records.order)
    return encode_sorted(state, missing)


def encode_sorted(state: Record, missing: Collection[Dot] = (), rows_checksum: bytes = b"") -> bytes:
    record = b""
    if not missing and len(state.siblings) * _VERSION_BYTES_MIN < INDEX_FROM_BYTES:
        record = records.encode(state, rows_checksum)
        if len(record) * SORTED_SHARE < INDEX_FROM_BYTES or not is_worth_an_index(record):
            return record
    return index_state(state, missing) or record or records.encode(state)
