"""A test or a make target runs each program of bench/ and checks/."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
# Tests run these programs by a call of the function that does their work.
CALLS = {
    "bench.engines": "engines.run(",
    "checks.backup": "run(tmp_path, keys=",
    "checks.bit_flips": "bit_flips.check(",
    "checks.failover": "failover.run_case(",
    "checks.following": "following.move(",
    "checks.fuzz": "fuzz.fuzz(",
    "checks.killloop": "killloop.main(",
    "checks.large_collections": "large_collections.check(",
    "checks.moving_in": "moving_in.run(",
    "checks.power_cuts": "power_cuts.run(",
    "checks.undo": "check_mistake(",
}


def programs_that_are_run(makefile, tests):
    in_recipes = re.findall(r"^\t[^#\n]*/python -m ((?:bench|checks)\.\w+)", makefile, re.MULTILINE)
    in_commands = re.findall(r'(?<!")"((?:bench|checks)\.\w+)[" ](?!:)', tests)
    return {*in_recipes, *in_commands, *(name for name, call in CALLS.items() if call in tests)}


def test_a_test_or_a_make_target_runs_each_program():
    files = [file for folder in ("bench", "checks") for file in (ROOT / folder).glob("*.py")]
    programs = {f"{file.parent.name}.{file.stem}" for file in files if '__name__ == "__main__"' in file.read_text()}
    tests = "\n".join(file.read_text() for file in (ROOT / "tests").rglob("test_*.py") if file != Path(__file__))
    makefile = (ROOT / "Makefile").read_text()
    unused = programs - programs_that_are_run(makefile, tests)
    assert not unused, "give each a line in tests/cluster/test_short_runs.py, or a make target"
    assert programs >= CALLS.keys() | programs_that_are_run(makefile, "")


@pytest.mark.parametrize(
    ("makefile", "tests", "is_run"),
    [
        ("new:\n\t$(BIN)/python -m bench.new", "", True),
        ("", 'run_program("bench.new", file)', True),
        ("", '"bench.new --keys 1": "| # |"', True),
        ("# $(BIN)/python -m bench.new", "", False),
        ("new:\n\t$(BIN)/python -m bench.newer", "", False),
        ("", "from bench.new import helper", False),
        ("", '"""bench.new measures it."""', False),
        ("", '"bench.new": ["cc"]', False),
    ],
)
def test_a_mention_or_an_import_is_no_run(makefile, tests, is_run):
    assert ("bench.new" in programs_that_are_run(makefile, tests)) == is_run
