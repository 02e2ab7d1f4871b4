"""R1: a second owner repeats a SET, and the write of the first one turns up later."""

from itertools import permutations

import pytest
from tests.core.changes import BUCKET, Stopped

from ringwise.core.data.merging import versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.takeover import Takeover
from ringwise.core.errors import UnknownOutcome
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations.counters import increment
from ringwise.core.operations.draft import Draft
from ringwise.core.operations.repeated import put_again

STAMP = stamp_at(1000)


def draft_at(node, record=b""):
    return Draft(record, 2000, 2000, DotSource(node * 6, b"inc1"), Stopped(0, stamp_at(2000)), BUCKET)


def first_copy(stamp, node=b"a"):
    return DotSource(node * 6, b"inc1").write(b"", versions.Write(b"805"), stamp)


def repeat(draft, stamp, value, of_key, reads_all_others=True):
    new_stamp = stamp_at(2000) + 2 * len(of_key)
    of_key[new_stamp] = Takeover(stamp, new_stamp, reads_all_others, of_key)
    put_again(draft, stamp, value, b"", 0, 0, of_key[new_stamp])


@pytest.mark.parametrize("stamp", [STAMP, stamp_at(1999)])
@pytest.mark.parametrize(("first", "second"), [*permutations([b"a", b"b"])])
def test_the_first_write_hides_no_increment_of_the_repeated_one(first, second, stamp):
    repeat(draft := draft_at(second), STAMP, b"805", {})
    assert increment(draft, b"5") == 810
    assert versions.value_of(versions.merge(draft.record, first_copy(stamp, first)), 2000) == b"810"


def test_a_first_copy_is_kept_only_if_no_other_owner_can_have_had_it_raised():
    repeat(draft := draft_at(b"b", record := first_copy(STAMP)), STAMP, b"805", {})
    assert draft.record is record
    repeat(draft, STAMP, b"805", {}, reads_all_others=False)
    assert increment(draft, b"5") == 810
    assert versions.value_of(versions.merge(draft.record, first_copy(STAMP + 9, b"c")), 2000) == b"810"


def test_a_first_copy_that_the_expiry_of_another_value_hides_is_not_acknowledged():
    (older := draft_at(b"c", first_copy(STAMP - 2, b"c"))).expire(1500)
    with pytest.raises(UnknownOutcome):
        repeat(draft_at(b"b", versions.merge(older.record, first_copy(STAMP))), STAMP, b"805", {})


def test_repetitions_follow_each_other_only_in_the_order_of_their_senders():
    repeat(draft := draft_at(b"b"), STAMP, b"1", of_key := {})
    repeat(draft, STAMP + 4, b"3", of_key)
    with pytest.raises(UnknownOutcome):
        repeat(draft, STAMP + 2, b"2", of_key)
    assert draft.visible().value == b"3"


def test_a_later_write_counts_although_another_repetition_hides_it():
    repeat(draft := draft_at(b"b"), STAMP, b"1", of_key := {})
    draft.record = versions.merge(draft.record, first_copy(STAMP + 4))
    with pytest.raises(UnknownOutcome):
        repeat(draft, STAMP + 2, b"2", of_key)


def test_a_repetition_is_recognised_by_the_next_one_and_lets_a_later_set_follow():
    put_again(draft := draft_at(b"a"), STAMP, b"1", b"", 0, 0)
    put_again(other := draft_at(b"b", draft.record), STAMP, b"1", b"", 0, 0)
    assert other.record is draft.record
    put_again(other, STAMP + 2, b"2", b"", 0, 0)
    assert other.visible().value == b"2"
