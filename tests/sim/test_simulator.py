"""Histories of real nodes break no promise, and a seed always gives the same history."""

import os
import random
import subprocess
import sys
from pathlib import Path

import pytest
from sim import __main__ as command
from sim import quorum_pairs
from sim.nemesis import FAULTS_MIN
from sim.scenario import Scenario
from sim.simulator import OPERATIONS_MIN, Report, Simulation, run
from sim.small_ring import small_ring
from sim.workload import FLUSHES, LEVELS

from ringwise.core.data.collections import indexed_collection


@pytest.mark.parametrize(
    ("seed", "options"),
    [*((seed, {}) for seed in range(1, 6)), (6, {"linearizable": True}), (7, {"datacenters": True})],
)
def test_each_kind_of_history_passes_on_the_small_ring(seed, options):
    usual = indexed_collection.INDEX_FROM_BYTES
    with small_ring():
        report = run(seed, **options)
    assert not report.violations and report.counts, str(report)
    assert usual == indexed_collection.INDEX_FROM_BYTES


@pytest.mark.parametrize("seed", range(1, 7))
@pytest.mark.long
def test_a_history_passes_and_counts(seed: int) -> None:
    report = run(seed)
    assert not report.violations, str(report)
    assert report.operations >= OPERATIONS_MIN
    assert report.faults >= FAULTS_MIN
    assert report.counts


@pytest.mark.parametrize("seed", range(1, 7))
@pytest.mark.long
def test_a_history_with_flushes_passes_and_counts(seed: int) -> None:
    scenario = Scenario(
        nodes=(3, 5)[seed % 2],
        power=seed > 3,
        mix=FLUSHES,
        memtable_bytes=20_000,
        cache_bytes=5_000,
        segment_bytes=4_000,
    )
    simulation = Simulation(seed, scenario, random.Random(seed))
    simulation.run()
    report = simulation.report()
    assert not report.violations and report.counts, str(report)
    flushed = [operation.outcome for operation in simulation.history.operations if operation.kind == "flush"]
    assert flushed.count("ok") >= 3, flushed


@pytest.mark.parametrize(
    "pair", [(r, w) for r in (1, 2, 3) for w in (1, 2, 3)], ids=lambda pair: "r{},w{}".format(*pair)
)
@pytest.mark.long
def test_reads_are_stale_exactly_where_quorums_need_not_meet(pair: tuple[int, int]) -> None:
    stale = 0
    for seed in range(1, 7):
        result = quorum_pairs.count_stale_reads(pair, [seed])
        assert not result.violations, "\n".join(result.violations)
        stale += result.stale
        if sum(pair) <= 3 and stale:
            break
        if sum(pair) > 3 and seed == 2:
            break
    assert bool(stale) == (sum(pair) <= 3)


def test_clients_and_nodes_agree_on_levels() -> None:
    from ringwise.core.consistency import Level

    for name, (r, w) in LEVELS.items():
        level = Level.parse(name.encode())
        assert (level.needed_reads(3), level.needed_writes(3)) == (r, w), name


@pytest.mark.parametrize("history", ["--seed=11", "--crash-point=join"])
@pytest.mark.long
def test_a_seed_is_the_same_history_under_any_hash_seed(history: str) -> None:
    """In seed 11, the bytes of a message depend on the order of an immutable map. In the other history, slots move."""
    command = [sys.executable, "-m", "sim", history, "--trace"]
    traces = {
        subprocess.run(command, env={**os.environ, "PYTHONHASHSEED": seed}, capture_output=True, check=True).stdout
        for seed in ("0", "1")
    }
    assert len(traces) == 1


@pytest.mark.long
@small_ring()
def test_other_seeds_are_other_histories() -> None:
    small = Scenario(faults=("break",))
    assert run(1, small).digest != run(2, small).digest


@pytest.mark.long
@small_ring()
def test_a_failing_history_shows_what_happened_and_how_to_repeat_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("ringwise.core.cluster.topology.Replicas.needed", lambda *_: 1)  # one owner is enough
    for seed in range(1, 25):
        failed = command.main(["--seed", str(seed)])
        output = capsys.readouterr().out
        if failed and "stale: k" in output:
            break
    else:
        pytest.fail("no seed shows a stale read")
    assert "FAILS" in output
    assert f"python -m sim --seed {seed} --trace" in output


@small_ring()
def test_the_command_prints_every_event_on_request(capsys: pytest.CaptureFixture[str]) -> None:
    assert command.main(["--seed", "5", "--trace", "--key", "k3"]) == 0
    output = capsys.readouterr().out
    assert "nemesis" in output
    assert "Write(" in output
    assert all("k3" in line for line in output.splitlines() if "Write(" in line)


@pytest.mark.long
def test_the_command_runs_seeds_in_processes(capsys: pytest.CaptureFixture[str]) -> None:
    assert command.main(["--seeds", "2", "--jobs", "2"]) == 0
    output = capsys.readouterr().out
    assert "2 histories" in output
    assert "0 do not count, 0 fail" in output


def reported(seed: int) -> Report:
    return Report(f"seed {seed}", "", 1, 1, 0, 0, 0, [], [], "", "", True)


def test_a_long_run_goes_on_where_it_stopped(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    notes = tmp_path / "notes"

    def run_again(seeds: int, options: str = "") -> list[str]:
        reports = command.run_all(reported, range(seeds), 1, notes, options)
        assert reports == [reported(seed) for seed in range(seeds)]
        return [line.split("  ")[0] for line in capsys.readouterr().out.splitlines()]

    assert run_again(2) == ["seed 0", "seed 1"]
    with notes.open("a") as file:
        file.write('\n{"version": "')  # the run was stopped
    assert run_again(3) == ["seed 2"]
    assert run_again(3) == []
    assert run_again(1, "other options") == ["seed 0"]


@pytest.mark.parametrize(
    "seed",
    [
        147,  # one owner did not drop a dead record that had left its memory
        607,  # the same with an expired record
        933,  # a SET that was written again took a merged older value for its replacement
        1048,  # the same, with stamps that did not show it
        828,  # a version that was written again twice replaced a sibling
        619,  # a node in bootstrap did not trust its clock after it was set right, because no write showed it the time
    ],
)
@pytest.mark.long
@pytest.mark.found_a_bug
def test_seeds_that_found_a_bug(seed: int) -> None:
    assert run(seed, nodes=5).violations == []


@pytest.mark.long
@pytest.mark.found_a_bug
def test_a_merged_value_is_not_written_again_above_a_finished_step() -> None:
    assert run(10309083).violations == []


@pytest.mark.long
@pytest.mark.found_a_bug
def test_a_del_in_a_batch_of_commands_is_not_taken_for_the_next_one() -> None:
    assert run(9300017).violations == []
