"""The rows in which an owner keeps its votes on the steps of groups (R12). They lie among the hints, all in one slot.

key of the row    {step}, in the place of an owner | lane of the group, or nothing for the ceiling

A joint vote has JOINT and its ballot in the place of the lane. Its changes are a chunk with each group's name and intent.
"""

from __future__ import annotations

import msgspec

from ringwise.core.cluster.document import NODE_ID_BYTES
from ringwise.core.data import record as records
from ringwise.core.data.collections import deltas
from ringwise.core.data.collections.collection_sync import is_stub
from ringwise.core.data.collections.indexed_collection import as_indexed, indexed_if_large
from ringwise.core.data.keys import BUCKET_BYTES, HINTS, is_memory_row, key_of
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.linearizable import has_linearizable_flag, is_set_aside
from ringwise.core.data.strings import patches
from ringwise.core.operations.late import with_late
from ringwise.core.peers.chunks import decode_chunk

STEPS = b"{step}"
JOINT = HINTS.prefix  # The name of no group begins so.
_ACTOR = bytes(records.ACTOR_BYTES)


class StoredStep(msgspec.Struct, array_like=True, frozen=True):
    slot: int
    scope: int
    epoch: int  # since which changes are pending
    logged_epoch: int
    ballot: bytes
    changes: bytes
    is_open: bool = False  # another owner may have changes pending under a ballot that this one has promised


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(StoredStep)


def encode_row(step: StoredStep) -> bytes:
    """Encodes a vote as a record. Its version is a dummy, because votes are never merged: each replaces the one before."""
    return records.with_checksum(_HEAD + _encoder.encode(step))


def decode_row(row: bytes) -> StoredStep:
    """Returns the stored vote in a row that `encode_row` has made. It does not check the row's checksum."""
    return _decoder.decode(memoryview(row)[records.CHECKSUM_BYTES + len(_HEAD) :])


def row_key_of(lane: bytes) -> bytes:
    return HINTS.row_key(STEPS + lane)


def serves_cache(row_key: bytes) -> bool:
    """Returns whether a row is of a `memory` bucket, or is a vote or a hint on a key of such a bucket."""
    if row_key.startswith(HINTS.prefix):
        key = key_of(row_key)
        owner, row_key = key[:NODE_ID_BYTES], key[NODE_ID_BYTES:]
        if not any(owner):  # a late write (late_writes.py)
            return False
    return len(row_key) > BUCKET_BYTES and is_memory_row(row_key)


def steps_in(lane: bytes, row: bytes) -> list[tuple[bytes, StoredStep]]:
    """Decodes a row of votes, whose key ends with `lane`, into (lane, vote) pairs.

    There is one pair, except for a *joint* vote: a single vote on several groups, which gives a pair for each group.
    """
    step = decode_row(row)
    if not lane.startswith(JOINT):
        return [(lane, step)]
    chunk = decode_chunk(step.changes)
    groups = zip(chunk.row_keys, chunk.slots, chunk.records, strict=True)
    return [(name, msgspec.structs.replace(step, slot=slot, changes=intent)) for name, slot, intent in groups]


def with_change(record: bytes, change: bytes) -> bytes:
    """Returns what a key's record would be if the pending `change` took effect. The record stays as it is if the change is
    only a stub, or a delta of a collection that this node has evicted.
    """
    if is_stub(change):  # V11: the caller has to see whether the record has it
        return record
    if patches.is_patch(change):  # without its base, the record has the change, or a SET that counts as later
        return versions.merge(record, patches.rebuilt(record, change) or _as_replaced(record, change))
    if not record and deltas.is_delta(change):  # S7: the collection was evicted
        return record
    if has_linearizable_flag(change) and is_set_aside(record):  # V10: a reader must not miss what the step has not seen
        return with_late(indexed_if_large(change), record)
    return versions.merge(record, indexed_if_large(change))


def _as_replaced(record: bytes, patch: bytes) -> bytes:
    """Returns `record` with the dots of a patch added, if a SET has replaced the string that the patch was for, or else b"".

    From those dots, the node that has made the patch can tell that it need not be repeated (inquiry.py).
    """
    seen = versions.seen_dots(head := patches.head_in(patch))
    value = versions.newest(records.head_of(record))
    if value is None or seen.has(*value.dot) or patches.is_in(record, patch) or as_indexed(record) is not None:
        return b""
    state = records.decode(records.encoded(record))
    alive = records.dots_in(versions.living_versions(head))
    kept = [each for each in state.siblings if each.dot in alive or not seen.has(*each.dot)]
    seen.update(versions.seen_dots(record))
    return indexed_if_large(records.encode(records.Record(*seen.lists(), kept, state.world, state.partial)))


def as_late_write(change: bytes) -> bytes:
    """Converts a proposed change to the state that is kept as a late write (V10).

    That is needed if its author did not know that the key had become linearizable. Returns b"" for a patch or a stub, which
    has no complete value.
    """
    if patches.is_patch(change) or is_stub(change):
        return b""
    return deltas.as_partial_state(change) if deltas.is_delta(change) else change


_EMPTY = records.Record([(_ACTOR, 1)], [], [records.Sibling(_ACTOR, 1, 0, 0, 0, "", False, b"")])
_HEAD = records.encode(_EMPTY)[records.CHECKSUM_BYTES :]
