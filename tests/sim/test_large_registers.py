"""R7, S10: the votes on a collection in pages are logged without its pages, and survive a crash."""

import pytest
from tests.sim.day import Caller, Day

from ringwise.core.data.merging.register import NO_BALLOT, ballots_in, decode, is_founding
from ringwise.sim.small_ring import small_ring
from ringwise.sim.small_trees import small_trees

MOMENTS = {
    "promised": lambda register: register.promised != NO_BALLOT,
    "founded": lambda register: is_founding(register.accepted),
}


@pytest.mark.parametrize("moment", MOMENTS)
def test_a_vote_survives_a_crash(moment):
    with small_ring(), small_trees(20):
        day = Day()
        first, voter, _ = day.machines
        day.call(first, "RW.AT", "all", "HSET", "h", *range(120))
        day.ask(voter, lambda then: voter.node.store.checkpoint(lambda: None, then))
        day.wait(500)

        def record():
            return day.cluster.replicas(b"h")[voter.name]

        Caller(first, "HSETNX", "h", "lock", 1)
        day.until(lambda: MOMENTS[moment](decode(record())), 0.1)
        day.cut_off(voter)
        day.wait(100)
        before = record()
        day.lose(voter)
        voter.start()
        day.until(lambda: voter.node is not None)
        assert ballots_in(before) and record() == before
