"""What an ordinary state does to a linearizable key that it reaches late (V10).

    SET, DEL              takes effect unless the key has a later value, deletion or member. Increments count as earlier
    EXPIRE, PERSIST       applies only to the value for which it was set
    members, increments   merge as in V9

`versions.merge` alone would leave siblings, and the expiry of an older value would free a lock.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import structs

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import DotSet
from ringwise.core.data.collections import indexed_collection
from ringwise.core.data.collections.bodies import with_types
from ringwise.core.data.collections.ended_members import Ended, without
from ringwise.core.data.collections.head import is_inline
from ringwise.core.data.collections.indexed_collection import as_indexed, type_of
from ringwise.core.data.collections.sifting import all_versions
from ringwise.core.data.collections.totals import Totals
from ringwise.core.data.merging import removals, versions
from ringwise.core.data.merging.agreed import with_linearizable_flag
from ringwise.core.data.merging.linearizable import has_linearizable_flag, is_set_aside
from ringwise.core.data.record import Sibling, is_row
from ringwise.core.data.types.counter import CONTRIBUTION, EXPIRY, age_key, base_tag, is_value, newest_of, register_of
from ringwise.core.data.types.or_set import MEMBER_TOMBSTONE
from ringwise.core.errors import Flushed
from ringwise.core.operations.working_copy import WorkingCopy


def with_late(state: bytes, late: bytes) -> bytes:
    """Merges the ordinary record `late` into the linearizable record `state`. To merge it again changes nothing."""
    if versions.has_seen_all(state, late):
        return state
    if any((large := as_indexed(each)) is not None and not is_inline(large) for each in (state, late)):
        after = _with_late_in_pages(state, late)
        return state if _hash_of_versions(after) == _hash_of_versions(state) else after
    agreed = records.unpack(state)
    ordinary = records.unpack(late)
    merged = versions.merge_states(agreed, ordinary)
    kept = _kept(merged.siblings, agreed.siblings, DotSet(agreed), set(ordinary.siblings).__contains__)
    return state if kept == agreed.siblings else indexed_collection.encode(structs.replace(merged, siblings=kept))


def _with_late_in_pages(state: bytes, late: bytes) -> bytes:
    """Merges the ordinary record `late` into the linearizable record `state`, if either is a large collection. The rules are
    applied to one sample member, so the collection is never in memory as a whole.
    """
    merged = versions.merge(
        state, with_linearizable_flag(late) if has_linearizable_flag(state) and is_set_aside(late) else late
    )
    value = newest_of(versions.living_versions(merged))
    if value is not None and (large := as_indexed(merged)) is not None:
        merged = without(large, Ended(value.stamp))
    large = as_indexed(merged)
    in_late = as_indexed(late)
    some = _with_one_member(merged, large is not None and not large.is_pure)
    agreed = _with_one_member(state, value is not None)

    def is_in_late(version: Sibling) -> bool:
        theirs = records.unpack(late).siblings if in_late is None else in_late.versions()
        if large is not None and is_row(version):
            return any(type_of(each) == type_of(version) and large.has_version(each) for each in theirs)
        return version in theirs if in_late is None else in_late.has_version(version)

    kept = _kept(some, agreed, versions.seen_dots(state), is_in_late)
    roles = {type_of(each) for each in kept if is_row(each)}
    if large is not None and roles and (left := as_indexed(with_types(large, roles))) is not None:
        others = [each for each in kept if not is_row(each)]
        return large if kept == some else indexed_collection.with_others(left, others)
    return indexed_collection.encode(
        structs.replace(records.unpack(merged), siblings=kept) if large is None else large.with_siblings(kept)
    )


def _hash_of_versions(record: bytes) -> int:
    large = as_indexed(record)
    return (Totals().after(records.unpack(record).siblings, ()) if large is None else large.totals).hash


def _with_one_member(record: bytes, is_newest: bool) -> list[Sibling]:
    if (large := as_indexed(record)) is None or not large.rows.size:
        return list(versions.living_versions(record))
    members = (all_versions(each) if is_newest else each.any_row()[1] for each in large.by_type.values())
    return [*large.others, *(max(each, key=age_key) for each in members)]


def _kept(
    kept: list[Sibling], agreed: list[Sibling], seen: DotSet, is_in_late: Callable[[Sibling], bool]
) -> list[Sibling]:
    """Returns the versions that a linearizable key keeps after a late write, out of `kept`, the result of an ordinary merge.
    Before the merge, the key had the versions `agreed`, and had seen the dots `seen`.
    """
    new = set(versions.unseen(kept, seen))
    value = newest_of(kept)
    if value is not None:
        kept = [each for each in kept if each == value or _is_after(each, value)]
        if value in new and any(_replaces(each, value) for each in agreed):
            kept.remove(value)  # later members stay, and the earlier ones are gone
    kept = _of_last_type(kept)
    if any(each.content_type == EXPIRY for each in new) and not any(map(is_in_late, filter(_type_of, kept))):
        kept = [each for each in kept if each.content_type != EXPIRY or each not in new]
    expiry = register_of(kept)
    return [each for each in kept if each.content_type != EXPIRY or each == expiry]


def _is_after(version: Sibling, value: Sibling) -> bool:
    """Returns whether `version` is a member, an expiry or an increment that was written after the key's newest `value`."""
    if version.content_type == CONTRIBUTION and not version.value.startswith((base_tag(value), b"\0")):
        return value.tombstone and version.flags > value.stamp  # its counter began later (V9)
    return not is_value(version) and version.stamp >= value.stamp


def _replaces(version: Sibling, value: Sibling) -> bool:
    """Returns whether `version` overrides `value`, because it is a newer value or a newer member (V6)."""
    if is_value(version):
        return age_key(version) > age_key(value)
    return version.stamp >= value.stamp and version.content_type not in (EXPIRY, CONTRIBUTION)


def _type_of(version: Sibling) -> str:
    """Returns a label for the data type to which a version belongs, such as "string". Returns "" for expiries and tombstones,
    which go with any type.
    """
    if version.tombstone or version.content_type in (EXPIRY, MEMBER_TOMBSTONE):
        return ""
    is_string = is_value(version) or version.content_type == CONTRIBUTION
    return "string" if is_string else version.content_type[: indexed_collection.ROLE_CHARS]


def _of_last_type(siblings: list[Sibling]) -> list[Sibling]:
    last = max(filter(_type_of, siblings), key=age_key, default=None)
    return siblings if last is None else [each for each in siblings if _type_of(each) in ("", _type_of(last))]


def merge_late(working_copy: WorkingCopy, incarnation: bytes, late: bytes) -> None:
    """Merges an ordinary record, whose versions keep their dots and stamps, into a linearizable key. Raises Flushed if the
    bucket's prefix is no longer `incarnation`.
    """
    if incarnation != working_copy.bucket.prefix:
        raise Flushed
    working_copy.record = with_late(working_copy.record, late)
    working_copy.clock.follow(versions.max_stamp(working_copy.record), working_copy.now_ms)


def drop_removed(working_copy: WorkingCopy, *pairs: bytes) -> None:
    """Drops the markers that removed members have left in a collection. `pairs` alternates the members' names and digests,
    and a member whose digest has changed is skipped. The caller has made sure that no delayed increment can still arrive
    (V8).
    """
    digests = zip(pairs[::2], pairs[1::2], strict=True)
    if names := [name for name, digest in digests if removals.digest_of_member(working_copy.record, name) == digest]:
        working_copy.record = removals.without_members(working_copy.record, names)
