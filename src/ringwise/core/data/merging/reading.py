"""What a client sees of a record: its value, its members or its siblings (V6, V9).

Of concurrent versions, `GET` shows the newest, and of concurrent types the one that was written last. `RW.GET` shows them all.
`wall_ms` is the time at which expiries are judged. Other modules call these functions through the module, so that tests can put
faults in their place.
"""

from collections.abc import Collection, Mapping
from typing import cast

from ringwise.core.data import record as records
from ringwise.core.data.collections import ended_members
from ringwise.core.data.collections.indexed_collection import IndexedCollection, as_indexed
from ringwise.core.data.collections.page_faults import Unpurged
from ringwise.core.data.merging.versions import max_stamp
from ringwise.core.data.record import (
    AFTER_FORM,
    COUNT_AT,
    DOT_AT,
    ENTRY_BYTES,
    FORM_AT,
    GENERAL,
    PAGED,
    PLAIN,
    REGISTER,
    Sibling,
    head_of,
    unpack_living,
)
from ringwise.core.data.types import collection_json, hyperloglog
from ringwise.core.data.types import counter as counters
from ringwise.core.data.types import or_map as maps
from ringwise.core.data.types import or_set as sets
from ringwise.core.data.types.counter import (
    VisibleValue,
    age_key,
    as_shown,
    expiry_of,
    has_expired,
    is_session,
    is_value,
)
from ringwise.core.errors import NotHyperLogLog, WrongType
from ringwise.core.hybrid_clock import stamp_at


def value_of(record: bytes, wall_ms: int) -> bytes | None:
    """Returns the value that `GET` shows (V6), or None if the key is absent. Raises WrongType if the key holds a collection."""
    # hot path
    if not record:
        return None
    if (form := record[FORM_AT]) == PLAIN:
        return record[DOT_AT + record[COUNT_AT] * ENTRY_BYTES :]
    if form == GENERAL:
        siblings = unpack_living(record[AFTER_FORM]).siblings
        if len(siblings) == 1 and not (only := siblings[0]).content_type:  # as a SET with an expiry or a DEL leaves it
            return None if only.tombstone or wall_ms >= only.expiry_ms > 0 else only.value
    sibling = visible_version(record, wall_ms)
    if sibling is None:
        return None
    if not is_plain(sibling):
        raise WrongType
    return sibling.value


def visible_version(record: bytes, wall_ms: int) -> Sibling | None:
    """Returns the version that a Redis client sees, with its increments and its expiry applied, or None if the key is absent.

    A collection gives one version without members. If the newest value is deleted or has expired, older ones stay hidden.
    """
    if not record or record[FORM_AT] == PLAIN:
        return records.unpack(record).siblings[0] if record else None
    indexed = as_indexed(record)
    if indexed is not None:
        return _visible_collection(indexed, wall_ms) if indexed.is_pure else _visible_of_mixed(indexed, wall_ms)
    if type(record) is records.LargeRegister:
        return visible_version(record.collection, wall_ms)
    siblings = records.unpack(record).siblings
    if len(siblings) == 1 and is_value(only := siblings[0]):
        return as_shown(only, only.expiry_ms) if is_live(only, wall_ms) else None
    return _visible_of(siblings, wall_ms)


def shows_anything(record: bytes, wall_ms: int) -> bool:
    """Returns whether the key exists. Unlike `visible_version`, it need not read pages to find the newest of several types."""
    if type(record) is IndexedCollection and record.bodies and _visible_collection(record, wall_ms) is not None:
        return True
    if record and record[FORM_AT] == records.ROWS and as_indexed(record) is None:
        for each in records.unpack(record).siblings:
            if each.content_type in maps.ROLES:
                if versions_for(each.content_type, record, wall_ms, ()) is not None:
                    return True
                break
    return visible_version(record, wall_ms) is not None


def _visible_collection(indexed: IndexedCollection, wall_ms: int) -> Sibling | None:
    """Returns a version without a dot that stands for a large collection, or None if the collection has no members."""
    kind = indexed.kind
    try:
        if not (members_in(indexed, wall_ms) if kind is None else fields_in(kind, indexed, wall_ms)).exists():
            return None
    except Unpurged as fault:
        if not fault.has_members():
            raise
    expiry_ms = counters.collection_expiry(indexed.others, wall_ms)
    return Sibling(b"", 0, indexed.totals.stamp, expiry_ms, 0, indexed.content_type, False, b"")


def _visible_of_mixed(indexed: IndexedCollection, wall_ms: int) -> Sibling | None:
    """Returns the visible version of a key that has a large collection and also another type, or None if it is absent."""
    own = _visible_collection(indexed, wall_ms)
    rival = _visible_of(list(indexed.others), wall_ms)
    for body in indexed.bodies[1:]:
        last = ended_members.newest_shown(indexed, body, wall_ms)
        if last is not None and (rival is None or age_key(last) > age_key(rival)):
            expiry_ms = counters.collection_expiry(indexed.others, wall_ms)
            rival = Sibling(*last.dot, last.stamp, expiry_ms, 0, body.content_type, False, b"")
    if own is None or rival is None:
        return own or rival
    return own if ended_members.has_newer(indexed, rival, wall_ms) else rival


def _visible_of(siblings: list[Sibling], wall_ms: int) -> Sibling | None:
    """Returns the version that a client sees among these siblings, or None if the key is absent."""
    visible = VisibleValue(siblings, wall_ms)
    value = visible.version
    if visible.is_alone:
        return value
    collections = _collections_of(siblings, wall_ms)
    return max(collections if value is None else [value, *collections], key=age_key, default=None)


def _collections_of(siblings: list[Sibling], wall_ms: int) -> list[Sibling]:
    """Returns one version for each collection or HyperLogLog that exists among these siblings."""
    roles = {each.content_type for each in siblings}
    kinds = [kind for kind in maps.KINDS.values() if kind.entry in roles or kind.contribution in roles]
    collections = [
        sets.as_version(siblings, wall_ms) if sets.MEMBER in roles else None,
        hyperloglog.as_version(siblings, wall_ms) if hyperloglog.ESTIMATE in roles else None,
        *[maps.as_version(kind, siblings, wall_ms) for kind in kinds],
    ]
    return [each for each in collections if each is not None]


def is_plain(version: Sibling) -> bool:
    """Returns whether Redis would call the version a string. A HyperLogLog is a string, too."""
    return version.content_type != sets.MEMBER and version.content_type not in maps.KINDS


def is_live(sibling: Sibling, wall_ms: int) -> bool:
    return not sibling.tombstone and not has_expired(sibling.expiry_ms, wall_ms)


def allows_type(content_type: str, record: bytes, wall_ms: int) -> bool:
    """Returns whether the commands of a collection type may use the key: the key has this content type, or is absent."""
    indexed = as_indexed(record)
    if indexed is not None and indexed.is_pure:
        return indexed.content_type == content_type or _visible_collection(indexed, wall_ms) is None
    if indexed is not None:
        return (shown := _visible_of_mixed(indexed, wall_ms)) is None or shown.content_type == content_type
    siblings = records.unpack(record).siblings
    if {each.content_type for each in siblings} <= maps.ROLES[content_type]:
        return True  # the usual case: the key has never had another type
    version = _visible_of(siblings, wall_ms)
    return version is None or version.content_type == content_type


def versions_for(content_type: str, record: bytes, wall_ms: int, starts: tuple[bytes, ...]) -> list[Sibling] | None:
    """Returns the few versions of a small collection that a write of some members has to examine.

    These are the members whose stored values begin with one of `starts`, all versions of other content types, and if needed one
    more member, which shows that the collection exists.

    Returns None if the caller has to examine the whole record: the collection is large, is absent, has expiring fields or
    another type beside it, or may have lost members to a `DEL` or an expiry.
    """
    # hot path
    if as_indexed(record) is not None:
        return None
    siblings = records.unpack(record).siblings
    some = [each for each in siblings if each.content_type != content_type or each.value.startswith(starts)]
    own = maps.ROLES[content_type]
    is_simple = True
    may_have_ended = False
    for each in some:
        if (role := each.content_type) != content_type:
            if role not in own or role == maps.FIELD_EXPIRY:
                return None
            is_simple = False
            if (role == sets.MEMBER_TOMBSTONE and each.value) or 0 < each.expiry_ms <= wall_ms:
                may_have_ended = True
    if is_simple:
        return some
    ended = may_have_ended and max(sets.expired_stamp(some, wall_ms), sets.deleted_below(some))
    if ended and any(each.stamp < ended and each.content_type == content_type for each in siblings):
        return None
    for each in siblings:
        if each.content_type == content_type:  # It shows that the collection exists.
            return some if each.value.startswith(starts) else [*some, each]
    return None


def members_in(record: bytes, wall_ms: int) -> sets.Members:
    """Returns the members of the set in a record, even if the key currently shows another type."""
    indexed = as_indexed(record)
    if indexed is None:
        return sets.Members(records.unpack(record).siblings, wall_ms)
    members = sets.Members.of_rows(indexed, wall_ms) if indexed.content_type == sets.MEMBER else None
    return members if members is not None else ended_members.members_of(None, indexed, wall_ms)


def fields_in(kind: maps.Kind, record: bytes, wall_ms: int) -> maps.Fields:
    """Returns the fields of the record's collection of this kind, even if the key currently shows another type."""
    indexed = as_indexed(record)
    if indexed is None:
        return maps.Fields(kind, records.unpack(record).siblings, wall_ms)
    fields = maps.Fields.of_rows(indexed, wall_ms) if indexed.kind is kind else None
    return fields if fields is not None else cast("maps.Fields", ended_members.members_of(kind, indexed, wall_ms))


def beside_members(record: bytes) -> list[Sibling]:
    """Returns the record's versions, with one placeholder for all members of each type of a large collection, so no page is
    read.

    A write of another type, such as `SET` on a hash, chooses among these the versions that it replaces.
    """
    indexed = as_indexed(record)
    return records.unpack(record).siblings if indexed is None else ended_members.beside_members(indexed)


def members(record: bytes, wall_ms: int) -> Collection[bytes] | None:
    """Returns the members of a set, in no order. An absent key has none, and a key of another type gives None."""
    return members_in(record, wall_ms).by_name if allows_type(sets.MEMBER, record, wall_ms) else None


def fields(record: bytes, wall_ms: int) -> Mapping[bytes, bytes] | None:
    """Returns the fields of a hash with their values. An absent key has none, and a key of another type gives None."""
    return fields_in(maps.HASH, record, wall_ms).values() if allows_type(maps.HASH.entry, record, wall_ms) else None


def scores(record: bytes, wall_ms: int) -> Mapping[bytes, float] | None:
    """Returns the members of a sorted set with their scores. An absent key has none, and a key of another type gives None."""
    kind = maps.SORTED
    if as_indexed(record) is None and (plain := maps.plain_scores(records.unpack(record).siblings, wall_ms)):
        return plain
    return fields_in(kind, record, wall_ms).scores() if allows_type(kind.entry, record, wall_ms) else None


def hyperloglog_value(record: bytes, wall_ms: int) -> bytes | None:
    """Returns the union of all versions of a HyperLogLog, or None if the key is absent. Raises NotHyperLogLog if the key holds
    another string, and WrongType if it holds a collection.
    """
    indexed = as_indexed(record)
    siblings = records.unpack(record).siblings if indexed is None else list(indexed.others)
    version = _visible_of(siblings, wall_ms) if indexed is None else _visible_of_mixed(indexed, wall_ms)
    if version is None:
        return None
    if version.content_type != hyperloglog.ESTIMATE:
        raise NotHyperLogLog if is_plain(version) else WrongType
    return hyperloglog.union([each.value for each in hyperloglog.unexpired(siblings, wall_ms)])


def siblings(record: bytes, wall_ms: int) -> list[Sibling]:
    """Returns the reply of `RW.GET`: all versions that are neither deleted nor expired, and equal ones only once (R1). The one
    that `GET` shows comes first, and the others follow from the newest to the oldest.
    """
    shown: dict[tuple[bytes, str, int, int], Sibling] = {}
    for sibling in _visible_siblings(_versions_to_show(record, wall_ms), wall_ms):
        shown.setdefault((sibling.value, sibling.content_type, sibling.flags, sibling.expiry_ms), sibling)
    return list(shown.values())


def _versions_to_show(record: bytes, wall_ms: int) -> list[Sibling]:
    """Returns all versions, but leaves out the removed and expired fields of a large collection if they are the majority."""
    if type(record) is IndexedCollection and record.kind is not None:
        fields = maps.Fields.of_rows(record, wall_ms)
        if fields is not None and (names := fields.few_names()) is not None:
            return record.versions_of(names)
    return records.unpack(record).siblings


def latest(record: bytes, wall_ms: int) -> list[Sibling]:
    """Returns the reply of `RW.GET` under the policy `lww`: only the version that `GET` shows, if there is one."""
    return siblings(record, wall_ms)[:1] if visible_version(record, wall_ms) is not None else []


def _visible_siblings(siblings: list[Sibling], wall_ms: int) -> list[Sibling]:
    """Returns the values that are neither deleted nor expired. Each collection appears as one version with a JSON value."""
    base = counters.base_of(siblings)
    others = [
        as_shown(sibling, expiry_of(sibling, siblings))
        for sibling in sorted(filter(is_value, siblings), key=age_key, reverse=True)
        if sibling is not base
    ]
    collections = [collection_json.as_json(each, siblings, wall_ms) for each in _collections_of(siblings, wall_ms)]
    versions = (VisibleValue(siblings, wall_ms).version, *others, *collections)
    shown = [each for each in versions if each is not None and is_live(each, wall_ms)]
    return sorted(shown, key=age_key, reverse=True) if collections else shown


def is_dead(record: bytes, wall_ms: int) -> bool:
    """Returns whether tombstone collection may drop the record (V8): it was last written before `wall_ms`, and all its values
    are deleted or have expired by then.

    A record with the dots of a client's session stays. Without them, a repeated increment would count twice (V9).
    """
    # hot path
    if not record or (form := record[FORM_AT]) == PLAIN:
        return False
    if form == GENERAL:
        state = records.unpack_general(record[COUNT_AT:])
    elif form == REGISTER and (inner := records.state_of(record)):
        return is_dead(inner, wall_ms)
    elif form == PAGED:
        return is_dead(head_of(record), wall_ms)
    elif (indexed := as_indexed(record)) is not None and shows_anything(indexed, wall_ms):
        return False
    else:
        state = records.unpack(record) if indexed is None else indexed.without_rows()
    siblings = state.siblings
    if len(siblings) == 1 and not (only := siblings[0]).content_type:  # as a SET with an expiry or a DEL leaves it
        has_ended = (only.tombstone or 0 < only.expiry_ms <= wall_ms) and only.stamp < stamp_at(wall_ms)
        has_ended = has_ended and (form == GENERAL or max_stamp(record) < stamp_at(wall_ms))
    else:
        has_ended = max_stamp(record) < stamp_at(wall_ms) and not _visible_siblings(siblings, wall_ms)
    return has_ended and not (state.world or (state.vector and is_session(state.vector[-1][0])))  # sessions sort last
