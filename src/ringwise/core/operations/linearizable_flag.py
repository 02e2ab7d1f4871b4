"""What a linearizable step does to a record beside its operations (V10): it converts a record of 0.4.0, ends what has expired,
and adds the linearizable flag."""

from __future__ import annotations

from collections.abc import Sequence
from functools import reduce

from msgspec import structs

from ringwise.core.data import record as records
from ringwise.core.data.merging import conversion, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.field_times import needs_agreement, with_agreed_time
from ringwise.core.data.merging.linearizable import has_linearizable_flag, needs_conversion
from ringwise.core.data.record import state_of
from ringwise.core.operations.late import with_late
from ringwise.core.operations.strings import DELETE
from ringwise.core.operations.working_copy import WorkingCopy


def has_expired(state: bytes, at_ms: int) -> bool:
    head = records.head_of(state)
    return versions.visible_version(head, at_ms) is None and versions.visible_version(head, 0) is not None


def ended(state: bytes, dots: DotSource) -> bytes:
    """Returns the state with a tombstone in the place of its value, as after an expiry. The tombstone's stamp is just above
    the value's, so a newer SET that reaches the key only afterwards still takes effect.
    """
    return dots.write(state, structs.replace(DELETE, context=versions.context_of(state)), 0)


def without_expired(state: bytes, at_ms: int, dots: DotSource) -> bytes:
    """Returns the state with every expiry up to `at_ms` made permanent: an expired key gets a tombstone, and a hash records
    the time up to which its fields have expired. No owner then shows the expired data, whatever its clock says.
    """
    # hot path
    if versions.has_no_expiry(state):
        return state
    if has_expired(state, at_ms):
        return ended(state, dots)
    return with_agreed_time(state, at_ms, dots) if needs_agreement(state, at_ms) else state


def mark(working_copy: WorkingCopy) -> None:
    """Sets the linearizable flag on the key, unless it has it. What has expired by this node's clock is ended first, because
    until now the key expired like any other.
    """
    # hot path
    if not has_linearizable_flag(record := working_copy.record):
        state = (
            without_expired(record, working_copy.now_ms, working_copy.dots) if record else ended(b"", working_copy.dots)
        )
        working_copy.record = versions.with_linearizable_flag(state)


def merge_unconverted(answers: Sequence[bytes], owners: int) -> bytes:
    """Merges the records that a majority has answered for a linearizable key of release 0.4.0, and returns a record that
    still needs conversion. None of the `answers` may have the linearizable flag.
    """
    agreed = conversion.lasting(answers, answers, owners)
    ordinary = sorted(filter(None, map(conversion.ordinary_state, answers)), key=versions.max_stamp)
    state = reduce(versions.merge, ordinary, b"") if agreed is None else reduce(with_late, ordinary, state_of(agreed))
    return conversion.unconverted(state)


def converted(record: bytes, dots: DotSource) -> bytes:
    """Returns a linearizable record of release 0.4.0 in the present format, with the linearizable flag, and any other record
    as it is. The record must be equal at a majority, or come from `merge_unconverted`.
    """
    return versions.with_linearizable_flag(state_of(record) or ended(b"", dots)) if needs_conversion(record) else record
