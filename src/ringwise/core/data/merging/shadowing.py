"""Whether a write is hidden from clients by a version that it has not seen (V5).

`record` has the written value, and has been merged into `state` already.
"""

from ringwise.core.data.collections.indexed_collection import as_indexed
from ringwise.core.data.merging.versions import living_versions, newest, values, version_at
from ringwise.core.data.record import FORM_AT, REGISTER, head_of
from ringwise.core.data.types import counter as counters
from ringwise.core.data.types.counter import newest_of


def shadowing_stamp(state: bytes, record: bytes) -> int:
    """Returns the stamp of the version that hides the written value, or 0 if that value is visible or was replaced.

    The hiding version may be a newer value, another type, or an expiry that was set for an older value. Of versions with equal
    stamps, the dots decide (V6).
    """
    state = head_of(state)
    alive = values(state)
    if (shown := newest_of(alive)) is None:
        return 0
    if (written := newest(head_of(record))) is None or shown.dot != written.dot:
        return shown.stamp if len(alive) > 1 else 0
    indexed = as_indexed(state)
    stamps = [each.stamp for each in living_versions(state) if each.content_type != counters.CONTRIBUTION]
    greatest = max(stamps if indexed is None else [*stamps, indexed.totals.stamp])
    return greatest if greatest > shown.stamp else 0


def is_replaced(record: bytes, state: bytes) -> bool:
    """Returns whether another write has replaced the written value in `state`."""
    written = newest(head_of(record))
    return written is not None and version_at(head_of(state), written.actor, written.counter) is None


def is_hidden(record: bytes, state: bytes) -> bool:
    """Returns whether the written value is still in `state`, but a newer version hides it. The result is False if `state` is
    a linearizable record of an old release (register.py).
    """
    if not state or state[FORM_AT] == REGISTER:
        return False
    return not is_replaced(record, state) and shadowing_stamp(state, record) > 0
