"""When the fields of a hash expire, for the protocols that have to notice it: agreements (R7, R12) and key events (R13).

Each function takes any record, and reads at most a few paths of the expiry index.

The *agreed time* of a linearizable hash is the time up to which its owners agree that fields have expired.
"""

from __future__ import annotations

from enum import Enum
from itertools import islice
from typing import NamedTuple

from ringwise.core.data.collections.page_faults import PageUnreadable
from ringwise.core.data.merging import expiries, reading, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.lifetime import NEVER, lifetime
from ringwise.core.data.types.or_map import HASH
from ringwise.core.data.types.or_set import MEMBER_TOMBSTONE, agreed_time, tombstone_value
from ringwise.core.slices import paced


class Expired(Enum):
    KEY = "the key, by its own expiry"
    FIELDS = "fields of a hash that has others"
    LAST_FIELDS = "fields, and with them their key"


class Expiries(NamedTuple):
    """The last expiry of a record before some time, and the next one after it."""

    last_ms: int = 0  # 0: none has passed
    what: Expired = Expired.KEY
    next_ms: int = NEVER


def expiries_around(record: bytes, wall_ms: int) -> Expiries:
    """Returns the expiries of a key and of its fields that are nearest to `wall_ms`. Raises PageUnreadable."""
    life = lifetime(record)
    ends_ms = life.ends_ms
    state = expiries.expiring_hash(record) if life.fields_ms < NEVER else None
    if ends_ms <= wall_ms:
        is_empty = state is not None and state.has_only_expiring_fields and state.totals.last_expiry_ms == ends_ms
        return Expiries(ends_ms, Expired.LAST_FIELDS if is_empty else Expired.KEY)
    if state is None or (index := state.expiries) is None or not (count := state.count_expired(wall_ms)):
        return Expiries(next_ms=min(ends_ms, life.fields_ms))
    next_ms = index.expiry_at(count) if count < index.size else NEVER
    return Expiries(index.expiry_at(count - 1), Expired.FIELDS, min(ends_ms, next_ms))


def field_expires_between(record: bytes, after_ms: int, until_ms: int) -> bool:
    """Returns whether a field expires after `after_ms` and no later than `until_ms`, or a page cannot be read."""
    state = expiries.expiring_hash(record)
    try:
        return state is not None and state.count_expired(until_ms) > state.count_expired(after_ms)
    except PageUnreadable:
        return True


def revives_field(before: bytes, after: bytes, then_ms: int, now_ms: int) -> bool:
    """Returns whether a change from the record `before` to `after` would bring back a field that has expired while the change
    ran, between `then_ms` and `now_ms`. If many fields have expired, the call pauses for other work (B6).
    """
    state = expiries.expiring_hash(before)
    if state is None or state.expiries is None:
        return False
    first = state.count_expired(then_ms)
    fields = reading.fields_in(HASH, after, now_ms)
    names = islice(state.expiries.names_from(first), max(0, state.count_expired(now_ms) - first))
    return any(fields.of(name).exists for name in paced(names))


# -- a linearizable hash shows a field until its owners have agreed on a time behind its expiry (R7)


def needs_agreement(state: bytes, certain_ms: int) -> bool:
    """Returns whether a linearizable hash has a field that has expired by `certain_ms`, but after the agreed time."""
    expiring = expiries.expiring_hash(state)
    return expiring is not None and field_expires_between(expiring, agreed_time(expiring.others), certain_ms)


def with_agreed_time(state: bytes, certain_ms: int, dots: DotSource) -> bytes:
    """Returns a linearizable hash after a write that sets its agreed time to `certain_ms`.

    One member tombstone stores that time. No client has written it, so its stamp is only just above the others.
    """
    tombstones = [each for each in versions.living_versions(state) if each.content_type == MEMBER_TOMBSTONE]
    return dots.replace(state, [(MEMBER_TOMBSTONE, tombstone_value(tombstones, agreed_ms=certain_ms))], tombstones, 0)
