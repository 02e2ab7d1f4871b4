"""A plug-in of pytest that records a run as it goes, so that an interrupted run can go on where it stopped.

`--record NAME` appends a line to build/test-runs/NAME.jsonl for each test that has ended, and prints each failure at once.
Until the run is over, NAME.open holds a hash of its conditions. A run that finds its own hash there leaves out the tests that
have passed. Any other run begins anew, and so does every run in CI.
"""

import json
import os
import shutil
import subprocess
import sys
import sysconfig
from dataclasses import asdict, dataclass
from hashlib import sha256
from pathlib import Path

import pytest
from tests.running import seeds

FOLDER = "build/test-runs"


@dataclass
class Result:
    test: str
    outcome: str = "passed"
    seconds: float = 0.0
    seed: int | None = None  # that found its planted fault


class Record:
    def __init__(self, root: Path, name: str) -> None:
        self._lines, self._open = root / FOLDER / f"{name}.jsonl", root / FOLDER / f"{name}.open"

    def begin(self, conditions: str | None) -> None:
        """Keeps the results only if the record is still open, under the same conditions."""
        text = self._whole_lines() if self._open.exists() and self._open.read_text() == conditions else ""
        self._lines.parent.mkdir(parents=True, exist_ok=True)
        self._lines.write_text(text)
        self._open.write_text(conditions or "")

    def add(self, result: Result) -> None:
        with self._lines.open("a") as lines:
            lines.write(json.dumps(asdict(result)) + "\n")

    def close(self) -> None:
        self._open.unlink(missing_ok=True)

    def results(self) -> list[Result]:
        """Returns the last result of each test."""
        results = (Result(**json.loads(line)) for line in self._whole_lines().splitlines())
        return list({result.test: result for result in results}.values())

    def _whole_lines(self) -> str:
        text = self._lines.read_text() if self._lines.exists() else ""
        return text[: text.rfind("\n") + 1]


def conditions_of(config: pytest.Config) -> str | None:
    """Returns a hash of the options, the packages and the files of the clone, or None if git cannot list these.

    A file counts with the time of its last change, so that an edit during the run shows even after it was undone.
    """
    if not shutil.which("git"):
        return None
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    listed = subprocess.run(command, cwd=config.rootpath, capture_output=True, check=False)
    if listed.returncode or not listed.stdout:
        return None
    files = sorted(config.rootpath / os.fsdecode(name) for name in listed.stdout.split(b"\0") if name)
    changes = [(file, file.stat().st_ctime_ns) for file in files if file.exists()]
    packages = sorted(Path(sysconfig.get_path("purelib")).glob("*.dist-info"))
    options = config.invocation_params.args, os.environ.get("PYTEST_ADDOPTS"), os.environ.get("PYTHONHASHSEED")
    return sha256(repr((changes, packages, sys.version, options)).encode()).hexdigest()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--record", metavar="NAME", help=f"record the run in {FOLDER}, and go on with an interrupted one")
    parser.addoption("--leave-open", action="store_true", help="with --record: it is a phase of a longer run")


def pytest_configure(config: pytest.Config) -> None:
    if not (name := config.getoption("--record")) or config.getoption("--collect-only"):
        return
    if hasattr(config, "workerinput"):
        passed = config.workerinput["passed"]
    else:
        record = Record(config.rootpath, name)
        record.begin(None if os.environ.get("CI") else conditions_of(config))
        passed = {result.test for result in record.results() if result.outcome == "passed"}
        config.pluginmanager.register(_Recorder(config, record, passed))
    config.pluginmanager.register(_Runner(passed))


class _Runner:
    """The hooks of the processes that run tests."""

    def __init__(self, passed: set[str]) -> None:
        self._passed = passed

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]):
        yield  # the lists of slow and long tests count cases, so they have to see all of them
        items[:] = [item for item in items if item.nodeid not in self._passed]

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_teardown(self, item: pytest.Item) -> None:
        if item.nodeid in seeds.found:
            item.user_properties.append(("seed", seeds.found[item.nodeid]))


class _Recorder:
    """The hooks of the process that gets all reports."""

    def __init__(self, config: pytest.Config, record: Record, passed: set[str]) -> None:
        self._config, self._record, self._passed = config, record, passed
        self._running: dict[str, Result] = {}

    def pytest_configure_node(self, node) -> None:
        node.workerinput["passed"] = self._passed

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        result = self._running.setdefault(report.nodeid, Result(report.nodeid))
        result.seconds += report.duration
        result.seed = dict(report.user_properties).get("seed")
        if not report.passed and result.outcome != "failed":
            result.outcome = report.outcome
        if report.failed:
            terminal = self._config.get_terminal_writer()
            terminal.line()
            terminal.sep("_", f"FAILED {report.nodeid}", red=True)
            report.toterminal(terminal)
            terminal.flush()
        if report.when not in ("setup", "call"):  # it is the teardown, or the crash of a worker
            self._record.add(self._running.pop(report.nodeid))

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._passed:
            terminalreporter.line(f"{len(self._passed)} more had passed before this run was interrupted.")

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._passed and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK
        if session.exitstatus != pytest.ExitCode.INTERRUPTED and not self._config.getoption("--leave-open"):
            self._record.close()
