"""The commands of one step share the deltas of a collection (B5)."""

import pytest
from tests.core.changes import BUCKET, Stopped

from ringwise.core.data.merging.dots import DotSource
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations import hashes, lists, streams
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.group import _OneDraft
from ringwise.core.operations.row_writes import ROWS_MAX

LIMIT = 1 << 30
ADDITIONS = {
    "hash": lambda draft, value: hashes.hash_set(draft, LIMIT, value, value),
    "list": lambda draft, value: lists.list_push(draft, LIMIT, False, True, value),
    "stream": lambda draft, value: streams.stream_add(draft, LIMIT, True, streams.ANY, streams.ANY, value, None),
}


@pytest.mark.parametrize("add", ADDITIONS.values(), ids=ADDITIONS)
def test_many_additions_are_a_few_short_changes_which_can_be_undone(add):
    draft = Draft(b"", 1000, 1000, DotSource(b"node01", b"inc1"), Stopped(0, stamp_at(1000)), BUCKET)
    drafts = _OneDraft(b"k", draft)
    add(drafts.draft(b"k", True), bytes(5000))
    mark, states = drafts.mark(), set()
    for number in range(3 * ROWS_MAX):
        add(drafts.draft(b"k", True), b"%d" % number)
        states.add(draft.written)
    before, after = drafts.used(mark)[b"k"]
    assert len(states) == 3 and after.rows.size == before.rows.size + 3 * ROWS_MAX
    add(drafts.draft(b"k", True), b"unwritten")
    drafts.undo(mark)
    assert draft.record is before
