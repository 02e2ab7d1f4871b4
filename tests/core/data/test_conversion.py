"""The rules for the registers of release 0.4.0, which hold until a step converts the key (R7)."""

import pytest
from harness.registers import logged_change
from tests.core.changes import AddMembers, Change
from tests.core.consensus.registers import fast_ballot_of

from ringwise.core.data.ballots import NO_BALLOT, ballot_of, node_in, stamp_of
from ringwise.core.data.collections.indexed_collection import indexed_if_large
from ringwise.core.data.merging import agreed, linearizable, logged, versions
from ringwise.core.data.merging import register as registers
from ringwise.core.data.merging.copies import copy_merge, is_refused, recovered, states_set_aside
from ringwise.core.data.merging.dots import DotSource
from ringwise.core.data.merging.register import Register, is_register, ordinary_state
from ringwise.core.data.merging.validation import check_record
from ringwise.core.data.record import Indexed, encoded, is_intact, state_of
from ringwise.core.data.strings.large_string import PAGED_FROM_BYTES
from ringwise.core.errors import RecordDamaged
from ringwise.core.operations import string_parts

ROOM = 1 << 25
PROPOSER = b"node01runs"
B1, B2, B3 = (ballot_of(stamp, PROPOSER) for stamp in (1, 2, 3))
FAST = fast_ballot_of(1, PROPOSER)
OLD = DotSource(b"node01", b"inc1").put(b"", b"old", 1)
NEW = DotSource(b"node02", b"inc1").put(OLD, b"new", 2)
RIVAL = DotSource(b"node03", b"inc1").put(b"", b"rival", 3)
MARKED = agreed.with_linearizable_flag(NEW)


def register(promised, accepted, state, base=b""):
    return Register(promised, accepted, state, base).encode()


PROMISED = register(B1, NO_BALLOT, OLD)
ACCEPTED = register(B1, B1, NEW)
TENTATIVE = register(FAST, FAST, NEW, OLD)


def large_set():
    return AddMembers([b"member-%d" % each for each in range(300)], ROOM).apply(
        DotSource(b"node01", b"inc1"), b"", 1, 0
    )


def test_a_ballot_tells_its_stamp_and_its_node():
    ballot = ballot_of(5 << 40, PROPOSER)
    assert (stamp_of(ballot), node_in(ballot), len(ballot)) == (5 << 40, b"node01", len(NO_BALLOT))
    assert ballot.hex() == "8000050000000000" + PROPOSER.hex()


def test_a_register_has_the_bytes_that_the_releases_have_stored():
    head = "2e57aae4648b6eda08e16dd3f839add8cb80000000000000026e6f6465303172756e7300000000000000016e6f6465303172756e7300000029"
    assert register(B2, FAST, NEW, OLD) == bytes.fromhex(head) + OLD + NEW


@pytest.mark.parametrize(
    ("record", "state", "ordinary", "without_promise", "is_tentative", "hides"),
    [
        (b"", b"", b"", b"", False, False),
        (OLD, OLD, OLD, OLD, False, False),
        (PROMISED, OLD, OLD, OLD, False, False),
        (ACCEPTED, NEW, b"", ACCEPTED, False, False),
        (register(FAST, FAST, NEW), NEW, b"", register(FAST, FAST, NEW), True, False),
        (TENTATIVE, NEW, OLD, TENTATIVE, True, True),
    ],
    ids=["none", "ordinary", "promised", "accepted", "first", "tentative"],
)
def test_what_a_record_tells(record, state, ordinary, without_promise, is_tentative, hides):
    assert (state_of(record), ordinary_state(record)) == (state, ordinary)
    assert linearizable.as_ordinary(record) == without_promise
    assert (linearizable.is_tentative(record), linearizable.hides_earlier_state(record)) == (is_tentative, hides)


def test_eviction_takes_only_an_ordinary_value_beside_a_promise():
    left = linearizable.after_eviction(PROMISED)
    assert is_register(left) and state_of(left) == b""
    assert [*map(linearizable.after_eviction, (left, ACCEPTED, TENTATIVE, MARKED))] == [None] * 4


def test_a_large_state_gets_an_index_unless_it_hides_an_ordinary_one():
    state = large_set()
    for base in (b"", OLD):
        stored = encoded(register(FAST, FAST, state, base))
        loaded = indexed_if_large(stored)
        assert is_intact(stored) and encoded(loaded) == stored
        assert isinstance(state_of(loaded), Indexed) == (not base)
        assert ordinary_state(loaded) == base


@pytest.mark.parametrize(
    ("local", "other", "repaired", "copied"),
    [
        (PROMISED, register(B2, NO_BALLOT, NEW), register(B2, NO_BALLOT, NEW), register(B2, NO_BALLOT, NEW)),
        (register(B2, NO_BALLOT, NEW), OLD, register(B2, NO_BALLOT, NEW), register(B2, NO_BALLOT, NEW)),
        (PROMISED, ACCEPTED, ACCEPTED, ACCEPTED),
        (ACCEPTED, RIVAL, ACCEPTED, ACCEPTED),
        (ACCEPTED, register(B3, B2, RIVAL), register(B2, B2, RIVAL), register(B3, B2, RIVAL)),
        (register(B3, B1, NEW), register(B2, B2, RIVAL), register(B3, B1, NEW), register(B3, B2, RIVAL)),
        (ACCEPTED, register(B2, B1, RIVAL), ACCEPTED, register(B2, B1, NEW)),
        (OLD, TENTATIVE, OLD, TENTATIVE),
        (register(B3, B3, RIVAL), MARKED, MARKED, MARKED),
    ],
    ids=["promises", "ordinary", "as promised", "late", "later", "below a promise", "same ballot", "tentative", "mark"],
)
def test_a_repair_keeps_promises_and_a_copy_takes_the_latest_state(local, other, repaired, copied):
    assert versions.merge(local, other) == repaired
    assert copy_merge(local, other) == copied
    assert is_refused(other, repaired) == (state_of(repaired) != state_of(copied))


def test_a_converted_record_needs_no_second_conversion():
    assert not is_refused(ACCEPTED, versions.merge(MARKED, ACCEPTED))


def test_an_ordinary_state_is_set_aside_unless_the_ordinary_state_of_the_result_has_seen_it():
    assert [*states_set_aside(ACCEPTED, [OLD, ACCEPTED, b""])] == [OLD]
    assert [*states_set_aside(TENTATIVE, [OLD, RIVAL])] == [RIVAL]
    assert [*states_set_aside(MARKED, [PROMISED, register(B1, NO_BALLOT, RIVAL)])] == [RIVAL]
    large = large_set()
    assert [*states_set_aside(ACCEPTED, [large])] == [large]
    assert [*states_set_aside(MARKED, [large, RIVAL])] == [RIVAL]


@pytest.mark.parametrize(("owners", "needed"), [(1, 1), (2, 2), (3, 3), (4, 3), (5, 4), (6, 5), (7, 6), (8, 6)])
def test_a_tentative_state_lasts_only_if_nearly_all_owners_may_have_it(owners, needed):
    for others in range(owners):
        may_last = owners - others >= needed
        lasting = registers.lasting([TENTATIVE, OLD], [TENTATIVE, *[OLD] * others], owners)
        assert lasting == (TENTATIVE if may_last else None)
        kept = recovered(TENTATIVE, [TENTATIVE, OLD, *[RIVAL] * others], owners)
        assert kept == (TENTATIVE if may_last else register(FAST, NO_BALLOT, versions.merge(OLD, RIVAL)))


def test_any_other_accepted_state_may_have_lasted_and_the_latest_one_counts():
    later = register(B2, B2, RIVAL)
    copies = [register(B3, B1, NEW), later, register(B3, NO_BALLOT, OLD)]
    assert registers.lasting(copies, copies, 5) == later
    assert registers.lasting([later, register(B3, B2, RIVAL)], [later, b""], 3) == register(B3, B2, RIVAL)
    assert registers.lasting([PROMISED, OLD], [PROMISED, OLD], 3) is None
    assert recovered(ACCEPTED, [ACCEPTED, RIVAL], 3) == ACCEPTED


def test_a_dead_register_loses_its_state_and_then_its_promise():
    left = linearizable.after_collection(register(B2, B1, NEW), 2)
    assert left == register(B2, NO_BALLOT, b"")
    assert linearizable.after_collection(left, 2) == b""


def test_a_dead_register_stays_if_it_has_a_recent_promise_or_hides_a_value():
    assert linearizable.after_collection(register(B2, B1, NEW), 1) is None
    assert linearizable.after_collection(TENTATIVE, 9) is None


def test_a_restore_checks_all_parts_of_a_register_and_finds_its_greatest_stamp():
    high = ballot_of(9, PROPOSER)
    records = register(high, B1, NEW), register(B1, high, NEW), register(FAST, FAST, OLD, RIVAL), ACCEPTED
    assert [*map(check_record, records)] == [9, 9, 3, 2]
    assert check_record(register(B1, NO_BALLOT, b"")) == 1
    promise_only = register(B1, NO_BALLOT, b"")
    cut = [promise_only[:end] for end in range(9, len(promise_only))]
    for record in (*cut, ACCEPTED[:20] + b"x" + ACCEPTED[21:], register(FAST, FAST, NEW, OLD[:-1] + b"x")):
        with pytest.raises(RecordDamaged):
            check_record(record)


def test_a_logged_change_may_bring_only_ballots():
    state = large_set()
    before, after = register(B1, B1, state), register(B3, B2, state)
    change = logged_change(before, after)
    assert [*map(registers.is_change, (change, after, OLD, b""))] == [True, False, False, False]
    assert encoded(logged.changed_register(before, change)) == encoded(after)
    records = b"", before, after, register(B3, B3, state)
    assert [logged.is_past_change(each, change) for each in records] == [True, False, True, True]


def test_a_logged_change_may_edit_a_large_string():
    dots = DotSource(b"node01", b"inc1")
    state = Change(string_parts.append, b"x" * PAGED_FROM_BYTES, ROOM).apply(dots, b"", 1, 0)
    longer = Change(string_parts.append, b"y", ROOM).apply(dots, state, 2, 0)
    before, after = register(B1, B1, state), register(B2, B2, longer)
    change = logged_change(before, after)
    assert len(change) < 300
    assert encoded(logged.changed_register(before, change)) == encoded(after)
    assert logged.changed_register(ACCEPTED, change) is None
