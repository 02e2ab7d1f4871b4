"""Finishes the changes that an earlier leaseholder has left pending (R12), by merging them into the working copies of a run."""

from __future__ import annotations

from typing import NamedTuple

from ringwise.core.data.collections import deltas
from ringwise.core.data.collections.collection_sync import has_all, is_stub
from ringwise.core.data.keys import key_of
from ringwise.core.data.merging import shadowing, versions
from ringwise.core.data.merging.linearizable import is_linearizable, refuses
from ringwise.core.data.merging.validation import is_state, is_state_or_delta
from ringwise.core.data.record import head_of
from ringwise.core.local.step_rows import as_late_write, with_change
from ringwise.core.operations.group import OutOfReach, WorkingCopies
from ringwise.core.peers.chunks import decode_chunk
from ringwise.core.slices import paced
from ringwise.core.transfer.staged_copies import StagedCopies


class Unmerged(NamedTuple):
    """The keys whose pending changes need further work after `merge_pending`, with one field for each reason."""

    late: dict[bytes, bytes]  # their keys have become linearizable since (V10)
    lacking: dict[bytes, bytes]  # the stubs of copies that this node has not staged (V11)
    passed: set[bytes]  # these are in the working copies, but have not seen the value that their key has


def merge_pending(working_copies: WorkingCopies, changes: bytes, staged: StagedCopies, evicted_upto: int) -> Unmerged:
    """Merges the pending `changes` into the working copies, and returns the keys that need further work. It may wait.

    A change of an absent key is skipped if its stamp is at most `evicted_upto`, because it may have been evicted (S7).
    """
    chunk = decode_chunk(changes)
    unmerged = Unmerged({}, {}, set())
    for row_key, sent in paced(zip(chunk.row_keys, chunk.records, strict=True)):
        if not sent:  # it names the decision on an intent (R17)
            continue
        change = (is_stub(sent) and staged.resolve(row_key, sent)) or sent
        try:
            working_copy = working_copies.open(key_of(row_key), False)
        except OutOfReach:
            working_copy = None
        may_be_evicted = evicted_upto and working_copy is not None and not working_copy.record
        if may_be_evicted and _is_evictable(change, evicted_upto):
            continue
        if working_copy is not None and not refuses(working_copy.record, change):
            if _has_passed(change, working_copy.record):
                unmerged.passed.add(row_key)
            working_copy.record = with_change(working_copy.record, change)
            if is_stub(change) and not has_all(working_copy.record, change):
                unmerged.lacking[row_key] = change
        elif is_stub(change) and not staged.has_result(row_key, change):
            unmerged.lacking[row_key] = change
        elif state := as_late_write(change):
            unmerged.late[row_key] = state
    return unmerged


def _is_evictable(change: bytes, upto: int) -> bool:
    return is_state(change) and not is_linearizable(change) and versions.max_stamp(change) <= upto


def _has_passed(change: bytes, record: bytes) -> bool:
    """Returns whether the pending `change` is concurrent with the plain value in `record`: the change has not seen that
    value, and the record does not include the change yet.
    """
    if deltas.is_delta(change) and shadowing.is_hidden(record, record):  # an earlier race has left that value
        return False
    if not is_state_or_delta(change) or (value := versions.newest(head_of(record))) is None:
        return False
    return not (versions.seen_dots(change).has(*value.dot) or versions.has_seen_all(record, change))
