"""Mutation testing: would the tests notice a small mistake?

Run `python -m checks.mutation.mutants core/peers/tally.py`, or `make mutants`.

    each mutant (from mutations.py) ─▶ the unit tests that call its function, most specific first ─▶ histories of the simulator
                                       └─▶ found: one of them fails, hangs, or takes far longer     └─▶ found, or it survives

Survivors that do no harm stand in `harmless.toml`, each with its reason; any other ends the run with 1. What was found is
remembered in `.mutants/`, so a run goes on where it was stopped; `--again` tries the survivors once more.

`--fixed` tries the 40 mutants of `fixed_mutants.toml` against all the tests that it names, without the simulator, and
remembers nothing. So two commits can be compared.

Tests are imported once. Each mutant is a fork of that process in which the code of one function is replaced, so no file is ever
changed, and most take some hundredths of a second. mutmut, the usual tool, wraps every function that it mutates, those of the hot
path among them, leaves decorated ones alone, and does not tell what the tests found from what the simulator did.
"""

from __future__ import annotations

import argparse
import gc
import hashlib
import os
import resource
import signal
import sys
import tomllib
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from types import CodeType, FrameType, FunctionType
from typing import Any, TypeAlias

import pytest
from sim.notes import add_note, read_notes

from checks.mutation.mutations import Mutant, mutants_of

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "src" / "ringwise"
MEMORY = ROOT / ".mutants"
HARMLESS = Path(__file__).parent / "harmless.toml"
FIXED = tomllib.loads(Path(__file__).with_name("fixed_mutants.toml").read_text())

# Those that keep data.
FILES = (
    "core/peers/tally.py",
    "core/data/merging/versions.py",
    "core/data/merging/reading.py",
    "core/data/merging/contexts.py",
    "core/data/merging/shadowing.py",
    "core/data/merging/removals.py",
    "core/data/merging/expiries.py",
    "core/data/merging/agreed.py",
    "core/data/merging/increments.py",
    "core/data/merging/dots.py",
    "core/data/record.py",
    "core/handoff/hints.py",
    "core/handoff/hint_loader.py",
    "core/handoff/hint_rows.py",
    "core/handoff/fallback_copies.py",
    "core/handoff/offers.py",
    "core/handoff/owner_hints.py",
    "core/replication/replica.py",
    *(
        f"core/replication/owner/{name}.py"
        for name in ("arrived_write", "replies", "large_values", "cold_reads", "caches")
    ),
    "core/local/incoming.py",
    "core/cluster/paxos.py",
    "core/data/causal_context.py",
    "core/replication/writes/batch.py",
    # The proposer and the acceptor of R12.
    "core/updates/attempt.py",
    "core/updates/leaseholder.py",
    "core/consensus/rounds.py",
    "core/consensus/chosen.py",
    "core/consensus/agreement.py",
    "core/consensus/fast_path.py",
    "core/transactions/voting.py",
    "core/transactions/voter.py",
    "core/consensus/proposer.py",
    "core/consensus/read_set.py",
    "core/consensus/write_set.py",
    "core/consensus/racing_sets.py",
    "core/consensus/recovery.py",
    "core/consensus/inquiry.py",
    "core/consensus/acceptor.py",
    "core/local/step_rows.py",
    # The flush.
    "storage/memtable/flush.py",
    "storage/pages/flush.py",
    # The pages.
    "core/data/collections/pages.py",
    "core/data/collections/tree.py",
    "core/data/collections/head.py",
    "storage/pages/writer.py",
    "storage/pages/reader.py",
    "storage/pages/free_list.py",
)
OF_STEPS = "core/consensus/", "core/updates/", "core/local/step_"  # only racing steps reach most of these files
TESTS = (
    "tests/core",
    "tests/server/execute/test_groups.py",
    "tests/server/execute/test_across_groups.py",
    "tests/storage/pages",
    "tests/storage/test_store.py",
    "tests/storage/test_store_rows.py",
)
TEST_S_MAX = 2.0  # of processor time: a test that takes longer is too slow to be run for each mutant
EXAMPLES = 30  # of a property, where its test does not say how many
EXAMPLES_AGAIN = 100
EXAMPLES_MAX = 60  # where its test says more
HANGS = 10  # times as long as a test takes: then it hangs
HANGS_S_MIN = 3.0  # on a busy machine, a test that does not hang may take so long
HISTORY_S_MAX = 60.0
MEMORY_BYTES = 2 << 30  # beside what the process has: a mutant may collect things for ever

FOUND, SURVIVED = 1, 0
Function: TypeAlias = tuple[str, str]  # file, qualified name
NamedMutant: TypeAlias = tuple[str, str, Mutant]  # file, id, mutant


@dataclass
class Test:
    """What is known of a test: processor time, and the functions that it calls."""

    seconds: float
    calls: set[Function]


class Children:
    """Forks of this process, one at a time."""

    @staticmethod
    def run(work: Callable[[], int]) -> int:
        """What `work` returns in a process of its own; FOUND where that dies or raises."""
        sys.stdout.flush()
        child = os.fork()
        if child:
            status = os.waitpid(child, 0)[1]
            return os.WEXITSTATUS(status) if os.WIFEXITED(status) else FOUND
        code = FOUND
        try:
            quiet = os.open(os.devnull, os.O_WRONLY)
            os.dup2(quiet, 1)
            os.dup2(quiet, 2)
            size = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
            resource.setrlimit(resource.RLIMIT_AS, (size + MEMORY_BYTES,) * 2)
            code = work()
        finally:
            os._exit(code)

    @staticmethod
    def limit(seconds: float) -> None:
        """Ends this process after so much processor time, from now on; 0: never."""
        signal.setitimer(signal.ITIMER_PROF, seconds)


class Trials:
    """A plugin of pytest: in the place of running the tests once, it runs them against mutants."""

    def __init__(self, options: argparse.Namespace, chosen: list[NamedMutant], memory: Path) -> None:
        self.options = options
        self.chosen = chosen
        self.memory = memory
        self.items: dict[str, pytest.Function] = {}
        self.tests: dict[str, Test] = {}
        self.results: dict[str, dict[str, Any]] = {}
        self.killers: dict[Function, Counter[str]] = defaultdict(Counter)
        self.functions: dict[tuple[str, str, int], list[FunctionType]] = defaultdict(list)
        self.failed = False
        self.exit = 0

    # -- pytest's hooks

    def pytest_configure(self) -> None:
        import hypothesis  # not before: pytest has to see it first

        hypothesis.settings.register_profile(
            "mutants",
            max_examples=EXAMPLES_AGAIN if self.options.again else EXAMPLES,
            phases=(hypothesis.Phase.explicit, hypothesis.Phase.generate),  # the smallest example interests nobody
            derandomize=True,
            database=None,
            deadline=None,
            suppress_health_check=list(hypothesis.HealthCheck),  # the machine may be busy
        )
        hypothesis.settings.load_profile("mutants")

    def pytest_runtest_makereport(self, item: pytest.Item, call: pytest.CallInfo[None]) -> None:
        """A test has failed: nobody needs to be told how."""
        if call.excinfo is not None and not call.excinfo.errisinstance(pytest.skip.Exception):
            os._exit(FOUND)

    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        self.items = {item.nodeid: item for item in session.items if isinstance(item, pytest.Function)}
        for item in self.items.values():
            _limit_examples(item.obj)
        gc.unfreeze()  # The tests have frozen what they have imported, and `get_objects` would leave that out.
        functions = [each for each in gc.get_objects() if isinstance(each, FunctionType)]
        gc.freeze()
        for function in functions:
            code = function.__code__
            if code.co_filename.startswith(str(SOURCE)):
                self.functions[code.co_filename, code.co_qualname, code.co_firstlineno].append(function)
        self.memory.mkdir(exist_ok=True)
        self._learn()
        self._warm_up()
        gc.collect()
        gc.freeze()  # the forks share it all
        self._try_all()
        return True

    def _run(self, name: str) -> None:
        """A test, without what pytest does around it where it needs none of that."""
        item = self.items[name]
        marks = [mark for mark in item.iter_markers("parametrize") if not mark.kwargs.get("indirect")]
        names = {
            name.strip()
            for mark in marks
            for name in (mark.args[0].split(",") if isinstance(mark.args[0], str) else mark.args[0])
        }
        if set(item.fixturenames) - {"collected", "request"} <= names:
            arguments = {name: item.callspec.params[name] for name in names}
            item.obj(**arguments)
        else:
            item.ihook.pytest_runtest_protocol(item=item, nextitem=None)

    def _warm_up(self) -> None:
        """A test of each file: what is made once for all, such as tables of owners, is made before the first fork."""
        files = {self.items[name].path: name for name, test in self.tests.items() if test.seconds <= TEST_S_MAX}
        for name in files.values():
            self._run(name)

    # -- which tests call what

    def _learn(self) -> None:
        """Runs each test once that is new, or whose file has changed."""
        notes = self.memory / "tests.jsonl"
        digests = {path: _digest(Path(path).read_bytes()) for path in {str(item.path) for item in self.items.values()}}
        known = {(line["test"], line["file"]): line for line in read_notes(notes)}
        left = []
        for name, item in self.items.items():
            line = known.get((name, digests[str(item.path)]))
            if line is None:
                left.append(name)
            else:
                self.tests[name] = Test(line["seconds"], {(file, function) for file, function in line["calls"]})
        while left:
            print(f"looking at {len(left)} tests", flush=True)
            with notes.open("a") as file:
                Children.run(lambda names=tuple(left), file=file: self._look(names, digests, file))  # type: ignore[misc]
            done = {(line["test"], line["file"]): line for line in read_notes(notes)}
            looked = [name for name in left if (name, digests[str(self.items[name].path)]) in done]
            for name in looked:
                line = done[name, digests[str(self.items[name].path)]]
                self.tests[name] = Test(line["seconds"], {(file, function) for file, function in line["calls"]})
            left = left[len(looked) :]
            if left:  # the next one has ended the process: too slow, or it fails
                slow, *left = left
                print(f"left out, because it fails or is too slow: {slow}", flush=True)
                self.tests[slow] = Test(float("inf"), set())
                note = {"test": slow, "file": digests[str(self.items[slow].path)], "seconds": float("inf"), "calls": []}
                with notes.open("a") as file:
                    add_note(file, note)

    def _look(self, names: Sequence[str], digests: dict[str, str], notes: Any) -> int:
        called: set[CodeType] = set()

        def profile(frame: FrameType, event: str, _argument: object) -> None:
            if event == "call":
                called.add(frame.f_code)

        for name in names:
            called.clear()
            Children.limit(2 * TEST_S_MAX)
            before = _cpu_s()
            sys.setprofile(profile)
            self._run(name)
            sys.setprofile(None)
            seconds = _cpu_s() - before
            Children.limit(0)
            calls = sorted(
                {
                    (code.co_filename.removeprefix(f"{SOURCE}/"), ".".join(code.co_qualname.split(".<locals>")[0:1]))
                    for code in called
                    if code.co_filename.startswith(str(SOURCE))
                }
            )
            line = {
                "test": name,
                "file": digests[str(self.items[name].path)],
                "seconds": round(seconds, 3),
                "calls": calls,
            }
            add_note(notes, line)
        return 0

    # -- mutants

    def _try_all(self) -> None:
        results = self.memory / "results.jsonl"
        self.results = {line["id"]: line for line in read_notes(results)}
        harmless, chosen = reasons(), self.chosen
        with results.open("a") as notes:
            for number, (file, name, mutant) in enumerate(chosen):
                line = self.results.get(name)
                if line is None or (self.options.again and not line["by"]):
                    by = "" if (file, mutant.function, mutant.change) in harmless else self._try(file, mutant)
                    line = {"id": name, "file": file, "function": mutant.function, "change": mutant.change, "by": by}
                    self.results[name] = line
                    add_note(notes, line)
                    if self.options.verbose and not by and (file, mutant.function, mutant.change) not in harmless:
                        print(f"{number + 1}/{len(chosen)} {file} {mutant.function}\n{mutant.change}\n", flush=True)
        self.exit = report([self.results[name] for _, name, _ in chosen], harmless)

    def _try(self, file: str, mutant: Mutant) -> str:
        """The test, or the history, that finds it; "" where none does."""
        if not self.functions[str(SOURCE / file), mutant.function, mutant.line]:
            pytest.exit(f"no test has imported {mutant.function} of {file}", returncode=2)
        function = file, mutant.function
        killers = self.killers[function]
        calling = [name for name, test in self.tests.items() if function in test.calls and test.seconds <= TEST_S_MAX]
        # First the tests that have found a mutant of this function; then the file's own tests, the quickest first; then the most
        # specific ones. Of these, the first case of each parametrized test comes before the second case of any other.
        calling.sort(key=lambda name: len(self.tests[name].calls))
        cases: Counter[str] = Counter()
        place: dict[str, float] = {}
        for name in calling:
            test = name.partition("[")[0]
            place[name] = cases[test]
            cases[test] += 1
        own = {name for name in calling if f"/test_{Path(file).stem}" in name}
        place |= {name: self.tests[name].seconds for name in own}
        calling.sort(key=lambda name: (-killers[name], name not in own, place[name]))
        chosen, seconds = [], 0.0
        for name in calling:
            seconds += self.tests[name].seconds
            if seconds > self.options.seconds:
                break
            chosen.append(name)
        reader, writer = os.pipe()
        with os.fdopen(reader, "rb") as told:
            found = Children.run(lambda: self._run_tests(file, mutant, chosen, writer))
            os.close(writer)
            begun = told.read().decode().split("\n")
        if found:
            by = begun[-2] if len(begun) > 1 else "import"
            killers[by] += 1
            return by
        for seed in range(1, self.options.histories + 1):
            if Children.run(lambda seed=seed: self._simulate(file, mutant, seed)):  # type: ignore[misc]
                return f"simulator, seed {seed}"
        return ""

    def _replace(self, file: str, mutant: Mutant) -> None:
        for function in self.functions[str(SOURCE / file), mutant.function, mutant.line]:
            function.__code__ = mutant.code

    def _run_tests(self, file: str, mutant: Mutant, names: Sequence[str], told: int) -> int:
        self._replace(file, mutant)
        for name in names:
            os.write(told, name.encode() + b"\n")
            Children.limit(max(HANGS_S_MIN, HANGS * self.tests[name].seconds))
            self._run(name)
        return SURVIVED

    def _simulate(self, file: str, mutant: Mutant, seed: int) -> int:
        from sim.mixed import run_races
        from sim.simulator import run

        Children.limit(HISTORY_S_MAX)
        self._replace(file, mutant)
        history = run_races if file.startswith(OF_STEPS) else run
        return FOUND if history(seed).violations else SURVIVED


def mutants_in(files: Iterable[str]) -> list[NamedMutant]:
    return [
        (file, _digest(f"{file}{each.function}{each.change}".encode()), each)
        for file in files
        for each in mutants_of((SOURCE / file).read_text(), str(SOURCE / file))
    ]


def fixed_sample() -> list[NamedMutant]:
    """Ends the program if an edit has removed one of its mutants."""
    wanted = {name: f"{name} of {file}" for file, names in FIXED["mutants"].items() for name in names}
    found = {each[1]: each for each in mutants_in(FIXED["mutants"])}
    if gone := [text for name, text in wanted.items() if name not in found]:
        sys.exit(
            f"the code no longer has the mutants {', '.join(gone)}; replace them in checks/mutation/fixed_mutants.toml"
        )
    return [found[name] for name in wanted]


def _limit_examples(test: Any) -> None:
    """Hundreds of examples of a property would take too long for each mutant."""
    import hypothesis

    own = getattr(test, "_hypothesis_internal_use_settings", None)
    if own is not None and own.max_examples > EXAMPLES_MAX:
        test._hypothesis_internal_use_settings = hypothesis.settings(own, max_examples=EXAMPLES_MAX)


def reasons() -> dict[tuple[str, str, str], str]:
    """Why mutants that survive do no harm, by file, function and change."""
    found = {}
    for group in tomllib.loads(HARMLESS.read_text()).get("harmless", []):
        for change in group["changes"]:
            found[group["file"], group["function"], change.strip()] = group["reason"]
    return found


def report(results: Sequence[dict[str, Any]], harmless: dict[tuple[str, str, str], str]) -> int:
    """The table, then each survivor; 1 where one of them has no reason to be one."""
    print("| file | mutants | found by unit tests | by the simulator | harmless | not found |\n| --- |" + " ---: |" * 5)
    left = []
    total: Counter[str] = Counter()
    for file in dict.fromkeys(line["file"] for line in results):
        counts: Counter[str] = Counter()
        for line in (line for line in results if line["file"] == file):
            known = (file, line["function"], line["change"]) in harmless
            how = (
                "sim"
                if line["by"].startswith("simulator")
                else "tests"
                if line["by"]
                else "harmless"
                if known
                else "left"
            )
            counts[how] += 1
            if how == "left":
                left.append(line)
        total += counts
        _print_row(f"`{file}`", counts)
    _print_row("all", total)
    for line in left:
        print(f"\n{line['file']}  {line['function']}\n{line['change']}")
    return 1 if left else 0


def _print_row(name: str, counts: Counter[str]) -> None:
    columns = [counts.total(), *(counts[how] for how in ("tests", "sim", "harmless", "left"))]
    print(f"| {name} | " + " | ".join(map(str, columns)) + " |", flush=True)


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:16]


def _cpu_s() -> float:
    times = os.times()
    return times.user + times.system


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("files", nargs="*", default=FILES, help=f"below {SOURCE.relative_to(ROOT)}")
    parser.add_argument("--sample", type=int, default=0, help="so many of the mutants, drawn by --seed")
    parser.add_argument("--fixed", action="store_true", help="the fixed sample, with its own files and tests")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--histories", type=int, default=5, help="of the simulator, for what the tests do not find")
    parser.add_argument("--seconds", type=float, default=2.0, help="of processor time, for the tests of one mutant")
    parser.add_argument("--again", action="store_true", help="also what has survived before, with more examples")
    parser.add_argument("--tests", nargs="*", default=TESTS)
    parser.add_argument("--verbose", action="store_true", help="name each survivor at once")
    options = parser.parse_args()
    if options.fixed:
        options.histories, options.seconds = 0, float("inf")
        with TemporaryDirectory() as memory:
            return _run_trials(Trials(options, fixed_sample(), Path(memory)), FIXED["pytest_arguments"])
    chosen = mutants_in(options.files)
    if options.sample:  # by hash, so that a larger sample has the smaller one in it, and edits change little
        chosen.sort(key=lambda each: _digest(f"{options.seed} {each[1]}".encode()))
        del chosen[options.sample :]
    return _run_trials(Trials(options, chosen, MEMORY), options.tests)


def _run_trials(trials: Trials, tests: Sequence[str]) -> int:
    quiet = ["-q", "-s", "-p", "no:cacheprovider", "--timeout=0", "-o", "faulthandler_timeout=0", "--no-summary"]
    code = pytest.main([*quiet, *tests], plugins=[trials])
    return int(code) if code not in (0, 5) else trials.exit


if __name__ == "__main__":
    sys.exit(main())
