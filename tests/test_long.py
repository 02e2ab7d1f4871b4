"""Which tests `make test` leaves out, and which of these CI runs."""

import json
import re
import shlex
import subprocess
import sys
import tomllib
from math import ceil
from pathlib import Path

import pytest
from tests.rotation import SHARES, due_cases

LONG = tomllib.loads(Path(__file__).with_name("long.toml").read_text())
ROOT = Path(__file__).parent.parent
COLLECT = """
import json, sys, pytest

class Marks:
    def pytest_collection_finish(self, session):
        self.by_test = {item.nodeid: [mark.name for mark in item.iter_markers()] for item in session.items}

runs = []
for options in json.loads(sys.argv[1]):
    assert not pytest.main(["--collect-only", "-qq", *options], [marks := Marks()])
    runs.append(marks.by_test)
print(json.dumps(runs))
"""


@pytest.mark.parametrize("list_name", ["slow.toml", "long.toml"])
def test_a_list_names_only_tests_that_are_there(list_name):
    """A slow test that is renamed does not slip back into `make test`."""
    for file, names in tomllib.loads((ROOT / "tests" / list_name).read_text()).items():
        assert not names.keys() - re.findall(r"^def (\w+)", (ROOT / file).read_text(), re.MULTILINE), file


@pytest.mark.parametrize("has_other_cases", [False, True])
@pytest.mark.parametrize("count", [1, 3, SHARES, 54])
def test_every_long_case_gets_its_turn_and_every_function_runs_each_time(count, has_other_cases):
    for first in range(20):
        runs = [due_cases("test_it", range(count), has_other_cases, first + turn) for turn in range(SHARES)]
        assert set().union(*runs) == set(range(count))
        assert has_other_cases or all(runs)
        assert max(map(len, runs)) == ceil(count / SHARES)


def functions(tests):
    return {test.partition("[")[0] for test in tests}


def collect(*runs):
    """Returns the marks of each test that pytest would run, for each list of options. One process imports the tests for all."""
    output = subprocess.check_output([sys.executable, "-c", COLLECT, json.dumps(runs)], cwd=ROOT)
    return json.loads(output.splitlines()[-1])


@pytest.mark.long
def test_ci_runs_every_test_function_and_each_test_of_real_processes_once():
    targets = re.findall(r"^phase make (test\S*)", (ROOT / ".ci/run").read_text(), re.MULTILINE)
    recipes = subprocess.check_output(["make", "--dry-run", *targets], cwd=ROOT, text=True)
    runs = re.findall(r"/pytest .*--record \w+(.*)", recipes)
    marks, *phases = collect(["--long"], *map(shlex.split, runs))
    in_ci = [test for phase in phases for test in phase]
    assert len(in_ci) == len(set(in_ci))
    assert not functions(marks) - functions(in_ci)
    assert not {test for test in marks if {"cluster", "found_a_bug"} & {*marks[test]}} - set(in_ci)
    listed_as_long = {f"{file}::{name}" for file in LONG for name in LONG[file]}
    assert functions({test for test in marks if "long" not in marks[test]} - set(in_ci)) <= listed_as_long
    for name in ("first-hour.md", "recipes.md", "test_failover.py", "test_seeds_that_found_a_bug"):
        assert any(name in test for test in in_ci), name
