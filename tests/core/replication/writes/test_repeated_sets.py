"""R1: a second owner repeats a SET, and the write of the first one turns up later."""

from itertools import permutations

import pytest
from tests.core.changes import BUCKET, Stopped

from ringwise.core.data.merging import versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations.counters import increment
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.repeated import put_again

STAMP = stamp_at(1000)


def draft_at(node, record=b""):
    return Draft(record, 2000, 2000, DotSource(node * 6, b"inc1"), Stopped(0, stamp_at(2000)), BUCKET)


@pytest.mark.parametrize(("first", "second"), [*permutations([b"a", b"b"])])
def test_the_first_write_hides_no_increment_of_the_repeated_one(first, second):
    unseen = DotSource(first * 6, b"inc1").write(b"", versions.Write(b"805"), STAMP)
    put_again(draft := draft_at(second), STAMP, b"805", b"", 0, 0)
    assert increment(draft, b"5") == 810
    assert versions.value_of(versions.merge(draft.record, unseen), 2000) == b"810"


def test_a_repetition_is_recognised_by_the_next_one_and_lets_a_later_set_follow():
    put_again(draft := draft_at(b"a"), STAMP, b"1", b"", 0, 0)
    put_again(other := draft_at(b"b", draft.record), STAMP, b"1", b"", 0, 0)
    assert other.record is draft.record
    put_again(other, STAMP + 2, b"2", b"", 0, 0)
    assert other.visible().value == b"2"
