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
    """Returns the record `state` with its value replaced by a tombstone, to make an expiry permanent.

    The tombstone's timestamp is just above the value's, and not the present time. So a delayed SET that is newer than the
    value still takes effect.
    """
    return dots.write(state, structs.replace(DELETE, context=versions.context_of(state)), 0)


def without_expired(state: bytes, at_ms: int, dots: DotSource) -> bytes:
    """Returns the record `state` with every expiry up to `at_ms` made permanent, so that no owner shows the expired data,
    whatever its clock says.

    An expired key gets a tombstone. A hash with expired fields stores the time up to which its fields count as expired.
    """
    # hot path
    if versions.has_no_expiry(state):
        return state
    if has_expired(state, at_ms):
        return ended(state, dots)
    return with_agreed_time(state, at_ms, dots) if needs_agreement(state, at_ms) else state


def mark(working_copy: WorkingCopy) -> None:
    """Marks the key's record as linearizable, unless it is marked already.

    First it makes permanent every expiry that has passed by this node's clock. Until now, each node has judged the key's
    expiry by its own clock, so clients may have seen that data vanish.
    """
    # hot path
    if not has_linearizable_flag(record := working_copy.record):
        state = (
            without_expired(record, working_copy.now_ms, working_copy.dots) if record else ended(b"", working_copy.dots)
        )
        working_copy.record = versions.with_linearizable_flag(state)


def merge_unconverted(answers: Sequence[bytes], owners: int) -> bytes:
    """Merges `answers`, the records that a majority of the owners hold for a key that release 0.4.0 has made linearizable.
    `owners` is the number of all owners.

    No answer may be a linearizable record in the present format. The result is in the old format too, so the caller has to
    pass it to `converted`.
    """
    agreed = conversion.lasting(answers, answers, owners)
    ordinary = sorted(filter(None, map(conversion.ordinary_state, answers)), key=versions.max_stamp)
    state = reduce(versions.merge, ordinary, b"") if agreed is None else reduce(with_late, ordinary, state_of(agreed))
    return conversion.unconverted(state)


def converted(record: bytes, dots: DotSource) -> bytes:
    """Converts a linearizable record from the format of release 0.4.0 to the present format, and returns the result. Returns
    any other record unchanged.

    A majority of the owners must hold this same `record`, or it must come from `merge_unconverted`.
    """
    return versions.with_linearizable_flag(state_of(record) or ended(b"", dots)) if needs_conversion(record) else record
