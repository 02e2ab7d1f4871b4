"""A test or a make target runs each program of bench/ and checks/."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
# Tests run these programs by a call of the function that does their work.
CALLS = {
    "bench.engines": "engines.run(",
    "checks.durability.backup": "run(tmp_path, keys=",
    "checks.durability.bit_flips": "bit_flips.check(",
    "checks.faults.failover": "failover.run_case(",
    "checks.compatibility.following": "following.move(",
    "checks.fuzzing.fuzz": "fuzz.fuzz(",
    "checks.durability.killloop": "killloop.main(",
    "checks.load.large_collections": "large_collections.check(",
    "checks.compatibility.moving_in": "moving_in.run(",
    "checks.durability.power_cuts": "power_cuts.run(",
    "checks.durability.undo": "check_mistake(",
}


def programs_that_are_run(makefile, tests):
    in_recipes = re.findall(r"^\t[^#\n]*/python -m ((?:bench|checks)\.[\w.]+)", makefile, re.MULTILINE)
    in_commands = re.findall(r'(?<!")"((?:bench|checks)\.[\w.]+)[" ](?!:)', tests)
    return {*in_recipes, *in_commands, *(name for name, call in CALLS.items() if call in tests)}


def programs_in(folder):
    """Returns the module names of the programs in this package and in its subpackages."""
    files = [file for init in (ROOT / folder).rglob("__init__.py") for file in init.parent.glob("*.py")]
    programs = [file for file in files if '__name__ == "__main__"' in file.read_text()]
    return {".".join(file.relative_to(ROOT).with_suffix("").parts) for file in programs}


def test_the_guide_lists_each_check():
    guide = (ROOT / "checks" / "README.md").read_text()
    listed = set()
    for group, section in re.findall(r"^## `(\w+)`(.*?)(?=^## )", guide, re.MULTILINE | re.DOTALL):
        listed |= {f"checks.{group}.{name}" for name in re.findall(r"^\| `(\w+)`", section, re.MULTILINE)}
    assert listed == programs_in("checks")


def test_a_test_or_a_make_target_runs_each_program():
    programs = programs_in("bench") | programs_in("checks")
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
