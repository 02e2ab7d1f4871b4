"""Generators in other processes."""

import multiprocessing
import os
from functools import partial

import pytest

from ringwise.admin.producers import in_a_process


def test_each_call_gets_all_its_items():
    with in_a_process(range) as items:
        assert list(items(5_000)) == list(range(5_000)) and list(items(2)) == [0, 1]


@pytest.mark.parametrize(
    ("failing", "argument", "error"), [(partial(map, int), "12x", ValueError), (os._exit, 0, ChildProcessError)]
)
def test_a_failure_is_raised(failing, argument, error):
    with pytest.raises(error), in_a_process(failing) as items:
        sum(items(argument))
    assert not multiprocessing.active_children()


def test_the_process_ends_when_no_more_is_taken():
    with in_a_process(range) as items:
        assert next(items(1 << 60)) == 0
    assert not multiprocessing.active_children()
