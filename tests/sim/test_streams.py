"""Mixed histories find a stream that loses an entry, and a group that misses one."""

import pytest
from sim.checks.streams import check_stream
from sim.history import Operation
from sim.mixed import MixedSimulation, run_mixed
from tests.running.seeds import find_seed
from tests.sim.planted import violates

from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.data.types import or_stream
from ringwise.core.operations import stream_groups, streams


def twins_are_one_row(patch):
    busy_streams(patch)
    patch.setattr(streams, "tag_of", lambda *_: b"the same")


def busy_streams(patch):
    """This is no fault: with so many commands, both sides of a short partition add entries and read them."""
    patch.setattr("sim.streams.LEVELS", ("local_quorum",))
    patch.setattr("sim.streams.COMMANDS", 240)


def a_group_goes_on_behind_its_last_id(patch):
    """It misses an entry that arrives after one with a greater id was delivered."""
    busy_streams(patch)
    patch.setattr(or_stream.Stream, "undelivered", lambda self, group: self.after(group.last))


def both_sides_decide(patch):
    patch.setattr("sim.streams.COMMANDS", 240)
    patch.setattr(Bucket, "agreed", lambda _self, level: level)


def a_delivery_is_not_noted(patch):
    patch.setattr(stream_groups._Visit, "give", lambda *_: None)


@pytest.mark.parametrize(
    ("fault", "check"),
    [
        pytest.param(twins_are_one_row, "entry", marks=pytest.mark.long),
        pytest.param(a_group_goes_on_behind_its_last_id, "delivered", marks=pytest.mark.long),
        pytest.param(both_sides_decide, "id", marks=pytest.mark.long),
        (a_delivery_is_not_noted, "pending"),
    ],
)
def test_random_seeds_find_a_planted_fault(fault, check, monkeypatch):
    fault(monkeypatch)

    def finds_it(seed):
        return "streams" in MixedSimulation(seed).report().scenario and violates(run_mixed(seed), check)

    assert find_seed(finds_it, range(1, 300))


@pytest.mark.long
@pytest.mark.parametrize("seed", [11, 65, 131])
def test_a_group_delivers_entries_that_arrive_late(seed, monkeypatch):
    """Histories that find `a_group_goes_on_behind_its_last_id` have no violation without it."""
    busy_streams(monkeypatch)
    assert run_mixed(seed).violations == []


def test_two_consumers_get_one_entry_only_where_availability_was_chosen():
    entry = [b"1-0", [b"n", b"1"]]
    taken = b"XREADGROUP", [[b"k", [entry]]]
    operations = []
    for name, reply in (taken, taken, (b"XPENDING", [[b"1-0"]]), (b"XRANGE", [entry])):
        operations.append(Operation(len(operations), 0, "n1", "log", b"k", "default", 0, 0, 0.0, call=(name,)))
        operations[-1].end(1.0, reply)
    assert [each.check for each in check_stream(operations, is_agreed=True)] == ["given"]
    assert check_stream(operations, is_agreed=False) == []
