"""The commands of one step share the deltas of a collection (B5)."""

import pytest
from tests.core.changes import BUCKET, Stopped

from ringwise.core.data.merging.dots import DotSource
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations import hashes, lists, streams
from ringwise.core.operations.group import _OneWorkingCopy
from ringwise.core.operations.row_writes import ROWS_MAX
from ringwise.core.operations.working_copy import WorkingCopy

LIMIT = 1 << 30
ADDITIONS = {
    "hash": lambda working_copy, value: hashes.hash_set(working_copy, LIMIT, value, value),
    "list": lambda working_copy, value: lists.list_push(working_copy, LIMIT, False, True, value),
    "stream": lambda working_copy, value: streams.stream_add(
        working_copy, LIMIT, True, streams.ANY, streams.ANY, value, None
    ),
}


@pytest.mark.parametrize("add", ADDITIONS.values(), ids=ADDITIONS)
def test_many_additions_are_a_few_short_changes_which_can_be_undone(add):
    working_copy = WorkingCopy(b"", 1000, 1000, DotSource(b"node01", b"inc1"), Stopped(0, stamp_at(1000)), BUCKET)
    working_copies = _OneWorkingCopy(b"k", working_copy)
    add(working_copies.working_copy(b"k", True), bytes(5000))
    savepoint, states = working_copies.savepoint(), set()
    for number in range(3 * ROWS_MAX):
        add(working_copies.working_copy(b"k", True), b"%d" % number)
        states.add(working_copy.written)
    before, after = working_copies.used(savepoint)[b"k"]
    assert len(states) == 3 and after.rows.size == before.rows.size + 3 * ROWS_MAX
    add(working_copies.working_copy(b"k", True), b"unwritten")
    working_copies.undo(savepoint)
    assert working_copy.record is before
