"""The mutants that checks/mutation/mutations.py makes: small mistakes, each of them a program."""

from __future__ import annotations

import subprocess
import sys
from types import FunctionType
from typing import Any

from checks.mutation.mutants import FILES, ROOT, SOURCE, TESTS, reasons
from checks.mutation.mutations import mutants_of

SMALL = '''
LIMIT = 3


class Counts:
    def add(self, items: list[int], least: int = 1) -> list[int]:
        """What is new and not too small."""
        assert least > 0, "a text"
        if not items:
            return []
        self.seen += len(items)
        return [item for item in dict.fromkeys(items) if item >= least and item != LIMIT]
'''


def test_each_mutant_is_one_small_mistake() -> None:
    changes = [mutant.change for mutant in mutants_of(SMALL, "small.py")]
    kept = "return [item for item in dict.fromkeys(items) if item >= least and item != LIMIT]"
    assert changes == [
        "- if not items:\n+ if items:",
        "- return []\n+ pass",
        "- self.seen += len(items)\n+ pass",
        f"- {kept}\n+ return [item for item in dict.fromkeys(items)]",
        f"- {kept}\n+ return [item for item in items if item >= least and item != LIMIT]",
        f"- {kept}\n+ return [item for item in dict.fromkeys(items) if item != LIMIT]",
        f"- {kept}\n+ return [item for item in dict.fromkeys(items) if item >= least]",
        f"- {kept}\n+ return [item for item in dict.fromkeys(items) if item > least and item != LIMIT]",
        f"- {kept}\n+ return [item for item in dict.fromkeys(items) if item >= least and item == LIMIT]",
    ]


def test_what_stands_in_cases_is_changed_and_each_change_has_a_name_of_its_own() -> None:
    source = """
def answer(question: object) -> None:
    match question:
        case int() if question > 1:
            tell(question)
        case str():
            tell(question)
    end()
"""
    assert [mutant.change for mutant in mutants_of(source, "cases.py")] == [
        "- case int() if question > 1:\n+ case int() if question >= 1:",
        "- case int() if question > 1:\n+ case int() if question > 2:",
        "- tell(question)\n+ pass",
        "- tell(question)\n+ pass\n(2)",
    ]


def test_a_mutant_takes_the_place_of_its_function() -> None:
    names: dict[str, Any] = {}
    exec(compile(SMALL, "small.py", "exec"), names)
    function = names["Counts"].add
    assert isinstance(function, FunctionType)
    counts = names["Counts"]()
    counts.seen = 0
    results = set()
    for mutant in mutants_of(SMALL, "small.py"):
        assert (function.__code__.co_qualname, function.__code__.co_firstlineno) == (mutant.function, mutant.line)
        function.__code__ = mutant.code
        results.add(tuple(counts.add([2, 2, 1, 3, 0])))
    assert (2, 2, 1) in results and (2, 1, 3) in results


def test_its_files_and_tests_are_there() -> None:
    assert [each for each in (*map(SOURCE.joinpath, FILES), *map(ROOT.joinpath, TESTS)) if not each.exists()] == []


def test_reasons_are_of_functions_that_are_there() -> None:
    """A reason whose lines have changed since is no error: the tool then shows the mutant as one that nobody has judged."""
    for file, function, change in reasons():
        assert function.rpartition(".")[2] in (SOURCE / file).read_text(), f"{file}: {function}"
        assert change.startswith("- ")


def test_a_mutant_that_no_test_runs_survives(tmp_path) -> None:
    program = (
        f"import checks.mutation.mutants as m, pathlib; m.MEMORY = pathlib.Path({str(tmp_path)!r}); exit(m.main())"
    )
    options = [
        "core/rate_limit.py",
        "--sample=2",
        "--histories=0",
        "--seconds=-1",
        "--tests=tests/core/test_rate_limit.py",
    ]
    run = subprocess.run([sys.executable, "-c", program, *options], cwd=ROOT, capture_output=True, text=True)
    assert run.returncode == 1, run.stdout + run.stderr
    assert "| all | 2 | 0 | 0 | 0 | 2 |" in run.stdout
