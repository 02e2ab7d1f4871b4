"""Which flushes the notes of the members show, and when the copies may lack writes (S13)."""

import pytest
from msgspec import structs
from tests.server.racing import Racing

from ringwise.admin.flushes import flushes_in, may_lack_writes
from ringwise.storage.backups.flushed import NEWEST_KEPT, FlushedBucket, FlushNote, least_needed


def note(node, before, epoch, *prefixes, label="0", size=100):
    buckets = [FlushedBucket(prefix, label, False, 3, 10, size) for prefix in prefixes]
    return FlushNote(node, before, epoch, epoch, "", buckets, b"")


def test_a_member_that_was_away_joins_the_first_flush_and_had_nothing_of_the_second():
    notes = [note(node, *each) for node in (b"a", b"b") for each in ((4, 5, b"one"), (5, 6, b"two"))]
    first, second = flushes_in([*notes, note(b"c", 3, 9, b"one")], 3)
    assert (first.number, second.number) == (5, 6)
    assert first.buckets[0].present == second.buckets[0].present == {b"a", b"b", b"c"}
    assert first.buckets[0].keys == 10 and first.buckets[0].notes[0].before == 4


def test_a_member_that_has_erased_a_flush_is_absent_whatever_else_it_keeps():
    notes = [note(b"a", 5, 6, b"two"), note(b"b", 4, 5, b"one"), note(b"b", 6, 7, b"three")]
    assert [flush.buckets[0].present for flush in flushes_in(notes, 2)] == [{b"b"}, {b"a"}, {b"b"}]


@pytest.mark.parametrize("returned", [42, 43])
@pytest.mark.parametrize("label", ["0", "1"])
def test_an_old_flush_that_only_a_returned_member_keeps_stays_apart_and_earlier(returned, label):
    notes = [note(node, 41, 42, b"mistake") for node in (b"a", b"b")]
    flushes = flushes_in([*notes, note(b"c", 40, returned, b"deliberate", label=label)], 3)
    found = [(flush.number, [each.prefix for each in flush.buckets]) for flush in flushes]
    assert found == [(41, [b"deliberate"]), (42, [b"mistake"])]


def test_a_flush_gets_no_number_of_another_one():
    flushes = flushes_in([note(b"a", 40, 41, b"one"), note(b"b", 40, 50, b"one", b"two")], 2)
    assert [(flush.number, len(flush.buckets)) for flush in flushes] == [(41, 1), (42, 1)]


@pytest.fixture(scope="module")
def document():
    return Racing(5).nodes[0].topology.document


@pytest.mark.parametrize(
    ("absent", "w", "default", "is_at_risk"),
    [(0, "one", "", False), (1, "", "", False), (2, "", "", True), (2, "all", "", True), (1, "one", "", True),
     (1, "", "one", True), (1, "quorum", "one", False)],
)  # fmt: skip
def test_writes_are_at_risk_if_the_absent_members_were_enough_for_one(document, absent, w, default, is_at_risk):
    present = [member.id for member in document.members[absent:]]
    assert may_lack_writes(document, structs.replace(document.buckets[0], w=w), present, [default]) is is_at_risk


def test_a_member_that_was_being_refilled_is_absent(document):
    _, second, *others = (member.id for member in document.members)
    refilling = structs.replace(document, bootstrapping=[second])
    assert may_lack_writes(refilling, document.buckets[0], [second, *others], [""])


def test_many_flushes_displace_their_own_smallest_and_never_the_newest():
    sizes = [900, 50, 70, *[1] * NEWEST_KEPT]
    suite = [note(b"a", at, at + 1, b"p", label="15", size=size) for at, size in enumerate(sizes, 1)]
    assert least_needed([note(b"a", 0, 1, b"q", label="config", size=1), *suite]) is suite[1]


def test_tiny_buckets_with_names_of_their_own_displace_no_large_flush():
    mistakes = [note(b"a", 1, 2, b"p", size=10**9), note(b"a", 2, 3, b"q", size=10**8)]
    suite = [note(b"a", at, at + 1, b"r", label=f"test{at}") for at in range(3, 34)]
    assert least_needed([*mistakes, *suite]) is suite[0]
