"""The *linearizable flag* of a record (V10): one dot in its context, which no version has.

So it travels in every state, delta and stub, and no write or merge removes it. Only a step that the owners have agreed on adds
it, and only tombstone collection takes it away (V8). A register of release 0.4.0 (conversion.py) counts as linearizable, too.
"""

from __future__ import annotations

from ringwise.core.data import record as records
from ringwise.core.data.collections.indexed_collection import IndexedCollection, as_indexed
from ringwise.core.data.record import (
    COUNT_AT,
    EXCERPT,
    FORM_AT,
    GENERAL,
    OTHERS_AT,
    PAGED,
    PLAIN,
    REGISTER,
    ROWS,
    ROWS_BODY_AT,
    Dot,
    Record,
)

LINEARIZABLE_ACTOR = bytes(6) + b"linearized"  # no node has this id, and it is the first actor of every version vector
LINEARIZABLE_DOT: Dot = LINEARIZABLE_ACTOR, 1
# what collection leaves of a tombstone for one round
ONLY_LINEARIZABLE_FLAG = records.encode(Record([LINEARIZABLE_DOT], [], []))

# In msgpack, the first actor stands behind the heads of the state, the vector, the dot and the bytes.
_ENCODED = b"\x92\xc4\x10" + LINEARIZABLE_ACTOR
_LONG_ARRAY = 0xDC
_VECTOR_AT = COUNT_AT + 1
_ACTOR_AT = _VECTOR_AT + 4  # the linearizable flag begins with a zero, which is quicker to see
_FORM = slice(FORM_AT, COUNT_AT)
_REGISTER = bytes([REGISTER])


def is_linearizable(record: bytes) -> bool:
    """Returns whether a record belongs to a linearizable key. Such a record has a special mark in its causal context, or is a
    Paxos record of release 0.4.0.

    The record of a collection may have all members or only some. Returns False for bytes that only describe a change, or that
    only stand in for a large collection.
    """
    # hot path
    if not record:
        return False
    form = record[FORM_AT]
    if form == GENERAL:
        if record[_VECTOR_AT] == _LONG_ARRAY:
            return record.startswith(_ENCODED, _VECTOR_AT + 3)
        return len(record) > _ACTOR_AT and not record[_ACTOR_AT] and record.startswith(_ENCODED, _VECTOR_AT + 1)
    if form == PLAIN:
        return record[COUNT_AT] > 1 and record.startswith(LINEARIZABLE_ACTOR, OTHERS_AT)
    if type(record) is IndexedCollection:
        return LINEARIZABLE_ACTOR in record.progress.vector
    if form == ROWS:
        return record.startswith(_ENCODED, ROWS_BODY_AT + (4 if record[ROWS_BODY_AT + 1] == _LONG_ARRAY else 2))
    if form == PAGED:
        return is_linearizable(records.head_of(record))
    return LINEARIZABLE_DOT in records.unpack(record).vector[:1] if form == EXCERPT else form == REGISTER


def has_linearizable_flag(record: bytes) -> bool:
    return is_linearizable(record) and record[FORM_AT] != REGISTER


def needs_conversion(record: bytes) -> bool:
    """Returns whether the record is a *register*: the old format in which release 0.4.0 has stored a linearizable key with
    its Paxos ballots.

    A node must merge a peer's register, and never store it unchanged, because the promised ballot in it belongs to the peer.
    Only an update on which the owners agree may change the state in a register.
    """
    return record[_FORM] == _REGISTER  # hot path


def is_set_aside(record: bytes) -> bool:
    """Returns whether the record is a whole, non-linearizable state, which a merge with a linearizable record would leave
    out.

    The node handles such a state separately (local/late_writes.py). Returns False for a large collection. Owners exchange
    only the changes of a large collection, and a linearizable record merges these changes like any others.
    """
    if not record or record[FORM_AT] not in (PLAIN, GENERAL, ROWS, PAGED) or is_linearizable(record):
        return False
    return as_indexed(record) is None


def refuses(record: bytes, write: bytes) -> bool:
    """Returns whether an owner must refuse to merge `write` into its `record`, because the record is linearizable and the
    write is not.

    A linearizable record in today's format refuses only an empty or a whole state. It still accepts a large collection, and a
    write that only describes a change. A Paxos record of release 0.4.0 refuses every non-linearizable write.
    """
    if not is_linearizable(record) or is_linearizable(write):
        return False
    return record[FORM_AT] == REGISTER or not write or is_set_aside(write)
