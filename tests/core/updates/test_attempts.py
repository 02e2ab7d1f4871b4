"""An attempt whose step takes long, or whose lease or record changes under it (R11, B6)."""

import pytest
from msgspec import field
from tests.core.nodes import Heard
from tests.core.rebalancing.moves import FORGETFUL, KEY
from tests.core.replacing import LIVE
from tests.core.transcript import Scene

from ringwise.core.consistency import LINEARIZABLE, QUORUM, STRONG, level_named
from ringwise.core.data.merging import reading, versions
from ringwise.core.errors import Busy, NoMajority, QuorumNotReached
from ringwise.core.fibers import Future
from ringwise.core.hybrid_clock import stamp_at
from ringwise.core.operations.group import WideStep
from ringwise.core.operations.table import COMMANDS, Step
from ringwise.core.slices import pause

ROW = LIVE.row_key(KEY)
INCREMENT = "increment", (b"1",)


class Long(Step):
    """A step that comes to a pause, and keeps the records on which it has run."""

    runs: list = field(default_factory=list)

    def run(self, working_copy):
        self.runs.append(working_copy.whole())
        pause()
        return super().run(working_copy)


class Waits(Step):
    """A step that waits, as for a page from the disk."""

    page: Future = field(default_factory=Future)

    def run(self, working_copy):
        self.page.get()
        return super().run(working_copy)


class UsesItsGroup(WideStep):
    def run_in(self, working_copies):
        working_copies.working_copy(b"{k}a")
        return b"+OK\r\n"


@pytest.fixture
def scene():
    return Scene(3, FORGETFUL)


def play(scene, *lines):
    return [output for line in lines for output in scene.command(*line.split())]


def start(scene, name, *steps, level=QUORUM):
    heard = Heard()
    for index, step in enumerate(steps):
        scene.node(name).run(KEY, step, level, heard, index)
    return heard


def results(scene, heard):
    """Returns the value after each step that was answered, or the type of its failure."""
    return [
        reading.value_of(detail[1], scene.wall_ms) if outcome == "updated" else type(detail)
        for outcome, detail in heard.outcomes.values()
    ]


# -- long steps, and what a run rests on


def test_a_long_step_runs_once_and_ends_its_lease(scene):
    long = Long(*INCREMENT)
    heard = start(scene, "a", Step(*INCREMENT), long, Step(*INCREMENT), Step(*INCREMENT))
    assert play(scene, "trace Granted") == ["b>a Granted"] * 2
    assert results(scene, heard) == [b"1", b"2", b"3", b"4"]
    assert len(long.runs) == 1


def test_a_step_that_has_waited_runs_again_after_a_set(scene):
    play(scene, "a> INCR k")
    step = Waits(*INCREMENT)
    heard = start(scene, "a", step)
    assert play(scene, "tick 0", "a> SET k 10") == ["a< OK"]
    step.page.set()
    assert play(scene, "tick 0", "b> GET k") == ["b< 11"]
    assert results(scene, heard) == [b"11"]


def test_a_step_may_wait_on_a_record_with_pages(scene):
    play(scene, "a> SADD k " + " ".join(f"{number:060}" for number in range(100)))
    step = Waits("set_add", (1 << 25, b"new"))
    heard = start(scene, "a", step)
    assert play(scene, "b> SCARD k") == ["b< 100"] and not heard.outcomes
    step.page.set()
    assert play(scene, "tick 0", "b> SCARD k") == ["b< 101"]


def test_the_record_that_a_long_step_has_read_reaches_w_owners(scene):
    """R2: only a has it, and the step changes nothing."""
    play(scene, "drop a>* Write", "a> RW.AT one INCR k", "heal", "stall a>* Write")
    heard = start(scene, "a", Long("read"))
    scene.run()
    assert not heard.outcomes
    play(scene, "deliver")
    assert results(scene, heard) == [b"1"]


def test_a_long_step_runs_on_what_the_other_owners_have(scene):
    play(scene, "drop a>c Write", "a> INCR k", "heal")
    heard = start(scene, "c", Long(*INCREMENT))
    scene.run()
    assert results(scene, heard) == [b"2"]


def test_the_clock_is_past_all_that_a_step_has_read(scene):
    """V12: b is ahead, and is not the granter, whose grant would have brought its time."""
    b, c = scene.node("b"), scene.node("c")
    b.clock.follow(stamp_at(scene.wall_ms + 200), scene.wall_ms)
    play(scene, "drop b>* Write", "b> RW.AT one SET k 1", "heal")
    clocks = []

    class NotesClock(Step):
        def run(self, working_copy):
            clocks.append(c.clock.last)

    start(scene, "c", NotesClock("read"), level=level_named(b"r=3,w=2"))
    scene.run()
    assert clocks[0] >= versions.max_stamp(b.store.records[ROW])


def test_the_failure_of_a_run_that_does_not_count_is_forgotten(scene):
    """The script takes both steps to a proposer. That finds no majority, so the first one never learns the type of its key."""
    play(scene, "a> SADD k member", "drop a>* PrepareStep")
    heard = start(scene, "a", Step(*INCREMENT), UsesItsGroup(COMMANDS, (), KEY, is_several=False))
    play(scene, "tick 1500")
    assert results(scene, heard) == [QuorumNotReached] * 2


# -- the lease of a grouped bucket


@pytest.fixture
def kept(scene):
    assert play(scene, "a> RW.BUCKET SET 1 GROUPED yes", "a> SELECT 1; INCR n")[-1] == "a< 1"
    return scene


def test_a_kept_lease_that_is_wanted_in_the_turn_of_a_step_is_released_first(kept):
    play(kept, "hold c>a", "c> SELECT 1; INCR n")
    kept.send_in_one_turn("a", ["SELECT 1; INCR n"])
    kept.do_deliver()
    kept.deliver()
    assert play(kept, "tick 0") == ["c< 2", "a< 3"]


def test_a_kept_lease_that_ends_in_the_turn_of_a_step_is_asked_for_again(kept):
    kept.send_in_one_turn("a", ["SELECT 1; INCR n"])
    (queue,) = kept.node("a").steps.updates.leaseholder.by_name.values()
    queue.lease.lapse()
    assert play(kept, "trace Granted") == ["b>a Granted", "a< 2"]


# -- refusals


@pytest.mark.parametrize(
    ("level", "error"), [(STRONG, QuorumNotReached), (LINEARIZABLE, NoMajority)], ids=["strong", "linearizable"]
)
@pytest.mark.parametrize("fault", ["cut a", "hold *>a"])
def test_only_a_linearizable_step_is_told_that_no_level_would_do(scene, fault, level, error):
    play(scene, "tick 1000", fault)
    heard = start(scene, "a", Step(*INCREMENT), level=level)
    play(scene, "tick 1300")
    (found,) = results(scene, heard)
    assert issubclass(found, error)
    assert (found is NoMajority) == (level is LINEARIZABLE)


def test_a_forwarded_step_gets_no_more_time_behind_another_leaseholder(scene):
    """The node that has sent it would not wait for the answer."""
    play(scene, "a> INCR k", "unload a", "a> INCR k")
    heard = start(scene, "c", Step(*INCREMENT))
    heard.is_forwarded = lambda: True
    assert play(scene, "c> INCR k", "tick 1200") == []
    assert results(scene, heard) == [Busy]
    assert play(scene, "load a") == ["a< 2", "c< 3"]


# -- caches (S7)


def test_a_key_that_begins_anew_hides_the_old_copy_of_a_silent_owner(scene):
    play(scene, "a> RW.BUCKET SET 1 ENGINE memory", "tick 3000", "a> SELECT 1; SADD k old")
    for node in map(scene.node, "ab"):
        bucket = node.buckets.find("1")
        row_key = bucket.row_key(KEY)
        node.eviction.evict(bucket.slot_of(KEY), row_key, node.store.records[row_key])
    assert play(scene, "drop a>c Read", "a> SELECT 1; SADD k new", "tick 1500", "heal") == ["a< 1"]
    assert play(scene, "c> SELECT 1; RW.AT one SMEMBERS k") == ["c< [new]"]
