"""The rows in which an owner keeps its votes on the steps of groups (R12). They lie among the hints, all in one slot.

key of the row    {step}, in the place of an owner | lane of the group, or nothing for the ceiling

A joint vote has JOINT and its ballot in the place of the lane. Its changes are a chunk with each group's name and intent.
"""

from __future__ import annotations

import msgspec

from ringwise.core.data import record as records
from ringwise.core.data.collections import deltas
from ringwise.core.data.collections.collection_sync import is_stub
from ringwise.core.data.collections.indexed_collection import as_indexed, indexed_if_large
from ringwise.core.data.keys import HINTS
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
    """Encodes an acceptor's Paxos vote as a plain record for the store.

    The record has a dummy version, because such rows are never merged: each replaces the one before.
    """
    return records.with_checksum(_HEAD + _encoder.encode(step))


def decode_row(row: bytes) -> StoredStep:
    """Returns the stored vote in a row that `encode_row` has made. It does not check the row's checksum."""
    return _decoder.decode(memoryview(row)[records.CHECKSUM_BYTES + len(_HEAD) :])


def row_key_of(lane: bytes) -> bytes:
    return HINTS.row_key(STEPS + lane)


def steps_in(lane: bytes, row: bytes) -> list[tuple[bytes, StoredStep]]:
    """Returns the Paxos votes in a stored row, each with its lane: the name of the sequence of ballots to which it belongs.

    `lane` comes from the row's key. If it begins with JOINT, the row has one vote for each group of keys of a transaction.
    Any other row has one vote.
    """
    step = decode_row(row)
    if not lane.startswith(JOINT):
        return [(lane, step)]
    chunk = decode_chunk(step.changes)
    groups = zip(chunk.row_keys, chunk.slots, chunk.records, strict=True)
    return [(name, msgspec.structs.replace(step, slot=slot, changes=intent)) for name, slot, intent in groups]


def with_change(record: bytes, change: bytes) -> bytes:
    """Returns what a key's record would be if a change that is still waiting for the owners' agreement took effect.

    Returns the record unchanged if the change cannot be applied here: if it is a stub, a placeholder for a large value, or a
    delta of a collection that this node has evicted.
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
    """Returns the record, marked as having seen a patch, if a SET has replaced the string that the patch edits. Otherwise
    returns b"".

    A patch has the edits of a large string, such as an APPEND. The result has the dots of the patch in its version vector, by
    which the leaseholder finds out that its updates were finished (inquiry.py).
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
    """Returns the record to keep for a pending change that was made without knowing that its key has become linearizable
    (V10).

    That record becomes a late write (late_writes.py). Returns b"" if the change has no value of its own: if it only has the
    edits of a large string (a patch), or is a placeholder for a large value (a stub).
    """
    if patches.is_patch(change) or is_stub(change):
        return b""
    return deltas.as_partial_state(change) if deltas.is_delta(change) else change


_EMPTY = records.Record([(_ACTOR, 1)], [], [records.Sibling(_ACTOR, 1, 0, 0, 0, "", False, b"")])
_HEAD = records.encode(_EMPTY)[records.CHECKSUM_BYTES :]
