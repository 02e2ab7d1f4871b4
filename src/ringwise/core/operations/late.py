"""What an ordinary state does to a register that it reaches late (V10).

    SET, DEL              takes effect unless the register has a later value, deletion or member. Increments count as earlier
    EXPIRE, PERSIST       applies only to the value for which it was set
    members, increments   merge as in V9

`versions.merge` alone would leave siblings, and the expiry of an older value would free a lock.
"""

from __future__ import annotations

from msgspec import structs

from ringwise.core.data import record as records
from ringwise.core.data.causal_context import DotSet
from ringwise.core.data.collections import indexed_collection
from ringwise.core.data.merging import versions
from ringwise.core.data.record import Sibling
from ringwise.core.data.types.counter import CONTRIBUTION, EXPIRY, age_key, base_tag, is_value, newest_of, register_of
from ringwise.core.data.types.or_set import MARK
from ringwise.core.errors import Flushed
from ringwise.core.operations.draft import Draft


def with_late(state: bytes, late: bytes) -> bytes:
    """The state of a register after a late state. A second call with the same one changes nothing."""
    if versions.has_seen_all(state, late):
        return state
    agreed, ordinary = records.unpack(state), records.unpack(late)
    new = set(versions.unseen(ordinary.siblings, DotSet(agreed)))
    merged = versions.merge_states(agreed, ordinary)
    kept = merged.siblings
    value = newest_of(kept)
    if value is not None:
        kept = [each for each in kept if each == value or _is_after(each, value)]
        if value in new and any(each.stamp >= value.stamp for each in agreed.siblings if _replaces(each)):
            kept.remove(value)  # later members stay, and the earlier ones are gone
    kept = _of_last_type(kept)
    if not {each for each in kept if _type_of(each)}.intersection(ordinary.siblings):
        kept = [each for each in kept if each.content_type != EXPIRY or each not in new]
    expiry = register_of(kept)
    kept = [each for each in kept if each.content_type != EXPIRY or each == expiry]
    return state if kept == agreed.siblings else indexed_collection.encode(structs.replace(merged, siblings=kept))


def _is_after(version: Sibling, value: Sibling) -> bool:
    """Whether a version still has a meaning beside the newest value."""
    if version.content_type == CONTRIBUTION and not version.value.startswith((base_tag(value), b"\0")):
        return value.tombstone and version.flags > value.stamp  # its counter began later (V9)
    return not is_value(version) and version.stamp >= value.stamp


def _replaces(version: Sibling) -> bool:
    """Whether it takes the place of an earlier value."""
    return version.content_type not in (EXPIRY, CONTRIBUTION)


def _type_of(version: Sibling) -> str:
    """The same text for all versions of one type of value; "" for those that go with any type."""
    if version.tombstone or version.content_type in (EXPIRY, MARK):
        return ""
    is_string = is_value(version) or version.content_type == CONTRIBUTION
    return "string" if is_string else version.content_type[: indexed_collection.ROLE_CHARS]


def _of_last_type(siblings: list[Sibling]) -> list[Sibling]:
    last = max(filter(_type_of, siblings), key=age_key, default=None)
    return siblings if last is None else [each for each in siblings if _type_of(each) in ("", _type_of(last))]


def merge_late(draft: Draft, incarnation: bytes, late: bytes) -> None:
    """The versions keep their dots and stamps."""
    if incarnation != draft.bucket.prefix:
        raise Flushed
    draft.record = with_late(draft.record, late)
    draft.clock.follow(versions.max_stamp(draft.record), draft.now_ms)


def drop_removed(draft: Draft, *pairs: bytes) -> None:
    """Drops what is left of removed members, once no late increment can come (V8). `pairs`: member, digest of its versions, …"""
    digests = zip(pairs[::2], pairs[1::2], strict=True)
    if names := [name for name, digest in digests if versions.digest_of_member(draft.record, name) == digest]:
        draft.record = versions.without_members(draft.record, names)
