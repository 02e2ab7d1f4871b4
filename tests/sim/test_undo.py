"""A flush is undone while donors, receivers and the command die (S13). Each planted fault has to be found."""

import pytest
from msgspec import structs
from sim.undo import run_undo
from tests.running.seeds import find_seed

from ringwise.core.operations import load, saved_merge, table
from ringwise.core.undo import restorer


@pytest.mark.parametrize("seed", [1, 2, pytest.param(3, marks=pytest.mark.long)])
def test_nothing_is_lost_and_nothing_deleted_returns(seed):
    report = run_undo(seed)
    assert report.counts and not report.violations, report


def only_the_own_copy_is_read(patch):
    def start(self, order, copies, why_stop, start=restorer.Restorer.start):
        copies._order = own = structs.replace(order, keepers=[self._shared.peers.me])
        return start(self, own, copies, why_stop)

    patch.setattr(restorer.Restorer, "start", start)


def slots_count_as_done_when_they_begin(patch):
    def run(self, writer, progress, run=restorer._Work.run):
        progress.slots = len(self._order.slots)
        run(self, writer, progress)

    patch.setattr(restorer._Work, "run", run)


def a_string_is_written_without_a_look_at_the_key(patch):
    patch.setitem(table.OPERATIONS, "restore_string", lambda copy, _, *rest: load.restore_string(copy, True, *rest))


def a_counter_does_not_know_what_it_includes(patch):
    patch.setattr(saved_merge, "_includes", lambda *_: False)


def a_saved_number_replaces_the_own_contribution(patch):
    patch.setattr(saved_merge, "_leave_own_contribution", lambda *_: None)


@pytest.mark.long
@pytest.mark.parametrize(
    "plant",
    [
        only_the_own_copy_is_read,
        slots_count_as_done_when_they_begin,
        a_string_is_written_without_a_look_at_the_key,
        a_counter_does_not_know_what_it_includes,
        a_saved_number_replaces_the_own_contribution,
    ],
)
def test_a_planted_fault_is_found(monkeypatch, plant):
    plant(monkeypatch)
    assert find_seed(lambda seed: any(each.startswith("undo") for each in run_undo(seed).violations), range(2, 12))
