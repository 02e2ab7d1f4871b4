"""Writes what only the releases up to 0.4.0 have written, and today's nodes still read (core/data/merging/register.py)."""

from ringwise.core.data.collections import deltas
from ringwise.core.data.collections.collection_sync import changes_since
from ringwise.core.data.record import CHECKSUM, COUNT_AT, REGISTER_BASE_AT, REGISTER_CHANGE, state_of


def logged_change(before: bytes, after: bytes) -> bytes:
    """Returns the row of the log that makes the second register from the first one. Both have a large state."""
    steps = changes_since(state_of(before)[CHECKSUM], state_of(after))
    assert steps is not None, "the second state was not made from the first one"
    delta = deltas.combine_encoded(steps) if steps else b""
    return b"%b%c%b%b" % (after[CHECKSUM], REGISTER_CHANGE, after[COUNT_AT : REGISTER_BASE_AT - 4], delta)
