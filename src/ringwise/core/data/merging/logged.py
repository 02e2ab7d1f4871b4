"""What an entry of the commit log makes of its key's record, in the forms of all releases (S2).

A *register* is the record of a linearizable key up to release 0.4.0 (register.py).
"""

from __future__ import annotations

from ringwise.core.data.collections.deltas import from_first_form, is_first_form
from ringwise.core.data.merging import register, versions
from ringwise.core.data.record import CHECKSUM, CHECKSUM_BYTES, state_of
from ringwise.core.data.strings import patches


def needs_record(base: bytes, entry: bytes) -> bool:
    """Returns whether the entry is only a change, so that a replay has to read the key's stored record."""
    return len(base) > CHECKSUM_BYTES or register.is_change(entry)


def replayed(present: bytes, base: bytes, entry: bytes) -> bytes | None:
    """Applies a log entry to the key's record `present`, and returns the new record. The entry must not be a patch.

    The entry replaces `present` if that has the checksum `base`, and is merged with it otherwise. The result is None for a
    change of a register that the stored record has already left behind, so the caller skips the entry.
    """
    if register.is_change(entry):
        after = changed_register(present, entry)
        assert after is not None or is_past_change(present, entry), "the log lacks a change of a linearizable key"
        return after
    if is_first_form(entry):
        entry = from_first_form(entry, has_base=present[CHECKSUM] == base[CHECKSUM])
    return versions.merge(b"", versions.merge(present, entry) if present and present[CHECKSUM] != base else entry)


def changed_register(present: bytes, entry: bytes) -> bytes | None:
    """Returns the register `present` after a logged change, or None if the change was made from another record."""
    change = register.decode_change(entry)
    state = state_of(present)
    if patches.is_patch(change.delta):
        state = patches.applied(state, change.delta) or state
    else:
        state = versions.merge(state, change.delta)
    after = register.Register(change.promised, change.accepted, state).encode()
    return after if register.digest_of(after) == change.digest else None


def is_past_change(present: bytes, entry: bytes) -> bool:
    return not present or register.decode(present).accepted >= register.decode_change(entry).accepted
