"""The check of transfers, on two of them: 1 from account 0 to account 1, and 3 from account 2 to account 3."""

import pytest

from ringwise.sim.checks.totals import check_totals
from ringwise.sim.history import Operation

NONE, FIRST, SECOND, BOTH, HALF = [0, 0, 0, 0], [-1, 1, 0, 0], [0, 0, -3, 3], [-1, 1, -3, 3], [-1, 0, 0, 0]
UNKNOWN, REFUSED = Exception("UNKNOWN"), Exception("TRYAGAIN")


def step(began_ms, ended_ms, reply):
    operation = Operation(began_ms, 0, "n1", "bank", b"bank", "strong", 0, 0, began_ms)
    operation.end(ended_ms, reply)
    return operation


def passes(reads, first=(-1, 1), last=None):
    """Both transfers last from 10 to 50. With a `last` read, there were faults."""
    transfers = [(step(10, 50, first), 0, 1), (step(10, 50, (-3, 3)), 2, 3)]
    reads = [step(*each) for each in reads] + [step(90, 99, last)] * bool(last)
    return not check_totals(transfers, reads, reads[-1] if last else None, has_faults=bool(last))


@pytest.mark.parametrize(
    ("reads", "healthy", "with_faults"),
    [
        ([(0, 5, NONE), (20, 25, FIRST), (30, 35, BOTH)], True, True),
        ([(20, 25, HALF)], False, True),
        ([(20, 25, FIRST), (30, 35, NONE)], False, True),
        ([(20, 35, FIRST), (21, 36, SECOND)], False, True),
        ([(60, 65, FIRST)], False, False),
        ([(0, 5, FIRST)], False, False),
        ([(20, 25, [-2, 2, 0, 0])], False, False),
    ],
)
def test_what_reads_may_show(reads, healthy, with_faults):
    assert (passes(reads), passes(reads, last=BOTH)) == (healthy, with_faults)


def test_after_repair_a_transfer_is_whole_or_absent():
    assert passes([], UNKNOWN, BOTH) and passes([], UNKNOWN, SECOND) and passes([], REFUSED, SECOND)
    assert not passes([], UNKNOWN, [-1, 0, -3, 3]) and not passes([], REFUSED, BOTH)


def test_the_reply_of_a_transfer_is_a_read_too():
    transfers = [(step(0, 5, (-1, 1)), 0, 1)]
    assert not check_totals([*transfers, (step(10, 15, (-2, 3)), 1, 2)], [], None, has_faults=False)
    assert check_totals([*transfers, (step(10, 15, (-3, 3)), 1, 2)], [], None, has_faults=False)
