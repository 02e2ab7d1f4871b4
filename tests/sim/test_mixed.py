"""Mixed histories pass, and random ones find a lost write when its remedy is taken out."""

import pytest
from msgspec import structs
from sim import __main__ as command
from sim import mixed, mixed_workload
from sim.mixed import MixedSimulation, run_mixed
from tests.running.seeds import find_seed
from tests.sim.planted import replace_operation, violates

from ringwise.core.cluster import ring
from ringwise.core.cluster.bucket_catalog import Bucket
from ringwise.core.consensus.leased_keys import LeasedKeys
from ringwise.core.consensus.write_barrier import WriteBarriers
from ringwise.core.leases.acquirer import Lease
from ringwise.core.local.eviction import Eviction
from ringwise.core.local.late_writes import LateWrites
from ringwise.core.operations.strings import delete
from ringwise.core.operations.working_copy import WorkingCopy
from ringwise.core.repair.anti_entropy import PeerRepair
from ringwise.core.updates.attempt import Attempt
from ringwise.server.execute import shapes
from ringwise.server.transactions.one_step import OneStep
from ringwise.storage.backups import reader


def late_writes_are_dropped(patch):
    patch.setattr(LateWrites, "keep", lambda self, _row_key, state: self._dots.retire(state))


def a_del_that_finds_nothing_writes_nothing(patch):
    replace_operation(patch, "delete", lambda working_copy: working_copy.visible() is not None and delete(working_copy))


def a_cache_that_missed_writes_keeps_its_keys(patch):
    patch.setattr(Eviction, "evict_slot", lambda _self, _prefix, _slot, then: then())
    patch.setattr(PeerRepair, "_compare_caches", lambda _: None)


def a_key_is_released_before_its_update(patch):
    take = Attempt._take_route
    patch.setattr(Attempt, "_take_route", lambda self: (self._means.keys.leases.release(self._lease), take(self)))


def a_step_uses_a_grant_from_before_its_arrival(patch):
    patch.setattr(Lease, "note_arrival", lambda _self: None)


def an_update_has_the_stamp_of_the_clock(patch):
    working_copy_of = LeasedKeys.working_copy_of
    patch.setattr(LeasedKeys, "working_copy_of", lambda *given: structs.replace(working_copy_of(*given), stamp=0))


def a_transaction_is_a_batch(patch):
    patch.setattr(OneStep, "run", lambda *_: False)


def a_step_trusts_its_own_copies(patch):
    ask = LeasedKeys.ask_owners
    patch.setattr(
        LeasedKeys, "ask_owners", lambda self, held, **more: held.found(0, b"") if more else ask(self, held, **more)
    )


def a_decision_needs_no_majority(patch):
    patch.setattr(Bucket, "agreed", lambda _self, level: level)


def a_read_goes_key_by_key(patch):
    patch.setattr(shapes, "at_one_moment", lambda _view: None)


def an_update_has_no_barrier(patch):
    patch.setattr(WriteBarriers, "is_needed", lambda *_: False)


def a_blind_write_has_an_old_stamp(patch):
    """A barrier would make up for it, so the strings get no command that needs one, and there is none."""
    an_update_has_no_barrier(patch)
    patch.delitem(mixed_workload.AGREED_COMMANDS, "SET {new} GET")
    patch.setattr(WorkingCopy, "stamp_to_overwrite", lambda self: self.stamp or self.clock.issue())


def a_restore_takes_one_copy(patch):
    patch.setattr(reader, "merge_copies", lambda copies, *_: next(iter(copies.values()), b""))


@pytest.mark.parametrize(
    ("fault", "feature", "check"),
    [
        (a_del_that_finds_nothing_writes_nothing, "data centres", "last"),
        (a_cache_that_missed_writes_keeps_its_keys, "memory, 3 hints", "last: memory"),
        (a_key_is_released_before_its_update, "nodes", "serial"),
        (a_step_uses_a_grant_from_before_its_arrival, "nodes", "serial"),
        (an_update_has_the_stamp_of_the_clock, "nodes", "serial"),
        pytest.param(a_transaction_is_a_batch, "grouped", "serial", marks=pytest.mark.long),
        pytest.param(a_step_trusts_its_own_copies, "grouped", "serial", marks=pytest.mark.long),
        pytest.param(a_decision_needs_no_majority, "data centres", "serial", marks=pytest.mark.long),
        pytest.param(a_read_goes_key_by_key, "nodes,", "serial", marks=pytest.mark.long),
        pytest.param(a_restore_takes_one_copy, "backup", "restored", marks=pytest.mark.long),
    ],
)
def test_random_seeds_find_a_planted_fault(fault, feature, check, monkeypatch):
    expect_found(fault, feature, check, monkeypatch)


@pytest.mark.long
def test_random_seeds_find_dropped_late_writes(monkeypatch):
    """It takes a write on the small side of a partition, to a key that has become linearizable on the other one."""
    monkeypatch.setattr(mixed, "FAULTS", ("partition",))
    monkeypatch.setattr(mixed, "KEYS", 300)
    monkeypatch.setattr(mixed_workload, "LINEARIZABLE_SHARE", 0.35)
    monkeypatch.setattr(mixed_workload, "TYPES", mixed_workload.TYPES | {"string": 1, "hash": 5, "set": 10})
    expect_found(late_writes_are_dropped, "7 nodes,", "last", monkeypatch)


@pytest.mark.long
@pytest.mark.parametrize("fault", [an_update_has_no_barrier, a_blind_write_has_an_old_stamp])
def test_random_seeds_find_a_step_that_loses_to_an_earlier_write(fault, monkeypatch):
    """It takes a SET in a data centre that is cut off, and soon afterwards a step in the two others."""
    monkeypatch.setattr(mixed, "FAULTS", ("cut data centre",))
    monkeypatch.setattr(mixed, "KEYS", 300)
    monkeypatch.setattr(mixed_workload, "TYPES", dict.fromkeys(mixed_workload.TYPES, 0) | {"string": 1})
    monkeypatch.setattr(mixed_workload, "GAPS_MS", (300.0,))
    monkeypatch.setitem(mixed_workload.COMMANDS, "string", {"SET {new}": 8})
    monkeypatch.setattr(mixed_workload, "_ANY_TYPE", {"DEL": 1})
    expect_found(fault, "3 data centres", "last", monkeypatch)


def expect_found(fault, feature, check, monkeypatch):
    def finds_it(seed):
        return feature in MixedSimulation(seed).report().scenario and violates(run_mixed(seed), check)

    with monkeypatch.context() as patch:
        fault(patch)
        seed = find_seed(finds_it, range(1, 300))
    assert seed, "no seed finds it"
    assert not run_mixed(seed).violations, "the seed fails without the fault, too"


@pytest.mark.parametrize("seed", [1, 2, 3, 4, 5, 6, 7, 9, 10])
def test_a_mixed_history_passes_and_counts(seed):
    report = run_mixed(seed)
    assert not report.violations and report.counts, str(report)


@pytest.mark.long
@pytest.mark.found_a_bug
def test_slots_are_given_up_with_a_tiny_cache():
    assert MixedSimulation(231).scenario.cache_bytes <= 1_000
    assert not run_mixed(231).violations


@pytest.mark.found_a_bug
@pytest.mark.parametrize("seed", [1650090, 1660086], ids=["a repeated SET", "an old copy in a cache"])
def test_agreed_steps_bring_no_replaced_value_back(seed):
    assert not run_mixed(seed).violations


@pytest.mark.long
@pytest.mark.found_a_bug
def test_calm_races_do_not_overflow_a_tiny_memtable():
    assert MixedSimulation(9004).scenario.memtable_bytes == 20_000
    assert not run_mixed(9004).violations


def test_a_history_leaves_nothing_behind_in_its_process():
    first, other, again = (run_mixed(seed).digest for seed in (1, 2, 1))
    assert first == again != other
    assert (ring.SLOTS, ring.slot_of(b"foo")) == (16384, 12182)


def test_the_command_prints_the_history_of_a_failing_key(monkeypatch, capsys):
    replace_operation(monkeypatch, "delete", lambda _working_copy: False)
    assert command.main(["--mixed", "--seed", "1"]) == 1
    _, _, story = capsys.readouterr().out.partition("what happened")
    assert ": DEL " in story and "fault: " in story and "--seed 1 --mixed" in story
