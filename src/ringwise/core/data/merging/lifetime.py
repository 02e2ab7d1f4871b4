"""When the key of a record ends, and when tombstone collection has to look at it (V7, V8).

Both follow from the record alone, without a clock. So a store can count its keys and index their expiries as it writes them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from ringwise.core.data import record as records
from ringwise.core.data.collections.indexed_collection import IndexedCollection, as_indexed
from ringwise.core.data.collections.page_faults import PageCold, PageUnreadable, without_waiting
from ringwise.core.data.collections.replaced_types import replaced_types
from ringwise.core.data.collections.sifting import AllPagesNeeded
from ringwise.core.data.merging import reading, removals, versions
from ringwise.core.data.merging.expiries import expiring_hash
from ringwise.core.data.record import COUNT_AT, FORM_AT, GENERAL, PAGED, PLAIN, REGISTER, Sibling, is_row
from ringwise.core.data.types import or_map as maps
from ringwise.core.data.types.counter import CONTRIBUTION, EXPIRY, VisibleValue, cut_in, is_session
from ringwise.core.data.types.or_set import (
    MEMBER_TOMBSTONE,
    Members,
    cut_of_tombstone,
    deleted_below,
    expired_stamp,
    is_overruled,
)
from ringwise.core.hybrid_clock import wall_of

NEVER = 1 << 64  # behind every expiry
LINGER_MS = 10_000
COLD_PAGES_MAX = 10  # The event loop reads at most so many pages from the disk, one by one.
ROWS_AT_ONCE = 2_000  # The event loop examines at most so many members at once.

_COUNTER_ROLES = frozenset(["", CONTRIBUTION, EXPIRY])
_new = tuple.__new__  # the constructor of a named tuple is a function in Python


class Lifetime(NamedTuple):
    """Two times in a record's life, in wall milliseconds: when its key ends, and when tombstone collection may remove it."""

    ends_ms: int  # from then on the key is absent. 0: it is deleted
    due_ms: int  # nothing of the record can be collected before
    lingers: bool = False  # the key expires, and its record stays much longer: it has older siblings, or sessions
    fields_ms: int = NEVER  # the first expiry of a field of its hash

    @property
    def look_ms(self) -> int:
        """Returns when tombstone collection must first examine the record. That is `due_ms`, or the key's expiry if the
        record stays long after it (`lingers`), so that the key stops being counted in time.
        """
        return min(self.ends_ms, self.due_ms) if self.lingers else self.due_ms


FOR_EVER = Lifetime(NEVER, NEVER)
NO_RECORD = Lifetime(0, NEVER)


def lifetime(record: bytes) -> Lifetime:
    """Returns when the record's key ends, and when the record can be collected. That takes a few microseconds, unless the
    members of a collection end at different times.
    """
    if not record:
        return NO_RECORD
    form = record[FORM_AT]
    if form == PLAIN:
        return FOR_EVER
    if form == PAGED:
        return lifetime(records.head_of(record))
    if form == REGISTER:
        ordinary = records.state_of(record)
        return lifetime(ordinary) if ordinary else Lifetime(0, 0)
    if len(record) >= records.LONG_BYTES:
        record = records.without_long_values(record)
    indexed = as_indexed(record) if form != GENERAL else None
    if indexed is not None and indexed.is_pure:
        if indexed.totals.last_expiry_ms and maps.Fields.of_rows(indexed, 0) is None:
            return _by_trial(record)
        if indexed.world or is_session(max(indexed.progress.vector, default=b"")) or not _has_members(indexed):
            return _by_trial(record)
        found = _of_collection(indexed.others, indexed.totals.stamp) or _by_trial(record)
        if indexed.totals.last_expiry_ms:
            totals = indexed.totals
            ends_ms = totals.last_expiry_ms if indexed.has_only_expiring_fields else NEVER
            found = _with_fields(found._replace(ends_ms=min(found.ends_ms, ends_ms)), totals.first_expiry_ms)
        return found._replace(due_ms=0) if indexed.removed.size else found
    if indexed is not None:
        return _by_trial(record)
    state = records.unpack_general(record[COUNT_AT:]) if form == GENERAL else records.unpack(record)
    siblings = state.siblings
    if state.world or (state.vector and is_session(state.vector[-1][0])):
        return _by_trial(record)
    if len(siblings) == 1 and not (only := siblings[0]).content_type:  # as a SET with an expiry or a DEL leaves it
        ends_ms = 0 if only.tombstone else only.expiry_ms or NEVER
        return _new(Lifetime, (ends_ms, ends_ms or wall_of(only.stamp), False, NEVER))
    role = siblings[0].content_type if siblings else ""
    for each in siblings:
        if each.content_type != role or each.expiry_ms or (role == CONTRIBUTION and each.value[:1] != b"\0"):
            break
    else:
        if role == CONTRIBUTION or role in maps.ROLES:  # as most counters and small collections are
            return FOR_EVER
    roles = {each.content_type for each in siblings}
    if maps.FIELD_EXPIRY in roles:
        expiring = expiring_hash(record)
        return _by_trial(record) if expiring is None else lifetime(expiring)
    evident = _of_counter(siblings) if roles <= _COUNTER_ROLES else _of_small_collection(siblings, roles)
    return evident or _by_trial(record)


def quick_lifetime(record: bytes) -> Lifetime | None:
    """Returns the record's lifetime, or None if that needs all pages of a large collection, and so a worker thread."""
    if (
        type(record) is not IndexedCollection
        or not (record.others or record.bodies)
        or record.count_rows() <= ROWS_AT_ONCE
    ):
        return lifetime(record)
    for _ in range(COLD_PAGES_MAX if record.rows.snapshot.is_in_store else 0):
        try:
            return without_waiting(lifetime, record)
        except AllPagesNeeded:
            return None
        except PageCold as cold:  # only this page is read here, because a pass over all may follow
            try:
                cold.read()
            except PageUnreadable:
                return FOR_EVER  # as in `_by_trial`
    return lifetime(record)


def _with_fields(life: Lifetime, first_ms: int) -> Lifetime:
    """Returns `life` adjusted for a hash whose first field expires at `first_ms`."""
    return life._replace(due_ms=min(life.due_ms, first_ms), fields_ms=first_ms)


def _has_members(indexed: IndexedCollection) -> bool:
    """Returns whether the collection has any member, if no expiry is taken into account."""
    # hot path
    if indexed.others and (maps.Fields if indexed.kind else Members).of_rows(indexed, 0) is None:
        return bool(_by_trial(indexed).ends_ms)
    return indexed.rows.size > indexed.removed.size


def _of_counter(siblings: Sequence[Sibling]) -> Lifetime | None:
    """Returns the lifetime of a counter or a string. Returns None if the key never shows a value, or has several concurrent
    values, because an older one may then outlive the newest.
    """
    if [each.content_type for each in siblings].count("") > 1:
        return None
    for ms in (NEVER, *sorted({each.expiry_ms for each in siblings} - {0}, reverse=True)):
        value = VisibleValue(siblings, ms - 1)
        if value.contributions or (value.base is not None and not value.base.tombstone):
            return Lifetime(ms, ms)
    return None


def _of_small_collection(siblings: Sequence[Sibling], roles: set[str]) -> Lifetime | None:
    """Returns the lifetime of a small collection whose versions have the content types `roles`, or None if it needs
    `_by_trial`.

    This shortcut works if the key has one type, all versions are later than any `DEL`, and no field has both a removal and
    another version.
    """
    entry = next((entry for entry, own in maps.ROLES.items() if roles <= own), None)
    tombstones = (
        [each for each in siblings if each.content_type == MEMBER_TOMBSTONE] if MEMBER_TOMBSTONE in roles else []
    )
    deleted = deleted_below(tombstones) if tombstones else 0
    if entry is None or (deleted and any(each.stamp < deleted for each in siblings)):
        return None
    kind = maps.KINDS.get(entry)
    has_removed = kind is not None and kind.removal in roles
    if kind is not None and has_removed:
        fields = [
            (each.content_type == kind.removal, maps.unpack_field(each.value)[0]) for each in siblings if is_row(each)
        ]
        if {name for is_removal, name in fields if is_removal} & {
            name for is_removal, name in fields if not is_removal
        }:
            return None
    if entry not in roles:  # only increments from zero, as in a leaderboard
        added = next((each for each in siblings if kind and each.content_type == kind.contribution), None)
        if added is None or any(map(cut_of_tombstone, tombstones)) or cut_in(maps.unpack_field(added.value)[1]) is None:
            return None
    found = _of_collection(siblings, max([each.stamp for each in siblings]))
    return found._replace(due_ms=0) if found and has_removed else found


def _of_collection(others: Sequence[Sibling], stamp: int) -> Lifetime | None:
    """Returns the lifetime of a non-empty collection: until the key's first expiry, or for ever if there is none. Returns
    None if some members outlive that expiry.

    `others` must include all expiries of the key. `stamp` is the greatest in the collection.
    """
    first = None
    for each in others:
        if each.expiry_ms and (first is None or each.expiry_ms < first.expiry_ms) and not is_overruled(each, others):
            first = each
    if first is None:
        return FOR_EVER
    return Lifetime(first.expiry_ms, first.expiry_ms) if stamp < expired_stamp([first], first.expiry_ms) else None


def _by_trial(record: bytes) -> Lifetime:
    """Returns the lifetime of any record in the slow, general way. A record with an unreadable page never ends."""
    try:
        return _at_expiries(record)
    except PageUnreadable:  # S4: as a damaged record, it counts as a key. The store makes the summary of its slot anew
        return FOR_EVER


def _at_expiries(record: bytes) -> Lifetime:
    """Returns the record's lifetime, by testing whether the key exists just before each of its expiries. Without a write, a
    key can end at no other time.
    """
    living = versions.living_versions(record)
    expiries = sorted({each.expiry_ms for each in living} - {0})
    expiring = expiring_hash(record)
    if expiring is not None or any(each.content_type == maps.FIELD_EXPIRY for each in living):
        last = [reading.fields_in(maps.HASH, record, ms).last_expiry_ms() for ms in (0, *expiries)]
        expiries = sorted({*expiries, *last} - {0})
    ends_ms = next((ms for ms in (NEVER, *reversed(expiries)) if reading.shows_anything(record, ms - 1)), 0)
    found = FOR_EVER
    if ends_ms < NEVER:
        earliest_ms = max(ends_ms, wall_of(versions.max_stamp(record)) + 1)
        times = [earliest_ms, *(ms for ms in expiries if ms > earliest_ms)]
        due_ms = next((ms for ms in times if reading.is_dead(record, ms)), NEVER)
        found = Lifetime(ends_ms, due_ms, bool(ends_ms) and due_ms > earliest_ms + LINGER_MS)
    if expiring is not None:
        found = _with_fields(found, expiring.totals.first_expiry_ms)
    return found._replace(due_ms=0) if replaced_types(record) or removals.with_removed_members(record) else found
