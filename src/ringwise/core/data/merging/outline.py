"""The outline of a large collection stands for it where no member matters (V4).

    an excerpt without names   checksum | 06 | msgpack [[], state, bytes of the collection]

Its state has the context, the versions that belong to no member, and one placeholder for all members. So it shows whether the key
exists, its type and its expiry. The dot of the placeholder is made of the checksum and the number of members, and is the version
that clients see. An outline is only looked at: it is never merged or stored.
"""

from __future__ import annotations

from msgspec import Struct, msgpack

from ringwise.core.data import record as records
from ringwise.core.data.collections import collection_sync
from ringwise.core.data.collections.head import is_inline
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.merging import reading
from ringwise.core.data.record import CHECKSUM, COUNT_AT, COUNTER_MAX, EXCERPT, FORM_AT, Record, Sibling
from ringwise.core.data.types.or_map import FIELD_EXPIRY, entry_of, expiry_value, score_bytes
from ringwise.core.data.types.or_set import expired_stamp

_BEGINNING = bytes([EXCERPT, 0x93, 0x90])  # an array of three, whose first element is empty
_PLACEHOLDER = entry_of(b"", score_bytes(0.0))


class _Outline(Struct, array_like=True, frozen=True):
    names: list[bytes]
    state: Record
    size: int


_decode = msgpack.Decoder(_Outline).decode


def outline(record: bytes, wall_ms: int) -> bytes:
    """Returns the outline of a collection that is too large to send whole, or else the record. Raises PageUnreadable."""
    if type(record) is not IndexedCollection or record.encoded_size <= collection_sync.SENT_WHOLE_MAX:
        return record
    siblings = list(record.others)
    for body in record.by_type.values():
        siblings += body.versions() if record.bodies and is_inline(body) else _placeholder(record, body, wall_ms)
    return encode_outline(record.with_siblings(siblings), record.encoded_size)


def _placeholder(record: IndexedCollection, body: IndexedCollection, wall_ms: int) -> list[Sibling]:
    """Returns the placeholder for the members of `body`, the part of `record` with one type, or [] if it shows no member.

    The placeholder is a dummy member. If all fields of a hash expire, a second version has the last of their expiries.
    """
    # If all members have expired, so has the placeholder. A reader may judge that by another clock.
    has_expired = expired_stamp(record.others, wall_ms) > max(record.totals.stamp, record.totals.newest_cut)
    at_ms = 0 if has_expired else wall_ms
    kind = body.kind
    ends_ms = body.totals.last_expiry_ms if body.has_only_expiring_fields and record.fields_ms is None else 0
    at_ms = min(at_ms, ends_ms - 1) if ends_ms else at_ms
    count = reading.fields_in(kind, record, at_ms).count if kind else len(reading.members_in(record, at_ms).by_name)
    if not count:
        return []
    shown = reading.visible_version(record, at_ms)
    stamp = record.totals.stamp
    if shown is not None and shown.content_type != body.content_type:
        stamp = shown.stamp - 1
    dot = body[CHECKSUM] * 2, min(count, COUNTER_MAX)
    expiry = [Sibling(*dot, stamp, 0, 0, FIELD_EXPIRY, False, expiry_value(b"", ends_ms))] if ends_ms else []
    return [Sibling(*dot, stamp, 0, 0, body.content_type, False, _PLACEHOLDER), *expiry]


def encode_outline(state: Record, size: int) -> bytes:
    return records.with_checksum(bytes([EXCERPT]) + records.pack(_Outline([], state, size)))


def is_outline(record: bytes) -> bool:
    return record.startswith(_BEGINNING, FORM_AT)


def whole_size_of(record: bytes) -> int:
    """Returns about how many bytes the record takes when it is sent. For an outline, that is the size of its collection."""
    return _decode(record[COUNT_AT:]).size if is_outline(record) else records.size_of(record)
