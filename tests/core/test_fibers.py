"""Fibers, and their slices (B4, B6)."""

import gc
import weakref
from itertools import count

import pytest

from ringwise.core import slices
from ringwise.core.errors import Busy
from ringwise.core.fibers import Cancelled, Fibers, Future, Semaphore, wait, wait_for_each
from ringwise.core.slices import Slices


def test_a_fiber_runs_within_the_call_that_brings_its_first_outcome():
    fibers, calls, log = Fibers(), [], []
    fibers.start(lambda: log.extend([wait(lambda then: then("at once")), wait(calls.append)]))
    assert not log and len(fibers.waiting) == 1
    calls[0]("first")
    calls[0]("second")
    assert log == ["at once", "first"] and not fibers.waiting


def test_a_failure_is_raised_in_the_fiber_and_then_in_its_caller():
    Fibers().start((future := Future()).get)
    with pytest.raises(Busy):
        future.set(Busy("no"))


def test_only_a_fiber_can_wait():
    with pytest.raises(AssertionError, match="only a fiber"):
        Future().get()


def test_fibers_that_start_each_other_need_no_deeper_stack():
    fibers, calls = Fibers(), []

    def work():
        wait(calls.append)
        fibers.start(work)
        Future().get()

    fibers.start(work)
    for _ in range(3_000):
        calls.pop()()
    assert len(fibers.waiting) == 3_001
    fibers.cancel_all()


def test_a_cancelled_fiber_is_never_resumed():
    fibers, future, log = Fibers(), Future(), []

    def work():
        try:
            log.append(future.get())
        except Cancelled:
            log.append("cancelled")

    fibers.start(work)
    fibers.cancel_all()
    future.set("late")
    assert log == ["cancelled"]


def test_idle_fibers_keep_nothing_alive():
    fibers, argument = Fibers(), Future()
    fibers.start(id, argument)
    references = weakref.ref(fibers), weakref.ref(argument)
    del fibers, argument
    gc.collect()
    assert [each() for each in references] == [None, None]


@pytest.mark.parametrize(("until_failure", "asked"), [(False, "abcde"), (True, "abc")])
def test_several_requests_go_in_portions(until_failure, asked):
    calls, results = [], []
    Fibers().start(lambda: results.append(wait_for_each(lambda *each: calls.append(each), "abcde", 2, until_failure)))
    assert len(calls) == 2
    for item, then in calls:
        then(Busy("no") if item == "c" else item)
    assert "".join(*results) == asked


def test_a_semaphore_admits_in_order():
    fibers, calls, log = Fibers(), [], []
    semaphore = Semaphore(2, calls.append)

    def work(number):
        with semaphore:
            log.append(number)
            wait(calls.append)

    for number in range(5):
        fibers.start(work, number)
    assert log == [0, 1]
    for call in calls:
        call()
    assert log == [0, 1, 2, 3, 4] and not fibers.waiting


def test_other_work_goes_on_during_a_slow_read():
    fibers, node, jobs, log = Fibers(), Slices(), [], []
    node.in_worker = lambda job, then, **_: jobs.append(lambda: then(job()))
    fibers.start(node.run, lambda: log.append(slices.beside_the_loop(lambda: "read")))
    fibers.start(node.run, log.append, "other")
    jobs.pop()()
    assert log == ["other", "read"]


def test_long_work_waits_if_too_much_is_under_way(monkeypatch):
    monkeypatch.setattr(slices, "UNDER_WAY_MAX", 1)
    fibers, node, log = Fibers(), Slices(count(0.0, slices.SLICE_MS).__next__), []

    def work(name, pauses):
        for _ in range(pauses):
            slices.pause()
        log.append(name)

    for name, pauses in (("first", 20), ("second", 5), ("short", 1)):
        fibers.start(node.run, work, name, pauses)
    while fibers.waiting:
        node.go_on()
    assert log == ["short", "first", "second"]


def test_short_work_does_not_wait_a_slice_for_each_long_one_that_came_before():
    now_ms, ended_ms = [0.0], []
    fibers, node = Fibers(), Slices(lambda: now_ms[0])

    def work(length_ms):
        for _ in range(length_ms):
            slices.pause()
            now_ms[0] += 1
        ended_ms.append(now_ms[0])

    for length_ms in [100] * 12 + [1]:
        fibers.start(node.run, work, length_ms)
    while fibers.waiting:
        node.go_on()
    assert ended_ms[0] <= 4 * slices.SLICE_MS
