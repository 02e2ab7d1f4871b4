"""Generators in other processes."""

import multiprocessing
import os
from contextlib import closing
from functools import partial
from itertools import pairwise

import pytest

from ringwise.admin.producers import produced

ENDLESS = partial(range, 1 << 60)


def test_all_items_come_and_those_that_continue_stay_together():
    items = list(produced([partial(range, 5_000), partial(range, 5_000, 10_000)], lambda item: item % 10 != 9))
    assert sorted(items) == list(range(10_000))
    assert all(after == item + 1 for item, after in pairwise(items) if item % 10 != 9)


@pytest.mark.parametrize(
    ("failing", "error"), [(partial(map, int, "12x"), ValueError), (partial(os._exit, 0), ChildProcessError)]
)
def test_a_failure_is_raised_and_ends_the_others(failing, error):
    with pytest.raises(error):
        sum(produced([ENDLESS, failing], lambda _: False))
    assert not multiprocessing.active_children()


def test_producers_end_when_no_more_is_taken():
    with closing(produced([ENDLESS, ENDLESS], lambda _: False)) as items:
        assert next(items) == 0
    assert not multiprocessing.active_children()
