"""Compares the records of a key before and after a step (R12)."""

from __future__ import annotations

from ringwise.core.consensus.leased_key import LeasedKey
from ringwise.core.data.collections import collection_sync
from ringwise.core.data.collections.differences import bridge
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.field_times import revives_field
from ringwise.core.data.merging.lifetime import NEVER, Lifetime
from ringwise.core.data.record import CHECKSUM_BYTES, head_of, size_of
from ringwise.core.data.strings.large_string import LargeString
from ringwise.core.peers.chunks import OFFERED, Row
from ringwise.core.replication.large_writes import LARGE_BYTES

CHANGE_BYTES_MAX = 32 * 1024  # that shares a frame with others


def to_store(before: bytes, local: bytes, after: bytes) -> bytes:
    """This node had the record `before` when the steps ran, and has `local` by now. Raises PageUnreadable."""
    state = after if is_same_record(local, before) else versions.merge(local, after)
    return collection_sync.ready_to_send(local[:CHECKSUM_BYTES], state, local)


def is_same_record(record: bytes | None, other: bytes) -> bool:
    """A record on disk counts as the same, until it is loaded."""
    return record is None or record is other or (type(record) is bytes and record == other)


def exists(record: bytes, wall_ms: int) -> bool:
    return versions.visible_version(head_of(record), wall_ms) is not None


def small_row(held: LeasedKey, after: bytes) -> Row | None:
    """The change as other owners get it; None if it is large. Raises PageUnreadable."""
    # hot path
    base = held.record[:CHECKSUM_BYTES]
    sent = after
    if type(after) is not bytes:
        if type(after) is LargeString or size_of_change(held.record, after) > CHANGE_BYTES_MAX:
            return None
        base, sent = collection_sync.as_sent(base, after)
    return None if base == OFFERED or len(sent) > CHANGE_BYTES_MAX else (held.slot, held.row_key, base, sent)


def sent_row(slot: int, row_key: bytes, record: bytes, after: bytes) -> Row:
    """Returns a change of any size for owners that have `record`. It may pause, and raises PageUnreadable."""
    # hot path
    if type(after) is bytes:
        return slot, row_key, record[:CHECKSUM_BYTES], after
    encode_if_whole(record, after)
    bridge(record, after)
    return slot, row_key, *collection_sync.as_sent(record[:CHECKSUM_BYTES], after)


def encode_if_whole(record: bytes, after: bytes) -> None:
    """A large collection keeps these bytes for its write, which cannot pause."""
    if isinstance(after, IndexedCollection) and size_of_change(record, after) == size_of(after) >= LARGE_BYTES:
        after.encoded(may_pause=True)


def first_expiry_ms(life: Lifetime) -> int:
    """Of the key or a field. Afterwards, only a ballot rules out that a late leaseholder has extended it in time."""
    return min(life.ends_ms or NEVER, life.fields_ms)


def revives(before: bytes, after: bytes, then_ms: int, now_ms: int) -> bool:
    """Whether a change that was made then brings back what a GET may have seen expire since."""
    if before and not exists(before, now_ms):
        return exists(before, then_ms) and exists(after, now_ms)
    return revives_field(before, after, then_ms, now_ms)


def size_of_change(before: bytes, after: bytes) -> int:
    """About how many bytes go to the other owners."""
    if after is before:
        return 0
    changes = type(after) is not bytes and collection_sync.changes_since(before[:CHECKSUM_BYTES], after)
    if changes is None:
        bridge(before, after)
        changes = collection_sync.changes_since(before[:CHECKSUM_BYTES], after)
    if changes:
        return sum(map(len, changes))
    return 0 if type(after) is IndexedCollection and after.is_placed else size_of(after)
