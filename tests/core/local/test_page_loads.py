"""Jobs that wait for pages run side by side, and end in their order (B4)."""

import random

import pytest

from ringwise.core.local.page_loads import PageLoads


@pytest.mark.parametrize("seed", range(5))
def test_jobs_end_in_their_order_whichever_worker_is_first(seed):
    running, ran, ended, chance = [], [], [], random.Random(seed)
    loads = PageLoads(lambda *job: running.append(job), 4)

    def add(number):
        def then(fault):
            assert fault is None and number in ran
            ended.append(number)
            if number < 100:  # it needs one more page
                add(number + 100)

        loads.add(lambda: ran.append(number), then)

    for number in range(100):
        add(number)
    assert len(running) == 4
    while running:
        work, done = running.pop(chance.randrange(len(running)))
        done(work())
        assert len(running) <= 4
    assert ended == list(range(200)) != ran and not loads.waiting
