"""Background jobs divide one share of the time (S5)."""

import pytest

from ringwise.core.budget import LOAD_MAX, SAVED_MS_MAX, SHARE, Budget

TIME_MS = 20_000


def worked(steps_ms, extra=0.0, granted=0.0, from_ms=0):
    """The share of each job, which always has work. The first one gets the extra share and the grants."""
    budget, now_ms = Budget(), 0
    accounts, total_ms = [budget.account(lambda: now_ms) for _ in steps_ms], [0.0] * len(steps_ms)
    accounts[0].extra = extra
    for now_ms in range(from_ms, TIME_MS, 10):  # noqa: B007 - the clock reads it
        accounts[0].grant(10 * granted, 100)
        for at, account in enumerate(accounts):
            while account.may_work:
                account.spend(steps_ms[at])
                total_ms[at] += steps_ms[at]
    return [each / TIME_MS for each in total_ms]


@pytest.mark.parametrize("steps_ms", [[1], [1, 12], [1, 3, 12, 30]])
def test_jobs_get_equal_parts_of_one_share(steps_ms):
    assert worked(steps_ms) == pytest.approx([SHARE / len(steps_ms)] * len(steps_ms), rel=0.1)


@pytest.mark.parametrize("more", [{"extra": 0.5}, {"granted": 0.5}])
def test_a_job_that_gets_more_starves_no_other(more):
    assert worked([2, 2], **more) == pytest.approx([0.5 + SHARE / 2, SHARE / 2], rel=0.1)


def test_a_job_that_has_rested_has_no_burst():
    assert worked([1], from_ms=TIME_MS - 1)[0] * TIME_MS <= SAVED_MS_MAX + 2


@pytest.mark.parametrize(("load", "spare"), [(0.0, 1.0), (LOAD_MAX / 4, 0.75), (LOAD_MAX, 0.0), (1.0, 0.0)])
def test_the_spare_time_follows_the_load_within_a_second(load, spare):
    budget = Budget()
    budget.note_load(0 if load else 1_000, 1_000)
    for _ in range(100):
        budget.note_load(10 * load, 10)
    assert budget.spare == pytest.approx(spare, abs=0.01)
