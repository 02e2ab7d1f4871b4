"""A SET or DEL that another owner may have applied before it died, with this stamp or a greater one (R1).

Clients may have read it since, and overwritten it. If it were written again above their writes, one of them would be lost, or a
deleted value would come back. So unless the record shows the write already, it keeps the place of its own stamp. An update
beside it could have a greater stamp, and hide it. So it is an update itself, and reserves its key (R11).

A SET gets one tick more, which is still below the next stamp of its sender. Increments name their base by its dot (V9), so they
would be lost if the first write turned up and won a tie.
"""

from __future__ import annotations

from ringwise.core.data.merging import versions
from ringwise.core.data.merging.versions import Write
from ringwise.core.errors import UnknownOutcome
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.strings import DELETE_KEY, tombstone_of_absent


def put_again(draft: Draft, stamp: int, value: bytes, content_type: bytes, flags: int, expiry_ms: int) -> None:
    """Raises UnknownOutcome."""
    newest = versions.newest(_ordinary_record(draft))
    if newest is None or newest.stamp - stamp not in (0, 1) or newest.value != value:
        _write(draft, Write(value, content_type.decode("ascii"), flags, expiry_ms), stamp, ticks=1)


def delete_again(draft: Draft, stamp: int) -> None:
    """Raises UnknownOutcome."""
    record = _ordinary_record(draft)
    if draft.exists():
        _write(draft, DELETE_KEY, stamp)
    elif versions.max_stamp(record) < stamp:
        _write(draft, tombstone_of_absent(record, draft.wall_ms), stamp)


def _ordinary_record(draft: Draft) -> bytes:
    """Raises UnknownOutcome for a linearizable key: a step gives a write a new stamp, so it cannot be recognised."""
    if draft.is_linearizable:
        raise UnknownOutcome(needed=1, acknowledged=0, detail="its coordinator died")
    return draft.record


def _write(draft: Draft, write: Write, stamp: int, ticks: int = 0) -> None:
    draft.clock.observe(stamp + ticks, draft.wall_ms)
    if stamp <= max(versions.max_stamp(draft.record), draft.late_stamp):
        detail = "another write of the key may have come at the same time, or since"
        raise UnknownOutcome(needed=1, acknowledged=0, detail=detail)
    draft.record = draft.dots.write(draft.record, write, stamp + ticks)
