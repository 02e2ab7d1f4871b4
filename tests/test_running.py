"""How the tests are run: from a fresh clone, in which order, and after an interruption."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from tests.running import seeds, stored
from tests.running.__main__ import close, refresh
from tests.running.order import SPREAD, batch_of, mixed
from tests.running.records import FOLDER, Record, Result

ROOT = Path(__file__).parent.parent
SUITE = """
import os
import pytest
from tests.running.seeds import find_seed

@pytest.fixture
def untidy():
    yield
    assert "STOP" not in os.environ, "left a mess"

def test_first():
    assert find_seed(lambda seed: seed == 3, range(9))

def test_second(untidy):
    pass

def test_third():
    if "STOP" in os.environ:
        os._exit(9)
"""
# It stands for make, and for the Python that sums the tests up.
MAKE = '#!/bin/sh\necho "$*" >>calls\ncase " $FAILING " in *" $1 "*) exit 2 ;; esac\n'


def test_no_recipe_needs_the_virtual_environment_before_it_is_made(tmp_path):
    targets = re.search(r"^\.PHONY:(.*)", (ROOT / "Makefile").read_text(), re.MULTILINE)[1].split()
    targets.remove("test-slow")  # even a dry run would run its line, which calls make for two other targets
    words = ["make", "--dry-run", f"VENV={tmp_path}/venv", "RELEASE=any", "REDIS_SOURCE=any"]
    for target in targets:
        done = subprocess.run(
            [*words, target], cwd=ROOT, env={"PATH": os.environ["PATH"]}, capture_output=True, text=True
        )
        assert (done.returncode, done.stderr) == (0, ""), target
        assert "venv/bin/" not in done.stdout.partition("scripts/make-venv")[0] or target == "help", target
        assert not re.search(r"/pytest .*-n (?![1-9]|auto)", done.stdout), target


@pytest.mark.parametrize("failing", ["", "test", "test lint", "cost", "test-together", "test-alone"])
def test_ci_begins_with_make_test_and_fails_with_any_phase(tmp_path, failing):
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    (programs := tmp_path / ".venv/bin").mkdir(parents=True)
    for name in ("make", "python"):
        (programs / name).write_text(MAKE)
        (programs / name).chmod(0o755)
    variables = {"PATH": f"{programs}:{os.environ['PATH']}", "FAILING": failing}
    done = subprocess.run(["bash", tmp_path / ".ci/run"], env=variables, capture_output=True, text=True)
    calls = (tmp_path / "calls").read_text().splitlines()
    assert calls[0] == "test" and bool(done.returncode) == bool(failing)
    assert ({"cost", "test-together", "test-alone"} <= {*calls}) == ("lint" not in failing)
    assert {*re.findall(r"\d s  FAILED .*make (\S+)", done.stdout)} == {*failing.split()[:1]}


def test_long_batches_go_first_and_both_kinds_advance_alike():
    assert "".join(mixed({"c": 20, "a": 50, "d": 5, "b": 25}, {"Y": 4, "X": 6})) == "aXbYcd"
    assert mixed({}, {"X": 1}) == ["X"]


def test_a_file_is_one_batch_unless_it_is_spread():
    assert batch_of("file.py::test_a") == batch_of("file.py::test_b[::1]")
    for file in SPREAD:
        assert (ROOT / file).exists() and batch_of(f"{file}::test[a]") != batch_of(f"{file}::test[b]")


@pytest.fixture
def own_figures(tmp_path, monkeypatch):
    monkeypatch.setattr(seeds, "found", {})
    for name in ("SEEDS", "DURATIONS"):
        monkeypatch.setattr(stored, name, tmp_path / name)
        stored.write(tmp_path / name, {})


@pytest.mark.usefixtures("own_figures")
@pytest.mark.parametrize(
    ("last", "finding", "expected"), [(2, 2, [2]), (2, 1, [2, 0, 1]), (7, 0, [0]), (2, None, [2, 0, 1, 3])]
)
def test_a_search_begins_with_the_last_seed_and_goes_on(request, last, finding, expected):
    stored.write(stored.SEEDS, {request.node.nodeid: last})
    tried = []
    assert seeds.find_seed(lambda seed: tried.append(seed) or seed == finding, range(4)) == finding
    assert tried == expected
    seeds.found.clear()


def test_a_record_drops_a_line_that_was_cut_off(tmp_path):
    record = Record(tmp_path, "run")
    record.begin("same")
    (tmp_path / FOLDER / "run.jsonl").write_text('{"test": "a"}\n{"test": "b"')
    record.begin("same")
    record.add(Result("c"))
    assert record.results() == [Result("a"), Result("c")]


@pytest.fixture
def run(tmp_path, tmp_path_factory):
    """Runs a suite of three tests, whose first run was killed in the third. Returns the exit code and the output."""
    temporary = tmp_path_factory.mktemp("inner")  # In the usual place, pytest would delete gigabytes of earlier runs.

    def run(*options, **variables):
        plugins = ["-pxdist.plugin", "-ptests.running.records", "-ptests.running.order"]
        words = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", *plugins, "--record", "run", *options]
        variables |= {"PATH": os.environ["PATH"], "PYTHONPATH": str(ROOT), "TMPDIR": str(temporary)}
        done = subprocess.run(words, cwd=tmp_path, env=variables, capture_output=True, text=True)
        return done.returncode, done.stdout + done.stderr

    subprocess.run(["git", "init", "-q", tmp_path], env={"PATH": os.environ["PATH"]}, check=True)
    (tmp_path / ".gitignore").write_text("build\n__pycache__\n")
    (tmp_path / "test_it.py").write_text(SUITE)
    code, output = run(STOP="yes")
    assert code == 9 and "AssertionError: left a mess" in output, "a failure is printed at once"
    return run


def test_an_interrupted_run_goes_on_and_a_finished_one_begins_anew(run):
    code, output = run()
    assert code == 0 and "1 more had passed" in output and " 2 passed" in output
    assert " 3 passed" in run()[1]


@pytest.mark.parametrize("change", ["an edit that was undone", "a new file", "CI"])
def test_results_do_not_count_under_other_conditions(run, tmp_path, change):
    if change != "CI":
        (tmp_path / ("new.txt" if change == "a new file" else "test_it.py")).write_text(SUITE)
    assert " 3 passed" in run(CI="true" if change == "CI" else "")[1]


@pytest.mark.usefixtures("own_figures")
def test_a_phase_in_workers_counts_until_the_run_is_closed_and_leaves_its_figures(run, tmp_path):
    options = "-n1", "--dist=loadfile", "--leave-open"
    assert " 3 passed" in run(*options)[1]
    code, output = run(*options)
    assert code == 0 and "3 more had passed" in output and "no tests ran" in output
    assert close(tmp_path, ["run"]) == "3 passed, 0 failed, 0 skipped"
    assert not list((tmp_path / FOLDER).glob("*.open"))
    stored.write(stored.SEEDS, {"test_gone.py::test": 1, "test_it.py::test_not_due": 2})
    refresh(tmp_path)
    assert stored.read(stored.SEEDS) == {"test_it.py::test_first": 3, "test_it.py::test_not_due": 2}
    assert stored.read(stored.DURATIONS)["run"].keys() == {"test_it.py"}
