"""Large collections, indexed by member (V3, V4). So the cost of a change does not depend on the size of the collection.

A record of 4 KiB or more with members or fields is decoded once, and kept as an `IndexedCollection`: a hash array mapped trie
with the versions of each member, or the chunks of a list (core/data/list_rows.py). It is never changed. A write makes the next
state, which shares nearly all of it, and a *delta* (core/data/deltas.py). The log and the other owners get only the delta:

    SADD k m   state ──▶ state'   delta: dot 7, m          the hash of the new version is added to the checksum (record.py)
    SREM k m   state' ─▶ state''  delta: dot 7, dot 8, m   the version with dot 7 goes; dot 8 is the mark of the removal

If a change arrives before one that it covers, the earlier one is *missing* until it comes, too (core/data/causal_context.py).

As bytes, such a record is its checksum and its form. So most code need not know about it; disks get `record.encoded`. It
behaves as the bytes of the same state do: tests/core/data/test_indexed_collection.py holds both to it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache, reduce
from importlib.util import find_spec
from itertools import chain
from operator import attrgetter, xor
from typing import TYPE_CHECKING, TypeAlias

import msgspec
from msgspec import structs
from xxhash import xxh3_64_intdigest

from ringwise.core.data import deltas
from ringwise.core.data import or_map as maps
from ringwise.core.data import record as records
from ringwise.core.data.causal_context import Context, DotSet, Progress
from ringwise.core.data.counter import EXPIRY, cut_in, is_session
from ringwise.core.data.deltas import Revision, Revisions
from ringwise.core.data.list_rows import ListRows
from ringwise.core.data.or_map import Field, Kind
from ringwise.core.data.or_set import MARK, MEMBER
from ringwise.core.data.record import (
    CHECKSUM_BYTES,
    EXCERPT,
    FORM_AT,
    REGISTER_BASE_AT,
    ROWS,
    ROWS_BODY_AT,
    WITH_MISSING,
    Delta,
    Dot,
    Excerpt,
    Indexed,
    LargeRegister,
    Record,
    Sibling,
    alarms,
    dots_in,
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
REVISIONS_SHARE = (
    4  # revisions take at most this part of the versions' size: the complete state costs little more to send
)
ROW_BYTES = 200  # of memory for each member, beside its versions as bytes
ORDERED_FROM = 500  # members of a sorted set: from here on it has a sorted index
ENCODED_MAX = 4  # encoded states that are kept
DECODED_MAX = 4  # indexed collections that are kept, of records that the store has as bytes
_WITH_MISSING = WITH_MISSING[0]
_NEVER = 1 << 64  # above any stamp
_VERSION_BYTES_MIN = 40
_CONTRIBUTIONS = {kind.contribution for kind in maps.KINDS.values()}
_ELEMENT = maps.LIST.entry
_dot_of, _stamp_of = attrgetter("actor", "counter"), attrgetter("stamp")

Rows: TypeAlias = "Map[tuple[Sibling, ...]] | ListRows"
Join: TypeAlias = Callable[[Record, Record], Record]  # `versions.merge_states`, which joins any two states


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
        if version.content_type in _CONTRIBUTIONS and (cut := _cut_of(version)) is not None:
            self.baseless += 1
            self.oldest_cut = min(self.oldest_cut, cut)

    def remove(self, version: Sibling) -> None:
        code = records.pack(version)
        self.hash ^= xxh3_64_intdigest(code)
        self.size -= len(code)
        if version.content_type in _CONTRIBUTIONS and _cut_of(version) is not None:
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
            self.sorted_index = SortedIndex.of(chain.from_iterable(self._ordered(*row) for row in self.rows.items()))

    def _ordered(self, name: bytes, versions: tuple[Sibling, ...]) -> list[ScoredMember]:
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
    own = _copy(indexed)  # `_decode` keeps the other one, and must not keep the sorted index with it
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
    by_name = ListRows.of(list(sorted_in_runs(rows.items()))) if role == _ELEMENT else Map(rows)
    indexed = _create(role, by_name, tuple(others), totals, progress, state.world, state.partial)
    indexed.update_removed(Map(), rows)
    indexed.sorted_index, indexed.revisions = None, Revisions()
    return indexed


def _create(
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


def _copy(state: IndexedCollection) -> IndexedCollection:
    same = IndexedCollection(bytes(state))
    same.__dict__.update(state.__dict__)
    return same


# -- changes


class Covered(Context, frozen=True):
    """A context that has seen only some versions, and not those that their actors wrote before."""

    names: tuple[bytes, ...] = ()  # the members that they belong to


_NOTHING_COVERED = Covered()


def covering(versions: Collection[Sibling]) -> Covered:
    """The context that covers exactly these versions."""
    if not versions:
        return _NOTHING_COVERED
    names = {name_of(each) for each in versions if is_row(each)}
    return Covered([], sorted(dots_in(versions)), names=tuple(sorted(names)))


def after_write(state: IndexedCollection, new: Sequence[Sibling], covered: Covered, generic: Join) -> bytes:
    """The state after a write of new versions, whose dots are in ascending order, in the place of the covered ones."""
    return _after_delta(state, Delta(list(covered.names), covered.cloud, list(new)), generic)


def _after_delta(state: IndexedCollection, delta: Delta, generic: Join, encoded_delta: bytes = b"") -> bytes:
    encoded_delta = encoded_delta or deltas.encode_delta(delta)
    return with_delta(state, delta, encoded_delta) or encode(
        generic(state.state(), records.unpack(encoded_delta)), _missing_changes(state.progress, delta, delta.changes())
    )


def with_confirmation(record: bytes, names: Collection[bytes]) -> bytes:
    """A record after a write that found these members as it wants them. It is sent with their versions, or with the information
    that there are none, so that as many owners have them as the write needs. The store keeps `unconfirmed`."""
    state = as_indexed(record)
    if state is None or not names:
        return record
    siblings = sorted((each for name in set(names) for each in state.rows.get(name, ())), key=records.order)
    same = _copy(state)
    same.unconfirmed = state.unconfirmed or state
    same.confirmation = deltas.repetition(siblings) if siblings else excerpt(state, sorted(names))
    return same


def with_delta(state: IndexedCollection, delta: Delta, encoded_delta: bytes) -> bytes | None:
    """The join of a state and a delta; None if it is no single collection, or has too many other versions."""
    if not state.content_type:
        return None  # it has no members, so the delta decides its type
    if type(state.rows) is ListRows and (changed_list := _list_after(state, state.rows, delta, encoded_delta)):
        return changed_list
    new_rows: dict[bytes, list[Sibling]] = {name: [] for name in delta.names}
    new_others: list[Sibling] = []
    for each in delta.siblings:
        if each.content_type[:ROLE_CHARS] == state.content_type:
            new_rows.setdefault(name_of(each), []).append(each)
        elif is_row(each):
            return None
        else:
            new_others.append(each)
    join = _VersionJoin(state, delta)
    others = join.of(state.others, new_others) if state.others or new_others else ()
    rows = state.rows
    changed: dict[bytes, tuple[Sibling, ...]] = {}
    for name, versions in new_rows.items():
        before = rows.get(name, ())
        after = join.of(before, versions)
        if after is not before:
            changed[name] = after
            rows = rows.set(name, after) if after else rows.delete(name)
    if not rows or len(others) > OTHERS_MAX:
        return None
    dots, changes = DotSet(state.progress), delta.changes()
    dots.add(sorted(join.dots))
    progress = Progress(dots.vector, frozenset(dots.cloud), _missing_changes(state.progress, delta, changes))
    joined = _create(state.content_type, rows, others, join.totals, progress, state.world, state.partial)
    if joined == state:
        state.progress = progress  # a missing change came that has no further effects
        return state
    joined.update_removed(state.removed, changed)
    joined.sorted_index = None
    if state.sorted_index is not None:
        removed = [each for name in changed for each in state._ordered(name, state.rows.get(name, ()))]
        added = [each for row in changed.items() for each in state._ordered(*row)]
        joined.sorted_index = state.sorted_index.changed(removed, added)
    elif len(rows) >= ORDERED_FROM:
        joined.sort_members()
    revision = Revision(state[:CHECKSUM_BYTES], state.progress, tuple(changes), encoded_delta)
    joined.revisions = state.revisions.and_then(revision, state.totals.size // REVISIONS_SHARE)
    return joined


def _list_after(state: IndexedCollection, rows: ListRows, delta: Delta, encoded_delta: bytes) -> bytes | None:
    """`with_delta` without Python for each element, for pushes and removals that come in their order; None for others. HOT"""
    new, before, others = delta.siblings, state.progress, state.others
    if not new or delta.repeated or before.cloud or before.missing:
        return None
    changes = sorted([*map(_dot_of, new), *delta.overwritten])
    actor, last = changes[-1]
    if changes[0] != (actor, last - len(changes) + 1) or last - len(changes) != before.vector.get(actor, 0):
        return None
    pushed, marks = [each for each in new if each.content_type == _ELEMENT and not each.flags], []
    if len(pushed) < len(new):
        marks = [each for each in new if each.content_type == MARK]
    after: ListRows | None = rows
    removed: list[Sibling] = []
    if covered := set(delta.covered):
        if others and (removed := [each for each in others if (each.actor, each.counter) in covered]):
            others = () if len(removed) == len(others) else tuple([each for each in others if each not in removed])
        after = rows.without(delta.names, covered, removed)
    if after is None or len(removed) < len(covered) or len(pushed) + len(marks) < len(new):
        return None
    totals = structs.replace(state.totals)
    if pushed:
        after = after.with_pushed(pushed)
        totals.oldest_stamp = min(totals.oldest_stamp, *map(_stamp_of, pushed))
    if marks:
        others = tuple(sorted((*others, *marks), key=records.order) if others else marks)
    if after is None or not after.size or len(others) > OTHERS_MAX:
        return None
    gained, lost = list(map(records.pack, new)), list(map(records.pack, removed))
    totals.hash = reduce(xor, map(xxh3_64_intdigest, gained + lost), totals.hash)
    totals.size += sum(map(len, gained)) - sum(map(len, lost))
    totals.stamp = max(totals.stamp, *map(_stamp_of, new))
    progress = Progress({**before.vector, actor: last}, before.cloud, before.missing)
    joined = _create(state.content_type, after, others, totals, progress, state.world, state.partial)
    joined.removed, joined.sorted_index = state.removed, None
    revision = Revision(state[:CHECKSUM_BYTES], before, tuple(changes), encoded_delta)
    joined.revisions = state.revisions.and_then(revision, state.totals.size // REVISIONS_SHARE)
    return joined


def _missing_changes(before: Progress, delta: Delta, changes: Collection[Dot]) -> frozenset[Dot]:
    """The missing changes after a delta: those of which it has only the dot, and that had not come before."""
    incomplete = [dot for dot in (*delta.covered, *delta.repeated) if not before.has_seen(dot)]
    if not incomplete and not before.missing:
        return before.missing
    return before.missing.union(incomplete).difference(changes)


class _VersionJoin:
    """Joins the versions of a state with those of a delta, member by member."""

    def __init__(self, state: IndexedCollection, delta: Delta) -> None:
        self._alive = dots_in(delta.siblings)
        self._progress = state.progress
        self.dots = self._alive.union(delta.covered, delta.overwritten)  # all that the delta has seen
        self.totals = structs.replace(state.totals)

    def of(self, mine: tuple[Sibling, ...], theirs: Sequence[Sibling]) -> tuple[Sibling, ...]:
        """The surviving versions (core/data/versions.py); `mine` itself if nothing changes. HOT: for each member of a write."""
        left: list[Sibling] = []
        for each in mine:
            dot = each.actor, each.counter
            if dot in self.dots and dot not in self._alive:
                self.totals.remove(each)
            else:
                left.append(each)
        for each in theirs:
            if each not in mine and self._is_new(each, mine):
                self.totals.add(each)
                left.append(each)
        joined = tuple(sorted(left, key=records.order) if len(left) > 1 else left)
        return mine if joined == mine else joined

    def _is_new(self, version: Sibling, mine: tuple[Sibling, ...]) -> bool:
        """Whether the state has not seen a version. If it has, it covered the version, unless it has the dot with another
        content."""
        dot = version.actor, version.counter
        if not self._progress.has_seen(dot):
            return True
        if dot not in dots_in(mine):
            return False
        alarms["dot_collision"] += not is_session(version.actor)
        return True


# -- merging


def merge(a: bytes, b: bytes, generic: Join) -> bytes:
    """The join of two records, one of which is a delta, an excerpt or a collection. Raises RecordDamaged."""
    if type(a) is IndexedCollection and deltas.is_delta(b):  # as each write comes to the other owners
        return _after_delta(a, deltas.decode_delta(b), generic, b)
    if deltas.is_delta(a) or (is_excerpt(a) and not deltas.is_delta(b)):
        a, b = b, a
    if deltas.is_delta(b):
        return _merge_delta(a, b, generic)
    if is_excerpt(b):
        return _merge_excerpt(a, b, generic)
    mine, theirs = as_indexed(a), as_indexed(b)
    if a[:CHECKSUM_BYTES] == b[:CHECKSUM_BYTES]:
        if mine is not None and mine.progress.missing:  # of two equal states, each has the changes of the other
            missing = mine.progress.missing & (theirs.progress.missing if theirs is not None else frozenset())
            mine.progress = mine.progress._replace(missing=missing)
        return mine or a
    if mine is not None and theirs is not None:
        missing = mine.progress.missing_in_join(theirs.progress)
        return _merge_by_steps(mine, theirs) or encode(generic(mine.state(), theirs.state()), missing)
    indexed, other = (mine, b) if mine is not None else (theirs, a)
    state = records.decode(other)
    if indexed is None:
        return encode(generic(records.decode(b), state))
    return encode(
        generic(_without_covered(indexed, state), state), indexed.progress.missing_in_join(Progress.of(state))
    )


def _merge_delta(record: bytes, encoded_delta: bytes, generic: Join) -> bytes:
    delta = deltas.decode_delta(encoded_delta)
    if deltas.is_delta(record):
        return deltas.combine([deltas.decode_delta(record), delta])
    indexed = as_indexed(record)
    if indexed is not None:
        return _after_delta(indexed, delta, generic, encoded_delta)
    state = records.decode(record)
    missing = _missing_changes(Progress.of(state), delta, delta.changes())
    return encode(generic(state, records.unpack(encoded_delta)), missing)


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


def _merge_by_steps(mine: IndexedCollection, theirs: IndexedCollection) -> bytes | None:
    """The join by the revisions that one state lacks; None if the other one does not remember them."""
    if theirs.revisions and theirs.revisions[-1].base == mine[:CHECKSUM_BYTES]:
        return theirs  # the usual case: one revision ahead
    if mine.progress == theirs.progress:
        return None  # they differ nevertheless: release 0f4377a did not note which changes a state lacks
    for state, other in ((mine, theirs), (theirs, mine)):
        if state.partial > other.partial:
            continue  # the join with a complete state is complete
        revisions = other.revisions.missed_by(state.progress)
        if revisions is not None:
            return _after_revisions(state, revisions)
        if state.progress.includes(other.progress):
            return state
    return None


def _after_revisions(state: IndexedCollection, revisions: Iterable[Revision]) -> bytes | None:
    result: bytes = state
    for revision in revisions:
        indexed = as_indexed(result)
        if indexed is None:
            return None
        result = with_delta(indexed, deltas.decode_delta(revision.delta), revision.delta) or b""
    return result or None


def _without_covered(indexed: IndexedCollection, other: Record) -> Record:
    """A state without the versions that another one covers. If the collection was deleted there, that is all of them."""
    left = set(unseen_versions(indexed, DotSet(other)))
    left.update(each for each in other.siblings if indexed.has_version(each))
    return indexed.with_siblings(sorted(left, key=records.order))


def unseen_versions(state: IndexedCollection, dots: DotSet) -> list[Sibling]:
    """The versions whose dots are not in a set, in no order. If they came with the last revisions, the other members are not
    looked at."""
    reader = Progress.of(dots)
    versions: Iterable[Sibling] = state.versions()
    if not state.progress.missing:
        if reader.includes(state.progress):
            return []
        revisions = state.revisions.missed_by(reader)
        if revisions is not None and not any(revision.progress.missing for revision in revisions):
            new = {each for revision in revisions for each in deltas.decode_delta(revision.delta).siblings}
            versions = filter(state.has_version, new)
    return [each for each in versions if not dots.has(each.actor, each.counter)]


def missing_after(record: bytes, state: IndexedCollection | Record, client: DotSet) -> set[Dot]:
    """The missing changes of a record once it has also seen the dots of a client, which may have read them elsewhere. `state`
    is the record, if it is an indexed collection."""
    if isinstance(state, Record):
        if not deltas.is_delta(record):
            return set()  # only collections know what they miss; other records are always compared and sent as a whole
        delta = deltas.decode_delta(record)
        return {*delta.covered, *delta.repeated}
    progress = state.progress
    new = {
        (actor, counter)
        for actor, last in client.vector.items()
        for counter in range(progress.vector.get(actor, 0) + 1, last + 1)
    }
    return {*progress.missing, *(dot for dot in new | client.cloud if not progress.has_seen(dot))}


# -- excerpts: some members of a state


def excerpt(state: IndexedCollection, names: Collection[bytes]) -> bytes:
    """If the state has none of these members, another one is added, so that the reader learns the type."""
    versions = state.versions_of(names)
    if len(versions) == len(state.others) and state.rows:
        name, row = next(iter(state.rows.items()))
        names, versions = [*names, name], [*versions, *row]
    versions.sort(key=records.order)
    return _encode_excerpt(list(names), state.with_siblings(versions))


def _encode_excerpt(names: list[bytes], state: Record) -> bytes:
    return records.with_checksum(bytes((EXCERPT,)) + records.pack(Excerpt(names, state)))


def is_excerpt(record: bytes) -> bool:
    return len(record) > FORM_AT and record[FORM_AT] == EXCERPT


def lacks_only_sums(record: bytes, excerpt: bytes) -> bool:
    """Whether a record differs from an excerpt in contributions alone. These need no other changes: of each actor, the last one
    counts, which has the sum of all."""
    theirs, indexed = records.unpack_excerpt(excerpt), as_indexed(record)
    if indexed is None:
        return False
    differing = set(indexed.versions_of(theirs.names)).symmetric_difference(theirs.state.siblings)
    return all(each.content_type in _CONTRIBUTIONS for each in differing)


def _merge_excerpt(record: bytes, excerpt: bytes, generic: Join) -> bytes:
    """The join of a record and an excerpt. If the record is no indexed collection, this is an excerpt, too: nothing is known of
    other members."""
    indexed = as_indexed(record)
    if indexed is not None:
        delta = delta_from_excerpt(record, excerpt)
        return _after_delta(indexed, deltas.decode_delta(delta), generic, delta) if delta else indexed
    theirs = records.unpack_excerpt(excerpt)
    names = {*theirs.names, *(records.unpack_excerpt(record).names if is_excerpt(record) else ())}
    return _encode_excerpt(sorted(names), generic(records.decode(record), theirs.state))


def delta_from_excerpt(record: bytes, excerpt: bytes) -> bytes:
    """What an excerpt has that a record lacks, as a delta; b"" if the record lacks nothing."""
    theirs, indexed = records.unpack_excerpt(excerpt), as_indexed(record)
    siblings = theirs.state.siblings
    if indexed is None:
        return deltas.repetition(siblings)
    dots, alive = DotSet(theirs.state), set(siblings)
    versions = indexed.versions_of(theirs.names)
    lost = [each for each in versions if each not in alive and dots.has(each.actor, each.counter)]
    new = [each for each in siblings if not indexed.progress.has_seen(each.dot)]
    covered = covering(lost)
    return deltas.repetition(new, covered.names, covered.cloud) if lost or new else b""
