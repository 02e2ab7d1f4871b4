"""Compares the records of a key before and after a step (R12)."""

from __future__ import annotations

from ringwise.core.consensus.leased_key import LeasedKey
from ringwise.core.data.collections import collection_sync
from ringwise.core.data.collections.differences import bridge
from ringwise.core.data.collections.indexed_collection import IndexedCollection
from ringwise.core.data.merging import reading, versions
from ringwise.core.data.merging.field_times import revives_field
from ringwise.core.data.merging.lifetime import NEVER, Lifetime
from ringwise.core.data.record import CHECKSUM_BYTES, head_of, size_of
from ringwise.core.data.strings.large_string import LargeString
from ringwise.core.peers.chunks import OFFERED, Row
from ringwise.core.replication.owner.indexing import LARGE_BYTES

CHANGE_BYTES_MAX = 32 * 1024  # the largest change that shares a frame with others


def to_store(before: bytes, local: bytes, after: bytes) -> bytes:
    """Returns the record to store after a step has turned `before` into `after`. If this node's record has meanwhile changed to
    `local`, the result merges the two. It may raise PageUnreadable.
    """
    state = after if is_same_record(local, before) else versions.merge(local, after)
    return collection_sync.ready_to_send(local[:CHECKSUM_BYTES], state, local)


def is_same_record(record: bytes | None, other: bytes) -> bool:
    """Returns whether `record` is the same as `other`. None stands for a record that is not in memory, and gives True."""
    return record is None or record is other or (type(record) is bytes and record == other)


def exists(record: bytes, wall_ms: int) -> bool:
    return reading.visible_version(head_of(record), wall_ms) is not None


def small_row(leased_key: LeasedKey, after: bytes) -> Row | None:
    """Returns the row that changes the key's record to `after` at other owners, or None if it is too large to share a message
    with others. It may raise PageUnreadable.
    """
    # hot path
    base = leased_key.record[:CHECKSUM_BYTES]
    sent = after
    if type(after) is not bytes:
        if type(after) is LargeString or size_of_change(leased_key.record, after) > CHANGE_BYTES_MAX:
            return None
        base, sent = collection_sync.as_sent(base, after)
    return (
        None if base == OFFERED or len(sent) > CHANGE_BYTES_MAX else (leased_key.slot, leased_key.row_key, base, sent)
    )


def sent_row(slot: int, row_key: bytes, record: bytes, after: bytes) -> Row:
    """Returns the row, of any size, that changes `record` to `after` at other owners. It may wait, or raise PageUnreadable."""
    # hot path
    if type(after) is bytes:
        return slot, row_key, record[:CHECKSUM_BYTES], after
    encode_if_whole(record, after)
    bridge(record, after)
    return slot, row_key, *collection_sync.as_sent(record[:CHECKSUM_BYTES], after)


def encode_if_whole(record: bytes, after: bytes) -> None:
    """Encodes `after` in advance if it is a large collection that has to be sent whole. The collection keeps the bytes for the
    write, during which the encoding could not pause.
    """
    if isinstance(after, IndexedCollection) and size_of_change(record, after) == size_of(after) >= LARGE_BYTES:
        after.encoded(may_pause=True)


def first_expiry_ms(life: Lifetime) -> int:
    """Returns the earliest time at which a key with this lifetime, or one of its fields, expires, or else NEVER."""
    # After this time, even a step that only reads needs a Paxos ballot. An earlier leaseholder may have extended the expiry
    # in time, and only a ballot keeps that change from taking effect after the read.
    return min(life.ends_ms or NEVER, life.fields_ms)


def revives(before: bytes, after: bytes, then_ms: int, now_ms: int) -> bool:
    """Returns whether a change made at `then_ms` brings back a key or a field that a GET may have seen expire by `now_ms`."""
    if before and not exists(before, now_ms):
        return exists(before, then_ms) and exists(after, now_ms)
    return revives_field(before, after, then_ms, now_ms)


def size_of_change(before: bytes, after: bytes) -> int:
    """Returns about how many bytes the other owners must be sent to get from the record `before` to `after`."""
    if after is before:
        return 0
    changes = type(after) is not bytes and collection_sync.changes_since(before[:CHECKSUM_BYTES], after)
    if changes is None:
        bridge(before, after)
        changes = collection_sync.changes_since(before[:CHECKSUM_BYTES], after)
    if changes:
        return sum(map(len, changes))
    return 0 if type(after) is IndexedCollection and after.is_placed else size_of(after)
