"""What becomes of each change that an earlier leaseholder has left pending (R12)."""

from types import SimpleNamespace

import pytest
from tests.core.changes import BUCKET, AddMembers

from ringwise.core.consensus.pending_changes import Unmerged, merge_pending
from ringwise.core.data.collections.collection_sync import changes_since, stub
from ringwise.core.data.merging import agreed, versions
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.record import CHECKSUM
from ringwise.core.operations.group import WorkingCopies
from ringwise.core.peers.chunks import encode_rows

ROW = BUCKET.row_key(b"k")
ALL_MERGED = Unmerged({}, {}, set())


def dots(name):
    return DotSource(name * 6, b"once")


def value(writer, stamp):
    return dots(writer).write(b"", versions.Write(writer), stamp)


def large_set():
    return AddMembers([b"member %d" % number for number in range(600)], 10**9).apply(dots(b"s"), b"", 10, 1)


class OneKey(WorkingCopies):
    """With the record None, the key is out of reach."""

    def __init__(self, record):
        super().__init__(BUCKET, 1, 1)
        self.record = record

    def open(self, key, changes):
        return super().open(key, changes) if self.record is None else self


def merged(record, change, evicted_upto=0, has_result=False):
    """Returns the record after the change, on a node that has staged no copy, and what is left to do."""
    working_copies = OneKey(record)
    staged = SimpleNamespace(resolve=lambda *_: None, has_result=lambda *_: has_result)
    unmerged = merge_pending(working_copies, encode_rows([(0, ROW, b"", change)]), staged, evicted_upto)
    return working_copies.record, unmerged


@pytest.mark.parametrize(("evicted_upto", "is_kept"), [(9, True), (10, False)])
def test_an_absent_key_gets_no_change_that_may_have_been_evicted(evicted_upto, is_kept):
    change = value(b"x", 10)
    assert merged(b"", change, evicted_upto) == (change if is_kept else b"", ALL_MERGED)


def test_a_linearizable_change_is_never_taken_for_evicted():
    change = agreed.with_linearizable_flag(value(b"x", 10))
    assert merged(b"", change, evicted_upto=99) == (change, ALL_MERGED)


@pytest.mark.parametrize("evicted_upto", [0, 99])
def test_a_copy_that_the_record_does_not_have_is_lacking(evicted_upto):
    change = stub(large_set())
    assert merged(b"", change, evicted_upto) == (b"", Unmerged({}, {ROW: change}, set()))


@pytest.mark.parametrize("has_result", [False, True])
def test_a_copy_for_a_key_out_of_reach_is_lacking_unless_it_is_stored(has_result):
    change = stub(large_set())
    _, unmerged = merged(None, change, has_result=has_result)
    assert unmerged == Unmerged({}, {} if has_result else {ROW: change}, set())


def test_an_ordinary_change_of_a_key_that_has_become_linearizable_is_a_late_write():
    record, change = agreed.with_linearizable_flag(value(b"x", 10)), value(b"y", 20)
    assert merged(record, change) == (record, Unmerged({ROW: change}, {}, set()))


@pytest.mark.parametrize("is_hidden", [False, True])
def test_a_change_of_a_large_set_has_passed_a_value_unless_that_was_hidden_before(is_hidden):
    before = large_set()
    (delta,) = changes_since(before[CHECKSUM], AddMembers([b"new"], 10**9).apply(dots(b"t"), before, 30, 1))
    record = versions.merge(before, value(b"x", 5 if is_hidden else 20))
    assert merged(record, delta)[1].passed == (set() if is_hidden else {ROW})
