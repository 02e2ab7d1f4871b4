"""A SET or DEL that another owner may have applied, with the stamp of its sender or a greater one (R1).

Clients may have read it since, and overwritten it. If it were written again above their writes, one of them would be lost, or a
deleted value would come back. So it is an update, which reserves its key (R11), and writes only if all that it finds is older
than the stamp of its sender.

The first copy may still turn up, and must not hide what follows the repetition. So a second owner writes with the new stamp of
its `Takeover`. The first owner has no takeover, and keeps the stamp of the sender.
"""

from __future__ import annotations

from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.data.merging import versions
from ringwise.core.data.merging.takeover import Takeover
from ringwise.core.data.merging.versions import Write
from ringwise.core.data.record import Sibling, head_of
from ringwise.core.errors import UnknownOutcome
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.strings import DELETE_KEY, tombstone_of_absent


def put_again(
    draft: Draft,
    stamp: int,
    value: bytes,
    content_type: bytes,
    flags: int,
    expiry_ms: int,
    takeover: Takeover | None = None,
) -> None:
    """Raises UnknownOutcome."""
    record = _ordinary_record(draft)
    first = next((each for each in versions.values(record) if each.stamp == stamp and each.value == value), None)
    is_shown = first is not None and first == versions.newest(record) and not versions.shadowing_stamp(record, record)
    # V5: the first owner may have raised its copy above a write that only an owner outside this majority has.
    if not is_shown or (takeover is not None and not takeover.reads_all_others):
        _write(draft, Write(value, content_type.decode("ascii"), flags, expiry_ms), stamp, takeover, first)


def delete_again(draft: Draft, stamp: int, takeover: Takeover | None = None) -> None:
    """Raises UnknownOutcome."""
    record = _ordinary_record(draft)
    if draft.exists():
        _write(draft, DELETE_KEY, stamp, takeover)
    elif _last_stamp(record, takeover) < stamp:
        _write(draft, tombstone_of_absent(record, draft.wall_ms), stamp, takeover)


def _ordinary_record(draft: Draft) -> bytes:
    """Raises UnknownOutcome for a linearizable key: a step gives a write a new stamp, so it cannot be recognised."""
    if draft.is_linearizable:
        raise UnknownOutcome(needed=1, acknowledged=0, detail="its coordinator died")
    return draft.record


def _last_stamp(record: bytes, takeover: Takeover | None, first: Sibling | None = None) -> int:
    """Returns the greatest stamp beside that of the `first` copy. Other repetitions count with the stamps of their senders, so
    the writes of a pipeline can follow each other."""
    if takeover is None or as_indexed(record) is not None:
        return versions.max_stamp(record)
    others = [each for each in versions.living_versions(head_of(record)) if first is None or each.dot != first.dot]
    return max([takeover.original_stamp(each.stamp) for each in others], default=0)


def _write(draft: Draft, write: Write, stamp: int, takeover: Takeover | None, first: Sibling | None = None) -> None:
    new_stamp = stamp if takeover is None else takeover.new_stamp
    draft.clock.observe(stamp, draft.wall_ms)
    if stamp <= _last_stamp(draft.record, takeover, first) or new_stamp <= draft.late_stamp:
        detail = "another write of the key may have come at the same time, or since"
        raise UnknownOutcome(needed=1, acknowledged=0, detail=detail)
    draft.record = draft.dots.write(draft.record, write, new_stamp)
    if takeover is not None and (written := versions.newest(head_of(draft.record))) is not None:
        takeover.dot = written.dot
