"""Which tests `make test` leaves out, and which of these CI runs."""

import re
import shlex
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

LONG = tomllib.loads(Path(__file__).with_name("long.toml").read_text())
ROOT = Path(__file__).parent.parent


def test_long_toml_names_only_tests_that_are_there():
    """A slow test that is renamed does not slip back into `make test`."""
    missing = [
        f"{file}::{name}" for file in LONG for name in LONG[file] if f"def {name}(" not in (ROOT / file).read_text()
    ]
    assert not missing


def collect(*options):
    command = [sys.executable, "-m", "pytest", "--collect-only", "-q", *options]
    return [line for line in subprocess.check_output(command, cwd=ROOT, text=True).splitlines() if "::" in line]


@pytest.mark.long
def test_ci_runs_each_test_of_real_processes_once():
    targets = re.findall(r"^make (test\S*)", (ROOT / ".ci/run").read_text(), re.MULTILINE)
    recipes = subprocess.check_output(["make", "--dry-run", *targets], cwd=ROOT, text=True)
    # With workers or, for the tests that need the machine alone, without. A run that only collects does not count.
    runs = re.findall(r"/pytest(?! --collect-only)(?: -n .*--max-worker-restart=0)?(.*)", recipes)
    in_ci = [test for options in runs for test in collect(*shlex.split(options))]
    assert len(in_ci) == len(set(in_ci))
    assert not set(collect("--long", "-m", "cluster")) - set(in_ci)
    for name in ("first-hour.md", "recipes.md", "test_failover.py", "test_seeds_that_found_a_bug"):
        assert any(name in test for test in in_ci), name
