"""What a queue tells about steps that share an attempt (R11). One step is enough to need something for all."""

import pytest
from tests.core.nodes import Heard
from tests.core.rebalancing.moves import KEY, SLOT
from tests.core.replacing import LIVE

from ringwise.core.consensus.key_queue import KeyQueue, Waiting
from ringwise.core.consistency import LINEARIZABLE, QUORUM
from ringwise.core.operations.group import WideStep
from ringwise.core.operations.table import COMMANDS, Step

INCREMENT = Step("increment", (b"1",))
SCRIPT = WideStep(COMMANDS, (), KEY, is_several=False)


def waiting(step=INCREMENT, asked=QUORUM):
    return Waiting(KEY, step, QUORUM, Heard(), 0, 0.0, None, False, asked)


def running(*steps):
    queue = KeyQueue(KEY, SLOT, LIVE.row_key(KEY), LIVE, None, [], False, False, False)
    for each in steps:
        queue.add(each, is_wide=False)
    queue.start(QUORUM)
    return queue


def test_steps_that_are_put_back_come_before_those_that_wait():
    steps = [waiting() for _ in range(4)]
    queue = running(*steps[:3])
    queue.add(steps[3], is_wide=False)
    queue.keep(1)
    assert (queue.running, queue.waiting) == (steps[:1], steps[1:])


def test_a_dropped_step_is_not_answered_again():
    steps = [waiting() for _ in range(3)]
    queue = running(*steps[:2])
    queue.add(steps[2], is_wide=False)
    queue.drop(steps[1:])
    assert (queue.finish(), queue.waiting) == (steps[:1], [])


@pytest.mark.parametrize("asked", [QUORUM, LINEARIZABLE], ids=["quorum", "linearizable"])
def test_one_step_makes_the_key_linearizable(asked):
    assert running(waiting(), waiting(asked=asked)).makes_linearizable() == (asked is LINEARIZABLE)


@pytest.mark.parametrize("step", [INCREMENT, SCRIPT], ids=["increment", "script"])
def test_after_a_fallback_node_has_counted_a_script_needs_a_proposer(step):
    queue = running(waiting(), waiting(step))
    queue.note_fallback()
    assert queue.is_wide == (step is SCRIPT)


def test_the_steps_use_the_members_that_any_of_them_names():
    additions = [waiting(Step("set_add", (1 << 25, member))) for member in (b"x", b"y")]
    assert running(*additions).names() == {b"x", b"y"}
    assert running(*additions, waiting(SCRIPT)).names() is None
