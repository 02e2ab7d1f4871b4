"""The *linearizable flag* of a record (V10): one dot in its context, which no version has.

So it travels in every state, delta and stub, and no write or merge removes it. Only a step that the owners have agreed on adds
it, and only tombstone collection takes it away (V8). A record without the flag is *ordinary*.

The exception is a *register* (register.py), in which releases up to 0.4.0 kept a linearizable key, with its owner's Paxos
promise and accepted ballot. It has no flag, and counts as linearizable, too.
"""

from __future__ import annotations

from collections.abc import Callable

from ringwise.core.data import record as records
from ringwise.core.data.ballots import NO_BALLOT
from ringwise.core.data.collections.collection_supplement import merge_supplement
from ringwise.core.data.collections.indexed_collection import IndexedCollection, as_indexed
from ringwise.core.data.merging import register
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
    SUPPLEMENT,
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
    """Returns whether the record has the flag, or is a register. The result is False for a delta, a patch or a stub."""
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


def may_replace_base(record: bytes) -> bool:
    """Returns whether a peer's `record` may simply overwrite the local record from which it was made, without a merge.

    The result is False only for a register, because its promise belongs to the peer.
    """
    return record[_FORM] != _REGISTER  # hot path


def needs_settling(record: bytes) -> bool:
    """Returns whether the record is a register, which an agreed step still has to convert (`LinearizableKeys.settle`).

    Until that step, equal checksums prove no agreement, repair may leave the owners different, and no owner may change the
    record alone.
    """
    return record[_FORM] == _REGISTER  # hot path


def is_tentative(record: bytes) -> bool:
    """Returns whether the record is a register with a fast ballot, whose state counts only if nearly all owners have it."""
    return register.is_fast(register.decode(record).accepted)


def hides_earlier_state(record: bytes) -> bool:
    """Returns whether the record is a register that keeps the key's earlier state, in case Paxos never chooses its new one."""
    return record[_FORM] == _REGISTER and bool(register.decode(record).base)  # hot path


def as_ordinary(record: bytes) -> bytes:
    """Returns the state inside a register that has accepted no ballot yet. Any other record is returned unchanged."""
    content = register.decode(record)
    return content.state if content.accepted == NO_BALLOT else record


def is_evictable(record: bytes) -> bool:
    """Returns whether a cache may evict the record's value (S7), because no linearizable change has touched it."""
    return not is_linearizable(as_ordinary(record))


def after_eviction(record: bytes) -> bytes | None:
    """Returns what stays of a linearizable record when another owner has evicted its key (S7), or None if all of it stays.

    Only a register that has accepted no ballot changes: it loses its value, and keeps its promise.
    """
    if not (is_evictable(record) and records.state_of(record)):
        return None
    return register.decode(record)._replace(state=b"").encode()


def after_collection(record: bytes, stamp: int) -> bytes | None:
    """Returns what replaces a dead linearizable record in the first of two rounds of tombstone collection (V8): a record with
    only the flag, which the second round drops.

    For a register, `register.without_dead_state` decides by the round's `stamp`, and None means that it stays.
    """
    if register.is_register(record):
        return register.without_dead_state(record, stamp)
    return ONLY_LINEARIZABLE_FLAG  # Its tombstone could replace a SET that other owners have taken since their drop.


def is_set_aside(record: bytes) -> bool:
    """Returns whether a merge with a linearizable record would ignore this record, so that it becomes a late write. That is
    so for every whole, ordinary record except a large collection, whose owners exchange only its changes.
    """
    if not record or record[FORM_AT] not in (PLAIN, GENERAL, ROWS, PAGED) or is_linearizable(record):
        return False
    return as_indexed(record) is None


def refuses(record: bytes, write: bytes) -> bool:
    """Returns whether an owner must refuse `write`, because its `record` is linearizable and the write is not. If `record`
    has the flag, a large collection, a delta or a patch is accepted all the same.
    """
    if not is_linearizable(record) or is_linearizable(write):
        return False
    return record[FORM_AT] == REGISTER or not write or is_set_aside(write)


def prevailing(a: bytes, b: bytes) -> bytes | None:
    """Returns which of two records wins a merge outright: the one with the flag, if the other is ordinary and `is_set_aside`.
    But a record that has nothing except the flag loses.

    Returns None if the two merge as usual. Neither may be a register.
    """
    # hot path
    if (is_flagged := is_linearizable(a)) == is_linearizable(b):
        return None
    flagged, other = (a, b) if is_flagged else (b, a)
    if flagged[FORM_AT] == EXCERPT or not is_set_aside(other):
        return None
    return other if flagged == ONLY_LINEARIZABLE_FLAG else flagged


def merge_registers(local: bytes, other: bytes, merge: Callable[[bytes, bytes], bytes], is_copy: bool = False) -> bytes:
    """Merges two records of which at least one is a register. If the other record has the flag, that record is the result,
    because it is the converted register. Otherwise `register.merge` decides.
    """
    for each in (local, merge_supplement(b"", other) if other[FORM_AT] == SUPPLEMENT else other):
        if each and each[FORM_AT] != EXCERPT and has_linearizable_flag(each):
            return each
    return register.merge(local, other, merge, is_copy)
