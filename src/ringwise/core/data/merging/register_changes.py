"""Changes of large collections in registers, as the logs of releases up to 0.4.0 have them (R7).

    checksum 8 | 09 | digest 8 | promised 18 | accepted 18 | delta

Checksum and digest are those of the record after the change (core/data/merging/register.py). The delta is one of deltas.py or
patches.py, or empty if only the ballots have changed.
"""

from __future__ import annotations

from ringwise.core.data import record
from ringwise.core.data.collections import deltas
from ringwise.core.data.collections.collection_sync import changes_since
from ringwise.core.data.merging import register, versions
from ringwise.core.data.record import (
    ACCEPTED_AT,
    CHECKSUM_BYTES,
    COUNT_AT,
    FORM_AT,
    PROMISED_AT,
    REGISTER_BASE_AT,
    REGISTER_CHANGE,
    LargeRegister,
)
from ringwise.core.data.strings import patches

_DELTA_AT = REGISTER_BASE_AT - 4


def change(before: bytes, after: bytes) -> bytes | None:
    """What makes the second record of a key from the first one; None if the second one has to be sent as a whole."""
    if not (isinstance(before, LargeRegister) and isinstance(after, LargeRegister)):
        return None
    steps = changes_since(before.collection[:CHECKSUM_BYTES], after.collection)
    if steps is None:
        return None
    delta = deltas.combine_encoded(steps) if steps else b""
    return b"%b%c%b%b" % (after[:FORM_AT], REGISTER_CHANGE, after[COUNT_AT:_DELTA_AT], delta)


def is_change(sent: bytes) -> bool:
    return sent[FORM_AT : FORM_AT + 1] == b"\x09"


def is_included(sent: bytes, record: bytes) -> bool:
    """Whether a stored record is at least as new as the one that a change led to."""
    return not record or register.decode(record).accepted >= sent[ACCEPTED_AT:_DELTA_AT]


def changed(before: bytes, sent: bytes) -> bytes | None:
    """The record after a change; None if the change was made from another record."""
    state, delta = record.state_in_register(before), sent[_DELTA_AT:]
    if patches.is_patch(delta):
        state = patches.applied(state, delta) or state
    elif delta:
        state = versions.merge(state, delta)
    after = register.encode(sent[PROMISED_AT:ACCEPTED_AT], sent[ACCEPTED_AT:_DELTA_AT], state, b"")
    is_same = after[:FORM_AT] == sent[:FORM_AT] and after[COUNT_AT:PROMISED_AT] == sent[COUNT_AT:PROMISED_AT]
    return after if is_same else None
